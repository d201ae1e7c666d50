//! Session expiry, and sessions that take several transactions to close.
//!
//! Sessions are closed in small steps, which this module calls *turns*. Between two turns, other requests can run and
//! the shards can catch up. One transaction may delete only a limited number of ephemerals, and the same limit applies
//! to a whole turn. The next turn starts only after the current turn's transactions are published.
//!
//! A session with many ephemerals needs several turns. It goes back into a queue after each turn, so that it does not
//! delay other sessions.
//!
//! A `closeSession` request normally bypasses the queue if the session can be closed in one turn. To limit bursts of
//! deletions, these requests share one budget: together, they may delete only as many ephemerals as one turn may. A
//! request that would exceed the budget is queued. The budget is reset once the first transaction that used it is
//! published.

use super::close_queue::Asker;
use super::{Primary, has_room_for_session, transact_unanswered};
use crate::ids::SessionId;
use crate::pipeline::{Done, Pipeline, Sink};
use crate::replica::batch::ReplyKind;
use crate::replica::core::{Core, clients};
use crate::replica::message::ConnectionId;
use crate::wire::error_code::ErrorCode;
use crate::wire::response::put_header_reply;

/// Closes sessions that have timed out.
pub(super) fn expire_sessions<P: Primary>(primary: &mut P, core: &mut Core) -> Result<(), P::Stop> {
    let now = core.now().instant;
    if core.schedule_mut().allows_expiry(now) {
        primary.endings().set_due(now);
    }
    primary.endings().retry();
    continue_endings(primary, core)
}

/// Decides whether a request to close a session must wait in the queue, and queues it if so. Returns whether the
/// request was queued.
///
/// A request is queued if closing its session takes several transactions.
///
/// A request that needs only one transaction normally runs at once. To limit bursts of deletions, such requests share a
/// budget: together they may delete only as many ephemerals as fit in one transaction. A request that would exceed the
/// budget is queued too. The module documentation says when the budget is reset.
pub(crate) fn defer_end(primary: &mut impl Primary, core: &mut Core, session: SessionId, asker: Asker) -> bool {
    let pipeline = core.pipeline();
    let is_known = pipeline.sessions().timeout_ms(session).is_some();
    let is_long = pipeline.sessions().is_ending(session) || pipeline.is_long_end(session);
    if !is_known || !takes_steps(primary, core) {
        return false;
    }
    let (ephemerals, step) = (pipeline.view().ephemeral_count_of(session), pipeline.options().ending_step);
    if !is_long && primary.endings().spend(ephemerals, step, pipeline.zxid(), core.published().zxid()) {
        return false;
    }
    core.pipeline_mut().sessions_mut().set_closing(session);
    primary.endings().ask(session, asker);
    true
}

/// Whether closing a session with many ephemerals may currently be split into several transactions. Splitting is not
/// allowed on a full disk, because the log then has space for at most one record.
fn takes_steps(primary: &impl Primary, core: &Core) -> bool {
    !core.room().is_disk_full() && primary.can_end_in_steps()
}

/// Creates the next group of transactions that close sessions (a *turn*, see the module documentation). Does nothing
/// until the previous group is published.
pub(crate) fn continue_endings<P: Primary>(primary: &mut P, core: &mut Core) -> Result<(), P::Stop> {
    if !primary.endings().is_ready(core.published().zxid()) {
        return Ok(());
    }
    let mut left = core.pipeline().options().ending_step.max(1);
    let mut in_line = primary.endings().len();
    while left > 0 {
        // Create one transaction for each queued session. Then continue with the sessions that have newly expired.
        let next = if in_line > 0 { primary.endings().pop() } else { expire_next(primary, core) };
        in_line = in_line.saturating_sub(1);
        let Some(session) = next else { break };
        if !primary.prepare_to_append(core)? {
            // This server is no longer allowed to create transactions. The next leader will close the session.
            break;
        }
        let len = if takes_steps(primary, core) {
            core.pipeline().end_len_bound(session)
        } else {
            core.pipeline().close_len_bound(session)
        };
        let has_room = core.has_room_for(len, 0);
        primary.endings().note_room(has_room);
        if has_room {
            left = left.saturating_sub(1 + core.pipeline().view().ephemeral_count_of(session));
            continue_end(primary, core, session);
        } else {
            left -= 1;
            primary.endings().push(session);
        }
    }
    Ok(())
}

fn expire_next(primary: &mut impl Primary, core: &mut Core) -> Option<SessionId> {
    // Do not expire any session until the log has space to close at least one.
    if !has_room_for_session(core) {
        return None;
    }
    primary.endings().expire_next(core.pipeline_mut().sessions_mut())
}

/// Creates the next transaction for closing a session, if one is needed.
fn continue_end(primary: &mut impl Primary, core: &mut Core, session: SessionId) {
    let (sessions, now) = (core.pipeline().sessions(), core.now().wall);
    let (is_there, has_begun) = (sessions.timeout_ms(session).is_some(), sessions.is_ending(session));
    if is_there && !has_begun && !primary.endings().is_asked(session) {
        tracing::info!(target: "client", %session, "session expired");
        core.meter_mut().count_expired_session();
    }
    let client = primary.endings().client(session);
    if is_there && core.pipeline().is_long_end(session) && takes_steps(primary, core) {
        transact_end(primary, core, client, |pipeline, sink| pipeline.continue_end(now, session, sink));
        primary.endings().push(session);
    } else {
        let asker = primary.endings().take_asker(session);
        let cxid = match asker {
            // Create the transaction even if the session is already closed. The learner cannot answer its client
            // without one.
            Some(Asker::Learner(cxid)) => Some(cxid),
            Some(Asker::Client(_, xid)) => is_there.then_some(xid.0),
            None => is_there.then_some(0),
        };
        if let Some(cxid) = cxid {
            transact_end(primary, core, client, |pipeline, sink| pipeline.close_session(now, session, cxid, sink));
        }
        if primary.endings().is_asked(session) {
            primary.endings().push(session);
        }
        if let Some(Asker::Client(connection, xid)) = asker {
            let zxid = core.pipeline().zxid();
            let frame = core.open_mut().put_frame(|frames| put_header_reply(frames, xid, zxid, ErrorCode::OK));
            core.reply(connection, ReplyKind::Last(frame));
        }
    }
    primary.on_ending(core, session);
}

/// Closes a session with the transaction that `make` creates. Also closes the session's connection, unless that
/// connection is `client`. `client` is the connection that requested the close, and it must stay open to receive its
/// response.
fn transact_end(
    primary: &mut impl Primary,
    core: &mut Core,
    client: Option<ConnectionId>,
    make: impl FnOnce(&mut Pipeline, &mut Sink<'_>) -> Done,
) {
    let done = transact_unanswered(primary, core, make);
    primary.endings().note_transaction(done.zxid);
    clients::close_ended(core, done.ended, client);
}
