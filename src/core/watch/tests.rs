//! Tests of the watch table. Each test checks one rule of Apache's `WatchManager`, or of the watch methods in Apache's
//! `DataTree`.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::random::Random;

const A: Watcher = Watcher(1);
const B: Watcher = Watcher(7);

fn table() -> WatchTable {
    WatchTable::new(42)
}

fn received(table: &mut WatchTable, event: EventType, path: &str) -> Vec<Watcher> {
    let tables = match event {
        EventType::NodeChildrenChanged => Tables::Child,
        EventType::NodeDeleted => Tables::DataThenChild,
        _ => Tables::Data,
    };
    let mut received = Vec::new();
    table.fire(event, path, tables, |watcher| received.push(watcher));
    received.sort_unstable();
    received
}

#[test]
fn one_shot_watches_fire_only_once() {
    let mut table = table();
    table.add("/a", WatchKind::Data, A);
    table.add("/a", WatchKind::Data, A);
    table.add("/a", WatchKind::Child, B);
    assert_eq!(table.len(), 2);
    assert_eq!(received(&mut table, EventType::NodeDataChanged, "/b"), []);
    assert_eq!(received(&mut table, EventType::NodeDataChanged, "/a"), [A]);
    assert_eq!(received(&mut table, EventType::NodeDataChanged, "/a"), []);
    assert_eq!(received(&mut table, EventType::NodeChildrenChanged, "/a"), [B]);
    assert_eq!(received(&mut table, EventType::NodeChildrenChanged, "/a"), []);
    assert!(table.is_empty());
    assert!(table.paths.is_empty());
}

#[test]
fn a_deletion_notifies_a_watcher_with_data_and_child_watches_once() {
    let mut table = table();
    table.add("/a", WatchKind::Data, A);
    table.add("/a", WatchKind::Child, A);
    table.add("/a", WatchKind::Child, B);
    assert_eq!(received(&mut table, EventType::NodeDeleted, "/a"), [A, B]);
    assert!(table.is_empty(), "the deletion removes both watches");
}

#[test]
fn data_and_child_watches_do_not_mix() {
    let mut table = table();
    table.add("/a", WatchKind::Child, A);
    assert_eq!(received(&mut table, EventType::NodeDataChanged, "/a"), []);
    assert_eq!(received(&mut table, EventType::NodeCreated, "/a"), []);
    table.add("/a", WatchKind::Data, A);
    assert_eq!(received(&mut table, EventType::NodeChildrenChanged, "/a"), [A]);
    assert_eq!(received(&mut table, EventType::NodeCreated, "/a"), [A]);
}

#[test]
fn persistent_watches_remain_and_fire_once_per_event() {
    let mut table = table();
    table.add("/a", WatchKind::Persistent, A);
    table.add("/a", WatchKind::Data, A);
    assert_eq!(table.len(), 2, "one in each table; the one-shot shares the first");
    for _ in 0..2 {
        assert_eq!(received(&mut table, EventType::NodeDataChanged, "/a"), [A]);
        assert_eq!(received(&mut table, EventType::NodeChildrenChanged, "/a"), [A]);
        assert_eq!(received(&mut table, EventType::NodeDeleted, "/a"), [A]);
        assert_eq!(received(&mut table, EventType::NodeCreated, "/a"), [A]);
        assert_eq!(received(&mut table, EventType::NodeDataChanged, "/a/b"), [], "no events for descendants");
    }
    assert!(!table.contains("/a", WatcherType::Data, A), "the one-shot watch is removed");
    assert!(table.contains("/a", WatcherType::Persistent, A));
}

#[test]
fn recursive_watches_fire_for_descendants_but_not_for_children_changed() {
    let mut table = table();
    table.add("/a", WatchKind::PersistentRecursive, A);
    table.add("/", WatchKind::PersistentRecursive, B);
    table.add("/a/b", WatchKind::Data, A);
    assert_eq!(received(&mut table, EventType::NodeDataChanged, "/a/b"), [A, B], "A is notified only once");
    assert_eq!(received(&mut table, EventType::NodeCreated, "/a/b/c/d"), [A, B]);
    assert_eq!(received(&mut table, EventType::NodeDeleted, "/a"), [A, B]);
    assert_eq!(received(&mut table, EventType::NodeDeleted, "/ab"), [B], "/ab is not a descendant of /a");
    assert_eq!(received(&mut table, EventType::NodeChildrenChanged, "/a"), []);
    assert_eq!(received(&mut table, EventType::NodeChildrenChanged, "/a/b"), []);
    assert_eq!(received(&mut table, EventType::NodeDataChanged, "/"), [B]);
    assert!(table.remove("/", WatcherType::PersistentRecursive, B));
    assert_eq!(received(&mut table, EventType::NodeDataChanged, "/x"), []);
}

#[test]
fn recursive_and_persistent_on_one_path_are_two_watches() {
    let mut table = table();
    table.add("/a", WatchKind::Persistent, A);
    table.add("/a", WatchKind::PersistentRecursive, A);
    assert_eq!(received(&mut table, EventType::NodeDataChanged, "/a"), [A]);
    assert!(table.remove("/a", WatcherType::Persistent, A));
    assert_eq!(received(&mut table, EventType::NodeChildrenChanged, "/a"), []);
    assert_eq!(received(&mut table, EventType::NodeDataChanged, "/a/b"), [A], "the recursive one is still there");
}

#[test]
fn contains_watcher_by_type() {
    let mut table = table();
    table.add("/d", WatchKind::Data, A);
    table.add("/c", WatchKind::Child, A);
    table.add("/p", WatchKind::Persistent, A);
    table.add("/r", WatchKind::PersistentRecursive, A);
    let types = [
        WatcherType::Children,
        WatcherType::Data,
        WatcherType::Any,
        WatcherType::Persistent,
        WatcherType::PersistentRecursive,
    ];
    let found = |path: &str| types.map(|kind| table.contains(path, kind, A));
    assert_eq!(found("/d"), [false, true, true, false, false]);
    assert_eq!(found("/c"), [true, false, true, false, false]);
    assert_eq!(found("/p"), [false, false, true, true, false]);
    assert_eq!(found("/r"), [false, false, true, false, true]);
    assert_eq!(found("/x"), [false; 5]);
    assert!(types.iter().all(|kind| !table.contains("/d", *kind, B)));
}

#[test]
fn remove_watcher_by_type() {
    let mut table = table();
    for kind in [WatchKind::Data, WatchKind::Child, WatchKind::Persistent, WatchKind::PersistentRecursive] {
        table.add("/a", kind, A);
        table.add("/a", kind, B);
    }
    assert!(table.remove("/a", WatcherType::Data, A));
    assert!(!table.remove("/a", WatcherType::Data, A));
    assert!(table.contains("/a", WatcherType::Children, A));
    assert!(table.remove("/a", WatcherType::Any, A));
    assert!(!table.remove("/a", WatcherType::Any, A));
    assert!(!table.remove("/x", WatcherType::Any, A));
    assert!(!table.contains("/a", WatcherType::Any, A));
    assert!(table.contains("/a", WatcherType::Data, B), "B's watches are unaffected");
    assert_eq!(table.len(), 2);
}

#[test]
fn watcher_types_and_watch_modes_are_decoded_from_wire_values() {
    assert_eq!((1..=5).map(WatcherType::from_wire).filter(Option::is_some).count(), 5);
    assert_eq!(WatcherType::from_wire(3), Some(WatcherType::Any));
    assert_eq!(WatcherType::from_wire(0), None);
    assert_eq!(WatcherType::from_wire(6), None);
    assert_eq!(WatchKind::from_add_watch_mode(0), Some(WatchKind::Persistent));
    assert_eq!(WatchKind::from_add_watch_mode(1), Some(WatchKind::PersistentRecursive));
    assert_eq!(WatchKind::from_add_watch_mode(2), None);
}

#[test]
fn watches_summary_and_dumps_show_data_watches() {
    let mut table = table();
    table.add("/a", WatchKind::Data, A);
    table.add("/a", WatchKind::Data, B);
    table.add("/b", WatchKind::Persistent, A);
    table.add("/c", WatchKind::Child, B);
    assert_eq!(table.summary(), WatchSummary { watchers: 2, paths: 2, watches: 3 });
    let mut by_path: Vec<_> = table.by_path().collect();
    by_path.sort();
    assert_eq!(by_path, [("/a", vec![A, B]), ("/b", vec![A])]);
    let mut by_watcher: Vec<_> = table.by_watcher().collect();
    by_watcher.iter_mut().for_each(|(_, paths)| paths.sort_unstable());
    assert_eq!(by_watcher, [(A, vec!["/a", "/b"]), (B, vec!["/a"])]);
}

#[test]
fn dropping_a_watcher_removes_its_watches() {
    let mut table = table();
    for path in 0..1000 {
        table.add(&format!("/{path}"), WatchKind::Data, A);
        table.add(&format!("/{path}"), WatchKind::Child, B);
    }
    table.drop_watcher(A);
    assert_eq!(table.len(), 1000);
    assert_eq!(received(&mut table, EventType::NodeDeleted, "/5"), [B]);
    table.drop_watcher(B);
    table.drop_watcher(B);
    assert!(
        table.is_empty() && table.watcher_paths.iter().all(|paths| paths.slots.is_empty()) && table.paths.is_empty()
    );
}

#[test]
fn a_watcher_whose_list_has_a_duplicate_slot_can_be_dropped() {
    let mut table = table();
    table.add("/a", WatchKind::Data, A);
    table.add("/b", WatchKind::Data, A);
    assert_eq!(received(&mut table, EventType::NodeDeleted, "/a"), [A]);
    // The watch on /a has fired, so its slot in the table is free, but A's list still contains that slot. The watch on
    // /c reuses the slot, which then appears in A's list twice.
    table.add("/c", WatchKind::Data, A);
    table.drop_watcher(A);
    assert!(
        table.is_empty() && table.watcher_paths.iter().all(|paths| paths.slots.is_empty()) && table.paths.is_empty()
    );
}

#[test]
fn a_watcher_that_watches_again_and_again_needs_no_more_memory() {
    let mut table = table();
    table.add("/stays", WatchKind::Data, A);
    for _ in 0..10_000 {
        table.add("/a", WatchKind::Data, A);
        assert_eq!(received(&mut table, EventType::NodeDataChanged, "/a"), [A]);
    }
    assert!(table.watcher_paths[A.0 as usize].slots.as_slice().len() < 32);
    assert!(table.paths.len() == 1);
}

#[test]
fn ten_thousand_watchers_of_one_path_are_notified_in_linear_time() {
    let mut table = table();
    for watcher in (0..10_000).rev() {
        table.add("/a", WatchKind::Data, Watcher(watcher));
    }
    assert_eq!(received(&mut table, EventType::NodeDeleted, "/a").len(), 10_000);
    assert!(table.is_empty());
}

/// A minimal model of Apache's two watch tables.
#[derive(Default)]
struct Model {
    data: BTreeMap<(String, Watcher), BTreeSet<u8>>,
    child: BTreeMap<(String, Watcher), BTreeSet<u8>>,
}

impl Model {
    /// Removes the watches of this kind for `key`. Returns whether there were any.
    fn remove(&mut self, key: &(String, Watcher), kind: WatcherType) -> bool {
        let (data, child): (&[u8], &[u8]) = match kind {
            WatcherType::Children => (&[], &[0]),
            WatcherType::Data => (&[0], &[]),
            WatcherType::Any => (&[0, 1, 2], &[0, 1, 2]),
            WatcherType::Persistent => (&[1], &[1]),
            WatcherType::PersistentRecursive => (&[2], &[]),
        };
        let mut removed = false;
        for (side, modes) in [(&mut self.data, data), (&mut self.child, child)] {
            if let Some(have) = side.get_mut(key) {
                modes.iter().for_each(|mode| removed |= have.remove(mode));
                if have.is_empty() {
                    side.remove(key);
                }
            }
        }
        removed
    }

    fn trigger(table: &mut BTreeMap<(String, Watcher), BTreeSet<u8>>, path: &str, out: &mut BTreeSet<Watcher>) {
        for ((watched, watcher), modes) in table.iter_mut() {
            let below = watched == "/" || path.strip_prefix(watched.as_str()).is_some_and(|rest| rest.starts_with('/'));
            if watched == path {
                out.insert(*watcher);
                modes.remove(&0);
            } else if below && modes.contains(&2) {
                out.insert(*watcher);
            }
        }
        table.retain(|_, modes| !modes.is_empty());
    }
}

#[test]
fn the_table_agrees_with_a_model_of_apaches_two_watch_tables() {
    let mut random = Random::xorshift(0x2545_F491_4F6C_DD1D);
    let mut next = |bound| random.below(bound);
    let paths = ["/", "/a", "/a/b", "/a/b/c", "/ab", "/a/x", "/z", "/z/1", "/z/2", "/z/2/3", "/q", "/q/w/e"];
    let mut table = table();
    let mut model = Model::default();
    let mut events = 0;
    for _ in 0..60_000 {
        let path = paths[usize::try_from(next(paths.len() as u64)).expect("small")];
        let watcher = Watcher(u32::try_from(next(12)).expect("small"));
        let key = (path.to_owned(), watcher);
        match next(20) {
            0..4 => {
                table.add(path, WatchKind::Data, watcher);
                model.data.entry(key).or_default().insert(0);
            }
            4..7 => {
                table.add(path, WatchKind::Child, watcher);
                model.child.entry(key).or_default().insert(0);
            }
            7 => {
                table.add(path, WatchKind::Persistent, watcher);
                model.data.entry(key.clone()).or_default().insert(1);
                model.child.entry(key).or_default().insert(1);
            }
            8 => {
                table.add(path, WatchKind::PersistentRecursive, watcher);
                model.data.entry(key).or_default().insert(2);
            }
            9 | 10 => {
                let number = i32::try_from(next(5)).expect("small") + 1;
                let kind = WatcherType::from_wire(number).expect("1 to 5");
                let removed = model.remove(&key, kind);
                assert_eq!(table.contains(path, kind, watcher), removed);
                assert_eq!(table.remove(path, kind, watcher), removed);
            }
            11 => {
                table.drop_watcher(watcher);
                model.data.retain(|(_, other), _| *other != watcher);
                model.child.retain(|(_, other), _| *other != watcher);
            }
            number => {
                let mut expected = BTreeSet::new();
                let event = match number {
                    12..14 => EventType::NodeCreated,
                    14..16 => EventType::NodeDataChanged,
                    16..18 => EventType::NodeChildrenChanged,
                    _ => EventType::NodeDeleted,
                };
                if event != EventType::NodeChildrenChanged {
                    Model::trigger(&mut model.data, path, &mut expected);
                }
                if matches!(event, EventType::NodeChildrenChanged | EventType::NodeDeleted) {
                    Model::trigger(&mut model.child, path, &mut expected);
                }
                events += expected.len();
                assert_eq!(
                    received(&mut table, event, path),
                    expected.into_iter().collect::<Vec<_>>(),
                    "{event:?} {path}"
                );
            }
        }
        assert_eq!(table.len(), model.data.len() + model.child.len());
        let watched: BTreeSet<&str> =
            model.data.keys().chain(model.child.keys()).map(|(path, _)| path.as_str()).collect();
        assert_eq!(table.paths.len(), watched.len());
        let paths = BTreeSet::from_iter(model.data.keys().map(|(path, _)| path)).len();
        let watchers = BTreeSet::from_iter(model.data.keys().map(|(_, watcher)| watcher)).len();
        assert_eq!(table.summary(), WatchSummary { watchers, paths, watches: model.data.len() });
    }
    assert!(events > 10_000, "the test must let watches fire: {events}");
}

#[test]
fn a_watch_is_small() {
    assert_eq!(size_of::<WatcherPaths>(), 32, "bytes per connection, including its first four watched paths");
    let mut table = table();
    for watcher in 0..1000 {
        table.add("/one", WatchKind::Data, Watcher(watcher));
    }
    let slot = table.paths.find("/one").expect("watched").slot;
    assert!(table.paths.watchers(slot).capacity() <= 1024, "four bytes each");
}

#[test]
fn a_watcher_can_be_dropped_after_all_watches_have_fired() {
    // Regression test. When the last watch fires, the table frees the slots in which it stores paths. The watcher still
    // has a list of those slots, and dropping the watcher must cope with that stale list.
    let mut table = WatchTable::new(7);
    for path in ["/a", "/b", "/c"] {
        table.add(path, WatchKind::Data, Watcher(3));
    }
    for path in ["/a", "/b", "/c"] {
        table.fire(EventType::NodeDeleted, path, Tables::DataThenChild, |_| {});
    }
    assert!(table.is_empty());
    table.drop_watcher(Watcher(3));
    table.add("/a", WatchKind::Data, Watcher(3));
    assert_eq!(table.by_watcher().count(), 1);
}

#[test]
fn long_paths_count_towards_the_memory() {
    let mut table = table();
    (0..20).for_each(|number| table.add(&format!("/{number}{}", "x".repeat(1 << 20)), WatchKind::Data, A));
    assert_eq!((table.len(), table.bytes() >> 20, table.bytes_of(A) >> 20), (20, 20, 20));
    table.drop_watcher(A);
    assert_eq!(table.bytes(), 0);
}

#[test]
fn an_event_visits_no_list_of_watches_of_another_kind() {
    let mut table = table();
    (0..1000).for_each(|watcher| table.add("/parent", WatchKind::Child, Watcher(watcher)));
    table.add("/", WatchKind::PersistentRecursive, A);
    for path in ["/parent", "/parent/child"] {
        assert_eq!(table.fire(EventType::NodeDataChanged, path, Tables::Data, drop), 1);
    }
}

#[test]
fn a_watcher_can_be_dropped_incrementally() {
    let mut table = table();
    for path in 0..1000 {
        table.add(&format!("/{path}"), WatchKind::Data, A);
        table.add(&format!("/{path}"), WatchKind::Persistent, B);
    }
    let expected = |rest: usize| if rest == 0 { Some((B, 1000)) } else { Some((A, rest * 100)) };
    for rest in (0..10).rev() {
        assert_eq!(table.drop_some(A, 100), rest == 0);
        assert_eq!(table.by_watcher().next().map(|(first, paths)| (first, paths.len())), expected(rest));
        assert_eq!(received(&mut table, EventType::NodeCreated, &format!("/{}", rest * 100)), [B], "only B fires");
    }
    assert!(table.drop_some(A, 100));
    table.drop_watcher(B);
    assert!(
        table.is_empty() && table.watcher_paths.iter().all(|paths| paths.slots.is_empty()) && table.paths.is_empty()
    );
}

/// A recursive watch fires for a change to a descendant, as in Apache, even if the descendant's path is very long.
#[test]
fn recursive_watches_on_ancestors_of_long_paths_fire() {
    let mut table = table();
    let name = "/a name of some length";
    let path = name.repeat(200);
    for depth in 1..=200 {
        let above = &path[..depth * name.len()];
        table.add(above, WatchKind::PersistentRecursive, Watcher(depth as u32));
        // Also watch a path that differs only in its last character.
        table.add(&format!("{}x", &above[..above.len() - 1]), WatchKind::PersistentRecursive, Watcher(1000));
    }
    table.add("/", WatchKind::PersistentRecursive, Watcher(0));
    for depth in 1..=200 {
        let to_notify = received(&mut table, EventType::NodeDataChanged, &path[..depth * name.len()]);
        assert_eq!(to_notify, (0..=depth as u32).map(Watcher).collect::<Vec<_>>());
    }
}

#[test]
fn a_shared_path_counts_once_for_the_table_and_for_each_watcher() {
    let (mut table, path) = (table(), "/p".repeat(512));
    let one = path.len() + PATH_OVERHEAD_BYTES + WATCH_BYTES;
    table.add(&path, WatchKind::Data, A);
    table.add(&path, WatchKind::Data, B);
    assert_eq!((table.bytes(), table.bytes_of(A), table.bytes_of(B)), (one + WATCH_BYTES, one, one));
    table.add("/", WatchKind::Data, B);
    received(&mut table, EventType::NodeCreated, &path);
    let root = PATH_OVERHEAD_BYTES + WATCH_BYTES;
    assert_eq!((table.bytes(), table.bytes_of(A), table.bytes_of(B)), (root + 1, 0, root));
}

/// Firing events together in a burst must give the same result as firing them one by one. The test uses random bursts
/// of every length. Sometimes it also fetches one watcher's events early with `Burst::take`, before the burst is fired.
#[test]
fn a_burst_agrees_with_single_events() {
    let mut random = Random::xorshift(0x9E37_79B9_7F4A_7C15).without_low_bits(8);
    let mut next = |bound| random.index(bound);
    let long = format!("/q/{}", "w".repeat(1100));
    let paths = ["/", "/a", "/a/b", "/a/b/c", "/ab", "/a/x", "/z", "/z/1", "/z/2", "/z/2/3", "/q", "/q/w/e", &long];
    let kinds = [WatchKind::Data, WatchKind::Child, WatchKind::Persistent, WatchKind::PersistentRecursive];
    let events = [
        (EventType::NodeCreated, Tables::Data),
        (EventType::NodeChildrenChanged, Tables::Child),
        (EventType::NodeDeleted, Tables::DataThenChild),
    ];
    let (mut table, mut burst, mut event_count) = (table(), Burst::default(), 0);
    for _ in 0..400 {
        table.drop_watcher(Watcher(next(12) as u32));
        for _ in 0..next(20) {
            let kinds = &kinds[..2 + next(3)];
            table.add(paths[next(paths.len())], kinds[next(kinds.len())], Watcher(next(12) as u32));
        }
        // Give several paths the same watchers, to test how a burst groups paths with identical watcher lists.
        if next(2) == 0 {
            let (kind, watcher) = (kinds[next(kinds.len())], Watcher(next(12) as u32));
            (0..12).filter(|_| next(8) > 0).for_each(|other| table.drop_watcher(Watcher(other)));
            paths.iter().for_each(|path| table.add(path, kind, watcher));
            paths.iter().for_each(|path| table.add(path, WatchKind::Data, Watcher(11)));
        }
        let (mut single, mut expected, mut counts) = (table.clone(), [Events::MIN; 12], Vec::new());
        for _ in 0..next(200) {
            let (path, (event, tables)) = (paths[next(paths.len())], events[next(3)]);
            let watchers = received(&mut single, event, path);
            if burst.add(&table, path, tables) {
                watchers.iter().for_each(|watcher| expected[watcher.0 as usize] |= 1 << counts.len());
                counts.push(watchers.len() as u64);
            } else {
                assert_eq!(watchers, []);
            }
            if let Some(early) = Some(next(60)).filter(|early| *early < 12) {
                assert_eq!(burst.take(&table, Watcher(early as u32)), std::mem::take(&mut expected[early]));
            }
            if burst.is_full() {
                break;
            }
        }
        let mut fired = burst.fire(&mut table);
        fired.watchers.sort_unstable();
        let expected: Vec<_> = (0..).map(Watcher).zip(expected).filter(|(_, events)| *events != 0).collect();
        assert_eq!(fired.watchers, expected);
        assert_eq!(Vec::from_iter((0..counts.len()).map(|at| fired.count(at))), counts);
        assert!(positions(fired.shared()).eq((0..counts.len()).filter(|at| counts[*at] > 1)));
        assert_eq!((table.len(), table.bytes()), (single.len(), single.bytes()));
        assert!(table.by_watcher().eq(single.by_watcher()));
        assert_eq!(table.summary(), single.summary());
        assert!((0..12).map(Watcher).all(|watcher| table.bytes_of(watcher) == single.bytes_of(watcher)));
        event_count += counts.iter().sum::<u64>();
    }
    assert!(event_count > 10_000, "the test must let watches fire: {event_count}");
}

#[test]
fn a_burst_visits_one_list_for_paths_with_the_same_watchers() {
    let (mut table, mut burst) = (table(), Burst::default());
    let paths = Vec::from_iter((0..Events::BITS).map(|number| format!("/{number}")));
    for path in &paths {
        (0..300).for_each(|watcher| table.add(path, WatchKind::Data, Watcher(watcher)));
    }
    assert!(paths.iter().all(|path| burst.add(&table, path, Tables::Data)));
    let fired = burst.fire(&mut table);
    assert_eq!(fired.steps, 300 + 127 * 300 / 8);
    assert_eq!(fired.watchers, Vec::from_iter((0..300).map(|watcher| (Watcher(watcher), Events::MAX))));
    assert_eq!((table.len(), table.bytes()), (0, 0));
}

#[test]
fn a_burst_visits_each_watch_once() {
    let (mut table, mut burst) = (table(), Burst::default());
    for watcher in (0..300).map(Watcher) {
        table.add(["/a", "/b"][watcher.0 as usize % 2], WatchKind::PersistentRecursive, watcher);
        table.add("/", WatchKind::Child, watcher);
    }
    // A watch that was removed still makes events visit the root's list.
    table.add("/", WatchKind::PersistentRecursive, A);
    table.remove("/", WatcherType::PersistentRecursive, A);
    assert_eq!(table.fire(EventType::NodeCreated, "/a/0", Tables::Data, |_| {}), 150 + 300);
    assert!(table.has_more_above("/a/0", 299) && !table.has_more_above("/a/0", 450));
    for number in 0..Events::BITS {
        assert!(burst.add(&table, &format!("/{}/{number}", ["a", "b"][number as usize % 2]), Tables::Data));
    }
    assert!(burst.is_full());
    let fired = burst.fire(&mut table);
    assert_eq!((fired.steps, fired.watchers.len()), (2 * 150 + 300, 300));
    assert!(fired.watchers.iter().all(|(_, events)| events.count_ones() == Events::BITS / 2));
}
