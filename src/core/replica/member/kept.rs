//! The client connections that a member keeps between two leaders. See "Kept connections" in the protocol guide.
//!
//! Meanwhile, the member applies records as if it served, but leaves their responses and watch events in the open
//! batch. Some of these records are uncommitted. The batch is published once a new leader has committed them all, and
//! dropped with the connections otherwise.

use std::sync::Arc;

use super::forwarding::Forwarding;
use super::options::MemberOptions;
use crate::ids::{Epoch, SessionId};
use crate::pipeline::{DigestMismatch, FollowError};
use crate::replica::batch::ReplyKind;
use crate::replica::common::{ClientRequest, Common, SavedWrite, SubmitOptions, clients};
use crate::time::Instant;

/// How long the clients wait for a new leader that is in sight. After that, another member is more likely to help them.
const KEEP_TICKS: u32 = 2;

/// How long they wait until one is in sight, as a multiple of `finalizeWait`.
const SEARCH_ELECTIONS: u32 = 5;

/// The unanswered requests of the kept connections. The shards limit their number and size.
pub(crate) struct Kept {
    /// The epoch in which the member last served.
    epoch: Epoch,
    since: Instant,
    /// The requests that the old leader may have received.
    forwarded: Forwarding,
    /// The writes that have arrived since.
    unsent: Vec<SavedWrite>,
}

impl Kept {
    /// Keeps all connections but those whose handshake or upgrade waits for the old leader.
    pub(super) fn begin(common: &mut Common, epoch: Epoch, mut forwarded: Forwarding) -> Self {
        forwarded.abort_handshakes(common);
        Self { epoch, since: common.now().instant, forwarded, unsent: Vec::new() }
    }

    /// When the connections close. A new leader `is_in_sight` if this member leads, or is connected to a candidate.
    pub(super) fn until(&self, is_in_sight: bool, options: &MemberOptions) -> Instant {
        let longest = options.ticks(KEEP_TICKS);
        self.since + if is_in_sight { longest } else { longest.min(options.finalize_wait() * SEARCH_ELECTIONS) }
    }

    /// Whether the initial history of `epoch` decides every forwarded write. The old leader may yet commit some.
    pub(super) fn is_decided_by(&self, epoch: Epoch) -> bool {
        epoch > self.epoch
    }

    /// Whether this session has requests that a record may still answer.
    pub(super) fn has_pending_requests(&self, session: SessionId) -> bool {
        self.forwarded.has_pending_requests(session)
    }

    pub(super) fn handle_request(&mut self, common: &mut Common, bodies: &Arc<Vec<u8>>, request: ClientRequest) {
        match request {
            ClientRequest::Connect(connect) => common.disconnect(connect.connection),
            ClientRequest::Write(write) => self.unsent.push((bodies.clone(), write)),
        }
    }

    /// Applies a record, and queues its response and watch events.
    pub(super) fn apply(&mut self, common: &mut Common, record: &[u8]) -> Result<Option<DigestMismatch>, FollowError> {
        self.forwarded.prepare_catch_up(common, record);
        Ok(self.forwarded.apply(common, record)?.0.mismatch)
    }

    /// Submits the open batch, once the member has the new leader's history. Returns the writes that this history
    /// lacks, each connection's in order. No leader can commit them any more, so the new role must handle them again.
    pub(super) fn end(self, common: &mut Common) -> Vec<SavedWrite> {
        self.forwarded.moved().for_each(|session| clients::release(common, session));
        let now = common.now().instant;
        common.pipeline_mut().sessions_mut().touch_prolonged(now);
        let mut writes: Vec<_> = self.forwarded.into_writes().chain(self.unsent).collect();
        writes.retain(|(_, write)| {
            let pipeline = common.pipeline();
            let owner = pipeline.local_owner(write.session).or_else(|| pipeline.local_sessions().owner(write.session));
            let is_owner = owner == Some(write.connection.owner());
            if !is_owner {
                common.reply(write.connection, ReplyKind::Close);
            }
            is_owner
        });
        // `/zookeeper/config` can change without a record.
        common.open_mut().note_applied();
        common.submit_batch(SubmitOptions::default());
        writes
    }
}
