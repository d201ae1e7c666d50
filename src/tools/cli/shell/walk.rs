//! Visits all znodes of a subtree, for the shell's recursive commands.

use zoo_runtime::client::{Client, Error, ErrorCode, Stat};

use super::failure::Failure;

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
