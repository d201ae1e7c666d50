//! What a shard shows the replica of its `attention`.

use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use crate::watch::WatchFilter;

/// The batches that a shard must see at once. Each level includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    Nothing,
    /// Those that change a watched path.
    Paths,
    /// Those that change a watched path, or anything below one.
    Subtrees,
    Everything,
}

impl Level {
    const ALL: [Self; 4] = [Self::Nothing, Self::Paths, Self::Subtrees, Self::Everything];
}

/// What one shard shows the replica.
#[derive(Debug, Default)]
pub(crate) struct Attention {
    level: AtomicU8,
    pub(super) watched: OnceLock<Arc<WatchFilter>>,
}

impl Attention {
    #[inline]
    pub(super) fn level(&self) -> Level {
        Level::ALL[usize::from(self.level.load(Relaxed))]
    }

    pub(super) fn set_level(&self, level: Level) {
        self.level.store(level as u8, Relaxed);
    }
}
