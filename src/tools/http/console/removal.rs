//! Deletes a subtree. The page counts it, asks the user, and then requests one batch after another.
//!
//! Only the counted znodes go, and only as they were. The count comes with its zxid, and a znode that was created or
//! changed later ends the deletion. The whole subtree is checked before the first batch.

use hyper::StatusCode;
use serde_json::{Value, json};
use zoo_core::ids::Zxid;
use zoo_core::pipeline::parent_for_delete;
use zoo_core::tree::Znode;
use zoo_core::wire::acl::{Id, Perms};
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::{PathVersionRequest, SameZnode};

use super::paging::shortened;
use super::reader::{Reader, read, scan};
use super::reply::{Reply, ok, valid_path};
use super::session::Session;
use crate::http::context::Context;
use crate::http::exchange::{Peer, Request, parameter};
use crate::http::failure::Failure;
use crate::http::tree_access;

/// The size of a batch, in bytes of requests. It has at most about 4,000 znodes, so other clients hardly wait for it.
const BATCH_BYTES: usize = 128 << 10;

/// `GET subtree?path=`: how many znodes a deletion would remove. Fails if the user could not delete them all.
pub(super) async fn count(context: &Context, peer: &Peer, request: &Request) -> Reply {
    let path = valid_path(parameter(request, "path").unwrap_or_default().into_owned())?;
    scan(context, tree_access::authorize(context, peer, request)?, move |reader, _| {
        let top = deletable(reader, &path)?.ok_or(ErrorCode::NO_NODE)?;
        let (mut znodes, mut ephemerals) = (0_u64, 0_u64);
        let mut acl_changes = 0;
        for znode in reader.subtree_in_time(top) {
            if znode.num_children() > 0 {
                require(reader, znode, Perms::READ, "list")?;
                require(reader, znode, Perms::DELETE, "delete")?;
            }
            znodes += 1;
            acl_changes += acl_changes_of(znode);
            ephemerals += u64::from(znode.is_ephemeral() && reader.allows(znode, Perms::READ));
            if std::ptr::eq(znode, top) {
                let zxid = reader.view.zxid().to_string();
                let count =
                    json!({ "znodes": znodes, "ephemerals": ephemerals, "zxid": zxid, "aclChanges": acl_changes });
                return Ok(ok(&count));
            }
        }
        let message = format!("The subtree has more than {znodes} znodes. Delete it with zoo-server shell deleteall.");
        Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, "TOO_LARGE", message))
    })
    .await
}

/// The znode, if it exists. Fails unless the user may delete it once it has no children.
fn deletable<'a>(reader: &Reader<'a>, path: &str) -> Result<Option<&'a Znode>, Failure> {
    let parent = parent_for_delete(path).ok_or_else(|| Failure::invalid("This znode belongs to the server."))?;
    let Some((parent, znode)) = reader.view.znode(parent).zip(reader.view.znode(path)) else { return Ok(None) };
    require(reader, parent, Perms::DELETE, "delete").map(|()| Some(znode))
}

fn require(reader: &Reader<'_>, parent: &Znode, wanted: Perms, verb: &str) -> Result<(), Failure> {
    let message = || format!("The ACL of {} does not let you {verb} its children.", shortened(parent.path()));
    if reader.allows(parent, wanted) { Ok(()) } else { Err(Failure::forbidden("NOAUTH", message())) }
}

/// What the user has confirmed.
#[derive(Clone, Copy)]
pub(super) struct Counted {
    pub(super) zxid: Zxid,
    /// The sum of the versions of the ACLs. A new ACL shows in no zxid.
    pub(super) acl_changes: Option<u64>,
    /// Whether an earlier batch has checked the whole subtree.
    pub(super) is_checked: bool,
}

fn acl_changes_of(znode: &Znode) -> u64 {
    znode.stat().aversion.unsigned_abs().into()
}

/// Fails if the znode was created, or has got new data, since the count.
fn check_unchanged(znode: &Znode, counted: Zxid) -> Result<(), Failure> {
    match znode.stat() {
        stat if stat.czxid > counted => Err(has_grown()),
        stat if stat.mzxid > counted => Err(has_changed()),
        _ => Ok(()),
    }
}

fn check_subtree(reader: &Reader<'_>, path: &str, counted: Counted) -> Result<(), Failure> {
    let Some(top) = deletable(reader, path)? else { return Ok(()) };
    let mut acl_changes = 0;
    for znode in reader.subtree(top) {
        check_unchanged(znode, counted.zxid)?;
        acl_changes += acl_changes_of(znode);
    }
    if counted.acl_changes.is_none_or(|counted| counted == acl_changes) { Ok(()) } else { Err(has_changed()) }
}

/// Deletes the next batch of the subtree at `path`.
pub(super) async fn delete_batch(
    context: &Context,
    session: &mut Session,
    identities: Vec<Id<'static>>,
    path: String,
    counted: Counted,
) -> Result<Value, Failure> {
    session.ask(OpCode::SYNC, &path).await?;
    if !counted.is_checked {
        let path = path.clone();
        scan(context, identities.clone(), move |reader, _| check_subtree(reader, &path, counted)).await?;
    }
    let (requests, is_done) =
        read(context, identities, move |reader, _| next_batch(reader, &path, counted.zxid)).await?;
    let mut deleted = 0;
    for answer in session.call_all(OpCode::DELETE, &requests).await? {
        match answer {
            Ok(_) => deleted += 1,
            Err(ErrorCode::NO_NODE) => {}
            Err(ErrorCode::NOT_EMPTY) => return Err(has_grown()),
            Err(ErrorCode::BAD_VERSION) => return Err(has_changed()),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(json!({ "deleted": deleted, "isDone": is_done }))
}

/// The requests, and whether they are the last ones.
fn next_batch(reader: &Reader<'_>, path: &str, counted: Zxid) -> Result<(Vec<Vec<u8>>, bool), Failure> {
    let (mut requests, mut bytes) = (Vec::new(), 0);
    for znode in deletable(reader, path)?.into_iter().flat_map(|top| reader.subtree(top)) {
        if bytes >= BATCH_BYTES {
            return Ok((requests, false));
        }
        check_unchanged(znode, counted)?;
        let stat = znode.stat();
        let mut body = Vec::new();
        PathVersionRequest { path: (&**znode.path()).into(), version: stat.version }.encode(&mut body);
        SameZnode(stat.czxid).encode(&mut body);
        bytes += body.len();
        requests.push(body);
    }
    Ok((requests, true))
}

fn has_grown() -> Failure {
    let message = "Another client has created a znode here since the count, so the deletion has stopped.";
    Failure::new(StatusCode::CONFLICT, "NOTEMPTY", message)
}

fn has_changed() -> Failure {
    let message = "Another client has changed a znode here since the count, so the deletion has stopped.";
    Failure::new(StatusCode::CONFLICT, "BADVERSION", message)
}
