//! A stub server that answers ZooKeeper requests from templates, on one core. It serves to measure and test a load
//! generator, and can be configured to misbehave.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::wire::connect::{ConnectResponse, PASSWORD_LEN};
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::Xid;
use zoo_core::wire::jute::{Put, Reader, put_frame};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::CreateRequest;
use zoo_core::wire::response::{put_header_reply, put_reply};
use zoo_core::wire::stat::Stat;
use zoo_runtime::os::executor::poller::Poller;
use zoo_runtime::os::process::limits::spawn_thread;

/// The load generator ends each path with a key number of this many digits, and starts the znode's data with the same
/// digits.
const DIGITS: usize = 9;

/// The longest time that the responder sleeps before it checks whether to stop.
const TICK: Duration = Duration::from_millis(20);

const LISTENER: usize = usize::MAX - 1;

/// The size of the responder's data, and the ways in which it misbehaves. In the fields below, "the n-th request"
/// counts only getData requests.
#[derive(Clone, Debug)]
pub(crate) struct Character {
    /// Bytes of data in each znode.
    pub(crate) data_len: usize,
    /// Makes the responder pause once. The first value is the time from the first getData to the pause. The second is
    /// the length of the pause.
    pub(crate) pause: Option<(Duration, Duration)>,
    /// Answers every n-th request with NODEEXISTS.
    pub(crate) error_each: u64,
    /// Answers every n-th request with another key's data.
    pub(crate) wrong_each: u64,
    /// Answers the n-th request with the wrong xid: the request's xid plus one.
    pub(crate) out_of_order_at: u64,
    /// Closes the connection instead of answering the n-th request.
    pub(crate) close_at: u64,
}

impl Default for Character {
    fn default() -> Self {
        Self { data_len: 100, pause: None, error_each: 0, wrong_each: 0, out_of_order_at: 0, close_at: 0 }
    }
}

/// A running responder, which stops when dropped.
#[derive(Debug)]
pub(crate) struct Responder {
    address: SocketAddr,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Responder {
    /// Starts on a free loopback port, pinned to `core` if given.
    pub(crate) fn start(core: Option<usize>, character: Character) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let stop = Arc::new(AtomicBool::new(false));
        let asked = Arc::clone(&stop);
        let serve = move || {
            Serving::new(listener, character).and_then(|mut serving| serving.run(&asked)).expect("the responder runs")
        };
        Ok(Self { address, stop, thread: Some(spawn_thread("responder", core, serve)?) })
    }

    /// The listen address.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let ended = self.thread.take().expect("joined once").join();
        assert!(ended.is_ok() || thread::panicking(), "the responder panicked");
    }
}

struct Line {
    stream: TcpStream,
    has_session: bool,
    input: Vec<u8>,
    output: Vec<u8>,
    written: usize,
}

struct Serving {
    listener: TcpListener,
    poller: Poller,
    lines: Vec<Option<Line>>,
    buffer: Vec<u8>,
    replies: Replies,
}

impl Serving {
    fn new(listener: TcpListener, character: Character) -> io::Result<Self> {
        let poller = Poller::new()?;
        poller.add(&listener, LISTENER)?;
        let replies = Replies::new(character);
        Ok(Self { listener, poller, lines: Vec::new(), buffer: vec![0; 256 << 10], replies })
    }

    fn run(&mut self, stop: &AtomicBool) -> io::Result<()> {
        while !stop.load(Ordering::Relaxed) {
            let count = self.poller.wait(TICK)?;
            self.replies.pause_if_it_is_time();
            for at in 0..count {
                let ready = self.poller.ready(at);
                if ready.token == LISTENER {
                    self.accept()?;
                } else if !self.serve(ready.token) {
                    self.lines[ready.token] = None;
                }
            }
        }
        Ok(())
    }

    fn accept(&mut self) -> io::Result<()> {
        loop {
            match self.listener.accept() {
                Ok((stream, _)) => {
                    stream.set_nonblocking(true)?;
                    stream.set_nodelay(true)?;
                    self.poller.add(&stream, self.lines.len())?;
                    let line = Line { stream, has_session: false, input: Vec::new(), output: Vec::new(), written: 0 };
                    self.lines.push(Some(line));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    /// Answers the received requests. Returns false if the connection has ended.
    fn serve(&mut self, at: usize) -> bool {
        let Some(line) = &mut self.lines[at] else {
            return true;
        };
        loop {
            match line.stream.read(&mut self.buffer) {
                Ok(0) => return false,
                Ok(len) => {
                    let goes_on = if line.input.is_empty() {
                        let (used, goes_on) =
                            self.replies.answer(&self.buffer[..len], &mut line.has_session, &mut line.output);
                        line.input.extend_from_slice(&self.buffer[used..len]);
                        goes_on
                    } else {
                        line.input.extend_from_slice(&self.buffer[..len]);
                        let (used, goes_on) = self.replies.answer(&line.input, &mut line.has_session, &mut line.output);
                        line.input.drain(..used);
                        goes_on
                    };
                    if !goes_on {
                        let _ = line.stream.write(&line.output[line.written..]);
                        return false;
                    }
                    if len < self.buffer.len() {
                        break;
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(_) => return false,
            }
        }
        while line.written < line.output.len() {
            match line.stream.write(&line.output[line.written..]) {
                Ok(len) => line.written += len,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return true,
                Err(_) => return false,
            }
        }
        line.output.clear();
        line.written = 0;
        true
    }
}

struct Replies {
    character: Character,
    /// The template of a getData response. Each response fills in the xid and the key's digits.
    data: Vec<u8>,
    /// The template of an exists or setData response. Each response fills in the xid.
    stat: Vec<u8>,
    requests: u64,
    sessions: i64,
    began: Option<Instant>,
    has_paused: bool,
}

fn stat_of(character: &Character) -> Stat {
    Stat { version: 1, data_length: character.data_len as i32, ..Stat::default() }
}

impl Replies {
    fn new(character: Character) -> Self {
        let mut stat = Vec::new();
        put_reply(&mut stat, Xid(0), Zxid(1), |out| stat_of(&character).encode(out));
        Self { character, data: Vec::new(), stat, requests: 0, sessions: 0, began: None, has_paused: false }
    }

    /// All znodes get the data of the last one that was created, apart from their digits.
    fn keep(&mut self, data: &[u8]) {
        let mut data = data.to_vec();
        data.resize(self.character.data_len, 0);
        self.data.clear();
        put_reply(&mut self.data, Xid(0), Zxid(1), |out| {
            out.put_buffer(Some(&data));
            stat_of(&self.character).encode(out);
        });
    }

    fn pause_if_it_is_time(&mut self) {
        if let (Some((after, pause)), Some(began), false) = (self.character.pause, self.began, self.has_paused)
            && began.elapsed() >= after
        {
            self.has_paused = true;
            // This sleep implements the configured pause. It is not a way to wait for another thread.
            thread::sleep(pause);
        }
    }

    /// Answers all complete frames. Returns their total length, and whether the connection stays open.
    fn answer(&mut self, bytes: &[u8], has_session: &mut bool, out: &mut Vec<u8>) -> (usize, bool) {
        let mut at = 0;
        while let Some(head) = bytes[at..].first_chunk::<4>() {
            if head == b"srvr" {
                return (at, false);
            }
            let len = i32::from_be_bytes(*head) as usize;
            let Some(frame) = bytes.get(at + 4..at + 4 + len) else {
                break;
            };
            at += 4 + len;
            if !*has_session {
                *has_session = true;
                self.session(out);
                continue;
            }
            let number = |at: usize| i32::from_be_bytes(*frame[at..].first_chunk().expect("a request has its header"));
            let (xid, op, body) = (number(0), OpCode(number(4)), &frame[8..]);
            let start = out.len();
            match op {
                OpCode::GET_DATA => {
                    if !self.get(xid, body, out) {
                        return (at, false);
                    }
                }
                OpCode::SET_DATA | OpCode::EXISTS => {
                    out.extend_from_slice(&self.stat);
                    out[start + 4..start + 8].copy_from_slice(&xid.to_be_bytes());
                }
                OpCode::CREATE => {
                    let create = CreateRequest::decode(op, &mut Reader::new(body)).expect("a create");
                    self.keep(create.data.unwrap_or_default());
                    put_reply(out, Xid(xid), Zxid(1), |out| out.put_ustring(&create.path));
                }
                OpCode::DELETE | OpCode::PING => put_header_reply(out, Xid(xid), Zxid(1), ErrorCode::OK),
                OpCode::CLOSE_SESSION => {
                    put_header_reply(out, Xid(xid), Zxid(1), ErrorCode::OK);
                    return (at, false);
                }
                _ => put_header_reply(out, Xid(xid), Zxid(1), ErrorCode::UNIMPLEMENTED),
            }
        }
        (at, true)
    }

    fn session(&mut self, out: &mut Vec<u8>) {
        self.sessions += 1;
        put_frame(out, |out| {
            ConnectResponse {
                protocol_version: 0,
                timeout_ms: 30_000,
                session: SessionId(self.sessions),
                password: [1; PASSWORD_LEN],
                read_only: Some(false),
            }
            .encode(out);
        });
    }

    /// Returns false if the connection must be closed.
    fn get(&mut self, xid: i32, body: &[u8], out: &mut Vec<u8>) -> bool {
        self.requests += 1;
        if self.requests == 1 {
            self.began = Some(Instant::now());
        }
        let character = &self.character;
        let is_due = |each: u64| each != 0 && self.requests.is_multiple_of(each);
        if self.requests == character.close_at {
            return false;
        }
        if is_due(character.error_each) {
            put_header_reply(out, Xid(xid), Zxid(1), ErrorCode::NODE_EXISTS);
            return true;
        }
        let start = out.len();
        out.extend_from_slice(&self.data);
        let xid = if self.requests == character.out_of_order_at { xid + 1 } else { xid };
        out[start + 4..start + 8].copy_from_slice(&xid.to_be_bytes());
        // Copy the path's last digits, which precede the watch flag, to the start of the data.
        let digits = body.len() - 1 - DIGITS;
        if character.data_len >= DIGITS && !is_due(character.wrong_each) {
            out[start + 24..start + 24 + DIGITS].copy_from_slice(&body[digits..digits + DIGITS]);
        } else if character.data_len >= DIGITS {
            out[start + 24..start + 24 + DIGITS].copy_from_slice(b"999999999");
        }
        true
    }
}
