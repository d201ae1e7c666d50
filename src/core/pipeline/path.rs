//! Finds the parent path for a create or delete. As in Apache, this step comes before full [path
//! validation](crate::wire::path).

use memchr::memchr;

use crate::wire::path::last_slash;

/// The znode that holds the configuration.
pub const CONFIG_PATH: &str = "/zookeeper/config";

/// System znodes, which cannot be deleted (`DataTree.isSpecialPath`).
const SPECIAL: [&str; 4] = ["/", "/zookeeper", "/zookeeper/quota", CONFIG_PATH];

/// Returns the parent of the znode to create (Apache's `validatePathForCreate`). This function checks only that `path`
/// contains a slash and no NUL. The full validation comes later. If the check fails, the result is `None`, and the
/// request must fail with BAD_ARGUMENTS.
pub(super) fn parent_for_create(path: &str) -> Option<&str> {
    match last_slash(path) {
        Some(_) if memchr(0, path.as_bytes()).is_some() => None,
        Some(0) => Some("/"),
        Some(slash) => Some(&path[..slash]),
        None => None,
    }
}

/// Returns the parent of the znode to delete (Apache's `getParentPathAndValidate`). Returns `None` if the path has no
/// slash, contains a NUL or names a system znode. The request must then fail with BAD_ARGUMENTS.
pub fn parent_for_delete(path: &str) -> Option<&str> {
    if SPECIAL.contains(&path) { None } else { parent_for_create(path) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parents_are_found_before_paths_are_checked() {
        assert_eq!(parent_for_create("/a"), Some("/"));
        assert_eq!(parent_for_create("/a/b"), Some("/a"));
        assert_eq!(parent_for_create("/a/"), Some("/a"), "a sequential child without a name of its own");
        assert_eq!(parent_for_create("/"), Some("/"));
        assert_eq!(parent_for_create("a"), None);
        assert_eq!(parent_for_create("/a\0/b"), None);
        assert_eq!(parent_for_delete("/a/b"), Some("/a"));
        for path in SPECIAL {
            assert_eq!(parent_for_delete(path), None, "{path}");
        }
    }
}
