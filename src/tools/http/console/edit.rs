//! Executes the znode edits that a user makes in the tree browser (`admin.console.write=true`). Each has its own session.

use std::str::FromStr;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use hyper::StatusCode;
use serde_json::{Value, json};
use tokio::time::timeout;
use zoo_core::ids::Zxid;
use zoo_core::pipeline::auth::{DigestAlgorithm, generate_digest};
use zoo_core::wire::acl::{Acl, AclList, Id, Perms};
use zoo_core::wire::create_mode::CreateMode;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::RequestHeader;
use zoo_core::wire::jute::Reader;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::{CreateRequest, PathVersionRequest, SameZnode, SetAclRequest, SetDataRequest};
use zoo_core::wire::stat::Stat;

use super::removal::{self, Counted};
use super::reply::{Form, Reply, ok, parse_hex, read_form, valid_path};
use super::session::{self, Session, outcome_unknown};
use crate::http::context::Context;
use crate::http::exchange::{Peer, Request};
use crate::http::failure::Failure;
use crate::http::tree_access;

/// Maximum number of entries in an ACL.
const ACL_ENTRIES_MAX: usize = 1024;

/// How many bytes the body of an edit request may have in addition to the Base64-encoded znode data.
const FIELDS_BYTES_MAX: usize = 64 << 10;

/// Handles `POST edit`. The form contains `op` (`create`, `set`, `acl`, `delete` or `deleteall`), `path` and the fields of
/// that operation.
pub(super) async fn edit(context: &Arc<Context>, peer: &Peer, request: Request) -> Reply {
    let (options, identities) = (&context.options.console, tree_access::authorize(context, peer, &request)?);
    if !options.policy.may_write {
        return Err(Failure::forbidden("READ_ONLY", "Editing is disabled. Set admin.console.write=true to enable it."));
    }
    let guard = context.console.edits.clone().lock_owned().await;
    let form = read_form(request, options.request_bytes_max.saturating_mul(4) / 3 + FIELDS_BYTES_MAX).await?;
    let names_login = form.all("acl").any(|entry| entry.split(':').nth(1) == Some("auth"));
    if names_login && identities.iter().all(|id| id.scheme == "ip") {
        let message = "The entry auth stands for your login, so log in first.";
        return Err(Failure::new(StatusCode::UNAUTHORIZED, "LOGIN_REQUIRED", message));
    }
    let edit = match form.get("op")?.as_str() {
        "deleteall" => Edit::DeleteBatch { path: valid_path(form.get("path")?)?, counted: counted(&form)? },
        _ => Edit::Write(encode(&form, context.options.clients.auth.digest_algorithm)?),
    };
    if matches!(&edit, Edit::Write(write) if RequestHeader::LEN + write.body.len() > options.request_bytes_max) {
        return Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, "INVALID", "The request exceeds jute.maxbuffer."));
    }
    let (context, address) = (context.clone(), peer.address);
    let perform = async move {
        let _guard = guard;
        let mut session = Session::open(&context.inspector()?, address, identities.clone()).await?;
        let result = match edit {
            Edit::Write(write) => check_and_write(&mut session, &write).await,
            Edit::DeleteBatch { path, counted } => {
                removal::delete_batch(&context, &mut session, identities, path, counted).await
            }
        };
        session.close().await;
        result
    };
    // Run the session in a separate task, so that it is closed properly even if the browser disconnects.
    let result = tokio::spawn(timeout(session::TIMEOUT, perform)).await.ok().and_then(Result::ok);
    Ok(ok(&result.ok_or_else(outcome_unknown)??))
}

enum Edit {
    Write(Write),
    DeleteBatch { path: String, counted: Counted },
}

fn is_create(op: OpCode) -> bool {
    matches!(op, OpCode::CREATE | OpCode::CREATE2 | OpCode::CREATE_CONTAINER)
}

fn zxid(form: &Form, field: &'static str) -> Result<Zxid, Failure> {
    parse_hex(&form.get(field)?).map(Zxid).ok_or_else(|| Failure::invalid(format!("The {field} is not valid.")))
}

/// A field that may be missing.
fn number<T: FromStr>(form: &Form, field: &'static str) -> Result<Option<T>, Failure> {
    let parse = |text: String| text.parse().map_err(|_| Failure::invalid(format!("The {field} is not valid.")));
    form.all(field).next().map(parse).transpose()
}

fn counted(form: &Form) -> Result<Counted, Failure> {
    let is_checked = form.all("isChecked").next().is_some();
    Ok(Counted { zxid: zxid(form, "zxid")?, acl_changes: number(form, "aclChanges")?, is_checked })
}

/// A client request.
struct Write {
    op: OpCode,
    body: Vec<u8>,
    path: String,
    /// The znode that the user has seen, unless the request creates one.
    seen: Option<SameZnode>,
    /// The version of the ACL that the user has seen, for a deletion.
    aversion: Option<i32>,
}

/// Translates the form into a client request.
fn encode(form: &Form, algorithm: DigestAlgorithm) -> Result<Write, Failure> {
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
            CreateRequest::new(path, Some(&data()?), acl(form, algorithm)?, mode).encode(mode.op(), &mut body);
            mode.op()
        }
        "set" => {
            SetDataRequest { path, data: Some(&data()?), version: version()? }.encode(&mut body);
            OpCode::SET_DATA
        }
        "acl" => {
            SetAclRequest { path, acl: acl(form, algorithm)?, version: version()? }.encode(&mut body);
            OpCode::SET_ACL
        }
        "delete" => {
            PathVersionRequest { path, version: version()? }.encode(&mut body);
            OpCode::DELETE
        }
        _ => return Err(Failure::invalid("The operation is not valid.")),
    };
    let seen = (!is_create(op)).then(|| zxid(form, "czxid")).transpose()?.map(SameZnode);
    if let Some(seen) = seen {
        seen.encode(&mut body);
    }
    Ok(Write { op, body, path: text, seen, aversion: number(form, "aversion")? })
}

/// Parses the ACL in a form. The form has one `acl` field for each entry, in the format `PERMISSION_BITS:SCHEME:ID`.
fn acl(form: &Form, algorithm: DigestAlgorithm) -> Result<AclList<'static>, Failure> {
    let parse = |text: String| {
        let (perms, id) = text.split_once(':')?;
        let (scheme, id) = id.split_once(':')?;
        Some(Acl { perms: Perms(perms.parse().ok()?), id: Id::new(scheme.to_owned(), id.to_owned()) })
    };
    let entries: Option<Vec<_>> = form.all("acl").take(ACL_ENTRIES_MAX + 1).map(parse).collect();
    let entries = entries.filter(|entries| entries.len() <= ACL_ENTRIES_MAX).ok_or(ErrorCode::INVALID_ACL)?;
    entries.iter().try_for_each(|entry| check_hash(&entry.id, algorithm))?;
    Ok(AclList::from_entries(entries.iter()))
}

/// The server accepts any text as a hash. A password in its place would lock everybody out, and show in the ACL.
fn check_hash(id: &Id<'_>, algorithm: DigestAlgorithm) -> Result<(), Failure> {
    let hash_len = |id: &str| Some(STANDARD.decode(id.split_once(':')?.1).ok()?.len());
    if id.scheme != "digest" || hash_len(&id.id) == hash_len(&generate_digest("user:password", algorithm)) {
        return Ok(());
    }
    Err(Failure::invalid(
        "The id of a digest entry must be USER:HASH, and not the password. Log in as that user and write auth::cdrwa, \
         which stores the hash.",
    ))
}

async fn check_and_write(session: &mut Session, write: &Write) -> Result<Value, Failure> {
    if let Some(SameZnode(czxid)) = write.seen {
        // The leader may be Apache's, which compares only the version.
        session.ask(OpCode::SYNC, &write.path).await?;
        let response = session.ask(OpCode::GET_ACL, &write.path).await?;
        let stat = response.last_chunk::<{ Stat::LEN }>().and_then(|stat| Stat::decode(&mut Reader::new(stat)).ok());
        let stat = stat.expect("our own response to getACL ends with a stat");
        if stat.czxid != czxid || write.aversion.is_some_and(|aversion| aversion != stat.aversion) {
            return Err(ErrorCode::BAD_VERSION.into());
        }
    }
    let response = session.call(write.op, &write.body).await?;
    Ok(json!({ "created": is_create(write.op).then(|| Reader::new(&response).ustring().ok()).flatten() }))
}
