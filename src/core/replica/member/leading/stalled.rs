//! Queues for the requests that wait for log space or for a transfer, one queue per *origin*. An origin is either one
//! learner's link, or all shards of this server together.
//!
//! Requests of one origin keep their order, because clients and Apache's learners (`CommitProcessor`) expect responses
//! in request order. Requests of different origins may overtake each other. So if one learner's request waits for disk
//! space, it does not block other learners or the leader's own clients.
//!
//! When a session moves to another origin, its new requests could overtake its old ones. To prevent this reordering,
//! the leader marks the old requests ([`StalledQueues::moved`]). It rejects them when they leave the queue.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::learner_request::LearnerRequest;
use crate::ids::SessionId;
use crate::replica::common::ClientRequest;
use crate::replica::event::LinkId;
use crate::session::Owner;
use crate::wire::header::Xid;

/// Maximum bytes of forwarded requests that may wait for log space. A learner that exceeds this limit is disconnected,
/// and its clients retry. Requests of local clients need no limit here, because the shards limit them.
const FORWARDED_BYTES_MAX: usize = 64 << 20;

/// A request that waits for log space.
pub(super) enum Stalled {
    /// A local client's request, and the buffer that contains its body. All requests in one batch from a shard share
    /// that buffer.
    Local(Arc<Vec<u8>>, ClientRequest),
    /// A client's request that a learner has forwarded.
    Forwarded(LinkId, LearnerRequest),
}

/// The source of a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Origin {
    Shards,
    Learner(LinkId),
}

impl Stalled {
    const fn origin(&self) -> Origin {
        match self {
            Self::Local(..) => Origin::Shards,
            Self::Forwarded(link, _) => Origin::Learner(*link),
        }
    }

    /// The number of bytes that this request counts towards `FORWARDED_BYTES_MAX`.
    fn forwarded_len(&self) -> usize {
        match self {
            Self::Local(..) => 0,
            Self::Forwarded(_, request) => request.len(),
        }
    }
}

/// All waiting requests, in arrival order.
#[derive(Default)]
pub(super) struct StalledQueues {
    items: VecDeque<Stalled>,
    forwarded_bytes: usize,
    /// Number of waiting requests per origin. Has no zero entries.
    origins: BTreeMap<Origin, usize>,
}

impl StalledQueues {
    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Whether requests from `origin` are already waiting. If so, its new requests must wait too, to keep their order.
    pub(super) fn has_origin(&self, origin: Origin) -> bool {
        self.origins.contains_key(&origin)
    }

    pub(super) fn push(&mut self, stalled: Stalled) {
        self.forwarded_bytes += stalled.forwarded_len();
        *self.origins.entry(stalled.origin()).or_default() += 1;
        self.items.push_back(stalled);
    }

    /// Whether the total size of the waiting forwarded requests exceeds `FORWARDED_BYTES_MAX`.
    pub(super) fn is_over_limit(&self) -> bool {
        self.forwarded_bytes > FORWARDED_BYTES_MAX
    }

    /// Removes the oldest request if `is_ready` accepts it.
    pub(super) fn pop_if(&mut self, is_ready: impl FnOnce(&Stalled) -> bool) -> Option<Stalled> {
        let stalled = self.items.pop_front_if(|stalled| is_ready(stalled))?;
        self.uncount(&stalled);
        Some(stalled)
    }

    fn uncount(&mut self, stalled: &Stalled) {
        self.forwarded_bytes -= stalled.forwarded_len();
        let origin = stalled.origin();
        let count = self.origins.get_mut(&origin).expect("every stalled request is counted");
        *count -= 1;
        if *count == 0 {
            self.origins.remove(&origin);
        }
    }

    /// The sessions whose moves to this learner are not logged yet.
    pub(super) fn moves_to(&self, link: LinkId) -> impl Iterator<Item = SessionId> {
        self.items.iter().filter_map(move |stalled| match stalled {
            Stalled::Forwarded(own, learner) if *own == link && learner.as_request().xid == Xid::MOVE => {
                Some(learner.as_request().session)
            }
            _ => None,
        })
    }

    /// Drops the requests of a disconnected learner.
    pub(super) fn forget_link(&mut self, link: LinkId) {
        let origin = Origin::Learner(link);
        if !self.has_origin(origin) {
            return;
        }
        for stalled in std::mem::take(&mut self.items) {
            if stalled.origin() == origin {
                self.uncount(&stalled);
            } else {
                self.items.push_back(stalled);
            }
        }
    }

    /// Call this when `session` has moved to `owner`. Marks the session's queued requests that came from a different
    /// owner. The marked requests will fail, even if the session moves back before they are processed.
    pub(super) fn moved(&mut self, session: SessionId, owner: Owner) {
        for stalled in &mut self.items {
            if let Stalled::Forwarded(_, request) = stalled
                && request.as_request().session == session
            {
                request.note_session_owner(owner);
            }
        }
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.items.len()
    }
}
