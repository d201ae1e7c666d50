//! Executes the znode edits that a user makes in the tree browser (`admin.console.write=true`).
//!
//! For each edit, the console opens a short ZooKeeper session to this server over a Unix socket pair. The shard treats
//! it as a client with the browser's address and the user's identities. ACLs, quotas, replication and the audit log
//! therefore apply as for any other client.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::StatusCode;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::timeout;
use zoo_core::ids::{SessionId, Zxid};
use zoo_core::wire::acl::{Acl, AclList, Id, Perms};
use zoo_core::wire::connect::{ConnectRequest, PASSWORD_LEN};
use zoo_core::wire::create_mode::CreateMode;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::{ReplyHeader, RequestHeader, Xid};
use zoo_core::wire::jute::{Put, Reader, put_frame};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::{CreateRequest, PathVersionRequest, SameZnode, SetAclRequest, SetDataRequest};
use zoo_core::wire::stat::Stat;
use zoo_runtime::server::inspector::{Inspector, Unavailable};

use super::reply::{Form, Reply, ok, read_form};
use crate::http::console_state::report::parse_hex;
use crate::http::context::Context;
use crate::http::exchange::{Peer, Request};
use crate::http::failure::Failure;
use crate::http::tree_access;

/// How long an edit may take. The session that is opened for the edit also requests this as its timeout.
const EDIT_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum number of entries in an ACL.
const ACL_ENTRIES_MAX: usize = 1024;

/// How many bytes the body of an edit request may have in addition to the Base64-encoded znode data.
const FIELDS_BYTES_MAX: usize = 64 << 10;

/// Handles `POST edit`. The form contains `op` (`create`, `set`, `acl` or `delete`), `path` and the fields of that
/// operation.
pub(super) async fn edit(context: &Context, peer: &Peer, request: Request) -> Reply {
    let (options, identities) = (&context.options.console, tree_access::authorize(context, peer, &request)?);
    if !options.policy.may_write {
        return Err(Failure::forbidden("READ_ONLY", "Editing is disabled. Set admin.console.write=true to enable it."));
    }
    let guard = context.console.edits.clone().lock_owned().await;
    let form = read_form(request, options.request_bytes_max.saturating_mul(4) / 3 + FIELDS_BYTES_MAX).await?;
    let write = encode(&form)?;
    let op = write.op;
    if RequestHeader::LEN + write.body.len() > options.request_bytes_max {
        return Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, "INVALID", "The request exceeds jute.maxbuffer."));
    }
    let stream = connect(&context.inspector()?, peer.address, identities)?;
    // Run the session in a separate task, so that it is closed properly even if the browser disconnects.
    let session = tokio::spawn(async move {
        let _guard = guard;
        timeout(EDIT_TIMEOUT, perform(stream, &write)).await.unwrap_or_else(|_| Err(outcome_unknown()))
    });
    let response = session.await.map_err(|_| outcome_unknown())??;
    let created = is_create(op).then(|| Reader::new(&response).ustring().ok()).flatten();
    Ok(ok(&json!({ "created": created })))
}

fn is_create(op: OpCode) -> bool {
    matches!(op, OpCode::CREATE | OpCode::CREATE2 | OpCode::CREATE_CONTAINER)
}

fn outcome_unknown() -> Failure {
    let message = "The server did not confirm the change. It may have succeeded, so reload before you try again.";
    Failure::new(StatusCode::SERVICE_UNAVAILABLE, "CONNECTIONLOSS", message)
}

/// A client request.
struct Write {
    op: OpCode,
    body: Vec<u8>,
    path: String,
    /// The znode that the user has seen, unless the request creates one.
    seen: Option<SameZnode>,
}

/// Translates the form into a client request.
fn encode(form: &Form) -> Result<Write, Failure> {
    let text = form.get("path")?;
    let path = text.as_str().into();
    let data = || URL_SAFE_NO_PAD.decode(form.get("data")?).map_err(|_| Failure::invalid("The data is not Base64."));
    // Reject version -1 ("any"), so that the console never overwrites a change that the user has not seen.
    let version = || {
        let version = form.get("version")?.parse().ok().filter(|version| *version != -1);
        version.ok_or_else(|| Failure::invalid("The version is not valid."))
    };
    let mut body = Vec::new();
    let op = match form.get("op")?.as_str() {
        "create" => {
            let mode = match form.get("mode")?.as_str() {
                "persistent" => CreateMode::Persistent,
                "sequential" => CreateMode::PersistentSequential,
                "container" => CreateMode::Container,
                _ => return Err(Failure::invalid("The mode is not valid.")),
            };
            CreateRequest::new(path, Some(&data()?), acl(form)?, mode).encode(mode.op(), &mut body);
            mode.op()
        }
        "set" => {
            SetDataRequest { path, data: Some(&data()?), version: version()? }.encode(&mut body);
            OpCode::SET_DATA
        }
        "acl" => {
            SetAclRequest { path, acl: acl(form)?, version: version()? }.encode(&mut body);
            OpCode::SET_ACL
        }
        "delete" => {
            PathVersionRequest { path, version: version()? }.encode(&mut body);
            OpCode::DELETE
        }
        _ => return Err(Failure::invalid("The operation is not valid.")),
    };
    let czxid = || parse_hex(&form.get("czxid")?).ok_or_else(|| Failure::invalid("The czxid is not valid."));
    let seen = (!is_create(op)).then(czxid).transpose()?.map(|czxid| SameZnode(Zxid(czxid)));
    if let Some(seen) = seen {
        seen.encode(&mut body);
    }
    Ok(Write { op, body, path: text, seen })
}

/// Parses the ACL in a form. The form has one `acl` field for each entry, in the format `PERMISSION_BITS:SCHEME:ID`.
fn acl(form: &Form) -> Result<AclList<'static>, Failure> {
    let parse = |text: String| {
        let (perms, id) = text.split_once(':')?;
        let (scheme, id) = id.split_once(':')?;
        Some(Acl { perms: Perms(perms.parse().ok()?), id: Id::new(scheme.to_owned(), id.to_owned()) })
    };
    let entries: Option<Vec<_>> = form.all("acl").take(ACL_ENTRIES_MAX + 1).map(parse).collect();
    let entries = entries.filter(|entries| entries.len() <= ACL_ENTRIES_MAX).ok_or(ErrorCode::INVALID_ACL)?;
    Ok(AclList::from_entries(entries.iter()))
}

fn connect(inspector: &Inspector, peer: SocketAddr, identities: Vec<Id<'static>>) -> Result<UnixStream, Unavailable> {
    let pair = UnixStream::pair().and_then(|(own, other)| Ok((own, other.into_std()?)));
    let (own, other) = pair.map_err(|_| Unavailable::Unresponsive)?;
    inspector.connect(other.into(), peer, identities)?;
    Ok(own)
}

/// Opens a session, sends the write and closes the session. Returns the body of the response.
async fn perform(mut stream: UnixStream, write: &Write) -> Result<Vec<u8>, Failure> {
    let connect = ConnectRequest {
        protocol_version: 0,
        last_zxid_seen: Zxid::ZERO,
        timeout_ms: EDIT_TIMEOUT.as_millis() as i32,
        session: SessionId::NONE,
        password: &[0; PASSWORD_LEN],
        read_only: Some(false),
    };
    exchange(&mut stream, |out| connect.encode(out)).await.map_err(|_| Failure::not_serving())?;
    let response = check_and_write(&mut stream, write).await;
    // Ignore a failure to close the session, because the session then expires by itself.
    let _ = call(&mut stream, Xid(4), OpCode::CLOSE_SESSION, &[]).await;
    response
}

async fn check_and_write(stream: &mut UnixStream, write: &Write) -> Result<Vec<u8>, Failure> {
    if let Some(SameZnode(czxid)) = write.seen {
        // The leader may be Apache's, which compares only the version.
        let mut path = Vec::new();
        path.put_ustring(&write.path);
        call(stream, Xid(1), OpCode::SYNC, &path).await?;
        let response = call(stream, Xid(2), OpCode::GET_ACL, &path).await?;
        let stat = response.last_chunk::<{ Stat::LEN }>().and_then(|stat| Stat::decode(&mut Reader::new(stat)).ok());
        if stat.expect("our own response to getACL ends with a stat").czxid != czxid {
            return Err(ErrorCode::BAD_VERSION.into());
        }
    }
    call(stream, Xid(3), write.op, &write.body).await
}

/// Sends a request, and returns the body of its response.
async fn call(stream: &mut UnixStream, xid: Xid, op: OpCode, body: &[u8]) -> Result<Vec<u8>, Failure> {
    let request = |out: &mut Vec<u8>| {
        RequestHeader { xid, op }.encode(out);
        out.extend_from_slice(body);
    };
    let response = exchange(stream, request).await.map_err(|_| outcome_unknown())?;
    let mut reader = Reader::new(&response);
    match ReplyHeader::decode(&mut reader).map_err(|_| outcome_unknown())?.err {
        ErrorCode::OK => Ok(reader.rest().to_vec()),
        error => Err(error.into()),
    }
}

/// Sends a frame and receives the next one. The session sets no watch, so that frame is the response.
async fn exchange(stream: &mut UnixStream, fill: impl FnOnce(&mut Vec<u8>)) -> io::Result<Vec<u8>> {
    let mut frame = Vec::new();
    put_frame(&mut frame, fill);
    stream.write_all(&frame).await?;
    let mut response = vec![0; stream.read_u32().await? as usize];
    stream.read_exact(&mut response).await?;
    Ok(response)
}
