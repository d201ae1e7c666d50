//! A server's lease, as in `src/runtime/server/shard/lease.rs`: shards process client requests only while the lease is valid.

use zoo_core::time::Instant;

use crate::plan::Sabotage;
use crate::shard::Shard;
use crate::world::World;

impl World {
    /// Passes the replica's lease to the shards, and wakes the shards that are waiting for it.
    pub fn grant_lease(&mut self, server: usize) {
        let is_endless = self.sabotages(Sabotage::EndlessLease);
        let Some(process) = self.process(server) else { return };
        let until = if is_endless { Instant(u64::MAX) } else { process.replica.serves_until() };
        if std::mem::replace(&mut process.lease, until) == until {
            return;
        }
        for shard in 0..self.plan.shards {
            let waits = |shard: &Shard| shard.is_silent || !shard.deferred_frames.is_empty();
            if self.process(server).is_some_and(|process| waits(&process.shards[shard])) {
                self.wake_shard(server, shard);
            }
        }
    }

    /// Lets a shard process its clients' frames while its lease is valid.
    pub fn process_frames(&mut self, server: usize, shard: usize) {
        let now = self.servers[server].clock.now(self.now).instant;
        let Some(process) = self.process(server) else { return };
        if now > process.shards[shard].lease && now <= process.lease {
            process.shards[shard].lease = process.lease;
            // The replica may have seen sessions end before it granted this lease. Process its queued messages first,
            // so that the shard knows that those sessions have ended.
            for message in std::mem::take(&mut process.shard_inboxes[shard]) {
                process.shards[shard].handle_message(message, now);
            }
        }
        let shard = &mut process.shards[shard];
        shard.is_silent &= now > shard.lease;
        while now <= shard.lease
            && let Some((stream, frame)) = shard.deferred_frames.pop_front()
        {
            shard.frame(stream, &frame);
        }
    }
}
