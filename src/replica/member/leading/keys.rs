//! Manages the key from which an ensemble derives session passwords. `session::password` explains how the key is used.
//!
//! The leader activates a key when every member has connected and can use it. When a server without key support
//! connects (an Apache server, or an earlier release), the leader withdraws the key. Each member then disconnects the
//! clients whose passwords were derived from the key. The clients connect again, keep their sessions, and receive
//! passwords computed as in Apache. The server without key support may join only after that, unless it is needed for a
//! quorum (`zab::leader::keys`).
//!
//! The leader derives each of these steps from the replicated state, so a new leader continues where the previous one
//! stopped.

use crate::ids::Zxid;
use crate::replica::core::{Core, clients};
use crate::zab::{KeyPlan, Leader};

/// Decides whether the key for session passwords must be activated or withdrawn, given which members support it. Call
/// it when a member connects, and also periodically, because the configuration may change.
pub(super) fn plan(zab: &mut Leader, core: &Core) -> Option<KeyPlan> {
    let pipeline = core.pipeline();
    if pipeline.is_leading() && pipeline.has_to_withdraw_key() {
        return Some(KeyPlan::Withdraw);
    }
    zab.plan_key(core.now().instant, pipeline.key_use(), pipeline.view().uses_session_key())
}

/// Completes the activation or withdrawal of the key. Call this after creating the transaction `zxid` that carries out
/// `plan`. `was_in_use` is whether the key was in use before that transaction.
pub(super) fn finish(zab: &mut Leader, core: &mut Core, plan: KeyPlan, zxid: Zxid, was_in_use: bool) {
    zab.key_proposed(plan);
    match plan {
        KeyPlan::Use => {
            tracing::info!(target: "ensemble", %zxid, "secret session passwords enabled, all members support them");
        }
        // The key was already withdrawn, so no connections need closing. The withdrawal is only repeated for a learner
        // that missed it.
        KeyPlan::Withdraw if !was_in_use => {}
        KeyPlan::Withdraw => {
            tracing::info!(
                target: "ensemble",
                "switching to Apache's session passwords; clients reconnect once and keep their sessions. A member \
                 runs Apache ZooKeeper or an older release, or has zoo.sessionPasswords=apache"
            );
            clients::close_users_of_key(core);
        }
    }
}
