//! Manages the key from which an ensemble derives session passwords. `session::password` explains how the key is used.
//!
//! The leader activates a key once every member has connected and supports keys. It withdraws (deactivates) the key
//! when a server without key support connects, such as an Apache server.
//!
//! After the leader withdraws the key, each member disconnects the clients whose passwords were derived from it. These
//! clients reconnect, keep their sessions, and receive Apache-style passwords. The server without key support waits
//! until the clients have had time to do so, and then joins. The wait is cut short if the leader may need that server
//! for a quorum (see `zab::leader::keys`).
//!
//! The leader derives each of these steps from the replicated state, so a new leader continues where the previous one
//! stopped.

use crate::ids::Zxid;
use crate::replica::common::{Common, clients};
use crate::zab::{KeyPlan, Leader};

/// Decides whether the ensemble must start or stop using the key for session passwords. The answer depends on whether
/// all members support the key. Call this when a member connects. Also call it periodically, because the configuration
/// may change.
pub(super) fn plan(zab: &mut Leader, common: &Common) -> Option<KeyPlan> {
    let pipeline = common.pipeline();
    if pipeline.is_leading() && pipeline.has_to_withdraw_key() {
        return Some(KeyPlan::Withdraw);
    }
    let now = common.now().instant;
    let planned = zab.plan_key(now, pipeline.key_use(), pipeline.view().uses_session_key());
    // After a restore, the leader does not wait for the members that are down. Some of them may be gone for good.
    planned.or_else(|| (pipeline.has_to_renew_key() && !zab.expects_unable_server(now)).then_some(KeyPlan::Use))
}

/// Does the remaining work after the leader has turned the key for session passwords on or off. The caller has already
/// created a transaction for `plan`, and `zxid` identifies it. `was_in_use` says whether the key was in use before that
/// transaction.
pub(super) fn finish(zab: &mut Leader, common: &mut Common, plan: KeyPlan, zxid: Zxid, was_in_use: bool) {
    zab.key_proposed(plan);
    match plan {
        KeyPlan::Use => {
            tracing::info!(
                target: "ensemble",
                %zxid,
                "new sessions now get passwords derived from a secret key instead of Apache-style passwords; no \
                 action is needed"
            );
        }
        // The leader had already withdrawn the key, and only repeats the transaction for a learner that missed it. No
        // client connections need to be closed this time.
        KeyPlan::Withdraw if !was_in_use => {}
        KeyPlan::Withdraw => {
            tracing::info!(
                target: "ensemble",
                "switching to Apache's predictable session passwords; clients reconnect once and keep their sessions. \
                 The cause is a member that runs Apache ZooKeeper or that sets \
                 zoo.sessionPasswords=apache"
            );
            clients::close_users_of_key(common);
        }
    }
}
