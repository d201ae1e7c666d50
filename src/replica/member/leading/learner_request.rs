//! A request that a learner forwards for its client.

use crate::pipeline::Request;
use crate::session::Owner;
use crate::wire::acl::Id;
use crate::wire::header::Xid;
use crate::wire::quorum::ForwardedRequest;

/// A request of a learner's client.
#[derive(Debug)]
pub(super) struct LearnerRequest {
    pub(super) request: ForwardedRequest,
    pub(super) identities: Vec<Id<'static>>,
    /// The learner's link; or [`Owner::MOVED`], if the session had moved when this came.
    pub(super) owner: Owner,
}

impl LearnerRequest {
    /// The request as the pipeline takes it.
    pub(super) fn as_request(&self) -> Request<'_> {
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
    pub(super) fn len(&self) -> usize {
        let identities = self.identities.iter().map(|id| 64 + id.scheme.len() + id.id.len());
        128 + self.request.body.len() + identities.sum::<usize>()
    }
}
