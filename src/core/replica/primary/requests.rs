//! Turns the handshakes and writes of local clients into transactions.

use super::close_queue::CloseRequester;
use super::session_close::defer_close;
use super::{Primary, add_record, has_space_for_session, transact};
use crate::ids::SessionId;
use crate::metrics::Counter;
use crate::pipeline::{Reopened, Request, Upgrade};
use crate::replica::batch::ReplyKind;
use crate::replica::common::{ClientRequest, Common, clients, request_of};
use crate::replica::message::{CloseReason, Connect, Write};
use crate::storage::log::format::RECORD_HEADER_LEN;
use crate::wire::error_code::ErrorCode;
use crate::wire::op::OpCode;
use crate::wire::response::put_header_reply;

/// Whether the request can be handled now. A request that does not fit in the log waits while the log allocates more
/// space. If the disk is full, requests do not wait: they are handled at once, and refused if they do not fit.
pub(crate) fn can_handle_now(common: &Common, bodies: &[u8], request: &ClientRequest) -> bool {
    common.space().is_disk_full()
        || common.space().is_quorum_spent()
        || common.space().is_quorum_full() && matches!(request, ClientRequest::Write(_))
        || match request {
            ClientRequest::Connect(_) => has_space_for_session(common),
            ClientRequest::Write(write) => has_space_for_write(common, &request_of(bodies, write)),
        }
}

/// Whether a learner's request can be handled now, be it only to refuse it. Those refusals may take half of the sessions'
/// reserve. Our learners soon refuse writes themselves, but Apache's do not.
pub(crate) fn can_handle_forwarded(common: &Common, request: &Request<'_>) -> bool {
    has_space_for_write(common, request)
        || common.space().is_quorum_full()
            && common.has_space_for(common.pipeline().create_len_bound(), common.session_reserve() / 2)
}

/// Whether a request that can be handled now must be refused. Only a full disk lets it come that far without space.
pub(crate) fn must_refuse(common: &Common, request: &Request<'_>) -> bool {
    (common.space().is_disk_full() || common.space().is_quorum_full()) && !has_space_for_write(common, request)
}

/// Whether the log has space for all records that this request can produce. Part of the log space is reserved for
/// creating, moving and closing sessions. Other requests must fit without that reserve.
fn has_space_for_write(common: &Common, request: &Request<'_>) -> bool {
    if request.op == OpCode::SYNC {
        return true;
    }
    let pipeline = common.pipeline();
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

/// Creates or resumes a session. Call [`Primary::prepare_to_append`] first.
pub(crate) fn handle_connect(primary: &mut impl Primary, common: &mut Common, connect: &Connect) {
    let (connection, now) = (connect.connection, common.now());
    common.open_mut().note_enqueued(connect.enqueued_at);
    if connect.session != SessionId::NONE {
        resume_session(primary, common, connect);
    } else if common.pipeline().creates_local_sessions() {
        clients::open_local_session(common, connect);
    } else if has_space_for_session(common) {
        let created = common.with_sink(|pipeline, sink| {
            pipeline.create_session(now.wall, now.instant, connect.timeout_ms, connection.owner(), sink)
        });
        add_record(primary, common, created.zxid);
        clients::reply_created(common, connection, &created);
    } else {
        common.count(Counter::ConnectionsShed, 1);
        common.reply(connection, ReplyKind::Close(CloseReason::DiskFull));
    }
}

fn resume_session(primary: &mut impl Primary, common: &mut Common, connect: &Connect) {
    let Connect { connection, session, timeout_ms, .. } = *connect;
    let Some(password) = connect.password else {
        return common.reply(connection, ReplyKind::Refused);
    };
    let now = common.now().instant;
    let reopened = common.pipeline_mut().reopen_session(now, session, &password, timeout_ms, connection.owner());
    if let Reopened::Ok { previous_owner, .. } = reopened {
        primary.on_resumed(common, session, connection, previous_owner);
    }
    clients::reply_reopened(common, connection, session, reopened);
}

/// Adds a write's record and response to the open batch. Call [`Primary::prepare_to_append`] first.
pub(crate) fn handle_write<P: Primary>(
    primary: &mut P,
    common: &mut Common,
    bodies: &[u8],
    write: &Write,
) -> Result<(), P::Stop> {
    let (connection, now) = (write.connection, common.now());
    common.open_mut().note_enqueued(write.enqueued_at);
    if primary.close_queue().is_waiting(write.session, connection) {
        // Requests after `closeSession` get no response.
        return Ok(());
    }
    common.begin_write(connection, write.after_read);
    let request = request_of(bodies, write);
    if must_refuse(common, &request) {
        common.refuse_writes_if_full(true);
        common.count(Counter::RequestsRefused, 1);
        reply_error(common, write, ErrorCode::SYSTEM_ERROR);
        return Ok(());
    }
    if write.op == OpCode::CLOSE_SESSION
        && common.pipeline().sessions().is_live(write.session)
        && defer_close(primary, common, write.session, CloseRequester::Client(connection, write.xid))
    {
        return Ok(());
    }
    let frame_start = common.open().frames_len();
    match common.pipeline().upgrade_for(write.session, write.op, request.body) {
        Upgrade::NotNeeded => {}
        Upgrade::Refused(err) => {
            reply_error(common, write, err);
            return Ok(());
        }
        Upgrade::Needed => {
            transact(primary, common, |pipeline, sink| pipeline.upgrade(now.wall, now.instant, write.session, sink));
            if common.pipeline().is_epoch_full() {
                // The epoch has no zxid left for the write. The leader steps down, which closes the connection.
                return primary.prepare_to_append(common).map(drop);
            }
        }
    }
    let done = transact(primary, common, |pipeline, sink| pipeline.process(now.wall, &request, sink));
    if write.op == OpCode::SYNC && done.err == ErrorCode::OK {
        primary.on_sync(common);
    }
    common.open_mut().reply_with_frame(connection, frame_start, done.close);
    clients::close_ended(common, done.ended, Some(connection));
    Ok(())
}

fn reply_error(common: &mut Common, write: &Write, err: ErrorCode) {
    let zxid = common.pipeline().view().zxid();
    let frame = common.open_mut().put_frame(|frames| put_header_reply(frames, write.xid, zxid, err));
    common.reply(write.connection, ReplyKind::Answer(frame));
}
