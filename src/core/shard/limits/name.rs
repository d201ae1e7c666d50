//! The names by which an operator knows clients.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

use thiserror::Error;

use crate::pipeline::auth::digest_user;
use crate::text::is_unsafe;
use crate::wire::acl::Id;

/// A longer user name is cut to this many bytes.
const USER_BYTES_MAX: usize = 200;

/// The schemes whose identities name a user.
const SCHEMES: [&str; 3] = ["digest", "sasl", "x509"];

/// A client's address or identity, such as `ip:10.0.0.7` or `sasl:kafka`. It has no secret and no control character.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientName(Arc<str>);

/// A text that names no client.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error(
    "{0:?} is not the name of a client; write ip:ADDRESS, digest:USER, sasl:USER or x509:SUBJECT, as `zoo-server top` \
     shows it"
)]
pub struct InvalidName(String);

impl ClientName {
    pub(crate) fn of_address(address: IpAddr) -> Self {
        Self(format!("ip:{}", address.to_canonical()).into())
    }

    /// Returns `None` unless the identity names a user.
    pub(crate) fn of_identity(id: &Id<'_>) -> Option<Self> {
        Self::of_user(&id.scheme, if id.scheme == "digest" { digest_user(&id.id)? } else { &id.id })
    }

    fn of_user(scheme: &str, user: &str) -> Option<Self> {
        let user = &user[..user.floor_char_boundary(USER_BYTES_MAX)];
        let is_replaced = |letter| is_unsafe(letter) || letter == '\t';
        SCHEMES.contains(&scheme).then(|| Self(format!("{scheme}:{user}").replace(is_replaced, "?").into()))
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Also accepts a bare address.
impl FromStr for ClientName {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        if let Ok(address) = text.strip_prefix("ip:").unwrap_or(text).parse() {
            return Ok(Self::of_address(address));
        }
        let parts = text.split_once(':').filter(|(scheme, user)| *scheme != "digest" || !user.contains(':'));
        let name = parts.and_then(|(scheme, user)| Self::of_user(scheme, user));
        // A text that the server would shorten could match no client. With `digest`, its rest may be a password.
        let shown =
            || text.splitn(3, ':').take(if text.starts_with("digest:") { 2 } else { 3 }).collect::<Vec<_>>().join(":");
        name.filter(|name| name.as_str() == text)
            .ok_or_else(|| InvalidName(shown().chars().take(USER_BYTES_MAX).collect()))
    }
}

impl fmt::Display for ClientName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_of_a_client_can_be_typed() {
        let long = "ü".repeat(500);
        for (scheme, id) in [("digest", "bob:hash="), ("sasl", "a\u{1b}b"), ("x509", "CN=a b,O=c:d"), ("sasl", &long)] {
            let name = ClientName::of_identity(&Id::new(scheme, id)).unwrap();
            assert_eq!(name.as_str().parse(), Ok(name.clone()));
            assert!(!name.as_str().contains(['\u{1b}']) && !name.as_str().contains("hash"), "{name}");
        }
        for text in ["10.0.0.7", "ip:10.0.0.7", "ip:::ffff:10.0.0.7"] {
            assert_eq!(text.parse::<ClientName>().unwrap().as_str(), "ip:10.0.0.7");
        }
    }

    #[test]
    fn other_texts_are_refused() {
        for text in ["", "bob", "ip:host", "10.0.0.7:4711", "ip:10.0.0.0/8", "world:anyone", "digest:bob:secret"] {
            assert!(!text.parse::<ClientName>().unwrap_err().to_string().contains("secret"), "{text}");
        }
    }
}
