//! Finds the slips in the address of a store. Nearly any text is a valid path, so a slip would become a folder on the
//! local disk, or another prefix, and the backup would look healthy. No message here quotes the address.

use super::cloud::Cloud;

const DOUBLE_QUOTES: [char; 7] = ['"', '`', '“', '”', '„', '«', '»'];
const SINGLE_QUOTES: [char; 4] = ['\'', '‘', '’', '‚'];

/// Fails if the text was meant for a shell or a template, or has something that nobody can see.
pub(super) fn refuse(text: &str) -> Result<(), String> {
    let is_invisible = |it: char| {
        it.is_control()
            || it.is_whitespace() && it != ' '
            || matches!(it, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
    };
    let is_quoted = |name: &str| name.starts_with(SINGLE_QUOTES) || name.ends_with(SINGLE_QUOTES);
    let has_variable = text.split('$').skip(1).any(|rest| !rest.is_empty() && !rest.starts_with('/'));
    let slip = if text.contains(DOUBLE_QUOTES) || text.split('/').any(is_quoted) {
        "has quotes, which would become part of the name; remove them"
    } else if [" #", " ;", " //", " !"].iter().any(|start| text.contains(start)) {
        "is followed by a comment, which would become part of the name; give that a line of its own"
    } else if text.starts_with('~') {
        "begins with ~, which is not expanded here; write the whole path"
    } else if has_variable || text.contains(['{', '<']) {
        "has a variable or a placeholder, which is not expanded here; write its value"
    } else if text.contains(is_invisible) || text.trim() != text {
        "has an invisible character, or white space at an end; remove that"
    } else {
        return Ok(());
    };
    Err(format!("the address {slip}"))
}

/// Whether the text names a place on another machine, as in `https://host`, `host:/path`, `s3//bucket`,
/// `\\host\share`, or a connection string of Azure.
pub(super) fn is_remote(text: &str) -> bool {
    let first = text.split('/').next().unwrap_or_default();
    // A relative folder may be named after a time, as in `zk-2026-12-18T20:00`.
    let has_scheme = first.split(':').skip(1).any(|rest| !rest.starts_with(|it: char| it.is_ascii_digit()));
    let lacks_colon = Cloud::ALL.iter().any(|cloud| text.starts_with(&format!("{}//", cloud.scheme())));
    has_scheme || lacks_colon || text.contains("://") || text.starts_with('\\') || first.contains(';')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusual_names_are_no_slips() {
        for text in
            ["/mnt/bob's disk/zk", "/mnt/share$/zk", "/mnt/a#1", "/a/~b", "/a:b", "./a:b", "zk-20:00", "/données"]
        {
            assert!(refuse(text).is_ok() && !is_remote(text), "{text}");
        }
    }
}
