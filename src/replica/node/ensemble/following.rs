//! The learner role: logs the leader's proposals, applies and publishes its commits, and forwards client writes to it.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use foldhash::fast::FixedState;

use super::waiting::{Waiting, WaitingLines};
use super::{Ensemble, Role};
use crate::ids::{Epoch, SessionId, Zxid};
use crate::latency::{Milestone, Stage};
use crate::pipeline::{Awaiting, FollowError, Followed, LearnerReopened, Request, Route, answer_of, begins_end};
use crate::replica::batch::ReplyKind;
use crate::replica::event::{Action, DialId, Now, Reloaded};
use crate::replica::message::{Connect, ConnectionId, Write};
use crate::replica::node::{BATCH_COST_MAX, Replica};
use crate::storage::apache::{Limits, Pushed, SnapReader};
use crate::storage::epochs::EpochChange;
use crate::storage::log::{Batch, BatchBuilder};
use crate::time::Instant;
use crate::tree::Change;
use crate::wire::error_code::ErrorCode;
use crate::wire::header::{ReplyHeader, Xid};
use crate::wire::jute::Reader;
use crate::wire::multi::create2s_of;
use crate::wire::op::OpCode;
use crate::wire::quorum::PacketReader;
use crate::wire::request::decode_path;
use crate::wire::response::put_header_reply;
use crate::wire::session_key::KeyUse;
use crate::wire::txn::{Txn, TxnHeader};
use crate::zab::{Learner, LearnerAction, WAITING_BYTES_MAX};

/// Maximum bytes of records that wait for log space before the learner disconnects. The learner needs its own limit,
/// because the leader does not drop an observer for missing ACKs. The limit exceeds the leader's in-memory history (64
/// MiB, `zab::history`), so that a learner with a slow disk can join.
const HELD_BYTES_MAX: u64 = 128 << 20;

/// The limit until the log has caught up once. Records queued during a long disk operation arrive all at once.
const HELD_AT_FIRST_BYTES_MAX: u64 = HELD_BYTES_MAX + WAITING_BYTES_MAX as u64;

/// Backlog in bytes above which a learner that is still catching up reads slowly. The writes made during a snapshot
/// transfer follow it, possibly faster than the disk can log them.
pub(super) const HELD_SLOW_BYTES: u64 = HELD_BYTES_MAX / 4;

/// Pause between 256 KiB reads above that backlog. A few megabytes per second still arrive, so the learner sees pings
/// and notices a closed connection.
pub(super) const SLOW_READ_PAUSE: Duration = Duration::from_millis(50);

/// Pause between reads while synchronization waits for the disk and the leader expects no response. Received data stays
/// in memory, and the operation may take minutes.
pub(super) const STEP_READ_PAUSE: Duration = Duration::from_millis(500);

/// Pause between reads once half of that memory is in use. It ends when the disk operation completes.
pub(super) const LONG_READ_PAUSE: Duration = Duration::from_secs(60);

/// The state of a follower or observer.
pub(in crate::replica) struct Following {
    pub(in crate::replica) zab: Learner,
    pub(in crate::replica) dial: DialId,
    /// Backoff: the earliest time to connect to the leader.
    pub(super) dial_at: Option<Instant>,
    pub(in crate::replica) is_observer: bool,
    pub(in crate::replica) is_serving: bool,
    /// Whether the log backlog has been empty at least once since serving began.
    has_caught_up: bool,
    /// When the log is durable up to this zxid, the history is no longer in doubt.
    pub(super) proves_at: Option<Zxid>,
    pub(in crate::replica) since: Instant,
    /// DIFF, TRUNC or SNAP, for the log message.
    synchronised_by: &'static str,
    reader: PacketReader,
    /// The snapshot being received.
    snapshot: Option<Box<SnapReader>>,
    /// The complete snapshot, until it is installed.
    received: Option<Box<SnapReader>>,
    out: Vec<u8>,
    /// Uncommitted proposals, not yet applied.
    pending: VecDeque<(Zxid, Bytes)>,
    /// Records for the log, at the end of the turn.
    append: BatchBuilder,
    append_len: u64,
    pub(in crate::replica) waiting: WaitingLines,
    /// The session that asked for the reconfiguration that was committed last, if its client is this server's.
    pub(super) reconfigured_by: Option<SessionId>,
    /// Whether this server waits to hear that a quorum has saved a reconfiguration of its client.
    pub(super) awaits_quorum: bool,
    /// Pings of the leader that wait until a configuration is saved.
    unanswered_pings: u32,
    /// Reconnecting clients that wait for the leader to revalidate their sessions, in order per session.
    revalidating: HashMap<SessionId, VecDeque<Returning>, FixedState>,
}

/// A client that is resuming its session.
struct Returning {
    connection: ConnectionId,
    timeout_ms: i32,
    /// Whether this server has verified the password. If not, the leader checks it.
    is_checked: bool,
}

impl Following {
    pub(super) fn new(zab: Learner, dial: DialId, is_observer: bool, packet_bytes_max: usize, now: Instant) -> Self {
        Self {
            zab,
            dial,
            dial_at: None,
            is_observer,
            is_serving: false,
            has_caught_up: false,
            proves_at: None,
            since: now,
            synchronised_by: "DIFF",
            reader: PacketReader::new(packet_bytes_max),
            snapshot: None,
            received: None,
            out: Vec::new(),
            pending: VecDeque::new(),
            append: BatchBuilder::default(),
            append_len: 0,
            waiting: WaitingLines::default(),
            reconfigured_by: None,
            awaits_quorum: false,
            unanswered_pings: 0,
            revalidating: HashMap::default(),
        }
    }

    /// Takes the batch collected for the log, with its record count.
    pub(super) fn take_unlogged(&mut self) -> Option<(Batch, u64)> {
        let records = std::mem::take(&mut self.append_len);
        // A new builder needs a buffer, and this is called after every event.
        if records == 0 { None } else { Some((std::mem::take(&mut self.append).finish()?, records)) }
    }

    /// Takes the uncommitted proposals.
    pub(super) fn take_pending(&mut self) -> VecDeque<(Zxid, Bytes)> {
        std::mem::take(&mut self.pending)
    }
}

impl Replica {
    pub(super) fn following(&mut self) -> Option<&mut Following> {
        match self.ensemble.as_deref_mut() {
            Some(Ensemble { role: Role::Following(following), .. }) => Some(following),
            _ => None,
        }
    }

    /// Whether this server is a learner that serves clients.
    pub(in crate::replica) fn is_forwarding(&self) -> bool {
        matches!(self.ensemble.as_deref(), Some(Ensemble { role: Role::Following(following), .. }) if following.is_serving)
    }

    pub(in crate::replica) fn handle_leader_connected(&mut self, now: Now, dial: DialId) {
        if let Some(following) = self.following().filter(|following| following.dial == dial) {
            following.zab.connected(now.instant);
        }
    }

    pub(in crate::replica) fn handle_leader_lost(&mut self, dial: DialId) {
        if let Some(following) = self.following().filter(|following| following.dial == dial) {
            following.zab.closed();
        }
    }

    pub(in crate::replica) fn handle_leader_bytes(&mut self, now: Now, dial: DialId, bytes: &[u8]) {
        let Some(following) = self.following().filter(|following| following.dial == dial) else { return };
        following.reader.push(bytes);
        self.read_leader(now, dial);
    }

    /// Processes the buffered bytes from the leader, as packets or as snapshot data.
    fn read_leader(&mut self, now: Now, dial: DialId) {
        while let Some(following) = self.following().filter(|following| following.dial == dial) {
            if let Some(snapshot) = &mut following.snapshot {
                let bytes = following.reader.take_rest();
                if bytes.is_empty() {
                    return;
                }
                following.zab.heard(now.instant);
                match snapshot.push(&bytes) {
                    Ok(Pushed::More) => return,
                    Ok(Pushed::Complete { used }) => {
                        following.reader.push(&bytes[used..]);
                        following.received = following.snapshot.take();
                        following.zab.snapshot_received(now.instant);
                    }
                    Err(error) => {
                        following.snapshot = None;
                        self.stand_down(now, &format!("cannot read snapshot from leader: {error}"));
                        return;
                    }
                }
            } else {
                match following.reader.next_packet() {
                    Ok(Some(packet)) => following.zab.packet(now.instant, packet),
                    Ok(None) => return,
                    Err(error) => {
                        self.stand_down(now, &format!("malformed packet from leader: {error}"));
                        return;
                    }
                }
            }
            self.drive_learner(now);
        }
    }

    /// Performs all pending actions of the ZAB learner.
    pub(super) fn drive_learner(&mut self, now: Now) {
        while let Some(Ensemble { role: Role::Following(following), held, .. }) = self.ensemble.as_deref_mut()
            && let Some(action) = following.zab.poll()
        {
            match action {
                LearnerAction::SaveEpochs { accepted, current } => {
                    let leaders = following.zab.leaders_history();
                    let ensemble = self.ensemble.as_deref().expect("it was there just now");
                    let history = ensemble.history_to_save(current, leaders);
                    self.save_epochs(EpochChange { accepted, current, in_doubt: None, history });
                }
                LearnerAction::Send(packet) => packet.encode(&mut following.out),
                LearnerAction::Append(zxid, record) => {
                    following.append.push(zxid, &record);
                    following.append_len += 1;
                    // Split the batch: a whole backlog can arrive in one turn, and the log never offers more than two
                    // segments of space.
                    if following.append.cost() >= BATCH_COST_MAX {
                        held.extend(following.take_unlogged());
                    }
                    let proposed = following.is_serving.then(|| TxnHeader::decode(&mut Reader::new(&record)));
                    following.pending.push_back((zxid, record));
                    if let Some(Ok(header)) = proposed {
                        self.measure_proposed(zxid, header.time);
                    }
                }
                LearnerAction::Commit(zxid) => self.apply_committed(now, zxid),
                LearnerAction::ConfigurationSeen { text, is_awaited } => {
                    self.configuration_proposed(now, &text, is_awaited);
                }
                LearnerAction::ConfigurationActivated { text, designated } => {
                    self.activate_as_learner(now, &text, designated);
                }
                LearnerAction::Truncate { to } => {
                    following.synchronised_by = "TRUNC";
                    self.truncate(to);
                }
                LearnerAction::ReceiveSnapshot { zxid } => {
                    following.synchronised_by = "SNAP";
                    let reader = SnapReader::new(*self.pipeline.tree().options(), zxid, Limits::default());
                    following.snapshot = Some(Box::new(reader));
                }
                LearnerAction::InstallSnapshot { zxid } => self.install_received(now, zxid),
                LearnerAction::Serving { epoch } => self.serve_as_learner(now, epoch),
                LearnerAction::SyncDone => self.sync_done(now),
                LearnerAction::Revalidated { session, valid } => self.revalidated(now, session, valid),
                LearnerAction::Withheld { session } => self.withheld(session),
                LearnerAction::MovedAway { session } => {
                    if let Some(owner) = self.pipeline.owner_here(session) {
                        self.leave(ConnectionId::of(owner));
                    }
                }
                LearnerAction::TouchesWanted => {
                    following.unanswered_pings += 1;
                    self.answer_pings();
                }
                LearnerAction::Abandon { why, want_snapshot: true } => self.come_back_for_the_state(now, &why),
                LearnerAction::Abandon { why, want_snapshot: false } => match self.loss_to_younger() {
                    Some(loss) => self.refuse(now, &loss),
                    None => self.stand_down(now, &why),
                },
            }
        }
    }

    /// Answers the leader's pings. An answer also confirms that this server has saved every configuration it was sent before.
    pub(super) fn answer_pings(&mut self) {
        let is_saved = self.ensemble.as_deref().is_some_and(|ensemble| ensemble.configuring == 0);
        while is_saved
            && let Some(following) = self.following()
            && let Some(rest) = following.unanswered_pings.checked_sub(1)
        {
            following.unanswered_pings = rest;
            let touched = self.pipeline.take_touched();
            self.following().expect("it was there just now").zab.touches(&touched);
        }
    }

    /// Reconnects to the same leader, without an election, to request a snapshot because its records do not match the
    /// local history.
    ///
    /// A follower that hides its history does not count towards the quorum that establishes an epoch. This leader
    /// already has that quorum, but a newly elected one might need this server for it. In seed 452268 of the simulator
    /// two members were left. Attempts failed alternately because this one hid its history and because it did not.
    pub(super) fn come_back_for_the_state(&mut self, now: Now, why: &str) {
        let ensemble = self.ensemble.as_deref_mut().expect("a learner has an ensemble");
        let Role::Following(following) = &ensemble.role else { panic!("only a learner requests a snapshot") };
        ensemble.want_snapshot = true;
        ensemble.designated = Some(following.zab.leader());
        self.stand_down(now, &format!("{why}: requesting a snapshot"));
    }

    /// Installs a completely received snapshot, unless it is invalid or must be refused.
    fn install_received(&mut self, now: Now, zxid: Zxid) {
        let following = self.following().expect("only a learner is sent a state");
        let received = following.received.take().expect("the learner installs what it has received");
        match received.finish() {
            Ok((tree, sessions)) => match self.loss_by(&tree) {
                Some(loss) if self.must_not_lose(&loss) => self.refuse(now, &loss),
                loss => {
                    let is_foreign = loss.is_some_and(|loss| loss.survivors == 0);
                    self.install(now, zxid, Reloaded { tree, sessions }, is_foreign);
                }
            },
            Err(error) => self.stand_down(now, &format!("invalid snapshot from leader: {error}")),
        }
    }

    /// Applies the pending records up to `through`.
    fn apply_committed(&mut self, now: Now, through: Zxid) {
        while let Some(following) = self.following()
            && let Some((zxid, record)) = following.pending.pop_front_if(|(zxid, _)| *zxid <= through)
        {
            let is_serving = following.is_serving;
            if let Err(error) = self.follow(now, zxid, record, is_serving) {
                self.stand_down(now, &format!("transaction {zxid} of the leader cannot be applied: {error}"));
            }
        }
    }

    /// Applies a record to the newest state. If `tell` is set, also queues responses and watch events.
    pub(super) fn follow(&mut self, now: Now, zxid: Zxid, record: Bytes, tell: bool) -> Result<(), FollowError> {
        let mut unheard: Vec<Change> = Vec::new();
        if tell {
            self.end_segment_before(&record);
        }
        let changes = if tell { &mut self.open.changes } else { &mut unheard };
        let followed = self.pipeline.follow(now.instant, &record, changes)?;
        if let Some(mismatch) = &followed.mismatch {
            tracing::error!(
                target: "ensemble",
                zxid = %mismatch.zxid, expected = mismatch.expected, actual = mismatch.actual,
                "tree digest differs from the leader's after this transaction"
            );
        }
        if tell {
            self.open.segment_has_records = true;
            self.stats.txn_count += 1;
            let made = followed.header.time;
            self.answer_followed(&followed);
            if followed.withdraws_key {
                self.close_by_key();
            }
            self.measure_of_leader(&[Milestone::CommitHeard, Milestone::Applied], made);
        }
        let ensemble = self.ensemble.as_deref_mut().expect("only members follow");
        ensemble.history.push(zxid, record);
        ensemble.commits += 1;
        Ok(())
    }

    /// Ends the open segment if a read of the client waits for the state before this record.
    fn end_segment_before(&mut self, record: &[u8]) {
        let Ok(header) = TxnHeader::decode(&mut Reader::new(record)) else { return };
        let Some(following) = self.following() else { return };
        // A createSession that nobody waits for may begin the end of the session.
        let asks_for_end = || following.waiting.end_of(header.session).filter(|_| header.op == OpCode::CREATE_SESSION);
        let waiting = following.waiting.front(header.session, header.cxid).or_else(asks_for_end);
        let Some(waiting) = waiting else { return };
        let (connection, after_read) = (waiting.connection, waiting.after_read);
        self.end_segment_between(connection, after_read);
    }

    /// Ends the open segment if it holds an answer for this connection and reads wait between that one and the next.
    fn end_segment_between(&mut self, connection: ConnectionId, after_read: bool) {
        if after_read && self.last_segment_of(connection) == Some(self.segment_number) {
            self.end_segment();
        }
        self.note_segment_of(connection);
    }

    /// Answers the local client that requested this transaction. If the transaction ends a session, closes its
    /// connection.
    fn answer_followed(&mut self, followed: &Followed<'_>) {
        let (session, cxid) = (followed.header.session, followed.header.cxid);
        let Some(Ensemble { role: Role::Following(following), .. }) = self.ensemble.as_deref_mut() else { return };
        if begins_end(&followed.header, &followed.txn) {
            // The `closeSession` request is answered when the close is complete.
            let asker = following.waiting.end_of(session).map(|waiting| waiting.connection);
            return self.close_ended(followed.closed, asker);
        }
        let mut told = None;
        if let Some(waiting) = following.waiting.front(session, cxid) {
            let connection = waiting.connection;
            if followed.header.op == OpCode::RECONFIG {
                following.reconfigured_by = Some(session);
                self.open.awaits_configuration = true;
            }
            told = Some(connection);
            let kind = if waiting.op == OpCode::CREATE_SESSION {
                match followed.created() {
                    Some(created) => {
                        ReplyKind::Opened { session, timeout_ms: created.timeout_ms, password: created.password }
                    }
                    None => ReplyKind::Refused,
                }
            } else {
                let (xid, refused, create2s) = (waiting.xid, waiting.refused, waiting.create2s.clone());
                let awaiting = Awaiting { session, xid, refused, create2s };
                let start = self.open.frames.len();
                let answered = answer_of(followed, &awaiting, &mut self.open.frames);
                let frame = start..self.open.frames.len();
                match (answered.close, frame.is_empty()) {
                    (true, true) => ReplyKind::Close,
                    (true, false) => ReplyKind::Last(frame),
                    (false, _) => ReplyKind::Answer(frame),
                }
            };
            let waiting = following.waiting.pop(session).expect("it is at the front");
            if let Some(sent) = waiting.sent {
                self.stats.stages.record_n(Stage::Quorum, self.now.instant.since(sent), 1);
            }
            self.open.reply(connection, kind);
            self.answer_ready(session);
        }
        self.close_ended(followed.closed, told);
        if matches!(followed.txn, Txn::CloseSession { .. })
            && let Some(following) = self.following()
        {
            following.waiting.forget(session);
        }
    }

    /// Moves the ready responses at the front of a session's queue to the open batch.
    fn answer_ready(&mut self, session: SessionId) {
        while let Some(following) = self.following()
            && let Some((waiting, answer)) = following.waiting.pop_answered(session)
        {
            self.end_segment_between(waiting.connection, waiting.after_read);
            let start = self.open.frames.len();
            self.open.frames.extend_from_slice(&answer.frame);
            // Update the zxid of a delayed response, because the client has seen later zxids since it was encoded.
            let zxid = self.pipeline.zxid();
            ReplyHeader::raise_zxid(&mut self.open.frames[start..], zxid);
            let frame = start..self.open.frames.len();
            let kind = if answer.close { ReplyKind::Last(frame) } else { ReplyKind::Answer(frame) };
            self.open.reply(waiting.connection, kind);
        }
    }

    /// Whether this session has requests that wait for the leader.
    pub(in crate::replica) fn owes_answers(&self, session: SessionId) -> bool {
        match self.ensemble.as_deref() {
            Some(Ensemble { role: Role::Following(following), .. }) => following.waiting.has_line(session),
            _ => false,
        }
    }

    /// Forwards a client request to the leader, or answers it locally in request order.
    pub(in crate::replica) fn forward_write(&mut self, bodies: &[u8], write: &Write) {
        if self.following().is_some_and(|following| following.waiting.has_moved(write.session, write.connection)) {
            // A late request on the client's old connection. Apache would already have closed that connection.
            return self.turn_away(write.connection);
        }
        let request = Request {
            session: write.session,
            xid: write.xid,
            op: write.op,
            body: &bodies[write.body.clone()],
            identities: &write.identities,
            owner: write.connection.owner(),
        };
        let mut waiting = Waiting::new(write.connection, write.xid, write.op).sent(self.now.instant);
        waiting.after_read = write.after_read;
        let mut frame = Vec::new();
        let route = self.pipeline.route(&request, &mut frame);
        let zxid = self.published;
        let following = self.following().expect("only learners forward");
        match route {
            Route::Answered(done) => {
                following.waiting.push(write.session, waiting.answered(frame, done.close));
                self.answer_ready(write.session);
                self.close_ended(done.ended, Some(write.connection));
            }
            Route::Forward { upgrade_ms, refused } => {
                if let Some(timeout_ms) = upgrade_ms {
                    let body = Bytes::copy_from_slice(&timeout_ms.to_be_bytes());
                    following.zab.request(write.session, 0, OpCode::CREATE_SESSION, body, Vec::new());
                }
                waiting.refused = refused;
                if write.op == OpCode::MULTI {
                    waiting.create2s = create2s_of(request.body);
                }
                if write.op == OpCode::SYNC {
                    let Ok(path) = decode_path(&mut Reader::new(request.body)) else {
                        put_header_reply(&mut frame, write.xid, zxid, ErrorCode::MARSHALLING_ERROR);
                        following.waiting.push(write.session, waiting.answered(frame, false));
                        return self.answer_ready(write.session);
                    };
                    following.waiting.push_sync(write.session, waiting, path.map(|path| path.into_owned()));
                } else {
                    following.waiting.push(write.session, waiting);
                }
                // There is no need to wait for an earlier `sync` of this client. Its response arrives before the
                // commits of later writes, and reads in between see the state before those writes.
                let (body, identities) = (Bytes::copy_from_slice(request.body), write.identities.to_vec());
                following.zab.request(write.session, write.xid.0, write.op, body, identities);
            }
        }
    }

    /// Answers the oldest `sync`. Everything that the leader proposed before it has been applied.
    fn sync_done(&mut self, now: Now) {
        let zxid = self.pipeline.zxid();
        let Some(following) = self.following() else { return };
        match following.waiting.sync_done(zxid) {
            Some(SessionId::NONE) => {
                following.awaits_quorum = false;
                self.may_finish_reconfiguration(now);
            }
            Some(session) => self.answer_ready(session),
            None => {}
        }
    }

    /// Creates or resumes a client's session, asking the leader unless the session is local.
    pub(in crate::replica) fn forward_connect(&mut self, now: Now, connect: &Connect) {
        let (connection, owner) = (connect.connection, connect.connection.owner());
        if connect.session == SessionId::NONE {
            if self.pipeline.creates_local_sessions() {
                let created = self.pipeline.create_local_session(now.instant, connect.timeout_ms, owner);
                let (session, timeout_ms, password) = (created.session, created.timeout_ms, created.password);
                return self.open.reply(connection, ReplyKind::Opened { session, timeout_ms, password });
            }
            let (session, timeout_ms) = self.pipeline.ask_session(connect.timeout_ms, owner);
            let following = self.following().expect("only learners forward");
            let waiting = Waiting::new(connection, Xid(0), OpCode::CREATE_SESSION).sent(now.instant);
            following.waiting.push(session, waiting);
            let body = Bytes::copy_from_slice(&timeout_ms.to_be_bytes());
            following.zab.request(session, 0, OpCode::CREATE_SESSION, body, Vec::new());
            return;
        }
        let Some(password) = connect.password else {
            return self.open.reply(connection, ReplyKind::Refused);
        };
        let (session, asked_ms) = (connect.session, connect.timeout_ms);
        match self.pipeline.reopen_as_learner(now.instant, session, &password, asked_ms, owner) {
            LearnerReopened::Here(reopened) => self.answer_reopened(connection, session, reopened),
            LearnerReopened::AskLeader { timeout_ms } => {
                let following = self.following().expect("only learners forward");
                // Stop forwarding requests from the old connection. The client may have sent newer ones through another
                // server since.
                following.waiting.moved(session, connection);
                let returning = Returning { connection, timeout_ms, is_checked: true };
                following.revalidating.entry(session).or_default().push_back(returning);
                following.zab.revalidate(session, timeout_ms, None);
            }
            LearnerReopened::LetLeaderCheck { timeout_ms } => {
                let following = self.following().expect("only learners forward");
                let returning = Returning { connection, timeout_ms, is_checked: false };
                following.revalidating.entry(session).or_default().push_back(returning);
                following.zab.revalidate(session, timeout_ms, Some(&password));
            }
        }
    }

    /// Removes the oldest client that waits for revalidation of this session.
    fn take_asker(&mut self, session: SessionId) -> Option<Returning> {
        let following = self.following().expect("only learners ask");
        let askers = following.revalidating.get_mut(&session)?;
        let asker = askers.pop_front();
        if askers.is_empty() {
            following.revalidating.remove(&session);
        }
        asker
    }

    /// The session stays alive, but the leader does not allow it here. Closes the connection, so that the client tries
    /// another server.
    fn withheld(&mut self, session: SessionId) {
        let Some(Returning { connection, .. }) = self.take_asker(session) else { return };
        let following = self.following().expect("only learners ask");
        if !following.revalidating.contains_key(&session) {
            following.waiting.forget(session);
        }
        self.open.reply(connection, ReplyKind::Close);
    }

    /// Handles the leader's response to a session revalidation.
    fn revalidated(&mut self, now: Now, session: SessionId, is_valid: bool) {
        let Some(Returning { connection, timeout_ms, is_checked }) = self.take_asker(session) else { return };
        if !is_checked && !is_valid {
            // Leave the session alone: it may be alive, with its real client connected here.
            return self.open.reply(connection, ReplyKind::Refused);
        }
        let following = self.following().expect("only learners ask");
        if !is_checked {
            following.waiting.moved(session, connection);
        }
        if is_valid || following.revalidating.contains_key(&session) {
            // Drop the old connection's pending requests. Their responses may never arrive, and would block the new
            // connection.
            following.waiting.forget_requests(session);
        } else {
            // No closeSession will clean up this entry, and anybody can ask for sessions that never existed.
            following.waiting.forget(session);
        }
        let reopened = self.pipeline.revalidated(now.instant, session, timeout_ms, connection.owner(), is_valid);
        self.answer_reopened(connection, session, reopened);
    }

    /// Starts serving clients. The leader's initial history is durable here and on a quorum.
    fn serve_as_learner(&mut self, now: Now, epoch: Epoch) {
        // The leader finished sending its snapshot before the ACK of NEWLEADER, and thus before UPTODATE.
        self.pipeline.end_fuzzy();
        let leaders_key = self.following().map_or(KeyUse::Unable, |following| following.zab.leaders_key());
        self.pipeline.set_leaders_key_use(leaders_key);
        self.show_config(now);
        self.publish_head();
        let ensemble = self.ensemble.as_deref_mut().expect("only members follow");
        ensemble.commits = 0;
        ensemble.fruitless = 0;
        ensemble.unserved = 0;
        ensemble.full_disk.served();
        ensemble.refusal = None;
        ensemble.epoch = epoch;
        ensemble.election.established(now.instant, epoch);
        let Role::Following(following) = &mut ensemble.role else { unreachable!("it is a learner") };
        following.is_serving = true;
        following.zab.renew_lease(now.instant);
        following.proves_at = ensemble.epochs.in_doubt.then(|| following.zab.appended());
        if following.proves_at.is_none() {
            following.zab.history_is_proven();
        }
        tracing::info!(
            target: "ensemble",
            epoch = epoch.0, zxid = %self.published, leader = following.zab.leader().0, observer = following.is_observer,
            synchronised_by = following.synchronised_by, "this server follows"
        );
        self.stand(self.standing());
        self.take_name_of_leader();
        self.may_end_doubt();
    }

    /// Back-pressure: the pause between reads from the leader. Zero if the local disk keeps up.
    pub fn read_pause(&self) -> Duration {
        match self.ensemble.as_deref() {
            Some(Ensemble { role: Role::Following(following), .. }) if following.zab.is_nearly_overfull() => {
                LONG_READ_PAUSE
            }
            Some(Ensemble { role: Role::Following(following), .. }) if following.zab.is_full() => STEP_READ_PAUSE,
            Some(Ensemble { role: Role::Following(following), held, .. })
                if !following.has_caught_up && bytes_of(held) > HELD_SLOW_BYTES =>
            {
                SLOW_READ_PAUSE
            }
            _ => Duration::ZERO,
        }
    }

    /// Flushes the buffered packets to the leader and the buffered records to the log.
    pub(in crate::replica) fn flush_learner(&mut self, now: Now) {
        let Some(Ensemble { role: Role::Following(following), held, .. }) = self.ensemble.as_deref_mut() else {
            return;
        };
        if !following.out.is_empty() {
            self.actions.push_back(Action::ToLeader(following.dial, std::mem::take(&mut following.out)));
        }
        // Merge records that wait for space into large batches, because the log's inbox holds only a few.
        if held.is_empty() || following.append.cost() >= BATCH_COST_MAX {
            held.extend(following.take_unlogged());
        }
        let held_max = if following.has_caught_up { HELD_BYTES_MAX } else { HELD_AT_FIRST_BYTES_MAX };
        let is_too_much = bytes_of(held) > held_max;
        self.append_held();
        if let Some(Ensemble { role: Role::Following(following), held, .. }) = self.ensemble.as_deref_mut() {
            following.has_caught_up |= following.is_serving && held.is_empty();
            if is_too_much && !held.is_empty() {
                self.stand_down(now, "replication backlog too large: local disk is full or too slow");
            }
        }
    }

    /// Whether any of the leader's records wait for log space.
    pub(in crate::replica) fn has_held(&self) -> bool {
        self.ensemble.as_deref().is_some_and(|ensemble| !ensemble.held.is_empty())
    }

    /// Appends as many waiting batches as fit. The rest stay unacknowledged, so the leader eventually disconnects this
    /// follower.
    pub(in crate::replica) fn append_held(&mut self) {
        while let Some(ensemble) = self.ensemble.as_deref_mut()
            && let Some((batch, _)) = ensemble.held.front()
            && self.log_given + batch.cost() <= self.log_admit_through
        {
            let (batch, records) = ensemble.held.pop_front().expect("there is a front");
            self.append(batch, records);
        }
    }
}

/// The log space that the waiting batches need.
fn bytes_of(held: &VecDeque<(Batch, u64)>) -> u64 {
    held.iter().map(|(batch, _)| batch.cost()).sum()
}
