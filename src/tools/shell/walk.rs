//! What the shell's commands share that send many requests.

use std::collections::VecDeque;

use zoo_runtime::client::{Client, Error, ErrorCode, Stat};

use super::context::Context;
use super::failure::Failure;
use crate::common::parallel::{BATCH_LEN, in_parallel};
use crate::common::progress::ProgressLine;

/// Visits `top` and its descendants level by level, and shows the progress. `read` returns what `visit` needs, and the
/// children to go on with. Znodes that are deleted in the meantime are skipped.
pub(super) fn breadth_first<T: Send>(
    client: &Client,
    top: &str,
    read: impl Fn(&str) -> Result<(T, Vec<String>), Error> + Sync,
    mut visit: impl FnMut(&str, Result<T, Error>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    client.sync(top)?;
    let (mut open, mut line, mut count) = (VecDeque::from([top.to_owned()]), ProgressLine::new(), 0);
    while !open.is_empty() {
        let paths: Vec<_> = open.drain(..open.len().min(BATCH_LEN)).collect();
        let results = in_parallel(&paths, |path| match client.retry(|| read(path)) {
            Err(error) if error.is_connection_loss() => Err(error),
            result => Ok(result),
        });
        for (path, result) in paths.iter().zip(results?) {
            match result {
                Err(error) if error.code() == Some(ErrorCode::NO_NODE) && path != top => {}
                Err(error) => visit(path, Err(error))?,
                Ok((value, mut children)) => {
                    children.sort_unstable();
                    open.extend(children.iter().map(|child| join(path, child)));
                    visit(path, Ok(value))?;
                }
            }
        }
        count += paths.len();
        line.show(|| format!("reading: {count} znodes, and at least {} to go", open.len()));
    }
    Ok(())
}

/// Like [`breadth_first`], but reports each unreadable znode and goes on. Returns the exit code.
pub(super) fn visit_readable<T: Send>(
    context: &Context<'_>,
    top: &str,
    read: impl Fn(&str) -> Result<(T, Vec<String>), Error> + Sync,
    mut visit: impl FnMut(&str, T),
) -> Result<u8, Failure> {
    let mut code = 0;
    breadth_first(context.client, top, read, |path, result| {
        match result {
            Err(error) if error.code() == Some(ErrorCode::NO_AUTH) => {
                context.screen.print_error(Failure::from(error).message);
                code = 1;
            }
            result => visit(path, result?),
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
    let (read, mut all) = (|path: &str| client.children_and_stat(path).map(|(names, stat)| (stat, names)), Vec::new());
    breadth_first(client, top, read, |path, stat| {
        let stat = match stat {
            Err(error) if matches!(error.code(), Some(ErrorCode::NO_AUTH | ErrorCode::SYSTEM_ERROR)) => None,
            stat => Some(stat?),
        };
        all.push(Listed { path: path.to_owned(), stat });
        Ok(())
    })?;
    Ok(all)
}

/// The number of names in a path.
pub(super) fn depth(path: &str) -> usize {
    path.trim_end_matches('/').matches('/').count()
}

/// Visits `root` and its descendants. The traversal visits all children of a znode in sorted order, and only then
/// descends into each child. It skips znodes that are deleted in the meantime. If some cannot be listed, it visits the
/// others, and then fails with their names.
pub(super) fn depth_first(
    client: &Client,
    root: &str,
    watch: bool,
    visit: &mut dyn FnMut(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    get_data(client, root, watch)?;
    visit(root)?;
    // Znodes whose children still have to be listed, with the next one on top.
    let (mut stack, mut unreadable) = (vec![root.to_owned()], Vec::new());
    while let Some(path) = stack.pop() {
        let mut children = match list_children(client, &path, watch) {
            Ok((children, _)) => children,
            Err(error) if error.code() == Some(ErrorCode::NO_NODE) => continue,
            Err(error) if error.code() == Some(ErrorCode::NO_AUTH) => {
                unreadable.push(Failure::from(error).message);
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        children.sort();
        let children: Vec<String> = children.iter().map(|child| join(&path, child)).collect();
        children.iter().try_for_each(|child| visit(child))?;
        stack.extend(children.into_iter().rev());
    }
    if unreadable.is_empty() {
        Ok(())
    } else {
        Err(Failure { code: Some(ErrorCode::NO_AUTH), ..unreadable.join("\n").into() })
    }
}

/// The path of a child.
pub(super) fn join(parent: &str, child: &str) -> String {
    if parent == "/" { format!("/{child}") } else { format!("{parent}/{child}") }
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
