//! What the admin commands remember between requests.

use std::sync::{Arc, OnceLock};

use super::observers::Baseline;
use super::rate_limit::RateLimit;
use crate::http::restorer::Restorer;

/// The state that the admin commands keep between requests.
#[derive(Default)]
pub(in crate::http) struct State {
    pub(super) observers: Baseline,
    pub(super) snapshots: RateLimit,
    pub(super) restores: RateLimit,
    /// Makes the requests for `top` run one at a time.
    pub(super) tops: tokio::sync::Mutex<()>,
    /// Executes the `restore` command. It is set once the server has started.
    pub(in crate::http) restorer: OnceLock<Arc<dyn Restorer>>,
}
