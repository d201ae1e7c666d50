//! One thread of the load generator: its connections and its event loop.
//!
//! The [`Work`] builds requests and checks responses. The [`Plan`] decides when to send:
//!
//! - *closed loop*: each connection keeps a fixed number of requests outstanding. When responses arrive, it sends as
//!   many new requests in one socket write. Latency is measured from the time that batch was built, just before the
//!   write.
//! - *fixed rate*: each request has a predetermined due time, and the connections take turns to send. Latency is
//!   measured from the due time, even if sending was delayed. A server stall therefore shows in every request that was
//!   due during the stall (no coordinated omission).
//!
//! To keep the overhead low, the worker reads the clock only once per socket read and once per wait for events.

use std::io::{ErrorKind, Read};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use zoo_runtime::client::HostPort;
use zoo_runtime::client::frames::first_frame;
use zoo_runtime::os::executor::poller::{Poller, Ready, connect};

use super::advice::NO_LEADER;
use super::connection::{Connection, Slot, State};
use super::op::Op;
use super::record::Recorder;
use super::socket::{Access, Socket};
use crate::common::election::{self, Refuser};

/// Size of the read buffer.
const READ_LEN: usize = 256 << 10;

/// Interval of the periodic checks, in nanoseconds.
const TICK: u64 = 50_000_000;

/// Delay before reconnecting, in nanoseconds.
const RETRY: u64 = 100_000_000;

/// How long the reason for a refusal holds, in nanoseconds. A server may refuse thousands of connections at once.
const REFUSER_AGE_MAX: u64 = 1_000_000_000;

/// Timeout for opening a session, in nanoseconds.
const OPEN_MAX: u64 = 20_000_000_000;

/// How long the worker waits before it gives up, in nanoseconds. At the end of a run, it waits this long for one more
/// connection to finish. If it has no open connection, it waits this long for one to open.
const STALL_TIMEOUT: u64 = 30_000_000_000;

/// Maximum concurrent connection attempts per thread, so that the server's accept queue does not overflow. Churn
/// workloads ignore the limit, because they are meant to stress that queue.
const OPENING_MAX: usize = 128;

/// A workload: builds requests and checks responses.
pub(super) trait Work: Send {
    /// Whether this is a churn workload, which repeatedly opens a connection, uses it briefly and closes it.
    fn churns(&self) -> bool {
        false
    }

    /// Whether the connection's next request continues something that has begun. It then needs no turn in the schedule.
    fn follows_up(&self, _connection: &Connection) -> bool {
        false
    }

    /// Whether the connection sends its next request even after the end of the run, to finish what it has begun.
    fn finishes(&self, _connection: &Connection) -> bool {
        self.churns()
    }

    /// Adds the next request to the connection's batch. Returns false if no request is ready for this connection.
    fn next(&mut self, connection: &mut Connection, since: u64) -> bool;

    /// Validates the body of a successful response.
    fn check(&mut self, connection: &Connection, slot: Slot, zxid: i64, body: &[u8]) -> Result<(), &'static str>;

    /// Whether the workload counts an operation that failed with this error code as successful.
    fn tolerates(&self, _op: Op, _error: i32) -> bool {
        false
    }

    /// Called for every response, successful or not.
    fn answered(&mut self, _connection: &mut Connection, _slot: Slot, _now: u64, _record: &mut Recorder) -> After {
        After::Go
    }

    /// Called before a connection opens a new session. This happens only in churn workloads, which keep opening and
    /// closing sessions.
    fn begins(&mut self, _connection: &mut Connection) {}

    /// Called when a connection is lost.
    fn lost(&mut self, _connection: &mut Connection) {}

    /// Handles a watch event. Fails if the event is unexpected.
    fn event(
        &mut self,
        _connection: &mut Connection,
        _body: &[u8],
        _now: u64,
        _record: &mut Recorder,
    ) -> Result<(), &'static str> {
        Err("unexpected watch event")
    }

    /// Whether a watch event is on its way to this connection, for which the end of the run must wait.
    fn awaits_event(&self, _connection: &Connection) -> bool {
        false
    }

    /// Whether all requests have been issued. An endless workload never returns true, and runs until the plan's end
    /// time.
    fn is_done(&self) -> bool {
        false
    }
}

/// What the worker does after it has received a response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum After {
    /// Send the next request.
    Go,
    /// Send the next request, and also let the thread's first connection start sending. The watch workload returns this
    /// value once it has set all its watches. That workload writes on the first connection, and must not start writing
    /// earlier.
    First,
    /// The session and its connection are closed.
    Ended,
}

/// The schedule of requests. Times are nanoseconds since the run began.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan<'a> {
    /// No requests are issued after this time.
    pub(super) until: u64,
    /// The fixed request rate. With `None`, each connection sends a new request as soon as a response arrives.
    pub(super) pace: Option<Pace>,
    /// Set by another thread to stop early.
    pub(super) stop: Option<&'a AtomicBool>,
    /// Whether the run is aborted if a request is lost, or if every server has refused a connection.
    pub(super) strict: bool,
}

impl<'a> Plan<'a> {
    /// A plan that runs until the work is done. It waits for an election, and goes round a server that is down.
    pub(super) const fn strict(stop: Option<&'a AtomicBool>) -> Self {
        Self { until: u64::MAX, pace: None, stop, strict: true }
    }
}

/// A schedule for sending requests at a fixed rate. On connection `c`, request `k` is due at `start + (c + k *
/// connections) * interval_ns`, where `connections` is the total number of connections.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    pub(super) start: u64,
    pub(super) interval_ns: f64,
    pub(super) connections: u64,
    /// Whether the rate applies only to each thread's first connection. This is true for the watch workload, where the
    /// first connection writes and the others only react to watch events.
    pub(super) is_of_first: bool,
}

impl Pace {
    /// How many of a thread's connections send requests at the fixed rate.
    fn paced(&self, connections: usize) -> usize {
        if self.is_of_first { 1 } else { connections }
    }

    fn due(&self, connection: u32, issued: u64) -> u64 {
        let turn = u64::from(connection) + issued * self.connections;
        self.start.saturating_add((turn as f64 * self.interval_ns) as u64)
    }
}

/// Why a connection ended.
#[derive(Debug)]
enum Lost {
    /// A socket error.
    Socket(std::io::Error),
    /// The server closed the connection.
    Closed,
    /// The server violated the protocol.
    Protocol(&'static str),
}

impl std::fmt::Display for Lost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Socket(error) => write!(f, "{error}"),
            Self::Closed => write!(f, "the server closed the connection"),
            Self::Protocol(what) => write!(f, "{what}"),
        }
    }
}

pub(super) struct Worker {
    /// When the run began.
    base: Instant,
    poller: Poller,
    hosts: Arc<[SocketAddr]>,
    access: Arc<Access>,
    pub(super) connections: Vec<Connection>,
    buffer: Vec<u8>,
    /// `down` lists the connections that must be opened. `opening` counts the attempts in progress.
    down: Vec<usize>,
    opening: usize,
    /// Whether new requests are still issued.
    issuing: bool,
    /// Whether opening connections is part of the workload.
    churns: bool,
    /// The position in the round-robin schedule of a fixed-rate run. The first value is the index of the connection
    /// whose request is due next. The second is the number of completed passes over all connections.
    cursor: (usize, u64),
    /// The most recent time at which at least one connection was open.
    open_at: u64,
    /// When data was last received from a server.
    received_at: u64,
    /// For each host: what it was when it last closed a connection, and the time.
    refusers: Vec<Option<(Refuser, u64)>>,
    /// The first refusal since a session was opened.
    refused_since: Option<u64>,
}

impl Worker {
    /// Creates a worker with one connection for each entry of `numbers`. The connections are spread over `hosts`.
    pub(super) fn new(
        base: Instant,
        hosts: &Arc<[SocketAddr]>,
        access: &Arc<Access>,
        numbers: impl Iterator<Item = u32>,
        outstanding: usize,
    ) -> std::io::Result<Self> {
        let connections: Vec<_> =
            numbers.map(|number| Connection::new(number, number as usize % hosts.len(), outstanding)).collect();
        Ok(Self {
            base,
            poller: Poller::new()?,
            hosts: Arc::clone(hosts),
            access: access.clone(),
            down: Vec::new(),
            connections,
            buffer: vec![0; READ_LEN],
            opening: 0,
            issuing: false,
            churns: false,
            cursor: (0, 0),
            open_at: 0,
            received_at: 0,
            refusers: vec![None; hosts.len()],
            refused_since: None,
        })
    }

    /// Sets the maximum number of outstanding requests of each connection.
    pub(super) fn limit(&mut self, outstanding: u32) {
        self.connections.iter_mut().for_each(|connection| connection.limit(outstanding as usize));
    }

    /// Nanoseconds since the run began.
    pub(super) fn clock(&self) -> u64 {
        u64::try_from(self.base.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Runs the workload until all requests are sent and answered. Returns an error if the run was aborted.
    pub(super) fn run(&mut self, work: &mut dyn Work, plan: &Plan<'_>, record: &mut Recorder) -> Result<(), String> {
        let mut now = self.clock();
        self.issuing = true;
        (self.open_at, self.received_at) = (now, now);
        self.cursor = (0, 0);
        self.churns = work.churns();
        self.down.clear();
        if !self.churns {
            let is_down = |at: &usize| matches!(self.connections[*at].state, State::Down { .. });
            self.down.extend((0..self.connections.len()).rev().filter(is_down));
        }
        for connection in &mut self.connections {
            (connection.owed, connection.issued) = (0, 0);
            connection.failures = 0;
        }
        self.begin(work, plan, record, now)?;
        let mut due = Vec::new();
        let mut tick = now + TICK;
        let mut ending_since = None;
        let mut fewest_waiting = usize::MAX;
        let mut advanced_at = now;
        loop {
            self.issuing =
                now < plan.until && !work.is_done() && !plan.stop.is_some_and(|stop| stop.load(Ordering::Relaxed));
            if !self.issuing {
                ending_since.get_or_insert(now);
                let is_waiting = |each: &&Connection| is_busy(each, plan, self.churns) || work.awaits_event(each);
                let waiting = self.connections.iter().filter(is_waiting).count();
                if waiting == 0 {
                    break;
                }
                if waiting < fewest_waiting {
                    fewest_waiting = waiting;
                    advanced_at = now;
                }
                if now - advanced_at > STALL_TIMEOUT && plan.until != u64::MAX {
                    self.abort_waiting(work, record);
                    break;
                }
            }
            let mut wake = tick;
            if self.issuing {
                wake = wake.min(plan.until);
                if let Some(pace) = &plan.pace {
                    wake = wake.min(self.due(pace));
                }
            }
            let count = self
                .poller
                .wait(Duration::from_nanos(wake.saturating_sub(now)))
                .map_err(|error| format!("cannot wait for sockets: {error}"))?;
            now = self.clock();
            record.roll_over(now);
            if let Some(pace) = plan.pace.as_ref().filter(|_| self.issuing) {
                self.collect_due(pace, now.min(plan.until - 1), &mut due);
                for at in due.drain(..) {
                    self.serve(at, work, plan, record, now)?;
                }
            }
            for at in 0..count {
                let ready = self.poller.ready(at);
                self.react(ready, work, plan, record)?;
            }
            if now >= tick {
                tick = now + TICK;
                self.tick(work, plan, record, now)?;
            }
        }
        record.roll_over(self.clock());
        let last_due = plan.until.min(ending_since.unwrap_or(now));
        // If this thread has woken up late, the server is not to blame.
        if record.faults.unanswered == 0 {
            record.end_at(last_due.max(self.received_at));
        }
        // Record the requests that were due but never sent. Skip this if the workload had no requests left to send.
        if let Some(pace) = plan.pace.as_ref().filter(|_| !work.is_done()) {
            self.count_never_sent(pace, last_due, record);
        }
        Ok(())
    }

    /// Starts the first requests or connections.
    fn begin(&mut self, work: &mut dyn Work, plan: &Plan<'_>, record: &mut Recorder, now: u64) -> Result<(), String> {
        self.open_some(plan, record, now)?;
        // Skip the connections that follow a fixed rate: they send only when a request is due.
        let paced = plan.pace.as_ref().map_or(0, |pace| pace.paced(self.connections.len()));
        for at in paced..self.connections.len() {
            self.serve(at, work, plan, record, now)?;
        }
        Ok(())
    }

    /// When the next request is due.
    fn due(&self, pace: &Pace) -> u64 {
        let (at, pass) = self.cursor;
        pace.due(self.connections[at].number, pass)
    }

    /// Appends to the list `due` the index of each connection whose next request is scheduled for `now` or earlier. No
    /// connection is added twice.
    fn collect_due(&mut self, pace: &Pace, now: u64, due: &mut Vec<usize>) {
        // Skip all whole passes but one. Otherwise a rate that is far too high would leave no time to send.
        let passes = (now.saturating_sub(self.due(pace)) as f64 / (pace.interval_ns * pace.connections as f64)) as u64;
        if passes > 1 {
            let paced = pace.paced(self.connections.len());
            self.connections[..paced].iter_mut().for_each(|connection| connection.owed += passes - 1);
            self.cursor.1 += passes - 1;
        }
        while self.due(pace) <= now {
            let (at, pass) = self.cursor;
            let connection = &mut self.connections[at];
            connection.owed += 1;
            // Add each connection only once. Connections become due in round-robin order, so none repeats until `due`
            // contains them all.
            if due.len() < pace.paced(self.connections.len()) {
                due.push(at);
            }
            self.cursor = if at + 1 == pace.paced(self.connections.len()) { (0, pass + 1) } else { (at + 1, pass) };
        }
    }

    /// Adds to `record` the requests that were due by `end`, but never sent. They would have been answered after all others.
    fn count_never_sent(&mut self, pace: &Pace, end: u64, record: &mut Recorder) {
        let now = self.clock();
        self.collect_due(pace, end.saturating_sub(1), &mut Vec::new());
        for connection in &mut self.connections {
            // A rate that is far too high leaves billions, so record them in groups.
            let group = connection.owed / 1000 + 1;
            for first in (0..connection.owed).step_by(group as usize) {
                let waited = now.saturating_sub(pace.due(connection.number, connection.issued + first));
                record.never_sent(waited, group.min(connection.owed - first));
            }
            connection.owed = 0;
        }
    }

    /// Sends a connection's next requests. In a churn workload, which keeps opening and closing sessions, this method
    /// also reopens the connection if it is closed.
    fn serve(
        &mut self,
        at: usize,
        work: &mut dyn Work,
        plan: &Plan<'_>,
        record: &mut Recorder,
        now: u64,
    ) -> Result<(), String> {
        let connection = &mut self.connections[at];
        if !self.churns || connection.is_open() {
            return self.fill(at, work, plan, record, now);
        }
        if !self.issuing || !matches!(connection.state, State::Down { retry_at } if retry_at <= now) {
            return Ok(());
        }
        let since = match &plan.pace {
            None => now,
            Some(_) if connection.owed == 0 => return Ok(()),
            Some(pace) => {
                connection.owed -= 1;
                connection.issued += 1;
                let since = pace.due(connection.number, connection.issued - 1);
                record.sent_late(now.saturating_sub(since), now);
                since
            }
        };
        connection.forget_session();
        work.begins(connection);
        self.start(at, since, plan, record, now)
    }

    /// Queues as many new requests as the limits allow on the connection with index `at`. Writes these requests to the
    /// socket.
    fn fill(
        &mut self,
        at: usize,
        work: &mut dyn Work,
        plan: &Plan<'_>,
        record: &mut Recorder,
        mut now: u64,
    ) -> Result<(), String> {
        loop {
            let connection = &mut self.connections[at];
            if !connection.is_open() {
                return Ok(());
            }
            let mut has_added = false;
            while connection.has_space() {
                match plan.pace.as_ref().filter(|_| !self.churns && !work.follows_up(connection)) {
                    Some(pace) => {
                        if connection.owed == 0 || !self.issuing {
                            break;
                        }
                        let since = pace.due(connection.number, connection.issued);
                        if !work.next(connection, since) {
                            break;
                        }
                        connection.owed -= 1;
                        connection.issued += 1;
                        record.sent_late(now.saturating_sub(since), now);
                    }
                    None if !self.issuing && !work.finishes(connection) => break,
                    None => {
                        if !work.next(connection, now) {
                            break;
                        }
                    }
                }
                has_added = true;
            }
            if !connection.has_output() {
                return Ok(());
            }
            match connection.flush(now) {
                Ok(bytes) => record.sent(bytes, now),
                Err(error) => return self.lose(at, &Lost::Socket(error), work, plan, record),
            }
            if self.connections[at].has_output() || !has_added {
                return Ok(());
            }
            if !self.connections[at].has_space() {
                return Ok(());
            }
            now = self.clock();
        }
    }

    /// Handles a connection whose socket the poller reports as ready.
    fn react(
        &mut self,
        ready: Ready,
        work: &mut dyn Work,
        plan: &Plan<'_>,
        record: &mut Recorder,
    ) -> Result<(), String> {
        let at = ready.token;
        match self.connections[at].state {
            State::Down { .. } => return Ok(()),
            State::Connecting => {
                if !ready.writable {
                    return Ok(());
                }
                let connection = &mut self.connections[at];
                let stream = connection.stream.as_ref().expect("a pending connection has a socket");
                match stream.take_error() {
                    Ok(None) => connection.request_session(),
                    Ok(Some(error)) | Err(error) => {
                        self.opening -= 1;
                        return self.refused(at, &error, plan, record);
                    }
                }
                let now = self.clock();
                return match self.connections[at].flush(now) {
                    Ok(_) => Ok(()),
                    Err(error) => self.lose(at, &Lost::Socket(error), work, plan, record),
                };
            }
            State::Opening if ready.writable && self.connections[at].has_output() => {
                let now = self.clock();
                if let Err(error) = self.connections[at].flush(now) {
                    return self.lose(at, &Lost::Socket(error), work, plan, record);
                }
            }
            State::Opening | State::Open => {}
        }
        let mut now = None;
        let mut is_first_waiting = false;
        if ready.readable {
            match self.receive(at, ready.ended, work, record) {
                Ok((read_at, is_waiting)) => (now, is_first_waiting) = (Some(read_at), is_waiting),
                Err(lost) => return self.lose(at, &lost, work, plan, record),
            }
            // The connect request cannot be sent until the TLS handshake is complete. The read above may have completed
            // the handshake, so try to send the request now.
            let connection = &mut self.connections[at];
            if connection.state == State::Opening
                && connection.has_output()
                && let Err(error) = connection.flush(now.unwrap_or_default())
            {
                return self.lose(at, &Lost::Socket(error), work, plan, record);
            }
        }
        if now.is_none() && !(ready.writable && self.connections[at].has_output()) {
            return Ok(());
        }
        let now = now.unwrap_or_else(|| self.clock());
        self.serve(at, work, plan, record, now)?;
        if is_first_waiting && at != 0 {
            self.serve(0, work, plan, record, now)?;
        }
        if self.down.is_empty() { Ok(()) } else { self.open_some(plan, record, now) }
    }

    /// Reads and handles the available data. Returns the time of the read and a flag. If the flag is true, the caller
    /// must let the thread's first connection start sending (`After::First`).
    ///
    /// The watch workload needs this flag. It writes on the first connection, and must not start writing until all
    /// watches are set.
    fn receive(
        &mut self,
        at: usize,
        has_ended: bool,
        work: &mut dyn Work,
        record: &mut Recorder,
    ) -> Result<(u64, bool), Lost> {
        let mut now = self.clock();
        let mut is_first_waiting = false;
        loop {
            let connection = &mut self.connections[at];
            let Some(stream) = &mut connection.stream else {
                return Ok((now, is_first_waiting));
            };
            let len = match stream.read(&mut self.buffer) {
                Ok(0) => return Err(Lost::Closed),
                Ok(len) => len,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok((now, is_first_waiting)),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(Lost::Socket(error)),
            };
            now = u64::try_from(self.base.elapsed().as_nanos()).unwrap_or(u64::MAX);
            self.received_at = now;
            record.received(len, now);
            let was_opening = connection.state == State::Opening;
            let mut context = ReadContext { access: &self.access, connection, work, record, now };
            let end = if context.connection.input.is_empty() {
                context.frames(&self.buffer[..len]).map(|(used, end)| {
                    context.connection.input.extend_from_slice(&self.buffer[used..len]);
                    end
                })
            } else {
                let mut input = std::mem::take(&mut context.connection.input);
                input.extend_from_slice(&self.buffer[..len]);
                context.frames(&input).map(|(used, end)| {
                    input.drain(..used);
                    context.connection.input = input;
                    end
                })
            };
            if was_opening && connection.is_open() {
                self.opening -= 1;
                connection.failures = 0;
                (self.open_at, self.refused_since) = (now, None);
            }
            match end? {
                After::Ended => {
                    connection.drop_stream(0);
                    connection.forget_session();
                    return Ok((now, is_first_waiting));
                }
                After::First => is_first_waiting = true,
                After::Go => {}
            }
            // After a short read the socket has no more data, so stop reading. The exception is an EOF or error that
            // the poller has reported (`has_ended`). One more read is needed to receive it.
            if len < self.buffer.len() && !has_ended {
                return Ok((now, is_first_waiting));
            }
        }
    }

    /// Starts a new attempt for each connection that is down and due for a retry. At most `OPENING_MAX` attempts run at
    /// a time.
    fn open_some(&mut self, plan: &Plan<'_>, record: &mut Recorder, now: u64) -> Result<(), String> {
        while self.opening < OPENING_MAX {
            let Some(at) = self.down.pop() else {
                return Ok(());
            };
            if matches!(self.connections[at].state, State::Down { retry_at } if retry_at > now) {
                // `self.down` is ordered by retry time. This connection is not due for a retry yet, so the remaining
                // ones are not due either.
                self.down.push(at);
                return Ok(());
            }
            self.start(at, now, plan, record, now)?;
        }
        Ok(())
    }

    fn start(&mut self, at: usize, since: u64, plan: &Plan<'_>, record: &mut Recorder, now: u64) -> Result<(), String> {
        let connection = &mut self.connections[at];
        connection.open_since = since;
        connection.written_at = now;
        let begun = connect(self.hosts[connection.host]).and_then(|stream| {
            self.poller.add(&stream, at)?;
            Socket::new(stream, &self.access, connection.host)
        });
        match begun {
            Ok(stream) => {
                connection.stream = Some(stream);
                connection.state = State::Connecting;
                self.opening += 1;
                Ok(())
            }
            Err(error) => self.refused(at, &error, plan, record),
        }
    }

    /// Handles a failed connection attempt.
    fn refused(
        &mut self,
        at: usize,
        error: &std::io::Error,
        plan: &Plan<'_>,
        record: &mut Recorder,
    ) -> Result<(), String> {
        let address = self.hosts[self.connections[at].host];
        if is_hangup(error) && self.waits_for_election(at, plan) {
            return Ok(());
        }
        let advice = if is_hangup(error) { self.no_session_advice(at) } else { "" };
        let why = format!("{address}: {error}{advice}");
        record.refused(&why);
        self.disconnect(at);
        if plan.strict && self.count_failure(at) { Err(format!("cannot connect to {why}")) } else { Ok(()) }
    }

    /// Returns whether every server has now failed this connection.
    fn count_failure(&mut self, at: usize) -> bool {
        self.connections[at].failures += 1;
        self.connections[at].failures >= self.hosts.len()
    }

    /// Handles an unexpected connection loss.
    fn lose(
        &mut self,
        at: usize,
        lost: &Lost,
        work: &mut dyn Work,
        plan: &Plan<'_>,
        record: &mut Recorder,
    ) -> Result<(), String> {
        work.lost(&mut self.connections[at]);
        let connection = &self.connections[at];
        let address = self.hosts[connection.host];
        if !connection.is_open() {
            self.opening -= 1;
        }
        if let Lost::Protocol(what) = lost {
            record.wrong(Op::Connect, what);
        }
        let (awaits_session, has_requests) = (connection.awaits_session(), connection.outstanding() > 0);
        let is_idle = connection.is_open() && !has_requests;
        let is_closed = matches!(lost, Lost::Closed) || matches!(lost, Lost::Socket(error) if is_hangup(error));
        if is_closed && (awaits_session || is_idle) && self.waits_for_election(at, plan) {
            return Ok(());
        }
        let advice = match is_closed {
            true if awaits_session => self.no_session_advice(at),
            true if has_requests => &self.access.advice.no_answer,
            _ => "",
        };
        let why = format!("{address}: {lost}{advice}");
        let requests = self.disconnect(at);
        record.lost(&why, requests);
        let aborts = plan.strict && (has_requests || self.count_failure(at));
        if aborts { Err(format!("lost connection to {why}")) } else { Ok(()) }
    }

    /// Asks the server that has closed this connection what it is.
    fn refuser(&mut self, at: usize) -> Refuser {
        let (host, now) = (self.connections[at].host, self.clock());
        if let Some((known, _)) = self.refusers[host].filter(|(_, asked_at)| now - asked_at < REFUSER_AGE_MAX) {
            return known;
        }
        let address = HostPort { host: self.access.names[host].clone(), port: self.hosts[host].port() };
        let refuser = Refuser::ask(&address, self.access.credentials.tls.as_ref());
        self.refusers[host] = Some((refuser, self.clock()));
        refuser
    }

    fn no_session_advice(&mut self, at: usize) -> &str {
        if self.refuser(at) == Refuser::Leaderless { NO_LEADER } else { &self.access.advice.no_session }
    }

    /// Schedules another attempt if an election may have closed the connection. A measurement counts the loss instead.
    fn waits_for_election(&mut self, at: usize, plan: &Plan<'_>) -> bool {
        if !plan.strict {
            return false;
        }
        let (host, now) = (self.connections[at].host, self.clock());
        let waited = Duration::from_nanos(now - *self.refused_since.get_or_insert(now));
        let waits = self.refuser(at).is_worth_waiting(waited, election::WAIT_MAX);
        if waits {
            self.disconnect(at);
            // Otherwise the first member that serves again would get all the load.
            self.connections[at].host = host;
        }
        waits
    }

    /// Closes the connection and schedules a retry with the next host. Returns the number of lost requests.
    fn disconnect(&mut self, at: usize) -> u64 {
        let retry_at = self.clock() + RETRY;
        let connection = &mut self.connections[at];
        connection.host = (connection.host + 1) % self.hosts.len();
        if !self.churns {
            self.down.insert(0, at);
        }
        connection.drop_stream(retry_at)
    }

    /// Does the periodic work: reopens connections, pings idle ones and detects timeouts.
    fn tick(&mut self, work: &mut dyn Work, plan: &Plan<'_>, record: &mut Recorder, now: u64) -> Result<(), String> {
        self.open_some(plan, record, now)?;
        if plan.strict && now.saturating_sub(self.received_at) > 2 * STALL_TIMEOUT {
            return Err("no server has answered for 60 s".to_owned());
        }
        for at in 0..self.connections.len() {
            let connection = &mut self.connections[at];
            let quiet = now.saturating_sub(connection.written_at);
            match connection.state {
                State::Open => {
                    self.open_at = now;
                    if quiet > u64::from(connection.timeout_ms) * 1_000_000 / 3 {
                        connection.ping();
                        self.fill(at, work, plan, record, now)?;
                    }
                }
                State::Connecting | State::Opening if quiet > OPEN_MAX => {
                    self.opening -= 1;
                    let error = std::io::Error::new(ErrorKind::TimedOut, "no session within 20 s");
                    self.refused(at, &error, plan, record)?;
                }
                State::Connecting | State::Opening => {}
                State::Down { .. } if self.churns => self.serve(at, work, plan, record, now)?,
                State::Down { .. } => {}
            }
        }
        // At a low rate, no short session is due for long.
        let may_rest = self.churns && plan.pace.is_some();
        if now.saturating_sub(self.open_at) > STALL_TIMEOUT && !may_rest {
            return Err("no server has opened a session for 30 s".to_owned());
        }
        Ok(())
    }

    /// Closes the connections that are still waiting, and counts their requests as unanswered.
    pub(super) fn abort_waiting(&mut self, work: &mut dyn Work, record: &mut Recorder) {
        for connection in &mut self.connections {
            let was_opening = matches!(connection.state, State::Connecting | State::Opening);
            if connection.outstanding() > 0 || was_opening || work.awaits_event(connection) {
                self.opening -= usize::from(was_opening);
                work.lost(connection);
                record.faults.unanswered += connection.drop_stream(0).max(1);
            }
        }
    }
}

/// Whether the server has accepted the connection, and then closed it.
fn is_hangup(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
}

/// Whether the run must still wait for this connection.
fn is_busy(connection: &Connection, plan: &Plan<'_>, churns: bool) -> bool {
    match connection.state {
        State::Open => connection.outstanding() > 0 || churns,
        State::Connecting | State::Opening => churns || plan.strict,
        State::Down { .. } => plan.strict && !churns,
    }
}

/// The state needed to process the bytes that one socket read returned.
struct ReadContext<'a> {
    access: &'a Access,
    connection: &'a mut Connection,
    work: &'a mut dyn Work,
    record: &'a mut Recorder,
    now: u64,
}

impl ReadContext<'_> {
    /// Handles all complete frames. Returns the number of bytes consumed and the next action.
    fn frames(&mut self, bytes: &[u8]) -> Result<(usize, After), Lost> {
        let mut at = 0;
        let mut after = After::Go;
        while let Some(frame) = first_frame(&bytes[at..]).map_err(Lost::Protocol)? {
            at += 4 + frame.len();
            if self.connection.state == State::Opening {
                self.session(frame)?;
                continue;
            }
            match self.frame(frame)? {
                After::Go => {}
                After::First => after = After::First,
                After::Ended => return Ok((at, After::Ended)),
            }
        }
        Ok((at, after))
    }

    /// Handles the connect response, or that to a step of the login.
    fn session(&mut self, frame: &[u8]) -> Result<(), Lost> {
        if !self.connection.open(frame, self.access).map_err(Lost::Socket)? {
            self.record.faults.sessions_lost += 1;
            // The session has expired, so the server will close this connection. Reconnecting opens a new session.
            return Ok(());
        }
        if self.work.churns() && self.connection.is_open() {
            let slot = Slot::new(Op::Connect, 0, self.connection.open_since);
            self.record.answer(slot, self.now);
        }
        Ok(())
    }

    fn frame(&mut self, frame: &[u8]) -> Result<After, Lost> {
        let Some((header, body)) = frame.split_first_chunk::<16>() else {
            return Err(Lost::Protocol("truncated response header"));
        };
        let [x0, x1, x2, x3, z0, z1, z2, z3, z4, z5, z6, z7, e0, e1, e2, e3] = *header;
        let xid = i32::from_be_bytes([x0, x1, x2, x3]);
        match xid {
            -1 => {
                if let Err(what) = self.work.event(self.connection, body, self.now, self.record) {
                    self.record.wrong(Op::Event, what);
                }
                return Ok(After::Go);
            }
            -2 => return Ok(After::Go),
            _ => {}
        }
        let slot = self.connection.answer(xid).ok_or(Lost::Protocol("response out of order"))?;
        let zxid = i64::from_be_bytes([z0, z1, z2, z3, z4, z5, z6, z7]);
        let error = i32::from_be_bytes([e0, e1, e2, e3]);
        if error != 0 {
            if !self.work.tolerates(slot.op, error) {
                self.record.error(error);
            }
        } else if zxid < self.connection.zxid_seen {
            self.record.wrong(slot.op, "zxid is older than that of the previous response");
        } else {
            self.connection.zxid_seen = zxid;
            match self.work.check(self.connection, slot, zxid, body) {
                Ok(()) => self.record.answer(slot, self.now),
                Err(what) => self.record.wrong(slot.op, what),
            }
        }
        Ok(self.work.answered(self.connection, slot, self.now, self.record))
    }
}
