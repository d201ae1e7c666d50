//! The leader role: turns requests into transactions, proposes and logs them in parallel, and publishes them once a
//! quorum has acknowledged them.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;

use super::{Ensemble, Role};
use crate::ids::{Epoch, ServerId, SessionId, Zxid};
use crate::pipeline::{Request, Sink};
use crate::replica::batch::ReplyKind;
use crate::replica::event::{Action, LinkId, Now};
use crate::replica::message::{ConnectionId, Standing};
use crate::replica::node::{Asker, Origin, Replica, Stalled};
use crate::session::{Owner, SessionError};
use crate::storage::core::Command;
use crate::storage::epochs::EpochChange;
use crate::time::Instant;
use crate::tree::Version;
use crate::wire::acl::Id;
use crate::wire::header::Xid;
use crate::wire::op::OpCode;
use crate::wire::quorum::{ForwardedRequest, PacketReader, PacketType, QuorumPacket};
use crate::zab::{Leader, LeaderAction};

/// Maximum bytes buffered before a connection identifies itself with its first packet (about 30 bytes). This bounds the
/// memory that an unknown peer on the quorum port can hold.
const GREETING_BYTES_MAX: usize = 64 << 10;

/// The state of a leader.
pub(in crate::replica) struct Leading {
    pub(in crate::replica) zab: Leader,
    links: BTreeMap<LinkId, Link>,
    pub(in crate::replica) is_established: bool,
    /// A reconfiguration designated another leader, and this one waits for its learners to leave.
    pub(in crate::replica) is_retiring: bool,
    /// Whether a quorum has saved the committed configuration; see [`LeaderAction::Saved`].
    pub(super) is_configuration_saved: bool,
    pub(in crate::replica) since: Instant,
    /// Records that were proposed and are not committed, in order.
    proposed: VecDeque<(Zxid, Bytes)>,
    /// The newest committed version, used for learners' snapshots.
    pub(in crate::replica) committed_version: Version,
    /// Connections of this server whose sessions recently moved to a learner, and when. The shards close them a tick later, or as soon as
    /// the session ends or comes back.
    left: BTreeMap<SessionId, (Instant, ConnectionId)>,
}

/// The connection of a learner.
struct Link {
    peer: SocketAddr,
    reader: PacketReader,
    /// Whether the first packet has arrived.
    has_greeted: bool,
    /// The first packet, while it waits for the addresses of the server that it names ([`Action::LookUpMember`]).
    contested: Option<(ServerId, QuorumPacket)>,
    /// Bytes to send at the end of the turn.
    out: Vec<u8>,
    /// The synchronization in progress, for metrics.
    syncing: Option<SyncKind>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SyncKind {
    Diff,
    Snapshot,
}

/// A request of a learner's client.
#[derive(Debug)]
pub(in crate::replica) struct LearnerRequest {
    pub(in crate::replica) request: ForwardedRequest,
    pub(in crate::replica) identities: Vec<Id<'static>>,
    /// The learner's link; or [`Owner::MOVED`], if the session had moved when this came.
    pub(in crate::replica) owner: Owner,
}

impl LearnerRequest {
    fn request(&self) -> Request<'_> {
        Request {
            session: self.request.session,
            xid: Xid(self.request.cxid),
            op: self.request.op,
            body: &self.request.body,
            identities: &self.identities,
            owner: self.owner,
        }
    }

    /// Approximate memory use in bytes.
    pub(in crate::replica) fn len(&self) -> usize {
        let identities = self.identities.iter().map(|id| 64 + id.scheme.len() + id.id.len());
        128 + self.request.body.len() + identities.sum::<usize>()
    }
}

/// Sessions with their timeouts, as a snapshot has them.
pub(in crate::replica) type SessionList = Vec<(SessionId, i32)>;

impl Leading {
    pub(super) fn new(zab: Leader, committed_version: Version, now: Instant) -> Self {
        Self {
            zab,
            links: BTreeMap::new(),
            is_established: false,
            is_retiring: false,
            is_configuration_saved: false,
            since: now,
            proposed: VecDeque::new(),
            committed_version,
            left: BTreeMap::new(),
        }
    }

    /// Where a learner's connection comes from.
    pub(super) fn peer(&self, link: LinkId) -> Option<SocketAddr> {
        self.links.get(&link).map(|link| link.peer)
    }

    pub(super) fn tick(&mut self, now: Instant, tick: Duration) {
        self.zab.tick(now);
        // The shards have closed the others by now.
        self.left.retain(|_, (since, _)| now.since(*since) <= 2 * tick);
    }

    /// Takes the uncommitted proposals.
    pub(super) fn take_proposed(&mut self) -> VecDeque<(Zxid, Bytes)> {
        std::mem::take(&mut self.proposed)
    }
}

impl Replica {
    /// Whether this server creates transactions: it is standalone, or an established leader that is not handing over.
    pub(in crate::replica) fn is_deciding(&self) -> bool {
        match self.ensemble.as_deref() {
            None => true,
            Some(Ensemble { role: Role::Leading(leading), .. }) => leading.is_established && !leading.is_retiring,
            Some(_) => false,
        }
    }

    /// The first zxid of the epoch being served. This server has every earlier write that a client can have seen.
    pub(in crate::replica) fn epoch_start(&self) -> Zxid {
        match self.ensemble.as_deref() {
            Some(ensemble) if self.is_deciding() || self.is_forwarding() => Zxid::new(ensemble.epoch, 0),
            _ => Zxid::ZERO,
        }
    }

    pub(super) fn leading(&mut self) -> Option<&mut Leading> {
        match self.ensemble.as_deref_mut() {
            Some(Ensemble { role: Role::Leading(leading), .. }) => Some(leading),
            _ => None,
        }
    }

    /// Proposes records without waiting for earlier proposals to commit.
    pub(in crate::replica) fn propose(&mut self, now: Now, records: Vec<u8>, ends: &[(Zxid, usize)]) {
        let Some(leading) = self.leading() else { return };
        let records = Bytes::from(records);
        let mut start = 0;
        for (index, &(zxid, end)) in ends.iter().enumerate() {
            let record = records.slice(start..end);
            leading.proposed.push_back((zxid, record.clone()));
            leading.zab.propose(now.instant, zxid, record, index + 1 == ends.len());
            start = end;
        }
    }

    pub(in crate::replica) fn handle_link_opened(&mut self, now: Now, link: LinkId, peer: SocketAddr) {
        let packet_bytes_max = self.packet_bytes_max();
        match self.leading() {
            Some(leading) => {
                let reader = PacketReader::new(packet_bytes_max);
                leading.links.insert(
                    link,
                    Link { peer, reader, has_greeted: false, contested: None, out: Vec::new(), syncing: None },
                );
                leading.zab.link_opened(now.instant, link);
            }
            None => self.actions.push_back(Action::CloseLink(link)),
        }
    }

    pub(in crate::replica) fn handle_link_bytes(&mut self, now: Now, link: LinkId, bytes: &[u8]) {
        if let Some(leading) = self.leading().filter(|leading| leading.links.contains_key(&link)) {
            leading.links.get_mut(&link).expect("it was there just now").reader.push(bytes);
            loop {
                let Some(Ensemble { role: Role::Leading(leading), history, .. }) = self.ensemble.as_deref_mut() else {
                    return;
                };
                let Some(entry) = leading.links.get_mut(&link) else { return };
                if entry.contested.is_some() {
                    if entry.reader.unread_len() > GREETING_BYTES_MAX {
                        self.close_link(link);
                    }
                    return;
                }
                match entry.reader.next_packet() {
                    Ok(Some(packet)) if !entry.has_greeted => {
                        entry.has_greeted = true;
                        if let Some(server) = leading.contested(now.instant, link, &packet) {
                            self.contest(link, server, packet);
                            return;
                        }
                        leading.zab.packet(now.instant, link, packet, history);
                        leading.tell_stranger(link);
                    }
                    Ok(Some(packet)) => leading.zab.packet(now.instant, link, packet, history),
                    Ok(None) if !entry.has_greeted && entry.reader.unread_len() > GREETING_BYTES_MAX => {
                        tracing::warn!(
                            target: "ensemble",
                            ?link, peer = %entry.peer, "first packet on the quorum port is too large, closing connection"
                        );
                        self.close_link(link);
                        break;
                    }
                    Ok(None) => break,
                    Err(error) => {
                        tracing::warn!(
                            target: "ensemble",
                            ?link, peer = %entry.peer, %error, "malformed packet from learner, closing connection"
                        );
                        self.close_link(link);
                        break;
                    }
                }
                self.do_between(now);
            }
        }
    }

    /// Performs one packet's actions before the next packet, so that each request sees the state at its arrival.
    fn do_between(&mut self, now: Now) {
        while let Some(leading) = self.leading()
            && let Some(action) = leading.zab.poll_between()
        {
            self.do_leader(now, action);
        }
    }

    /// Holds the first packet of a server that claims a connected member's id, until that member's addresses are
    /// resolved.
    fn contest(&mut self, link: LinkId, server: ServerId, greeting: QuorumPacket) {
        let Some(leading) = self.leading() else { return };
        let waits = |link: &Link| link.contested.as_ref().is_some_and(|(waiting, _)| *waiting == server);
        let is_asked = leading.links.values().any(waits);
        if let Some(entry) = leading.links.get_mut(&link) {
            entry.contested = Some((server, greeting));
        }
        if !is_asked {
            self.actions.push_back(Action::LookUpMember(server));
        }
    }

    pub(in crate::replica) fn handle_member_addresses(&mut self, now: Now, server: ServerId, addresses: &[IpAddr]) {
        let Some(leading) = self.leading() else { return };
        for link in leading.links.keys().copied().collect::<Vec<_>>() {
            let Some(Ensemble { role: Role::Leading(leading), history, .. }) = self.ensemble.as_deref_mut() else {
                return;
            };
            let greeting =
                leading.links.get_mut(&link).and_then(|link| link.contested.take_if(|(of, _)| *of == server));
            let Some((_, greeting)) = greeting else { continue };
            if leading.is_taken(now.instant, link, server, addresses) {
                self.close_link(link);
                continue;
            }
            leading.zab.packet(now.instant, link, greeting, history);
            leading.tell_stranger(link);
            self.do_between(now);
            // Process the bytes buffered meanwhile.
            self.handle_link_bytes(now, link, &[]);
        }
    }

    fn close_link(&mut self, link: LinkId) {
        self.flush_link(link);
        self.actions.push_back(Action::CloseLink(link));
        self.handle_link_closed(link);
    }

    /// Extends a learner's deadline while its snapshot transfer makes progress.
    pub(in crate::replica) fn handle_link_progress(&mut self, now: Now, link: LinkId) {
        if let Some(leading) = self.leading() {
            leading.zab.sync_progress(now.instant, link);
        }
    }

    /// The kernel has taken what was sent to this learner, so it gets more.
    pub(in crate::replica) fn handle_link_sent(&mut self, now: Now, link: LinkId) {
        if let Some(Ensemble { role: Role::Leading(leading), history, .. }) = self.ensemble.as_deref_mut() {
            leading.zab.sent(now.instant, link, history);
        }
    }

    /// Tells the log core which part of the log learners still need, if that has changed.
    pub(in crate::replica) fn keep_log(&mut self) {
        let Some(ensemble) = self.ensemble.as_deref_mut() else { return };
        let needed = match &ensemble.role {
            Role::Leading(leading) => leading.zab.log_needed(),
            _ => None,
        };
        if std::mem::replace(&mut ensemble.log_kept, needed) != needed {
            self.actions.push_back(Action::Log(Command::Keep(needed)));
        }
    }

    pub(in crate::replica) fn handle_link_closed(&mut self, link: LinkId) {
        self.measure_syncing(link, None);
        if let Some(leading) = self.leading()
            && leading.links.remove(&link).is_some()
        {
            leading.zab.link_closed(link);
            self.stalled.forget_link(link);
        }
    }

    /// Performs all pending actions of the ZAB leader.
    pub(super) fn drive_leader(&mut self, now: Now) {
        if let Some(Ensemble { role: Role::Leading(leading), configuring, .. }) = self.ensemble.as_deref_mut() {
            leading.zab.set_saving(*configuring > 0);
            // Clients can receive passwords based on either the newest or the committed state.
            let is_in_use = self.pipeline.view().uses_session_key() || leading.committed_version.uses_session_key();
            leading.zab.set_key_in_use(now.instant, is_in_use);
        }
        while let Some(leading) = self.leading()
            && let Some(action) = leading.zab.poll()
        {
            self.do_leader(now, action);
        }
        if self.leading().is_some_and(|leading| leading.zab.take_key_news()) {
            self.keep_key(now);
        }
    }

    fn do_leader(&mut self, now: Now, action: LeaderAction) {
        match action {
            LeaderAction::SaveEpochs { accepted, current } => {
                let history = self.leading().map(|leading| leading.zab.history()).filter(|_| current.is_some());
                self.save_epochs(EpochChange { accepted, current, in_doubt: None, history });
            }
            LeaderAction::Send { link, packet } => {
                self.count_sync(link, packet.kind);
                if let Some(entry) = self.leading().and_then(|leading| leading.links.get_mut(&link)) {
                    packet.encode(&mut entry.out);
                }
            }
            LeaderAction::SendSnapshot { link, zxid } => self.send_snapshot(link, zxid),
            LeaderAction::SendLog { link, after, through } => {
                self.flush_link(link);
                self.actions.push_back(Action::LogToLink { link, after, through });
            }
            LeaderAction::TellWhenSent { link } => {
                self.flush_link(link);
                self.actions.push_back(Action::TellWhenSent(link));
            }
            LeaderAction::Close { link, why } => {
                let peer = self.leading().and_then(|leading| leading.peer(link));
                tracing::info!(target: "ensemble", ?link, ?peer, why, "closing learner connection");
                self.close_link(link);
            }
            LeaderAction::Established { epoch } => self.establish(now, epoch),
            LeaderAction::Commit { through } => self.committed(through),
            LeaderAction::Activate { membership, designated } => {
                // A configuration inherited from an earlier leader is not among this term's commits.
                self.stats.reconfigurations += u64::from(Zxid(membership.version) > self.epoch_start());
                self.activate_as_leader(now, membership, designated);
            }
            LeaderAction::Saved => {
                self.leading().expect("only a leader hears of it").is_configuration_saved = true;
                self.may_finish_reconfiguration(now);
            }
            LeaderAction::Request { link, request, identities } => {
                let owner = Owner::learner(link.0);
                let mut learner = LearnerRequest { request, identities, owner };
                if self.limit_stranger(link, &mut learner) {
                    self.handle_forwarded(now, link, learner);
                }
            }
            LeaderAction::Revalidate { link, session, password: Some(password), .. }
                if !self.pipeline.is_password_of(session, &password) =>
            {
                if let Some(leading) = self.leading() {
                    leading.zab.revalidated(link, session, false);
                }
            }
            LeaderAction::Revalidate { link, session, timeout_ms, .. } => {
                self.ensemble.as_deref_mut().expect("a leader has an ensemble").syncs.revalidations += 1;
                let owner = Owner::learner(link.0);
                if !self.may_take_session(link, session) {
                    if let Some(leading) = self.leading() {
                        leading.zab.withhold(link, session);
                    }
                    return;
                }
                let reopened = self.pipeline.revalidate(now.instant, session, timeout_ms, owner);
                if let Ok(previous) = reopened {
                    self.stalled.moved(session, owner);
                    match previous.map(|previous| (previous, previous.as_learner())) {
                        None => {}
                        Some((_, Some(link))) => self.leave_learner(LinkId(link), session),
                        Some((connection, None)) => self.leave_for_learner(now, session, ConnectionId::of(connection)),
                    }
                }
                if let Some(leading) = self.leading() {
                    leading.zab.revalidated(link, session, reopened.is_ok());
                }
            }
            LeaderAction::Touch { link, sessions } => self.touched_behind(now, link, sessions),
            LeaderAction::SyncDone => self.sync_confirmed(),
            LeaderAction::StepDown { why } if self.leading().is_some_and(|leading| leading.is_retiring) => {
                self.leave_when_saved(now, &why);
            }
            LeaderAction::StepDown { why } => self.stand_down(now, &why),
        }
    }

    /// A learner reports which sessions had client activity. A session that has moved elsewhere is not kept alive by this.
    fn touched_behind(&mut self, now: Now, link: LinkId, sessions: Vec<(SessionId, i32)>) {
        let is_stranger = self.is_limited(link);
        for (session, timeout_ms) in sessions {
            let owner = Owner::learner(link.0);
            if is_stranger && self.pipeline.sessions().owner(session).is_none() {
                // A stranger could otherwise keep a dead client's locks alive.
                continue;
            }
            let touched = self.pipeline.sessions_mut().touch_for(session, timeout_ms, owner, now.instant);
            if touched == Err(SessionError::Moved)
                && let Some(leading) = self.leading()
            {
                leading.zab.still_elsewhere(link, session);
            }
        }
    }

    /// Handles a session that moved from this local connection to a learner.
    fn leave_for_learner(&mut self, now: Now, session: SessionId, connection: ConnectionId) {
        self.leave(connection);
        if let Some(leading) = self.leading() {
            leading.left.insert(session, (now.instant, connection));
        }
    }

    /// Closes a session's former local connection when the session ends or moves back. The client on it may still
    /// believe that it holds its locks.
    pub(in crate::replica) fn close_left(&mut self, session: SessionId) {
        if let Some((_, connection)) = self.leading().and_then(|leading| leading.left.remove(&session)) {
            self.open.reply(connection, ReplyKind::Close);
        }
    }

    /// A session has left this learner: the learner closes its connection.
    pub(in crate::replica) fn leave_learner(&mut self, link: LinkId, session: SessionId) {
        if let Some(leading) = self.leading() {
            leading.zab.moved_away(link, session);
        }
    }

    fn establish(&mut self, now: Now, epoch: Epoch) {
        self.pipeline.begin_epoch(epoch, now.instant);
        self.show_config(now);
        self.publish_head();
        let committed_version = self.published_version.clone();
        let ensemble = self.ensemble.as_deref_mut().expect("a leader has an ensemble");
        let Role::Leading(leading) = &mut ensemble.role else { unreachable!("only a leader is established") };
        leading.is_established = true;
        leading.committed_version = committed_version;
        ensemble.election.established(now.instant, epoch);
        ensemble.history.epoch_started(epoch);
        ensemble.epoch = epoch;
        ensemble.commits = 0;
        ensemble.fruitless = 0;
        ensemble.unserved = 0;
        ensemble.full_disk.served();
        self.stats.proposal_size = [0; 3];
        self.stats.reconfigurations = 0;
        tracing::info!(target: "ensemble", epoch = epoch.0, zxid = %self.published, "this server leads");
        self.stand(Standing::Leading);
        self.keep_key(now);
    }

    /// Counts synchronizations by their first and last packets.
    fn count_sync(&mut self, link: LinkId, kind: PacketType) {
        let syncs = &mut self.ensemble.as_deref_mut().expect("a leader has an ensemble").syncs;
        match kind {
            PacketType::DIFF | PacketType::TRUNC => {
                syncs.diffs += 1;
                self.measure_syncing(link, Some(SyncKind::Diff));
            }
            PacketType::SNAP => {
                syncs.snapshots += 1;
                self.measure_syncing(link, Some(SyncKind::Snapshot));
            }
            PacketType::UPTODATE => self.measure_syncing(link, None),
            _ => {}
        }
    }

    /// Records how many synchronizations are in progress when one starts, or ends (`None`).
    fn measure_syncing(&mut self, link: LinkId, syncing: Option<SyncKind>) {
        let Some(leading) = self.leading() else { return };
        let Some(entry) = leading.links.get_mut(&link) else { return };
        let before = std::mem::replace(&mut entry.syncing, syncing);
        let Some(kind) = syncing.or(before) else { return };
        let count = leading.links.values().filter(|link| link.syncing == Some(kind)).count() as u64;
        match kind {
            SyncKind::Diff => self.stats.queues.diffs.record(count),
            SyncKind::Snapshot => self.stats.queues.snapshots.record(count),
        }
    }

    /// Commits all records up to `through`, which a quorum has acknowledged.
    fn committed(&mut self, through: Zxid) {
        let ensemble = self.ensemble.as_deref_mut().expect("a leader has an ensemble");
        let Role::Leading(leading) = &mut ensemble.role else { unreachable!("only a leader commits") };
        while let Some((zxid, record)) = leading.proposed.pop_front_if(|(zxid, _)| *zxid <= through) {
            ensemble.history.push(zxid, record);
            ensemble.commits += 1;
        }
        let newest = self.in_flight.iter().take_while(|batch| batch.last.is_none_or(|last| last <= through)).last();
        if let Some(segment) = newest.and_then(|batch| batch.segments.last()) {
            leading.committed_version = segment.version.clone();
        }
        self.pipeline.committed(through);
        self.handle_committed(through);
    }

    fn send_snapshot(&mut self, link: LinkId, zxid: Zxid) {
        self.flush_link(link);
        let Some(leading) = self.leading() else { return };
        let version = leading.committed_version.clone();
        let at = version.zxid();
        assert!(
            at == zxid || (zxid.counter() == 0 && at < zxid),
            "a learner needs a snapshot at {zxid}, but the committed state is at {at}"
        );
        let sessions = self.pipeline.sessions_at(at);
        // The learner may lead before it hears more of this leader, and then has to complete the reconfiguration.
        let newest = self.ensemble.as_deref().and_then(|ensemble| ensemble.options.last_seen.clone());
        let configuration = newest.filter(|newest| newest.version <= at.0);
        self.actions.push_back(Action::SnapshotToLink { link, version, sessions, configuration });
    }

    /// Holds a local client's `sync` until a quorum confirms that this server still leads.
    pub(in crate::replica) fn confirm_sync(&mut self) {
        let last = self.pipeline.zxid();
        if let Some(leading) = self.leading() {
            leading.zab.sync_request(None, last);
            self.open.unconfirmed_syncs += 1;
        }
    }

    fn sync_confirmed(&mut self) {
        let in_flight = self.in_flight.iter_mut().map(|batch| &mut batch.unconfirmed_syncs);
        let oldest = in_flight.chain([&mut self.open.unconfirmed_syncs]).find(|syncs| **syncs > 0);
        *oldest.expect("a sync is confirmed that waits") -= 1;
        self.publish_ready();
    }

    /// Processes a forwarded request, or queues it until the log has space.
    fn handle_forwarded(&mut self, now: Now, link: LinkId, mut request: LearnerRequest) {
        if !self.stalled.holds_up(Origin::Learner(link)) && self.has_room_for_forwarded(&request) {
            self.process_forwarded(now, link, &request);
            return;
        }
        // Check the owner now, because the session may move back to this learner while the request waits. An old
        // request must not run after newer ones sent through another server (seed 196353 of the simulator).
        let owner = self.pipeline.sessions().owner(request.request.session);
        if request.owner != Owner::BARRED && owner.is_some_and(|owner| owner != request.owner) {
            request.owner = Owner::MOVED;
        }
        self.stalled.push(Stalled::Forwarded(link, request));
        if self.stalled.is_too_much() {
            let peer = self.leading().and_then(|leading| leading.peer(link));
            tracing::warn!(
                target: "ensemble",
                ?link,
                ?peer,
                "backlog of forwarded requests is too large because the local disk is full or too slow, closing connection"
            );
            self.close_link(link);
        }
    }

    /// Like `has_room_for`, but a forwarded request waits on a full disk, because even an error response needs a
    /// transaction.
    pub(in crate::replica) fn has_room_for_forwarded(&self, learner: &LearnerRequest) -> bool {
        !self.is_deciding() || self.has_room_for_write(&learner.request())
    }

    pub(in crate::replica) fn process_forwarded(&mut self, now: Now, link: LinkId, learner: &LearnerRequest) {
        if !self.may_decide(now) {
            return;
        }
        if learner.request.op == OpCode::SYNC {
            let last = self.pipeline.zxid();
            if let Some(leading) = self.leading() {
                leading.zab.sync_request(Some(link), last);
            }
            return;
        }
        let request = learner.request();
        if request.op == OpCode::CLOSE_SESSION
            && request.owner != Owner::BARRED
            && self.leading().is_some_and(|leading| leading.zab.knows_steps(link))
            && self.defer_end(request.session, Asker::Learner(request.xid.0))
        {
            return;
        }
        self.show_quorum(request.op);
        let frame_start = self.open.frames.len();
        let mut sink = Sink { log: &mut self.record, reply: &mut self.open.frames, changes: &mut self.open.changes };
        let done = self.pipeline.process_forwarded(now.wall, now.instant, &request, &mut sink);
        self.open.frames.truncate(frame_start);
        if done.logged {
            self.booked(done.zxid);
        }
        self.close_ended(done.ended, None);
        if request.op == OpCode::CLOSE_SESSION {
            self.close_left(request.session);
        }
        self.launch_reconfiguration(now);
    }

    /// Whether a session may be closed in several transactions.
    pub(in crate::replica) fn may_end_in_steps(&mut self) -> bool {
        self.ensemble.is_none() || self.leading().is_some_and(|leading| leading.zab.may_end_in_steps())
    }

    fn flush_link(&mut self, link: LinkId) {
        if let Some(leading) = self.leading()
            && let Some(entry) = leading.links.get_mut(&link)
            && !entry.out.is_empty()
        {
            let bytes = std::mem::take(&mut entry.out);
            self.actions.push_back(Action::ToLink(link, bytes));
        }
    }

    /// Sends the buffered packets, with one write per learner.
    pub(in crate::replica) fn flush_links(&mut self) {
        if let Some(Ensemble { role: Role::Leading(leading), .. }) = self.ensemble.as_deref_mut() {
            for (&link, entry) in &mut leading.links {
                if !entry.out.is_empty() {
                    self.actions.push_back(Action::ToLink(link, std::mem::take(&mut entry.out)));
                }
            }
        }
    }
}
