//! Builds the response to a request that is logged as a `multi`. A primary and a learner both build it from the
//! transaction.

use std::borrow::Borrow;

use super::stat_of;
use crate::tree::Applied;
use crate::wire::error_code::ErrorCode;
use crate::wire::jute::Put;
use crate::wire::keeper::KeeperWrite;
use crate::wire::multi::{MultiHeader, MultiOp, MultiResult, operations};
use crate::wire::op::OpCode;
use crate::wire::txn::{SubTxn, Txn};

/// What the response to a request needs, and its transaction does not say. For most requests, that is nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shape(Form);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Form {
    /// The operations of a `multi` that are logged as other operations, with their indexes in ascending order.
    Multi(Vec<(usize, Disguised)>),
    /// A Keeper write that stands alone.
    Alone(OpCode),
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Disguised {
    /// An ensemble logs it as `create`, but its result has a stat.
    Create2,
    /// A recursive delete of this path. Its parts end with the one that names the path.
    Subtree(Box<str>),
    /// Another Keeper write. It is logged as one part.
    Keeper(OpCode),
}

impl Shape {
    /// The shape of a request whose transaction says everything.
    pub const PLAIN: Self = Self(Form::Multi(Vec::new()));

    /// The shape of any request.
    pub fn of(op: OpCode, body: &[u8]) -> Self {
        if op.logged_as() == OpCode::MULTI { Self::of_decoded(op, operations(body)) } else { Self::PLAIN }
    }

    pub(super) fn of_decoded<'a>(op: OpCode, ops: impl Iterator<Item = impl Borrow<MultiOp<'a>>>) -> Self {
        if op.is_keeper_write() {
            return Self(Form::Alone(op));
        }
        let disguise = |op: &MultiOp<'_>| match op {
            MultiOp::Create(OpCode::CREATE2, _) => Some(Disguised::Create2),
            MultiOp::KeeperWrite(KeeperWrite::RemoveRecursive(root)) => Some(Disguised::Subtree((*root.path).into())),
            MultiOp::KeeperWrite(write) => Some(Disguised::Keeper(write.op())),
            _ => None,
        };
        Self(Form::Multi(ops.enumerate().filter_map(|(index, op)| Some((index, disguise(op.borrow())?))).collect()))
    }

    /// Whether the request is or contains a Keeper write.
    pub fn has_keeper_write(&self) -> bool {
        match &self.0 {
            Form::Multi(ops) => ops.iter().any(|(_, op)| *op != Disguised::Create2),
            Form::Alone(_) => true,
        }
    }

    /// Appends the body of the response. A failed multi has exactly one part for each operation.
    pub(super) fn put_body(&self, subs: &[SubTxn<'_>], applied: &Applied, out: &mut Vec<u8>) {
        let mut disguised = match &self.0 {
            Form::Multi(ops) => ops.iter().peekable(),
            Form::Alone(op) => return put_keeper_body(*op, subs.last().map_or("", path_of), out),
        };
        let mut index = 0;
        for (sub, applied) in subs.iter().zip(&applied.subs) {
            let is_error = applied.op == OpCode::ERROR || applied.err != ErrorCode::OK;
            let disguise = disguised.peek().filter(|(at, _)| *at == index).map(|(_, disguise)| disguise);
            match (disguise, &sub.txn) {
                _ if is_error => MultiResult::Error(applied.err).encode(out),
                (Some(Disguised::Subtree(root)), _) if **root != *path_of(sub) => continue,
                (Some(Disguised::Subtree(root)), _) => put_keeper_result(OpCode::REMOVE_RECURSIVE, root, out),
                (Some(Disguised::Keeper(op)), _) => put_keeper_result(*op, path_of(sub), out),
                (None, Txn::Create(create)) if sub.op == OpCode::CREATE => {
                    MultiResult::Create { path: &create.path }.encode(out);
                }
                (_, Txn::Create(create)) => {
                    MultiResult::Create2 { path: &create.path, stat: stat_of(applied.stat) }.encode(out);
                }
                (_, Txn::Delete { .. }) => MultiResult::Delete.encode(out),
                (_, Txn::SetData { .. }) => MultiResult::SetData { stat: stat_of(applied.stat) }.encode(out),
                (_, Txn::Check { .. }) => MultiResult::Check.encode(out),
                (_, other) => unreachable!("{other:?} is not valid in a multi, and the tree skips it"),
            }
            disguised.next_if(|(at, _)| *at == index);
            index += 1;
        }
        MultiHeader::END.encode(out);
    }
}

/// The path of a part that a Keeper write can produce.
fn path_of<'a>(sub: &'a SubTxn<'_>) -> &'a str {
    match &sub.txn {
        Txn::Create(create) => &create.path,
        Txn::Delete { path } | Txn::Check { path, .. } => path,
        _ => "",
    }
}

fn put_keeper_result(op: OpCode, path: &str, out: &mut Vec<u8>) {
    MultiHeader { op, done: false, err: ErrorCode::OK.0 }.encode(out);
    put_keeper_body(op, path, out);
}

fn put_keeper_body(op: OpCode, path: &str, out: &mut Vec<u8>) {
    if op == OpCode::CREATE_IF_NOT_EXISTS {
        out.put_ustring(path);
    }
}
