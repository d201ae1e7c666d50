//! Groups the shards' samples and the tree's znodes into a [`Top`], and finds the znodes that approach a limit.
//!
//! A load is often spread over thousands of znodes, at any depth. So a path is followed only as far as it is *heavy*.

use std::collections::HashMap;
use std::time::Duration;

use zoo_core::ids::ServerId;
use zoo_core::shard::{Sample, Traffic};
use zoo_core::tree::{SEQUENCE_HIGH, View, ZNODE_BYTES, Znode};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::path::abridged;

use crate::admin::health::{NearlyFull, Warning};
use crate::admin::top::{Key, Load, Row, Subtree, Top};

/// A path is heavy if it and its descendants have this part of any measure.
const HEAVY: f64 = 1.0 / 32.0;
const DEPTH_MAX: usize = 16;

/// A subtree also needs this part of its parent. So a parent with many large children stays one row.
const SUBTREE_SHARE: f64 = 1.0 / 5.0;

/// The subtrees are estimated from this many znodes. The tree's order is that of a keyed hash, so they are a fair sample.
const ZNODES_MAX: usize = 100_000;

/// How many nearly full znodes are examined, and how many are reported for each warning.
const EXAMINED_MAX: usize = 4096;
const REPORTED_MAX: usize = 5;

/// The load of one server, from the samples of all its shards.
pub fn load(shards: &[Traffic], server: Option<ServerId>) -> Top {
    let (mut top, mut samples) = (Top { servers: server.into_iter().collect(), ..Top::default() }, Vec::new());
    for Traffic { span, periods } in shards {
        let seconds = span.max(&Duration::from_secs(1)).as_secs_f64();
        top.seconds = top.seconds.max(seconds);
        samples
            .extend(periods.iter().flat_map(|period| period.iter()).map(|sample| (sample, load_of(sample, seconds))));
    }
    let paths: Vec<_> = samples.iter().map(|(sample, load)| (&*sample.path, load.measures())).collect();
    for ((sample, load), end) in samples.iter().zip(heavy_ends(&paths, 0.0)) {
        let (client, operation) =
            (Some(sample.client.to_string()), Some(sample.op.name().unwrap_or("unknown").to_owned()));
        let path = (end > 0).then(|| shown(&sample.path, end));
        let row = |client, operation, path| Row {
            key: Key { client, operation, path },
            load: *load,
            servers: server.into_iter().collect(),
        };
        top.total.add(*load);
        top.clients.push(row(client.clone(), None, None));
        top.addresses.push(row(Some(sample.address.to_string()), None, None));
        top.operations.push(row(None, operation.clone(), None));
        top.paths.extend(path.is_some().then(|| row(None, None, path.clone())));
        top.details.push(row(client, operation, path));
    }
    top.tidy();
    top
}

fn load_of(sample: &Sample, seconds: f64) -> Load {
    let rate = sample.count / seconds;
    let (requests, events) = if sample.op == OpCode::NOTIFICATION { (0.0, rate) } else { (rate, 0.0) };
    Load { requests, bytes: rate * sample.bytes as f64, events }
}

/// Divides the tree into its heavy parts. This may take a tenth of a second.
pub fn subtrees(view: &View) -> Vec<Subtree> {
    let measures = |znode: &Znode| {
        let memory = ZNODE_BYTES as usize + znode.path().encode_utf16().count() + data_len(znode);
        [1.0, data_len(znode) as f64, memory as f64]
    };
    let sample: Vec<_> = view.iter().take(ZNODES_MAX).map(|znode| (abridged(znode.path()), measures(znode))).collect();
    let paths: Vec<_> = sample.iter().map(|(path, measures)| (&**path, *measures)).collect();
    let mut parts = HashMap::<(&str, bool), [f64; 3]>::new();
    for ((path, measures), end) in paths.iter().zip(heavy_ends(&paths, SUBTREE_SHARE)) {
        add(parts.entry((&path[..end], end < path.len())).or_default(), measures);
    }
    // Like Apache's, the count has the root twice.
    let scale = (view.node_count() - 1) as f64 / paths.len() as f64;
    let subtree = |((path, has_rest), sums): ((&str, bool), [f64; 3])| {
        let [znodes, bytes, memory] = sums.map(|sum| (sum * scale).round() as u64);
        Subtree { path: if has_rest { below(path) } else { path.to_owned() }, znodes, bytes, memory, parts: Vec::new() }
    };
    parts.into_iter().map(subtree).collect()
}

fn data_len(znode: &Znode) -> usize {
    znode.data().map_or(0, <[u8]>::len)
}

/// For each path, the length of its deepest heavy ancestor, or its own. A top-level znode always counts as heavy. Any other
/// must also have more than this `share` of what it and its siblings have.
fn heavy_ends<const N: usize>(paths: &[(&str, [f64; N])], share: f64) -> Vec<usize> {
    let next = |path: &str, end: usize| path[end + 1..].find('/').map_or(path.len(), |at| end + 1 + at);
    let mut ends: Vec<_> = paths.iter().map(|(path, _)| if path.is_empty() { 0 } else { next(path, 0) }).collect();
    let (mut open, mut total) = (Vec::from_iter(0..paths.len()), [0.0; N]);
    paths.iter().for_each(|(_, measures)| add(&mut total, measures));
    for _ in 1..DEPTH_MAX {
        open.retain(|&at| ends[at] < paths[at].0.len());
        let child = |at: usize, end| &paths[at].0[..next(paths[at].0, end)];
        let mut sums = HashMap::<&str, [f64; N]>::new();
        open.iter().for_each(|&at| add(sums.entry(child(at, ends[at])).or_insert([0.0; N]), &paths[at].1));
        let parent = |child: &str| child.rfind('/').unwrap_or(0);
        let mut siblings = HashMap::<&str, [f64; N]>::new();
        sums.iter().for_each(|(child, own)| add(siblings.entry(&child[..parent(child)]).or_insert([0.0; N]), own));
        sums.retain(|child, own| {
            let near = siblings[&child[..parent(child)]];
            (0..N).any(|at| own[at] > (total[at] * HEAVY).max(near[at] * share))
        });
        open.retain(|&at| {
            let child = child(at, ends[at]);
            let is_heavy = sums.contains_key(child);
            ends[at] = if is_heavy { child.len() } else { ends[at] };
            is_heavy
        });
    }
    ends
}

fn add<const N: usize>(sums: &mut [f64; N], measures: &[f64; N]) {
    sums.iter_mut().zip(measures).for_each(|(sum, own)| *sum += own);
}

fn shown(path: &str, end: usize) -> String {
    if end < path.len() { below(&path[..end]) } else { path.to_owned() }
}

fn below(path: &str) -> String {
    format!("{}/*", path.trim_end_matches('/'))
}

/// The fullest of the znodes that have used three quarters of their sequence numbers, of `client_buffer_bytes` for the list
/// of their children, or of `value_bytes_max` for their data.
pub fn nearly_full(view: &View, client_buffer_bytes: usize, value_bytes_max: usize) -> Vec<NearlyFull> {
    let size = |bytes: usize, max: usize| (bytes >= max / 4 * 3).then_some((bytes as u64, max as u64));
    let mut all = Vec::new();
    for warning in [Warning::SequenceHigh, Warning::ListLong, Warning::ValueLarge] {
        let fill = |znode: &Znode| match warning {
            Warning::SequenceHigh => {
                let used = znode.persisted().cversion;
                (used >= SEQUENCE_HIGH).then_some((used as u64, i32::MAX as u64))
            }
            Warning::ListLong => size(znode.list_bytes(), client_buffer_bytes),
            _ => size(data_len(znode), value_bytes_max),
        };
        let mut found: Vec<_> =
            view.nearly_full().take(EXAMINED_MAX).filter_map(|znode| Some((fill(znode)?, znode))).collect();
        found.sort_unstable_by_key(|&(fill, _)| std::cmp::Reverse(fill));
        all.extend(found.into_iter().take(REPORTED_MAX).map(|((used, max), znode)| NearlyFull {
            warning,
            path: Some(abridged(znode.path()).into_owned()),
            used,
            max,
        }));
    }
    all
}

#[cfg(test)]
mod tests {
    use zoo_core::ids::{SessionId, Zxid};
    use zoo_core::time::WallTime;
    use zoo_core::tree::{Options, Tree};
    use zoo_core::wire::acl::AclList;
    use zoo_core::wire::txn::{CreateKind, CreateTxn, Txn, TxnHeader};

    use super::*;

    #[test]
    fn a_sequence_counter_is_reported_from_three_quarters_on() {
        let mut tree = Tree::new(Options::default());
        for (zxid, parent_cversion, expected) in [(1, SEQUENCE_HIGH - 1, 0), (2, SEQUENCE_HIGH, 1)] {
            let header =
                TxnHeader { session: SessionId(1), cxid: 0, zxid: Zxid(zxid), time: WallTime(0), op: OpCode::CREATE };
            let (path, kind) = (format!("/zookeeper/{zxid}").into(), CreateKind::Persistent);
            let create = CreateTxn { path, data: None, acl: AclList::OPEN, kind, parent_cversion };
            tree.apply(&header, &Txn::Create(create), &mut Vec::new());
            let found: Vec<_> =
                nearly_full(tree.view(), usize::MAX, usize::MAX).iter().map(ToString::to_string).collect();
            assert_eq!(found, ["/zookeeper has used 75 % of its sequence numbers"][..expected]);
        }
    }

    #[test]
    fn a_path_is_followed_as_far_as_it_is_heavy() {
        let spread: Vec<_> = (0..100).map(|key| format!("/app/queue/{key}")).collect();
        let mut paths: Vec<_> = spread.iter().map(|path| (path.as_str(), [1.0, 0.0])).collect();
        let others = [("/app/lock", [9.0, 0.0]), ("/app/rare/large", [0.1, 1.0]), ("/app/rare", [0.1, 0.0])];
        paths.extend(
            others.into_iter().chain(["/app/x/y", "/quiet/x", "/quiet", "/", ""].map(|path| (path, [0.1, 0.0]))),
        );
        let shown: Vec<_> =
            paths.iter().zip(heavy_ends(&paths, 0.0)).map(|((path, _), end)| shown(path, end)).collect();
        assert!(shown[..100].iter().all(|path| path == "/app/queue/*"));
        assert_eq!(
            shown[100..],
            ["/app/lock", "/app/rare/large", "/app/rare", "/app/*", "/quiet/*", "/quiet", "/", ""]
        );
    }
}
