//! Decides whether a batch that has no response for a shard must wake it.
//!
//! Waking every shard for each commit would cost more than the commit. So a batch may wait in the inbox, until a request
//! finds the shard [behind](Shard::is_behind), unless it may cause output there. Each shard shows the replica which batches do.
//!
//! The shard first shows a wider interest, and then looks into its inbox. The replica first puts a batch there, and then
//! reads the interest. The inbox orders those two accesses. So the shard finds the batch, or is woken.

use super::attention_level::Level;
use super::{Shard, Shared};
use crate::replica::batch::Published;
use crate::watch::WatchFilter;

/// The replica looks up at most this many changes. More would cost it as much as the wake-up.
const CHANGES_MAX: usize = 32;

impl Shared {
    /// Whether a batch without a response for `shard` must wake it. Call this after the batch is in its inbox.
    pub fn must_wake(&self, shard: usize, published: &Published) -> bool {
        let attention = &self.attention[shard];
        let may_fire = match attention.level() {
            Level::Nothing => return false,
            Level::Paths => WatchFilter::may_have,
            Level::Subtrees => WatchFilter::may_cover,
            Level::Everything => return true,
        };
        let mut changes = published.sub_batches.iter().flat_map(|sub_batch| &sub_batch.changes).enumerate();
        let Some(watched) = attention.watched.get() else { return true };
        changes.any(|(before, change)| before == CHANGES_MAX || may_fire(watched, &change.path))
    }
}

impl Shard {
    /// Shows the replica which batches must wake this shard. Returns whether there are new ones. The host must then pass on
    /// all messages that are in the inbox now, and end the turn again.
    #[inline]
    pub fn widens_attention(&mut self) -> bool {
        let level = if !self.long_reads.is_empty() || self.is_behind() {
            Level::Everything
        } else if self.watches.has_recursive() {
            Level::Subtrees
        } else if self.watches.is_empty() {
            Level::Nothing
        } else {
            Level::Paths
        };
        let attention = &self.shared.attention[usize::from(self.number)];
        let before = attention.level();
        if level != before {
            attention.set_level(level);
        }
        let has_new_paths = self.watches.take_has_grown();
        has_new_paths || level > before
    }
}
