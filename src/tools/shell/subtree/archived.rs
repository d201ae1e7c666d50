//! Reads a subtree from an archive, as it was at one moment.

use zoo_core::storage::archive::Target;
use zoo_core::tree::View;
use zoo_core::wire::path;

use super::below;
use super::file::{Subtree, Znode};
use crate::common::past;
use crate::common::units::parse_zxid;
use crate::shell::context::Context;
use crate::shell::failure::Failure;
use crate::shell::walk::is_system;
use crate::store::Location;

const USAGE: &str = "Write archive:STORE@WHEN/PATH. WHEN is a time such as 10m or 2026-12-18T20:00:00Z, a zxid such as \
                     0x1f, or newest.";

/// Reads `STORE@WHEN/PATH`.
pub(super) fn read(context: &Context<'_>, side: &str, timeline: Option<u32>) -> Result<Subtree, Failure> {
    let (store, target, top) = split(side).ok_or(USAGE)?;
    let store: Location = store.parse()?;
    if matches!(&store, Location::Folder(file) if file.is_file()) {
        return Err(format!("{store} is no archive; `zoo-server backup create` makes one from a server's files").into());
    }
    path::validate(top).map_err(|error| format!("{top}: {error}"))?;
    let loaded = past::load(&*store.open(), timeline, target, past::tree_options());
    let loaded = loaded.map_err(|error| format!("{store}: {error}; {}", error.advice()))?;
    context.screen.notice(past::describe(&loaded, target));
    let view = loaded.tree.view();
    match view.znode(top) {
        Some(znode) if znode.is_ephemeral() => Err(format!("{top} is ephemeral at {}", view.zxid()).into()),
        Some(_) => Ok(subtree(view, top)),
        None => Err(format!("{top} does not exist at {}", view.zxid()).into()),
    }
}

/// Both a store and a path may have an `@`. The first one before a target counts.
fn split(side: &str) -> Option<(&str, Target, &str)> {
    side.match_indices('@').find_map(|(at, _)| {
        let (when, top) = side[at + 1..].split_at(side[at + 1..].find('/')?);
        let target = match when {
            "newest" => Target::Newest,
            _ if when.starts_with("0x") => Target::Zxid(parse_zxid(when).ok()?),
            _ => Target::Time(past::parse_time(when).ok()?),
        };
        Some((&side[..at], target, top))
    })
}

fn subtree(view: &View, top: &str) -> Subtree {
    let mut subtree = Subtree::new();
    let mut stack = vec![top];
    while let Some(path) = stack.pop() {
        let znode = view.znode(path).expect("the tree has each znode's children");
        if path == top || !znode.is_ephemeral() && !is_system(path, &znode.stat()) {
            let data = znode.data().map(<[u8]>::to_vec);
            let acl = Some(view.acl(znode.acl_id()).list.clone());
            subtree.insert(below(top, path).to_owned(), Znode { data, acl, counter: 0 });
            stack.extend(znode.child_paths());
        }
    }
    subtree
}

#[cfg(test)]
mod tests {
    use zoo_core::ids::Zxid;
    use zoo_core::time::WallTime;

    use super::*;

    #[test]
    fn a_side_has_a_store_a_target_and_a_path() {
        assert_eq!(split("s3://b/zk@newest/"), Some(("s3://b/zk", Target::Newest, "/")));
        assert_eq!(split("/me@home/zk@0x1f/a@10m/b"), Some(("/me@home/zk", Target::Zxid(Zxid(31)), "/a@10m/b")));
        assert_eq!(split("zk@1970-01-01T01:00:01+01:00/a"), Some(("zk", Target::Time(WallTime(1000)), "/a")));
        for side in ["zk/a", "zk@newest", "zk@31/a", "zk@2026-12-18T20:00:00/a"] {
            assert_eq!(split(side), None, "{side}");
        }
    }
}
