//! Decides whether a request may use the log's space. Nothing else judges a request by how full the disks are.
//!
//! A request that does not fit waits while the log allocates more space. If the disk is full, or those of a quorum, it is
//! refused instead. A part of the space is reserved for creating, moving and closing sessions.

use crate::ids::SessionId;
use crate::pipeline::{Request, Upgrade};
use crate::replica::common::{ClientRequest, Common, request_of};
use crate::storage::log::format::RECORD_HEADER_LEN;
use crate::wire::op::OpCode;

/// What asks for space.
#[derive(Clone, Copy)]
pub(crate) enum Arrival<'a> {
    /// A handshake for a new session. If it is refused, the session is a local one, which needs no record.
    Open,
    /// A handshake for an existing session. It needs a record if it `moves` the session to this server.
    Resume { moves: bool },
    /// A request of this server's client.
    Write(&'a Request<'a>),
    /// A learner's request. Even its refusal needs a record.
    Forwarded(&'a Request<'a>),
}

/// What happens to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Go,
    Wait,
    Refuse,
}

pub(crate) fn admit(common: &Common, arrival: Arrival<'_>) -> Admission {
    let space = common.space();
    // The first half of the reserve is for new sessions and refusals. The other is for those that must move or end.
    let has_reserve = || common.has_space_for(common.pipeline().create_len_bound(), common.session_reserve() / 2);
    let is_final = || space.is_disk_full() || space.is_quorum_spent();
    match arrival {
        Arrival::Open if space.is_quorum_full() || space.is_disk_full() && !has_reserve() => Admission::Refuse,
        Arrival::Open | Arrival::Resume { .. } if super::has_space_for_session(common) => Admission::Go,
        Arrival::Resume { moves } if is_final() => {
            if moves {
                Admission::Refuse
            } else {
                Admission::Go
            }
        }
        Arrival::Write(request) | Arrival::Forwarded(request) if has_space_for_write(common, request) => Admission::Go,
        Arrival::Write(_) if is_short(common) => Admission::Refuse,
        // Our learners soon refuse writes themselves, but Apache's do not.
        Arrival::Forwarded(_) if space.is_quorum_full() && has_reserve() => Admission::Refuse,
        _ => Admission::Wait,
    }
}

/// Whether a request of this server's client must wait.
pub(crate) fn must_wait(common: &Common, bodies: &[u8], request: &ClientRequest) -> bool {
    let admission = match request {
        ClientRequest::Connect(connect) if connect.session == SessionId::NONE => admit(common, Arrival::Open),
        ClientRequest::Connect(_) => admit(common, Arrival::Resume { moves: false }),
        ClientRequest::Write(write) => admit(common, Arrival::Write(&request_of(bodies, write))),
    };
    admission == Admission::Wait
}

/// Whether a write that no longer waits is refused. It is asked again, because a new batch may have begun since.
pub(crate) fn is_refused(common: &Common, request: &Request<'_>) -> bool {
    is_short(common) && admit(common, Arrival::Write(request)) == Admission::Refuse
}

/// Whether no more space is coming.
pub(super) const fn is_short(common: &Common) -> bool {
    common.space().is_disk_full() || common.space().is_quorum_full()
}

/// Whether the log has space for all records that this request can produce.
fn has_space_for_write(common: &Common, request: &Request<'_>) -> bool {
    let pipeline = common.pipeline();
    if request.op == OpCode::SYNC || request.op == OpCode::CLOSE_SESSION && pipeline.is_local(request.session) {
        return true;
    }
    let is_of_session = matches!(request.op, OpCode::CREATE_SESSION | OpCode::CLOSE_SESSION | OpCode::ERROR);
    if common.space().is_quorum_full() && !is_of_session {
        return false;
    }
    let reserve = if is_of_session { 0 } else { common.session_reserve() };
    let upgrade = pipeline.create_len_bound() + RECORD_HEADER_LEN;
    // Fast path: if the longest possible record fits, there is no need to compute this one's length.
    if common.has_space_for(pipeline.record_len_max() + upgrade, reserve) {
        return true;
    }
    let is_upgraded = matches!(pipeline.upgrade_for(request.session, request.op, request.body), Upgrade::Needed);
    let upgrade = if is_upgraded { upgrade } else { 0 };
    common.has_space_for(pipeline.record_len_bound(request) + upgrade, reserve)
}
