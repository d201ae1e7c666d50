//! The learner's handshake with its leader, from FOLLOWERINFO to ACKEPOCH (Apache's `Learner.registerWithLeader`).

use bytes::Bytes;

use super::{AbandonReason, Learner, LearnerAction, LearnerPhase};
use crate::ids::{Epoch, Zxid};
use crate::lineage::{Lineage, Relation};
use crate::time::Instant;
use crate::wire::jute::Reader;
use crate::wire::quorum::{LeaderInfo, LearnerInfo, PROTOCOL_VERSION, PacketType, QuorumPacket, StateSummary};
use crate::wire::timing::Timing;
use crate::wire::trust::Trust;
use crate::zab::{EPOCH_MAX, Options};

/// An impossible zxid. A learner reports it as its last zxid to make any leader send a snapshot. Zero would not work: a
/// leader without any transactions is at zero itself, and would send a DIFF.
const FORCE_SNAPSHOT: Zxid = Zxid(-1);

impl Learner {
    /// Whether the leader lets this server wait, because no voter lists it.
    pub const fn is_unlisted(&self) -> bool {
        self.is_unlisted
    }

    /// Call this when the connection to the leader is established (and authenticated).
    pub fn connected(&mut self, now: Instant) {
        if self.phase != LearnerPhase::Dialling {
            return;
        }
        self.last_received = now;
        self.phase = LearnerPhase::AwaitLeaderInfo;
        let kind = if self.observer { PacketType::OBSERVERINFO } else { PacketType::FOLLOWERINFO };
        let info = LearnerInfo {
            server: Some(self.options.my_id),
            protocol: PROTOCOL_VERSION,
            config_version: self.options.configurations.committed().version,
            capabilities: self.options.capabilities(),
            trust: self.options.trust,
            summary: Some(self.position()),
            timing: Some(Timing {
                tick: self.options.settings.ticks(1),
                earlier_hold: self.options.earlier_hold.since(now),
            }),
        };
        self.send(QuorumPacket::with_data(kind, Zxid::new(self.accepted, 0), info.to_bytes()));
    }

    /// Handles LEADERINFO. The learner saves a new epoch before acknowledging it, and rejects an older epoch.
    ///
    /// If the learner has accepted exactly this epoch before, it may have promised the epoch to a different leader. In
    /// that case it still sends ACKEPOCH, but asks this leader not to count it towards the quorum.
    pub(super) fn leader_info(&mut self, packet: &QuorumPacket) -> Result<(), AbandonReason> {
        if packet.kind == PacketType::UNLISTED {
            if !std::mem::replace(&mut self.is_unlisted, true) {
                self.act(LearnerAction::Unlisted);
            }
            return Ok(());
        }
        self.is_unlisted = false;
        if packet.kind != PacketType::LEADERINFO {
            let why = match packet.kind {
                PacketType::NEWLEADER => {
                    "the leader speaks the protocol before ZAB 1.0; upgrade it to 3.4 or later".into()
                }
                kind => format!("received {kind:?} instead of LEADERINFO"),
            };
            return Err(AbandonReason::protocol(why));
        }
        let info = packet.body().and_then(|data| LeaderInfo::decode(data));
        let info = info.map_err(|error| AbandonReason::protocol(format!("LEADERINFO: {error}")))?;
        self.leaders_capabilities = info.capabilities;
        if info.protocol < PROTOCOL_VERSION {
            return Err(AbandonReason::protocol(format!("the leader speaks protocol {:#x}", info.protocol)));
        }
        let epoch = packet.zxid.max(Zxid::ZERO).epoch();
        self.epoch = epoch;
        self.compare_histories(&info)?;
        if packet.zxid < Zxid::ZERO || epoch < self.accepted {
            let why = format!("the leader's epoch {:#x} is below the accepted {:#x}", epoch.0, self.accepted.0);
            return Err(AbandonReason::protocol(why));
        }
        if epoch > EPOCH_MAX {
            // Accepting an epoch cannot be undone, and this one would leave no higher epoch for a later leader.
            return Err(AbandonReason::protocol(format!(
                "the leader's epoch {:#x} exceeds the maximum {:#x}",
                epoch.0, EPOCH_MAX.0
            )));
        }
        self.check_epoch_jump(epoch)?;
        if epoch > self.accepted {
            self.phase = LearnerPhase::SavingAccepted;
            self.act(LearnerAction::SaveEpochs { accepted: Some(epoch), current: None });
        } else {
            self.acknowledge_epoch(None);
        }
        Ok(())
    }

    /// Rejects an epoch that is far beyond the last known epoch. Otherwise a peer posing as the leader could use up all
    /// epochs by sending a huge one, because epochs never decrease. A server that has never accepted an epoch skips the
    /// check, because it may join any ensemble.
    fn check_epoch_jump(&self, epoch: Epoch) -> Result<(), AbandonReason> {
        let known = self.accepted.max(self.options.reported_epoch);
        if self.accepted == Epoch(0) || epoch.is_in_reach_of(known) {
            return Ok(());
        }
        Err(AbandonReason::protocol(format!(
            "the leader's epoch {:#x} is far beyond the last known epoch {:#x}: does it belong to another ensemble?",
            epoch.0, known.0
        )))
    }

    const fn position(&self) -> StateSummary {
        StateSummary { current: self.current, last: self.last_logged }
    }

    /// Applies the rule for histories, and fails if this server must not follow the leader.
    fn compare_histories(&mut self, info: &LeaderInfo) -> Result<(), AbandonReason> {
        // An Apache leader tells how far its history reaches only later, in TRUNC or SNAP.
        let mut leaders = Lineage::unknown(Zxid::new(self.epoch, Zxid::COUNTER_MAX));
        if !self.has_apache_leader() {
            let is_valid = |sent: &Lineage| sent.end().is_some_and(|end| end.epoch() == self.epoch);
            let sent = Lineage::decode(&mut Reader::new(&info.lineage)).filter(is_valid);
            leaders = sent.ok_or_else(|| AbandonReason::protocol("LEADERINFO has an invalid lineage".to_owned()))?;
            let StateSummary { current, last } = leaders.leaders_position();
            self.options.trust = self.options.trust.after_seeing(current, last, self.accepted);
            self.leaders_lineage = leaders.clone();
        }
        let relation = self.options.lineage.compare(self.position(), self.options.committed, &leaders);
        // Only proof ends a divergence. A leader that has merely overtaken this server's zxids gives none.
        if relation == Relation::Diverged || self.options.trust == Trust::Diverged && relation != Relation::Shared {
            return Err(self.decline());
        }
        if relation == Relation::Unlisted && !self.is_leader_established() && !self.options.follows_unlisted {
            return Err(AbandonReason::protocol("the candidate's data may be from another ensemble".to_owned()));
        }
        self.relation = Some(relation);
        Ok(())
    }

    /// Notes that the leader lacks a committed record.
    pub(super) fn decline(&mut self) -> AbandonReason {
        self.relation = Some(Relation::Diverged);
        AbandonReason::protocol("the leader's history does not contain this member's".to_owned())
    }

    /// Saves a lineage that is right at every step of the synchronization, which a crash may interrupt. Unless the history is
    /// shared, the ids are unknown until the leader's history is complete.
    ///
    /// Returns whether a save is pending. It may fail, so the log must not change before it is complete.
    pub(super) fn prepare_lineage(&mut self) -> bool {
        let is_shared = self.relation == Some(Relation::Shared);
        let shared = self.options.lineage.last_shared_epoch(self.position(), &self.leaders_lineage);
        let lineage = if is_shared { self.leaders_lineage.clone() } else { Lineage::default() };
        // The caller may be saving that an empty member is recovering.
        let must_save = lineage != self.options.lineage || self.options.trust == Trust::Empty;
        if must_save {
            self.options.lineage = lineage;
            let current = (is_shared && shared < self.current).then_some(shared);
            self.current = current.unwrap_or(self.current);
            self.act(LearnerAction::SaveEpochs { accepted: None, current });
        }
        must_save
    }

    pub(super) fn accepted_is_saved(&mut self, now: Instant) {
        self.accepted = self.epoch;
        self.last_received = now;
        self.acknowledge_epoch(Some(self.current));
    }

    /// Sends ACKEPOCH with the current epoch. Sends -1 instead if this learner must not count toward the quorum that
    /// establishes the new epoch.
    fn acknowledge_epoch(&mut self, current: Option<Epoch>) {
        // With `want_snapshot`, this learner hides its last zxid. The leader then cannot tell whether the learner is
        // ahead, so it must not count the learner toward a quorum.
        let (current, last) =
            if self.options.want_snapshot { (None, FORCE_SNAPSHOT) } else { (current, self.last_logged) };
        // Apache knows no trust states. A voter supports a candidate only after it has listened. Apache decides alone
        // about a server that it is adding.
        let Options { my_id, trust, supporters, configurations, .. } = &self.options;
        let membership = configurations.committed();
        let is_safe = *trust == Trust::Complete || supporters.contains(my_id) || !membership.is_participant(*my_id);
        let counts = *trust != Trust::Diverged && (is_safe || !self.has_apache_leader());
        let counts = counts && self.leaders_lineage.leaders_position().end() >= self.options.damaged_through;
        let current = current.filter(|_| counts).map_or(-1, |epoch| i32::try_from(epoch.0).unwrap_or(-1));
        self.phase = LearnerPhase::AwaitPlan;
        let data = Bytes::copy_from_slice(&current.to_be_bytes());
        self.send(QuorumPacket::with_data(PacketType::ACKEPOCH, last, data));
    }
}
