//! Session expiry, and sessions that take several transactions to close.
//!
//! Sessions are closed in small steps. Between two steps, other requests can run and the shards can catch up. One
//! transaction may delete only a limited number of ephemerals, and the same limit applies to a whole step. The next
//! step starts only after the current step's transactions are published.
//!
//! A session with many ephemerals needs several steps. It goes back into a queue after each step, so that it does not
//! delay other sessions.
//!
//! A `closeSession` request normally bypasses the queue if the session can be closed in one step. To limit bursts of
//! deletions, these requests share one budget: together, they may delete only as many ephemerals as one step may. A
//! request that would exceed the budget is queued. The budget is reset once the first transaction that used it is
//! published.

use super::close_queue::{CloseQueue, CloseRequester};
use super::{Primary, has_space_for_session, transact_unanswered};
use crate::ids::SessionId;
use crate::metrics::Counter;
use crate::pipeline::{Done, Pipeline, Sink};
use crate::replica::batch::ReplyKind;
use crate::replica::common::{Common, clients};
use crate::replica::message::ConnectionId;
use crate::wire::error_code::ErrorCode;
use crate::wire::response::put_header_reply;

/// Closes sessions that have timed out.
pub(super) fn expire_sessions<P: Primary>(primary: &mut P, common: &mut Common) -> Result<(), P::Stop> {
    let now = common.now().instant;
    if common.schedule_mut().allows_expiry(now) {
        primary.close_queue().set_expiry_cutoff(now, common.pipeline().sessions().tick());
    }
    primary.close_queue().retry();
    process_close_queue(primary, common)
}

/// Begins to end a session for an operator: nobody can use or resume it any more, and this server closes its connection.
/// Returns false if the session is unknown, or ends already.
pub(crate) fn begin_end(common: &mut Common, session: SessionId) -> bool {
    let is_live = common.pipeline().sessions().is_live(session);
    if is_live {
        let ephemerals = common.pipeline().view().ephemeral_count_of(session);
        tracing::info!(target: "session", %session, ephemerals, "ending a session for an operator");
        common.pipeline_mut().sessions_mut().set_closing(session);
        common.evict(session);
    }
    is_live
}

/// Closes a session after [`begin_end`]. Call this once no member has its connection.
pub(crate) fn finish_end(close_queue: &mut CloseQueue, session: SessionId) {
    close_queue.push_request(session, CloseRequester::Operator);
}

/// Decides whether a request to close a session must wait in the queue, and queues it if so. Returns whether the
/// request was queued.
///
/// A request is queued if closing its session takes several transactions.
///
/// A request that needs only one transaction normally runs at once. To limit bursts of deletions, such requests share a
/// budget: together they may delete only as many ephemerals as fit in one transaction. A request that would exceed the
/// budget is queued too. The module documentation says when the budget is reset.
pub(crate) fn defer_close(
    primary: &mut impl Primary,
    common: &mut Common,
    session: SessionId,
    requester: CloseRequester,
) -> bool {
    let pipeline = common.pipeline();
    let is_known = pipeline.sessions().timeout_ms(session).is_some();
    let is_long = pipeline.sessions().is_partly_closed(session) || pipeline.needs_stepwise_close(session);
    if !is_known || !can_close_stepwise(primary, common) {
        return false;
    }
    let (ephemerals, step) = (pipeline.view().ephemeral_count_of(session), pipeline.options().close_step_ephemerals);
    if !is_long && primary.close_queue().try_bypass(ephemerals, step, pipeline.zxid(), common.published().zxid()) {
        return false;
    }
    common.pipeline_mut().sessions_mut().set_closing(session);
    primary.close_queue().push_request(session, requester);
    true
}

/// Whether closing a session with many ephemerals may currently be split into several transactions. Splitting is not
/// allowed on a full disk, because the log then has space for at most one record.
fn can_close_stepwise(primary: &impl Primary, common: &Common) -> bool {
    !common.space().is_disk_full() && primary.supports_stepwise_close()
}

/// Creates the transactions of the next step. Does nothing until the previous step is published.
pub(crate) fn process_close_queue<P: Primary>(primary: &mut P, common: &mut Common) -> Result<(), P::Stop> {
    if !primary.close_queue().is_ready(common.published().zxid()) {
        return Ok(());
    }
    let mut left = common.pipeline().options().close_step_ephemerals.max(1);
    let mut queued = primary.close_queue().len();
    while left > 0 {
        // Create one transaction for each queued session. Then continue with the sessions that have newly expired.
        let next = if queued > 0 { primary.close_queue().pop() } else { expire_next(primary, common) };
        queued = queued.saturating_sub(1);
        let Some(session) = next else { break };
        if !primary.prepare_to_append(common)? {
            // This server is no longer allowed to create transactions. The next leader will close the session.
            break;
        }
        let len = if can_close_stepwise(primary, common) {
            common.pipeline().close_step_len_bound(session)
        } else {
            common.pipeline().close_len_bound(session)
        };
        let has_space = common.has_space_for(len, 0);
        primary.close_queue().note_space(has_space);
        if has_space {
            left = left.saturating_sub(1 + common.pipeline().view().ephemeral_count_of(session));
            close_next_step(primary, common, session);
        } else {
            left -= 1;
            primary.close_queue().push(session);
        }
    }
    Ok(())
}

fn expire_next(primary: &mut impl Primary, common: &mut Common) -> Option<SessionId> {
    // Do not expire any session until the log has space to close at least one.
    if !has_space_for_session(common) {
        return None;
    }
    primary.close_queue().expire_next(common.pipeline_mut().sessions_mut())
}

/// Creates the next transaction for closing a session, if one is needed.
fn close_next_step(primary: &mut impl Primary, common: &mut Common, session: SessionId) {
    let (sessions, now) = (common.pipeline().sessions(), common.now().wall);
    let (is_there, has_begun) = (sessions.timeout_ms(session).is_some(), sessions.is_partly_closed(session));
    if is_there && !has_begun && !primary.close_queue().is_requested(session) {
        let (timeout_ms, ephemerals) =
            (sessions.timeout_ms(session), common.pipeline().view().ephemeral_count_of(session));
        tracing::info!(target: "session", %session, timeout_ms, ephemerals, "session expired");
        common.count(Counter::StaleSessionsExpired, 1);
    }
    let client = primary.close_queue().client(session);
    if is_there && common.pipeline().needs_stepwise_close(session) && can_close_stepwise(primary, common) {
        transact_close(primary, common, client, |pipeline, sink| pipeline.close_next_step(now, session, sink));
        primary.close_queue().push(session);
    } else {
        let requester = primary.close_queue().take_requester(session);
        let cxid = match requester {
            // Create the transaction even if the session is already closed. The learner cannot answer its client
            // without one.
            Some(CloseRequester::Learner(cxid)) => Some(cxid),
            Some(CloseRequester::Client(_, xid)) => is_there.then_some(xid.0),
            Some(CloseRequester::Operator) | None => is_there.then_some(0),
        };
        if let Some(cxid) = cxid {
            transact_close(primary, common, client, |pipeline, sink| pipeline.close_session(now, session, cxid, sink));
        }
        if primary.close_queue().is_requested(session) {
            primary.close_queue().push(session);
        }
        if let Some(CloseRequester::Client(connection, xid)) = requester {
            let zxid = common.pipeline().zxid();
            let frame = common.open_mut().put_frame(|frames| put_header_reply(frames, xid, zxid, ErrorCode::OK));
            common.reply(connection, ReplyKind::Last(frame));
        }
    }
    primary.on_close_step(common, session);
}

/// Closes a session with the transaction that `make` creates. Also closes the session's connection, unless that
/// connection is `client`. `client` is the connection that requested the close, and it must stay open to receive its
/// response.
fn transact_close(
    primary: &mut impl Primary,
    common: &mut Common,
    client: Option<ConnectionId>,
    make: impl FnOnce(&mut Pipeline, &mut Sink<'_>) -> Done,
) {
    let done = transact_unanswered(primary, common, make);
    primary.close_queue().note_transaction(done.zxid);
    clients::close_ended(common, done.ended, client);
}
