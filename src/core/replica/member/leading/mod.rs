//! The leader role: turns requests into transactions, proposes and logs them in parallel, and publishes them once a
//! quorum has acknowledged them.

mod attendance;
mod duplicate_ids;
mod former_links;
mod keys;
mod learner_request;
mod links;
mod stalled;
mod state;
mod unanswered;

pub(super) use state::Leading;
