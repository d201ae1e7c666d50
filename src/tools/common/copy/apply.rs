//! Makes the changes of a plan, while other clients keep working.
//!
//! A new znode and its counter come in one `multi`, so that no producer draws an old number in between.

use std::collections::{BTreeMap, BTreeSet};

use zoo_runtime::client::{Acl, AclList, Client, CreateMode, Error, ErrorCode, ErrorKind, Id, Op, Perms, Stat};

use super::acl;
use super::counter::{COUNTING_BYTES, counting, counting_child, raise_counter};
use super::live::{Found, Live, is_same_znode, look_up};
use super::plan::{Create, Plan, Update};
use super::probe::check_len;
use super::refusal::{Refusal, listed};
use super::wanted::{BATCH_BYTES_MAX, BATCH_CHANGES_MAX, Wanted, parent};
use crate::common::parallel::each_until;
use crate::common::progress::ProgressLine;

/// The bytes of a `create` in a `multi`, without its path, data and ACL.
const CREATE_BYTES: usize = 21;

/// What a write grows by if it names the very znode that was read.
const GUARD_BYTES: usize = 16;

/// Why a part of a plan is not written.
pub(crate) struct Incomplete {
    pub(crate) problem: String,
    /// The first error from a server.
    pub(crate) error: Option<Error>,
}

impl Incomplete {
    /// Whether further writes would fail too.
    pub(crate) fn is_fatal(&self) -> bool {
        self.error.as_ref().is_some_and(is_fatal)
    }
}

/// A change that the servers refuse does not stop the others. A connection that is lost for long does, and so does the
/// end of the session.
pub(crate) fn apply(client: &Client, plan: &Plan<'_>) -> Result<(), Incomplete> {
    let mut writer = Writer::new(client, plan);
    let stop = writer.write(plan).err();
    let mut parts = Vec::new();
    if let Some(error) = &stop {
        parts.push(listed(&format!("{error}. These znodes may lack their changes"), writer.pending.keys()));
    }
    if !writer.refused.is_empty() {
        let heading = format!("{} of {} changes were refused", writer.refused.len(), plan.lines().count());
        parts.push(listed(&heading, &writer.refused));
    }
    if parts.is_empty() {
        return Ok(());
    }
    if !writer.provisional.is_empty() {
        let heading = "until a further run finishes them, these znodes keep an ACL entry for this client";
        parts.push(listed(heading, &writer.provisional));
    }
    let error = stop.or_else(|| writer.refused.iter().find_map(Refusal::error).cloned());
    Err(Incomplete { problem: parts.join("\n  "), error })
}

struct Writer<'a> {
    client: &'a Client,
    refused: Vec<Refusal>,
    /// The znodes that could not be created.
    absent: BTreeSet<&'a str>,
    /// The znodes that lack a child, their counter or their data. A further run needs their provisional ACL.
    unfinished: BTreeSet<&'a str>,
    /// For each znode, the number of its writes that the servers have not confirmed.
    pending: BTreeMap<&'a str, usize>,
    /// The znodes that are known to have a provisional ACL, and to await their last one.
    provisional: BTreeSet<&'a str>,
    /// The znodes that the plan gives a last ACL.
    with_last_acl: BTreeSet<&'a str>,
}

impl<'a> Writer<'a> {
    fn new(client: &'a Client, plan: &'a Plan<'_>) -> Self {
        let written = plan.creates.iter().map(|it| &it.wanted).chain(plan.updates.iter().map(|it| &it.wanted));
        let with_last_acl: BTreeSet<_> = plan.last_acls.iter().map(|(path, ..)| *path).collect();
        let mut pending = BTreeMap::new();
        for path in written.map(|it| it.path).chain(plan.raised().map(|(path, _)| path)).chain(with_last_acl.clone()) {
            *pending.entry(path).or_default() += 1;
        }
        let provisional = plan.last_acls.iter().filter(|(_, _, exists)| *exists).map(|(path, ..)| *path).collect();
        let (absent, unfinished) = Default::default();
        Self { client, refused: Vec::new(), absent, unfinished, pending, provisional, with_last_acl }
    }

    fn write(&mut self, plan: &'a Plan<'_>) -> Result<(), Error> {
        let client = self.client;
        // The present ACL of a parent may refuse its new children.
        let (early, late): (Vec<_>, Vec<_>) = plan.updates.iter().partition(|it| {
            it.sets_acl && it.wanted.acl.as_ref().is_some_and(|acl| acl.iter().any(|it| lets_anyone_create(&it)))
        });
        self.for_each("setting ACLs", &early, |it| (it.wanted.path, update(client, it)))?;
        self.raise_counters(&plan.counters)?;
        let (mut line, mut rest) = (ProgressLine::new(), &plan.creates[..]);
        while !rest.is_empty() {
            let batch;
            (batch, rest) = rest.split_at(batch_len(rest));
            self.create_all(batch, false)?;
            line.show(|| format!("creating: {} of {} znodes", plan.creates.len() - rest.len(), plan.creates.len()));
        }
        self.for_each("setting data and ACLs", &late, |it| (it.wanted.path, update(client, it)))?;
        let is_ready = |path: &&str| !self.absent.contains(path) && !self.unfinished.contains(path);
        let ready: Vec<_> = plan.last_acls.iter().filter(|(path, ..)| is_ready(path)).collect();
        let finished = self.for_each("setting ACLs", &ready, |(path, acl, _)| (*path, finish(client, path, acl)));
        self.provisional.retain(|path| self.pending.contains_key(path));
        finished
    }

    fn confirm(&mut self, path: &'a str) {
        let count = self.pending.get_mut(path).expect("each write is planned");
        *count -= 1;
        if *count == 0 {
            self.pending.remove(path);
        }
    }

    /// `write` returns the path that it has written to.
    fn for_each<T: Sync>(
        &mut self,
        what: &str,
        items: &[T],
        write: impl Fn(&T) -> (&'a str, Result<(), Refusal>) + Sync,
    ) -> Result<(), Error> {
        let write = |item: &T| {
            let (path, written) = write(item);
            (path, concerning_one(written))
        };
        let mut result = Ok(());
        for (path, written) in each_until(what, items, write, |(_, written)| written.is_err()).into_iter().flatten() {
            match written {
                Ok(None) => self.confirm(path),
                Ok(Some(refusal)) => {
                    self.unfinished.insert(path);
                    self.refused.push(refusal);
                }
                Err(error) => result = result.and(Err(error)),
            }
        }
        result
    }

    fn raise_counters(&mut self, counters: &[(&'a str, i32)]) -> Result<(), Error> {
        let client = self.client;
        self.for_each("raising counters", counters, |&(path, to)| {
            match client.retry(|| raise_counter(client, path, to)) {
                Ok(true) => (path, Ok(())),
                raised => (path, Err(Refusal::Counter(path.to_owned(), raised.err()))),
            }
        })
    }

    /// `may_be_made` says that the response to an earlier request for these znodes was lost.
    fn create_all(&mut self, batch: &[Create<'a>], mut may_be_made: bool) -> Result<(), Error> {
        let (first, mut is_made) = (&batch[0].wanted, false);
        let is_orphan = parent(first.path).is_some_and(|parent| self.absent.contains(parent));
        if !is_orphan && (batch.len() > 1 || first.counter > 0) {
            let created = create_together(self.client, batch);
            may_be_made |= created.as_ref().is_err_and(Error::is_connection_loss);
            is_made = created.is_ok();
        }
        // In halves, the rest of a failed batch can succeed.
        if !is_made && batch.len() > 1 {
            let (first, second) = batch.split_at(batch.len() / 2);
            return self.create_all(first, may_be_made).and_then(|()| self.create_all(second, may_be_made));
        }
        let created = match is_made {
            true => Ok(()),
            false if is_orphan => Err(Error::new("create", Some(first.path), ErrorCode::NO_NODE).into()),
            false => create(self.client, &batch[0], may_be_made),
        };
        if let Some(refusal) = concerning_one(created)? {
            // Another client may have created the znode, whose counter is then too low as well.
            let exists = !is_orphan && !matches!(look_up(self.client, first)?, Live::Missing);
            self.refused.push(refusal);
            self.unfinished.extend(if exists { Some(first.path) } else { parent(first.path) });
            if !exists {
                self.absent.insert(first.path);
                return Ok(());
            }
        } else {
            for path in batch.iter().map(|it| it.wanted.path) {
                self.confirm(path);
                self.provisional.extend(self.with_last_acl.get(path));
            }
        }
        let counters = batch.iter().map(|it| (it.wanted.path, it.wanted.counter)).filter(|(_, to)| *to > 0);
        self.raise_counters(&counters.collect::<Vec<_>>())
    }
}

fn lets_anyone_create(entry: &Acl<'_>) -> bool {
    entry.id == Id::anyone() && entry.perms.intersects(Perms::CREATE)
}

/// Whether further writes would fail too.
pub(crate) fn is_fatal(error: &Error) -> bool {
    use ErrorCode as Code;
    match error.code() {
        Some(Code::CONNECTION_LOSS | Code::OPERATION_TIMEOUT | Code::SESSION_EXPIRED) => true,
        Some(code) => matches!(code, Code::AUTH_FAILED | Code::SYSTEM_ERROR),
        None => !matches!(error.kind(), ErrorKind::InvalidPath(_)),
    }
}

/// Returns the refusal as a value if it concerns only one znode.
fn concerning_one(written: Result<(), Refusal>) -> Result<Option<Refusal>, Error> {
    let refusal = written.err();
    refusal.as_ref().and_then(Refusal::error).filter(|error| is_fatal(error)).cloned().map_or(Ok(refusal), Err)
}

/// How many of the next creations go into one request.
fn batch_len(creates: &[Create<'_>]) -> usize {
    let mut bytes = 0;
    let fits = |Create { wanted, acl }: &&Create<'_>| {
        bytes += CREATE_BYTES + wanted.size() + acl.as_bytes().len();
        bytes += if wanted.counter > 0 { COUNTING_BYTES + 2 * counting_child(wanted.path).len() } else { 0 };
        bytes <= BATCH_BYTES_MAX
    };
    creates.iter().take(BATCH_CHANGES_MAX).take_while(fits).count().max(1)
}

/// Creates znodes with their counters. The counters come last, so that the children of this batch add nothing to them.
fn create_together(client: &Client, batch: &[Create<'_>]) -> Result<(), Error> {
    let mut children = BTreeMap::<&str, i32>::new();
    for parent in batch.iter().filter_map(|it| parent(it.wanted.path)) {
        *children.entry(parent).or_default() += 1;
    }
    let low = batch.iter().map(|it| &it.wanted).filter(|it| it.counter > children.get(it.path).copied().unwrap_or(0));
    let low: Vec<_> = low.map(|it| (counting_child(it.path), it.counter.to_string())).collect();
    let creations =
        batch.iter().map(|Create { wanted, acl }| Op::create_nullable(wanted.path, wanted.data, wanted.mode, acl));
    let counters = low.iter().flat_map(|(child, value)| counting(child, value));
    client.multi(&creations.chain(counters).collect::<Vec<_>>()).map(drop)
}

fn create(client: &Client, Create { wanted, acl }: &Create<'_>, may_be_made: bool) -> Result<(), Refusal> {
    let create_as = |wanted: &Wanted<'_>| {
        let ttl_bytes = if matches!(wanted.mode, CreateMode::Ttl(_)) { size_of::<i64>() } else { 0 };
        let write = || client.create_nullable(wanted.path, wanted.data, wanted.mode, acl).map(drop);
        once(client, wanted.path, wanted.size() + acl.as_bytes().len() + ttl_bytes, write, |is_repeated| {
            Ok(match look_up(client, wanted)? {
                Live::Found(found) => found.has_data && (found.has_acl || found.is_provisional),
                Live::Unreadable(_) => is_repeated || may_be_made,
                Live::Missing | Live::Ephemeral => false,
            })
        })
    };
    match create_as(wanted) {
        // Data that fits into a `setData` may not fit beside an ACL.
        Err(Refusal::TooLong(..)) if wanted.is_large() => {
            check_len(client, wanted.path, wanted.size())?;
            create_as(&Wanted { data: None, ..wanted.clone() })?;
            match look_up(client, wanted)? {
                Live::Found(Found { stat, awaits_data: true, .. }) => set_data(client, wanted, &stat),
                _ => Err(Error::new("set", Some(wanted.path), ErrorCode::BAD_VERSION).into()),
            }
        }
        created => created,
    }
}

fn update(
    client: &Client,
    Update { wanted, stat, sets_data, sets_acl, meanwhile }: &Update<'_>,
) -> Result<(), Refusal> {
    let (path, mut read, mut old_acl) = (wanted.path, *stat, None);
    if let Some(acl) = meanwhile {
        old_acl = Some(client.retry(|| client.get_acl(path))?.0);
        set_acl(client, path, acl, &read)?;
        read.aversion += 1;
    }
    if *sets_data && let Some(refusal) = concerning_one(set_data(client, wanted, &read))? {
        // The application must not stay locked out of its data.
        if let Some(old_acl) = old_acl {
            set_acl(client, path, &AclList::from_entries(old_acl.iter()), &read)?;
        }
        return Err(refusal);
    }
    wanted.acl.as_ref().filter(|_| *sets_acl).map_or(Ok(()), |acl| set_acl(client, path, acl, &read))
}

/// Replaces a provisional ACL. A znode without one belongs to another client by now, and a container may be gone.
fn finish(client: &Client, path: &str, acl: &AclList<'_>) -> Result<(), Refusal> {
    match client.retry(|| client.get_acl(path)) {
        Ok((live, stat)) if acl::is_provisional(&live) => set_acl(client, path, acl, &stat),
        Err(error) if error.code() != Some(ErrorCode::NO_NODE) => Err(error.into()),
        _ => Ok(()),
    }
}

fn set_data(client: &Client, wanted: &Wanted<'_>, read: &Stat) -> Result<(), Refusal> {
    let (path, data) = (wanted.path, wanted.bytes());
    let is_made = |_| Ok(client.get(path)?.0 == data);
    let guarded = || client.set_if_unchanged(path, data, read).map(drop);
    // The very largest data leaves no room for the guard.
    let checked = || match client.sync(path).and_then(|()| client.exists(path))? {
        Some(now) if is_same_znode(&now, read) => client.set(path, data, Some(read.version)).map(drop),
        _ => Err(Error::new("set", Some(path), ErrorCode::BAD_VERSION)),
    };
    match once(client, path, wanted.size() + GUARD_BYTES, guarded, is_made) {
        Err(Refusal::TooLong(..)) => once(client, path, wanted.size(), checked, is_made),
        written => written,
    }
}

fn set_acl(client: &Client, path: &str, acl: &AclList<'_>, read: &Stat) -> Result<(), Refusal> {
    let write = || client.set_acl_if_unchanged(path, acl, read).map(drop);
    once(client, path, path.len() + acl.as_bytes().len() + GUARD_BYTES, write, |is_repeated| {
        match client.get_acl(path) {
            // This client could read the earlier ACL.
            Err(error) if error.code() == Some(ErrorCode::NO_AUTH) => Ok(is_repeated),
            found => found.map(|(live, stat)| {
                // The server replaces the entry `auth` of a provisional ACL.
                let are_provisional =
                    acl::is_provisional(&live) && acl::is_provisional(&acl.iter().collect::<Vec<_>>());
                stat.aversion != read.aversion && (are_provisional || acl::is_same(&live, acl))
            }),
        }
    })
}

/// Repeats a write of `len` bytes that lost its connection. If it fails, its first try may have succeeded, or another
/// client may have written the same. `is_made` tells that, and learns whether the write was repeated.
fn once(
    client: &Client,
    path: &str,
    len: usize,
    write: impl Fn() -> Result<(), Error>,
    is_made: impl Fn(bool) -> Result<bool, Error>,
) -> Result<(), Refusal> {
    let mut written = write();
    let is_repeated = written.as_ref().is_err_and(Error::is_connection_loss);
    if is_repeated {
        check_len(client, path, len)?;
        written = client.retry(write);
    }
    match written {
        Err(error) if error.is_connection_loss() || client.retry(|| is_made(is_repeated)) != Ok(true) => {
            Err(error.into())
        }
        _ => Ok(()),
    }
}
