//! How a learner handles proposed configurations and activates them. The configuration that comes with NEWLEADER is
//! handled in `sync.rs`. For Apache's equivalent, see `Learner.syncWithLeader`, `Follower.processPacket` and
//! `Observer.processPacket`.

use bytes::Bytes;

use super::{AbandonReason, Learner, LearnerAction};
use crate::ids::{ServerId, Zxid};
use crate::wire::jute::Reader;
use crate::wire::op::OpCode;
use crate::wire::txn::{Txn, TxnHeader, TxnRecord};

impl Learner {
    /// Remembers which server a reconfiguration designates as the leader. That server's id is the first field in the
    /// data of COMMITANDACTIVATE and INFORMANDACTIVATE.
    pub(super) fn note_activation(&mut self, zxid: Zxid, data: Option<&Bytes>) -> Result<(), AbandonReason> {
        let leader = data.and_then(|data| Reader::new(data).i64().ok()).map(ServerId);
        let leader = leader
            .ok_or_else(|| AbandonReason::protocol("a configuration is activated without a leader".to_owned()))?;
        if self.activations.back().is_none_or(|(last, _)| *last < zxid) {
            self.activations.push_back((zxid, leader));
        }
        Ok(())
    }

    /// If the record is a reconfiguration, asks the learner's caller to save the proposed configuration. Call this
    /// function before appending the record to the log, so that the configuration is saved before the record.
    pub(super) fn note_configuration(&mut self, zxid: Zxid, record: &[u8]) {
        if let Some(text) = configuration_of(record) {
            self.proposed_configurations.push_back((zxid, text.clone()));
            self.act(LearnerAction::ConfigurationSeen { text, is_awaited: false });
        }
    }

    /// Activates the configuration of a committed reconfiguration, if the leader asked for that with COMMITANDACTIVATE
    /// or INFORMANDACTIVATE. During synchronization, the leader replays old reconfigurations with a plain COMMIT
    /// instead. Those need no activation, because NEWLEADER carries the current configuration.
    pub(super) fn activate_committed(&mut self, zxid: Zxid) {
        let text = self.proposed_configurations.pop_front_if(|(proposed, _)| *proposed <= zxid);
        while self.activations.pop_front_if(|(activated, _)| *activated < zxid).is_some() {}
        let activation = self.activations.pop_front_if(|(activated, _)| *activated == zxid);
        if let (Some((_, text)), Some((_, leader))) = (text, activation) {
            self.act(LearnerAction::ConfigurationActivated { text, designated: Some(leader) });
        }
    }
}

/// The text of the configuration that a record proposes, if it is a reconfiguration.
pub(super) fn configuration_of(record: &[u8]) -> Option<Bytes> {
    let header = TxnHeader::decode(&mut Reader::new(record)).ok()?;
    if header.op != OpCode::RECONFIG {
        return None;
    }
    match TxnRecord::decode(record).ok()?.txn {
        Txn::SetData { data: Some(data), .. } => Some(Bytes::copy_from_slice(data)),
        _ => None,
    }
}
