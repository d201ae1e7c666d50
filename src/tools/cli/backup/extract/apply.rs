//! Makes the changes of a plan, while other clients keep working.
//!
//! A new znode and its counter come in one `multi`, so that no producer draws an old number in between.

use std::collections::HashMap;

use zoo_core::tree::ephemeral_type::OwnerKind;
use zoo_core::tree::{View, Znode};
use zoo_runtime::client::{Client, CreateMode, Error, ErrorCode, ErrorKind, Op, Stat};

use super::plan::{self, Action, Change, Plan, SMALL_DATA_MAX};
use crate::command::copy::{self, BATCH_BYTES_MAX, BATCH_CHANGES_MAX, COUNTING_BYTES, counting, counting_child};
use crate::command::progress::ProgressLine;

/// How often a write is sent. A change of the leader cuts the connection.
const TRIES_MAX: usize = 5;

/// Why one change was not made.
pub(super) enum Refusal {
    Request(Error),
    /// The counter of the znode at this path, and why it stays too low.
    Counter(String, Option<Error>),
}

impl Refusal {
    pub(super) const fn error(&self) -> Option<&Error> {
        match self {
            Self::Request(error) => Some(error),
            Self::Counter(_, error) => error.as_ref(),
        }
    }

    pub(super) fn line(&self) -> String {
        match self {
            Self::Request(error) => error.to_string(),
            Self::Counter(path, Some(error)) => format!("the counter of {path} is too low: {error}"),
            Self::Counter(path, None) => copy::counter_too_low(path),
        }
    }
}

/// Returns the changes that the servers have refused. All other changes are made.
///
/// # Errors
/// If the connection is lost for long, or the session ends.
pub(super) fn apply(plan: &Plan<'_>, archived: &View, client: &Client) -> Result<Vec<Refusal>, Error> {
    let mut writer = Writer { archived, client, refused: Vec::new() };
    let (mut line, mut rest) = (ProgressLine::new(), &plan.changes[..]);
    while !rest.is_empty() {
        let batch;
        (batch, rest) = rest.split_at(writer.batch_len(rest));
        writer.make_all(batch)?;
        line.show(|| format!("writing: {} of {} changes", plan.changes.len() - rest.len(), plan.changes.len()));
    }
    Ok(writer.refused)
}

fn mode_of(znode: &Znode) -> CreateMode {
    match znode.ttl_ms() {
        Some(ttl_ms) => CreateMode::Ttl(ttl_ms),
        None if znode.kind() == OwnerKind::Container => CreateMode::Container,
        None => CreateMode::Persistent,
    }
}

/// Repeats `write` while the connection gets lost. Its argument counts the tries.
fn retried<T>(mut write: impl FnMut(usize) -> Result<T, Error>) -> Result<T, Error> {
    let mut tries = 1;
    loop {
        match write(tries) {
            Err(error) if error.code() == Some(ErrorCode::CONNECTION_LOSS) && tries < TRIES_MAX => tries += 1,
            result => return result,
        }
    }
}

struct Writer<'a> {
    archived: &'a View,
    client: &'a Client,
    refused: Vec<Refusal>,
}

impl Writer<'_> {
    /// How many of the next changes go into one request. Only creations share one.
    fn batch_len(&self, changes: &[Change<'_>]) -> usize {
        let mut bytes = 0;
        let fits = |&&Change { znode, action }: &&Change<'_>| {
            let Action::Create { counter } = action else { return false };
            let (path, acl) = (znode.path(), self.archived.acl(znode.acl_id()).list.as_bytes());
            bytes += path.len() + znode.data().map_or(0, <[u8]>::len) + acl.len();
            bytes += if counter > 0 { COUNTING_BYTES + 2 * counting_child(path).len() } else { 0 };
            bytes <= BATCH_BYTES_MAX
        };
        changes.iter().take(BATCH_CHANGES_MAX).take_while(fits).count().max(1)
    }

    fn make_all(&mut self, batch: &[Change<'_>]) -> Result<(), Error> {
        let is_small = batch[0].znode.data().is_none_or(|data| data.len() <= SMALL_DATA_MAX);
        let is_made = match batch[0].action {
            Action::Create { counter } if is_small || counter > 0 => self.create_all(batch).is_ok(),
            _ => false,
        };
        // In halves, the rest of a failed batch can succeed.
        if !is_made && batch.len() > 1 {
            let (first, second) = batch.split_at(batch.len() / 2);
            return self.make_all(first).and_then(|()| self.make_all(second));
        }
        for change in batch {
            if !is_made && let Err(error) = self.make(change) {
                // Another client may have created the znode, whose counter is then too low as well.
                let exists = error.code() == Some(ErrorCode::NODE_EXISTS);
                self.refused.push(Refusal::Request(self.concerning_one(error)?));
                if !exists {
                    continue;
                }
            }
            if let Some(to) = change.counter() {
                let path = &**change.znode.path();
                match retried(|_| copy::raise_counter(self.client, path, to)) {
                    Ok(true) => {}
                    // The new ACL hides the stat, and only a leader that takes the counter ignores that ACL.
                    Err(error) if is_made && error.code() == Some(ErrorCode::NO_AUTH) => {}
                    Ok(false) => self.refused.push(Refusal::Counter(path.to_owned(), None)),
                    Err(error) => {
                        self.refused.push(Refusal::Counter(path.to_owned(), Some(self.concerning_one(error)?)))
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the error as a value if it concerns only one znode.
    fn concerning_one(&self, error: Error) -> Result<Error, Error> {
        use ErrorCode as Code;
        match error.code() {
            // A server closes the connection if a request exceeds its `jute.maxbuffer`.
            Some(Code::CONNECTION_LOSS) if retried(|_| self.client.sync("/")).is_ok() => Ok(error),
            Some(Code::CONNECTION_LOSS | Code::OPERATION_TIMEOUT | Code::SESSION_EXPIRED) => Err(error),
            Some(Code::AUTH_FAILED | Code::SYSTEM_ERROR) => Err(error),
            None if !matches!(error.kind(), ErrorKind::InvalidPath(_)) => Err(error),
            _ => Ok(error),
        }
    }

    /// Creates znodes with their counters. The counters come last, so that the children of this batch add nothing to them.
    fn create_all(&self, batch: &[Change<'_>]) -> Result<(), Error> {
        let mut children = HashMap::<&str, i32>::new();
        for Change { znode, .. } in batch {
            *children.entry(znode.path().rsplit_once('/').unwrap_or_default().0).or_default() += 1;
        }
        let low = batch.iter().filter_map(|&Change { znode, action }| {
            let (path, Action::Create { counter }) = (&**znode.path(), action) else { return None };
            (counter > children.get(path).copied().unwrap_or(0)).then(|| (counting_child(path), counter.to_string()))
        });
        let (low, acls): (Vec<_>, Vec<_>) =
            (low.collect(), batch.iter().map(|change| plan::writable_acl(self.archived, change.znode)).collect());
        let creations = batch
            .iter()
            .zip(&acls)
            .map(|(&Change { znode, .. }, acl)| Op::create_nullable(znode.path(), znode.data(), mode_of(znode), acl));
        let counters = low.iter().flat_map(|(child, value)| counting(child, value));
        self.client.multi(&creations.chain(counters).collect::<Vec<_>>()).map(drop)
    }

    fn make(&self, change: &Change<'_>) -> Result<(), Error> {
        match retried(|tries| self.try_once(change, tries)) {
            // The answer to an earlier try may be lost, or another client may have written the same.
            Err(error) if matches!(error.code(), Some(ErrorCode::NODE_EXISTS | ErrorCode::BAD_VERSION)) => {
                if self.is_made(change) == Ok(true) { Ok(()) } else { Err(error) }
            }
            result => result,
        }
    }

    fn try_once(&self, &Change { znode, action }: &Change<'_>, tries: usize) -> Result<(), Error> {
        let (path, acl) = (znode.path(), &plan::writable_acl(self.archived, znode));
        let data = znode.data().unwrap_or_default();
        match action {
            // A server closes the connection if a request is too long. Data that fits into a `setData` may not fit
            // beside an ACL.
            Action::Create { .. } if tries > 2 && data.len() > SMALL_DATA_MAX => {
                match self.client.create_nullable(path, None, mode_of(znode), acl) {
                    Err(error) if !matches!(self.client.get_nullable(path), Ok((None, _))) => Err(error),
                    _ => self.client.set(path, data, Some(0)).map(drop),
                }
            }
            Action::Create { .. } => self.client.create_nullable(path, znode.data(), mode_of(znode), acl).map(drop),
            Action::SetData(live) => {
                self.check_same(path, &live).and_then(|()| self.client.set(path, data, Some(live.version))).map(drop)
            }
            Action::SetAcl(live) => self
                .check_same(path, &live)
                .and_then(|()| self.client.set_acl(path, acl, Some(live.aversion)))
                .map(drop),
            Action::RaiseCounter(_) => Ok(()),
        }
    }

    /// A znode that was created again since the plan can have the same version.
    fn check_same(&self, path: &str, planned: &Stat) -> Result<(), Error> {
        let is_replaced = self.client.exists(path)?.is_some_and(|live| !plan::is_same_znode(&live, planned));
        if is_replaced { Err(Error::new("set", Some(path), ErrorCode::NODE_EXISTS)) } else { Ok(()) }
    }

    fn is_made(&self, &Change { znode, action }: &Change<'_>) -> Result<bool, Error> {
        let (path, acl) = (znode.path(), plan::writable_acl(self.archived, znode));
        let has_data = || Ok(self.client.get(path)?.0 == znode.data().unwrap_or_default());
        let has_acl = || Ok::<_, Error>(copy::is_same_acl(&self.client.get_acl(path)?.0, &acl));
        match action {
            Action::Create { .. } => Ok(has_data()? && has_acl()?),
            Action::SetData(_) => has_data(),
            Action::SetAcl(_) | Action::RaiseCounter(_) => has_acl(),
        }
    }
}
