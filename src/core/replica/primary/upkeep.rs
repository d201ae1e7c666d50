//! Transactions that the primary creates on its own, without a client request.

use super::ending::expire_sessions;
use super::{Primary, has_room_for_session, transact_unanswered};
use crate::ids::Zxid;
use crate::replica::core::{Core, SESSION_RESERVE_BYTES};
use crate::zab::KeyPlan;

/// The work of one tick: expires sessions, updates the session key and removes containers.
pub(crate) fn maintain<P: Primary>(primary: &mut P, core: &mut Core) -> Result<(), P::Stop> {
    if !primary.prepare_to_append(core)? {
        return Ok(());
    }
    let now = core.now().instant;
    let containers_max = core.schedule_mut().claim_container_check(now);
    expire_sessions(primary, core)?;
    primary.update_key(core)?;
    containers_max.map_or(Ok(()), |most| remove_containers(primary, core, most))
}

/// Removes empty containers and expired TTL znodes (Apache's `ContainerManager`). One call removes no more than `most`
/// znodes.
fn remove_containers<P: Primary>(primary: &mut P, core: &mut Core, most: usize) -> Result<(), P::Stop> {
    let now = core.now().wall;
    for path in core.pipeline().container_candidates(now).into_iter().take(most) {
        let len = core.pipeline().delete_container_len_bound(&path);
        if !primary.prepare_to_append(core)? || !core.has_room_for(len, SESSION_RESERVE_BYTES) {
            break;
        }
        transact_unanswered(primary, core, |pipeline, sink| pipeline.delete_container(now, &path, sink));
    }
    Ok(())
}

/// Creates a transaction that starts or stops the use of the session password key, as `plan` says. Returns the
/// transaction's zxid, or `None` if the transaction cannot be created now.
pub(crate) fn change_key<P: Primary>(primary: &mut P, core: &mut Core, plan: KeyPlan) -> Result<Option<Zxid>, P::Stop> {
    if !primary.prepare_to_append(core)? || !has_room_for_session(core) {
        return Ok(None);
    }
    let now = core.now().wall;
    let done = transact_unanswered(primary, core, |pipeline, sink| match plan {
        KeyPlan::Use => pipeline.bring_key_into_use(now, sink),
        KeyPlan::Withdraw => pipeline.withdraw_key(now, sink),
    });
    Ok(Some(done.zxid))
}
