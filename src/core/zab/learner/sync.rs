//! Synchronizes a learner with its leader. The steps, from ACKEPOCH to UPTODATE, have the same order as in
//! `Learner.syncWithLeader` of Apache 3.9.5.
//!
//! Before NEWLEADER, the learner logs committed records as they arrive, whereas Apache buffers them first. The learner
//! does not log an uncommitted proposal until either its commit or UPTODATE arrives. At NEWLEADER, the learner waits
//! until the log is durable, saves currentEpoch, and then sends the ACK.
//!
//! Between NEWLEADER and UPTODATE, the learner logs each write as soon as it is committed, and delays only the ACKs. It
//! must not buffer these writes, because there is no limit on their number. Clients keep writing while a snapshot is
//! transferred and installed, and all of those writes can arrive in this phase. With buffering, a server that needs a
//! snapshot could run out of memory whenever it tries to rejoin under load.

use bytes::Bytes;

use super::reconfig::configuration_of;
use super::{AbandonReason, Learner, LearnerAction, LearnerPhase};
use crate::ids::Zxid;
use crate::lineage::Relation;
use crate::quorum::Membership;
use crate::time::Instant;
use crate::wire::quorum::{PacketType, QuorumPacket, SnapFormat};
use crate::wire::trust::Trust;
use crate::wire::txn::TxnRecord;
use crate::zab::{INSTALLING, follows};

impl Learner {
    /// Handles the packet that starts synchronization: DIFF, TRUNC or SNAP.
    pub(super) fn sync_plan(&mut self, packet: &QuorumPacket) -> Result<(), AbandonReason> {
        let zxid = packet.zxid;
        // Reject a zxid from an epoch after the leader's. A server that adopted it would win every later election.
        if zxid < Zxid::ZERO || zxid.epoch() > self.epoch {
            return Err(AbandonReason::protocol(format!("{:?} of {zxid} in epoch {:#x}", packet.kind, self.epoch.0)));
        }
        let is_proven = self.relation == Some(Relation::Shared);
        let own = self.options.lineage.known_committed(self.last_logged, self.options.committed);
        match packet.kind {
            // The start of an epoch is no record, so a history that ends before it may still lack nothing.
            PacketType::SNAP | PacketType::TRUNC if !is_proven && zxid < own && own.counter() > 0 => {
                Err(self.decline())
            }
            PacketType::SNAP => {
                let format = SnapFormat::of(packet)
                    .ok_or_else(|| AbandonReason::protocol("SNAP in an unknown format".to_owned()))?;
                self.phase = LearnerPhase::ReceivingSnapshot;
                self.base = zxid;
                self.send_keepalive(INSTALLING);
                self.act(LearnerAction::ReceiveSnapshot { zxid, format });
                Ok(())
            }
            // This server reported a false last zxid to force a snapshot, so a DIFF would not match its real log.
            PacketType::DIFF | PacketType::TRUNC if self.options.want_snapshot => {
                Err(AbandonReason::protocol(format!("received {:?} after requesting a snapshot", packet.kind)))
            }
            PacketType::DIFF | PacketType::TRUNC
                if self.options.has_wrong_tree || self.relation.is_some_and(Relation::needs_snapshot) =>
            {
                Err(AbandonReason::gap(format!("received {:?}, but this server's data is unverified", packet.kind)))
            }
            // Within an epoch, Apache's leader ordinarily truncates what it has not applied yet. But one that has lost its
            // data uses the same epoch again, and looks the same. A snapshot keeps the old files.
            PacketType::TRUNC if !is_proven && (zxid == Zxid::ZERO || self.last_logged.epoch() == self.epoch) => {
                Err(AbandonReason::gap(format!("received TRUNC to {zxid} from a leader whose history has no ids")))
            }
            PacketType::DIFF => {
                self.phase =
                    if self.prepare_lineage() { LearnerPhase::SavingLineage } else { LearnerPhase::Synchronizing };
                self.adopt(self.last_logged);
                Ok(())
            }
            PacketType::TRUNC if zxid > self.last_logged => {
                let why = format!("TRUNC to {zxid}, while the log ends at {}", self.last_logged);
                Err(AbandonReason::gap(why))
            }
            PacketType::TRUNC => {
                self.base = zxid;
                self.rebuild(LearnerPhase::Truncating, LearnerAction::Truncate { to: zxid });
                Ok(())
            }
            kind => Err(AbandonReason::protocol(format!("received {kind:?} instead of DIFF, TRUNC or SNAP"))),
        }
    }

    /// Enters `phase`, and changes the log with `action` once the lineage is saved.
    fn rebuild(&mut self, phase: LearnerPhase, action: LearnerAction) {
        self.phase = phase;
        if self.prepare_lineage() { self.after_save = Some(action) } else { self.act(action) }
    }

    /// Accepts the local log up to `zxid` as part of the leader's history.
    fn adopt(&mut self, zxid: Zxid) {
        self.base = zxid;
        self.appended = zxid;
        self.durable = zxid;
        self.act(LearnerAction::Commit(zxid));
    }

    /// Call this once the truncation of the log is durable. `last` is the zxid of the log's last record. If the log is
    /// empty, pass the zxid that precedes the start of the log.
    ///
    /// The learner checks that the log ends at the zxid that the leader named in TRUNC. If it does not, the learner
    /// disconnects, and asks for a snapshot when it reconnects (ZOOKEEPER-1154, ZOOKEEPER-3701).
    ///
    /// TRUNC may also name the start of an epoch (counter 0). No record has such a zxid, so the learner then also
    /// accepts a log that ends earlier.
    pub fn truncated(&mut self, now: Instant, last: Zxid) {
        if self.phase != LearnerPhase::Truncating {
            return;
        }
        if last == self.base || (last < self.base && self.base.counter() == 0) {
            self.adopt(self.base);
            self.unblocked(now, LearnerPhase::Synchronizing);
        } else {
            self.abandon_with(AbandonReason::gap(format!("after truncation to {}, the log ends at {last}", self.base)));
        }
    }

    /// Tells the learner that a complete, valid snapshot has arrived.
    pub fn snapshot_received(&mut self, now: Instant) {
        if self.phase == LearnerPhase::ReceivingSnapshot {
            self.last_received = now;
            self.rebuild(LearnerPhase::Installing, LearnerAction::InstallSnapshot { zxid: self.base });
        }
    }

    /// Tells the learner that the snapshot is durably installed.
    pub fn snapshot_installed(&mut self, now: Instant, zxid: Zxid) {
        if self.phase == LearnerPhase::Installing && zxid == self.base {
            (self.appended, self.durable) = (zxid, zxid);
            self.send_keepalive(zxid);
            self.unblocked(now, LearnerPhase::Synchronizing);
        }
    }

    /// Handles one of the packets that follow DIFF, TRUNC or SNAP. The last such packet is UPTODATE.
    pub(super) fn sync_packet(&mut self, packet: QuorumPacket) -> Result<(), AbandonReason> {
        let is_before_new_leader = self.phase == LearnerPhase::Synchronizing;
        match packet.kind {
            PacketType::PROPOSAL => self.sync_proposal(packet.zxid, packet.data),
            PacketType::COMMIT => self.sync_commit(packet.zxid),
            PacketType::COMMITANDACTIVATE => {
                self.note_activation(packet.zxid, packet.data.as_ref())?;
                self.sync_commit(packet.zxid)
            }
            PacketType::INFORM => self.sync_inform(packet.zxid, packet.data),
            PacketType::INFORMANDACTIVATE => {
                self.note_activation(packet.zxid, packet.data.as_ref())?;
                self.sync_inform(packet.zxid, packet.data.map(|data| data.slice(8..)))
            }
            PacketType::NEWLEADER if is_before_new_leader => {
                if packet.zxid != Zxid::new(self.epoch, 0) {
                    let why = format!("NEWLEADER of {} in epoch {:#x}", packet.zxid, self.epoch.0);
                    return Err(AbandonReason::protocol(why));
                }
                if let Some(text) = packet.data.filter(|text| text.len() > 1) {
                    self.check_version(&text)?;
                    self.leaders_configuration = Some(text.clone()).filter(|text| !self.is_only_proposed(text));
                    self.awaits_configuration = true;
                    self.act(LearnerAction::ConfigurationSeen { text, is_awaited: true });
                }
                self.phase = LearnerPhase::SavingHistory;
                self.history_may_be_durable();
                Ok(())
            }
            PacketType::KEEPERWRITES | PacketType::DISKROOM | PacketType::TERMS => self.follow_packet(packet),
            PacketType::UPTODATE if !is_before_new_leader => {
                self.up_to_date();
                Ok(())
            }
            PacketType::NEWLEADER
            | PacketType::UPTODATE
            | PacketType::DIFF
            | PacketType::TRUNC
            | PacketType::SNAP
            | PacketType::LEADERINFO => Err(AbandonReason::protocol(format!("unexpected packet {:?}", packet.kind))),
            // Ignore other packets, including pings. Like Apache's learner, this one answers pings only after UPTODATE.
            _ => Ok(()),
        }
    }
    /// Rejects a configuration whose version is far ahead of the leader's epoch. No later leader could replace such a
    /// configuration, because versions must never decrease. A version is the zxid of a reconfiguration, so any later
    /// reconfiguration would get a lower version.
    ///
    /// A version is still accepted if its epoch exceeds the leader's epoch only slightly. Such a version occurs if the
    /// leader's data was restored to an earlier state, but its configuration files were not.
    fn check_version(&self, text: &[u8]) -> Result<(), AbandonReason> {
        let version = Zxid(version_of(text).unwrap_or(0));
        if !self.options.reconfig_enabled || version.epoch().is_in_reach_of(self.epoch) {
            return Ok(());
        }
        let epoch = self.epoch.0;
        Err(AbandonReason::protocol(format!(
            "the leader's configuration has version {version}, far beyond its epoch, {epoch:#x}"
        )))
    }

    /// Whether the configuration in NEWLEADER was proposed in this term and is still uncommitted. An Apache leader can
    /// send such a configuration to a joining learner.
    ///
    /// The learner must not activate this configuration at UPTODATE. It must wait for COMMITANDACTIVATE, which shows
    /// that a quorum of the old configuration has accepted the new one. Otherwise the learner could vote under the new
    /// configuration too soon (seed 1319 of the simulator).
    ///
    /// Returns false if the configuration's version belongs to another epoch. The leader activates such a configuration
    /// when its term starts.
    ///
    /// Usually the version is from an earlier epoch, because a previous leader proposed the configuration. It can be
    /// from a later epoch if an operator wiped the data but kept the configuration files. An Apache leader then
    /// restarts at epoch 1, while its configuration keeps the old, higher version.
    fn is_only_proposed(&self, text: &[u8]) -> bool {
        version_of(text)
            .map(Zxid)
            .is_some_and(|version| version.epoch() == self.epoch && version.counter() > 0 && version > self.appended)
    }

    /// The zxid of the last proposal received from the leader, whether or not it has been appended to the log.
    fn last_queued(&self) -> Zxid {
        self.unlogged.back().map_or(self.appended, |(zxid, _)| *zxid)
    }

    fn sync_proposal(&mut self, zxid: Zxid, data: Option<Bytes>) -> Result<(), AbandonReason> {
        let record = record_of(zxid, data)?;
        if zxid <= self.base {
            // Skip a record that this server already has. An Apache leader's snapshot can overlap the records sent
            // after it.
            return Ok(());
        }
        let last = self.last_queued();
        if zxid.epoch() > self.epoch {
            return Err(AbandonReason::protocol(format!(
                "proposal {zxid} is from a later epoch than the leader's ({:#x})",
                self.epoch.0
            )));
        }
        if !follows(last, zxid) {
            return Err(AbandonReason::gap(format!("proposal {zxid} does not follow {last}")));
        }
        self.add_waiting_bytes(record.len())?;
        self.unlogged.push_back((zxid, record));
        Ok(())
    }

    fn sync_commit(&mut self, zxid: Zxid) -> Result<(), AbandonReason> {
        if zxid <= self.base {
            return Ok(());
        }
        match self.unlogged.get(self.committed_count) {
            Some((next, _)) if *next == zxid => {
                self.committed_count += 1;
                self.log_committed();
                Ok(())
            }
            next => Err(AbandonReason::wrong_commit(zxid, next.map(|(next, _)| *next))),
        }
    }

    fn sync_inform(&mut self, zxid: Zxid, data: Option<Bytes>) -> Result<(), AbandonReason> {
        if self.unlogged.get(self.committed_count).is_none_or(|(next, _)| *next != zxid) {
            // This INFORM is not for the next queued proposal. Drop the uncommitted proposals and use the INFORM's
            // record.
            self.drop_uncommitted();
            self.sync_proposal(zxid, data)?;
        }
        self.sync_commit(zxid)
    }

    fn drop_uncommitted(&mut self) {
        for (_, record) in self.unlogged.drain(self.committed_count..) {
            self.waiting_bytes -= record.len();
        }
    }

    /// Moves committed records to the log.
    fn log_committed(&mut self) {
        let is_behind_new_leader = self.phase == LearnerPhase::AwaitUpToDate;
        while let Some((_, record)) = self.unlogged.front().filter(|_| self.committed_count > 0) {
            // Hold back a reconfiguration until UPTODATE arrives, so that configurations are activated in order.
            // NEWLEADER carried an older configuration, and that one becomes active only with UPTODATE.
            if is_behind_new_leader && configuration_of(record).is_some() {
                return;
            }
            let (zxid, record) = self.unlogged.pop_front().expect("the queue is not empty");
            self.committed_count -= 1;
            self.waiting_bytes -= record.len();
            if is_behind_new_leader {
                self.append(zxid, &record);
                self.commit_pending(zxid);
                continue;
            }
            self.appended = zxid;
            self.note_configuration(zxid, &record);
            self.received.push(zxid, &record);
            self.committed = Some(zxid);
            self.activate_committed(zxid);
        }
    }

    /// Continues the synchronization if the history is now durable, and otherwise does nothing. The order matters: the
    /// learner first makes its history durable, then saves currentEpoch, and only then acknowledges NEWLEADER.
    pub(super) fn history_may_be_durable(&mut self) {
        if self.durable < self.appended || self.awaits_configuration {
            return;
        }
        self.phase = LearnerPhase::SavingCurrent;
        // `self.current` may have come from the log, so it does not show that the epoch is saved.
        self.options.lineage = self.leaders_lineage.clone();
        self.act(LearnerAction::SaveEpochs { accepted: None, current: Some(self.epoch) });
    }

    pub(super) fn current_is_saved(&mut self, now: Instant) {
        self.current = self.epoch;
        self.send(QuorumPacket::new(PacketType::ACK, Zxid::new(self.epoch, 0)));
        self.unblocked(now, LearnerPhase::AwaitUpToDate);
    }

    /// Handles UPTODATE. The learner acknowledges that packet, and starts to log the proposals that it has held only in
    /// memory. It also acknowledges any earlier proposals that are already durable.
    ///
    /// If this server may have lost acknowledged writes, it delays the ACK of UPTODATE. It sends that ACK only after
    /// the caller has recorded that this server's history is complete again.
    fn up_to_date(&mut self) {
        self.owes_up_to_date_ack = true;
        if self.options.trust == Trust::Complete {
            self.ack_up_to_date();
        }
        if self.observer {
            self.drop_uncommitted();
        }
        self.phase = LearnerPhase::Following;
        if let Some(text) = self.leaders_configuration.take() {
            self.act(LearnerAction::ConfigurationActivated { text, designated: None });
        }
        let committed = self.committed_count;
        self.committed_count = 0;
        for (index, (zxid, record)) in std::mem::take(&mut self.unlogged).into_iter().enumerate() {
            self.waiting_bytes -= record.len();
            self.append(zxid, &record);
            if index < committed {
                self.commit_pending(zxid);
            }
        }
        self.acknowledge();
        self.act(LearnerAction::Serving { epoch: self.epoch });
    }
}

/// The version of a configuration, or `None` if the text is invalid.
fn version_of(text: &[u8]) -> Option<i64> {
    let membership = std::str::from_utf8(text).ok().and_then(|text| Membership::parse_text(text).ok());
    membership.map(|membership| membership.version)
}

/// Validates a proposal's record, whose zxid must equal the packet's. The record is fully decoded before it is logged,
/// because an invalid record in the log would prevent this server from restarting.
pub(super) fn record_of<D: AsRef<[u8]>>(zxid: Zxid, data: Option<D>) -> Result<D, AbandonReason> {
    let record = data.as_ref().map(|data| TxnRecord::decode(data.as_ref()).map(|record| record.header.zxid));
    match (data, record) {
        (Some(data), Some(Ok(own))) if own == zxid => Ok(data),
        (_, Some(Ok(own))) => Err(AbandonReason::protocol(format!("proposal {zxid} contains transaction {own}"))),
        (_, Some(Err(error))) => Err(AbandonReason::protocol(format!("proposal {zxid} has no transaction: {error}"))),
        (_, None) => Err(AbandonReason::protocol(format!("proposal {zxid} has no transaction"))),
    }
}
