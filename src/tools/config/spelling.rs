//! Suggestions for misspelled keys.

use super::keys::{DECLARED, known_keys};

/// Returns the known key that the operator probably meant by `key`. A key still matches if it has the wrong letter
/// case, lacks its prefix, or has a few wrong letters.
pub(super) fn nearest(key: &str) -> Option<String> {
    if let Some((family, number)) = key.rsplit_once('.')
        && !number.is_empty()
        && number.bytes().all(|digit| digit.is_ascii_digit())
    {
        let families = DECLARED.iter().filter_map(|key| key.family()?.strip_suffix('.'));
        return nearest_of(family, families).map(|family| format!("{family}.{number}"));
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
    let key = key.to_lowercase();
    let letters = key.chars().count();
    // Allow one mistake, plus one for every eight letters. Allow none in keys of fewer than four letters.
    let mistakes_max = if letters < 4 { 0 } else { 1 + letters / 8 };
    // Another number makes another name, as with IPv4 and IPv6.
    let digits = |text: &str| text.matches(|letter: char| letter.is_ascii_digit()).collect::<String>();
    let known = known.filter(|known| digits(known) == digits(&key) || digits(known).len() != digits(&key).len());
    let (mistakes, known) = known.map(|known| (strsim::osa_distance(&key, &known.to_lowercase()), known)).min()?;
    (mistakes <= mistakes_max).then_some(known)
}

#[cfg(test)]
mod tests {
    use super::*;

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
