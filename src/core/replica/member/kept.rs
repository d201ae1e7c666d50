//! The client connections that a member keeps between two leaders. See "Kept connections" in the protocol guide.
//!
//! The tree stays at the version that the clients see, until the next leader decides about the rest of the log. The member
//! then applies records as if it served, but leaves their responses and watch events in the open batch. The batch is
//! published once that leader has committed them all, and dropped with the connections otherwise.

use std::sync::Arc;

use bytes::Bytes;

use super::forwarding::Forwarding;
use super::options::MemberOptions;
use crate::ids::{Epoch, SessionId, Zxid};
use crate::pipeline::{DigestMismatch, FollowError};
use crate::replica::batch::ReplyKind;
use crate::replica::common::{ClientRequest, Common, SavedWrite, SubmitOptions, clients};
use crate::replica::message::CloseReason;

/// The unanswered requests of the kept connections. The shards limit their number and size.
pub(crate) struct Kept {
    /// The epoch in which the member last served.
    epoch: Epoch,
    /// The records that the log and the history have, but not the tree.
    undecided: Vec<(Zxid, Bytes)>,
    /// The requests that the old leader may have received.
    forwarded: Forwarding,
    /// The writes that have arrived since.
    unsent: Vec<SavedWrite>,
}

impl Kept {
    /// Keeps all connections but those whose handshake or upgrade waits for the old leader.
    pub(super) fn begin(
        common: &mut Common,
        epoch: Epoch,
        undecided: Vec<(Zxid, Bytes)>,
        mut forwarded: Forwarding,
    ) -> Self {
        forwarded.abort_handshakes(common);
        Self { epoch, undecided, forwarded, unsent: Vec::new() }
    }

    /// Applies the undecided records up to `through`, and forgets the others.
    pub(super) fn decide(&mut self, common: &mut Common, through: Zxid) {
        for (zxid, record) in std::mem::take(&mut self.undecided).into_iter().take_while(|(zxid, _)| *zxid <= through) {
            // A digest that differs here also differs after the next leader's first record, which handles it.
            if let Err(error) = self.apply(common, &record) {
                panic!("transaction {zxid} was logged by this server and cannot be applied: {error}");
            }
        }
    }

    /// Whether the initial history of `epoch` decides every forwarded write. Otherwise a `sync` must do so.
    pub(super) fn is_decided_by(&self, epoch: Epoch) -> bool {
        epoch > self.epoch
    }

    /// Whether this session has requests that a record may still answer.
    pub(super) fn has_pending_requests(&self, session: SessionId) -> bool {
        self.forwarded.has_pending_requests(session)
    }

    pub(super) fn handle_request(&mut self, common: &mut Common, bodies: &Arc<Vec<u8>>, request: ClientRequest) {
        match request {
            ClientRequest::Connect(connect) => common.disconnect(connect.connection, CloseReason::NoLeader),
            ClientRequest::Write(write) => self.unsent.push((bodies.clone(), write)),
        }
    }

    /// Applies a record, and queues its response and watch events.
    pub(super) fn apply(&mut self, common: &mut Common, record: &[u8]) -> Result<Option<DigestMismatch>, FollowError> {
        self.forwarded.prepare_catch_up(common, record);
        Ok(self.forwarded.apply(common, record)?.mismatch())
    }

    /// Submits the open batch, once the member has the new leader's history. Returns the writes that this history
    /// lacks, each connection's in order. No leader can commit them any more, so the new role must handle them again.
    pub(super) fn end(self, common: &mut Common, options: &MemberOptions) -> Vec<SavedWrite> {
        assert!(self.undecided.is_empty(), "a member serves without the end of its log");
        self.forwarded.moved().for_each(|session| clients::release(common, session));
        let now = common.now().instant;
        common.pipeline_mut().sessions_mut().report_abandoned(now, options.zab().hold());
        let mut writes: Vec<_> = self.forwarded.into_writes().chain(self.unsent).collect();
        writes.retain(|(_, write)| {
            let pipeline = common.pipeline();
            let owner = pipeline.local_owner(write.session).or_else(|| pipeline.local_sessions().owner(write.session));
            let is_owner = owner == Some(write.connection.owner());
            if !is_owner {
                common.reply(write.connection, ReplyKind::Close(CloseReason::SessionLost));
            }
            is_owner
        });
        // `/zookeeper/config` can change without a record.
        common.open_mut().note_applied();
        common.submit_batch(SubmitOptions::default());
        writes
    }
}
