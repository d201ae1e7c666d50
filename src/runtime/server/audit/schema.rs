//! The contents of a line in the audit log.

use std::net::IpAddr;
use std::sync::Arc;

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::time::WallTime;
use zoo_core::wire::acl::AclList;
use zoo_core::wire::create_mode::CreateMode;

/// One line of the audit log, not yet formatted.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) time: WallTime,
    pub(super) actor: Actor,
    pub(super) operation: Operation,
    pub(super) outcome: Outcome,
    /// The transaction of a successful change.
    pub(super) zxid: Option<Zxid>,
}

impl Record {
    /// The memory that the record occupies, in bytes, including its heap allocations.
    pub(super) fn bytes(&self) -> usize {
        let client = if let Actor::Client(client) = &self.actor { client.users.len() } else { 0 };
        size_of::<Self>() + client + self.operation.owned_bytes()
    }
}

/// The party that performed an operation.
#[derive(Debug)]
pub(super) enum Actor {
    Client(Arc<Client>),
    /// The server, acting for a session that has ended: it deletes that session's ephemeral znodes. The field is the
    /// session's id.
    SessionEnd(SessionId),
    Server,
}

/// The details of a client that appear in an audit log line.
#[derive(Debug)]
pub(super) struct Client {
    /// The client's session, or [`SessionId::NONE`] for a client of the admin port.
    pub(super) session: SessionId,
    pub(super) address: Option<IpAddr>,
    /// The client's user names, separated by commas.
    pub(super) users: String,
}

/// An audited operation. The path is `None` if the request is malformed.
#[derive(Debug)]
pub(super) enum Operation {
    Create {
        path: Option<Box<str>>,
        mode: Option<CreateMode>,
    },
    Delete(Option<Box<str>>),
    SetData(Option<Box<str>>),
    SetAcl(Option<(Box<str>, AclList<'static>)>),
    /// A failed `multi`. A successful `multi` is logged as its individual operations instead.
    Multi,
    Reconfig,
    EphemeralDeletion(Box<str>),
    /// The admin command with this name, and the session that it ends.
    Admin(&'static str, Option<SessionId>),
    ServerStart,
    ServerStop,
    /// The number of audit records that were dropped before this line.
    Dropped(u64),
}

impl Operation {
    /// The operation's name in the audit log, from Apache's `AuditConstants`. The names for admin commands and dropped
    /// records are specific to this server, because Apache does not log those events.
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Create { .. } => "create",
            Self::Delete(_) => "delete",
            Self::SetData(_) => "setData",
            Self::SetAcl(_) => "setAcl",
            Self::Multi => "multiOperation",
            Self::Reconfig => "reconfig",
            Self::EphemeralDeletion(_) => "ephemeralZNodeDeletionOnSessionCloseOrExpire",
            Self::Admin(name, _) => name,
            Self::ServerStart => "serverStart",
            Self::ServerStop => "serverStop",
            Self::Dropped(_) => "auditRecordsDropped",
        }
    }

    pub(super) fn path(&self) -> Option<&str> {
        match self {
            Self::Create { path, .. } | Self::Delete(path) | Self::SetData(path) => path.as_deref(),
            Self::SetAcl(Some((path, _))) | Self::EphemeralDeletion(path) => Some(path),
            _ => None,
        }
    }

    pub(super) fn acl(&self) -> Option<&AclList<'static>> {
        if let Self::SetAcl(Some((_, acl))) = self { Some(acl) } else { None }
    }

    pub(super) fn owned_bytes(&self) -> usize {
        self.path().map_or(0, str::len) + self.acl().map_or(0, |acl| acl.as_bytes().len())
    }
}

/// The outcome of an operation, as shown in the `result` field of its audit line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    Success,
    Failure,
    /// The operation was started, and this server does not know its result.
    Invoked,
}

impl Outcome {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Success => "success",
            Self::Failure => "failure",
            Self::Invoked => "invoked",
        }
    }
}
