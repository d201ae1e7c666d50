//! In a quarter of the runs, every server archives into one store, which is away from time to time. At the end, the
//! archive must equal the ledger.
//!
//! The archivers get no snapshot before the end, and hold files only on a small volume. So they leave many gaps.

use std::collections::BTreeMap;
use std::time::Duration;

use zoo_core::ids::{HistoryId, Zxid};
use zoo_core::storage::archive::{
    self, ArchiveError, Archiver, Committed, MemoryStore, Mode, Source, Target, Timeline,
};
use zoo_core::storage::engine::Hold;
use zoo_core::storage::recovery;

use crate::network::Life;
use crate::random::Random;
use crate::run::{PROGRESS_WITHIN, must_progress};
use crate::world::World;

const INTERVAL: Duration = Duration::from_millis(700);

/// The store, and the archiver of each server's process.
pub struct Archive {
    store: MemoryStore,
    random: Random,
    archivers: BTreeMap<usize, Thread>,
    /// While there are faults, no server reaches the store until this time.
    away_until: u64,
    /// Whether a member's lineage has lacked earlier epochs, as under an Apache leader. It may then be unable to prove
    /// that the timeline is its own. "Timelines" in the backup guide says so.
    lacks_ids: bool,
}

struct Thread {
    life: Life,
    archiver: Archiver,
    committed: Option<Committed>,
}

impl Archive {
    pub fn of(seed: u64) -> Option<Self> {
        let random = Random::new(seed ^ 0xa2c4);
        seed.is_multiple_of(4).then(|| Self {
            store: MemoryStore::default(),
            random,
            archivers: BTreeMap::new(),
            away_until: 0,
            lacks_ids: false,
        })
    }
}

impl World {
    /// Runs one step of the server's archiver. Call this after a turn of the replica, when the ledger has seen all that is published.
    pub fn archive_turn(&mut self, server: usize) {
        let (Some(archive), own) = (&mut self.archive, &self.servers[server]) else { return };
        let Some(process) = &own.process else { return };
        if archive.random.per_mille(1) {
            archive.away_until = self.now + archive.random.below(8_000_000);
        }
        if archive.archivers.get(&server).is_none_or(|thread| thread.life != own.life) {
            let defaults = archive::Options::new(Mode::Continuous { keep: None }, !self.plan.is_ensemble());
            let options = archive::Options { interval: INTERVAL, object_len: 4000, log_len_min: 8000, ..defaults };
            let memory = archive.archivers.get(&server).map(|thread| thread.archiver.memory().clone());
            let archiver = Archiver::new(options, memory.unwrap_or_default(), archive.random.next_u64());
            archive.archivers.insert(server, Thread { life: own.life, archiver, committed: None });
        }
        let thread = archive.archivers.get_mut(&server).expect("it was just inserted");
        thread.committed =
            process.replica.committed(own.clock.now(self.now).instant).or_else(|| thread.committed.take());
        archive.lacks_ids |= self.plan.is_ensemble()
            && thread.committed.as_ref().is_some_and(|it| it.lineage.origin() == HistoryId::UNKNOWN);
        if self.is_faulty && (self.now < archive.away_until || self.plan.volume.is_some_and(|it| it.lacks_store)) {
            return;
        }
        let (mut log, mut snapshots) = (process.disk.clone(), process.disk.clone());
        let source = Source { log: &mut log, snapshots: &mut snapshots, committed: thread.committed.clone() };
        let now = own.clock.now(self.now);
        if let Err(error) = thread.archiver.step(&archive.store, source, now.instant, now.wall) {
            let is_possible = match error {
                ArchiveError::Source(_) | ArchiveError::Unproven(_) | ArchiveError::AwaitsWrite(_) => true,
                ArchiveError::Foreign => !self.plan.interventions.is_empty(),
                _ => false,
            };
            self.trace(|| format!("server {server} cannot archive: {error}"));
            self.check(if is_possible { Ok(()) } else { Err(format!("server {server} cannot archive: {error}")) });
        }
    }

    /// The files that a server on a small volume keeps for its archiver.
    pub fn hold_for_archive(&self, server: usize) -> Option<Hold> {
        let status = self.plan.volume.and(self.archive.as_ref())?.archivers.get(&server)?.archiver.status();
        Some(Hold { after: status.needs_after(), bytes_max: u64::MAX, snapshot: status.needs_snapshot })
    }

    /// Waits until the archive is complete, and compares it with the ledger. The servers must agree and be quiet.
    pub fn judge_archive(&mut self) {
        if self.archive.is_none() || self.violation.is_some() {
            return;
        }
        let statuses = |world: &Self| {
            let threads = world.archive.iter().flat_map(|archive| archive.archivers.values());
            threads.map(|thread| thread.archiver.status().clone()).collect::<Vec<_>>()
        };
        let last = self.ledger.last();
        let complete = |world: &Self| {
            let has_last = |it: &archive::Status| it.archived.is_some_and(|end| end.zxid >= last) && it.error.is_none();
            statuses(world).into_iter().find(|status| has_last(status) && status.newest_snapshot.is_some())?.timeline
        };
        // An archiver that was attached to a history before the operator replaced it needs a few rounds to notice.
        self.run_until(4 * INTERVAL.as_micros() as u64, |_| false);
        if !self.run_until(PROGRESS_WITHIN / 4, |world| complete(world).is_some()) && self.grant_snapshots() {
            self.run_until(PROGRESS_WITHIN / 4, |world| complete(world).is_some());
        }
        let is_refused =
            |status: &archive::Status| matches!(status.error, Some(ArchiveError::Foreign | ArchiveError::Unproven(_)));
        let may_be_refused = !self.plan.interventions.is_empty() || self.lacks_ids();
        if may_be_refused {
            // After a change of its role, an archiver has no verdict until its next attempt.
            self.run_until(PROGRESS_WITHIN / 4, |world| {
                complete(world).is_some() || statuses(world).iter().all(is_refused)
            });
        }
        let verdict = match complete(self) {
            Some(timeline) => self.compare_archive(timeline, last).map_err(|problem| format!("the archive: {problem}")),
            None if may_be_refused && statuses(self).iter().all(is_refused) => Ok(()),
            None => Err(format!("the archive does not reach {last}: {:?}", statuses(self))),
        };
        self.check(verdict);
    }

    /// Passes the archivers' requests for a snapshot on to their replicas, as a real server does at once. A snapshot
    /// begins only with the next write, so the clients write once more. Returns whether there was a request.
    fn grant_snapshots(&mut self) -> bool {
        let mut is_requested = false;
        for (server, thread) in self.archive.iter_mut().flat_map(|archive| &mut archive.archivers) {
            if let Some(process) = &mut self.servers[*server].process
                && thread.archiver.take_snapshot_request()
            {
                process.replica.request_snapshot();
                is_requested = true;
            }
        }
        if is_requested {
            self.clients.iter_mut().for_each(|client| client.is_retired = false);
            must_progress(self, "for the archive", 1, |_| true);
            self.clients.iter_mut().for_each(|client| client.is_retired = true);
        }
        is_requested
    }

    fn lacks_ids(&self) -> bool {
        self.archive.as_ref().is_some_and(|archive| archive.lacks_ids)
    }

    fn compare_archive(&mut self, number: u32, last: Zxid) -> Result<(), Box<dyn std::error::Error>> {
        let store = &self.archive.as_ref().expect("this run archives").store;
        let options = recovery::Options { threads: 0, ..recovery::Options::default() };
        // An abandoned timeline may lack its snapshot, and that is no damage.
        if let Some(problem) =
            archive::verify(store, &options, &mut |_| {})?.problems.into_iter().find(ArchiveError::is_damage)
        {
            return Err(problem.into());
        }
        let is_one_history = self.plan.interventions.is_empty() && self.ledger.timeline.forks == 0;
        if is_one_history && !self.lacks_ids() && archive::timelines(store)? != [1] {
            return Err("one history has several timelines".into());
        }
        let timeline = Timeline::read(store, number)?;
        let spans = timeline.spans(store)?;
        // The operator's new history may begin within a gap.
        for span in &spans[if is_one_history { 0 } else { spans.len() - 1 }..] {
            let Some(from) = span.from else { continue };
            let entries = self.ledger.entries.iter().map(|entry| &entry.logged);
            let mut expected = entries.filter(|logged| logged.zxid > from.zxid && logged.zxid <= span.to.zxid);
            let mut wrong = None;
            timeline.records(store, from.zxid, &mut |zxid, payload| {
                let is_next = expected.next().is_some_and(|next| next.zxid == zxid && *next.bytes == *payload);
                wrong = (!is_next).then_some(zxid);
                is_next
            })?;
            if let Some(zxid) = wrong.or_else(|| expected.next().map(|missing| missing.zxid)) {
                return Err(format!("it differs from the ledger at {zxid}").into());
            }
        }
        let mut loaded = archive::load(store, Some(number), Target::Newest, &options, &mut |_| {})?;
        self.stats.archive_gaps += spans.len() as u64 - 1;
        self.stats.archive_timelines += u64::from(number) - 1;
        // Sessions may have expired since, and the model has only the newest tree.
        if self.ledger.last() == last {
            self.ledger.compare_tree(0, &loaded.tree.create_version())?;
        }
        Ok(())
    }
}
