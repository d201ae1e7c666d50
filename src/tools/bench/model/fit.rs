//! Makes a load of what the log, the tree and the counters show. Until the end, a weight is a number of requests in the
//! time that the log covers.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use super::counters::Counters;
use super::log::Writes;
use super::sizes::{Mean, class_of};
use super::tree::Shape;
use crate::bench::digits::DIGITS;
use crate::bench::goal::rounded;
use crate::bench::load::{
    BYTES_MAX, CONNECTIONS_MAX, DEPTH_MAX, Group, Load, MULTI_OPS_MAX, PATH_BYTES_MAX, Task, WATCHES_MAX, Weight,
    ZNODES_MAX,
};
use crate::common::columns::grouped;

/// What the servers count for the stat of a read.
const STAT_BYTES: f64 = 68.0;
/// Clients refuse a list of more than 1 MiB.
const LIST_BYTES_MAX: u32 = 700_000;
const CONNECTING_CLIENTS: u32 = 16;
/// A task with a lower percentage would not occur in a run.
const PERCENT_MIN: f64 = 0.001;

/// The requests of each kind that are yet to be placed.
#[derive(Clone, Copy)]
struct Reads {
    gets: f64,
    lists: f64,
    exists: f64,
}

struct Fit<'a> {
    writes: &'a Writes,
    shape: &'a Shape,
    counters: &'a Counters,
    groups: Vec<Group>,
    guesses: Vec<&'static str>,
}

/// Returns the load, and the comment that goes with it.
pub(super) fn fit(writes: &Writes, shape: &Shape, counters: &Counters) -> (Load, String) {
    let mut fit = Fit { writes, shape, counters, groups: Vec::new(), guesses: Vec::new() };
    // The counters and the log cover different times. The writes, which both have, relate them.
    let has_writes = writes.seconds() > 0.0;
    let seconds = if has_writes { writes.seconds() } else { counters.seconds }.max(1.0);
    let scale = if has_writes && counters.updates > 0.0 {
        writes.transactions / counters.updates
    } else {
        seconds / counters.seconds.max(1.0)
    };
    let mut reads =
        Reads { gets: counters.gets * scale, lists: counters.lists * scale, exists: counters.exists * scale };
    let paths = if writes.paths.bytes.count > 0.0 { writes.paths } else { shape.paths };
    let path_bytes = paths.bytes.get().unwrap_or(0.0);

    fit.add_sizes();
    let watched = fit.take_watches(counters.events * scale, &mut reads);
    fit.add_reads(reads, watched.as_ref(), path_bytes);
    let watchers = watched.as_ref().map_or(0, |group| group.clients);
    fit.groups.extend(watched);
    fit.add_multis();
    if writes.sessions > 0.0 {
        let group = Group { count: 0, bytes: 0, clients: CONNECTING_CLIENTS, ..Group::default() };
        fit.groups.push(with_weights(group, [(Task::Connect, writes.sessions)]));
    }
    let total = fit.turn_into_percent();
    let notes = fit.notes();
    let load = Load {
        rate: Some(rounded(total / seconds).clamp(1e-3, 1e9)),
        connections: whole(counters.connections - f64::from(watchers), 1, CONNECTIONS_MAX),
        // The root of a run takes one level.
        depth: whole(paths.depth.get().unwrap_or(0.0) - 1.0, 1, DEPTH_MAX),
        path_bytes: whole(path_bytes, 0, PATH_BYTES_MAX),
        znodes: fit.groups,
        ..Load::default()
    };
    (load, notes)
}

fn whole(number: f64, min: u32, max: u32) -> u32 {
    (number.round() as u32).clamp(min, max)
}

/// `part` of `all`, or 0 if there is nothing.
fn share(part: f64, all: f64) -> f64 {
    if all > 0.0 { part / all } else { 0.0 }
}

fn with_weights(mut group: Group, weights: impl IntoIterator<Item = (Task, f64)>) -> Group {
    group.weights.extend(weights.into_iter().map(|(task, weight)| (task, Weight(weight))));
    group
}

impl Fit<'_> {
    fn group(&self, count: f64, bytes: f64) -> Group {
        let bytes = whole(bytes, 0, BYTES_MAX);
        Group {
            count: whole(count, 1, ZNODES_MAX),
            bytes,
            values: self.writes.kind_of(bytes as usize),
            ..Group::default()
        }
    }

    /// Adds a group for each class of sizes, with its single writes.
    fn add_sizes(&mut self) {
        let Writes { sets, creates, ephemerals, deletes, refused, .. } = self.writes;
        let [all_sets, all_creates, all_ephemerals] = [sets, creates, ephemerals].map(|sizes| sizes.all().count);
        let known = all_sets + all_creates + all_ephemerals + deletes;
        let with_refused = |done: f64, refused_too: f64| done + refused_too + refused.unknown * share(done, known);
        let set_factor = share(with_refused(all_sets, refused.sets), all_sets);
        let created = with_refused(all_creates + all_ephemerals, refused.creates);
        let deleted = with_refused(*deletes, refused.deletes);
        // The task `ephemeral` deletes each znode. The others stay until their sessions end, like persistent ones.
        let paired = all_ephemerals.min(deleted);
        let lasting = all_creates + all_ephemerals - paired;
        let deletes_per_create = share(deleted - paired, created - paired).min(1.0);
        if refused.creates + refused.sets + refused.deletes + refused.unknown > 0.0 {
            self.guesses.push("Refused writes succeed here. Their errors suggested their operations.");
        }
        if deleted > created {
            self.guesses.push("The log has more deletes than creates. A load cannot keep that up, so it has fewer.");
        }
        let sizes = [sets, creates, ephemerals, &self.shape.znodes];
        let classes: BTreeSet<_> = sizes.iter().flat_map(|sizes| sizes.0.keys().copied()).collect();
        let unvisited = share(self.shape.total, self.shape.znodes.all().count);
        for class in classes {
            let [set, create, ephemeral, stored] = sizes.map(|sizes| sizes.of(class));
            let written: Mean = [set, create, ephemeral].into_iter().sum();
            let group = self.group(stored.count * unvisited, written.get().or_else(|| stored.get()).unwrap_or(0.0));
            let pairs = paired * share(ephemeral.count, all_ephemerals);
            let persistent = (created - paired) * share(create.count + ephemeral.count - pairs, lasting);
            let weights = [
                (Task::Set, set.count * set_factor),
                (Task::Create, persistent),
                (Task::Delete, persistent * deletes_per_create),
                (Task::Ephemeral, 2.0 * pairs),
            ];
            self.groups.push(with_weights(group, weights));
        }
    }

    /// Turns some sets and gets into a group with watches, as far as there are any.
    fn take_watches(&mut self, events: f64, reads: &mut Reads) -> Option<Group> {
        let Counters { connections, watches, watched_changes, .. } = *self.counters;
        let clients = whole(share(self.counters.events, watched_changes).min(connections), 1, WATCHES_MAX);
        let watchers = f64::from(clients);
        let sets: f64 = self.groups.iter().map(|group| group.weight(Task::Set)).sum();
        let changes = (events / watchers).min(sets).min(reads.gets / watchers);
        if events > 0.0 {
            self.guesses.push(
                "A watched change is a set of the mean size, which each watcher then reads. Further events are left out.",
            );
        }
        if changes <= 0.0 {
            return None;
        }
        reads.gets -= changes * watchers;
        for weight in self.groups.iter_mut().filter_map(|group| group.weights.get_mut(&Task::Set)) {
            weight.0 *= 1.0 - changes / sets;
        }
        let count = (watches / watchers).min((WATCHES_MAX / clients).into());
        let group = Group { clients, ..self.group(count, self.writes.sets.all().get().unwrap_or(0.0)) };
        Some(with_weights(group, [(Task::Watch, changes)]))
    }

    /// The counters do not say which znodes are read. So each group gets the share of its znodes, tilted toward the large or
    /// the small ones until a read has the mean size that the servers have counted.
    fn add_reads(&mut self, reads: Reads, watched: Option<&Group>, path_bytes: f64) {
        let lists = self.list_groups();
        let by_size: Vec<_> =
            self.groups.iter().map(|group| (f64::from(group.count), f64::from(group.bytes))).collect();
        let by_length: Vec<_> =
            lists.iter().map(|(parents, group)| (*parents, f64::from(group.list_length * group.name_bytes))).collect();
        let rereads = watched.map_or(0.0, |group| group.weight(Task::Watch) * f64::from(group.clients));
        let mean_bytes = |tilt| {
            let mean = |items: &[(f64, f64)]| {
                tilted(items, tilt).iter().zip(items).map(|(part, item)| part * item.1).sum::<f64>()
            };
            let reread_bytes = rereads * watched.map_or(0.0, |group| group.bytes.into());
            let bytes = reads.gets * mean(&by_size) + reads.lists * mean(&by_length) + reread_bytes;
            path_bytes + STAT_BYTES + share(bytes, reads.gets + reads.lists + reads.exists + rereads)
        };
        let tilt = self.counters.read_bytes.get().map_or(0.0, |target| solve(mean_bytes, target));
        let all_znodes: f64 = by_size.iter().map(|(count, _)| count).sum();
        for (group, part) in self.groups.iter_mut().zip(tilted(&by_size, tilt)) {
            let exists = reads.exists * share(group.count.into(), all_znodes);
            group.weights.extend([(Task::Get, Weight(reads.gets * part)), (Task::Exists, Weight(exists))]);
        }
        for ((_, group), part) in lists.into_iter().zip(tilted(&by_length, tilt)) {
            self.groups.push(with_weights(group, [(Task::Children, reads.lists * part)]));
        }
    }

    /// One parent for each class of lists, with the number of parents that it stands for.
    fn list_groups(&self) -> Vec<(f64, Group)> {
        let group = |children: f64, name_bytes: f64| {
            let name_bytes = whole(name_bytes, DIGITS as u32, PATH_BYTES_MAX);
            Group { list_length: whole(children, 0, LIST_BYTES_MAX / name_bytes), name_bytes, ..self.group(1.0, 0.0) }
        };
        let seen = self.shape.lists.values().map(|lists| {
            (lists.children.count, group(lists.children.get().unwrap_or(0.0), lists.name_bytes.get().unwrap_or(0.0)))
        });
        // Queues are often listed while they are empty.
        seen.chain([(1.0, group(0.0, 10.0))]).collect()
    }

    fn add_multis(&mut self) {
        for multis in self.writes.multis.values() {
            let multi_ops = whole(multis.operations.count / multis.count, 1, MULTI_OPS_MAX);
            let bytes = multis.operations.get().unwrap_or(0.0);
            let stored = self.shape.znodes.of(class_of(bytes as usize)).count;
            let group = Group { multi_ops, ..self.group(stored.min(1000.0).max(multi_ops.into()), bytes) };
            self.groups.push(with_weights(group, [(Task::Multi, multis.count)]));
        }
        if !self.writes.multis.is_empty() {
            self.guesses.push("The creates and deletes in a multi are sets here, and its checks are left out.");
        }
    }

    /// Returns the sum of the former weights.
    fn turn_into_percent(&mut self) -> f64 {
        let total = self.groups.iter().flat_map(|group| group.weights.values()).map(|weight| weight.0).sum();
        for group in &mut self.groups {
            group.weights.values_mut().for_each(|weight| weight.0 = rounded(100.0 * share(weight.0, total)));
            group.weights.retain(|_, weight| weight.0 >= PERCENT_MIN);
        }
        self.groups.retain(|group| !group.weights.is_empty() || group.count > 1 || group.list_length > 0);
        total
    }

    fn notes(&self) -> String {
        let Self { writes, shape, counters, .. } = self;
        let period = |seconds: f64| humantime::format_duration(Duration::from_secs(seconds as u64));
        let mut text = format!(
            "# Written by `zoo-server bench model`. The weights are percentages of the rate.\n\
             # Writes: {} transactions in {} of the log.\n\
             # Reads and watches: {} reads in {}, from the counters of {} of the ensemble's servers.\n\
             # Shape: {} of {} znodes.\n\
             # Guessed:\n",
            grouped(writes.transactions as u64),
            period(writes.seconds()),
            grouped((counters.gets + counters.lists + counters.exists) as u64),
            period(counters.seconds),
            counters.members,
            grouped(shape.paths.bytes.count as u64),
            grouped(shape.total as u64),
        );
        let general = [
            (true, "The rate is the mean, without bursts. No source shows `outstanding`, or which znodes are popular."),
            (true, "Reads are spread over the groups so that their mean size is right. Values below 1 KiB are opaque."),
            (
                counters.lacks_failed_reads,
                "Before 3.10, Apache counts no failed reads, and counts exists and getChildren as one. Each gets half of those here.",
            ),
            (counters.has_multi_reads, "A multiRead is one get here."),
            (counters.read_bytes.count == 0.0, "The servers do not show the sizes of reads, so these follow the tree."),
            (
                shape.paths.bytes.count < 0.9 * shape.total,
                "The znodes that were hidden or not visited resemble the others.",
            ),
            (
                self.groups.iter().any(|group| group.list_length > 0 || group.weight(Task::Multi) > 0.0),
                "Lists, multis and watches have znodes of their own, so the load's tree can have twice the znodes or more.",
            ),
            (
                self.groups.iter().any(|group| group.list_length == LIST_BYTES_MAX / group.name_bytes),
                "The longest lists are shorter here, because clients would refuse them.",
            ),
            (writes.unreadable > 0, "Parts of the log could not be read, and are left out."),
        ];
        for guess in general.into_iter().filter_map(|(holds, guess)| holds.then_some(guess)).chain(self.guesses.clone())
        {
            let _ = writeln!(text, "# - {guess}");
        }
        text
    }
}

/// The shares of items that have a count and a size. A positive `tilt` favors the large ones.
fn tilted(items: &[(f64, f64)], tilt: f64) -> Vec<f64> {
    let weights = items.iter().map(|(count, bytes)| count * (1.0 + bytes).powf(tilt));
    let total: f64 = weights.clone().sum();
    weights.map(|weight| weight / total).collect()
}

/// The tilt at which a rising function comes closest to `target`.
fn solve(function: impl Fn(f64) -> f64, target: f64) -> f64 {
    let mut range = -4.0..4.0;
    for _ in 0..40 {
        let middle = f64::midpoint(range.start, range.end);
        range = if function(middle) < target { middle..range.end } else { range.start..middle };
    }
    range.start
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use zoo_core::ids::{SessionId, Zxid};
    use zoo_core::time::WallTime;
    use zoo_core::wire::acl::AclList;
    use zoo_core::wire::error_code::ErrorCode;
    use zoo_core::wire::op::OpCode;
    use zoo_core::wire::txn::{CreateKind, CreateTxn, SubTxn, Txn, TxnHeader, TxnRecord};

    use super::*;
    use crate::bench::mntr::Mntr;

    fn txn(kind: u8, data: &[u8]) -> Txn<'_> {
        let path = "/secret/path".into();
        let create = |path, kind| {
            Txn::Create(CreateTxn { path, data: Some(data), acl: AclList::OPEN, kind, parent_cversion: 1 })
        };
        match kind {
            0 => Txn::SetData { path, data: Some(data), version: 1 },
            1 => create(path, CreateKind::Persistent),
            2 => create(path, CreateKind::Ephemeral),
            3 => Txn::Delete { path },
            4 => Txn::Multi(vec![SubTxn { op: OpCode::SET_DATA, txn: txn(0, data) }; 3]),
            5 => Txn::CreateSession { timeout_ms: 1 },
            _ => Txn::Error { err: [ErrorCode::NODE_EXISTS, ErrorCode::NO_NODE][data.len() % 2] },
        }
    }

    /// One transaction per second, each with a kind and a size. The tree has a znode for each.
    fn fitted(written: &[(u8, usize)], counted: &[(&str, u32)]) -> (Load, String) {
        let mut writes = Writes::default();
        let mut shape = Shape::default();
        for (second, &(kind, size)) in (0..).zip(written) {
            let header = TxnHeader {
                session: SessionId(1),
                cxid: 1,
                zxid: Zxid(1),
                time: WallTime(1000 * second),
                op: OpCode::ERROR,
            };
            writes.add(&TxnRecord { header, txn: txn(kind, &vec![7; size]), digest: None });
            shape.znodes.add(size);
        }
        shape.total = written.len() as f64;
        let mut counters = Counters::default();
        counters
            .add(&Mntr::parse(&String::from_iter(counted.iter().map(|(key, count)| format!("zk_{key}\t{count}\n")))));
        fit(&writes, &shape, &counters)
    }

    #[test]
    fn shares_and_sizes_are_those_of_the_log_and_the_counters() {
        let written = [vec![(0, 10); 50], vec![(0, 5000); 10], vec![(1, 10); 30], vec![(3, 0); 10]].concat();
        // The counters cover ten times the log.
        let counted = [
            ("cnt_updatelatency", 1000),
            ("op_count_get_data", 3000),
            ("cnt_secret_read_per_namespace", 3000),
            ("sum_secret_read_per_namespace", 3000 * (12 + 68 + 2000)),
            ("sum_node_changed_watch_count", 400),
            ("cnt_node_changed_watch_count", 200),
            ("num_alive_connections", 6),
        ];
        let (load, notes) = fitted(&written, &counted);
        let is_near = |found: f64, expected: f64| (found / expected - 1.0).abs() < 0.01;
        // The watchers' 40 reads have no weight of their own.
        for (task, requests) in
            [(Task::Set, 40), (Task::Watch, 20), (Task::Create, 30), (Task::Delete, 10), (Task::Get, 260)]
        {
            assert!(is_near(load.weight(task), f64::from(requests) / 3.6), "{task:?} in {load}");
        }
        let reads = |group: &Group| 3.6 * (group.weight(Task::Get) + 2.0 * group.weight(Task::Watch));
        let read_bytes: f64 = load.znodes.iter().map(|group| reads(group) * f64::from(group.bytes)).sum();
        assert!(is_near(read_bytes / 300.0, 2000.0) && is_near(load.rate.unwrap(), 360.0 / 99.0), "{load}");
        assert_eq!((load.connections, load.path_bytes), (3, 12));
        assert!(!format!("{notes}{load}").contains("secret"));
    }

    proptest! {
        #[test]
        fn any_history_gives_a_valid_file(
            written in prop::collection::vec((0..7_u8, 0..9000_usize), 0..40),
            counts in prop::array::uniform8(prop_oneof![Just(0), 0..100_000_u32]),
        ) {
            let keys = [
                "cnt_updatelatency", "op_count_get_data", "op_count_get_children", "cnt_a_read_per_namespace",
                "sum_a_read_per_namespace", "sum_node_changed_watch_count", "cnt_node_changed_watch_count", "watch_count",
            ];
            let (load, notes) = fitted(&written, &Vec::from_iter(keys.into_iter().zip(counts)));
            if load.tasks().next().is_some() {
                prop_assert_eq!(Load::parse(&format!("{notes}{load}")), Ok(load));
            }
        }
    }
}
