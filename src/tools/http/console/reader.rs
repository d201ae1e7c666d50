//! Reads the tree with the rights of the console's user.
//!
//! A worker thread reads an immutable version of the tree, so even a znode with millions of children costs the shards
//! nothing. The permissions are those of `getData`, `getChildren` and `getACL` in `pipeline::read`.

use std::iter;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use zoo_core::pipeline::{acl, auth};
use zoo_core::tree::{Cursor, View, Znode};
use zoo_core::wire::acl::{Id, Perms};
use zoo_core::wire::error_code::ErrorCode;
use zoo_runtime::monitor::Inspection;
use zoo_runtime::monitor::listings::Reservation;
use zoo_runtime::os::clock;
use zoo_runtime::server::inspector::Unavailable;

use super::clients::TREE_ONLY;
use crate::http::context::Context;
use crate::http::failure::Failure;

/// How long a scan may take. It holds its version of the tree, and the page waits for at most 20 s.
const SCAN_TIME_MAX: Duration = Duration::from_secs(12);

/// After a scan, the next one waits twice as long as it took, but at most this long.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A walk looks up this many children at a time, and a scan reads the clock once for this many znodes.
const BATCH_LEN: usize = 256;

/// A view of the tree that is limited to what one user may read.
pub(super) struct Reader<'a> {
    pub(super) view: &'a View,
    pub(super) identities: &'a [Id<'static>],
    pub(super) options: &'a auth::Options,
}

/// What a walk still has to do.
enum Step<'a> {
    Enter(&'a Znode),
    List(&'a Znode, Option<Cursor>),
    Leave(&'a Znode),
}

impl<'a> Reader<'a> {
    pub(super) fn allows(&self, znode: &Znode, wanted: Perms) -> bool {
        acl::check(self.view.acl(znode.acl_id()), wanted, self.identities, self.options).is_ok()
    }

    /// The znode, if the user has one of the `wanted` permissions on it.
    pub(super) fn find(&self, path: &str, wanted: Perms) -> Result<&'a Znode, ErrorCode> {
        let znode = self.view.znode(path).ok_or(ErrorCode::NO_NODE)?;
        if self.allows(znode, wanted) { Ok(znode) } else { Err(ErrorCode::NO_AUTH) }
    }

    /// The znodes that the user can reach from `top` by listing children. Children come before their parent.
    pub(super) fn subtree(&self, top: &'a Znode) -> impl Iterator<Item = &'a Znode> {
        let mut steps = vec![Step::Enter(top)];
        iter::from_fn(move || {
            loop {
                match steps.pop()? {
                    Step::Enter(znode) if znode.num_children() > 0 && self.allows(znode, Perms::READ) => {
                        steps.extend([Step::Leave(znode), Step::List(znode, None)]);
                    }
                    Step::Enter(znode) | Step::Leave(znode) => return Some(znode),
                    Step::List(parent, from) => {
                        let start = steps.len();
                        let rest = self.view.visit_child_znodes(parent, from.as_ref(), |child| {
                            steps.push(Step::Enter(child));
                            steps.len() - start < BATCH_LEN
                        });
                        if rest.is_some() {
                            steps.insert(start, Step::List(parent, rest));
                        }
                    }
                }
            }
        })
    }

    /// Like [`Self::subtree`], but ends after [`SCAN_TIME_MAX`]. So it is complete only if `top` has come.
    pub(super) fn subtree_in_time(&self, top: &'a Znode) -> impl Iterator<Item = &'a Znode> {
        let begun = clock::now();
        let is_in_time =
            move |index: usize| !index.is_multiple_of(BATCH_LEN) || clock::now().since(begun) < SCAN_TIME_MAX;
        self.subtree(top).enumerate().map_while(move |(index, znode)| is_in_time(index).then_some(znode))
    }
}

/// Runs `work` on the current tree. Other reads wait meanwhile.
pub(super) async fn read<T: Send + 'static>(
    context: &Context,
    identities: Vec<Id<'static>>,
    work: impl FnOnce(&Reader<'_>, &mut Reservation) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let options = context.options.clients.auth.clone();
    context.inspect(TREE_ONLY, move |inspection| run(inspection, &identities, &options, work)).await?
}

/// Like [`read`], for work that visits a whole subtree. Only other scans wait for it.
pub(super) async fn scan<T: Send + 'static>(
    context: &Context,
    identities: Vec<Id<'static>>,
    work: impl FnOnce(&Reader<'_>, &mut Reservation) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let (turn, runtime) = (context.console.scans.clone().lock_owned().await, Handle::current());
    let (inspection, options) = (context.inspect(TREE_ONLY, |it| it).await?, context.options.clients.auth.clone());
    // The worker holds the turn, so a client cannot start more scans by disconnecting.
    let worker = spawn_blocking(move || {
        let begun = clock::now();
        let result = run(inspection, &identities, &options, work);
        let pause = (clock::now().since(begun) * 2).min(PAUSE_MAX);
        runtime.spawn(async move { (sleep(pause).await, drop(turn)) });
        result
    });
    worker.await.map_err(|_| Unavailable::Failed)?
}

fn run<T>(
    mut inspection: Inspection,
    identities: &[Id<'static>],
    options: &auth::Options,
    work: impl FnOnce(&Reader<'_>, &mut Reservation) -> Result<T, Failure>,
) -> Result<T, Failure> {
    if !inspection.has_current_acls {
        return Err(Failure::not_serving());
    }
    work(&Reader { view: &inspection.version, identities, options }, &mut inspection.reservation)
}
