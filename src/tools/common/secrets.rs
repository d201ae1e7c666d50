//! Finds what may be a secret in the words of a command, so that messages and histories can leave it out.

use std::borrow::Cow;
use std::sync::LazyLock;

use regex_lite::Regex;

/// Shown in place of hidden words.
pub(crate) const MASK: &str = "********";

/// A login, or an entry of an ACL with a digest or a password. `auth::cdrwa` has neither.
const LOGIN: &str = r#"\b(digest:|auth:[^:]|sasl:[^:\s]*:[^:\s]*:)[^\s"]*"#;

static LOGINS: LazyLock<Regex> = LazyLock::new(|| regex(LOGIN));
static HINTS: LazyLock<Regex> = LazyLock::new(|| regex(&format!(r"{LOGIN}|passw|pwd|secret|token|:[^\s/]*@")));

/// A whole entry of an ACL whose scheme has no secret. Anything after its permissions may be another entry.
static PUBLIC_ENTRY: LazyLock<Regex> =
    LazyLock::new(|| regex(r"^((world|ip|sasl):[^:;\s]*|ip:[0-9a-f.:/]+|x509:[^:;]*|auth:)(:[a-z]*)?$"));

fn regex(pattern: &str) -> Regex {
    Regex::new(&format!("(?i){pattern}")).expect("the pattern is valid")
}

/// Whether a word has a secret, or announces one.
pub(crate) fn is_hinted(word: &str) -> bool {
    HINTS.is_match(word)
}

/// Whether the text of an ACL may have a digest or a password. It may if its scheme is mistyped or missing, or
/// if no comma separates its entries.
pub(crate) fn is_in_acl(text: &str) -> bool {
    text.split(',').any(|entry| entry.contains(':') && !PUBLIC_ENTRY.is_match(entry))
}

/// Masks the logins in a message that quotes a file.
pub(crate) fn without_logins(text: &str) -> Cow<'_, str> {
    LOGINS.replace_all(text, MASK)
}

/// A word that a command does not expect, as a message may quote it. It may be a misplaced `USER:PASSWORD` or
/// `KEY=VALUE`. Of an option, only the name is shown.
pub(crate) fn quoted(word: &str) -> Cow<'_, str> {
    match word.find([':', '=']) {
        None => word.into(),
        Some(at) if word.starts_with('-') && word[at..].starts_with('=') => format!("{}={MASK}", &word[..at]).into(),
        Some(_) => MASK.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_schemes_make_an_acl_public() {
        for acl in ["world:anyone:r,ip:::1:cdrwa", "auth::cdrwa", "sasl:bob:r", "x509:CN=a:r", "bogus"] {
            assert!(!is_in_acl(acl), "{acl}");
        }
        for acl in ["world:anyone:r,digest:u:p:r", "auth:u:p:cdrwa", "sasl:u:p:r", "digets:u:p:r", "u:p"] {
            assert!(is_in_acl(acl), "{acl}");
        }
        for first in ["world:anyone:r", "ip:::1:r", "x509:CN=a:r", "auth::r", "sasl:bob:r"] {
            assert!([";", " ", "|", ":", ""].iter().all(|joint| is_in_acl(&format!("{first}{joint}u:p"))), "{first}");
        }
    }
}
