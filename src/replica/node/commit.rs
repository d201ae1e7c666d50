//! The commit path: adds records to the open batch, logs the batch, and publishes it to the shards.

use super::*;
use crate::storage::core::Command;
use crate::storage::image::ImageSource;
use crate::storage::log::Batch;

impl Replica {
    /// Adds the record that the pipeline has just produced to the open batch.
    pub(super) fn booked(&mut self, zxid: Zxid) {
        let len = self.record.len() as u64;
        self.open.log.push(zxid, &self.record);
        if self.ensemble.is_some() {
            self.open.proposals.extend_from_slice(&self.record);
            self.open.proposal_ends.push((zxid, self.open.proposals.len()));
        }
        self.record.clear();
        self.open.last = Some(zxid);
        self.open.made.note(self.now.instant);
        self.open.records += 1;
        self.open.segment_has_records = true;
        self.stats.txn_count += 1;
        let [last, min, max] = &mut self.stats.proposal_size;
        *last = len;
        *min = if *min == 0 { len } else { len.min(*min) };
        *max = len.max(*max);
    }

    pub(super) fn end_segment(&mut self) {
        let version = if self.open.segment_has_records { self.pipeline.cut() } else { self.newest_version() };
        self.open.end_segment(version);
        self.segment_number += 1;
    }

    /// The newest version that was cut.
    pub(super) fn newest_version(&self) -> Version {
        let in_open = self.open.closed.last();
        let in_flight = self.in_flight.back().and_then(|batch| batch.segments.last());
        in_open.or(in_flight).map_or(&self.published_version, |segment| &segment.version).clone()
    }

    /// Closes the open batch, hands its records to the log, and, on a leader, to the peers at the same time.
    pub(super) fn launch(&mut self, now: Now) {
        self.gathering.release();
        self.end_segment();
        let batch = std::mem::replace(&mut self.open, OpenBatch::new(self.options.shards));
        self.measure_launch(&batch);
        let awaits_configuration =
            batch.reconfiguration.is_some() || batch.awaits_configuration && self.is_reconfiguring();
        if let (Some(zxid), Some(membership)) = (batch.last, batch.reconfiguration) {
            self.propose_configuration(now, zxid, membership);
        }
        if let Some(records) = batch.log.finish() {
            self.append(records, batch.records);
        }
        let newest = batch.closed.last().expect("a segment was ended just now").version.zxid();
        // A learner logs its records elsewhere and applies them on commit. It still needs snapshots, or its log would
        // grow forever. The sessions must match the snapshot's version.
        let is_served = self.is_deciding() || self.is_forwarding();
        let is_due = is_served && newest == self.pipeline.view().zxid() && self.is_snapshot_due();
        let snapshot_sessions = is_due.then(|| self.pipeline.sessions().iter().collect());
        let (last, unconfirmed_syncs) = (batch.last, batch.unconfirmed_syncs);
        self.in_flight.push_back(InFlight {
            last,
            segments: batch.closed,
            snapshot_sessions,
            unconfirmed_syncs,
            awaits_configuration,
            launched: self.now.instant,
            made: batch.made,
        });
        self.propose(now, batch.proposals, &batch.proposal_ends);
    }

    /// Hands records to the log. The caller is responsible for checking the space.
    pub(super) fn append(&mut self, batch: Batch, records: u64) {
        let log_bytes = batch.cost();
        self.trigger.logged(records, log_bytes);
        self.stats.batch_count += 1;
        self.log_given += log_bytes;
        if let Some(ensemble) = &mut self.ensemble {
            ensemble.log_end = batch.last();
        }
        self.actions.push_back(Action::Log(Command::Append(batch)));
    }

    /// Whether to snapshot the version being cut now. If so, marks the snapshot as running.
    fn is_snapshot_due(&mut self) -> bool {
        let is_due = self.trigger.is_due() && !self.snapshot_running;
        if is_due {
            self.snapshot_running = true;
            self.trigger.reset();
        }
        is_due
    }

    /// Marks batches up to `through` as committed: durable locally on a standalone server, or on a quorum in an
    /// ensemble.
    pub(super) fn handle_committed(&mut self, through: Zxid) {
        for batch in &mut self.in_flight {
            match batch.last {
                None => {}
                Some(last) if last <= through => {
                    batch.last = None;
                    if self.ensemble.is_some() {
                        Self::measure_committed(&mut self.stats, batch, self.now.instant);
                    } else {
                        self.gathering.answer(batch.made.count(), self.now.instant.since(batch.launched));
                    }
                }
                Some(_) => break,
            }
        }
        self.publish_ready();
    }

    /// Publishes batches in order, stopping at the first one that is not ready.
    pub(super) fn publish_ready(&mut self) {
        let mut segments = Vec::new();
        let is_ready =
            |batch: &InFlight| batch.last.is_none() && batch.unconfirmed_syncs == 0 && !batch.awaits_configuration;
        while self.in_flight.front().is_some_and(is_ready) {
            let batch = self.in_flight.pop_front().expect("there is a front");
            let newest = &batch.segments.last().expect("every batch has a segment").version;
            assert!(newest.zxid() >= self.published, "a published version is never older than the one before");
            self.published = newest.zxid();
            self.published_version = newest.clone();
            if let Some(sessions) = batch.snapshot_sessions {
                self.snapshot_waiting = Some((newest.clone(), sessions));
            }
            self.measure_applied(&batch.made);
            if segments.is_empty() {
                segments = batch.segments;
            } else {
                segments.extend(batch.segments);
            }
        }
        if segments.is_empty() {
            return;
        }
        self.close_overdue(&segments);
        let published = Arc::new(Published { segments, decided: self.now.instant });
        for shard in 0..self.options.shards {
            self.actions.push_back(Action::ToShard(shard, ToShard::Published(published.clone())));
        }
        self.begin_snapshot();
    }

    /// Starts the pending snapshot once the log is durable up to its zxid. Otherwise recovery could find a log that
    /// ends before the snapshot. Only ensemble members have to wait, because a quorum can commit before the local disk
    /// has finished.
    pub(super) fn begin_snapshot(&mut self) {
        let durable = self.ensemble.as_ref().map(|ensemble| ensemble.log_durable);
        let is_covered = |(version, _): &mut (Version, Vec<(SessionId, i32)>)| {
            durable.is_none_or(|durable| version.zxid() <= durable)
        };
        if let Some((version, sessions)) = self.snapshot_waiting.take_if(is_covered) {
            self.actions.push_back(Action::Log(Command::Snapshot(Box::new(ImageSource::new(version, sessions)))));
        }
    }
}
