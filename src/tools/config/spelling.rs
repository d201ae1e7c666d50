//! Suggestions for misspelled keys.

use super::keys::known_keys;

/// Keys with a numeric suffix.
const NUMBERED: &[&str] = &["server", "authProvider", "superUser", "group", "weight"];

/// Returns the known key that the operator probably meant by `key`. A key still matches if it has the wrong letter
/// case, lacks its prefix, or has a few wrong letters.
pub(super) fn nearest(key: &str) -> Option<String> {
    if let Some((family, number)) = key.rsplit_once('.')
        && !number.is_empty()
        && number.bytes().all(|digit| digit.is_ascii_digit())
    {
        return nearest_of(family, NUMBERED.iter().copied()).map(|family| format!("{family}.{number}"));
    }
    let tail = format!(".{}", key.to_lowercase());
    let mut longer = known_keys().filter(|known| known.to_lowercase().ends_with(&tail));
    match (nearest_of(key, known_keys()), longer.next(), longer.next()) {
        (Some(known), ..) => Some(known.to_owned()),
        (None, Some(known), None) => Some(known.to_owned()),
        _ => None,
    }
}

fn nearest_of<'a>(key: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let key: Vec<char> = key.to_lowercase().chars().collect();
    // Allow one mistake, plus one for every eight letters. Allow none in keys of fewer than four letters.
    let mistakes_max = if key.len() < 4 { 0 } else { 1 + key.len() / 8 };
    let distance = |known: &str| distance(&key, &known.to_lowercase().chars().collect::<Vec<_>>());
    let (mistakes, known) = known.map(|known| (distance(known), known)).min()?;
    (mistakes <= mistakes_max).then_some(known)
}

/// Edit distance with insertions, deletions, substitutions and adjacent swaps (optimal string alignment).
fn distance(one: &[char], other: &[char]) -> usize {
    let mut before_last = vec![0; other.len() + 1];
    let mut last: Vec<usize> = (0..=other.len()).collect();
    for (row, letter) in one.iter().enumerate() {
        let mut current = vec![row + 1];
        for (column, wanted) in other.iter().enumerate() {
            let replaced = last[column] + usize::from(letter != wanted);
            let mut least = replaced.min(last[column + 1] + 1).min(current[column] + 1);
            if row > 0 && column > 0 && one[row - 1] == *wanted && other[column - 1] == *letter {
                least = least.min(before_last[column - 1] + 1);
            }
            current.push(least);
        }
        before_last = std::mem::replace(&mut last, current);
    }
    last[other.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distances() {
        let distance =
            |one: &str, other: &str| distance(&one.chars().collect::<Vec<_>>(), &other.chars().collect::<Vec<_>>());
        for (one, other, mistakes) in [
            ("", "", 0),
            ("abc", "abc", 0),
            ("abc", "acb", 1),
            ("abc", "abd", 1),
            ("abc", "bc", 1),
            ("", "ab", 2),
            ("kitten", "sitting", 3),
        ] {
            assert_eq!((distance(one, other), distance(other, one)), (mistakes, mistakes), "{one} {other}");
        }
    }

    #[test]
    fn typos_map_to_the_intended_key() {
        for (key, meant) in [
            ("clientport", Some("clientPort")),
            ("client.port", Some("clientPort")),
            ("dataDri", Some("dataDir")),
            ("tickTme", Some("tickTime")),
            ("maxClientConnections", None),
            ("maxClientCnxn", Some("maxClientCnxns")),
            ("autopurge.snapRetaincount", Some("autopurge.snapRetainCount")),
            ("superDigest", Some("DigestAuthenticationProvider.superDigest")),
            ("maxbuffer", Some("jute.maxbuffer")),
            ("sever.1", Some("server.1")),
            ("authprovider.2", Some("authProvider.2")),
            ("noSuchKey", None),
            ("x", None),
            ("foo.7", None),
        ] {
            assert_eq!(nearest(key).as_deref(), meant, "{key}");
        }
    }
}
