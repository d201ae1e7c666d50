//! The rules for znode paths (Apache's `PathUtils.validatePath`), for both server and client.

use thiserror::Error;

/// Why a path is invalid. The messages match Apache's, because scripts rely on them.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{0}")]
pub struct InvalidPath(String);

/// Whether `path` is well formed: it has a leading slash, no trailing slash, no empty, `.` or `..` component, and no
/// unprintable character.
#[inline]
pub fn is_valid(path: &str) -> bool {
    let bytes = path.as_bytes();
    if bytes == b"/" {
        return true;
    }
    bytes.first() == Some(&b'/')
        && (is_plain(bytes)
            || path.chars().all(is_allowed)
                && bytes.iter().enumerate().all(|(at, byte)| *byte != b'/' || begins_name(&bytes[at + 1..])))
}

/// A quick proof that a path with a leading slash is valid: it is printable ASCII, and no name is empty or begins with a dot.
/// Every write needs it. A loop over a fixed length has no branch, so the compiler checks all its bytes at once.
#[inline]
fn is_plain(bytes: &[u8]) -> bool {
    let mut all = [true; 16];
    let mut check = |block: &[u8; 17]| {
        for (at, all) in all.iter_mut().enumerate() {
            let next = block[at + 1];
            *all &= (next.cast_signed() >= b' '.cast_signed())
                & (next != 0x7f)
                & !((block[at] == b'/') & (next | 1 == b'/'));
        }
    };
    let Some(last) = bytes.last_chunk().filter(|last: &&[u8; 17]| last[16] != b'/') else { return false };
    check(last);
    let mut rest = bytes;
    while let Some(block) = rest.first_chunk() {
        check(block);
        rest = &rest[16..];
    }
    all == [true; 16]
}

/// Like [`str::is_ascii`], which checks the end of a path byte by byte.
#[inline]
pub(crate) fn is_ascii(path: &str) -> bool {
    const HIGH_BITS: u128 = u128::MAX / 0xff * 0x80;
    let Some(last) = path.as_bytes().last_chunk() else { return path.is_ascii() };
    let blocks = path.as_bytes().as_chunks().0.iter();
    blocks.fold(u128::from_be_bytes(*last), |all, block| all | u128::from_be_bytes(*block)) & HIGH_BITS == 0
}

/// The position of the last slash. Most names are so short that a call of `memrchr` would cost more than the search.
#[inline]
pub(crate) fn last_slash(path: &str) -> Option<usize> {
    const SLASHES: u128 = u128::MAX / 0xff * b'/' as u128;
    const LOW_BITS: u128 = u128::MAX / 0xff * 0x7f;
    let bytes = path.as_bytes();
    let Some((front, last)) = bytes.split_last_chunk() else { return bytes.iter().rposition(|byte| *byte == b'/') };
    // Each slash becomes a zero byte, and then the only kind of byte whose highest bit is set.
    let zeroed = u128::from_be_bytes(*last) ^ SLASHES;
    let marked = !(((zeroed & LOW_BITS) + LOW_BITS) | zeroed | LOW_BITS);
    if marked == 0 {
        memchr::memrchr(b'/', front)
    } else {
        Some(bytes.len() - 1 - marked.trailing_zeros() as usize / 8)
    }
}

/// Whether the bytes after a slash start with a valid name. The empty name, `.` and `..` are invalid.
const fn begins_name(rest: &[u8]) -> bool {
    !matches!(rest, [] | [b'/', ..] | [b'.'] | [b'.', b'/', ..] | [b'.', b'.'] | [b'.', b'.', b'/', ..])
}

/// Whether Apache accepts `c` in a path. Apache checks UTF-16 units and rejects surrogates, so it rejects every
/// character outside the Basic Multilingual Plane.
const fn is_allowed(c: char) -> bool {
    matches!(c, '\u{20}'..='\u{7e}' | '\u{a0}'..='\u{d7ff}' | '\u{f900}'..='\u{ffef}')
}

/// Like [`is_valid`], but explains the first problem.
pub fn validate(path: &str) -> Result<(), InvalidPath> {
    let message = if is_valid(path) {
        return Ok(());
    } else if path.is_empty() {
        "Path length must be > 0".to_owned()
    } else if !path.starts_with('/') {
        "Path must start with / character".to_owned()
    } else if let Some((reason, at)) = first_bad_name(path).filter(|_| !path.ends_with('/')) {
        format!("Invalid path string \"{path}\" caused by {reason} @{at}")
    } else {
        "Path must not end with / character".to_owned()
    };
    Err(InvalidPath(message))
}

/// Returns the first problem in an absolute path, and its position. Apache reports the position in UTF-16 units.
/// Counting characters gives the same number, because every allowed character is one such unit.
fn first_bad_name(path: &str) -> Option<(&'static str, usize)> {
    let mut at = 1;
    for name in path[1..].split('/') {
        if let Some((offset, c)) = name.chars().enumerate().find(|(_, c)| !is_allowed(*c)) {
            return Some((if c == '\0' { "null character not allowed" } else { "invalid character" }, at + offset));
        }
        match name {
            "" => return Some(("empty node name specified", at)),
            "." | ".." => return Some(("relative paths not allowed", at + name.len() - 1)),
            _ => at += name.chars().count() + 1,
        }
    }
    None
}

/// The longest path, in bytes, that [`abridged`] leaves whole.
pub const ABRIDGED_BYTES_MAX: usize = 256;

/// A client's path as a report may show it. A long path becomes its nearest short ancestor, followed by `/*`. An invalid one
/// becomes empty. The prefix of a sequential znode may end with a slash.
pub fn abridged(path: &str) -> std::borrow::Cow<'_, str> {
    if path.len() <= ABRIDGED_BYTES_MAX && is_valid(path) {
        return path.into();
    }
    let ancestor = path[..path.floor_char_boundary(ABRIDGED_BYTES_MAX)].rsplit_once('/').map(|(ancestor, _)| ancestor);
    ancestor.map(|ancestor| format!("{ancestor}/*")).filter(|path| is_valid(path)).unwrap_or_default().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_slash_is_found_at_every_place_and_beside_similar_bytes() {
        for (before, after) in (0..40).flat_map(|before| (0..40).map(move |after| (before, after))) {
            for (filler, middle) in [("a", "/"), (".", "/"), ("0", "//"), ("¯", "/"), ("\0", "/"), ("a", "")] {
                let path = format!("{}{middle}{}", filler.repeat(before), filler.repeat(after));
                assert_eq!(last_slash(&path), path.rfind('/'), "{path:?}");
            }
        }
    }

    #[test]
    fn a_flaw_is_found_at_every_place_of_a_long_path() {
        for (before, after) in (0..40).flat_map(|before| (0..40).map(move |after| (before, after))) {
            for middle in ["a", "/", "//", "/.", "/./", "/..", "\0", "\u{7f}", "\u{80}", "ü"] {
                let path = format!("/{}{middle}{}", "a".repeat(before), "a".repeat(after));
                assert_eq!(is_valid(&path), first_bad_name(&path).is_none(), "{path:?}");
                assert_eq!(is_ascii(&path), path.is_ascii(), "{path:?}");
            }
        }
    }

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
    fn good_paths_pass() {
        for path in ["/", "/a", "/a/b.c", "/..a/b..", "/...", "/\u{e4}/\u{4e2d}"] {
            assert_eq!(validate(path), Ok(()), "{path}");
        }
    }

    #[test]
    fn invalid_path_errors_give_the_reason_and_position() {
        let cases = [
            ("", "Path length must be > 0"),
            ("a", "Path must start with / character"),
            ("/a/", "Path must not end with / character"),
            ("/a//b", "Invalid path string \"/a//b\" caused by empty node name specified @3"),
            ("/a/../b", "Invalid path string \"/a/../b\" caused by relative paths not allowed @4"),
            ("/./b", "Invalid path string \"/./b\" caused by relative paths not allowed @1"),
            ("/a\u{1}", "Invalid path string \"/a\u{1}\" caused by invalid character @2"),
            ("/\u{0}", "Invalid path string \"/\u{0}\" caused by null character not allowed @1"),
            ("/a/\u{1f600}", "Invalid path string \"/a/\u{1f600}\" caused by invalid character @3"),
        ];
        for (path, message) in cases {
            assert_eq!(validate(path), Err(InvalidPath(message.to_owned())));
        }
    }
}
