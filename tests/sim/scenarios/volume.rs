//! Volumes fill up, with the servers' own files or with a neighbor's.

use zoo_core::storage::sim_disk::Shown;

use super::play;
use crate::plan::Plan;
use crate::run::must_progress;
use crate::volume::VolumePlan;

fn on(volume: VolumePlan, participants: usize) -> Plan {
    let calm = Plan::calm(participants, 0);
    Plan { volume: Some(volume), snapshot_txns_max: 100_000, segment_len: 1 << 20, think: 5_000, clients: 4, ..calm }
}

#[test]
fn full_followers_do_not_end_reads() {
    play(on(VolumePlan { has_long_values: true, ..VolumePlan::PLAIN }, 3), |world| {
        let [leader, second, third] = world.cast();
        world.must_serve_while_full(&[second, third]);
        assert_eq!((world.stats.refusing, world.leader()), (1, Some(leader)));
    });
}

#[test]
fn writes_of_many_times_a_limit_that_the_file_system_does_not_show() {
    for (shown, is_apart) in [(Shown::Plenty, false), (Shown::Nothing, true)] {
        play(on(VolumePlan { shown, is_apart, has_long_values: true, ..VolumePlan::PLAIN }, 1), |world| {
            must_progress(world, "within a hidden limit", 300, |_| true);
            assert!(world.stats.snapshots > 3);
        });
    }
}
