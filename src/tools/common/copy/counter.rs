//! A copy needs the counter of its original, or new sequential children would collide with the copied ones. A leader of
//! ours takes the counter from a request (`pipeline::COUNTING_CHILD`). Under Apache's leader, it is counted up.

use std::collections::VecDeque;

use zoo_core::pipeline::COUNTING_CHILD;
use zoo_runtime::client::{Client, Error, Op, Stat, sequence_number};

use super::wanted::BATCH_BYTES_MAX;
use crate::common::progress::ProgressLine;

/// The bytes of a `create` and a `delete` in a `multi`, without their paths.
pub(super) const COUNTING_BYTES: usize = 75;

/// The number of `multi`s in flight while a counter is counted up.
const IN_FLIGHT_MAX: usize = 4;

/// A counter is not counted up by more than this. It would take an hour or more, and write 10 GB of log.
pub(super) const COUNTED_MAX: i32 = 100_000_000;

/// The number that the next sequential child of a live znode gets. The stat counts creations and deletions together.
pub(crate) const fn counter_of(stat: &Stat) -> i32 {
    (stat.cversion.wrapping_add(stat.num_children).cast_unsigned() / 2).cast_signed()
}

/// The counter that a copy must get, or 0 if its `copied` children raise it. `children` are the names or paths of the original's.
pub(crate) fn needed_counter<'a>(counter: i32, copied: usize, mut children: impl Iterator<Item = &'a str>) -> i32 {
    // If the znode has never given out a number, nothing can collide while its children raise the counter.
    let is_unused = usize::try_from(counter) == Ok(copied) && children.all(|it| sequence_number(it).is_none());
    if is_unused { 0 } else { counter.max(0) }
}

pub(super) fn counting_child(parent: &str) -> String {
    format!("{}/{COUNTING_CHILD}", parent.trim_end_matches('/'))
}

/// The operations that raise a counter: to the decimal number `value` if the leader can, and otherwise by one.
pub(super) fn counting<'a>(child: &'a str, value: &'a str) -> [Op<'a>; 2] {
    [Op::create(child, value), Op::delete(child, None)]
}

/// Raises a counter unless it is high enough. Returns `false` if that would take too long.
pub(super) fn raise_counter(client: &Client, path: &str, to: i32) -> Result<bool, Error> {
    // A container may be gone already.
    let left = || Ok::<_, Error>(client.exists(path)?.map_or(0, |stat| to.saturating_sub(counter_of(&stat)).max(0)));
    let child = counting_child(path);
    if left()? == 0 {
        return Ok(true);
    }
    client.multi(&counting(&child, &to.to_string()))?;
    match left()? {
        left if left > COUNTED_MAX => Ok(false),
        left => count_up(client, &child, left as usize).map(|()| true),
    }
}

fn count_up(client: &Client, child: &str, mut left: usize) -> Result<(), Error> {
    let steps_max = (BATCH_BYTES_MAX / (COUNTING_BYTES + 2 * child.len())).clamp(1, left.max(1));
    let ops: Vec<_> = (0..steps_max).flat_map(|_| counting(child, "")).collect();
    let (mut line, mut in_flight) = (ProgressLine::new(), VecDeque::new());
    while left > 0 {
        let steps = left.min(steps_max);
        in_flight.push_back(client.submit_multi(&ops[..2 * steps])?);
        left -= steps;
        if in_flight.len() == IN_FLIGHT_MAX {
            in_flight.pop_front().map(|multi| multi.wait()).transpose()?;
        }
        line.show(|| format!("raising the counter with {child}: {left} to go"));
    }
    in_flight.into_iter().try_for_each(|multi| multi.wait().map(drop))
}
