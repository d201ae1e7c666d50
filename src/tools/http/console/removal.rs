//! Deletes a subtree. The page counts it, asks the user, and then requests one batch after another.
//!
//! Only the counted znodes go. The count comes with its zxid, and a znode that was created later ends the deletion.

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
        for znode in reader.subtree_in_time(top) {
            if znode.num_children() > 0 {
                require(reader, znode, Perms::READ, "list")?;
                require(reader, znode, Perms::DELETE, "delete")?;
            }
            znodes += 1;
            ephemerals += u64::from(znode.is_ephemeral() && reader.allows(znode, Perms::READ));
            if std::ptr::eq(znode, top) {
                return Ok(ok(
                    &json!({ "znodes": znodes, "ephemerals": ephemerals, "zxid": reader.view.zxid().to_string() }),
                ));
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

/// Deletes the next batch of the subtree at `path`, which was counted at the zxid `counted`.
pub(super) async fn delete_batch(
    context: &Context,
    session: &mut Session,
    identities: Vec<Id<'static>>,
    path: String,
    counted: Zxid,
) -> Result<Value, Failure> {
    session.ask(OpCode::SYNC, &path).await?;
    let (requests, is_done) = read(context, identities, move |reader, _| next_batch(reader, &path, counted)).await?;
    let mut deleted = 0;
    for answer in session.call_all(OpCode::DELETE, &requests).await? {
        match answer {
            Ok(_) => deleted += 1,
            Err(ErrorCode::NO_NODE) => {}
            Err(ErrorCode::NOT_EMPTY | ErrorCode::BAD_VERSION) => return Err(has_grown()),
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
        let (czxid, mut body) = (znode.stat().czxid, Vec::new());
        if czxid > counted {
            return Err(has_grown());
        }
        PathVersionRequest { path: (&**znode.path()).into(), version: -1 }.encode(&mut body);
        SameZnode(czxid).encode(&mut body);
        bytes += body.len();
        requests.push(body);
    }
    Ok((requests, true))
}

fn has_grown() -> Failure {
    let message = "Another client has created a znode here since the count, so the deletion has stopped.";
    Failure::new(StatusCode::CONFLICT, "NOTEMPTY", message)
}
