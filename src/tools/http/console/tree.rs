//! Shows znodes and quotas in the tree browser.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use zoo_core::ids::SessionId;
use zoo_core::pipeline::acl;
use zoo_core::tree::Znode;
use zoo_core::tree::ephemeral_type::OwnerKind;
use zoo_core::tree::quota::{StatsTrack, limits_path, stats_path};
use zoo_core::wire::acl::{Acl, Perms};
use zoo_runtime::client::sequence_number;
use zoo_runtime::monitor::Sight;

use super::paging::{Paging, shortened};
use super::reader::{Reader, read, scan};
use super::reply::{Reply, ok, valid_path};
use crate::http::context::Context;
use crate::http::exchange::{Peer, Request, parameter};
use crate::http::failure::Failure;
use crate::http::tree_access::authorize;

/// A search ends after this many matches.
const MATCHES_MAX: usize = 10_000;

const SEQUENCE_DIGITS: usize = 10;

fn path_of(request: &Request) -> Result<String, Failure> {
    valid_path(parameter(request, "path").unwrap_or_default().into_owned())
}

/// Handles `GET znode?path=`. Returns the znode's stat and ACL. If the user has read permission, it also returns the
/// data in Base64.
pub(super) async fn znode(context: &Context, peer: &Peer, request: &Request) -> Reply {
    let path = path_of(request)?;
    read(context, authorize(context, peer, request)?, move |reader, _| {
        let znode = reader.find(&path, Perms::READ | Perms::ADMIN)?;
        let (may_read, may_admin) = (reader.allows(znode, Perms::READ), reader.allows(znode, Perms::ADMIN));
        let entry = reader.view.acl(znode.acl_id());
        let acl = if may_admin { entry.list.borrowed() } else { acl::masked(entry) };
        let acl_entry = |acl: Acl<'_>| json!({ "scheme": acl.id.scheme, "id": acl.id.id, "perms": acl.perms.0 });
        Ok(ok(&json!({
            "path": path,
            "kind": kind(znode),
            "ttlMs": znode.ttl_ms(),
            "data": znode.data().filter(|_| may_read).map(|data| STANDARD.encode(data)),
            "stat": stat(znode),
            "acl": acl.iter().map(acl_entry).collect::<Vec<_>>(),
            "may": {
                "read": may_read,
                "write": reader.allows(znode, Perms::WRITE),
                "create": reader.allows(znode, Perms::CREATE),
                "admin": may_admin,
            },
        })))
    })
    .await
}

/// `GET children?path=&filter=&offset=&around=`: one page of the children. With `around`, it is the page of the child with
/// that path. Sequential children come last, in the order of their numbers, as in a lock or a queue.
pub(super) async fn children(context: &Context, peer: &Peer, request: &Request) -> Reply {
    let (path, mut paging) = (path_of(request)?, Paging::of(request));
    let around = parameter(request, "around").map(String::from);
    read(context, authorize(context, peer, request)?, move |reader, reservation| {
        let paths = reader.find(&path, Perms::READ)?.child_paths().filter(|path| paging.filter.matches_znode(path));
        let keys = reservation.collect(paths.map(|path| (position(path), path)))?;
        if let Some(around) = &around {
            let own = (position(around), around.as_str());
            paging.turn_to(keys.iter().filter(|key| **key < own).count());
        }
        let row = |(_, path): &(_, &str)| {
            // Show a child's details only if the user may read that child. `exists` requires the same permission.
            let (name, child) = (path.rsplit('/').next().map(shortened), reader.find(path, Perms::READ).ok());
            json!({ "name": name, "kind": child.map(kind), "children": child.map(Znode::num_children) })
        };
        Ok(ok(&paging.page(keys, Ord::cmp, row)))
    })
    .await
}

/// The sequence number of a name. A longer number is usually a time, whose last ten digits give no order.
fn position(path: &str) -> Option<impl Ord + Copy + use<>> {
    let digits = path.bytes().rev().take_while(u8::is_ascii_digit).count();
    sequence_number(path).filter(|_| digits == SEQUENCE_DIGITS)
}

/// `GET search?path=&filter=&offset=`: the znodes at or below `path` that match the filter. It finds those that the user
/// could reach by listing children. If the filter is the path of a readable znode, that one comes first.
pub(super) async fn search(context: &Context, peer: &Peer, request: &Request) -> Reply {
    let (path, paging) = (path_of(request)?, Paging::of(request));
    let pasted = parameter(request, "filter").unwrap_or_default().trim().trim_end_matches('/').to_owned();
    scan(context, authorize(context, peer, request)?, move |reader, reservation| {
        let (top, mut is_partial) = (reader.find(&path, Perms::READ)?, true);
        let exact =
            valid_path(pasted).ok().and_then(|path| reader.find(&path, Perms::READ).ok()).map(|it| &**it.path());
        let paths = reader.subtree_in_time(top).inspect(|znode| is_partial = !std::ptr::eq(*znode, top));
        let paths =
            paths.map(|it| &**it.path()).filter(|path| paging.filter.matches_znode(path) && Some(*path) != exact);
        let paths = reservation.collect(exact.into_iter().chain(paths.take(MATCHES_MAX)))?;
        let order = |one: &&str, other: &&str| (Some(*one) != exact, one).cmp(&(Some(*other) != exact, other));
        let mut page = paging.page(paths, order, |path| json!({ "path": shortened(path) }));
        page["isPartial"] = is_partial.into();
        Ok(ok(&page))
    })
    .await
}

/// `GET quotas?filter=&offset=`: lists the quotas on the znodes that the user may read. The quota that is closest to
/// its limit comes first.
pub(super) async fn quotas(context: &Context, peer: &Peer, request: &Request) -> Reply {
    let paging = Paging::of(request);
    read(context, authorize(context, peer, request)?, move |reader, reservation| {
        let sight = Sight { view: Some(reader.view), identities: reader.identities, options: reader.options };
        let paths =
            reader.view.quotas().filter(|path| paging.filter.matches(path) && sight.visible_part(path) == *path);
        let quotas = reservation.collect(paths.filter_map(|path| Quota::read(reader, path)))?;
        let order =
            |one: &Quota<'_>, other: &Quota<'_>| other.fill().total_cmp(&one.fill()).then(one.path.cmp(other.path));
        Ok(ok(&paging.page(quotas, order, Quota::to_json)))
    })
    .await
}

struct Quota<'a> {
    path: &'a str,
    count: Usage,
    bytes: Usage,
}

#[derive(Clone, Copy)]
struct Usage {
    used: i64,
    soft: Option<i64>,
    hard: Option<i64>,
}

impl<'a> Quota<'a> {
    fn read(reader: &Reader<'a>, path: &'a str) -> Option<Self> {
        let parse = |path: String| Some(StatsTrack::parse(reader.find(&path, Perms::READ).ok()?.data()?));
        let (limits, stats) = (parse(limits_path(path))?, parse(stats_path(path))?);
        let usage = |used: Option<i64>, soft: Option<i64>, hard: Option<i64>| Usage {
            used: used.unwrap_or(0),
            soft: soft.filter(|limit| *limit >= 0),
            hard: hard.filter(|limit| *limit >= 0),
        };
        let count = usage(stats.count, limits.count, limits.count_hard_limit);
        Some(Self { path, count, bytes: usage(stats.bytes, limits.bytes, limits.byte_hard_limit) })
    }

    /// How full the quota is: usage divided by limit, for the node count or the bytes, whichever ratio is higher.
    fn fill(&self) -> f64 {
        let share =
            |usage: Usage| usage.hard.or(usage.soft).map_or(0.0, |limit| usage.used as f64 / limit.max(1) as f64);
        share(self.count).max(share(self.bytes))
    }

    fn to_json(&self) -> Value {
        let usage = |Usage { used, soft, hard }| json!({ "used": used, "soft": soft, "hard": hard });
        json!({ "path": shortened(self.path), "count": usage(self.count), "bytes": usage(self.bytes) })
    }
}

fn kind(znode: &Znode) -> &'static str {
    match znode.kind() {
        OwnerKind::Persistent => "persistent",
        OwnerKind::Ephemeral => "ephemeral",
        OwnerKind::Container => "container",
        OwnerKind::Ttl => "ttl",
    }
}

fn stat(znode: &Znode) -> Value {
    let stat = znode.stat();
    json!({
        "czxid": stat.czxid.to_string(),
        "mzxid": stat.mzxid.to_string(),
        "pzxid": stat.pzxid.to_string(),
        "ctime": stat.ctime.0,
        "mtime": stat.mtime.0,
        "version": stat.version,
        "cversion": stat.cversion,
        "aversion": stat.aversion,
        "ephemeralOwner": (stat.ephemeral_owner != SessionId::NONE).then(|| stat.ephemeral_owner.to_string()),
        "dataLength": stat.data_length,
        "numChildren": stat.num_children,
    })
}
