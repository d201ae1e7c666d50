//! The forms that the value of a cloud's variable can have.
//!
//! `object_store` panics if a value does not fit into a URL or a header, and some of its errors quote a secret. So it
//! gets only values that have passed these checks. No message here quotes a value.

use std::io;

use hyper::Uri;
use object_store::signer::Url;
use zoo_runtime::os::fs::files;
use zoo_runtime::os::process::variables;

/// What a value must look like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// Anything, because the variable has no effect. It counts as not set.
    Unused,
    /// One line, such as a password.
    Line,
    /// Printable ASCII, as a header needs it.
    Header,
    /// A part of a host name, such as a region.
    Word,
    /// The address of a service.
    Url,
    /// `HOST[:PORT]`.
    Host,
    /// The part of a URL after the host.
    UrlPath,
    /// Google's credentials.
    Json,
    /// The path of a file with [`Self::Json`].
    JsonFile,
    /// The path of a file with a token that is sent in a form.
    TokenFile,
    /// The path of a file whose whole content becomes a header.
    HeaderFile,
}

impl Form {
    /// Reads a variable without the white space around its value. An empty variable counts as not set.
    pub(super) fn read(self, name: &str) -> Result<Option<String>, String> {
        if self == Self::Unused {
            return Ok(None);
        }
        let value = variables::text(name)?.map(|value| value.trim().to_owned()).filter(|value| !value.is_empty());
        value.iter().try_for_each(|value| self.check(value)).map_err(|problem| format!("{name} {problem}"))?;
        Ok(value)
    }

    /// Checks a variable that `object_store` reads by itself, so that no slip can be corrected.
    pub(super) fn check_exact(self, name: &str) -> Result<(), String> {
        if self.read(name)?.map(Into::into) == variables::exact(name) {
            return Ok(());
        }
        Err(format!("{name} is empty, or has white space around its value; correct it, or unset it"))
    }

    fn check(self, value: &str) -> Result<(), String> {
        let must = |is_met: bool, problem: &str| if is_met { Ok(()) } else { Err(problem.to_owned()) };
        match self {
            Self::Unused => Ok(()),
            Self::Line => must(!value.contains(char::is_control), "must be one line without control characters"),
            Self::Header => {
                must(is_header(value), "must be one line of printable ASCII; look for invisible characters")
            }
            Self::Word => must(is_word(value), "may have only letters, digits, dots, hyphens and underscores"),
            Self::Url => must(is_url(value), "must be https://HOST[:PORT][/PATH], or the same with http://"),
            Self::Host => must(!value.contains('/') && is_url(&format!("http://{value}")), "must be HOST[:PORT]"),
            Self::UrlPath => must(value.starts_with('/') && is_url(&format!("http://a{value}")), "must be /PATH"),
            Self::Json => check_key(value, "must be the content of a JSON key file"),
            Self::JsonFile => check_key(&content(value)?, "names a file that is not a JSON key file"),
            Self::TokenFile => content(value).map(drop),
            Self::HeaderFile => must(
                is_header(&content(value)?),
                "names a file with a line break or a character outside ASCII; remove that",
            ),
        }
    }
}

fn is_header(text: &str) -> bool {
    text.bytes().all(|it| matches!(it, b' '..=b'~'))
}

/// Whether the text can be a part of a host name or of a path, without any escapes.
pub(super) fn is_word(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|it| it.is_ascii_alphanumeric() || ".-_".contains(it))
}

/// `object_store` appends a path, and then uses both parsers. Each accepts something that the other refuses.
fn is_url(text: &str) -> bool {
    let is_plain = |uri: Uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.authority().is_some_and(|it| !it.as_str().contains('@'))
    };
    !text.contains(['?', '#']) && text.parse().is_ok_and(is_plain) && Url::parse(text).is_ok()
}

/// Checks Google's credentials. `problem` is the error if they are no JSON object.
fn check_key(text: &str, problem: &str) -> Result<(), String> {
    let Ok(serde_json::Value::Object(key)) = serde_json::from_str(text) else { return Err(problem.to_owned()) };
    if key.get("gcs_base_url").and_then(serde_json::Value::as_str).is_none_or(is_url) {
        return Ok(());
    }
    Err("has a key whose gcs_base_url is not https://HOST[:PORT][/PATH], or the same with http://".to_owned())
}

fn content(path: &str) -> Result<String, String> {
    match files::open(path.as_ref()).and_then(io::read_to_string) {
        Ok(text) if text.trim().is_empty() => Err("names an empty file".to_owned()),
        // The store's library reads the file itself, and would take the mark for a part of the credentials.
        Ok(text) if text.starts_with('\u{feff}') => Err("names a file with a byte order mark; remove that".to_owned()),
        Ok(text) => Ok(text),
        Err(error) => Err(format!("names a file that cannot be read: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_a_scheme_and_a_host_and_at_most_a_path() {
        for text in ["https://s3.test", "http://127.0.0.1:9000/", "http://[::1]:10000/account"] {
            assert!(is_url(text), "{text}");
        }
        let others = ["s3.test", "s3.test:9000", "/a", "http://", "http:/a", "s3://a", "http://a b", "http://a:99999"];
        for text in others.into_iter().chain(["http://1.2.3.256", "http://a/?sig=1", "http://a#b", "http://u:p@a"]) {
            assert!(!is_url(text), "{text}");
        }
    }
}
