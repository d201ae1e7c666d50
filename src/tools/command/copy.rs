//! What the commands share that copy znodes into a running ensemble: `backup extract`, and the shell's `loadtree`.
//!
//! A copy needs the counter of its original, or new sequential children would collide with the copied ones. A leader of
//! ours takes the counter from a request (`pipeline::COUNTING_CHILD`). Under Apache's leader, it is counted up.

use std::collections::VecDeque;

use zoo_core::pipeline::COUNTING_CHILD;
use zoo_runtime::client::{Acl, AclList, Client, Error, Id, Op, Stat};

use super::progress::ProgressLine;

/// The limits of one `multi`. Small ones delay no other client, and stay far below `jute.maxbuffer`.
pub(crate) const BATCH_CHANGES_MAX: usize = 1000;
pub(crate) const BATCH_BYTES_MAX: usize = 64 << 10;

/// The bytes of a `create` and a `delete` in a `multi`, without their paths.
pub(crate) const COUNTING_BYTES: usize = 75;

/// The number of `multi`s in flight while a counter is counted up.
const IN_FLIGHT_MAX: usize = 4;

/// A counter is not counted up by more than this. It would take an hour or more, and write 10 GB of log.
const COUNTED_MAX: i32 = 100_000_000;

/// Whether `path` is `top` or below it.
pub(crate) fn is_within(top: &str, path: &str) -> bool {
    path.strip_prefix(top.trim_end_matches('/')).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Whether a live ACL is the `wanted` one. A client without ADMIN sees `user:x` in place of each digest.
pub(crate) fn is_same_acl(live: &[Acl<'_>], wanted: &AclList<'_>) -> bool {
    let is_same_id = |live: &Id<'_>, wanted: &Id<'_>| {
        let is_masked = |user: &str| wanted.scheme == "digest" && wanted.id.split(':').next() == Some(user);
        live.scheme == wanted.scheme && (live.id == wanted.id || live.id.strip_suffix(":x").is_some_and(is_masked))
    };
    live.len() == wanted.iter().count()
        && live.iter().zip(wanted.iter()).all(|(live, it)| live.perms == it.perms && is_same_id(&live.id, &it.id))
}

/// The number that the next sequential child of a live znode gets. The stat counts creations and deletions together.
pub(crate) const fn counter_of(stat: &Stat) -> i32 {
    (stat.cversion.wrapping_add(stat.num_children).cast_unsigned() / 2).cast_signed()
}

pub(crate) fn counting_child(parent: &str) -> String {
    format!("{}/{COUNTING_CHILD}", parent.trim_end_matches('/'))
}

/// The operations that raise a counter: to the decimal number `value` if the leader can, and otherwise by one.
pub(crate) fn counting<'a>(child: &'a str, value: &'a str) -> [Op<'a>; 2] {
    [Op::create(child, value), Op::delete(child, None)]
}

/// Raises a counter unless it is high enough. Returns `false` if that would take too long.
pub(crate) fn raise_counter(client: &Client, path: &str, to: i32) -> Result<bool, Error> {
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

/// Explains why [`raise_counter`] has returned `false`.
pub(crate) fn counter_too_low(path: &str) -> String {
    format!(
        "the counter of {path} is too low by more than {COUNTED_MAX}; that needs ADMIN on the znode, and a leader that is \
         not Apache's"
    )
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
