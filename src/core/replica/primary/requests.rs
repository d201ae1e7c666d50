//! Turns the handshakes and writes of local clients into transactions.

use super::close_queue::Asker;
use super::ending::defer_end;
use super::{Primary, add_record, has_room_for_session, transact};
use crate::ids::SessionId;
use crate::pipeline::{Reopened, Request, Upgrade};
use crate::replica::batch::ReplyKind;
use crate::replica::core::{ClientRequest, Core, SESSION_RESERVE_BYTES, clients, request_of};
use crate::replica::message::{Connect, Write};
use crate::storage::log::format::RECORD_HEADER_LEN;
use crate::wire::error_code::ErrorCode;
use crate::wire::op::OpCode;
use crate::wire::response::put_header_reply;

/// Whether the request can be handled now. A request that does not fit in the log waits while the log allocates more
/// space. If the disk is full, requests do not wait: they are handled at once, and refused if they do not fit.
pub(crate) fn can_handle_now(core: &Core, bodies: &[u8], request: &ClientRequest) -> bool {
    core.room().is_disk_full()
        || match request {
            ClientRequest::Connect(_) => has_room_for_session(core),
            ClientRequest::Write(write) => has_room_for_write(core, &request_of(bodies, write)),
        }
}

/// Whether the log has space for all records that this request can produce. Part of the log space is reserved for
/// creating and closing sessions. Other requests must fit without that reserve.
pub(crate) fn has_room_for_write(core: &Core, request: &Request<'_>) -> bool {
    if request.op == OpCode::SYNC {
        return true;
    }
    let pipeline = core.pipeline();
    let is_of_session = matches!(request.op, OpCode::CREATE_SESSION | OpCode::CLOSE_SESSION);
    let reserve = if is_of_session { 0 } else { SESSION_RESERVE_BYTES };
    let upgrade = pipeline.create_len_bound() + RECORD_HEADER_LEN;
    // Fast path: if the longest possible record fits, there is no need to compute this one's length.
    if core.has_room_for(pipeline.record_len_max() + upgrade, reserve) {
        return true;
    }
    let is_upgraded = matches!(pipeline.upgrade_for(request.session, request.op, request.body), Upgrade::Needed);
    let upgrade = if is_upgraded { upgrade } else { 0 };
    core.has_room_for(pipeline.record_len_bound(request) + upgrade, reserve)
}

/// Creates or resumes a session. Call [`Primary::prepare_to_append`] first.
pub(crate) fn handle_connect(primary: &mut impl Primary, core: &mut Core, connect: &Connect) {
    let (connection, now) = (connect.connection, core.now());
    core.open_mut().note_handed(connect.handed);
    if connect.session != SessionId::NONE {
        resume_session(primary, core, connect);
    } else if core.pipeline().creates_local_sessions() {
        clients::open_local_session(core, connect);
    } else if has_room_for_session(core) {
        let created = core.with_sink(|pipeline, sink| {
            pipeline.create_session(now.wall, now.instant, connect.timeout_ms, connection.owner(), sink)
        });
        add_record(primary, core, created.zxid);
        clients::reply_created(core, connection, &created);
    } else {
        core.reply(connection, ReplyKind::Close);
    }
}

fn resume_session(primary: &mut impl Primary, core: &mut Core, connect: &Connect) {
    let Connect { connection, session, timeout_ms, .. } = *connect;
    let Some(password) = connect.password else {
        return core.reply(connection, ReplyKind::Refused);
    };
    let now = core.now().instant;
    let reopened = core.pipeline_mut().reopen_session(now, session, &password, timeout_ms, connection.owner());
    if let Reopened::Ok { previous_owner, .. } = reopened {
        primary.on_resumed(core, session, connection, previous_owner);
    }
    clients::reply_reopened(core, connection, session, reopened);
}

/// Adds a write's record and response to the open batch. Call [`Primary::prepare_to_append`] first.
pub(crate) fn handle_write<P: Primary>(
    primary: &mut P,
    core: &mut Core,
    bodies: &[u8],
    write: &Write,
) -> Result<(), P::Stop> {
    let (connection, now) = (write.connection, core.now());
    core.open_mut().note_handed(write.handed);
    if primary.endings().owes(write.session, connection) {
        // Requests after `closeSession` get no response.
        return Ok(());
    }
    core.begin_write(connection, write.after_read);
    let request = request_of(bodies, write);
    if !has_room_for_write(core, &request) {
        core.room_mut().mark_exhausted();
        reply_error(core, write, ErrorCode::SYSTEM_ERROR);
        return Ok(());
    }
    if write.op == OpCode::CLOSE_SESSION
        && core.pipeline().sessions().is_live(write.session)
        && defer_end(primary, core, write.session, Asker::Client(connection, write.xid))
    {
        return Ok(());
    }
    let frame_start = core.open().frames_len();
    match core.pipeline().upgrade_for(write.session, write.op, request.body) {
        Upgrade::NotNeeded => {}
        Upgrade::Refused(err) => {
            reply_error(core, write, err);
            return Ok(());
        }
        Upgrade::Needed => {
            transact(primary, core, |pipeline, sink| pipeline.upgrade(now.wall, now.instant, write.session, sink));
            if core.pipeline().is_epoch_full() {
                // The epoch has no zxid left for the write. The leader steps down, which closes the connection.
                return primary.prepare_to_append(core).map(drop);
            }
        }
    }
    let done = transact(primary, core, |pipeline, sink| pipeline.process(now.wall, &request, sink));
    if write.op == OpCode::SYNC && done.err == ErrorCode::OK {
        primary.on_sync(core);
    }
    core.open_mut().reply_with_frame(connection, frame_start, done.close);
    clients::close_ended(core, done.ended, Some(connection));
    Ok(())
}

fn reply_error(core: &mut Core, write: &Write, err: ErrorCode) {
    let zxid = core.pipeline().view().zxid();
    let frame = core.open_mut().put_frame(|frames| put_header_reply(frames, write.xid, zxid, err));
    core.reply(write.connection, ReplyKind::Answer(frame));
}
