//! Compares bulk-built maps with maps built by single inserts. Both kinds must support the same edits, reads and memory
//! reclamation.

use super::*;

/// Generates random entries for a map. Each entry has a path, a value and a set of child names. Returns the paths in
/// random order, and a model that holds the entries.
fn some_items(random: &mut Random, keys: u64) -> (Vec<String>, Model) {
    let mut model = Model::new();
    for _ in 0..keys {
        let names = match random.below(20) {
            0 => 100,
            1..8 => 3,
            _ => 0,
        };
        let names = (0..names).map(|_| random.below(500)).collect();
        model.insert(format!("/node-{}", random.below(2 * keys)), (random.next_u64(), names));
    }
    let mut order: Vec<String> = model.keys().cloned().collect();
    shuffle(random, &mut order);
    (order, model)
}

fn shuffle<T>(random: &mut Random, items: &mut [T]) {
    for index in (1..items.len()).rev() {
        items.swap(index, random.below(index as u64 + 1) as usize);
    }
}

fn sorted<E: Entry>(entries: impl Iterator<Item = E>, seed: u64) -> Vec<Loose<E>> {
    let mut entries = Vec::from_iter(entries.map(|entry| Loose::new(entry, seed)));
    entries.sort_by_key(Loose::rank);
    entries
}

/// Builds a map with the contents of `model` in bulk. With several `pieces`, it is joined from its subtries, as by the
/// threads of a loader.
fn build<const HASH: u8>(
    heap: &mut Heap,
    count: &Arc<AtomicU64>,
    order: &[String],
    model: &Model,
    pieces: usize,
) -> Map<Item<HASH>> {
    let seed = heap.seed();
    let mut items = sorted(order.iter().map(|path| item::<HASH>(count, path, model[path].0)), seed);
    let mut builder = Builder::new(seed);
    let mut map = if pieces == 1 {
        items.into_iter().for_each(|item| builder.push(item));
        let map = builder.take_map();
        builder.finish(heap);
        map
    } else {
        let subtries = std::array::from_fn(|index| {
            items.extract_if(.., |item| item.rank().subtrie() == index).for_each(|item| builder.push(item));
            builder.take_subtrie()
        });
        builder.finish(heap);
        Map::join(subtries, heap)
    };
    assert_eq!(map.len(), model.len());
    let mut builder = Builder::new(seed);
    let family = |path: &String| {
        let names = sorted(model[path].1.iter().map(|&some| name::<HASH>(count, some)), seed);
        names.into_iter().for_each(|name| builder.push(name));
        builder.take_map()
    };
    let families = Vec::from_iter(order.iter().map(family));
    builder.finish(heap);
    for (path, family) in order.iter().zip(families) {
        map.get_mut(heap, path).expect("the entry exists").names = family;
    }
    map
}

/// Walks the trie in order, and appends one set of keys to `all` for each bucket. For a leaf that is not in a bucket,
/// it appends a set with only that leaf's key.
fn buckets<E: Entry>(slot: Slot, key: &impl Fn(&E) -> String, all: &mut Vec<BTreeSet<String>>) {
    // SAFETY: the test's map is alive and not edited meanwhile.
    let entry = |slot: Slot| unsafe { &(*slot.as_leaf::<E>().as_ptr()).entry };
    let leaf_key = |slot: Slot| key(entry(slot));
    match slot.child() {
        Child::Empty => {}
        Child::Leaf(_) => all.push(BTreeSet::from([leaf_key(slot)])),
        // SAFETY: the test's map is alive and is not edited during this walk.
        Child::Bucket(bucket) => all.push(unsafe { bucket.slots() }.iter().map(|&slot| leaf_key(slot)).collect()),
        // SAFETY: the map is alive and is not modified during this call.
        Child::Branch(branch) => unsafe { branch.as_ref() }.slots.iter().for_each(|&slot| buckets(slot, key, all)),
    }
}

fn bulk_test<const HASH: u8>(seed: u64, keys: u64) {
    let mut random = seeded(seed);
    for pieces in [1, 2, 3] {
        let (mut order, model) = some_items(&mut random, keys);
        let mut world = World::<HASH>::new(seed);
        world.map = build(&mut world.heap, &world.count, &order, &model, pieces);
        world.model = model.clone();
        world.check();

        // Inserting the entries one by one must build the same trie as the bulk build. Only the order within a bucket
        // may differ.
        let mut other = World::<HASH>::new(seed);
        for path in &order {
            let (value, names) = &model[path];
            assert!(!other.map.insert(&mut other.heap, item(&other.count, path, *value)));
            let entry = other.map.get_mut(&mut other.heap, path).expect("just inserted");
            for &some in names {
                assert!(!entry.names.insert(&mut other.heap, name(&other.count, some)));
            }
        }
        assert_eq!(world.heap.stats().nodes, other.heap.stats().nodes);
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        buckets(world.map.root, &|item: &Item<HASH>| item.path.to_string(), &mut ours);
        buckets(other.map.root, &|item: &Item<HASH>| item.path.to_string(), &mut theirs);
        assert_eq!(ours, theirs);
        other.end();

        // Without hash collisions, the map is identical for any input order.
        if HASH == GOOD {
            let walk = |world: &World<HASH>| -> Vec<(String, Vec<u64>)> {
                let names = |item: &Item<HASH>| item.names.iter().map(|name| name.name).collect();
                world.map.iter().map(|item| (item.path.to_string(), names(item))).collect()
            };
            let mut again = World::<HASH>::new(seed);
            shuffle(&mut random, &mut order);
            again.map = build(&mut again.heap, &again.count, &order, &model, 4 - pieces);
            assert_eq!(walk(&world), walk(&again));
            again.model = model;
            again.end();
        }

        // A map that was built in bulk can be edited and versioned like any other map.
        for _ in 0..if cfg!(miri) { 5 } else { 20 } {
            for _ in 0..random.below(60) {
                world.edit(2 * keys + 1);
            }
            world.freeze();
            if world.kept.len() > 3 {
                world.drop_one();
            }
        }
        world.check();
        world.end();
    }
}

#[test]
fn a_bulk_build_matches_individual_inserts() {
    for (seed, keys) in [(1, 0), (2, 1), (3, 2), (4, 33)] {
        bulk_test::<GOOD>(seed, keys);
    }
    if !cfg!(miri) {
        bulk_test::<GOOD>(5, 400);
        bulk_test::<GOOD>(6, if cfg!(debug_assertions) { 2_000 } else { 20_000 });
    }
}

#[test]
fn a_bulk_build_handles_colliding_hashes_and_deep_tries() {
    for (seed, keys) in [(1, 2), (2, 40), (3, if cfg!(miri) { 80 } else { 300 })] {
        bulk_test::<COLLIDING>(seed, keys);
        bulk_test::<DEEP>(seed, keys);
    }
}

#[test]
fn a_map_with_a_duplicate_key_can_be_cleared() {
    fn twice<const HASH: u8>() {
        let count = Arc::new(AtomicU64::new(0));
        let mut heap = Heap::new(5);
        for at in [0, 1, 50, 99] {
            let mut builder = Builder::<Item<HASH>>::new(5);
            let items = (0..100).chain([at]).map(|number| item(&count, &format!("/{number}"), number));
            sorted(items, 5).into_iter().for_each(|item| builder.push(item));
            let mut map = builder.take_map();
            builder.finish(&mut heap);
            map.clear(&mut heap);
        }
        assert_eq!(count.load(Ordering::Relaxed), 0, "entries that were never dropped");
        assert_eq!(heap.stats(), HeapStats::default());
    }
    twice::<GOOD>();
    twice::<COLLIDING>();
    twice::<DEEP>();
}

#[test]
fn entries_not_added_to_a_map_are_dropped() {
    let count = Arc::new(AtomicU64::new(0));
    let names = sorted((0..100).map(|number| name::<GOOD>(&count, number)), 5);
    assert_eq!(count.load(Ordering::Relaxed), 100);
    drop(names);
    assert_eq!(count.load(Ordering::Relaxed), 0);
}

#[test]
#[should_panic(expected = "has already frozen a version")]
fn a_map_is_built_before_the_first_version_is_frozen() {
    let mut heap = Heap::new(5);
    heap.freeze();
    Builder::<Name<GOOD>>::new(5).finish(&mut heap);
}
