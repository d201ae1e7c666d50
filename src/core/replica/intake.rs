//! The shards' batches that wait for the replica, which takes them in portions.
//!
//! Clients send their next writes only after a response. If the replica took all waiting writes in one turn, it would then
//! have nothing to do while the log syncs them, the shards answer, and the clients write again. So a turn takes half of
//! them. The writes in flight then form about four groups, and each stage works on another one.
//!
//! A turn with an intake:
//!
//! 1. [Push](Intake::push) the shards' batches, and pass the other events to the replica. Reports of the log and of other
//!    servers may overtake the batches. Before any other message, [take all](Intake::take_all).
//! 2. If it [is long](Intake::is_long), end the turn already, so that no commit waits for the portion.
//! 3. Pass the [portion](Intake::take_portion) to the replica. Come back without a sleep, unless the intake is empty.

use std::collections::VecDeque;

use super::Replica;
use super::message::ShardBatch;
use crate::time::Instant;

/// The fewest requests that are worth a portion of their own. Each commit also has a fixed cost.
pub const PORTION_MIN: usize = 64;

/// With this many batches, a turn takes them all. So a backlog stays in the bounded inbox, and slows the shards down.
const BATCHES_MAX: usize = 1024;

/// See the module documentation.
#[derive(Debug)]
pub struct Intake {
    batches: VecDeque<ShardBatch>,
    items: usize,
    portion_min: usize,
}

impl Intake {
    /// `portion_min` is [`PORTION_MIN`], or `usize::MAX` where the stages cannot overlap.
    pub const fn new(portion_min: usize) -> Self {
        Self { batches: VecDeque::new(), items: 0, portion_min }
    }

    /// Adds a batch after the others.
    pub fn push(&mut self, batch: ShardBatch) {
        self.items += batch.items.len();
        self.batches.push_back(batch);
    }

    /// Whether no batch waits.
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Whether the turn of `replica` should end before its portion. In a shutdown it must not, because it may be the last.
    pub fn is_long(&self, replica: &Replica, now: Instant) -> bool {
        self.items > self.portion_min && replica.takes_portions(now)
    }

    /// Removes all batches, oldest first.
    pub fn take_all(&mut self) -> impl Iterator<Item = ShardBatch> {
        self.take(usize::MAX)
    }

    /// Removes the batches for this turn of `replica`, oldest first.
    pub fn take_portion(&mut self, replica: &Replica, now: Instant) -> impl Iterator<Item = ShardBatch> + use<'_> {
        let takes_all = self.batches.len() >= BATCHES_MAX || !replica.takes_portions(now);
        self.take(if takes_all { usize::MAX } else { self.portion_min.max(self.items / 2) })
    }

    fn take(&mut self, items_min: usize) -> impl Iterator<Item = ShardBatch> + use<'_> {
        let mut taken = 0;
        let mut count = 0;
        while let Some(batch) = self.batches.get(count).filter(|_| taken < items_min) {
            taken += batch.items.len();
            count += 1;
        }
        self.items -= taken;
        self.batches.drain(..count)
    }
}
