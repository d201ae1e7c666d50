//! What the shell's commands share that send many requests.

use std::collections::VecDeque;
use std::thread;
use std::time::Instant;

use zoo_runtime::client::{AclList, Client, CreateMode, Error, ErrorCode, Stat};

use super::failure::Failure;
use crate::command::progress::ProgressLine;

/// The number of requests in flight. Each needs a thread, because the client blocks.
const THREADS_MAX: usize = 16;

/// The number of znodes that are read before they are visited.
const BATCH_LEN: usize = 1024;

pub(super) fn is_lost(error: &Error) -> bool {
    error.code() == Some(ErrorCode::CONNECTION_LOSS)
}

/// Repeats a request while its connection is lost, for up to the session timeout. Each try waits for a connection.
pub(super) fn patiently<T>(client: &Client, mut request: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
    let mut first_loss = None;
    loop {
        match request() {
            Err(error)
                if is_lost(&error)
                    && first_loss.get_or_insert_with(Instant::now).elapsed() < client.session_timeout() => {}
            result => return result,
        }
    }
}

/// Maps the items, and keeps their order. Each thread stops at its first error.
pub(super) fn in_parallel<T: Sync, U: Send, E: Send>(
    items: &[T],
    map: impl Fn(&T) -> Result<U, E> + Sync,
) -> Result<Vec<U>, E> {
    thread::scope(|scope| {
        let parts = items.chunks(items.len().div_ceil(THREADS_MAX).max(1));
        let threads: Vec<_> = parts.map(|part| scope.spawn(|| part.iter().map(&map).collect())).collect();
        let parts = threads.into_iter().map(|thread| thread.join().expect("the thread does not panic"));
        Ok(parts.collect::<Result<Vec<Vec<U>>, E>>()?.into_iter().flatten().collect())
    })
}

/// Like [`in_parallel`], for many znodes. It shows the progress.
pub(super) fn each<T: Sync, U: Send>(
    what: &str,
    items: &[T],
    map: impl Fn(&T) -> Result<U, Error> + Sync,
) -> Result<Vec<U>, Error> {
    let (mut line, mut all) = (ProgressLine::new(), Vec::new());
    for batch in items.chunks(BATCH_LEN) {
        line.show(|| format!("{what}: {} of {} znodes", all.len(), items.len()));
        all.extend(in_parallel(batch, &map)?);
    }
    Ok(all)
}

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
        let results = in_parallel(&paths, |path| match patiently(client, || read(path)) {
            Err(error) if is_lost(&error) => Err(error),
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

/// Creates the missing ancestors of `path`. They have no data, and are open to everyone.
pub(super) fn create_parents(client: &Client, path: &str, mode: CreateMode) -> Result<(), Error> {
    for (end, _) in path.match_indices('/').skip(1) {
        // The server checks the right to create a znode even if it exists.
        match client.exists(&path[..end]) {
            Ok(None) => client.create_if_absent_with(&path[..end], None, mode, &AclList::OPEN)?,
            Err(error) if error.code() != Some(ErrorCode::NO_AUTH) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Visits `root` and its descendants. The traversal visits all children of a znode in sorted order, and only then
/// descends into each child. It skips znodes that are deleted in the meantime.
pub(super) fn depth_first(
    client: &Client,
    root: &str,
    watch: bool,
    visit: &mut dyn FnMut(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    get_data(client, root, watch)?;
    visit(root)?;
    // Znodes whose children still have to be listed, with the next one on top.
    let mut stack = vec![root.to_owned()];
    while let Some(path) = stack.pop() {
        let mut children = match list_children(client, &path, watch) {
            Ok((children, _)) => children,
            Err(error) if error.code() == Some(ErrorCode::NO_NODE) => continue,
            Err(error) => return Err(error.into()),
        };
        children.sort();
        let children: Vec<String> = children.iter().map(|child| join(&path, child)).collect();
        children.iter().try_for_each(|child| visit(child))?;
        stack.extend(children.into_iter().rev());
    }
    Ok(())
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
