//! A request that a learner forwards for its client.

use bytes::Bytes;

use crate::ids::SessionId;
use crate::pipeline::Request;
use crate::replica::event::LinkId;
use crate::session::Owner;
use crate::wire::acl::Identities;
use crate::wire::header::Xid;
use crate::wire::op::OpCode;
use crate::wire::quorum::ForwardedRequest;

/// A client request that a learner has forwarded to the leader.
#[derive(Debug)]
pub(super) struct LearnerRequest {
    request: ForwardedRequest,
    identities: Identities,
    /// Identifies the sender of the request, normally by the link of the learner that forwarded it. The pipeline
    /// rejects the request if a different sender owns the session. The leader can force that rejection by setting this
    /// field to [`Owner::MOVED`].
    owner: Owner,
}

impl LearnerRequest {
    pub(super) const fn new(request: ForwardedRequest, identities: Identities, link: LinkId) -> Self {
        Self { request, identities, owner: Owner::learner(link.0) }
    }

    /// The request for a move record, which the leader makes for the learner that resumes `session`.
    pub(super) fn for_move(session: SessionId, link: LinkId) -> Self {
        let request = ForwardedRequest { session, cxid: Xid::MOVE.0, op: OpCode::ERROR, body: Bytes::new() };
        Self::new(request, Identities::default(), link)
    }

    /// Notes that the request's session now belongs to the server `owner`. Unless that server forwarded the request,
    /// the request will fail with "session moved", even if the session moves back in the meantime.
    pub(super) fn note_session_owner(&mut self, owner: Owner) {
        if self.owner != owner {
            self.owner = Owner::MOVED;
        }
    }

    /// Converts this request to the pipeline's `Request` type.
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
