//! Makes the changes of a plan, while other clients keep working.

use zoo_core::tree::ephemeral_type::OwnerKind;
use zoo_core::tree::{View, Znode};
use zoo_runtime::client::{Client, CreateMode, Error, ErrorCode, Op};

use super::plan::{Action, Change, Plan, next_sequence};
use crate::cli::backup::common::ProgressLine;

/// The limits of one `multi`. Small ones delay no other client, and stay far below `jute.maxbuffer`.
const BATCH_OPS_MAX: usize = 200;
const BATCH_BYTES_MAX: usize = 64 << 10;

/// How often a write is sent. A change of the leader cuts the connection.
const TRIES_MAX: usize = 5;

/// The child that raises its parent's sequence number. It exists only within a `multi`.
const COUNTING_CHILD: &str = "zoo-server-extract";

/// Returns the errors of the changes that the servers have refused. All other changes are made.
///
/// # Errors
/// If the connection is lost for long, or the session ends.
pub(super) fn apply(plan: &Plan<'_>, archived: &View, client: &Client) -> Result<Vec<Error>, Error> {
    let (writer, mut refused) = (Writer { archived, client }, Vec::new());
    let (mut line, mut rest) = (ProgressLine::new(), &plan.changes[..]);
    while !rest.is_empty() {
        let batch;
        (batch, rest) = rest.split_at(writer.batch_len(rest));
        // One by one, the rest of a failed batch can succeed.
        if batch.len() == 1 || !writer.create_all(batch) {
            for change in batch {
                match writer.make(change) {
                    Err(error) if is_refusal(&error) => refused.push(error),
                    made => made?,
                }
            }
        }
        line.show(|| format!("writing: {} of {} changes", plan.changes.len() - rest.len(), plan.changes.len()));
    }
    Ok(refused)
}

/// Whether the error concerns only one znode.
fn is_refusal(error: &Error) -> bool {
    use ErrorCode as Code;
    let general =
        [Code::CONNECTION_LOSS, Code::OPERATION_TIMEOUT, Code::SESSION_EXPIRED, Code::AUTH_FAILED, Code::SYSTEM_ERROR];
    error.code().is_some_and(|code| !general.contains(&code))
}

fn mode_of(znode: &Znode) -> CreateMode {
    match znode.ttl_ms() {
        Some(ttl_ms) => CreateMode::Ttl(ttl_ms),
        None if znode.kind() == OwnerKind::Container => CreateMode::Container,
        None => CreateMode::Persistent,
    }
}

struct Writer<'a> {
    archived: &'a View,
    client: &'a Client,
}

impl Writer<'_> {
    /// How many of the next changes go into one request. Only creations share one.
    fn batch_len(&self, changes: &[Change<'_>]) -> usize {
        let mut bytes = 0;
        let fits = |&&Change { znode, action }: &&Change<'_>| {
            let acl = self.archived.acl(znode.acl_id()).list.as_bytes();
            bytes += znode.path().len() + znode.data().map_or(0, <[u8]>::len) + acl.len();
            action == Action::Create && bytes <= BATCH_BYTES_MAX
        };
        changes.iter().take(BATCH_OPS_MAX).take_while(fits).count().max(1)
    }

    fn create_all(&self, batch: &[Change<'_>]) -> bool {
        let ops = batch.iter().map(|&Change { znode, .. }| {
            Op::create_nullable(znode.path(), znode.data(), mode_of(znode), &self.archived.acl(znode.acl_id()).list)
        });
        self.client.multi(&ops.collect::<Vec<_>>()).is_ok()
    }

    fn make(&self, change: &Change<'_>) -> Result<(), Error> {
        let mut tries = 1;
        loop {
            match self.try_once(change, tries) {
                Err(error) if error.code() == Some(ErrorCode::CONNECTION_LOSS) && tries < TRIES_MAX => tries += 1,
                // The answer to an earlier try may be lost, or another client may have written the same.
                Err(error) if matches!(error.code(), Some(ErrorCode::NODE_EXISTS | ErrorCode::BAD_VERSION)) => {
                    return if self.is_made(change) == Ok(true) { Ok(()) } else { Err(error) };
                }
                result => return result,
            }
        }
    }

    fn try_once(&self, &Change { znode, action }: &Change<'_>, tries: usize) -> Result<(), Error> {
        let (path, acl) = (znode.path(), &self.archived.acl(znode.acl_id()).list);
        match action {
            // A server closes the connection if a request is too long. Data that fits into a `setData` may not fit
            // beside an ACL.
            Action::Create if tries > 2 && znode.data().is_some_and(|data| data.len() > BATCH_BYTES_MAX) => {
                self.client.create_nullable(path, None, mode_of(znode), acl)?;
                self.client.set(path, znode.data().unwrap_or_default(), Some(0)).map(drop)
            }
            Action::Create => self.client.create_nullable(path, znode.data(), mode_of(znode), acl).map(drop),
            Action::SetData { version } => {
                self.client.set(path, znode.data().unwrap_or_default(), Some(version)).map(drop)
            }
            Action::SetAcl { version } => self.client.set_acl(path, acl, Some(version)).map(drop),
            Action::RaiseSequence { to } => self.raise_sequence(path, to),
        }
    }

    fn is_made(&self, &Change { znode, action }: &Change<'_>) -> Result<bool, Error> {
        let acl = &self.archived.acl(znode.acl_id()).list;
        Ok(match action {
            Action::Create | Action::SetData { .. } => {
                self.client.get(znode.path())?.0 == znode.data().unwrap_or_default()
            }
            Action::SetAcl { .. } => self.client.get_acl(znode.path())?.0.into_iter().eq(acl.iter()),
            Action::RaiseSequence { .. } => false,
        })
    }

    /// No request sets the number. Only the creation of a child raises it.
    fn raise_sequence(&self, path: &str, to: i32) -> Result<(), Error> {
        let child = format!("{}/{COUNTING_CHILD}", path.trim_end_matches('/'));
        let mut left =
            self.client.exists(path)?.map_or(0, |stat| to.saturating_sub(next_sequence(&stat)).max(0) as usize);
        let (mut line, steps_max) = (ProgressLine::new(), (BATCH_BYTES_MAX / 2 / child.len()).clamp(1, BATCH_OPS_MAX));
        while left > 0 {
            let steps = left.min(steps_max);
            let ops: Vec<_> = (0..steps).flat_map(|_| [Op::create(&child, b""), Op::delete(&child, None)]).collect();
            self.client.multi(&ops)?;
            left -= steps;
            line.show(|| format!("raising the sequence number of {path}: {left} to go"));
        }
        Ok(())
    }
}
