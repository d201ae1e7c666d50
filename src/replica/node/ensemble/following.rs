//! The server follows: the leader's records go to the log, its commits to the tree and to the clients, and the clients' writes to
//! the leader.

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

/// Bytes of records that may wait for room in the log of a learner, beyond which it gives its leader up: one without a vote would
/// not be given up for what it does not acknowledge. More than a leader sends of its history at once (64 MiB, `zab::history`): a
/// newcomer with a slow disk would give up a leader it has just come to.
const HELD_BYTES_MAX: u64 = 128 << 20;

/// The same until the log has once had everything: what came while the disk carried out a long step is handed over at once.
const HELD_AT_FIRST_BYTES_MAX: u64 = HELD_BYTES_MAX + WAITING_BYTES_MAX as u64;

/// Bytes of records that wait for room in the log of a learner that has not caught up yet, at which it reads its leader slowly: behind a
/// snapshot comes all that was written meanwhile, faster than a disk may take it.
pub(super) const HELD_SLOW_BYTES: u64 = HELD_BYTES_MAX / 4;

/// Between two reads of 256 KiB from a leader while so much waits for room: a few megabytes a second still come in, pings among them, and
/// the end of the connection is noticed.
pub(super) const SLOW_READ_PAUSE: Duration = Duration::from_millis(50);

/// The same while the disk carries out a step of the synchronisation, when the leader expects nothing. What comes in is kept in memory,
/// and the step may take minutes.
pub(super) const STEP_READ_PAUSE: Duration = Duration::from_millis(500);

/// The same when half of that memory is in use. It ends with the step.
pub(super) const LONG_READ_PAUSE: Duration = Duration::from_secs(60);

/// What a follower or observer keeps.
pub(in crate::replica) struct Following {
    pub(in crate::replica) zab: Learner,
    pub(in crate::replica) dial: DialId,
    /// The leader is not dialled before this.
    pub(super) dial_at: Option<Instant>,
    pub(in crate::replica) is_observer: bool,
    pub(in crate::replica) is_serving: bool,
    /// Whether the log has had, while it served, everything that had come.
    has_caught_up: bool,
    /// When the log is durable up to this zxid, the history is no longer in doubt.
    pub(super) proves_at: Option<Zxid>,
    pub(in crate::replica) since: Instant,
    /// How it came to the leader's state, for the operator.
    synchronised_by: &'static str,
    reader: PacketReader,
    /// The leader's state, while it comes in.
    snapshot: Option<Box<SnapReader>>,
    /// The same when it is whole, until it is installed.
    received: Option<Box<SnapReader>>,
    out: Vec<u8>,
    /// Records that are not applied yet: those that the leader has not committed.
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
    /// Clients that came back, until the leader has said whether their sessions are alive; in order for each session.
    revalidating: HashMap<SessionId, VecDeque<Returning>, FixedState>,
}

/// A client that came back to its session.
struct Returning {
    connection: ConnectionId,
    timeout_ms: i32,
    /// Its password is right. Otherwise the leader checks it.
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

    /// Takes out what has collected for the log, and the number of its records.
    pub(super) fn take_unlogged(&mut self) -> Option<(Batch, u64)> {
        let records = std::mem::take(&mut self.append_len);
        // A new builder needs a buffer, and this is called after every event.
        if records == 0 { None } else { Some((std::mem::take(&mut self.append).finish()?, records)) }
    }

    /// Takes out what was logged and never committed.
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

    /// Whether it serves clients on behalf of a leader elsewhere.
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

    /// Takes what has come from the leader, packet by packet, or piece by piece of its state.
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

    /// Does what the learner's machine says, until it has nothing more to say.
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
                    // What waited for the disk comes in one turn, and the log has never room for more than two segments at once.
                    if following.append.cost() >= BATCH_COST_MAX {
                        held.extend(following.take_unlogged());
                    }
                    let proposed = following.is_serving.then(|| TxnHeader::decode(&mut Reader::new(&record)));
                    following.pending.push_back((zxid, record));
                    if let Some(Ok(header)) = proposed {
                        self.measure_of_leader(&[Milestone::Proposed], header.time);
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

    /// What the leader sends does not fit what is here: it is asked for its whole state, over a new connection and without an
    /// election.
    ///
    /// Who hides its history counts for nobody who has yet to win the epoch. That leader has won it, with this server's true
    /// history if it needed that; the next one might have to win it with this server's alone (seed 452268: two members were left,
    /// and each second attempt failed as this one hid its history, each other one as it did not).
    pub(super) fn come_back_for_the_state(&mut self, now: Now, why: &str) {
        let ensemble = self.ensemble.as_deref_mut().expect("a learner has an ensemble");
        let Role::Following(following) = &ensemble.role else { panic!("only a learner requests a snapshot") };
        ensemble.want_snapshot = true;
        ensemble.designated = Some(following.zab.leader());
        self.stand_down(now, &format!("{why}: requesting a snapshot"));
    }

    /// The leader's state has come in whole.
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

    /// Everything up to this zxid is the leader's history: what of it is not applied yet is applied now.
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

    /// Applies a record to the newest state; with `tell`, clients hear of it.
    pub(super) fn follow(&mut self, now: Now, zxid: Zxid, record: Bytes, tell: bool) -> Result<(), FollowError> {
        let mut unheard: Vec<Change> = Vec::new();
        if tell {
            self.end_segment_before(&record);
        }
        let changes = if tell { &mut self.open.changes } else { &mut unheard };
        let followed = self.pipeline.follow(now.instant, &record, changes)?;
        if let Some(mismatch) = &followed.mismatch {
            tracing::error!(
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

    /// Answers the client of ours whose request became this transaction, and tells the one whose session it ended.
    fn answer_followed(&mut self, followed: &Followed<'_>) {
        let (session, cxid) = (followed.header.session, followed.header.cxid);
        let Some(Ensemble { role: Role::Following(following), .. }) = self.ensemble.as_deref_mut() else { return };
        if begins_end(&followed.header, &followed.txn) {
            // Who asked for the end is answered when it is complete.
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

    /// Gives a client all answers that wait for nothing any longer.
    fn answer_ready(&mut self, session: SessionId) {
        while let Some(following) = self.following()
            && let Some((waiting, answer)) = following.waiting.pop_answered(session)
        {
            self.end_segment_between(waiting.connection, waiting.after_read);
            let start = self.open.frames.len();
            self.open.frames.extend_from_slice(&answer.frame);
            // What has waited shows the state of now: its client has seen later answers than that of when it was made.
            let zxid = self.pipeline.zxid();
            ReplyHeader::raise_zxid(&mut self.open.frames[start..], zxid);
            let frame = start..self.open.frames.len();
            let kind = if answer.close { ReplyKind::Last(frame) } else { ReplyKind::Answer(frame) };
            self.open.reply(waiting.connection, kind);
        }
    }

    /// Whether a client of ours waits for answers that the leader has to make possible.
    pub(in crate::replica) fn owes_answers(&self, session: SessionId) -> bool {
        match self.ensemble.as_deref() {
            Some(Ensemble { role: Role::Following(following), .. }) => following.waiting.has_line(session),
            _ => false,
        }
    }

    /// A client of ours wants something done: it goes to the leader, or is answered here in its turn.
    pub(in crate::replica) fn forward_write(&mut self, bodies: &[u8], write: &Write) {
        if self.following().is_some_and(|following| following.waiting.has_moved(write.session, write.connection)) {
            // Its client is back on another connection, and this came late: Apache has closed the old one by then.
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
                // Behind a `sync` of the same client, too: its answer comes before what is committed of later writes, and the
                // reads between the two see the state before these.
                let (body, identities) = (Bytes::copy_from_slice(request.body), write.identities.to_vec());
                following.zab.request(write.session, write.xid.0, write.op, body, identities);
            }
        }
    }

    /// The leader and all that it had proposed before are here: the oldest `sync` is answered.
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

    /// A client of ours wants a session, or its own back: the leader has to say.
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
                // What still comes over its connection before this one must not go out behind this: the client may have done
                // more over another server meanwhile.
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

    /// Whose question about this session the leader has answered.
    fn take_asker(&mut self, session: SessionId) -> Option<Returning> {
        let following = self.following().expect("only learners ask");
        let askers = following.revalidating.get_mut(&session)?;
        let asker = askers.pop_front();
        if askers.is_empty() {
            following.revalidating.remove(&session);
        }
        asker
    }

    /// The leader lets a session live on that came to this server, but not here: its client tries another server.
    fn withheld(&mut self, session: SessionId) {
        let Some(Returning { connection, .. }) = self.take_asker(session) else { return };
        let following = self.following().expect("only learners ask");
        if !following.revalidating.contains_key(&session) {
            following.waiting.forget(session);
        }
        self.open.reply(connection, ReplyKind::Close);
    }

    /// The leader says whether a session is alive whose client came back.
    fn revalidated(&mut self, now: Now, session: SessionId, is_valid: bool) {
        let Some(Returning { connection, timeout_ms, is_checked }) = self.take_asker(session) else { return };
        if !is_checked && !is_valid {
            // The session may well be alive, and its client connected here.
            return self.open.reply(connection, ReplyKind::Refused);
        }
        let following = self.following().expect("only learners ask");
        if !is_checked {
            following.waiting.moved(session, connection);
        }
        if is_valid || following.revalidating.contains_key(&session) {
            // What an earlier connection waited for is of no use to this one, and must not hold it up if it never comes.
            following.waiting.forget_requests(session);
        } else {
            // No closeSession will come of it. Anybody can ask for sessions that never were.
            following.waiting.forget(session);
        }
        let reopened = self.pipeline.revalidated(now.instant, session, timeout_ms, connection.owner(), is_valid);
        self.answer_reopened(connection, session, reopened);
    }

    /// Everything that the leader's office began with is durable here and on a quorum: clients are served.
    fn serve_as_learner(&mut self, now: Now, epoch: Epoch) {
        // The leader had sent all of its state when it heard NEWLEADER acknowledged, before it sent UPTODATE.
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
        following.proves_at = ensemble.epochs.in_doubt.then(|| following.zab.appended());
        if following.proves_at.is_none() {
            following.zab.history_is_proven();
        }
        tracing::info!(
            epoch = epoch.0, zxid = %self.published, leader = following.zab.leader().0, observer = following.is_observer,
            synchronised_by = following.synchronised_by, "this server follows"
        );
        self.stand(self.standing());
        self.take_name_of_leader();
        self.may_end_doubt();
    }

    /// How long to wait between two reads from the leader, because this server's disk is behind: none if it is not.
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

    /// What has collected for the log and for the leader goes out.
    pub(in crate::replica) fn flush_learner(&mut self, now: Now) {
        let Some(Ensemble { role: Role::Following(following), held, .. }) = self.ensemble.as_deref_mut() else {
            return;
        };
        if !following.out.is_empty() {
            self.actions.push_back(Action::ToLeader(following.dial, std::mem::take(&mut following.out)));
        }
        // What waits for room waits together: the log's inbox takes few batches, however many turns they came in.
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

    /// Whether some of the leader's records wait for room in the log.
    pub(in crate::replica) fn has_held(&self) -> bool {
        self.ensemble.as_deref().is_some_and(|ensemble| !ensemble.held.is_empty())
    }

    /// Hands the log what it has room for. What has to wait is not acknowledged, and a leader gives up who acknowledges nothing.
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

/// What batches that wait for room will take of it.
fn bytes_of(held: &VecDeque<(Batch, u64)>) -> u64 {
    held.iter().map(|(batch, _)| batch.cost()).sum()
}
