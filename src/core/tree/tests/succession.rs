//! Tests of the succession check. It detects whether replacing one tree state with another would lose data.

use super::rules::World;
use super::*;

fn grown(paths: &[&str]) -> World {
    let mut world = World::new();
    paths.iter().for_each(|path| drop(world.create(path, "data")));
    world
}

fn lost(own: &World, other: &World) -> Option<String> {
    own.tree.view().outline().loss_by(other.tree.view())
}

#[test]
fn a_later_state_of_the_same_history_loses_nothing() {
    let mut world = grown(&["/a", "/a/b", "/a/b/c", "/d"]);
    let before = world.tree.create_version();
    let steps: [&dyn Fn(&mut World); 6] = [
        &|_| {},
        &|world| drop(world.set("/d", "new", -1)),
        &|world| drop(world.delete("/a/b/c")),
        &|world| drop(world.delete("/a/b")),
        &|world| drop(world.create("/a/b", "again")),
        &|world| drop(world.delete("/d")),
    ];
    for (number, step) in steps.iter().enumerate() {
        step(&mut world);
        assert_eq!(before.outline().loss_by(world.tree.view()), None, "step {number}");
    }
}

#[test]
fn a_state_without_the_last_changes_loses_them() {
    let base = ["/a", "/a/b"];
    let (mut own, older) = (grown(&base), grown(&base));
    own.set("/a/b", "new", -1);
    assert_eq!(lost(&own, &older), Some("/a/b".to_owned()));
    let mut own = grown(&base);
    own.create("/a/c", "");
    assert!(lost(&own, &older).is_some(), "a znode is missing");
    let mut own = grown(&base);
    own.delete("/a/b");
    assert_eq!(lost(&own, &older), Some("/a".to_owned()), "a deletion is a change of the parent");
}

#[test]
fn another_history_loses_everything_whatever_its_zxids_are() {
    let own = grown(&["/a", "/b"]);
    assert_eq!(lost(&own, &World::new()).as_deref().map(str::len), Some(2), "an empty state");
    let mut younger = World::new();
    (0..20).for_each(|number| drop(younger.create(&format!("/new{number}"), "")));
    assert!(lost(&own, &younger).is_some(), "a newer root must not hide the loss of all znodes");
    // Create znodes with the original paths. They are not the same znodes, so the originals still count as lost.
    (0..20).for_each(|number| drop(younger.delete(&format!("/new{number}"))));
    ["/a", "/b"].iter().for_each(|path| drop(younger.create(path, "data")));
    assert!(lost(&own, &younger).is_some());
}

#[test]
fn missing_ephemerals_do_not_count_as_data_loss() {
    let mut own = World::new();
    own.create_kind("/lock", "", CreateKind::Ephemeral);
    assert_eq!(lost(&own, &World::new()), None);
    assert_eq!(lost(&World::new(), &own), None);
}
