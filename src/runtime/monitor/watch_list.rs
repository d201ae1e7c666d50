//! A copy of a shard's data watches for `wchc` and `wchp`, and their count for `wchs`. A shard can have millions of
//! watches, so it visits them in slices and serves its clients between the slices.

use std::collections::HashSet;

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

/// Counts a shard's data watches. Several shards may watch the same path, so each of several adds the hashes of its paths.
#[derive(Debug, Default)]
pub(crate) struct WatchCount {
    summary: WatchSummary,
    hashes: Vec<u64>,
    position: usize,
}

impl WatchCount {
    /// Takes the table's counters. They are enough for a server with one shard.
    pub(crate) fn read_counters(&mut self, table: &WatchTable) {
        self.summary = table.summary();
    }

    /// Hashes the paths of the next slice of the watch table, and returns whether more slices remain. All shards must use
    /// the same `hash`.
    pub(crate) fn add_slice(&mut self, table: &WatchTable, hash: impl Fn(&[u8]) -> u64) -> bool {
        let next = table.list_some(self.position, SLICE_WORK, |path, _| self.hashes.push(hash(path.as_bytes())));
        next.inspect(|next| self.position = *next).is_some()
    }

    /// An upper bound of the memory of this count, and of its copy in [`Self::summary`].
    pub(crate) fn bytes(&self) -> usize {
        5 * self.hashes.len() * size_of::<u64>()
    }

    /// Merges the counts of all shards.
    pub(crate) fn summary(counts: &[&Self]) -> WatchSummary {
        if let [only] = counts {
            return only.summary;
        }
        let all = counts.iter().map(|count| count.hashes.len()).sum();
        let mut paths = HashSet::<u64, _>::with_capacity_and_hasher(all, FixedState::default());
        counts.iter().for_each(|count| paths.extend(&count.hashes));
        WatchSummary {
            watchers: counts.iter().map(|count| count.summary.watchers).sum(),
            paths: paths.len(),
            watches: counts.iter().map(|count| count.summary.watches).sum(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use zoo_core::watch::{WatchKind, WatcherType};

    use super::*;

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
