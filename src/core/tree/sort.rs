//! Sorts many paths with few cache misses.

use super::map::SharedStr;

/// The bytes of a text that one key has. Its last byte says how many of them exist.
const KEY_BYTES: usize = 7;

/// Sorting fewer items by their keys does not pay off.
const KEYED_MIN: usize = 16;

/// Sorts `items` by their `text`, which must be cheap to get.
///
/// Comparisons do not read the texts, but short keys in the array that is being sorted. A key has the first bytes after
/// the common prefix of all texts. Items with equal keys are then sorted in the same way.
pub fn sort_by_text<'t, T: Copy>(items: &mut [T], text: impl Fn(T) -> &'t str) {
    if items.len() < KEYED_MIN {
        return items.sort_unstable_by_key(|item| text(*item));
    }
    let mut keyed: Vec<(u64, T)> = items.iter().map(|item| (0, *item)).collect();
    // The ranges that remain to be sorted, and how many bytes their texts are known to share.
    let mut open = vec![(0..keyed.len(), 0)];
    while let Some((range, known)) = open.pop() {
        let (mut start, group) = (range.start, &mut keyed[range]);
        let rest = |item: T| &text(item).as_bytes()[known..];
        if group.len() < KEYED_MIN {
            group.sort_unstable_by_key(|(_, item)| rest(*item));
            continue;
        }
        let shared = group.iter().fold(rest(group[0].1), |shared, (_, item)| common_prefix(shared, rest(*item))).len();
        group.iter_mut().for_each(|(key, item)| *key = key_of(&rest(*item)[shared..]));
        group.sort_unstable_by_key(|(key, _)| *key);
        for equal in group.chunk_by(|one, other| one.0 == other.0) {
            if equal.len() > 1 && usize::from(equal[0].0 as u8) == KEY_BYTES {
                open.push((start..start + equal.len(), known + shared + KEY_BYTES));
            }
            start += equal.len();
        }
    }
    items.iter_mut().zip(keyed).for_each(|(place, (_, item))| *place = item);
}

fn common_prefix<'t>(one: &'t [u8], other: &[u8]) -> &'t [u8] {
    if other.starts_with(one) { one } else { &one[..one.iter().zip(other).take_while(|(a, b)| a == b).count()] }
}

fn key_of(rest: &[u8]) -> u64 {
    let len = rest.len().min(KEY_BYTES);
    // Copying a varying number of bytes into an array, and then reading it as one number, would stall the CPU.
    rest[..len].iter().fold(0, |key, byte| key << 8 | u64::from(*byte)) << (8 * (KEY_BYTES - len)) << 8 | len as u64
}

pub(super) fn sort_paths(paths: Vec<SharedStr>) -> Vec<SharedStr> {
    let mut sorted: Vec<_> = paths.iter().collect();
    sort_by_text(&mut sorted, |path| path);
    sorted.into_iter().cloned().collect()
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

    #[test]
    fn texts_with_long_common_parts_sort_in_string_order() {
        const PARTS: [&str; 6] = ["/", "\0", "é", "a", "/a-long-name", "/a-long-nap"];
        let mut random = crate::random::Random::new(1);
        for count in [15, 16, 100, 5000] {
            let text = |_| (0..random.index(7)).map(|_| PARTS[random.index(PARTS.len())]).collect();
            let mut texts: Vec<String> = (0..count).map(text).collect();
            let copy = texts.clone();
            let mut sorted: Vec<_> = copy.iter().map(String::as_str).collect();
            sort_by_text(&mut sorted, |text| text);
            texts.sort_unstable();
            assert_eq!(sorted, texts);
        }
    }
}
