//! Reads znodes and quotas for the tree browser.
//!
//! A worker thread reads an immutable version of the tree, so even a znode with millions of children costs the shards
//! nothing. The permissions are those of `getData`, `getChildren` and `getACL` in `pipeline::read`.

use std::iter;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::time::sleep;
use zoo_core::ids::SessionId;
use zoo_core::pipeline::{acl, auth};
use zoo_core::tree::ephemeral_type::OwnerKind;
use zoo_core::tree::quota::{StatsTrack, limits_path, stats_path};
use zoo_core::tree::{View, Znode};
use zoo_core::wire::acl::{Acl, Id, Perms};
use zoo_core::wire::error_code::ErrorCode;
use zoo_runtime::monitor::Sight;
use zoo_runtime::monitor::listings::Reservation;
use zoo_runtime::os::clock;

use super::clients::TREE_ONLY;
use super::paging::{Paging, shortened};
use super::reply::{Reply, ok};
use crate::http::context::Context;
use crate::http::exchange::{Peer, Request, parameter};
use crate::http::failure::Failure;
use crate::http::tree_access;

/// The limits of a search. All other reads of the tree wait for it.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(2);
const MATCHES_MAX: usize = 10_000;

/// A view of the tree that is limited to what one user may read.
struct Reader<'a> {
    view: &'a View,
    identities: &'a [Id<'static>],
    options: &'a auth::Options,
}

impl<'a> Reader<'a> {
    fn allows(&self, znode: &Znode, wanted: Perms) -> bool {
        acl::check(self.view.acl(znode.acl_id()), wanted, self.identities, self.options).is_ok()
    }

    /// The znode, if the user has one of the `wanted` permissions on it.
    fn find(&self, path: &str, wanted: Perms) -> Result<&'a Znode, ErrorCode> {
        let znode = self.view.znode(path).ok_or(ErrorCode::NO_NODE)?;
        if self.allows(znode, wanted) { Ok(znode) } else { Err(ErrorCode::NO_AUTH) }
    }
}

async fn read(
    context: &Context,
    peer: &Peer,
    request: &Request,
    render: impl FnOnce(&Reader<'_>, &mut Reservation) -> Result<Value, Failure> + Send + 'static,
) -> Reply {
    let (identities, options) = (tree_access::authorize(context, peer, request)?, context.options.clients.auth.clone());
    let reply = context.inspect(TREE_ONLY, move |mut inspection| {
        if !inspection.has_current_acls {
            return Err(Failure::not_serving());
        }
        let reader = Reader { view: &inspection.version, identities: &identities, options: &options };
        Ok(ok(&render(&reader, &mut inspection.reservation)?))
    });
    reply.await?
}

fn path_of(request: &Request) -> Result<String, Failure> {
    let path = parameter(request, "path").unwrap_or_default();
    zoo_core::wire::path::validate(&path).map_err(|problem| Failure::invalid(problem.to_string()))?;
    Ok(path.into_owned())
}

/// Handles `GET znode?path=`. Returns the znode's stat and ACL. If the user has read permission, it also returns the
/// data in Base64.
pub(super) async fn znode(context: &Context, peer: &Peer, request: &Request) -> Reply {
    let path = path_of(request)?;
    read(context, peer, request, move |reader, _| {
        let znode = reader.find(&path, Perms::READ | Perms::ADMIN)?;
        let (may_read, may_admin) = (reader.allows(znode, Perms::READ), reader.allows(znode, Perms::ADMIN));
        let entry = reader.view.acl(znode.acl_id());
        let acl = if may_admin { entry.list.borrowed() } else { acl::masked(entry) };
        let acl_entry = |acl: Acl<'_>| json!({ "scheme": acl.id.scheme, "id": acl.id.id, "perms": acl.perms.0 });
        Ok(json!({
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
        }))
    })
    .await
}

/// `GET children?path=&filter=&offset=`: one page of the children, sorted by name.
pub(super) async fn children(context: &Context, peer: &Peer, request: &Request) -> Reply {
    let (path, paging) = (path_of(request)?, Paging::of(request));
    read(context, peer, request, move |reader, reservation| {
        let names = reader.find(&path, Perms::READ)?.children().filter(|name| name.contains(&paging.filter));
        let row = |name: &&str| {
            // Show a child's details only if the user may read that child. `exists` requires the same permission.
            let child = reader.find(&format!("{}/{name}", path.trim_end_matches('/')), Perms::READ).ok();
            json!({ "name": shortened(name), "kind": child.map(kind), "children": child.map(Znode::num_children) })
        };
        Ok(paging.page(reservation.collect(names)?, Ord::cmp, row))
    })
    .await
}

/// `GET search?path=&filter=&offset=`: the znodes below `path` whose names contain the filter. It finds those that the
/// user could reach by listing children.
pub(super) async fn search(context: &Context, peer: &Peer, request: &Request) -> Reply {
    let (path, paging) = (path_of(request)?, Paging::of(request));
    let (turn, runtime) = (context.console.searches.clone().lock_owned().await, Handle::current());
    read(context, peer, request, move |reader, reservation| {
        let (mut open, begun) = (vec![reader.find(&path, Perms::READ)?.child_paths()], clock::now());
        let below = iter::from_fn(|| {
            let path = loop {
                match open.last_mut()?.next() {
                    Some(path) => break path,
                    None => drop(open.pop()),
                }
            };
            open.extend(reader.find(path, Perms::READ).map(Znode::child_paths));
            Some(path)
        });
        let in_time = below.take_while(|_| clock::now().since(begun) < SEARCH_TIME_MAX);
        let is_match = |path: &&str| path.rsplit('/').next().is_some_and(|name| name.contains(&paging.filter));
        let paths = reservation.collect(in_time.filter(is_match).take(MATCHES_MAX));
        let pause = clock::now().since(begun) * 2;
        runtime.spawn(async move { (sleep(pause).await, drop(turn)) });
        let mut page = paging.page(paths?, Ord::cmp, |path: &&str| json!({ "path": shortened(path) }));
        page["isPartial"] = (!open.is_empty()).into();
        Ok(page)
    })
    .await
}

/// `GET quotas?filter=&offset=`: lists the quotas on the znodes that the user may read. The quota that is closest to
/// its limit comes first.
pub(super) async fn quotas(context: &Context, peer: &Peer, request: &Request) -> Reply {
    let paging = Paging::of(request);
    read(context, peer, request, move |reader, reservation| {
        let sight = Sight { view: Some(reader.view), identities: reader.identities, options: reader.options };
        let paths =
            reader.view.quotas().filter(|path| path.contains(&paging.filter) && sight.visible_part(path) == *path);
        let quotas = reservation.collect(paths.filter_map(|path| Quota::read(reader, path)))?;
        let order =
            |one: &Quota<'_>, other: &Quota<'_>| other.fill().total_cmp(&one.fill()).then(one.path.cmp(other.path));
        Ok(paging.page(quotas, order, Quota::to_json))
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
