//! Volumes fill up, with the servers' own files or with a neighbor's.

use zoo_core::storage::sim_disk::Shown;

use super::{play, with_default_timeouts};
use crate::client::Values;
use crate::plan::Plan;
use crate::run::must_progress;
use crate::volume::VolumePlan;

fn on(volume: VolumePlan, participants: usize) -> Plan {
    let calm = Plan::calm(participants, 0);
    Plan { volume: Some(volume), snapshot_txns_max: 100_000, segment_len: 1 << 20, think: 5_000, clients: 4, ..calm }
}

#[test]
fn full_followers_do_not_end_reads() {
    play(on(VolumePlan { values: Values::Long, ..VolumePlan::PLAIN }, 3), |world| {
        let [leader, second, third] = world.cast();
        world.must_serve_while_full(&[second, third]);
        assert_eq!((world.stats.refusing, world.leader()), (1, Some(leader)));
    });
}

#[test]
fn writes_of_many_times_a_limit_that_the_file_system_does_not_show() {
    for (shown, is_apart) in [(Shown::Plenty, false), (Shown::Nothing, true)] {
        play(on(VolumePlan { shown, is_apart, values: Values::Long, ..VolumePlan::PLAIN }, 1), |world| {
            must_progress(world, "within a hidden limit", 300, |_| true);
            assert!(world.stats.snapshots > 3);
        });
    }
}

#[test]
fn the_older_snapshots_outlast_a_damaged_newest_one() {
    for is_restarted in [false, true] {
        play(Plan { snapshot_txns_max: 20, ..on(VolumePlan::PLAIN, 1) }, |world| {
            must_progress(world, "for some snapshots", 20, |_| true);
            world.quiesce();
            // The start reads the snapshot while it is still sound.
            if is_restarted {
                world.down(&[0]);
                world.up(&[0]);
            }
            world.run_until(500_000, |_| false);
            world.rot_snapshot(0);
            for _ in 0..10 {
                world.crowd(0, 0, 0);
                world.run_until(300_000, |_| false);
            }
            world.down(&[0]);
            world.heal(&[]);
            world.up(&[0]);
            assert!(world.servers[0].process.is_some(), "the server does not start");
        });
    }
}

/// Its tree gets ahead of its log, so it can take no snapshot of its own.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow in a debug build")]
fn a_follower_catches_up_with_more_writes_than_its_volume_takes() {
    let plan = on(VolumePlan { values: Values::LongSets, ..VolumePlan::PLAIN }, 3);
    play(with_default_timeouts(Plan { think: 500, ..plan }), |world| {
        let [_, late] = world.cast();
        world.pause_until(late, world.now + 8_000_000);
        must_progress(world, "without a member", 400, |_| true);
        world.pause_until(late, world.now);
    });
}

/// One snapshot's length of log would take the space of the next snapshot.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow in a debug build")]
fn writes_of_many_times_a_volume_for_little_more_than_two_snapshots() {
    let volume = VolumePlan { values: Values::Long, ..VolumePlan::PLAIN };
    play(on(volume, 1), |world| {
        let shortest = world.storage_options().segment_len_min();
        while world.snapshot_len < 16 * shortest && world.violation.is_none() {
            let own = &mut world.servers[0];
            (own.left_by_neighbor[0], own.was_crowded) = (world.snapshot_len * 9 / 4 + 4 * shortest, true);
            must_progress(world, "on a tight volume", 10, |_| true);
        }
    });
}
