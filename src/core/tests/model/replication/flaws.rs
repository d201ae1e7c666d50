//! Each test replaces or removes one rule. The checker must then find a counterexample, and none with the rule in place.
//! The real servers must come through that counterexample unharmed.

use super::bound::{Bound, Budget, Flaw, Stage, Step};
use super::checker::{ELECTS, GATHERS, KEEPS_DATA, KEEPS_EPOCH, ONE_TIMELINE, RIGHT_QUORUM, Replication, SAME_RECORDS};
use super::replay::replay;
use super::rules::Rules;
use super::script::{ALL, election, three_voters, write};
use super::state::Phase;
use super::voters::Set;

/// Returns the counterexample.
fn check(flaw: Flaw, property: &'static str, bound: &Bound) -> Vec<Step> {
    let flawed = Replication::new(Bound { flaw: Some(flaw), ..bound.clone() });
    let steps = flawed.counterexample(property).unwrap_or_else(|| panic!("{flaw:?} does not violate {property}"));
    println!("{flaw:?}: {steps:?}");
    assert_eq!(Replication::new(bound.clone()).counterexample(property), None, "{property}, without the flaw");
    let state = replay(bound, &Rules::new(bound), &steps).expect("the real election allows the steps");
    assert!(!state.ledger.is_violated(), "{steps:?}");
    steps
}

/// Checks that the real servers elect `members[0]` after these steps, although all others are down.
fn assert_elects(bound: &Bound, steps: Vec<Step>, members: &[usize]) {
    let state = replay(bound, &Rules::new(bound), &[steps, election(members)].concat());
    assert_eq!(state.and_then(|state| state.phase(members[0])), Some(Phase::Established));
}

/// Members 0 and 1 return to the copy, elect a leader and write.
fn restore_of_two() -> Vec<Step> {
    [vec![Step::Restore(0), Step::Restore(1)], election(&[0, 1]), write(&[0, 1])].concat()
}

#[test]
fn a_member_from_before_a_restore_would_replace_the_data_of_a_quorum() {
    let prefix = [vec![Step::Copy(0)], election(&ALL), write(&ALL), election(&ALL), restore_of_two()];
    check(Flaw::ReplacesWithinOrigin, KEEPS_EPOCH, &Bound { winner: Some(2), ..three_voters(4, &prefix) });
}

#[test]
fn a_member_that_forgot_its_refusal_would_win_the_next_election() {
    let anew = [vec![Step::Wipe(0), Step::Wipe(1)], election(&[0, 1]), write(&[0, 1])].concat();
    let prefix = [write(&ALL), anew, vec![Step::Diverge(2, 0)]];
    check(Flaw::ForgetsRefusal, KEEPS_EPOCH, &Bound { winner: Some(2), ..three_voters(2, &prefix) });
}

#[test]
fn equal_zxids_would_join_different_histories() {
    let prefix = [vec![Step::Copy(0)], election(&ALL), write(&ALL), restore_of_two()];
    check(Flaw::JoinsByZxid, SAME_RECORDS, &three_voters(3, &prefix));
}

#[test]
fn equal_zxids_would_join_an_observer_from_before_a_restore() {
    let all = [0, 1, 2, 3];
    let prefix = [vec![Step::Copy(0)], election(&all), write(&all), vec![Step::Restore(2)], restore_of_two()];
    check(Flaw::JoinsByZxid, SAME_RECORDS, &Bound { observers: Set::of(&[3]), ..three_voters(2, &prefix) });
}

#[test]
fn old_votes_would_let_a_member_lead_that_has_lost_a_write() {
    let budget = Budget { lost_records: 1, ..Budget::default() };
    check(Flaw::TrustsVotes, ONE_TIMELINE, &Bound { budget, ..three_voters(2, &[write(&[0, 1])]) });
}

#[test]
fn two_damaged_members_would_help_a_lagging_one_to_lose_a_write() {
    let prefix = [write(&[0, 1]), vec![Step::Damage(0), Step::Damage(1)]];
    check(Flaw::ForgetsDamage, ONE_TIMELINE, &three_voters(2, &prefix));
}

#[test]
fn an_empty_member_would_wait_for_all_four_voters() {
    let all = [0, 1, 2, 3];
    let prefix = [election(&all), write(&all), vec![Step::Wipe(0)]].concat();
    let bound = Bound { voters: Set::of(&all), prefix, epochs: 1, ..Bound::default() };
    let steps = check(Flaw::WaitsForAllVoters, ELECTS, &bound);
    assert_elects(&bound, steps, &[1, 0, 2]);
}

#[test]
fn a_pending_reconfiguration_would_wait_for_its_empty_voters() {
    let joins = [3, 4].map(|learner| Step::Join(learner, 0, Stage::Committed)).to_vec();
    let pending = [
        vec![Step::Reconfigure(0)],
        [1, 2].map(|learner| Step::Join(learner, 0, Stage::UpToDate)).to_vec(),
        vec![Step::Crash(0), Step::Wipe(3), Step::Wipe(4)],
    ]
    .concat();
    let bound = Bound { new_voters: Some(Set::of(&[0, 3, 4])), ..three_voters(1, &[joins, pending]) };
    let steps = check(Flaw::WaitsForNewVoters, ELECTS, &bound);
    assert_elects(&bound, steps, &[0, 1, 2, 3]);
}

#[test]
fn without_the_step_down_a_member_would_stay_out_after_a_failed_election() {
    check(Flaw::NeverStepsDown, GATHERS, &three_voters(2, &[]));
}

#[test]
fn without_the_configuration_in_the_data_a_failed_save_would_bring_back_the_old_quorum() {
    let prefix = [vec![Step::Join(3, 0, Stage::Committed), Step::Reconfigure(0)]];
    let bound = Bound { new_voters: Some(Set::of(&[0, 1, 3])), winner: Some(1), ..three_voters(2, &prefix) };
    check(Flaw::ReadsOnlyFiles, RIGHT_QUORUM, &bound);
}

#[test]
fn members_that_were_only_emptied_for_a_recovery_would_start_an_empty_ensemble() {
    let bound = three_voters(3, &[vec![Step::Recover(0), Step::Rejoin(1), Step::Rejoin(2)]]);
    let steps = check(Flaw::JoinsAsEmpty, KEEPS_DATA, &Bound { winner: Some(1), ..bound.clone() });
    assert_elects(&bound, steps, &ALL);
}
