//! Sequences of steps without faults, from which the tests build their first states.

use super::bound::{Bound, Stage, Step};
use super::voters::Set;

pub(super) const ALL: [usize; 3] = [0, 1, 2];

/// Three voters that have committed one record in epoch 1, under member 0, and have then taken the steps in `prefix`.
pub(super) fn three_voters(epochs: u32, prefix: &[Vec<Step>]) -> Bound {
    let prefix = [&[election(&ALL), write(&ALL)], prefix].concat().concat();
    Bound { voters: Set::of(&ALL), prefix, epochs, ..Bound::default() }
}

/// The steps with which `members[0]` becomes the leader of the others.
pub(super) fn election(members: &[usize]) -> Vec<Step> {
    let joins = |until| members[1..].iter().map(move |learner| Step::Join(*learner, members[0], until));
    let stages = [Stage::Answered, Stage::Synchronized, Stage::Committed];
    [Step::Lead(members[0], Set::of(members))].into_iter().chain(stages.into_iter().flat_map(joins)).collect()
}

/// The steps with which `members[0]` commits a record on the others.
pub(super) fn write(members: &[usize]) -> Vec<Step> {
    let joins = || members[1..].iter().map(|learner| Step::Join(*learner, members[0], Stage::Committed));
    [Step::Propose(members[0])].into_iter().chain(joins()).chain(joins()).collect()
}
