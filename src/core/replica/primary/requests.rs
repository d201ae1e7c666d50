//! Turns the handshakes and writes of local clients into transactions.

use super::admission::{Admission, Arrival, admit, is_refused};
use super::close_queue::CloseRequester;
use super::session_close::defer_close;
use super::{Primary, add_record, transact};
use crate::ids::SessionId;
use crate::metrics::Counter;
use crate::pipeline::{Reopened, Upgrade};
use crate::replica::batch::ReplyKind;
use crate::replica::common::{Common, clients, request_of};
use crate::replica::message::{Connect, Write};
use crate::wire::error_code::ErrorCode;
use crate::wire::op::OpCode;
use crate::wire::response::put_header_reply;

/// Creates or resumes a session. Call [`Primary::prepare_to_append`] first.
pub(crate) fn handle_connect(primary: &mut impl Primary, common: &mut Common, connect: &Connect) {
    let (connection, now) = (connect.connection, common.now());
    common.open_mut().note_enqueued(connect.enqueued_at);
    if connect.session != SessionId::NONE {
        resume_session(primary, common, connect);
    } else if common.pipeline().creates_local_sessions() || admit(common, Arrival::Open) == Admission::Refuse {
        clients::open_local_session(common, connect);
    } else {
        let created = common.with_sink(|pipeline, sink| {
            pipeline.create_session(now.wall, now.instant, connect.timeout_ms, connection.owner(), sink)
        });
        add_record(primary, common, created.zxid);
        clients::reply_created(common, connection, &created);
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
    if is_refused(common, &request) {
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
