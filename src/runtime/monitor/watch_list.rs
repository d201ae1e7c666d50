//! A copy of a shard's data watches for `wchc` and `wchp`, and their count for `wchs`. A shard can have millions of
//! watches, so it visits them in slices and serves its clients between the slices.

use std::collections::HashSet;
use std::sync::{Mutex, PoisonError};

use foldhash::fast::FixedState;
use zoo_core::ids::SessionId;
use zoo_core::watch::{WatchSummary, WatchTable, Watcher};

/// The amount of work in one slice, in the units of [`WatchTable::list_some`]. A slice takes well under a millisecond.
const SLICE_WORK: usize = 4096;

/// A list of watched paths and their sessions, packed into only three allocations. The shard's thread builds the list,
/// but another thread frees it. With many small allocations, that other thread would keep the shard's allocator locked.
#[derive(Debug, Default)]
pub(crate) struct WatchList {
    text: String,
    sessions: Vec<SessionId>,
    /// For each path: its end offset in `text`, and the end offset of its watchers in `sessions`.
    ends: Vec<(usize, usize)>,
    /// The position in the watch table at which `add_slice` continues copying.
    position: usize,
}

impl WatchList {
    /// Copies the next slice of the watch table, and returns whether more slices remain.
    pub(crate) fn add_slice(
        &mut self,
        table: &WatchTable,
        mut session_of: impl FnMut(Watcher) -> Option<SessionId>,
    ) -> bool {
        let next = table.list_some(self.position, SLICE_WORK, |path, watchers| {
            self.text.push_str(path);
            self.sessions.extend(watchers.filter_map(&mut session_of));
            self.ends.push((self.text.len(), self.sessions.len()));
        });
        next.inspect(|next| self.position = *next).is_some()
    }

    /// Each path and the sessions that watch it.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &[SessionId])> {
        let starts = std::iter::once(&(0, 0)).chain(&self.ends);
        starts.zip(&self.ends).map(|(start, end)| (&self.text[start.0..end.0], &self.sessions[start.1..end.1]))
    }

    /// An upper bound of the list's memory. Its vectors may be half empty.
    pub(crate) fn bytes(&self) -> usize {
        2 * (self.text.len() + size_of_val(&*self.sessions) + size_of_val(&*self.ends))
    }
}

/// Counts a shard's data watches. Several shards may watch the same path, so each can add the hashes of its paths.
#[derive(Debug, Default)]
pub(crate) struct WatchCount {
    summary: WatchSummary,
    /// [`WatchTable::data_path_changes`], from before the first hash.
    changes: u64,
    hashes: Vec<u64>,
    position: usize,
}

impl WatchCount {
    /// Takes the table's counters.
    pub(crate) fn read_counters(&mut self, table: &WatchTable) {
        self.summary = table.summary();
        self.changes = table.data_path_changes();
    }

    /// Hashes the paths of the next slice of the watch table, and returns whether more slices remain. All shards must use
    /// the same `hash`.
    pub(crate) fn add_slice(&mut self, table: &WatchTable, hash: impl Fn(&[u8]) -> u64) -> bool {
        let next = table.list_some(self.position, SLICE_WORK, |path, _| self.hashes.push(hash(path.as_bytes())));
        next.inspect(|next| self.position = *next).is_some()
    }

    /// An upper bound of the memory of this count, and of its copy in [`PathCount::summary`].
    pub(crate) fn bytes(&self) -> usize {
        5 * self.hashes.len() * size_of::<u64>()
    }
}

/// Finds the number of paths that all shards together watch. It keeps the last one, which holds until a shard's paths change.
#[derive(Debug, Default)]
pub(crate) struct PathCount {
    /// The sum of the shards' changes, and the number of paths at that time.
    last: Mutex<(u64, usize)>,
}

impl PathCount {
    /// Makes the counts of all shards add up without hashes. Returns false if that is not possible.
    pub(crate) fn try_complete(&self, mut counts: Vec<&mut WatchCount>) -> bool {
        let changes: u64 = counts.iter().map(|count| count.changes).sum();
        counts.retain(|count| count.summary.paths > 0);
        if counts.len() <= 1 {
            return true;
        }
        let (counted_at, paths) = *self.last.lock().unwrap_or_else(PoisonError::into_inner);
        counts.iter_mut().for_each(|count| count.summary.paths = 0);
        counts[0].summary.paths = paths;
        counted_at == changes
    }

    /// Merges the counts of all shards, which are complete or have hashes.
    pub(crate) fn summary(&self, counts: &[&WatchCount]) -> WatchSummary {
        let sum = |part: fn(&WatchCount) -> usize| counts.iter().copied().map(part).sum();
        let mut paths = sum(|count| count.summary.paths);
        if let hashes @ 1.. = sum(|count| count.hashes.len()) {
            let mut distinct = HashSet::<u64, _>::with_capacity_and_hasher(hashes, FixedState::default());
            counts.iter().for_each(|count| distinct.extend(&count.hashes));
            paths = distinct.len();
            let changes = counts.iter().map(|count| count.changes).sum();
            *self.last.lock().unwrap_or_else(PoisonError::into_inner) = (changes, paths);
        }
        WatchSummary {
            watchers: sum(|count| count.summary.watchers),
            paths,
            watches: sum(|count| count.summary.watches),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use zoo_core::watch::{WatchKind, WatcherType};

    use super::*;

    #[test]
    fn paths_are_hashed_only_if_several_shards_have_some_and_they_have_changed() {
        let total = PathCount::default();
        let count = |tables: &[WatchTable; 2]| {
            let read = |table| {
                let mut count = WatchCount::default();
                count.read_counters(table);
                count
            };
            let mut counts = [read(&tables[0]), read(&tables[1])];
            let is_complete = total.try_complete(counts.iter_mut().collect());
            for (count, table) in counts.iter_mut().zip(tables).filter(|_| !is_complete) {
                *count = read(table);
                while count.add_slice(table, |path| path.iter().fold(0, |hash, byte| hash << 8 | u64::from(*byte))) {}
            }
            (total.summary(&counts.each_ref()).paths, is_complete)
        };
        let mut tables = [WatchTable::new(1), WatchTable::new(1)];
        tables[0].add("/a", WatchKind::Data, Watcher(1));
        tables[0].add("/b", WatchKind::Data, Watcher(1));
        assert_eq!(count(&tables), (2, true));
        tables[1].add("/b", WatchKind::Data, Watcher(1));
        assert_eq!([count(&tables), count(&tables)], [(2, false), (2, true)]);
        // Each shard has as many paths as before.
        tables[1].remove("/b", WatcherType::Any, Watcher(1));
        tables[1].add("/c", WatchKind::Data, Watcher(1));
        assert_eq!([count(&tables), count(&tables)], [(3, false), (3, true)]);
        tables[0].remove("/a", WatcherType::Any, Watcher(1));
        assert_eq!(count(&tables), (2, false));
    }

    #[test]
    fn watches_that_outlast_the_copy_are_listed_once() {
        let mut table = WatchTable::new(1);
        let lasting: BTreeSet<_> = (0..3 * SLICE_WORK).map(|number| format!("/lasting/{number}")).collect();
        for path in &lasting {
            table.add(path, WatchKind::Data, Watcher(1));
            table.add(path, WatchKind::Child, Watcher(2));
            table.add(&format!("{path}/brief"), WatchKind::Data, Watcher(3));
        }
        let (mut list, mut slices) = (WatchList::default(), 1);
        while list.add_slice(&table, |watcher| Some(SessionId(watcher.0.into()))) {
            slices += 1;
            for path in lasting.iter().skip(slices * 100).take(100) {
                table.remove(&format!("{path}/brief"), WatcherType::Any, Watcher(3));
                table.add(&format!("{path}/new"), WatchKind::Data, Watcher(3));
            }
        }
        assert!(slices > 6, "{slices} slices");
        let mut listed: Vec<_> = list.iter().filter(|(_, sessions)| *sessions != [SessionId(3)]).collect();
        listed.sort_unstable();
        assert!(listed.into_iter().eq(lasting.iter().map(|path| (path.as_str(), &[SessionId(1)][..]))));
    }
}
