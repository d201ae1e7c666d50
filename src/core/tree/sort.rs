//! Sorts many paths with few cache misses.

use super::map::SharedStr;

/// Sorts paths by a short key, so that most comparisons need not read the paths themselves. A path's key is the eight
/// bytes that follow the common prefix of all paths. Most paths differ within these bytes. The keys are copied into the
/// array being sorted, and full paths are compared only when their keys are equal.
pub(super) fn sort_paths(paths: Vec<SharedStr>) -> Vec<SharedStr> {
    let Some(first) = paths.first().cloned() else { return paths };
    let alike = |path: &SharedStr| path.bytes().zip(first.bytes()).take_while(|(one, other)| one == other).count();
    let shared = paths.iter().map(alike).min().unwrap_or_default();
    let key = |path: &SharedStr| {
        let rest = &path.as_bytes()[shared..];
        let mut key = [0; 8];
        key.iter_mut().zip(rest).for_each(|(place, byte)| *place = *byte);
        u64::from_be_bytes(key)
    };
    let mut keyed: Vec<(u64, SharedStr)> = paths.into_iter().map(|path| (key(&path), path)).collect();
    keyed.sort_unstable();
    keyed.into_iter().map(|(_, path)| path).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_sort_in_string_order() {
        let texts =
            ["/a", "/a/b", "/a/b/c", "/a/b-1", "/a/b0000000012", "/a/b0000000002", "/a/b00000000020", "/a/bé", "/"];
        for count in 0..=texts.len() {
            let mut expected = texts[..count].to_vec();
            let sorted = sort_paths(expected.iter().map(|text| SharedStr::from(*text)).collect());
            expected.sort_unstable();
            assert_eq!(sorted.iter().map(|path| &**path).collect::<Vec<_>>(), expected);
        }
    }
}
