//! What the admin commands remember between requests.

use std::sync::{Arc, OnceLock};

use super::observers::Baseline;
use super::rate_limit::RateLimit;
use crate::http::restorer::Restorer;

/// See the module documentation.
#[derive(Default)]
pub(in crate::http) struct State {
    pub(super) observers: Baseline,
    pub(super) snapshots: RateLimit,
    pub(super) restores: RateLimit,
    /// Set once the server has started.
    pub(in crate::http) restorer: OnceLock<Arc<dyn Restorer>>,
}
