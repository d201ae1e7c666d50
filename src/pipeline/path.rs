//! Path validation (Apache's `PathUtils.validatePath`) and the parent lookups that precede it.

/// The znode that holds the configuration.
pub const CONFIG_PATH: &str = "/zookeeper/config";

/// System znodes, which cannot be deleted (`DataTree.isSpecialPath`).
const SPECIAL: [&str; 4] = ["/", "/zookeeper", "/zookeeper/quota", CONFIG_PATH];

/// Whether `path` is well formed: it has a leading slash, no trailing slash, no empty, `.` or `..` component, and no
/// unprintable character.
pub fn is_valid(path: &str) -> bool {
    let bytes = path.as_bytes();
    if bytes == b"/" {
        return true;
    }
    // Fast path: every write runs this and nearly all paths are ASCII, so check many bytes at once.
    let is_plain = bytes.iter().fold(true, |all, byte| all & matches!(byte, b' '..=b'~'));
    bytes.first() == Some(&b'/')
        && (is_plain || path.chars().all(is_allowed))
        && bytes.iter().enumerate().all(|(at, byte)| *byte != b'/' || begins_name(&bytes[at + 1..]))
}

/// Whether the bytes after a slash start with a valid name: not empty, `.` or `..`.
const fn begins_name(rest: &[u8]) -> bool {
    !matches!(rest, [] | [b'/', ..] | [b'.'] | [b'.', b'/', ..] | [b'.', b'.'] | [b'.', b'.', b'/', ..])
}

/// The characters that Apache accepts. It checks UTF-16 units and rejects surrogates, which excludes everything outside
/// the Basic Multilingual Plane.
const fn is_allowed(c: char) -> bool {
    matches!(c, '\u{20}'..='\u{7e}' | '\u{a0}'..='\u{d7ff}' | '\u{f900}'..='\u{ffef}')
}

/// The parent path for a create, before full validation (`validatePathForCreate`). `None` means BAD_ARGUMENTS.
pub(super) fn parent_for_create(path: &str) -> Option<&str> {
    match path.rfind('/') {
        Some(_) if path.contains('\0') => None,
        Some(0) => Some("/"),
        Some(slash) => Some(&path[..slash]),
        None => None,
    }
}

/// The parent path for a delete (`getParentPathAndValidate`). `None` means BAD_ARGUMENTS, also for system znodes.
pub(super) fn parent_for_delete(path: &str) -> Option<&str> {
    if SPECIAL.contains(&path) { None } else { parent_for_create(path) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_utils_validate_path() {
        for path in
            ["/", "/a", "/a/b", "/a b", "/.a", "/a.", "/...", "/a..b", "/a./b", "/\u{a0}", "/ü/ß", "/中", "/\u{ffef}"]
        {
            assert!(is_valid(path), "{path:?}");
        }
        let bad = [
            "",
            "a",
            "a/b",
            "//",
            "/a/",
            "/a//b",
            "/.",
            "/..",
            "/./a",
            "/a/.",
            "/a/..",
            "/a/../b",
            "/a\0",
            "/\u{1}",
            "/\u{1f}",
            "/\u{7f}",
            "/\u{9f}",
            "/\u{e000}",
            "/\u{f8ff}",
            "/\u{fff0}",
            "/\u{fffd}",
            "/\u{1F600}",
        ];
        for path in bad {
            assert!(!is_valid(path), "{path:?}");
        }
    }

    #[test]
    fn paths_are_valid_if_each_name_is() {
        const LETTERS: [&str; 6] = ["/", ".", "a", "~", "\u{7f}", "é"];
        let mut valid = 0;
        for number in 0..6_usize.pow(6) {
            let path: String = (0..6).map(|at| LETTERS[number / 6_usize.pow(at) % 6]).collect();
            let is_name = |name: &str| !["", ".", ".."].contains(&name) && name.chars().all(is_allowed);
            let expected = path.strip_prefix('/').is_some_and(|names| names.split('/').all(is_name));
            assert_eq!(is_valid(&path), expected, "{path:?}");
            valid += usize::from(expected);
        }
        assert!(valid > 1000, "{valid}");
    }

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
