//! Splits a client's bytes into frames and dispatches the requests.

use smallvec::SmallVec;
use zoo_core::pipeline::auth::EnsembleScheme;
use zoo_core::pipeline::{auth, read};
use zoo_core::replica::message::{ServingState, ShardItem, Write};
use zoo_core::time::Instant;
use zoo_core::tree::Version;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::{RequestHeader, Xid};
use zoo_core::wire::jute::Reader;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::AuthRequest;
use zoo_core::wire::response::put_header_reply;

use crate::rt::clock;

use crate::admin::four_letter::{FourLetterCommand, STMK_ARGUMENT_LEN};
use crate::admin::metrics::Counter;
use crate::admin::status::ResponseBytes;
use crate::server::options::ShardOptions;
use zoo_core::ids::Zxid;
use zoo_core::latency;

use super::LENGTH_FIELD_LEN;
use super::connection::{Connection, OUT_MAX_BYTES, Phase, Queued};
use super::identities::TooMany;
use super::input_buffer::InputBuffer;
use super::prefetch::prefetch;
use super::response_scheduler::{OVERRUN_MAX, ResponseScheduler, cycle_cost, large_len};
use super::serve::Flow;
use super::throttling::is_throttled;
use super::{Shard, State};

/// The shard checks the clock again after at most this many requests. Checking the clock costs about a tenth as much as
/// handling a request. It checks after every login, which must hash and sort identities.
const UNTIMED_MAX: u32 = 16;

/// The maximum number of characters to log from the name of an unknown authentication scheme. The client chooses the
/// name, so it can be very long.
const SCHEME_LOGGED_MAX: usize = 32;

/// A list may be this long, however little memory the server has.
const LIST_BYTES_MIN: usize = 16 << 20;

/// Size of a frame's length prefix.
const LEN: usize = 4;

impl Shard {
    /// Handles the requests in `input` and removes them from it. `now` is their arrival time. Stops early
    /// if the clock reaches `slice_end`. The first request is exempt from that deadline.
    pub(super) fn handle_requests(&self, slot: u32, input: &mut InputBuffer, now: Instant, slice_end: Instant) -> Flow {
        let state = &mut *self.state.borrow_mut();
        let needs_lease = slice_end > state.lease;
        let first_item = state.outgoing.items.len();
        let bytes = input.rest();
        let (mut consumed, mut requests, mut untimed, mut has_long) = (0, 0, 0, false);
        // Requests before this offset were already considered for prefetching.
        let mut prefetched_until = 0;
        let flow = loop {
            let Some(connection) = state.connections.get_mut(slot) else { break Flow::Close };
            if let Some(flow) = interruption(connection) {
                break flow;
            }
            let rest = &bytes[consumed..];
            let Some(head) = rest.first_chunk::<LEN>() else { break Flow::Read };
            if connection.phase == Phase::New
                && let Some(command) = FourLetterCommand::parse(*head)
            {
                let Some(argument) = argument_of(&self.options, command, &rest[LEN..]) else { break Flow::Read };
                consumed += LEN + argument.len();
                state.handle_four_letter(self, slot, command, argument);
                continue;
            }
            let len = i32::from_be_bytes(*head);
            let Some(len) = usize::try_from(len).ok().filter(|len| *len <= self.options.frame_bytes_max) else {
                self.log_invalid_length(connection, len);
                state.stats.metrics.add(Counter::LargeRequestsRejected, 1);
                break Flow::Close;
            };
            let Some(frame) = rest.get(LEN..LEN + len) else { break Flow::Read };
            if needs_lease {
                break Flow::AwaitLease;
            }
            if untimed >= UNTIMED_MAX {
                untimed = 0;
                let now = clock::now();
                if now >= slice_end {
                    // Count the client as alive: its pings may wait in the buffer, and that is the server's fault.
                    connection.last_active = now;
                    break Flow::Yield;
                }
            }
            if state.postponed.as_mut().is_some_and(|postponed| !postponed.admits(connection, &state.watches, frame)) {
                break Flow::Pause;
            }
            let op = op_of(frame);
            let (is_long, is_auth) = (op.is_some_and(read::is_long), matches!(op, Some(OpCode::AUTH | OpCode::SASL)));
            if is_auth && self.delays_login(connection, frame) {
                break Flow::AwaitLogin;
            }
            has_long |= is_long;
            untimed += if is_long || is_auth { UNTIMED_MAX } else { 1 };
            if let Some(flow) = pace_read(connection, &mut state.scheduler, &state.version, (slot, frame), is_long) {
                break flow;
            }
            if state.memory.queued.get() > self.options.queued_bytes_max && adds_to_queue(connection, frame) {
                connection.waits_for_space = true;
                state.waiting_for_space.push(connection.id);
                break Flow::Pause;
            }
            if op == Some(OpCode::MULTI) && !state.multis.admit(connection, len, state.memory.multi_bytes.get()) {
                break Flow::Pause;
            }
            if consumed >= prefetched_until {
                prefetched_until = consumed + prefetch(&state.version, rest).max(1);
            }
            let phase = connection.phase;
            let flow = state.dispatch(&self.options, (slot, phase), frame, now);
            consumed += LEN + len;
            requests += 1;
            if flow != Flow::Read {
                break flow;
            }
        };
        input.consume(consumed);
        let is_late = requests > 0 && state.record_dispatch(first_item, requests, now) > slice_end + OVERRUN_MAX;
        state.touch_if_interrupted(slot, flow, requests);
        self.limit_memory(state, slot, flow, input);
        if is_late && has_long { state.charge_overrun(flow) } else { flow }
    }

    /// Enforces two memory limits: one for watches, and one for buffered data. If a limit is exceeded, this function
    /// closes the connections with the most watches or the most buffered data, respectively. Buffered data includes any
    /// incomplete request from this connection.
    fn limit_memory(&self, state: &mut State, slot: u32, flow: Flow, input: &InputBuffer) {
        self.limit_watches(state);
        if let (Flow::Read, Some(connection)) = (flow, state.connections.get_mut(slot)) {
            let bytes = input.buffered_bytes();
            connection.set_read_ahead(bytes);
            if bytes > 0 {
                state.shed(&self.options);
            }
        }
    }

    #[cold]
    fn log_invalid_length(&self, connection: &Connection, len: i32) {
        tracing::warn!(
            target: "client",
            peer = %connection.peer, len, max = self.options.frame_bytes_max,
            "request length is invalid or exceeds jute.maxbuffer, closing connection"
        );
    }
}

/// Returns the argument of a four-letter command, or `None` if it has not arrived completely. Only `stmk` takes an
/// argument. For all other commands the result is empty, and also for a command that the whitelist lacks.
fn argument_of<'a>(options: &ShardOptions, command: FourLetterCommand, rest: &'a [u8]) -> Option<&'a [u8]> {
    let has_argument = command == FourLetterCommand::Stmk && options.whitelist.allows(command);
    rest.get(..if has_argument { STMK_ARGUMENT_LEN } else { 0 })
}

/// Returns `Pause` or `Close` if the connection's next request must not be handled now, and `None` otherwise.
fn interruption(connection: &mut Connection) -> Option<Flow> {
    match connection.phase {
        Phase::Closing => Some(Flow::Close),
        _ if connection.is_paused() => Some(Flow::Pause),
        Phase::Draining => {
            connection.phase = Phase::Closing;
            Some(Flow::Close)
        }
        _ => None,
    }
}

/// Returns how the request in `frame` must wait, or `None` if it can run now. Only large reads have to wait. A large
/// read first waits until the connection's earlier requests have completed. If the shard is busy with large responses,
/// the read is then queued with the large reads of other connections.
fn pace_read(
    connection: &mut Connection,
    scheduler: &mut ResponseScheduler,
    version: &Version,
    (slot, frame): (u32, &[u8]),
    is_long: bool,
) -> Option<Flow> {
    // Keep large reads out of the connection's queue. When a write completes, all reads queued after it run in one go,
    // so large reads would stall the shard. Instead, pause the connection until its queue is empty, and run the large
    // read then.
    let is_heavy = is_long || !connection.queue().is_empty() && large_len(version, frame).is_some();
    connection.waits_with_long_read = is_heavy && connection.phase == Phase::Open;
    if connection.waits_with_long_read && !connection.queue().is_empty() {
        return Some(Flow::Pause);
    }
    if scheduler.is_full()
        && connection.phase == Phase::Open
        && let Some(len) = large_len(version, frame)
        && !scheduler.take_admission(slot)
    {
        scheduler.set_estimate(len);
        return Some(Flow::AwaitCycle);
    }
    None
}

/// The size limit for a list of children or ephemerals, and for a `multiRead`. All shards may build one at the same time, so the limit is a
/// shard's share of the memory for unsent responses.
fn list_bytes_max(options: &ShardOptions) -> usize {
    options.buffered_bytes_max.clamp(LIST_BYTES_MIN, OUT_MAX_BYTES)
}

/// The opcode of a frame; `None` if the header is malformed.
fn op_of(frame: &[u8]) -> Option<OpCode> {
    RequestHeader::decode(&mut Reader::new(frame)).ok().map(|header| header.op)
}

/// Whether the frame is a `closeSession` request.
fn ends_session(frame: &[u8]) -> bool {
    RequestHeader::decode(&mut Reader::new(frame)).is_ok_and(|header| header.op == OpCode::CLOSE_SESSION)
}

/// Whether a request would be queued. That happens if it must wait for the disk, or if it follows a request that is
/// waiting.
fn adds_to_queue(connection: &Connection, frame: &[u8]) -> bool {
    let is_immediate = |header: RequestHeader| {
        matches!(header.op, OpCode::AUTH | OpCode::SASL | OpCode::PING) || read::is_read(header.op)
    };
    connection.phase == Phase::Open
        && (!connection.queue().is_empty() || !RequestHeader::decode(&mut Reader::new(frame)).is_ok_and(is_immediate))
}

impl State {
    /// Counts the client as alive if the shard has handled some of its `requests`, but must pause before the rest. The
    /// client's pings may come after the requests that are still in the buffer.
    fn touch_if_interrupted(&mut self, slot: u32, flow: Flow, requests: u64) {
        if requests > 0
            && matches!(flow, Flow::Pause | Flow::AwaitCycle)
            && let Some(connection) = self.connections.get_mut(slot)
        {
            connection.last_active = clock::now();
        }
    }

    /// Updates the latency metrics after a group of requests has been parsed, and returns the current time. `requests`
    /// is the size of the group, and `received` is its arrival time.
    ///
    /// By now, the shard has answered the reads in the group. The group's other requests wait in `outgoing` to be sent
    /// to the replica. The first of them is at index `first_item`.
    fn record_dispatch(&mut self, first_item: usize, requests: u64, received: Instant) -> Instant {
        let now = clock::now();
        self.stats.stages.record_n(latency::Stage::Decode, now.since(received), requests);
        self.turn.ready(now);
        for item in &mut self.outgoing.items[first_item..] {
            match item {
                ShardItem::Connect(connect) => connect.enqueued_at = now,
                ShardItem::Write(write) => write.enqueued_at = now,
                ShardItem::Heartbeat { .. }
                | ShardItem::Resuming { .. }
                | ShardItem::Query(_)
                | ShardItem::QueryPart(..) => {}
            }
        }
        now
    }

    fn dispatch(&mut self, options: &ShardOptions, (slot, phase): (u32, Phase), frame: &[u8], now: Instant) -> Flow {
        match phase {
            Phase::New => self.handle_connect(options, slot, frame, now),
            Phase::Moved(_) if !ends_session(frame) => Flow::Close,
            _ => self.request(options, slot, frame, now),
        }
    }

    /// Handles one request of an open session.
    fn request(&mut self, options: &ShardOptions, slot: u32, frame: &[u8], now: Instant) -> Flow {
        let mut reader = Reader::new(frame);
        let connection = self.connections.get_mut(slot).expect("the connection being read exists");
        let Ok(header) = RequestHeader::decode(&mut reader) else {
            tracing::debug!(target: "client", peer = %connection.peer, "malformed request header, closing connection");
            return Flow::Close;
        };
        connection.stats.received += 1;
        self.stats.packets_received += 1;
        let body = reader.rest();
        if matches!(header.op, OpCode::AUTH | OpCode::SASL) {
            return self.log_in(options, slot, header, body);
        }
        if !auth::is_admitted(&connection.identities, &options.enforced_schemes) {
            tracing::warn!(
                target: "client",
                peer = %connection.peer,
                "client has not authenticated as required (enforce.auth.schemes or sessionRequireClientSASLAuth), \
                 closing connection"
            );
            let refusal = ErrorCode::SESSION_CLOSED_REQUIRE_SASL_AUTH;
            put_header_reply(&mut connection.out, header.xid, Zxid::ZERO, refusal);
            connection.phase = Phase::Closing;
            self.count_sent(slot);
            return Flow::Close;
        }
        if options.throttled_op_wait.is_some_and(|limit| is_throttled(connection, header.op, now, limit)) {
            self.answer_throttled(slot, header.xid);
            return Flow::Read;
        }
        if header.op == OpCode::PING && connection.queue().is_empty() {
            let start = connection.out.len();
            put_header_reply(&mut connection.out, Xid::PING, self.version.zxid(), ErrorCode::OK);
            let len = connection.out.len() - start - LENGTH_FIELD_LEN;
            ResponseBytes::record(&mut self.stats.response_bytes, len as u64);
            connection.stats.answered(header.op, Xid::PING, self.version.zxid(), now);
            self.turn.answered(slot, header.op, now, now);
            self.count_sent(slot);
        } else if read::is_read(header.op) {
            self.read(options, slot, header, body, now);
        } else {
            self.write(slot, header, body, now);
        }
        Flow::Read
    }

    /// Answers a read, or queues it until the connection's earlier writes are answered.
    fn read(&mut self, options: &ShardOptions, slot: u32, header: RequestHeader, body: &[u8], now: Instant) {
        let connection = self.connections.get_mut(slot).expect("the connection being read exists");
        if !connection.queue().is_empty() {
            let body = SmallVec::from_slice(body);
            connection.enqueue(Queued::Read { xid: header.xid, op: header.op, body, received: now });
            return;
        }
        self.answer_read(options, slot, header, body, now, now);
    }

    /// Answers a read from the shard's current version of the tree.
    pub(super) fn answer_read(
        &mut self,
        options: &ShardOptions,
        slot: u32,
        header: RequestHeader,
        body: &[u8],
        received: Instant,
        now: Instant,
    ) {
        let connection = self.connections.get_mut(slot).expect("the connection being answered exists");
        let requester = read::Requester {
            watcher: Self::watcher(slot),
            session: connection.session,
            identities: &connection.identities,
            list_bytes_max: list_bytes_max(options),
            multi_read: options.multi_read,
        };
        let (watches, out) = (&mut self.watches, &mut connection.out);
        let start = out.len();
        let err = read::answer(&self.version, &options.auth, watches, &requester, header.xid, header.op, body, out);
        if self.is_monitored && err == ErrorCode::OK {
            self.stats.reads.answered(header.op, body, &out[start..]);
        }
        let len = out.len() - start;
        self.turn.bytes += len;
        self.turn.cycle_bytes += cycle_cost(len, err);
        self.stats.answered(len);
        connection.stats.answered(header.op, header.xid, self.version.zxid(), now);
        self.turn.answered(slot, header.op, received, now);
        Self::count_frame(connection, &mut self.stats.packets_sent, &mut self.dirty);
    }

    /// Adds a write, or another request that needs the replica, to the outgoing batch.
    fn write(&mut self, slot: u32, header: RequestHeader, body: &[u8], now: Instant) {
        let connection = self.connections.get_mut(slot).expect("the connection being read exists");
        if self.serving_state == ServingState::ReadOnly && header.op != OpCode::CLOSE_SESSION {
            // Reject the write, as Apache's `ReadOnlyRequestProcessor` does. In read-only mode, only `closeSession` is
            // ever queued. Respond only if the queue is empty, because a write after `closeSession` gets no response.
            if connection.queue().is_empty() {
                put_header_reply(&mut connection.out, header.xid, self.version.zxid(), ErrorCode::NOT_READ_ONLY);
                connection.stats.answered(header.op, header.xid, self.version.zxid(), now);
                self.turn.answered(slot, header.op, now, now);
                self.count_sent(slot);
            }
            return;
        }
        let after_read = connection.queue().back().is_some_and(|last| !last.is_write());
        connection.enqueue_write(header.xid, header.op, body.len(), now);
        let start = self.outgoing.bodies.len();
        self.outgoing.bodies.extend_from_slice(body);
        self.outgoing.items.push(ShardItem::Write(Write {
            connection: connection.id,
            session: connection.session,
            xid: header.xid,
            op: header.op,
            identities: connection.identities.share(),
            body: start..self.outgoing.bodies.len(),
            after_read,
            enqueued_at: now,
        }));
    }

    /// Handles an `auth` or SASL request, and then sends the missed events that the client may now see.
    #[cold]
    fn log_in(&mut self, options: &ShardOptions, slot: u32, header: RequestHeader, body: &[u8]) -> Flow {
        let connection = self.connections.get_mut(slot).expect("the connection being read exists");
        let (ticket, known) = (connection.login.take(), connection.identities.len());
        let flow = match header.op {
            OpCode::AUTH => self.authenticate(options, slot, header, body),
            _ => self.sasl(options, slot, header, body),
        };
        if let (Flow::Read, Some(connection)) = (flow, self.connections.get_mut(slot)) {
            if let Some(ticket) = ticket.filter(|_| connection.identities.len() > known) {
                ticket.succeeded();
            }
            self.send_missed_events(options, slot);
        }
        flow
    }

    /// Sends the events that a new identity lets the client see.
    pub(super) fn send_missed_events(&mut self, options: &ShardOptions, slot: u32) {
        if let Some(connection) = self.connections.get_mut(slot) {
            let requester = read::Requester {
                watcher: Self::watcher(slot),
                session: connection.session,
                identities: &connection.identities,
                list_bytes_max: list_bytes_max(options),
                multi_read: options.multi_read,
            };
            read::send_missed_events(&self.version, &options.auth, &mut self.watches, &requester, &mut connection.out);
            Self::mark_dirty(connection, &mut self.dirty);
        }
    }

    /// Handles an `auth` request. On success, adds the client's identity to the connection. On failure, responds with
    /// an error and closes the connection.
    fn authenticate(&mut self, options: &ShardOptions, slot: u32, header: RequestHeader, body: &[u8]) -> Flow {
        let connection = self.connections.get_mut(slot).expect("the connection being read exists");
        let Ok(request) = AuthRequest::decode(&mut Reader::new(body)) else {
            return Flow::Close;
        };
        if let Some(counter) = ensemble_counter(&options.auth.ensemble, &request) {
            self.stats.metrics.add(counter, 1);
        }
        if options.auth.ensemble.is_other(&request.scheme, request.auth.unwrap_or_default()) {
            tracing::warn!(
                target: "client",
                peer = %connection.peer, "client expects a different ensemble (ensembleAuthName), closing connection"
            );
            return Flow::Close;
        }
        let proved = match request.auth {
            // The connection already has its `x509` identity from the TLS handshake. Accept the request, and add
            // nothing.
            _ if request.scheme == "x509" && connection.identities.iter().any(|id| id.scheme == "x509") => {
                Ok(Vec::new())
            }
            Some(auth) => auth::authenticate(&request.scheme, auth, connection.peer.ip(), &options.auth),
            // Apache's digest provider fails on null credentials. The other schemes do not.
            None if request.scheme == "digest" => Err(auth::AuthFailed),
            None => auth::authenticate(&request.scheme, &[], connection.peer.ip(), &options.auth),
        };
        match proved {
            Ok(new) => {
                let err = match connection.identities.add(new) {
                    Ok(()) => ErrorCode::OK,
                    // The connection has too many credentials. Reject the new ones, but keep the connection, because
                    // its earlier credentials are valid. If the shard closed it, the client would reconnect, resend all
                    // its credentials and fail again, forever.
                    Err(TooMany { is_first }) => {
                        self.stats.auth_failed += 1;
                        if is_first {
                            tracing::warn!(
                                target: "client",
                                peer = %connection.peer,
                                "client added too many credentials (addAuth), rejecting its new credentials; the \
                                 connection stays open"
                            );
                        }
                        ErrorCode::AUTH_FAILED
                    }
                };
                put_header_reply(&mut connection.out, header.xid, Zxid::ZERO, err);
                self.count_sent(slot);
                Flow::Read
            }
            Err(auth::AuthFailed) => {
                self.stats.auth_failed += 1;
                let scheme: String = request.scheme.chars().take(SCHEME_LOGGED_MAX).collect();
                tracing::warn!(
                    target: "client",
                    peer = %connection.peer, scheme, "authentication failed, closing connection"
                );
                put_header_reply(&mut connection.out, header.xid, Zxid::ZERO, ErrorCode::AUTH_FAILED);
                connection.phase = Phase::Closing;
                self.count_sent(slot);
                Flow::Close
            }
        }
    }

    /// Counts a frame that was added to the connection's output buffer, and schedules a flush of that buffer.
    pub(super) fn count_sent(&mut self, slot: u32) {
        if let Some(connection) = self.connections.get_mut(slot) {
            Self::count_frame(connection, &mut self.stats.packets_sent, &mut self.dirty);
        }
    }

    /// Like [`Self::count_sent`], for a caller that has already looked up the connection.
    #[inline]
    fn count_frame(connection: &mut Connection, packets_sent: &mut u64, dirty: &mut Vec<u32>) {
        connection.stats.sent += 1;
        *packets_sent += 1;
        Self::mark_dirty(connection, dirty);
    }
}

/// Selects the metrics counter to increment for an `auth` request. Returns `None` unless the request uses the
/// `ensemble` scheme and this server supports that scheme.
fn ensemble_counter(ensemble: &EnsembleScheme, request: &AuthRequest<'_>) -> Option<Counter> {
    let name = request.auth.unwrap_or_default();
    match ensemble {
        _ if request.scheme != "ensemble" => None,
        EnsembleScheme::Unknown => None,
        EnsembleScheme::Named(_) if !name.is_empty() => {
            let is_other = ensemble.is_other(&request.scheme, name);
            Some(if is_other { Counter::OtherEnsembleNamed } else { Counter::EnsembleNamed })
        }
        EnsembleScheme::Named(_) | EnsembleScheme::AnyName => Some(Counter::EnsembleNotCompared),
    }
}
