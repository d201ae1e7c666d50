//! Collects the shards to wake for batches that have no response for them. Waking all shards for each commit would cost
//! more than the commit.

/// Batches that wait keep old versions of the tree alive. So every shard is woken after this many bytes of records.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// A batch counts as this many bytes more, so that a shard's inbox stays mostly empty.
const BATCH_BYTES: usize = 4 << 10;

pub(super) struct IdleShards {
    /// The shards to wake at the end of this turn.
    due: Vec<usize>,
    /// For each shard, an upper bound of the bytes that wait for it.
    waiting: Vec<usize>,
}

impl IdleShards {
    pub(super) fn new(shards: usize) -> Self {
        // With different starts, no write has to wait until all shards are woken.
        Self { due: Vec::new(), waiting: (0..shards).map(|shard| shard * (WAITING_BYTES_MAX / shards)).collect() }
    }

    pub(super) fn note_logged(&mut self, bytes: usize) {
        self.waiting.iter_mut().for_each(|waiting| *waiting += bytes);
    }

    /// Makes the next batch wake every shard.
    pub(super) fn hurry(&mut self) {
        self.note_logged(WAITING_BYTES_MAX);
    }

    /// Call this once the batch is in the shard's inbox. `is_awaited` says whether it may cause output there.
    pub(super) fn add(&mut self, shard: usize, is_awaited: bool) {
        let waiting = self.waiting[shard] + BATCH_BYTES;
        self.waiting[shard] = waiting % WAITING_BYTES_MAX;
        if is_awaited || waiting >= WAITING_BYTES_MAX {
            self.due.push(shard);
        }
    }

    /// The shards to wake at the end of the turn.
    pub(super) fn take_due(&mut self) -> impl Iterator<Item = usize> {
        self.due.drain(..)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_shard_is_woken_only_when_much_waits() {
        for (bytes, expected) in [(0, [4, 4, 1024]), (WAITING_BYTES_MAX, [1024; 3])] {
            let (mut idle_shards, mut woken) = (IdleShards::new(3), [0; 3]);
            for _ in 0..1024 {
                idle_shards.note_logged(bytes);
                (0..3).for_each(|shard| idle_shards.add(shard, shard == 2));
                idle_shards.take_due().for_each(|shard| woken[shard] += 1);
            }
            assert_eq!(woken, expected);
        }
    }
}
