//! Transactions that the primary creates on its own, without a client request.

use super::admission::{Admission, Arrival, admit, is_short};
use super::session_close::expire_sessions;
use super::{Primary, has_space_for_session, transact_unanswered};
use crate::ids::Zxid;
use crate::replica::common::Common;
use crate::replica::event::Now;
use crate::zab::KeyPlan;

/// With these numbers of znodes, a slice of the check for containers takes less than a millisecond.
const SEARCHED_PER_SLICE: usize = 500;
const REMOVED_PER_SLICE: usize = 100;

/// The work of one tick: expires and upgrades sessions, updates the session key and removes containers.
pub(crate) fn maintain<P: Primary>(primary: &mut P, common: &mut Common) -> Result<(), P::Stop> {
    if !primary.prepare_to_append(common)? {
        return Ok(());
    }
    expire_sessions(primary, common)?;
    upgrade_sessions(primary, common)?;
    primary.update_key(common)?;
    remove_containers(primary, common)
}

/// Logs the sessions that have begun on a full disk, so that they outlast this server.
fn upgrade_sessions<P: Primary>(primary: &mut P, common: &mut Common) -> Result<(), P::Stop> {
    if is_short(common) {
        return Ok(());
    }
    let now = common.now();
    for session in common.pipeline().provisional_sessions() {
        if !primary.prepare_to_append(common)? || admit(common, Arrival::Open) != Admission::Go {
            break;
        }
        transact_unanswered(primary, common, |pipeline, sink| pipeline.upgrade(now.wall, now.instant, session, sink));
    }
    Ok(())
}

/// Runs one slice of the check that removes empty containers and expired TTL znodes (Apache's `ContainerManager`).
fn remove_containers<P: Primary>(primary: &mut P, common: &mut Common) -> Result<(), P::Stop> {
    let Now { instant, wall: now } = common.now();
    let Some(mut check) = common.schedule_mut().take_container_check(instant) else { return Ok(()) };
    let has_searched = check.search(common.pipeline(), now, SEARCHED_PER_SLICE);
    for _ in 0..if has_searched { REMOVED_PER_SLICE } else { 0 } {
        let Some(path) = check.next_path() else { return Ok(()) };
        let len = common.pipeline().delete_container_len_bound(&path);
        if !primary.prepare_to_append(common)?
            || common.space().is_quorum_full()
            || !common.has_space_for(len, common.session_reserve())
        {
            return Ok(());
        }
        if common.pipeline().is_due(&path, now) {
            transact_unanswered(primary, common, |pipeline, sink| pipeline.delete_container(now, &path, sink));
        }
    }
    common.schedule_mut().pause_container_check(check, instant);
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
