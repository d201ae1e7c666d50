//! What the table of paths and its filter must agree on, so that both find a path and its ancestors.

/// Long paths are hashed in blocks of this many bytes. A path starts with the same blocks as its ancestors, so hashing
/// an ancestor can reuse the work for those blocks.
pub(super) const BLOCK: usize = 256;

/// The upper 32 bits of a hash, which are better mixed than the lower ones.
pub(super) const fn upper_half(hash: u64) -> u32 {
    (hash >> 32) as u32
}

/// The parent path. `None` for the root.
#[inline]
pub(super) fn parent(path: &str) -> Option<&str> {
    // Scan bytes directly: most paths are short, and `rfind` has setup costs that only pay off for long ones.
    match path.bytes().rposition(|byte| byte == b'/')? {
        0 if path.len() > 1 => Some("/"),
        0 => None,
        slash => Some(&path[..slash]),
    }
}
