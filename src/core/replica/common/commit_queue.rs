//! Queues batches of writes until they are committed and published, and holds the tree version that clients see.
//! A batch enters the queue when it is submitted to the log.

use std::collections::VecDeque;
use std::ops::Range;

use super::meter::Meter;
use super::open_batch::SealedBatch;
use super::snapshots::{SessionList, Snapshots};
use super::timestamps::Timestamps;
use crate::ids::Zxid;
use crate::replica::batch::SubBatch;
use crate::time::Instant;
use crate::tree::Version;

/// A batch that is closed to new writes but not yet published.
struct InFlight {
    /// The batch's last zxid, while the batch waits for its commit. `None` once the batch is committed. Also `None` for
    /// a batch without records, which is queued only so that its responses do not overtake earlier ones.
    uncommitted: Option<Zxid>,
    /// The batch's sub-batches. There is always at least one.
    sub_batches: Vec<SubBatch>,
    /// The number of `sync` requests that wait for a quorum to confirm that the leader still leads.
    unconfirmed_syncs: u32,
    /// Whether the batch must wait until a new configuration is saved. A batch must wait if it holds the response to
    /// the `reconfig` request that created this configuration.
    awaits_configuration: bool,
    /// The sessions that exist at the batch's last tree version. Set only if that version is to be saved as a snapshot.
    snapshot_sessions: Option<SessionList>,
    submitted_at: Instant,
    /// When each of the batch's records was created.
    created_at: Timestamps,
}

impl InFlight {
    const fn is_committed(&self) -> bool {
        self.uncommitted.is_none()
    }

    const fn is_ready(&self) -> bool {
        self.is_committed() && self.unconfirmed_syncs == 0 && !self.awaits_configuration
    }

    fn version(&self) -> &Version {
        &self.sub_batches.last().expect("every batch has a sub-batch").version
    }
}

/// Publishes batches in the order in which they were handed to the log, even if a later batch is ready first.
pub(crate) struct CommitQueue {
    batches: VecDeque<InFlight>,
    /// The newest version of the tree that clients are allowed to see.
    published: Version,
    /// The number of batches that have entered the queue.
    submitted: u64,
}

impl CommitQueue {
    pub(super) const fn new(published: Version) -> Self {
        Self { batches: VecDeque::new(), published, submitted: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.batches.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub(crate) fn last_submitted_at(&self) -> Option<Instant> {
        self.batches.back().map(|batch| batch.submitted_at)
    }

    /// The numbers of the queued batches. The open batch gets the number at the end of this range.
    pub(crate) fn numbers(&self) -> Range<u64> {
        self.submitted - self.batches.len() as u64..self.submitted
    }

    pub(super) fn sub_batches(&self) -> impl Iterator<Item = &SubBatch> {
        self.batches.iter().flat_map(|batch| &batch.sub_batches)
    }

    pub(super) const fn published(&self) -> &Version {
        &self.published
    }

    /// Replaces the published version when a role starts or the state is replaced.
    pub(super) fn set_published(&mut self, version: Version) {
        self.published = version;
    }

    /// The tree version of the newest queued batch, or the published version if the queue is empty.
    pub(super) fn newest_version(&self) -> &Version {
        self.batches.back().map_or(&self.published, InFlight::version)
    }

    /// Finds the newest queued batch whose records all have zxids at or below `through`, and returns that batch's tree
    /// version.
    pub(crate) fn version_through(&self, through: Zxid) -> Option<&Version> {
        let covered = self.batches.iter().take_while(|batch| batch.uncommitted.is_none_or(|last| last <= through));
        covered.last().map(InFlight::version)
    }

    /// Queues a batch that has just been closed to new writes. The batch waits in the queue for its commit.
    pub(super) fn push(
        &mut self,
        now: Instant,
        batch: SealedBatch,
        awaits_configuration: bool,
        snapshot_sessions: Option<SessionList>,
    ) {
        let (uncommitted, unconfirmed_syncs) = (batch.last(), batch.unconfirmed_syncs());
        let (sub_batches, created_at) = batch.into_parts();
        self.submitted += 1;
        self.batches.push_back(InFlight {
            uncommitted,
            sub_batches,
            unconfirmed_syncs,
            awaits_configuration,
            snapshot_sessions,
            submitted_at: now,
            created_at,
        });
    }

    /// Marks the batches up to `through` as committed. For latency measurements, calls `each` once per batch. The
    /// callback receives the creation times of the batch's records and the time at which the batch was closed.
    pub(super) fn commit(&mut self, through: Zxid, mut each: impl FnMut(&Timestamps, Instant)) {
        for batch in &mut self.batches {
            match batch.uncommitted {
                None => {}
                Some(last) if last <= through => {
                    batch.uncommitted = None;
                    each(&batch.created_at, batch.submitted_at);
                }
                Some(_) => break,
            }
        }
    }

    /// Marks the oldest waiting `sync` request as confirmed: a quorum has acknowledged that this server still leads.
    /// Returns false if no batch in this queue has a waiting `sync`.
    pub(super) fn confirm_sync(&mut self) -> bool {
        let Some(oldest) = self.batches.iter_mut().find(|batch| batch.unconfirmed_syncs > 0) else { return false };
        oldest.unconfirmed_syncs -= 1;
        true
    }

    /// Whether a committed batch waits for a configuration to be saved.
    pub(crate) fn awaits_configuration(&self) -> bool {
        self.batches.iter().any(|batch| batch.awaits_configuration && batch.is_committed())
    }

    /// Releases the batches that wait for a configuration to be saved. Returns whether there were any.
    pub(super) fn release_configuration(&mut self) -> bool {
        let mut was_waiting = false;
        for batch in self.batches.iter_mut().filter(|batch| batch.is_committed()) {
            was_waiting |= std::mem::take(&mut batch.awaits_configuration);
        }
        was_waiting
    }

    /// Removes the batches that are ready to be published from the front of the queue, and advances the published
    /// version. Stops at the first batch that is not ready. Returns the sub-batches of the removed batches.
    pub(super) fn take_ready(&mut self, now: Instant, snapshots: &mut Snapshots, meter: &mut Meter) -> Vec<SubBatch> {
        let mut sub_batches = Vec::new();
        while let Some(batch) = self.batches.pop_front_if(|batch| batch.is_ready()) {
            let newest = batch.version();
            assert!(newest.zxid() >= self.published.zxid(), "a published version is never older than the one before");
            self.published = newest.clone();
            if let Some(sessions) = batch.snapshot_sessions {
                snapshots.await_log(self.published.clone(), sessions);
            }
            meter.record_applied(now, &batch.created_at);
            if sub_batches.is_empty() {
                sub_batches = batch.sub_batches;
            } else {
                sub_batches.extend(batch.sub_batches);
            }
        }
        sub_batches
    }

    /// Whether the tree version of a queued batch has been chosen for the next snapshot.
    pub(super) fn has_snapshot(&self) -> bool {
        self.batches.iter().any(|batch| batch.snapshot_sessions.is_some())
    }

    pub(super) fn clear(&mut self) {
        self.batches.clear();
    }

    /// The number of znode changes in the queued batches that are not committed yet.
    pub(crate) fn uncommitted_changes(&self) -> u64 {
        let uncommitted = self.batches.iter().filter(|batch| !batch.is_committed());
        uncommitted.flat_map(|batch| &batch.sub_batches).map(|sub_batch| sub_batch.changes.len() as u64).sum()
    }
}
