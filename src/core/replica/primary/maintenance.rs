//! Transactions that the primary creates on its own, without a client request.

use super::session_close::expire_sessions;
use super::{Primary, has_space_for_session, transact_unanswered};
use crate::ids::Zxid;
use crate::replica::common::{Common, SESSION_RESERVE_BYTES};
use crate::zab::KeyPlan;

/// The work of one tick: expires sessions, updates the session key and removes containers.
pub(crate) fn maintain<P: Primary>(primary: &mut P, common: &mut Common) -> Result<(), P::Stop> {
    if !primary.prepare_to_append(common)? {
        return Ok(());
    }
    let now = common.now().instant;
    let containers_max = common.schedule_mut().claim_container_check(now);
    expire_sessions(primary, common)?;
    primary.update_key(common)?;
    containers_max.map_or(Ok(()), |limit| remove_containers(primary, common, limit))
}

/// Removes empty containers and expired TTL znodes (Apache's `ContainerManager`). One call removes no more than `limit`
/// znodes.
fn remove_containers<P: Primary>(primary: &mut P, common: &mut Common, limit: usize) -> Result<(), P::Stop> {
    let now = common.now().wall;
    for path in common.pipeline().container_candidates(now).into_iter().take(limit) {
        let len = common.pipeline().delete_container_len_bound(&path);
        if !primary.prepare_to_append(common)? || !common.has_space_for(len, SESSION_RESERVE_BYTES) {
            break;
        }
        transact_unanswered(primary, common, |pipeline, sink| pipeline.delete_container(now, &path, sink));
    }
    Ok(())
}

/// Creates a transaction that starts or stops the use of the session password key, as `plan` says. Returns the
/// transaction's zxid, or `None` if the transaction cannot be created now.
pub(crate) fn change_key<P: Primary>(
    primary: &mut P,
    common: &mut Common,
    plan: KeyPlan,
) -> Result<Option<Zxid>, P::Stop> {
    if !primary.prepare_to_append(common)? || !has_space_for_session(common) {
        return Ok(None);
    }
    let now = common.now().wall;
    let done = transact_unanswered(primary, common, |pipeline, sink| match plan {
        KeyPlan::Use => pipeline.activate_key(now, sink),
        KeyPlan::Withdraw => pipeline.withdraw_key(now, sink),
    });
    Ok(Some(done.zxid))
}
