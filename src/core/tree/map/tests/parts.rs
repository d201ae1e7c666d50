//! An iterator can release the parts of a map that it has already visited. These tests check that this causes no use
//! after free. While the iterator runs, the writer edits the map, creates versions, rewinds to earlier versions and
//! frees nodes. Test builds overwrite freed memory, so a use after free shows up as a wrong checksum.

use super::*;

/// An iteration over one version of a map. The version has no other reader, so the iteration can release the nodes that
/// it has passed.
struct Walk<const HASH: u8> {
    map: Map<Item<HASH>>,
    pin: Pin,
    model: Model,
    cursor: Cursor,
}

impl<const HASH: u8> Walk<HASH> {
    fn of(kept: KeptVersion<HASH>) -> Self {
        let cursor = kept.map.iter().cursor();
        Self { map: kept.map, pin: kept.pin, model: kept.model, cursor }
    }

    /// Continues the walk for up to `entries` steps, and checks each visited entry against the model. Returns true when
    /// the walk is complete.
    fn go_on(&mut self, seed: u64, entries: u64) -> bool {
        let mut iter = self.map.iter_from(&self.cursor);
        for _ in 0..entries {
            let Some(item) = iter.next() else {
                assert!(self.model.is_empty(), "the walk skipped entries");
                return true;
            };
            check_item(item, seed, &mut BTreeSet::new());
            let (value, names) = self.model.remove(&*item.path).expect("unknown or duplicate entry");
            assert_eq!((item.value, item.names.len()), (value, names.len()), "{}", item.path);
        }
        self.cursor = iter.cursor();
        self.pin.give_up(iter.passed());
        false
    }
}

fn walk_test<const HASH: u8>(seed: u64, iterations: usize, keys: u64) {
    let mut world = World::<HASH>::new(seed);
    let mut walks: Vec<Walk<HASH>> = Vec::new();
    for _ in 0..iterations {
        for _ in 0..world.random.below(40) {
            world.edit(keys);
        }
        if world.random.below(2) == 0 {
            world.freeze();
        }
        if world.random.below(6) == 0 && !world.kept.is_empty() && walks.len() < 3 {
            let index = world.random.below(world.kept.len() as u64) as usize;
            walks.push(Walk::of(world.kept.remove(index)));
        }
        let (step, heap_seed) = (1 + world.random.below(keys / 4), world.heap.seed());
        walks.retain_mut(|walk| !walk.go_on(heap_seed, step));
        match world.random.below(12) {
            0 if !world.kept.is_empty() => {
                let to = world.random.below(world.kept.len() as u64) as usize;
                world.rewind(to, false);
            }
            1..3 => world.drop_one(),
            3..7 => {
                world.heap.reclaim_some(5);
            }
            _ => world.heap.reclaim(),
        }
        let mut nodes = BTreeSet::new();
        check_map(&world.map, heap_seed, &world.model, &mut nodes);
        world.kept.iter().for_each(|kept| check_map(&kept.map, heap_seed, &kept.model, &mut nodes));
    }
    drop(walks);
    world.check();
    world.end();
}

#[test]
fn a_walk_sees_its_whole_version_while_visited_parts_are_freed() {
    for seed in 0..if cfg!(debug_assertions) { 2 } else { 20 } {
        println!("seed {seed}");
        walk_test::<GOOD>(seed, 200, 20);
        walk_test::<GOOD>(seed + 100, 100, 1500);
        walk_test::<COLLIDING>(seed + 200, 100, 150);
        walk_test::<DEEP>(seed + 300, 100, 200);
    }
}

#[test]
fn replaced_nodes_are_freed_once_the_walk_has_passed_them() {
    const ENTRIES: u64 = 20_000;
    let mut world = World::<GOOD>::new(1);
    let replace_all = |world: &mut World<GOOD>| {
        for number in 0..ENTRIES {
            world.map.insert(&mut world.heap, item(&world.count, &format!("/node-{number}"), number));
        }
        world.heap.freeze();
        world.heap.reclaim();
    };
    replace_all(&mut world);
    world.freeze();
    let mut walk = world.kept.pop().expect("a version was just frozen");
    walk.model.clear();
    replace_all(&mut world);
    let all = world.heap.stats().retired_nodes;
    let mut iter = walk.map.iter();
    assert_eq!(iter.by_ref().take(ENTRIES as usize / 2).count(), ENTRIES as usize / 2);
    walk.pin.give_up(iter.passed());
    world.heap.reclaim();
    let half = world.heap.stats().retired_nodes;
    assert!(half.abs_diff(all / 2) < all / 50, "{half} of {all} nodes remain after half of the walk");
    replace_all(&mut world);
    assert_eq!(world.heap.stats().retired_nodes, half, "the walk retains no newer nodes");
    drop(walk);
    world.end();
}
