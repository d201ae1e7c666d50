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

/// Builds a map with the contents of `model` in bulk. The entries are first collected in `pieces` separate groups, as
/// parallel loader threads would collect them.
fn build<const HASH: u8>(
    heap: &mut Heap,
    count: &Arc<AtomicU64>,
    order: &[String],
    model: &Model,
    pieces: usize,
) -> Map<Item<HASH>> {
    let seed = heap.seed();
    let (mut items, mut names) = (Leaves::new(seed), Leaves::new(seed));
    let mut families: Vec<(&str, Map<Name<HASH>>)> = Vec::new();
    for piece in order.chunks(order.len().div_ceil(pieces).max(1)) {
        let mut some_items = Leaves::new(seed);
        for path in piece {
            let (value, of_item) = &model[path];
            some_items.push(item::<HASH>(count, path, *value));
            of_item.iter().for_each(|&some| names.push(name::<HASH>(count, some)));
            families.push((path, names.take_map()));
        }
        items.append(some_items);
    }
    assert_eq!(items.len(), model.len());
    names.finish(heap);
    let mut map = items.into_map(heap).unwrap_or_else(|twice| panic!("false duplicate: {}", twice.path));
    for (path, family) in families {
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
fn a_duplicate_key_is_reported_and_all_entries_are_dropped() {
    fn twice<const HASH: u8>() {
        let count = Arc::new(AtomicU64::new(0));
        let mut heap = Heap::new(5);
        for at in [0, 1, 50, 99] {
            let mut leaves = Leaves::<Item<HASH>>::new(5);
            (0..100).for_each(|number| leaves.push(item(&count, &format!("/{number}"), number)));
            leaves.push(item(&count, &format!("/{at}"), 7));
            let twice = leaves.into_map(&mut heap).expect_err("one key is a duplicate");
            assert_eq!(*twice.path, *format!("/{at}"));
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
    let mut heap = Heap::new(5);
    let mut leaves = Leaves::<Name<GOOD>>::new(5);
    (0..100).for_each(|number| leaves.push(name(&count, number)));
    drop(leaves);
    assert_eq!(count.load(Ordering::Relaxed), 0);
    let mut leaves = Leaves::<Name<GOOD>>::new(5);
    (0..40).for_each(|number| leaves.push(name(&count, number)));
    let mut map = leaves.take_map();
    (40..100).for_each(|number| leaves.push(name(&count, number)));
    leaves.finish(&mut heap);
    assert_eq!((map.len(), count.load(Ordering::Relaxed)), (40, 40));
    assert!((0..100).all(|number| map.get(5, &number).is_some() == (number < 40)));
    map.clear(&mut heap);
    assert_eq!((count.load(Ordering::Relaxed), heap.stats()), (0, HeapStats::default()));
}

#[test]
#[should_panic(expected = "has already frozen a version")]
fn a_map_is_built_before_the_first_version_is_frozen() {
    let mut heap = Heap::new(5);
    heap.freeze();
    let _ = Leaves::<Name<GOOD>>::new(5).into_map(&mut heap);
}
