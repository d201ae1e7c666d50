//! The learner's handshake with its leader, from FOLLOWERINFO to ACKEPOCH (Apache's `Learner.registerWithLeader`).

use bytes::Bytes;

use super::{AbandonReason, Learner, LearnerAction, LearnerPhase};
use crate::ids::{Epoch, HistoryId, Zxid};
use crate::time::Instant;
use crate::wire::capabilities::Capabilities;
use crate::wire::quorum::{LeaderInfo, LearnerInfo, PROTOCOL_VERSION, PacketType, QuorumPacket, StateSummary};
use crate::zab::EPOCH_MAX;

/// An impossible zxid. A learner reports it as its last zxid to make any leader send a snapshot. Zero would not work: a
/// leader without any transactions is at zero itself, and would send a DIFF.
const FORCE_SNAPSHOT: Zxid = Zxid(-1);

/// What the operator must do about a member whose history is beyond the leader's. A single occurrence is harmless: the
/// member may have reached a leader that is about to step down.
const ADVICE_IF_AHEAD: &str = ", and this member may have data that the leader lacks. If this repeats, stop this member now, \
    because it could win the next election and undo the leader's writes. If the ensemble was restored or reinstalled, \
    move the folder `zoo-1` out of this member's dataDir and dataLogDir, then start it again";

impl Learner {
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
            config_version: self.options.membership.version,
            capabilities: Capabilities::own(self.options.key),
            history: self.reported_history(),
            summary: Some(StateSummary { current: self.current, last: self.last_logged }),
        };
        self.send(QuorumPacket::with_data(kind, Zxid::new(self.accepted, 0), info.to_bytes()));
    }

    /// Handles LEADERINFO. The learner saves a new epoch before acknowledging it, and rejects an older epoch.
    ///
    /// If the learner has accepted exactly this epoch before, it may have promised the epoch to a different leader. In
    /// that case it still sends ACKEPOCH, but asks this leader not to count it towards the quorum.
    pub(super) fn leader_info(&mut self, packet: &QuorumPacket) -> Result<(), AbandonReason> {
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
        self.leaders_history = info.history;
        self.leaders_capabilities = info.capabilities;
        if info.protocol < PROTOCOL_VERSION {
            return Err(AbandonReason::protocol(format!("the leader speaks protocol {:#x}", info.protocol)));
        }
        if self.awaits_restore() {
            let why = "this member and the leader were not restored from the same snapshot: restore the same file on \
                       every member, or move this member's data away to take the leader's";
            return Err(AbandonReason::protocol(why.to_owned()));
        }
        let epoch = packet.zxid.epoch();
        if packet.zxid < Zxid::ZERO || epoch < self.accepted {
            let advice = if self.current >= epoch { ADVICE_IF_AHEAD } else { "" };
            let why = format!("the leader's epoch {:#x} is below the accepted {:#x}{advice}", epoch.0, self.accepted.0);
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
        self.epoch = epoch;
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

    /// Whether a restore is unfinished, in which case this server must not follow the leader. A restore is finished
    /// when the operator has restored both servers from the same snapshot file.
    ///
    /// If only this server was restored, following the leader would undo the restore. If only the leader was restored,
    /// following it would overwrite this server's data without the operator's consent.
    pub fn awaits_restore(&self) -> bool {
        let (own, leaders) = (self.options.history, self.leaders_history);
        own != leaders && self.options.is_newly_restored || leaders.is_restored() && own.contradicts(leaders)
    }

    /// The history id to report to the leader. A server without data reports none.
    fn reported_history(&self) -> HistoryId {
        if self.last_logged > Zxid::ZERO { self.options.history } else { HistoryId::UNKNOWN }
    }

    /// Whether this server's data and the leader's data may belong to different histories. Zxids from different
    /// histories cannot be compared.
    ///
    /// Normally it is enough to compare the history ids, but there are two special cases.
    ///
    /// First, records of epoch 0 were written by a standalone server, and two standalone servers use the same zxids for
    /// different records. So such data counts as part of the leader's history only if both history ids are known and
    /// equal. Otherwise the data is *foreign*: it belongs to another history.
    ///
    /// Second, data from Apache or from earlier releases has no history id. The leader's id can still prove that such
    /// data is foreign, because an id shows how its history began. A history that began with an empty tree or with a
    /// restore has had an id from the start. Data without an id cannot belong to such a history.
    pub fn is_of_another_history(&self) -> bool {
        let is_alone = self.current == Epoch(0) && self.last_logged > Zxid::ZERO;
        let (own, leaders) = (self.reported_history(), self.leaders_history);
        own.contradicts(leaders)
            || self.has_younger_leader()
            || leaders.is_restored() && own != leaders && self.last_logged > Zxid::ZERO
            || is_alone && (own != leaders || own == HistoryId::UNKNOWN)
    }

    /// Whether this server has data from before the leader's history began. This happens if the leader started over
    /// with an empty tree, while this server kept its older history.
    pub fn has_younger_leader(&self) -> bool {
        self.last_logged > Zxid::ZERO && self.leaders_history.is_younger_than(self.options.history)
    }

    /// Whether a TRUNC to `zxid` suggests that the leader has lost its data. Normally this server detects such a loss
    /// by comparing its history id with the leader's. This check is a fallback, and applies only if one of the two ids
    /// is unknown.
    ///
    /// It is normal for a leader to truncate the last records of an earlier epoch. A truncation is suspect only if it
    /// removes all records, or records of the leader's own epoch.
    pub fn is_suspect_rollback(&self, zxid: Zxid) -> bool {
        let lacks_id = self.reported_history() == HistoryId::UNKNOWN || self.leaders_history == HistoryId::UNKNOWN;
        lacks_id && zxid < self.last_logged && (zxid == Zxid::ZERO || self.epoch <= self.last_logged.epoch())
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
        let current =
            current.filter(|_| self.options.counts_in_quorum).map_or(-1, |epoch| i32::try_from(epoch.0).unwrap_or(-1));
        self.phase = LearnerPhase::AwaitPlan;
        let data = Bytes::copy_from_slice(&current.to_be_bytes());
        self.send(QuorumPacket::with_data(PacketType::ACKEPOCH, last, data));
    }
}
