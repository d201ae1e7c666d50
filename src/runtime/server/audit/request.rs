//! Decodes the audited parts of a request and of its response (Apache's `AuditHelper`). A znode's data is never copied.

use smallvec::SmallVec;
use zoo_core::tree::Change;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::ReplyHeader;
use zoo_core::wire::jute::{DecodeError, Reader};
use zoo_core::wire::keeper::KeeperWrite;
use zoo_core::wire::multi::{MultiHeader, MultiOp, decode_multi};
use zoo_core::wire::op::{Audited, OpCode};
use zoo_core::wire::request::{CreateRequest, SetAclRequest};
use zoo_core::wire::stat::Stat;
use zoo_core::wire::watch_event::EventType;

use super::schema::{Operation, Outcome};

/// The operations of one request. Each operation becomes one line of the audit log.
pub(super) type Operations = SmallVec<Operation, 1>;

/// Decodes the operations to audit from a request. Returns `None` if such requests are not audited.
pub(super) fn operations(op: OpCode, body: &[u8]) -> Option<Operations> {
    let reader = &mut Reader::new(body);
    let operation = match op.audited() {
        Audited::Create => {
            let request = CreateRequest::decode(op, reader).ok();
            let mode = request.as_ref().and_then(CreateRequest::mode);
            Operation::Create { path: request.map(|request| request.path.into()), mode }
        }
        Audited::Delete => Operation::Delete(reader.path().ok().map(Box::from)),
        Audited::SetData => Operation::SetData(reader.path().ok().map(Box::from)),
        Audited::SetAcl => {
            let request = SetAclRequest::decode(reader).ok();
            Operation::SetAcl(request.map(|request| (request.path.into(), request.acl.into_owned())))
        }
        Audited::Reconfig => Operation::Reconfig,
        Audited::Multi => match decode_multi(reader) {
            Ok(parts) => return Some(parts.into_iter().filter_map(part_of_multi).collect()),
            Err(_) => Operation::Multi,
        },
        Audited::No => return None,
    };
    Some([operation].into())
}

fn part_of_multi(part: MultiOp<'_>) -> Option<Operation> {
    match part {
        MultiOp::Create(_, request) | MultiOp::KeeperWrite(KeeperWrite::CreateIfNotExists(request)) => {
            // In a multi, Apache logs no `znode_type` for sequential and TTL znodes.
            let mode = request.mode().filter(|mode| !mode.is_sequential() && mode.ttl_ms().is_none());
            Some(Operation::Create { path: Some(request.path.into()), mode })
        }
        MultiOp::Delete(request) => Some(Operation::Delete(Some(request.path.into()))),
        MultiOp::SetData(request) => Some(Operation::SetData(Some(request.path.into()))),
        MultiOp::KeeperWrite(write @ (KeeperWrite::TryRemove(_) | KeeperWrite::RemoveRecursive(_))) => {
            Some(Operation::Delete(Some(write.path().as_ref().into())))
        }
        MultiOp::KeeperWrite(KeeperWrite::CheckNotExists(_) | KeeperWrite::CheckStat(..)) => None,
        MultiOp::Check(_) | MultiOp::GetData(_) | MultiOp::GetChildren(_) | MultiOp::KeeperRead(_) => None,
    }
}

/// Reads a request's response and returns the outcome. Also updates `operations`: each create gets the path of the
/// znode that was actually created. If a `multi` failed, its operations are replaced with a single `Operation::Multi`.
pub(super) fn conclude(op: OpCode, operations: &mut Operations, header: ReplyHeader, mut body: Reader<'_>) -> Outcome {
    let is_applied = match op {
        _ if header.err != ErrorCode::OK => Ok(false),
        OpCode::MULTI => read_multi_results(operations, &mut body),
        _ => created_paths(operations).try_for_each(|path| read_path(path, &mut body)).map(|()| true),
    };
    match is_applied {
        Ok(true) => Outcome::Success,
        Ok(false) => {
            if op == OpCode::MULTI {
                *operations = [Operation::Multi].into();
            }
            Outcome::Failure
        }
        Err(_) => Outcome::Invoked,
    }
}

/// Replaces the operations of a successful request with what they did. `changes` are those of its transaction. The
/// response to a Keeper write does not say whether it changed one znode, none or a whole subtree.
pub(super) fn keep_effects(operations: &mut Operations, changes: &[Change]) {
    let mut changes = changes.iter().filter(|change| change.event != EventType::NodeChildrenChanged).peekable();
    for operation in std::mem::take(operations) {
        let event = match operation {
            Operation::Create { .. } => EventType::NodeCreated,
            Operation::SetData(_) => EventType::NodeDataChanged,
            _ => {
                // This may include the changes of the next deletes, which gives the same lines.
                while let Some(change) = changes.next_if(|change| change.event == EventType::NodeDeleted) {
                    operations.push(Operation::Delete(Some((*change.path).into())));
                }
                continue;
            }
        };
        if changes.next_if(|change| change.event == event && operation.path() == Some(&change.path)).is_some() {
            operations.push(operation);
        }
    }
}

/// Copies the paths of the created znodes from the `results` of a `multi` into `operations`. Returns whether the
/// `multi` succeeded.
fn read_multi_results(operations: &mut Operations, results: &mut Reader<'_>) -> Result<bool, DecodeError> {
    let mut paths = created_paths(operations);
    loop {
        let MultiHeader { op, done, .. } = MultiHeader::decode(results)?;
        if done || op == OpCode::ERROR {
            return Ok(done);
        }
        if matches!(op, OpCode::CREATE | OpCode::CREATE2 | OpCode::CREATE_IF_NOT_EXISTS) {
            read_path(paths.next().ok_or(DecodeError::BadType(op.0))?, results)?;
        }
        if matches!(op, OpCode::CREATE2 | OpCode::SET_DATA) {
            results.bytes(Stat::LEN)?;
        }
    }
}

fn created_paths(operations: &mut Operations) -> impl Iterator<Item = &mut Option<Box<str>>> {
    operations.iter_mut().filter_map(|operation| match operation {
        Operation::Create { path, .. } => Some(path),
        _ => None,
    })
}

fn read_path(path: &mut Option<Box<str>>, response: &mut Reader<'_>) -> Result<(), DecodeError> {
    let created = response.path()?;
    if path.as_deref() != Some(&*created) {
        *path = Some(created.into());
    }
    Ok(())
}
