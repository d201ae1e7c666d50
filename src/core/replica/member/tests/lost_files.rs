//! Tests of a member whose log restores lost files. The log fails if it is truncated or replaced meanwhile.

use super::*;
use crate::storage::engine::FileEvent;

impl World {
    fn report_files(&mut self, id: i64, event: FileEvent) {
        self.events.push_back((id, Event::Log(Report::Files(event))));
        self.run(50);
    }
}

#[test]
fn a_member_joins_no_election_until_its_files_are_restored() {
    let mut world = World::new();
    world.run(2_000);
    world.report_files(1, FileEvent::Lost { files: Vec::new() });
    let dial = world.links.remove(&1).unwrap().0;
    world.events.push_back((1, Event::LeaderLost(dial)));
    world.run(5_000);
    assert_eq!(world.serving_states()[0], ServingState::Looking);
    world.report_files(1, FileEvent::Restored);
    world.run(5_000);
    assert_eq!(world.serving_states()[0], ServingState::Following);
}

#[test]
fn a_loss_during_the_election_postpones_the_truncation() {
    let mut world = World::new();
    world.run(2_000);
    let session = world.open_session(3);
    let (bodies, item) = creation(session, 1, "/uncommitted", b"data");
    world.log_without_commit(bodies, item);
    world.up = BTreeSet::from([3]);
    world.run(30_000);
    world.report_files(3, FileEvent::Lost { files: Vec::new() });
    // From here on, the simulated log panics at a truncation.
    world.up = BTreeSet::from([1, 2, 3]);
    world.run(30_000);
    assert_eq!(world.serving_states()[2], ServingState::Looking);
    world.logs_begin_late = true;
    world.report_files(3, FileEvent::Restored);
    world.run(30_000);
    assert_eq!(world.serving_states()[2], ServingState::Following);
}

#[test]
fn a_dropped_tree_never_replaces_a_file_and_is_reloaded_before_the_vote() {
    let mut world = World::new();
    world.run(2_000);
    let session = world.open_session(3);
    let (bodies, item) = creation(session, 1, "/uncommitted", b"data");
    world.log_without_commit(bodies, item);
    world.up = BTreeSet::from([3]);
    world.run(30_000);
    world.up = BTreeSet::from([1, 2, 3]);
    world.logs_begin_late = true;
    world.loses_snapshots = true;
    let has_own_write = |world: &World| world.servers[&3].published_version().znode("/uncommitted").is_some();
    assert!((0..300).any(|_| {
        world.run(100);
        world.cut.contains(&3)
    }));
    assert!(!has_own_write(&world), "the shards let go of the old tree");
    // The simulated log panics if it is offered a state.
    world.events.push_back((3, Event::Log(Report::SnapshotNeeded)));
    world.run(100);
    world.report_files(3, FileEvent::Lost { files: Vec::new() });
    world.run(200);
    assert!(has_own_write(&world));
}
