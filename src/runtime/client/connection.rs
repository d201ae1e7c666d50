//! The background thread: tries the servers in turn, opens or resumes the session, reads responses and sends pings.

use std::io::{self, ErrorKind, Write};
use std::net::Shutdown;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::debug;
use zoo_core::ids::Zxid;
use zoo_core::quorum::HostPort;
use zoo_core::random::Random;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::{ReplyHeader, Xid};
use zoo_core::wire::jute::Reader;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::watch_event::{EventType, decode_event};

use super::event::{ConnectionState, Event, WatchEvent};
use super::frames::{FrameReader, put_ping, put_request};
use super::handshake::{self, Grant};
use super::sasl::Exchange;
use super::shared::{Activity, Shared, State, Writer};
use super::stream::{Stream, invalid_data};
use crate::os::process;

/// The minimum timeout of a connection attempt. The session timeout is divided among the servers, so with a long server
/// list each attempt could otherwise be too short.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// The pause between two passes while requests wait for an election.
const REFUSED_PAUSE: Duration = Duration::from_millis(100);

/// Connects, reads and reconnects until the client reaches a final state.
pub(super) fn run(shared: &Shared) {
    let _guard = CloseOnExit(shared);
    let hosts = shuffled(&shared.servers.hosts);
    let (options, mut refused_since) = (&shared.options, None);
    while shared.state().connection.is_alive() {
        let (mut refusing, mut pause) = (Vec::new(), options.retry_pause);
        let problems: Vec<String> = hosts.iter().filter_map(|host| visit(shared, host, &mut refusing).err()).collect();
        let may_wait = !refusing.is_empty() && {
            let state = shared.state();
            state.connection.is_alive() && !state.is_closing
        };
        if problems.len() < hosts.len() {
            refused_since = None;
        } else if let Some(rule) = options.retry_refused.as_ref().filter(|_| may_wait)
            && rule(&refusing, options.tls.as_ref(), refused_since.get_or_insert_with(Instant::now).elapsed())
        {
            shared.state().unreachable.clear();
            pause = REFUSED_PAUSE;
        } else {
            let mut state = shared.state();
            state.unreachable = problems;
            shared.fail_pending(state);
        }
        drop(shared.wait_while(Some(pause), |state| state.connection.is_alive()));
    }
}

/// Closes the client when the background thread exits, even if a panic in the listener ends the thread. Otherwise
/// threads that wait for a response would wait forever.
struct CloseOnExit<'a>(&'a Shared);

impl Drop for CloseOnExit<'_> {
    fn drop(&mut self) {
        self.0.end(ConnectionState::Closed);
    }
}

/// Connects to `host` and handles its responses until the connection ends. If the server cannot be reached, returns a
/// description of the problem. If it closes the connection instead of opening a session, also adds it to `refusing`.
fn visit(shared: &Shared, host: &HostPort, refusing: &mut Vec<HostPort>) -> Result<(), String> {
    let result = dial(shared, host).and_then(|stream| {
        let mut connection = Connection { shared, stream, frames: FrameReader::default() };
        let mut request = Vec::new();
        let start = |(sasl, is_optional): &(_, _)| Exchange::start(sasl, *is_optional, &host.host, &mut request);
        let login = shared.options.sasl.as_ref().map(start).transpose()?;
        let grant = connection.handshake().inspect_err(|error| refusing.extend(is_hangup(error).then(|| host.clone())));
        match grant? {
            Some(grant) => {
                if login.is_some() {
                    // Keep the session, so that retries after a failed login do not open more.
                    shared.state().credentials = grant.credentials;
                    connection.log_in(login, request)?;
                }
                connection.enter_connected(&grant)?;
                let end = connection.serve();
                debug!(target: "client", %host, %end, "connection closed");
                connection.enter_disconnected();
            }
            None => {
                shared.end(ConnectionState::Expired);
                shared.notify_listener(&Event::Connection(ConnectionState::Expired));
            }
        }
        Ok(())
    });
    shared.state().activity = Activity::Idle;
    result.map_err(|error| {
        debug!(target: "client", %host, %error, "cannot connect");
        format!("{host}: {}", problem_text(&error))
    })
}

fn dial(shared: &Shared, host: &HostPort) -> io::Result<Stream> {
    let begin = |activity| {
        let mut state = shared.state();
        require_alive(&state).map(|()| state.activity = activity)
    };
    begin(Activity::Dialing)?;
    let share = shared.options.session_timeout / u32::try_from(shared.servers.hosts.len()).unwrap_or(1);
    let stream = Stream::connect(host, share.max(ATTEMPT_TIMEOUT_MIN), shared.options.tls.as_ref())?;
    begin(Activity::Reading(Arc::clone(stream.socket())))?;
    Ok(stream)
}

/// The server ends the connection after `closeSession`. The next server would refuse that session, and log it.
fn require_alive(state: &State) -> io::Result<()> {
    if state.connection.is_alive() && !state.is_closing { Ok(()) } else { Err(ErrorKind::ConnectionAborted.into()) }
}

/// The reading half of one connection.
struct Connection<'a> {
    shared: &'a Shared,
    stream: Stream,
    frames: FrameReader,
}

impl Connection<'_> {
    /// Opens or resumes the session. Returns `None` if it has expired.
    fn handshake(&mut self) -> io::Result<Option<Grant>> {
        let options = &self.shared.options;
        let mut request = Vec::new();
        {
            let state = self.shared.state();
            let (timeout, read_only) = (options.session_timeout, options.allow_read_only);
            handshake::put_request(&mut request, &state.credentials, state.last_zxid, timeout, read_only);
        }
        self.stream.write_all(&request)?;
        loop {
            if let Some(frame) = self.frames.next_frame()? {
                return handshake::decode_response(frame).map_err(invalid_data);
            }
            if self.frames.fill(&mut self.stream)? == 0 {
                let or_tls = if options.tls.is_some() { "" } else { ", or expect TLS on this port" };
                let problem = format!(
                    "the server closed the connection without opening a session: it may have no quorum{or_tls}"
                );
                return Err(io::Error::new(ErrorKind::UnexpectedEof, problem));
            }
        }
    }

    /// Completes a login, whose first `request` is not sent yet.
    fn log_in(&mut self, mut login: Option<Exchange>, mut request: Vec<u8>) -> io::Result<()> {
        while let Some(exchange) = login {
            self.stream.write_all(&std::mem::take(&mut request))?;
            login = loop {
                if let Some(frame) = self.frames.next_frame()? {
                    break exchange.step(frame, &mut request)?;
                }
                if self.frames.fill(&mut self.stream)? == 0 {
                    return Err(ErrorKind::UnexpectedEof.into());
                }
            };
        }
        Ok(())
    }

    /// Enters the connected state and sends the first requests: the client's auth identities, its watches, and any
    /// queued requests. Other threads can write to the connection only after these requests have been sent.
    fn enter_connected(&self, grant: &Grant) -> io::Result<()> {
        let connected =
            if grant.is_read_only { ConnectionState::ConnectedReadOnly } else { ConnectionState::Connected };
        let timeout = Duration::from_millis(grant.timeout_ms.into());
        self.stream.socket().set_write_timeout(Some(timeout))?;

        let mut writer = self.shared.writer();
        let mut state = self.shared.state();
        require_alive(&state)?;
        (state.connection, state.has_connected) = (connected, true);
        state.credentials = grant.credentials;
        state.timeout = timeout;
        state.unreachable.clear();
        let first = take_first_frames(&mut state);
        // A read that this causes waits for the writer, and so it follows the restored watches.
        state.watches.report_reconnect(&self.shared.servers);
        drop(state);
        writer.insert(Writer::new(self.stream.writing_half())).send(&first);
        drop(writer);

        self.shared.notify_listener(&Event::Connection(connected));
        self.shared.wake_waiters();
        Ok(())
    }

    /// Handles a lost connection. The session may still be valid.
    fn enter_disconnected(&self) {
        // Shutting the socket down also wakes any caller that is blocked in a write.
        let _ = self.stream.socket().shutdown(Shutdown::Both);
        let mut writer = self.shared.writer();
        *writer = None;
        let mut state = self.shared.state();
        state.features = Arc::default();
        let is_unexpected = state.connection.is_alive() && !state.is_closing;
        if state.connection.is_alive() {
            state.connection = ConnectionState::Connecting;
        }
        self.shared.fail_pending(state);
        drop(writer);
        if is_unexpected {
            self.shared.notify_listener(&Event::Connection(ConnectionState::Connecting));
        }
    }

    /// Reads responses and sends pings until the connection ends. Returns the reason.
    fn serve(&mut self) -> io::Error {
        // Like Apache's client, ping after one third of the session timeout. Give up on a silent server after two
        // thirds, which leaves one third to find another server.
        let silence_max = self.shared.state().timeout * 2 / 3;
        let mut last_receive = Instant::now();
        loop {
            let time_left = silence_max.saturating_sub(last_receive.elapsed());
            if time_left.is_zero() {
                return io::Error::new(ErrorKind::TimedOut, "timed out waiting for the server");
            }
            let until_ping = self.ping_if_idle(silence_max / 2);
            match self.receive(time_left.min(until_ping)) {
                Ok(()) => last_receive = Instant::now(),
                Err(error) if is_timeout(&error) || error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return error,
            }
        }
    }

    /// Sends a ping if nothing has been sent for `interval`. Returns the time until the next ping is due.
    fn ping_if_idle(&self, interval: Duration) -> Duration {
        // If the writer is locked, a caller is sending a request, and no ping is needed.
        let mut guard = self.shared.try_writer();
        let Some(Some(writer)) = guard.as_deref_mut() else { return interval };
        if writer.idle_time() >= interval {
            let mut ping = Vec::new();
            put_ping(&mut ping);
            writer.send(&ping);
        }
        interval.saturating_sub(writer.idle_time())
    }

    /// Reads once, and handles all complete frames.
    fn receive(&mut self, timeout: Duration) -> io::Result<()> {
        require_alive(&self.shared.state())?;
        self.stream.socket().set_read_timeout(Some(timeout.max(Duration::from_millis(1))))?;
        if self.frames.fill(&mut self.stream)? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        while let Some(frame) = self.frames.next_frame()? {
            let mut reader = Reader::new(frame);
            let header = ReplyHeader::decode(&mut reader).map_err(invalid_data)?;
            match header.xid {
                Xid::PING | Xid::SET_WATCHES => {}
                Xid::NOTIFICATION => handle_event(self.shared, header.zxid, &mut reader)?,
                Xid::AUTH => handle_auth(self.shared, header.err)?,
                _ => handle_response(self.shared, &header, reader.rest())?,
            }
        }
        Ok(())
    }
}

fn handle_event(shared: &Shared, zxid: Zxid, reader: &mut Reader<'_>) -> io::Result<()> {
    let (number, _state, server_path) = decode_event(reader).map_err(invalid_data)?;
    // Tolerate unknown event types, because a newer server may send them.
    let kind = EventType::from_number(number).unwrap_or(EventType::None);
    let zxid = (zxid >= Zxid::ZERO).then_some(zxid);
    let event = WatchEvent { kind, path: shared.servers.client_path(&server_path).to_owned(), zxid };
    shared.state().watches.fire(&server_path, &event);
    shared.notify_listener(&Event::Watch(event));
    Ok(())
}

fn handle_auth(shared: &Shared, code: ErrorCode) -> io::Result<()> {
    let caller = shared.state().pending_auths.pop_front().flatten();
    if code == ErrorCode::OK {
        caller.map(|caller| caller.send(Ok(Vec::new())));
        return Ok(());
    }
    shared.end(ConnectionState::AuthFailed);
    shared.notify_listener(&Event::Connection(ConnectionState::AuthFailed));
    caller.map(|caller| caller.send(Err(ErrorCode::AUTH_FAILED.into())));
    Err(io::Error::new(ErrorKind::PermissionDenied, "the server rejected the credentials"))
}

fn handle_response(shared: &Shared, header: &ReplyHeader, body: &[u8]) -> io::Result<()> {
    let mut state = shared.state();
    let Some(request) = state.pending.pop_front_if(|first| first.xid == header.xid) else {
        return Err(invalid_data(format!("response out of order: xid {}", header.xid.0)));
    };
    state.last_zxid = state.last_zxid.max(header.zxid);
    if let Some(watch) = request.watch {
        state.watches.register(watch, header.err);
    }
    drop(state);
    shared.wake_waiters();
    let response = if header.err == ErrorCode::OK {
        Ok(body.to_vec())
    } else {
        debug!(target: "client", op = %request.op, err = %header.err, "request rejected");
        Err(header.err.into())
    };
    // Ignore a failed send: the caller may have stopped waiting.
    let _ = request.caller.send(response);
    Ok(())
}

/// Returns the frames to send first on a new connection. They contain the client's identities, then its watches, and
/// then the queued requests.
fn take_first_frames(state: &mut State) -> Vec<u8> {
    let mut out = Vec::new();
    // Auth responses are matched to the callers in `pending_auths` in order. On a new connection, the client first
    // resends the identities from earlier connections, and no caller waits for those responses. So put a `None` at the
    // front for each resent identity. Later responses then reach the right callers.
    for _ in state.pending_auths.len()..state.identities.len() {
        state.pending_auths.push_front(None);
    }
    for identity in &state.identities {
        identity.put_request(&mut out);
    }
    for request in state.watches.restore_requests(state.last_zxid) {
        put_request(&mut out, Xid::SET_WATCHES, OpCode::SET_WATCHES2, |out| request.encode(out));
    }
    out.append(&mut state.unsent);
    out
}

/// Formats an error without its OS error number.
fn problem_text(error: &io::Error) -> String {
    if is_timeout(error) {
        return "timed out".to_owned();
    }
    let text = error.to_string();
    text.split_once(" (os error").map_or_else(|| text.clone(), |(text, _)| text.to_lowercase())
}

fn is_hangup(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

/// Randomizes the host order, so that clients with the same list spread over the servers.
fn shuffled(hosts: &[HostPort]) -> Vec<HostPort> {
    let mut random = Random::new(process::random());
    let mut hosts = hosts.to_vec();
    for last in (1..hosts.len()).rev() {
        hosts.swap(last, random.index(last + 1));
    }
    hosts
}
