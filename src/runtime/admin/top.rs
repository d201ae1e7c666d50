//! The report of `zoo-server top`: who causes the load, and which subtrees fill the tree. `monitor::top` measures it.
//!
//! A path that ends with `/*` stands for all paths below it that have no row of their own.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use zoo_core::ids::ServerId;

use super::health::{LimitStatus, NearlyFull};

/// A table keeps this many of the heaviest rows by each measure.
const ROWS_MAX: usize = 25;

/// Estimated rates per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Load {
    /// Requests, including pings and handshakes.
    pub requests: f64,
    /// The bytes of requests, of responses to reads, and of watch events.
    pub bytes: f64,
    /// The watch events that clients receive.
    pub events: f64,
}

impl Load {
    /// The fields, in their order.
    pub const fn measures(self) -> [f64; 3] {
        [self.requests, self.bytes, self.events]
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.requests += other.requests;
        self.bytes += other.bytes;
        self.events += other.events;
    }
}

/// What the requests of a row have in common. Each table uses only some of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key {
    /// A name that a limit accepts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// The name of an operation, or `notification` for watch events.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<String>,
    /// Absent for requests without a path.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
}

/// A group of requests and watch events.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// What the group has in common.
    #[serde(flatten)]
    pub key: Key,
    /// Its load.
    #[serde(flatten)]
    pub load: Load,
    /// The members that have seen it.
    pub servers: BTreeSet<ServerId>,
}

/// A part of the tree. The figures are estimates if the tree is large.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Subtree {
    /// One znode, the rest of a subtree, or a whole subtree that has `parts`.
    pub path: String,
    /// The number of znodes.
    pub znodes: u64,
    /// The size of their data.
    pub bytes: u64,
    /// The bytes that the memory quota counts for them, without their ACLs.
    #[serde(default)]
    pub memory: u64,
    /// The heaviest parts. A subtree has such a total only if its parts alone would rank below a smaller one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<Self>,
}

impl Subtree {
    fn sum(path: &str, parts: &[Self]) -> Self {
        let sum = |figure: fn(&Self) -> u64| parts.iter().map(figure).fold(0, u64::saturating_add);
        let [znodes, bytes, memory] = [sum(|it| it.znodes), sum(|it| it.bytes), sum(|it| it.memory)];
        Self { path: path.to_owned(), znodes, bytes, memory, parts: Vec::new() }
    }

    /// Joins the rows below the path of `parent_len` bytes, and keeps the heaviest.
    fn ranked(rows: Vec<Self>, parent_len: usize) -> Vec<Self> {
        let mut groups = BTreeMap::<String, Vec<Self>>::new();
        for row in rows {
            let below = row.path.get(parent_len + 1..).unwrap_or_default();
            let end = below.find('/').map_or(row.path.len(), |at| parent_len + 1 + at);
            groups.entry(row.path[..end].to_owned()).or_default().push(row);
        }
        let totals: Vec<_> = groups.iter().map(|(path, rows)| Self::sum(path, rows)).collect();
        let sizes: BTreeSet<_> = totals.iter().map(|total| total.memory).collect();
        let mut ranked = Vec::new();
        for (total, rows) in totals.into_iter().zip(groups.into_values()) {
            if rows.iter().all(|row| row.path == rows[0].path) {
                ranked.push(Self::sum(&rows[0].path, &rows));
                continue;
            }
            let parts = Self::ranked(rows, total.path.len());
            let largest = parts.first().map_or(0, |part| part.memory);
            let is_overtaken = sizes.range(..total.memory).next_back().is_some_and(|smaller| *smaller > largest);
            ranked.extend(if is_overtaken { vec![Self { parts, ..total }] } else { parts });
        }
        heaviest(ranked, |row| [row.memory, row.znodes, row.bytes].map(|figure| figure as f64))
    }
}

/// How busy a thread of the request path is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BusyThread {
    /// The member that has the thread. A standalone server has no id.
    pub server: Option<ServerId>,
    /// The thread's name.
    pub thread: String,
    /// The part of the time in which it has worked, from 0 to 1.
    pub busy: f64,
}

/// The load of one or more members. The tables are sorted by requests, and the subtrees by memory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Top {
    /// The time that the rates cover.
    pub seconds: f64,
    /// The members whose load is included. A standalone server has no id.
    pub servers: BTreeSet<ServerId>,
    /// The load of all clients.
    pub total: Load,
    /// By identity, or by address for a client that has not logged in.
    pub clients: Vec<Row>,
    /// By address.
    pub addresses: Vec<Row>,
    /// By path.
    pub paths: Vec<Row>,
    /// By operation.
    pub operations: Vec<Row>,
    /// By client, operation and path together.
    pub details: Vec<Row>,
    /// The largest parts of the tree.
    pub subtrees: Vec<Subtree>,
    /// The znodes that approach a limit.
    pub nearly_full: Vec<NearlyFull>,
    /// The limits that apply.
    pub limits: Vec<LimitStatus>,
    /// The threads of each member.
    #[serde(default)]
    pub threads: Vec<BusyThread>,
}

impl Top {
    /// Adds another member's load. The members have the same tree, so one description of it is enough.
    pub fn merge(&mut self, mut other: Self) {
        self.seconds = self.seconds.max(other.seconds);
        self.total.add(other.total);
        self.tables().into_iter().zip(other.tables()).for_each(|(own, other)| own.append(other));
        self.servers.extend(other.servers);
        self.limits.extend(other.limits);
        self.threads.extend(other.threads);
        if self.subtrees.is_empty() {
            (self.subtrees, self.nearly_full) = (other.subtrees, other.nearly_full);
        }
        self.tidy();
    }

    /// Replaces each path by the part of it that the reader may see, and ranks the subtrees.
    pub fn restrict(&mut self, visible: impl Fn(&str) -> String) {
        let hide = |path: &mut String| *path = visible(path);
        self.subtrees.iter_mut().map(|subtree| &mut subtree.path).for_each(hide);
        self.nearly_full.iter_mut().filter_map(|znode| znode.path.as_mut()).for_each(hide);
        self.tables().into_iter().flatten().filter_map(|row| row.key.path.as_mut()).for_each(hide);
        self.subtrees = Subtree::ranked(std::mem::take(&mut self.subtrees), 0);
        self.tidy();
    }

    /// Joins equal rows, and keeps the heaviest.
    pub(crate) fn tidy(&mut self) {
        for table in self.tables() {
            let mut groups = BTreeMap::<Key, (Load, BTreeSet<ServerId>)>::new();
            for row in table.drain(..) {
                let (load, servers) = groups.entry(row.key).or_default();
                load.add(row.load);
                servers.extend(row.servers);
            }
            let rows = groups.into_iter().map(|(key, (load, servers))| Row { key, load, servers });
            *table = heaviest(rows.collect(), |row| row.load.measures());
        }
    }

    const fn tables(&mut self) -> [&mut Vec<Row>; 5] {
        [&mut self.clients, &mut self.addresses, &mut self.paths, &mut self.operations, &mut self.details]
    }
}

/// The rows that are among the heaviest by any measure, sorted by the first one.
fn heaviest<T, const N: usize>(rows: Vec<T>, measures: impl Fn(&T) -> [f64; N]) -> Vec<T> {
    let mut rows: Vec<_> = rows.into_iter().map(|row| (measures(&row), false, row)).collect();
    for measure in (0..N).rev() {
        rows.sort_by(|one, other| other.0[measure].total_cmp(&one.0[measure]));
        rows.iter_mut().take(ROWS_MAX).for_each(|(own, is_kept, _)| *is_kept |= own[measure] > 0.0);
    }
    rows.into_iter().filter_map(|(_, is_kept, row)| is_kept.then_some(row)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subtree_that_was_split_still_ranks_by_its_total() {
        let row = |path: String, memory| Subtree { path, znodes: 1, bytes: memory, memory, parts: Vec::new() };
        let tables = (0..30).map(|table| row(format!("/clickhouse/{}/{table}", table % 3), 1000));
        let others = [("/", 1), ("/configs", 2000), ("/clickhouse", 1), ("/app/a", 9), ("/app/*", 8), ("/app/*", 8)];
        let subtrees = tables.chain(others.map(|(path, memory)| row(path.to_owned(), memory))).collect();
        let mut top = Top { subtrees, ..Top::default() };
        top.restrict(str::to_owned);
        let shown: Vec<_> = top.subtrees.iter().map(|it| (it.path.as_str(), it.memory, it.parts.len())).collect();
        let expected = [
            ("/clickhouse", 30_001, ROWS_MAX),
            ("/configs", 2000, 0),
            ("/app/*", 16, 0),
            ("/app/a", 9, 0),
            ("/", 1, 0),
        ];
        assert_eq!(shown, expected);
    }
}
