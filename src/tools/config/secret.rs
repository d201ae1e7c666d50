//! Keeps passwords out of logs and error messages.

use std::borrow::Cow;
use std::sync::LazyLock;

use regex_lite::Regex;

/// Shown in place of hidden text. Its length is fixed, so that it does not reveal the length of a secret.
pub(super) const MASK: &str = "********";

/// Each pattern has two groups: the text before the secret, and the text after it. No secret includes a double quote or a
/// backslash, so a line of JSON stays valid.
static SECRETS: LazyLock<[Regex; 3]> = LazyLock::new(|| {
    // A key of AWS may contain a slash, so a password does not end at one. It ends at the last @.
    let user_info = r#"(://)(?:[^\s"'\\/@:]*:[^\s"\\]*|[^\s"'\\/@]*)(@)"#;
    let query = r#"(://[^\s"'\\?]*\?)[^\s"'\\)]*()"#;
    let setting = r#"((?:[pP]assword|superDigest)=|\.password:)[^\s"'\\]+()"#;
    [user_info, query, setting].map(|pattern| Regex::new(pattern).expect("the pattern is valid"))
});

/// Masks what may be a secret in a message: the user and the query of a URL, and the value in `password=VALUE`. Libraries
/// quote URLs in their errors, and a stray backslash can join a password to any other value.
pub fn without_secrets(text: &str) -> Cow<'_, str> {
    let mut text = Cow::Borrowed(text);
    if ["://", "assword", "superDigest"].iter().any(|part| text.contains(part)) {
        for pattern in SECRETS.iter() {
            text = pattern.replace_all(&text, format!("${{1}}{MASK}${{2}}")).into_owned().into();
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_masked_and_the_rest_stays() {
        for text in [
            "GET https://<key:a/b+c>@s3.test/x?<sig=1&b=2> failed",
            r#"{"urls":"[\"http://<token>@ca.test:80/a.crl\"]","next":"a@b"}"#,
            r#"tickTime: "2000ssl.keyStore.password=<hunter2>" is not a whole number"#,
            "'s3://<key:a@b'c>@bucket/zk'",
            "invalid value 'ssl.keyStore.password:<hunter2>' for -D",
            "http://zk1:8080/ is for bob@A; wrong password: try again",
        ] {
            let masked: String =
                text.split(['<', '>']).enumerate().map(|(at, part)| if at % 2 == 0 { part } else { MASK }).collect();
            assert_eq!(without_secrets(&text.replace(['<', '>'], "")), masked);
        }
    }
}
