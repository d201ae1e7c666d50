//! Finds the changes in a transaction, and why a znode was deleted if no client has asked for it.
//!
//! The log alone does not always tell. A `closeSession` may list no paths, and the steps of a long close name no session.

use std::collections::{BTreeSet, HashMap, HashSet};

use serde::Serialize;
use zoo_core::ids::{SessionId, Zxid};
use zoo_core::pipeline::begins_stepwise_close;
use zoo_core::tree::View;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::txn::{CreateKind, Txn, TxnHeader};

use crate::common::copy::is_within;

/// Why a znode has changed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::cli::backup) enum Cause {
    Request,
    SessionExpired,
    SessionClosed,
    /// A step of a long close. Only the last transaction tells whether the session has expired.
    SessionEnded,
    Container,
    Ttl,
    ContainerOrTtl,
    NewTimeline,
    Gap,
}

impl Cause {
    /// A column of the output, with its separator.
    pub(super) const fn text(self) -> &'static str {
        match self {
            Self::Request => "",
            Self::SessionExpired => "  (the session expired)",
            Self::SessionClosed => "  (the client closed the session)",
            Self::SessionEnded => "  (the session ended)",
            Self::Container => "  (empty container)",
            Self::Ttl => "  (the TTL ran out)",
            Self::ContainerOrTtl => "  (empty container, or the TTL ran out)",
            Self::NewTimeline => "  (a new timeline began, as after a restore)",
            Self::Gap => "  (in a gap of the archive)",
        }
    }

    /// Why the session of this `closeSession` has ended. An expiry answers no request, so it has no xid.
    const fn of_close(header: &TxnHeader) -> Self {
        if header.cxid == 0 { Self::SessionExpired } else { Self::SessionClosed }
    }
}

/// Who has done what, and why.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(in crate::cli::backup) struct Action {
    pub(in crate::cli::backup) session: SessionId,
    pub(in crate::cli::backup) verb: &'static str,
    pub(in crate::cli::backup) cause: Cause,
}

/// The znodes of a subtree that a server may delete by itself.
#[derive(Default)]
pub(in crate::cli::backup) struct Lifetimes {
    owners: HashMap<String, SessionId>,
    ephemerals: HashMap<SessionId, BTreeSet<String>>,
    /// The containers and the znodes with a TTL.
    expiring: HashMap<String, Cause>,
    /// The open sessions whose beginning was seen, and with it all their znodes.
    begun: HashSet<SessionId>,
    /// After this zxid, the znodes of all other sessions are known too.
    known_after: Option<Zxid>,
    /// The last end of a session whose znodes were not all known.
    pub(super) unclear: Option<Zxid>,
}

impl Lifetimes {
    /// Begins after `zxid`. `view` is the state at that moment, or a later one.
    pub(in crate::cli::backup) fn at(zxid: Zxid, view: Option<&View>, top: &str) -> Self {
        let Some(view) = view else {
            return Self { known_after: (zxid == Zxid::ZERO).then_some(zxid), ..Self::default() };
        };
        let mut all = Self { known_after: Some(view.zxid()), ..Self::default() };
        let exists = |path: &str| is_within(top, path) && view.znode(path).is_some_and(|it| it.stat().czxid <= zxid);
        for session in view.ephemeral_sessions() {
            view.ephemerals(session).filter(|path| exists(path)).for_each(|path| all.own(session, path));
        }
        let containers = view.containers().map(|path| (&**path, Cause::Container));
        let expiring = containers.chain(view.ttls().map(|path| (&**path, Cause::Ttl)));
        all.expiring =
            expiring.filter(|(path, _)| exists(path)).map(|(path, cause)| (path.to_owned(), cause)).collect();
        all
    }

    /// Takes the next operation, which is no `multi`. Returns what it does, and to which paths within `top`.
    pub(in crate::cli::backup) fn add(
        &mut self,
        top: &str,
        header: &TxnHeader,
        txn: &Txn<'_>,
    ) -> Option<(Action, Vec<String>)> {
        let (verb, path) = match txn {
            Txn::Create(create) => ("create", &*create.path),
            Txn::Delete { path } => ("delete", &**path),
            Txn::SetData { path, .. } => ("set", &**path),
            Txn::SetAcl { path, .. } => ("setAcl", &**path),
            Txn::CreateSession { .. } => {
                self.begun.extend((!begins_stepwise_close(header, txn)).then_some(header.session));
                return None;
            }
            Txn::CloseSession { paths } => {
                if !self.begun.remove(&header.session) && paths.is_none() {
                    self.doubt(header.zxid);
                }
                let mut all = self.ephemerals.remove(&header.session).unwrap_or_default();
                all.extend(paths.iter().flatten().filter(|path| is_within(top, path)).map(|path| path.to_string()));
                all.iter().for_each(|path| _ = self.disown(path));
                let action = Action { session: header.session, verb: "delete", cause: Cause::of_close(header) };
                return Some((action, Vec::from_iter(all)));
            }
            Txn::Check { .. } | Txn::Error { .. } | Txn::Multi(_) => return None,
        };
        if !is_within(top, path) {
            return None;
        }
        let (mut session, mut cause) = (header.session, Cause::Request);
        match txn {
            Txn::Create(create) => match create.kind {
                CreateKind::Persistent => {}
                CreateKind::Ephemeral => self.own(session, path),
                CreateKind::Container => _ = self.expiring.insert(path.to_owned(), Cause::Container),
                CreateKind::Ttl(_) => _ = self.expiring.insert(path.to_owned(), Cause::Ttl),
            },
            Txn::Delete { .. } => (session, cause) = self.delete(header, path),
            _ => {}
        }
        Some((Action { session, verb, cause }, vec![path.to_owned()]))
    }

    fn delete(&mut self, header: &TxnHeader, path: &str) -> (SessionId, Cause) {
        let (owner, expiry) = (self.disown(path), self.expiring.remove(path));
        if header.session != SessionId::NONE {
            return (header.session, Cause::Request);
        }
        if header.op == OpCode::DELETE_CONTAINER {
            return (SessionId::NONE, expiry.unwrap_or(Cause::ContainerOrTtl));
        }
        if owner.is_none() {
            self.doubt(header.zxid);
        }
        (owner.unwrap_or(SessionId::NONE), Cause::SessionEnded)
    }

    fn own(&mut self, session: SessionId, path: &str) {
        self.owners.insert(path.to_owned(), session);
        self.ephemerals.entry(session).or_default().insert(path.to_owned());
    }

    fn disown(&mut self, path: &str) -> Option<SessionId> {
        let owner = self.owners.remove(path)?;
        self.ephemerals.get_mut(&owner).map(|paths| paths.remove(path));
        Some(owner)
    }

    fn doubt(&mut self, zxid: Zxid) {
        if self.known_after.is_none_or(|known| zxid <= known) {
            self.unclear = Some(zxid);
        }
    }
}
