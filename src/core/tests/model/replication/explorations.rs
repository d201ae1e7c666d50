//! The bounds that the checker explores completely.
//!
//! Most bounds start after a first epoch with one record. States that differ only in the names of members count once.
//!
//! | Members | Highest epoch | New records | Faults besides cuts and restarts | States |
//! |---|---|---|---|---|
//! | 3 voters | 2 | 1 | a wipe; this is the small bound | 4,327 |
//! | 3 empty voters | 2 | 1 | a wipe | 79,562 |
//! | 3 voters | 3 | 1 | a crash that loses a proposal, or what was shown to clients | 219,471 |
//! | 3 voters without records | 3 | 1 | a wipe | 180,747 |
//! | 3 voters | 3 | 0 | a wipe and a lost record | 136,444 |
//! | 3 voters | 3 | 1 | a copy from an earlier epoch on up to two members, and a discard | 45,492 |
//! | 3 voters | 2 | 1 | a copy from any moment on one member, and a crash | 154,706 |
//! | 3 voters | 2 | 1 | a foreign volume on any subset, and a discard | 28,344 |
//! | 3 voters | 2 | 1 | damaged files on any subset, and a `repair` | 102,016 |
//! | 3 voters | 3 | 0 | damaged files and a wipe | 240,856 |
//! | 3 voters | 3 | 0 | a backup restored on any subset | 9,867 |
//! | 3 restored voters | 4 | 0 | a wipe, and the same backup again on any subset | 1,651 |
//! | 3 voters | 3 | 0 | `recover` while the old members run | 6,123 |
//! | 3 voters and an observer | 2 | 1 | an earlier copy on up to three members | 3,306 |
//! | 4 voters | 2 | 1 | a wipe | 59,969 |
//! | 4 voters | 2 | 0 | two wipes | 15,591 |
//! | 3 voters, edited to 4 | 2 | 0 | the edit on any subset | 99,529 |
//! | 3 voters, `reconfig` replaces a follower | 2 | 0 | failed saves | 100,020 |
//! | 3 voters, `reconfig` replaces the leader | 2 | 0 | failed saves | 34,046 |
//! | 3 voters, `reconfig` to 4; one fixed candidate | 2 | 0 | failed saves and a wipe | 50,206 |
//! | 3 voters, `reconfig` replaces two; one fixed candidate | 2 | 0 | failed saves; both new voters are wiped | 1,490 |

use stateright::{Checker, Model, Path};
use zoo_core::random::Random;

use super::bound::{Bound, Budget, Stage, Step};
use super::checker::{Example, Replication};
use super::examples::{
    ALL_DAMAGED, DISCARDED, DIVERGED, DOUBTFUL_QUORUM, EDITED_LEADER, EQUAL_ZXIDS, INFORMED_OBSERVER, LATE_ACTIVATION,
    LOST_PROPOSAL, RESTORED_ENSEMBLE, RESTORED_MINORITY, SECOND_TIMELINE, TWO_LEADERS,
};
use super::replay::replay;
use super::rules::Rules;
use super::script::{ALL, election, three_voters, write};
use super::state::State;
use super::voters::Set;

const FOUR: [usize; 4] = [0, 1, 2, 3];

fn explore(bound: Bound, examples: &[Example]) {
    println!("{} states", Replication::new(bound).explore(examples));
}

/// A budget with this many proposals, and with what `more` adds.
fn budget(proposals: u8, more: impl FnOnce(&mut Budget)) -> Budget {
    let mut budget = Budget { proposals, ..Budget::default() };
    more(&mut budget);
    budget
}

fn small() -> Bound {
    Bound { budget: budget(1, |it| it.wipes = 1), ..three_voters(2, &[]) }
}

/// Member 3 lacks the first record.
fn four_voters(budget: Budget) -> Bound {
    let prefix = [election(&FOUR), write(&ALL)].concat();
    Bound { voters: Set::of(&FOUR), prefix, epochs: 2, budget, ..Bound::default() }
}

/// The spare volume is from another ensemble, whose first record has the same zxid.
fn with_foreign_volume(bound: Bound) -> Bound {
    Bound { foreign: [election(&ALL), write(&ALL), vec![Step::Copy(0)]].concat(), ..bound }
}

/// Three voters, and the other `new_voters` as followers without a vote.
fn before_reconfiguration(epochs: u32, new_voters: &[usize]) -> Bound {
    let joining = new_voters.iter().filter(|member| !ALL.contains(member));
    let joins = joining.map(|member| Step::Join(*member, 0, Stage::Committed)).collect();
    Bound { new_voters: Some(Set::of(new_voters)), ..three_voters(epochs, &[joins]) }
}

/// Like `before_reconfiguration`, but the leader has just logged the new configuration.
fn during_reconfiguration(epochs: u32, new_voters: &[usize]) -> Bound {
    let mut bound = before_reconfiguration(epochs, new_voters);
    bound.prefix.push(Step::Reconfigure(0));
    bound
}

#[test]
fn a_wipe_in_two_epochs() {
    explore(small(), &[TWO_LEADERS, LOST_PROPOSAL, DOUBTFUL_QUORUM]);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn a_new_ensemble() {
    let budget = budget(1, |it| it.wipes = 1);
    explore(Bound { prefix: Vec::new(), budget, ..three_voters(2, &[]) }, &[LOST_PROPOSAL, DOUBTFUL_QUORUM]);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn a_crash_in_three_epochs() {
    explore(Bound { budget: budget(1, |it| it.crashes = 1), ..three_voters(3, &[]) }, &[TWO_LEADERS, LOST_PROPOSAL]);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn a_wipe_in_three_epochs() {
    let budget = budget(1, |it| it.wipes = 1);
    explore(Bound { prefix: election(&ALL), budget, ..three_voters(3, &[]) }, &[LOST_PROPOSAL, DOUBTFUL_QUORUM]);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn a_wipe_and_a_lost_record() {
    let (prefix, budget) =
        ([election(&ALL), write(&[0, 1])].concat(), budget(0, |it| (it.wipes, it.lost_records) = (1, 1)));
    explore(Bound { prefix, budget, ..three_voters(3, &[]) }, &[DOUBTFUL_QUORUM, SECOND_TIMELINE]);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn damage_on_any_members_and_a_repair() {
    let budget = budget(1, |it| (it.damages, it.repairs) = (3, 1));
    explore(Bound { budget, ..three_voters(2, &[]) }, &[ALL_DAMAGED, DOUBTFUL_QUORUM]);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn damage_and_a_wipe() {
    let (prefix, budget) = ([election(&ALL), write(&[0, 1])].concat(), budget(0, |it| (it.damages, it.wipes) = (1, 1)));
    explore(Bound { prefix, budget, ..three_voters(3, &[]) }, &[DOUBTFUL_QUORUM]);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn a_copy_from_an_earlier_epoch() {
    let bound = three_voters(3, &[vec![Step::Copy(0)], election(&ALL), write(&ALL)]);
    let budget = budget(1, |it| (it.restores, it.discards) = (2, 1));
    explore(Bound { budget, ..bound }, &[SECOND_TIMELINE, EQUAL_ZXIDS, DIVERGED, DISCARDED]);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn a_copy_from_any_moment() {
    let budget = budget(1, |it| (it.copies, it.restores, it.crashes) = (1, 1, 1));
    explore(Bound { budget, ..three_voters(2, &[]) }, &[SECOND_TIMELINE, DIVERGED]);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn a_foreign_volume() {
    let budget = budget(1, |it| (it.restores, it.discards) = (3, 1));
    explore(with_foreign_volume(Bound { budget, ..three_voters(2, &[]) }), &[EQUAL_ZXIDS, DIVERGED, DISCARDED]);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn a_backup_on_any_members() {
    let budget = budget(0, |it| it.installs = 3);
    explore(Bound { budget, ..three_voters(3, &[]) }, &[RESTORED_ENSEMBLE, RESTORED_MINORITY, DIVERGED]);
}

/// The members have been restored before, and have written since. Member 0 has then lost its disk.
#[test]
#[ignore = "long; tests/run full runs it"]
fn the_same_backup_again() {
    let before = [ALL.map(Step::Install).to_vec(), election(&ALL), write(&ALL), vec![Step::Wipe(0)]];
    let budget = budget(0, |it| it.installs = 3);
    explore(Bound { budget, ..three_voters(4, &before) }, &[RESTORED_ENSEMBLE, RESTORED_MINORITY]);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn a_recovery_while_the_old_members_run() {
    let budget = budget(0, |it| (it.recoveries, it.rejoins) = (1, 2));
    explore(Bound { budget, ..three_voters(3, &[]) }, &[RESTORED_ENSEMBLE, RESTORED_MINORITY]);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn four_voters_and_a_wipe() {
    explore(four_voters(budget(1, |it| it.wipes = 1)), &[TWO_LEADERS, LOST_PROPOSAL]);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn four_voters_and_two_wipes() {
    explore(four_voters(budget(0, |it| it.wipes = 2)), &[DOUBTFUL_QUORUM]);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn an_observer_and_a_copy() {
    let bound = three_voters(2, &[vec![Step::Copy(0)], election(&FOUR), write(&FOUR)]);
    let budget = budget(1, |it| it.restores = 3);
    explore(Bound { observers: Set::of(&[3]), budget, ..bound }, &[INFORMED_OBSERVER, EQUAL_ZXIDS, DIVERGED]);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn an_edit_that_adds_a_voter() {
    let (prefix, budget) = ([election(&ALL), write(&[0, 1])].concat(), budget(0, |it| it.edits = 4));
    explore(Bound { new_voters: Some(Set::of(&FOUR)), prefix, budget, ..three_voters(2, &[]) }, &[EDITED_LEADER]);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn a_reconfiguration_that_replaces_a_follower() {
    explore(during_reconfiguration(2, &[0, 1, 3]), &[LOST_PROPOSAL, LATE_ACTIVATION]);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn a_reconfiguration_that_replaces_the_leader() {
    explore(during_reconfiguration(2, &[1, 2, 3]), &[LOST_PROPOSAL, LATE_ACTIVATION]);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn a_reconfiguration_that_adds_a_voter_and_a_wipe() {
    let bound = Bound { budget: budget(0, |it| it.wipes = 1), ..during_reconfiguration(2, &FOUR) };
    explore(Bound { winner: Some(1), ..bound }, &[LOST_PROPOSAL, LATE_ACTIVATION, DOUBTFUL_QUORUM]);
}

/// Only the last rule of "Who counts" lets these members elect a leader before the new voters have caught up.
#[test]
#[ignore = "long; tests/run full runs it"]
fn a_reconfiguration_to_empty_voters() {
    let mut bound = during_reconfiguration(2, &[0, 3, 4]);
    bound.prefix.extend([Step::Join(1, 0, Stage::UpToDate), Step::Wipe(3), Step::Wipe(4)]);
    explore(Bound { winner: Some(1), ..bound }, &[LATE_ACTIVATION]);
}

/// Replays random walks, which also go beyond the bounds above.
fn replay_walks(count: u64) {
    let operator = budget(4, |it| {
        it.crashes = 2;
        it.wipes = 1;
        it.lost_records = 1;
        it.copies = 1;
        it.restores = 3;
        it.discards = 1;
    });
    for bound in [
        Bound { prefix: Vec::new(), budget: budget(3, |it| it.wipes = 1), ..three_voters(6, &[]) },
        Bound { budget: operator, ..three_voters(6, &[]) },
        Bound {
            budget: budget(3, |it| {
                it.damages = 3;
                it.repairs = 2;
                it.wipes = 1;
            }),
            ..three_voters(6, &[])
        },
        with_foreign_volume(Bound {
            budget: budget(2, |it| (it.restores, it.discards) = (2, 1)),
            ..three_voters(4, &[])
        }),
        Bound {
            budget: budget(2, |it| {
                it.installs = 2;
                it.recoveries = 1;
                it.rejoins = 2;
                it.wipes = 1;
            }),
            ..three_voters(6, &[])
        },
        Bound { observers: Set::of(&[3]), budget: operator, ..three_voters(4, &[]) },
        Bound { budget: budget(2, |it| (it.reconfigurations, it.wipes) = (1, 1)), ..before_reconfiguration(4, &FOUR) },
        Bound { budget: budget(2, |it| it.edits = 4), ..before_reconfiguration(4, &FOUR) },
    ] {
        let model = Replication::new(bound);
        let mut whole = 0;
        for seed in 0..count {
            let steps = model.walk(&mut Random::new(seed), 25);
            let state = replay(&model.bound, &model.rules, &steps);
            assert!(state.as_ref().is_none_or(|state| !state.ledger.is_violated()), "{steps:?}");
            whole += u64::from(state.is_some());
        }
        println!("{whole} of {count} walks were replayed to their end");
        assert!(whole > count / 2, "the real election rules out most walks");
    }
}

#[test]
fn real_servers_follow_some_random_walks() {
    replay_walks(5);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn real_servers_follow_many_random_walks() {
    replay_walks(300);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn real_servers_reach_every_state_of_the_small_bound() {
    let (bound, rules) = (small(), Rules::new(&small()));
    let visit = move |path: Path<State, Step>| {
        replay(&bound, &rules, &path.into_actions()).expect("the real election allows the steps");
    };
    let checker = Replication::new(small()).checker().visitor(visit).spawn_bfs().join();
    println!("{} paths", checker.unique_state_count());
}
