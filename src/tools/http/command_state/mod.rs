//! What the admin commands remember between requests.

mod observers;
mod rate_limit;

use std::sync::{Arc, OnceLock};

use self::observers::Baseline;
use self::rate_limit::RateLimit;
pub(super) use self::rate_limit::{Permit, TooSoon};
use crate::http::restorer::Restorer;

/// The state that the admin commands keep between requests.
#[derive(Default)]
pub(in crate::http) struct CommandState {
    pub(in crate::http) observers: Baseline,
    pub(in crate::http) snapshots: RateLimit,
    pub(in crate::http) restores: RateLimit,
    /// Makes the requests for `top` run one at a time.
    pub(in crate::http) tops: tokio::sync::Mutex<()>,
    /// The task that ends the last change of the log level.
    pub(in crate::http) log_timer: tokio::sync::Mutex<Option<tokio::task::JoinHandle<()>>>,
    /// Executes the `restore` command. It is set once the server has started.
    pub(in crate::http) restorer: OnceLock<Arc<dyn Restorer>>,
}
