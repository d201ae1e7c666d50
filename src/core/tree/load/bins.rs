//! Sorts the znodes that are being loaded into bins, and builds their maps one bin at a time, on several threads.
//!
//! A znode goes into two bins: into the map of all znodes by the hash of its path, and into a child map by the hash of its
//! parent. Siblings are recognized by that hash alone. The map of all znodes reveals if two paths have the same hash, and
//! only then are the paths of their children read again.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use crate::tree::map::{Builder, Heap, Loose, Map, Rank, SUBTRIES, SharedStr, Subtrie};
use crate::tree::subtrees::Usage;
use crate::tree::znode::{ChildName, Znode, listed_bytes, name_in, split_path};

/// Calls the closure on one or more threads at once, and returns when all calls have returned.
pub type Crew<'a> = &'a dyn Fn(&(dyn Fn() + Sync));

/// A znode on its way into its parent's child map. All exist at once, so their size adds to the peak memory of a start.
struct Child {
    parent: Rank,
    name: Loose<ChildName>,
    path_len: u32,
    data_len: u32,
}

impl Child {
    fn new(parent: Rank, znode: &Znode, seed: u64) -> Self {
        let name = Loose::new(ChildName(znode.path.clone()), seed);
        Self { parent, name, path_len: znode.path.len() as u32, data_len: znode.data_len() as u32 }
    }
}

/// The children of one parent.
pub(super) struct Family {
    /// The path of one of them.
    pub(super) child: SharedStr,
    pub(super) names: Map<ChildName>,
    pub(super) usage: Usage,
    pub(super) list_bytes: u32,
}

impl Family {
    pub(super) fn parent(&self) -> &str {
        parent_of(&self.child)
    }
}

fn parent_of(path: &str) -> &str {
    split_path(path).expect("a child's path has a parent").0
}

/// The entries that one thread has collected.
#[derive(Default)]
struct Collected {
    znodes: [Vec<Loose<Znode>>; SUBTRIES],
    children: [Vec<Child>; SUBTRIES],
}

pub(super) struct Bins {
    seed: u64,
    own: Collected,
    /// Those of other threads. Whoever builds a bin joins its pieces.
    others: Vec<Collected>,
}

/// The maps of a tree. They belong to the heap, so their owner must clear them.
pub(super) struct Built {
    pub(super) znodes: Map<Znode>,
    pub(super) families: Vec<Family>,
    /// A path that several znodes have.
    pub(super) duplicate: Option<SharedStr>,
}

/// One bin, in the pieces that the threads have collected.
enum Job {
    Znodes(usize, Vec<Vec<Loose<Znode>>>),
    Children(usize, Vec<Vec<Child>>),
}

impl Job {
    fn len(&self) -> usize {
        match self {
            Self::Znodes(_, pieces) => pieces.iter().map(Vec::len).sum(),
            Self::Children(_, pieces) => pieces.iter().map(Vec::len).sum(),
        }
    }
}

/// What the jobs have built.
struct Done<'a> {
    heap: &'a mut Heap,
    subtries: [Option<Subtrie<Znode>>; SUBTRIES],
    /// With the ranks of their parents.
    families: [Vec<(Rank, Family)>; SUBTRIES],
    /// The paths of the znodes that share their rank with another.
    namesakes: BTreeMap<Rank, Vec<SharedStr>>,
}

impl Bins {
    pub(super) fn new(seed: u64) -> Self {
        Self { seed, own: Collected::default(), others: Vec::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.others.iter().chain([&self.own]).flat_map(|collected| &collected.znodes).map(Vec::len).sum()
    }

    /// The children get no space in advance, because most may have one parent.
    pub(super) fn reserve(&mut self, znodes: usize) {
        self.own.znodes.iter_mut().for_each(|bin| bin.reserve(znodes / SUBTRIES));
    }

    pub(super) fn add_znode(&mut self, znode: Znode) {
        let loose = Loose::new(znode, self.seed);
        self.own.znodes[loose.rank().subtrie()].push(loose);
    }

    pub(super) fn add_child(&mut self, parent: &str, znode: &Znode) {
        let parent = Rank::of::<Znode>(parent, self.seed);
        self.own.children[parent.subtrie()].push(Child::new(parent, znode, self.seed));
    }

    pub(super) fn append(&mut self, other: Self) {
        self.others.push(other.own);
        self.others.extend(other.others);
    }

    pub(super) fn build(mut self, heap: &mut Heap, crew: Crew<'_>) -> Built {
        let seed = self.seed;
        let jobs = Mutex::new(self.take_jobs());
        let next_job = || jobs.lock().expect("no job panics").pop();
        let done =
            Done { heap, subtries: Default::default(), families: Default::default(), namesakes: BTreeMap::new() };
        let done = Mutex::new(done);
        crew(&|| std::iter::from_fn(next_job).for_each(|job| run(job, seed, &done)));
        let Done { heap, subtries, families, namesakes } = done.into_inner().expect("no job panics");
        let znodes = Map::join(subtries.map(|subtrie| subtrie.expect("the crew has run all jobs")), heap);
        let mut apart = Vec::with_capacity(families.iter().map(Vec::len).sum());
        for (parent, family) in families.into_iter().flatten() {
            if namesakes.contains_key(&parent) {
                separate(family, &znodes, heap, &mut apart);
            } else {
                apart.push(family);
            }
        }
        let mut seen = BTreeSet::new();
        let duplicate = namesakes.values().flatten().find(|path| !seen.insert(&***path)).cloned();
        Built { znodes, families: apart, duplicate }
    }

    /// The longest job is the last, and begins first.
    fn take_jobs(&mut self) -> Vec<Job> {
        self.others.push(std::mem::take(&mut self.own));
        let mut jobs = Vec::new();
        for bin in 0..SUBTRIES {
            let znodes = self.others.iter_mut().map(|collected| std::mem::take(&mut collected.znodes[bin]));
            jobs.push(Job::Znodes(bin, znodes.collect()));
            let children = self.others.iter_mut().map(|collected| std::mem::take(&mut collected.children[bin]));
            jobs.push(Job::Children(bin, children.collect()));
        }
        jobs.sort_by_key(Job::len);
        jobs
    }
}

fn run(job: Job, seed: u64, done: &Mutex<Done<'_>>) {
    match job {
        Job::Znodes(bin, pieces) => {
            let mut znodes = joined(pieces);
            znodes.sort_unstable_by_key(Loose::rank);
            let namesakes = znodes.chunk_by(|one, other| one.rank() == other.rank()).filter(|equal| equal.len() > 1);
            let paths = |equal: &[Loose<Znode>]| equal.iter().map(|znode| znode.entry().path.clone()).collect();
            let namesakes: Vec<_> = namesakes.map(|equal| (equal[0].rank(), paths(equal))).collect();
            let mut builder = Builder::new(seed);
            znodes.into_iter().for_each(|znode| builder.push(znode));
            let subtrie = builder.take_subtrie();
            let mut done = done.lock().expect("no job panics");
            builder.finish(done.heap);
            done.subtries[bin] = Some(subtrie);
            done.namesakes.extend(namesakes);
        }
        Job::Children(bin, pieces) => {
            let mut builder = Builder::new(seed);
            let families = raise(joined(pieces), &mut builder);
            let mut done = done.lock().expect("no job panics");
            builder.finish(done.heap);
            done.families[bin] = families;
        }
    }
}

/// Appends the other pieces to the longest, so that few entries exist twice at any time.
fn joined<T>(mut pieces: Vec<Vec<T>>) -> Vec<T> {
    pieces.sort_unstable_by_key(|piece| Reverse(piece.len()));
    let mut pieces = pieces.into_iter();
    let mut all = pieces.next().unwrap_or_default();
    all.reserve_exact(pieces.as_slice().iter().map(Vec::len).sum());
    pieces.for_each(|piece| all.extend(piece));
    all
}

/// Builds one family for each rank of a parent.
fn raise(mut children: Vec<Child>, builder: &mut Builder<ChildName>) -> Vec<(Rank, Family)> {
    children.sort_unstable_by_key(|child| (child.parent, child.name.rank()));
    let mut families = Vec::new();
    let mut rest = children.into_iter().peekable();
    while let Some(first) = rest.peek() {
        let parent = first.parent;
        let path = first.name.entry().0.clone();
        // The paths of siblings differ in length as their names do.
        let listed_beyond_path = listed_bytes(name_in(&path)).wrapping_sub(first.path_len);
        let mut usage = Usage::default();
        let mut list_bytes = 0_u32;
        while let Some(child) = rest.next_if(|child| child.parent == parent) {
            usage = usage.plus(Usage::of_lens(child.path_len as usize, child.data_len as usize));
            list_bytes = list_bytes.wrapping_add(listed_beyond_path).wrapping_add(child.path_len);
            builder.push(child.name);
        }
        families.push((parent, Family { child: path, names: builder.take_map(), usage, list_bytes }));
    }
    families
}

/// Divides a family that may have the children of several parents.
fn separate(mut mixed: Family, znodes: &Map<Znode>, heap: &mut Heap, apart: &mut Vec<Family>) {
    let seed = heap.seed();
    let rank = Rank::of::<Znode>(mixed.parent(), seed);
    let mut by_parent: BTreeMap<&str, Vec<Child>> = BTreeMap::new();
    for ChildName(path) in mixed.names.iter() {
        let znode = znodes.get(seed, path).expect("each child is a znode");
        by_parent.entry(parent_of(&znode.path)).or_default().push(Child::new(rank, znode, seed));
    }
    mixed.names.clear(heap);
    let mut builder = Builder::new(seed);
    apart.extend(by_parent.into_values().flat_map(|children| raise(children, &mut builder)).map(|(_, family)| family));
    builder.finish(heap);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::map::Entry;
    use crate::tree::{AclId, Options, StatPersisted};

    /// No two paths with one hash are known, so this gives their children the same parent's rank.
    #[test]
    fn parents_whose_hashes_are_equal_keep_their_own_children() {
        let options = Options { hash_seed: 1, ..Options::default() }.node_options();
        let mut heap = Heap::new(1);
        let mut bins = Bins::new(1);
        for (parent, number) in ["/a", "/longer", ""].into_iter().flat_map(|parent| (10..50).map(move |n| (parent, n)))
        {
            let path = format!("{parent}/{number}");
            let data = Some(parent.as_bytes().into());
            let znode = Znode::new(path.as_str().into(), data, AclId::OPEN, StatPersisted::default(), &options);
            bins.add_child("/a", &znode);
            bins.add_znode(znode);
        }
        let Built { mut znodes, mut families, duplicate } = bins.build(&mut heap, &|work| work());
        assert_eq!((families.len(), duplicate), (1, None));
        let mut apart = Vec::new();
        separate(families.remove(0), &znodes, &mut heap, &mut apart);
        assert_eq!(Vec::from_iter(apart.iter().map(Family::parent)), ["/", "/a", "/longer"]);
        for mut family in apart {
            let data_len = family.parent().trim_end_matches('/').len() as u64;
            assert_eq!((family.usage.znodes, family.usage.bytes), (40, 40 * data_len));
            assert_eq!(family.list_bytes, 40 * listed_bytes("10"));
            assert!(family.names.iter().all(|name| parent_of(&name.0) == family.parent()));
            assert_eq!(BTreeSet::from_iter(family.names.iter().map(Entry::key)).len(), 40);
            family.names.clear(&mut heap);
        }
        znodes.clear(&mut heap);
        assert_eq!(heap.stats().nodes, 0);
    }
}
