//! The broadcast phase on a learner: handles the leader's proposals, commits and pings, and forwards client requests.
//! Apache's equivalents are `Follower.processPacket` and `Observer.processPacket`.

use super::sync::record_of;
use super::{AbandonReason, Learner, LearnerAction, LearnerPhase};
use crate::ids::{ServerId, SessionId, Zxid};
use crate::time::Instant;
use crate::wire::acl::Identities;
use crate::wire::capabilities::Capabilities;
use crate::wire::connect::Password;
use crate::wire::op::OpCode;
use crate::wire::quorum::{
    DiskRoom, ForwardedRequest, PacketReader, PacketType, QuorumPacket, decode_moved, decode_revalidated,
    revalidate_to_bytes, revalidate_with_password, touches_to_bytes,
};
use crate::zab::{Motive, Run, follows};

/// The maximum number of the leader's pings that may wait for an answer. A ping waits until the caller reports the
/// active sessions with [`Learner::touches`]. At the limit, each new ping pushes out the oldest one.
const PINGS_MAX: usize = 4096;

const RUN_TYPES: [PacketType; 3] = [PacketType::PROPOSAL, PacketType::COMMIT, PacketType::INFORM];

impl Learner {
    /// Handles the PROPOSAL, COMMIT and INFORM packets that come next in `reader`, if this learner is synchronized. That is
    /// faster than [`Learner::packet`], and has the same effect. Returns whether there were any.
    pub fn follow_run(&mut self, now: Instant, reader: &mut PacketReader) -> bool {
        let count = reader.take_while(|kind, zxid, data| {
            let is_taken = self.phase == LearnerPhase::Following && RUN_TYPES.contains(&kind);
            if is_taken && let Err(reason) = self.follow_record(kind, zxid, data) {
                self.abandon_with(reason);
            }
            is_taken
        });
        if count > 0 {
            self.last_received = now;
        }
        count > 0
    }

    #[inline]
    fn follow_record(&mut self, kind: PacketType, zxid: Zxid, data: Option<&[u8]>) -> Result<(), AbandonReason> {
        match kind {
            PacketType::PROPOSAL if !self.observer => self.accept(zxid, data),
            PacketType::COMMIT if !self.observer => self.commit(zxid),
            PacketType::INFORM if self.observer => self.accept(zxid, data).map(|()| self.commit_pending(zxid)),
            _ => Ok(()),
        }
    }

    pub(super) fn follow_packet(&mut self, packet: QuorumPacket) -> Result<(), AbandonReason> {
        let QuorumPacket { kind, zxid, data, .. } = packet;
        match kind {
            _ if RUN_TYPES.contains(&kind) => self.follow_record(kind, zxid, data.as_deref()),
            PacketType::COMMITANDACTIVATE if !self.observer => {
                self.note_activation(zxid, data.as_ref())?;
                self.commit(zxid)
            }
            PacketType::INFORMANDACTIVATE if self.observer => {
                self.note_activation(zxid, data.as_ref())?;
                self.follow_record(PacketType::INFORM, zxid, data.as_ref().map(|data| &data[8..]))
            }
            PacketType::PING => {
                let moved = decode_moved(data.as_deref().unwrap_or_default())
                    .map_err(|error| AbandonReason::protocol(format!("PING: {error}")))?;
                for session in moved {
                    self.act(LearnerAction::SessionMoved { session });
                }
                let mut reply = QuorumPacket::new(PacketType::PING, zxid);
                reply.authinfo = packet.authinfo;
                if self.pings.len() >= PINGS_MAX {
                    self.pings.pop_front();
                }
                self.pings.push_back(reply);
                self.act(LearnerAction::TouchesWanted);
                Ok(())
            }
            PacketType::SYNC if self.leaders_capabilities.is_ours() && zxid != Zxid::ZERO => {
                self.act(LearnerAction::HandoverConfirmed);
                Ok(())
            }
            PacketType::SYNC => {
                if let Some(rest) = self.syncs.checked_sub(1) {
                    self.syncs = rest;
                    self.act(LearnerAction::SyncDone);
                }
                Ok(())
            }
            PacketType::KEEPERWRITES => {
                self.offers_keeper_writes = zxid != Zxid::ZERO;
                Ok(())
            }
            PacketType::TERMS => self.accept_terms(data.as_deref().unwrap_or_default()),
            PacketType::DISKROOM => {
                self.is_quorum_full = zxid == Zxid::ZERO;
                Ok(())
            }
            PacketType::REVALIDATE => self.handle_revalidated(data.as_deref().unwrap_or_default()),
            PacketType::CANVASS if self.supports_transfer() => {
                let preferred = data.and_then(|data| Some(ServerId(i64::from_be_bytes(*data.first_chunk()?))));
                self.act(LearnerAction::Canvassed { preferred });
                Ok(())
            }
            PacketType::SUCCESSOR if self.supports_transfer() => {
                let motive = Motive::decode(data.as_deref().unwrap_or_default());
                self.act(LearnerAction::Successor(ServerId(zxid.0), motive));
                Ok(())
            }
            PacketType::EVICT if self.supports_end_session() => {
                self.act(LearnerAction::Evict(SessionId(zxid.0)));
                Ok(())
            }
            PacketType::SNAP
            | PacketType::DIFF
            | PacketType::TRUNC
            | PacketType::NEWLEADER
            | PacketType::LEADERINFO => {
                Err(AbandonReason::protocol(format!("unexpected packet {kind:?} while following")))
            }
            // Ignore other packet types. Apache's learner also keeps following, and only logs a warning.
            _ => Ok(()),
        }
    }

    /// Checks that a proposal directly follows the last appended record. A gap means that records were lost, so the
    /// learner reconnects to get them (ZOOKEEPER-1208, ZOOKEEPER-4925).
    fn check_follows(&self, zxid: Zxid) -> Result<(), AbandonReason> {
        if zxid.epoch() != self.epoch {
            Err(AbandonReason::protocol(format!("proposal {zxid} is not in the leader's epoch {:#x}", self.epoch.0)))
        } else if follows(self.appended, zxid) {
            Ok(())
        } else {
            Err(AbandonReason::protocol(format!("proposal {zxid} does not follow {}", self.appended)))
        }
    }

    pub(super) fn append(&mut self, zxid: Zxid, record: &[u8]) {
        self.appended = zxid;
        self.pending.push_back(zxid);
        if !self.observer {
            self.unacknowledged.push_back(zxid);
        }
        self.note_configuration(zxid, record);
        self.received.push(zxid, record);
    }

    pub(super) fn commit_pending(&mut self, zxid: Zxid) {
        let next = self.pending.pop_front();
        assert!(next == Some(zxid), "{zxid} is committed while the next is {next:?}");
        self.committed = Some(zxid);
        self.activate_committed(zxid);
    }

    /// Handles COMMIT, which must name the oldest uncommitted proposal, unless it is a duplicate. Apache's follower
    /// exits if a COMMIT names another proposal.
    fn commit(&mut self, zxid: Zxid) -> Result<(), AbandonReason> {
        match self.pending.front() {
            Some(next) if *next == zxid => {
                self.commit_pending(zxid);
                Ok(())
            }
            // Duplicate COMMIT: the record is already applied.
            next if next.is_none_or(|next| zxid < *next) && zxid <= self.appended => Ok(()),
            next => Err(AbandonReason::wrong_commit(zxid, next.copied())),
        }
    }

    fn accept(&mut self, zxid: Zxid, data: Option<&[u8]>) -> Result<(), AbandonReason> {
        let record = record_of(zxid, data)?;
        self.check_follows(zxid)?;
        self.append(zxid, record);
        Ok(())
    }

    /// Sends one ACK per durable proposal, because Apache's leader counts ACKs per proposal.
    pub(super) fn acknowledge(&mut self) {
        let durable = self.durable;
        while let Some(first) = self.unacknowledged.pop_front_if(|zxid| *zxid <= durable) {
            let mut last = first;
            while let Some(next) = self.unacknowledged.pop_front_if(|zxid| *zxid <= durable && zxid.0 == last.0 + 1) {
                last = next;
            }
            self.act(LearnerAction::SendRun(Run::Bare { kind: PacketType::ACK, first, last }));
        }
    }

    /// Forwards a client request to the leader. Each `sync` request is answered with a [`LearnerAction::SyncDone`], in
    /// request order. Does nothing once the learner has abandoned the leader.
    ///
    /// # Panics
    /// If synchronization is not complete. No clients are served before that.
    pub fn request(&mut self, session: SessionId, cxid: i32, op: OpCode, body: &[u8], identities: Identities) {
        if !self.can_send() {
            return;
        }
        if op == OpCode::SYNC {
            self.syncs += 1;
        }
        let data = ForwardedRequest::encode(session, cxid, op, body);
        let authinfo = Some(identities);
        self.send(QuorumPacket { kind: PacketType::REQUEST, zxid: Zxid(-1), data: Some(data), authinfo });
    }

    fn handle_revalidated(&mut self, data: &[u8]) -> Result<(), AbandonReason> {
        let (session, valid) =
            decode_revalidated(data).map_err(|error| AbandonReason::protocol(format!("REVALIDATE: {error}")))?;
        if session == SessionId::NONE {
            self.lease.answered(self.last_received, valid);
        } else {
            self.act(LearnerAction::Revalidated { session, valid });
        }
        Ok(())
    }

    /// Whether this server may advertise ClickHouse Keeper's writes, as its leader has decided.
    pub const fn offers_keeper_writes(&self) -> bool {
        self.offers_keeper_writes
    }

    /// Whether this server and its leader both know ClickHouse Keeper's writes.
    pub const fn can_forward_keeper_writes(&self) -> bool {
        self.options.has_keeper_writes && self.leader_has(Capabilities::KEEPER_WRITES)
    }

    /// Whether the leader answers [`Learner::report_handover_saved`]. Apache's leader does not. A learner that is still
    /// synchronizing cannot ask.
    pub fn supports_handover_ack(&self) -> bool {
        self.leaders_capabilities.is_ours() && self.phase == LearnerPhase::Following
    }

    /// Asks a leader that hands over whether a quorum has saved the configuration with this `version`. The caller must
    /// hold the packet back until it has saved that configuration. The answer is [`LearnerAction::HandoverConfirmed`].
    pub fn report_handover_saved(&mut self, version: i64) {
        if self.can_send() {
            self.send(QuorumPacket::new(PacketType::SYNC, Zxid(version)));
        }
    }

    /// Whether the leader can transfer its leadership, and logs the moves of sessions. Apache's leader does neither.
    pub const fn supports_transfer(&self) -> bool {
        self.leaders_capabilities.is_ours()
    }

    /// Tells the leader of the room on this server's volume, if that has changed. Call this only while serving.
    pub fn report_room(&mut self, room: DiskRoom) {
        if self.disk_room != room && self.supports_transfer() && self.can_send() {
            self.disk_room = room;
            self.send(room.packet());
        }
    }

    /// Whether the leader has said that no quorum has disk space for more writes.
    pub const fn is_quorum_full(&self) -> bool {
        self.is_quorum_full
    }

    /// Answers [`LearnerAction::Canvassed`].
    pub fn answer_canvass(&mut self, is_willing: bool) {
        if self.can_send() {
            self.send(QuorumPacket::new(PacketType::CANVASS, Zxid(is_willing.into())));
        }
    }

    /// Asks the leader to transfer its leadership to this server.
    pub fn claim_leadership(&mut self) {
        if self.can_send() {
            self.send(QuorumPacket::new(PacketType::CLAIM, Zxid::ZERO));
        }
    }

    /// Whether the leader knows [`Learner::end_session`].
    pub const fn supports_end_session(&self) -> bool {
        self.leader_has(Capabilities::END_SESSION)
    }

    /// Passes an operator's request to end a session on to the leader.
    pub fn end_session(&mut self, session: SessionId) {
        if self.can_send() {
            self.send(QuorumPacket::new(PacketType::ENDSESSION, Zxid(session.0)));
        }
    }

    /// Answers [`LearnerAction::Evict`].
    pub fn confirm_eviction(&mut self, session: SessionId) {
        if self.can_send() {
            self.send(QuorumPacket::new(PacketType::EVICT, Zxid(session.0)));
        }
    }

    /// Asks the leader whether a reconnecting client's session is valid. The answer is [`LearnerAction::Revalidated`].
    /// Pass `password` if the leader has to check it.
    ///
    /// # Panics
    /// If synchronization is not complete. [`Learner::request`] panics in the same case.
    pub fn revalidate(&mut self, session: SessionId, timeout_ms: i32, password: Option<&Password>) {
        if self.can_send() {
            let data = match password {
                None => revalidate_to_bytes(session, timeout_ms),
                Some(password) => revalidate_with_password(session, timeout_ms, password),
            };
            self.send(QuorumPacket::with_data(PacketType::REVALIDATE, Zxid(-1), data));
        }
    }

    /// Answers [`LearnerAction::TouchesWanted`]. `sessions` lists the sessions whose clients were active, with their
    /// timeouts in milliseconds.
    pub fn touches(&mut self, sessions: &[(SessionId, i32)]) {
        if let Some(mut reply) = self.pings.pop_front().filter(|_| self.phase == LearnerPhase::Following) {
            reply.data = Some(touches_to_bytes(sessions));
            self.send(reply);
        }
    }

    fn can_send(&self) -> bool {
        assert!(
            matches!(self.phase, LearnerPhase::Following | LearnerPhase::Dead),
            "a request was forwarded before synchronization finished ({:?})",
            self.phase
        );
        self.phase == LearnerPhase::Following
    }
}
