//! What a thread waits for. The runtime decides by that how to wait.
//!
//! A wake-up costs more than a request. With few requests, it also delays them, so a thread may poll instead. With a crowd of
//! writers, the next write would only queue behind the others, so a shard lets some gather and takes them together.

use std::time::Duration;

/// From this many writes on, their share of a wake-up is too small to poll for.
pub const CROWD_MIN: usize = 8;

/// What a thread expects next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Outlook {
    /// A request, at an unknown time.
    #[default]
    Request,
    /// The commit of a few writes.
    Commit,
    /// The commits of at least [`CROWD_MIN`] writes.
    Crowd {
        /// For how long input from clients may wait. A message from another thread must not.
        gathering: Duration,
    },
}

impl Outlook {
    /// A crowd whose input must not wait.
    pub const URGENT_CROWD: Self = Self::Crowd { gathering: Duration::ZERO };
}
