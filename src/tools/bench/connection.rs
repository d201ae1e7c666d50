//! One client connection of the load generator: its socket, session and outstanding requests.

use std::io::{self, ErrorKind, Write};
use std::time::Duration;

use zoo_core::ids::Zxid;
use zoo_core::wire::header::Xid;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::AuthRequest;
use zoo_runtime::client::frames::{next_xid, put_ping, put_request};
use zoo_runtime::client::handshake::{self, Credentials};
use zoo_runtime::client::sasl::Exchange;

use super::made::Made;
use super::op::Op;
use super::socket::{Access, Socket};
use super::template::Template;

/// The requested session timeout.
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);

/// A batch is written when it reaches this size. Further requests go into the next batch.
const BATCH_LEN_MAX: usize = 256 << 10;

/// An outstanding request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot {
    /// Start of the latency measurement, in nanoseconds since the run began.
    pub(super) since: u64,
    /// A value that the workload needs again when the response arrives. Usually it is the number in the znode's name.
    pub(super) key: u32,
    pub(super) op: Op,
    /// The index of the znode's group, for a workload that has several.
    pub(super) group: u8,
}

impl Slot {
    pub(super) const fn new(op: Op, key: u32, since: u64) -> Self {
        Self { since, key, op, group: 0 }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    /// No socket. The next attempt to connect is due at `retry_at`.
    Down { retry_at: u64 },
    /// The socket is being connected.
    Connecting,
    /// Waiting for the connect response, or logging in.
    Opening,
    /// The connection may send requests.
    Open,
}

#[derive(Debug)]
enum Awaited {
    Session,
    Sasl(Box<Exchange>),
    Digest,
}

#[derive(Debug)]
pub(super) struct Connection {
    /// The connection's index among all connections of the run.
    pub(super) number: u32,
    pub(super) state: State,
    pub(super) stream: Option<Socket>,
    /// The index of the server to connect to, in the list of hosts. After a connection failure, it advances to the next
    /// host.
    pub(super) host: usize,
    /// How many hosts have failed it since it was last open.
    pub(super) failures: usize,
    /// The received bytes of a frame that has not arrived completely.
    pub(super) input: Vec<u8>,
    output: Vec<u8>,
    written: usize,
    /// A ring buffer of the outstanding requests. The next free slot is at index `sent`, and the oldest request is at
    /// index `answered`, both modulo the buffer's length.
    slots: Box<[Slot]>,
    /// The maximum number of requests that may be outstanding at once.
    outstanding_max: u64,
    sent: u64,
    answered: u64,
    xid_sent: i32,
    xid_answered: i32,
    pub(super) zxid_seen: i64,
    credentials: Credentials,
    /// What the next response answers while the connection opens.
    awaited: Awaited,
    pub(super) timeout_ms: u32,
    /// The time of the last write to the socket.
    pub(super) written_at: u64,
    /// The time from which the latency of opening the session is measured.
    pub(super) open_since: u64,
    /// These two counters are used in a fixed-rate run. `owed` counts the requests that are due but not sent yet.
    /// `issued` counts the requests that were sent.
    pub(super) owed: u64,
    pub(super) issued: u64,
    /// A counter for the workload's use, such as the next znode to create.
    pub(super) counter: u32,
    /// The workload's current step on this connection.
    pub(super) step: u32,
    pub(super) made: Made,
}

impl Connection {
    pub(super) fn new(number: u32, host: usize, outstanding: usize) -> Self {
        let slot = Slot::new(Op::Get, 0, 0);
        Self {
            number,
            state: State::Down { retry_at: 0 },
            stream: None,
            host,
            failures: 0,
            input: Vec::new(),
            output: Vec::new(),
            written: 0,
            slots: vec![slot; outstanding.next_power_of_two()].into_boxed_slice(),
            outstanding_max: outstanding as u64,
            sent: 0,
            answered: 0,
            xid_sent: 0,
            xid_answered: 0,
            zxid_seen: 0,
            credentials: Credentials::NONE,
            awaited: Awaited::Session,
            timeout_ms: 0,
            written_at: 0,
            open_since: 0,
            owed: 0,
            issued: 0,
            counter: 0,
            step: 0,
            made: Made::default(),
        }
    }

    pub(super) const fn outstanding(&self) -> u64 {
        self.sent - self.answered
    }

    /// Whether one more request may be added to the batch.
    pub(super) const fn has_space(&self) -> bool {
        self.outstanding() < self.outstanding_max && self.output.len() < BATCH_LEN_MAX
    }

    /// Sets the maximum number of outstanding requests.
    pub(super) fn limit(&mut self, outstanding: usize) {
        assert!(outstanding > 0 && outstanding <= self.slots.len(), "the limit must be between 1 and the slot count");
        self.outstanding_max = outstanding as u64;
    }

    pub(super) const fn is_open(&self) -> bool {
        matches!(self.state, State::Open)
    }

    /// Whether the server has yet to answer the connect request.
    pub(super) const fn awaits_session(&self) -> bool {
        matches!((self.state, &self.awaited), (State::Connecting, _) | (State::Opening, Awaited::Session))
    }

    /// Adds a request to the batch.
    pub(super) fn push(&mut self, template: &Template, numbers: &[u32], slot: Slot) {
        let xid = self.allocate_xid(slot);
        template.put(&mut self.output, xid, numbers, u64::from(self.number) << 32 ^ self.sent);
    }

    /// Like `push`, but for a request without a template: `encode` writes the request's body.
    pub(super) fn push_rare(&mut self, op: OpCode, slot: Slot, encode: impl FnOnce(&mut Vec<u8>)) {
        let xid = Xid(self.allocate_xid(slot));
        put_request(&mut self.output, xid, op, encode);
    }

    const fn place(&self, count: u64) -> usize {
        count as usize & (self.slots.len() - 1)
    }

    fn allocate_xid(&mut self, slot: Slot) -> i32 {
        let place = self.place(self.sent);
        debug_assert!(self.outstanding() < self.slots.len() as u64, "the caller must check has_space first");
        self.slots[place] = slot;
        self.sent += 1;
        self.xid_sent = next_xid(self.xid_sent);
        self.xid_sent
    }

    pub(super) fn ping(&mut self) {
        put_ping(&mut self.output);
    }

    /// Completes the oldest outstanding request. Returns `None` if `xid` does not match it.
    pub(super) fn answer(&mut self, xid: i32) -> Option<Slot> {
        let expected = next_xid(self.xid_answered);
        if xid != expected || self.outstanding() == 0 {
            return None;
        }
        let place = self.place(self.answered);
        self.xid_answered = expected;
        self.answered += 1;
        Some(self.slots[place])
    }

    /// Queues a connect request that opens a session or resumes the previous one.
    pub(super) fn request_session(&mut self) {
        (self.state, self.awaited) = (State::Opening, Awaited::Session);
        handshake::put_request(&mut self.output, &self.credentials, Zxid(self.zxid_seen), SESSION_TIMEOUT, false);
    }

    /// Handles a response while the connection opens, and queues the next step. Returns false if the previous session has
    /// expired.
    pub(super) fn open(&mut self, frame: &[u8], Access { credentials, names, .. }: &Access) -> io::Result<bool> {
        let exchange = match std::mem::replace(&mut self.awaited, Awaited::Session) {
            Awaited::Session => {
                let grant =
                    handshake::decode_response(frame).map_err(|_| io::Error::other("malformed connect response"))?;
                let Some(grant) = grant else {
                    self.forget_session();
                    return Ok(false);
                };
                (self.credentials, self.timeout_ms) = (grant.credentials, grant.timeout_ms);
                let start = |(sasl, is_optional): &(_, _)| {
                    Exchange::start(sasl, *is_optional, &names[self.host], &mut self.output)
                };
                credentials.sasl.as_ref().map(start).transpose()?
            }
            Awaited::Sasl(exchange) => exchange.step(frame, &mut self.output)?,
            // The server closes the connection if it rejects the credentials.
            Awaited::Digest => {
                self.state = State::Open;
                return Ok(true);
            }
        };
        match (exchange, credentials.digest()) {
            (Some(exchange), _) => self.awaited = Awaited::Sasl(Box::new(exchange)),
            (None, Some(digest)) => {
                let request = AuthRequest { kind: 0, scheme: "digest".into(), auth: Some(digest.as_bytes()) };
                put_request(&mut self.output, Xid::AUTH, OpCode::AUTH, |out| request.encode(out));
                self.awaited = Awaited::Digest;
            }
            (None, None) => self.state = State::Open,
        }
        Ok(true)
    }

    /// Makes the next connect request open a new session.
    pub(super) const fn forget_session(&mut self) {
        self.credentials = Credentials::NONE;
    }

    /// Closes the socket, discards the outstanding requests and returns their number.
    pub(super) fn drop_stream(&mut self, retry_at: u64) -> u64 {
        let lost = self.outstanding();
        self.stream = None;
        self.state = State::Down { retry_at };
        self.input.clear();
        self.output.clear();
        self.written = 0;
        self.answered = self.sent;
        (self.xid_sent, self.xid_answered) = (0, 0);
        lost
    }

    /// Whether bytes wait to be written.
    pub(super) fn has_output(&self) -> bool {
        !self.output.is_empty() || self.stream.as_ref().is_some_and(Socket::has_output)
    }

    /// Writes as much as the socket accepts, and returns the number of bytes.
    pub(super) fn flush(&mut self, now: u64) -> io::Result<usize> {
        let Some(stream) = &mut self.stream else {
            return Ok(0);
        };
        let start = self.written;
        let mut total = 0;
        while self.written < self.output.len() {
            match stream.write(&self.output[self.written..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(len) => self.written += len,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(self.written - start),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
            total = self.written - start;
            self.written_at = now;
        }
        self.output.clear();
        self.written = 0;
        match stream.flush() {
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
            _ => Ok(total),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_come_in_order() {
        let mut connection = Connection::new(0, 0, 2);
        let template = Template::new(OpCode::SYNC, |_| {});
        for key in [5, 6] {
            assert!(connection.has_space());
            connection.push(&template, &[], Slot::new(Op::Get, key, 1));
        }
        assert!(!connection.has_space());
        assert!(connection.answer(2).is_none(), "out-of-order response");
        assert_eq!(connection.answer(1).map(|slot| slot.key), Some(5));
        assert!(connection.answer(1).is_none(), "duplicate response");
        assert_eq!(connection.answer(2).map(|slot| slot.key), Some(6));
        assert!(connection.answer(3).is_none(), "response without a request");
        connection.push(&template, &[], Slot::new(Op::Get, 7, 1));
        assert_eq!(connection.drop_stream(9), 1);
        assert_eq!((connection.outstanding(), connection.state), (0, State::Down { retry_at: 9 }));
    }
}
