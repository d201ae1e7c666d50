//! What the shell's commands share that send many requests.

use std::iter;

use zoo_core::ids::Zxid;
use zoo_runtime::client::walk::{Order, Plan, Visit, Walk};
use zoo_runtime::client::{Client, Error, Stat};

use super::context::Context;
use super::failure::Failure;
use crate::common::progress::ProgressLine;

/// A walk that goes on after a lost connection. The caller must stop at an error.
pub(super) fn visits<'a>(
    client: &'a Client,
    top: &'a str,
    plan: Plan<'a>,
) -> impl Iterator<Item = Result<Visit, Error>> {
    let mut walk = Walk::new(client, top, plan);
    iter::from_fn(move || client.retry(|| walk.visit()).transpose())
}

/// Like [`visits`], but sees all earlier writes, and shows the progress.
pub(super) fn visit_all(
    client: &Client,
    top: &str,
    plan: Plan<'_>,
    mut visit: impl FnMut(Visit) -> Result<(), Failure>,
) -> Result<(), Failure> {
    client.sync(top)?;
    let mut line = ProgressLine::new();
    for (count, found) in visits(client, top, plan).enumerate() {
        visit(found?)?;
        line.show(|| format!("reading: {count} znodes"));
    }
    Ok(())
}

/// Like [`visit_all`], but reports each unreadable znode and goes on. Returns the exit code.
pub(super) fn visit_readable(
    context: &Context<'_>,
    top: &str,
    plan: Plan<'_>,
    mut visit: impl FnMut(&Visit, &Stat),
) -> Result<u8, Failure> {
    let mut code = 0;
    visit_all(context.client, top, plan, |found| {
        match found.stat() {
            Ok(stat) => visit(&found, &stat),
            Err(error) => {
                context.screen.print_error(Failure::from(error).message);
                code = 1;
            }
        }
        Ok(())
    })?;
    Ok(code)
}

/// A znode in a [`list`].
pub(super) struct Listed {
    pub(super) path: String,
    /// `None` if its children cannot be listed.
    pub(super) stat: Option<Stat>,
}

impl Listed {
    /// Names the znode, and the descendants that the list lacks.
    pub(super) fn with_hidden(&self) -> String {
        if self.stat.is_some() { self.path.clone() } else { format!("{}, and all below it", self.path) }
    }
}

/// Lists a subtree level by level, as far as the ACLs and the server's limit for a list allow.
pub(super) fn list(client: &Client, top: &str) -> Result<Vec<Listed>, Failure> {
    let mut all = Vec::new();
    visit_all(client, top, Plan::new(Order::BreadthFirst), |visit| {
        all.push(Listed { stat: visit.stat().ok(), path: visit.path });
        Ok(())
    })?;
    Ok(all)
}

/// The number of names in a path.
pub(super) fn depth(path: &str) -> usize {
    path.trim_end_matches('/').matches('/').count()
}

/// Whether this is the servers' own `/zookeeper`. Below a chroot, that name is an ordinary one.
pub(super) fn is_system(path: &str, stat: &Stat) -> bool {
    path == "/zookeeper" && stat.czxid == Zxid::ZERO
}

/// Reads the data of a znode. With `watch`, also sets a watch, whose event the client's listener prints.
pub(super) fn get_data(client: &Client, path: &str, watch: bool) -> Result<(Option<Vec<u8>>, Stat), Error> {
    if watch {
        client.get_nullable_and_watch(path).map(|(data, stat, _)| (data, stat))
    } else {
        client.get_nullable(path)
    }
}

/// Lists the children of a znode. With `watch`, also sets a watch, whose event the client's listener prints.
pub(super) fn list_children(client: &Client, path: &str, watch: bool) -> Result<(Vec<String>, Stat), Error> {
    if watch {
        client.children_and_watch(path).map(|(children, stat, _)| (children, stat))
    } else {
        client.children_and_stat(path)
    }
}
