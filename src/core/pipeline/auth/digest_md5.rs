//! SASL DIGEST-MD5 (RFC 2831). [`Account`] is the dialer between servers. The server side supports the subset of Java's `DigestMD5Server` that ZooKeeper
//! uses: authentication only (`qop=auth`), one realm, and one authentication per connection.
//!
//! ```text
//!  Begun ──any message──▶ Challenged ──response──▶ Over (the client is accepted with rspauth, or rejected)
//! ```
//!
//! The state machine is deterministic, so the caller must supply the random nonce. A client gets only one attempt.
//! After that attempt, whether it succeeded or failed, all further messages are rejected.
//!
//! The client's identity is always the user whose password was verified. A client may ask to act as another user by
//! sending an `authzid`. That value is included in the digest, but is otherwise ignored.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use md5::{Digest, Md5};
use thiserror::Error;

/// Maximum length of a client message (`DigestMD5Base.MAX_RESPONSE_LENGTH`).
pub const MESSAGE_BYTES_MAX: usize = 4096;

/// Bytes of randomness in a nonce.
pub const NONCE_BYTES: usize = 32;

/// The protocol's name in a digest-uri.
const SERVICE: &str = "zookeeper";

/// Used both as the realm and as the host name in a digest-uri, as in Apache's `ZooKeeperSaslServer`. The real host
/// name is not used, because clients reach a server under many names.
const HOST: &str = "zk-sasl-md5";

/// What a client authenticates to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Service {
    protocol: &'static str,
    host: &'static str,
}

impl Service {
    /// The client ports.
    pub const CLIENT: Self = Self { protocol: SERVICE, host: HOST };
    /// The ports between servers.
    pub const QUORUM: Self = Self { protocol: "zookeeper-quorum", host: "zk-quorum-sasl-md5" };
}

/// The user and password with which a client or a member logs in.
#[derive(Clone, PartialEq, Eq)]
pub struct Account {
    /// The user's name.
    pub user: String,
    /// It must never be logged.
    pub password: String,
}

impl Account {
    /// Returns the response to a peer's challenge, and the token with which the peer must prove that it knows the
    /// password.
    ///
    /// # Errors
    /// If the challenge is malformed.
    pub fn respond(
        &self,
        service: Service,
        challenge: &[u8],
        random: [u8; NONCE_BYTES],
    ) -> Result<(Vec<u8>, Vec<u8>), Refused> {
        let nonce = parse(challenge)?.remove("nonce").ok_or(Refused::Missing("nonce"))?;
        let nonce = String::from_utf8(nonce).map_err(|_| Refused::Malformed("not UTF-8"))?;
        let (Service { protocol, host }, own) = (service, hex(&random));
        let of = |method: &str| {
            let a2 = format!("{method}:{protocol}/{host}");
            digest(&self.user, host, &self.password, &nonce, own.as_bytes(), None, &a2)
        };
        let [user, nonce] = [&self.user, &nonce].map(|text| text.replace('\\', "\\\\").replace('"', "\\\""));
        let response = format!(
            "charset=utf-8,username=\"{user}\",realm=\"{host}\",nonce=\"{nonce}\",nc={NONCE_COUNT},cnonce=\"{own}\",\
             digest-uri=\"{protocol}/{host}\",response={},qop=auth",
            of("AUTHENTICATE")
        );
        Ok((response.into_bytes(), format!("rspauth={}", of("")).into_bytes()))
    }
}

impl fmt::Debug for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Account").field("user", &self.user).finish_non_exhaustive()
    }
}

/// The nonce count that a client must send. It is always 1, because a client authenticates only once.
const NONCE_COUNT: &str = "00000001";

/// Users and their passwords. The passwords must never be logged.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Users(Arc<BTreeMap<String, String>>);

impl Users {
    /// Takes a map from user name to password.
    pub fn new(passwords: BTreeMap<String, String>) -> Self {
        Self(Arc::new(passwords))
    }

    /// Whether `user` has the same password here and in `other`.
    pub fn agrees_on(&self, user: &str, other: &Self) -> bool {
        self.0.get(user) == other.0.get(user)
    }

    /// Whether there is such a user.
    pub fn contains(&self, user: &str) -> bool {
        self.0.contains_key(user)
    }

    /// Whether anybody can log in as one of the users.
    pub fn has_empty_password(&self) -> bool {
        self.0.values().any(String::is_empty)
    }

    /// Whether `password` is the user's password. The time that the check takes reveals neither the password nor
    /// whether the user exists.
    pub fn has_password(&self, user: &str, password: &str) -> bool {
        let known = self.0.get(user);
        is_equal(&Md5::digest(known.map_or("", String::as_str)), &Md5::digest(password)) && known.is_some()
    }
}

impl fmt::Debug for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// Lists the names.
impl fmt::Display for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&crate::text::list(self.0.keys()))
    }
}

/// Why authentication failed. The reason appears only in the server's log. The client always receives AUTHFAILED.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum Refused {
    /// Longer than [`MESSAGE_BYTES_MAX`].
    #[error("message of {0} bytes is too long")]
    TooLong(usize),
    /// The message is not a list of `key=value` pairs (directives).
    #[error("malformed: {0}")]
    Malformed(&'static str),
    /// A required directive is missing.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// A directive differs from the negotiated value.
    #[error("{0} has an unexpected value")]
    Mismatch(&'static str),
    /// Unknown user or wrong password. The two cases are deliberately not distinguished.
    #[error("unknown user or wrong password")]
    WrongPassword,
    /// The client has already used its one attempt.
    #[error("the exchange has already ended")]
    Over,
}

/// The reply to send to the client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// A challenge that the client must respond to.
    Challenge(Vec<u8>),
    /// The client authenticated as `user`. The token proves that the server also knows the password.
    Proved {
        /// The authenticated user name.
        user: String,
        /// The `rspauth` directive, which the server sends to the client.
        token: Vec<u8>,
    },
}

/// The state of one exchange. See the module documentation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum DigestMd5 {
    /// No message has arrived yet.
    #[default]
    Begun,
    /// A challenge with this nonce was sent.
    Challenged(String),
    /// The exchange has succeeded or failed.
    Over,
}

impl DigestMd5 {
    /// Processes a client message. `nonce` supplies the random bytes for a challenge.
    ///
    /// # Errors
    /// If authentication fails.
    pub fn evaluate(
        &mut self,
        message: &[u8],
        users: &Users,
        nonce: impl FnOnce() -> [u8; NONCE_BYTES],
    ) -> Result<Step, Refused> {
        self.evaluate_for(Service::CLIENT, message, users, nonce)
    }

    /// Like [`Self::evaluate`], for any service.
    ///
    /// # Errors
    /// If authentication fails.
    pub fn evaluate_for(
        &mut self,
        Service { protocol, host }: Service,
        message: &[u8],
        users: &Users,
        nonce: impl FnOnce() -> [u8; NONCE_BYTES],
    ) -> Result<Step, Refused> {
        match std::mem::replace(self, Self::Over) {
            _ if message.len() > MESSAGE_BYTES_MAX => Err(Refused::TooLong(message.len())),
            Self::Begun => {
                // A hexadecimal nonce needs no escaping.
                let nonce = hex(&nonce());
                let challenge = format!("realm=\"{host}\",nonce=\"{nonce}\",charset=utf-8,algorithm=md5-sess");
                *self = Self::Challenged(nonce);
                Ok(Step::Challenge(challenge.into_bytes()))
            }
            Self::Challenged(nonce) => check(message, &nonce, protocol, host, users),
            Self::Over => Err(Refused::Over),
        }
    }
}

/// The user whose password `message` tries, before any check. `None` if it is not a response to a challenge.
pub fn claimed_user(message: &[u8]) -> Option<String> {
    let user = (message.len() <= MESSAGE_BYTES_MAX).then(|| parse(message).ok()?.remove("username"))??;
    Some(String::from_utf8_lossy(&user).into_owned())
}

/// Checks the client's response to a challenge. `nonce` is the nonce that the server sent in that challenge.
fn check(message: &[u8], nonce: &str, service: &str, host: &str, users: &Users) -> Result<Step, Refused> {
    let directives = parse(message)?;
    let text = |name: &'static str| -> Result<Option<String>, Refused> {
        let Some(value) = directives.get(name) else { return Ok(None) };
        String::from_utf8(value.clone()).map(Some).map_err(|_| Refused::Malformed("not UTF-8"))
    };
    let is = |name: &'static str, wanted: &str| -> Result<(), Refused> {
        match directives.get(name) {
            Some(value) if value != wanted.as_bytes() => Err(Refused::Mismatch(name)),
            _ => Ok(()),
        }
    };
    let needed = |name: &'static str| text(name)?.ok_or(Refused::Missing(name));
    is("charset", "utf-8")?;
    is("qop", "auth")?;
    is("nc", NONCE_COUNT)?;
    let user = needed("username")?;
    if needed("realm")? != host {
        return Err(Refused::Mismatch("realm"));
    }
    if needed("nonce")? != nonce {
        return Err(Refused::Mismatch("nonce"));
    }
    let client_nonce = directives.get("cnonce").ok_or(Refused::Missing("cnonce"))?;
    let uri = needed("digest-uri")?;
    if !uri.eq_ignore_ascii_case(&format!("{service}/{host}")) {
        return Err(Refused::Mismatch("digest-uri"));
    }
    let response = directives.get("response").ok_or(Refused::Missing("response"))?;
    let authzid = directives.get("authzid");
    if service == Service::QUORUM.protocol {
        is("authzid", &user)?;
    }
    // Compute the digest for unknown users too, so that timing does not reveal which users exist.
    let password = users.0.get(&user);
    let of = |a2: &str| {
        let password = password.map_or("", String::as_str);
        digest(&user, host, password, nonce, client_nonce, authzid.map(Vec::as_slice), &format!("{a2}:{uri}"))
    };
    let is_right = is_equal(response, of("AUTHENTICATE").as_bytes());
    if password.is_none() || !is_right {
        return Err(Refused::WrongPassword);
    }
    let token = format!("rspauth={}", of("")).into_bytes();
    Ok(Step::Proved { user, token })
}

/// The `response-value` of RFC 2831, 2.1.2.1. `a2` is the RFC's A2 string.
fn digest(
    user: &str,
    realm: &str,
    password: &str,
    nonce: &str,
    client_nonce: &[u8],
    authzid: Option<&[u8]>,
    a2: &str,
) -> String {
    let secret = Md5::new()
        .chain_update(charset(user))
        .chain_update(b":")
        .chain_update(charset(realm))
        .chain_update(b":")
        .chain_update(charset(password))
        .finalize();
    let mut a1 = Md5::new()
        .chain_update(secret)
        .chain_update(b":")
        .chain_update(nonce)
        .chain_update(b":")
        .chain_update(client_nonce);
    if let Some(authzid) = authzid {
        a1 = a1.chain_update(b":").chain_update(authzid);
    }
    let value = Md5::new()
        .chain_update(hex(&a1.finalize()))
        .chain_update(b":")
        .chain_update(nonce)
        .chain_update(b":")
        .chain_update(NONCE_COUNT)
        .chain_update(b":")
        .chain_update(client_nonce)
        .chain_update(b":auth:")
        .chain_update(hex(&Md5::digest(a2)))
        .finalize();
    hex(&value)
}

/// Text is hashed as ISO 8859-1 if all its characters fit, otherwise as UTF-8 (RFC 2831, 2.1.2.1).
fn charset(text: &str) -> Vec<u8> {
    let latin: Option<Vec<u8>> = text.chars().map(|letter| u8::try_from(u32::from(letter)).ok()).collect();
    latin.unwrap_or_else(|| text.as_bytes().to_vec())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Constant-time comparison: the duration does not depend on where the inputs differ.
fn is_equal(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len() && one.iter().zip(other).fold(0, |difference, (a, b)| difference | (a ^ b)) == 0
}

/// The directives (keys) that the parser recognizes in a client's message. Each may appear at most once. The parser
/// ignores all other directives.
const KNOWN: &[&str] =
    &["authzid", "charset", "cnonce", "digest-uri", "maxbuf", "nc", "nonce", "qop", "realm", "response", "username"];

/// Parses comma-separated `key=value` pairs. A value may be quoted, with backslash escapes (RFC 2831, 7.1).
fn parse(message: &[u8]) -> Result<BTreeMap<&'static str, Vec<u8>>, Refused> {
    let mut found = BTreeMap::new();
    let mut rest = message;
    loop {
        rest = rest.trim_ascii_start();
        match rest {
            [] => return Ok(found),
            [b',', after @ ..] => {
                rest = after;
                continue;
            }
            _ => {}
        }
        let len = rest.iter().position(|byte| *byte == b'=').ok_or(Refused::Malformed("a key without a value"))?;
        let key = rest[..len].trim_ascii_end();
        if key.is_empty() || key.iter().any(|byte| matches!(byte, b',' | b'"') || byte.is_ascii_whitespace()) {
            return Err(Refused::Malformed("invalid key"));
        }
        let (value, after) = value(rest[len + 1..].trim_ascii_start())?;
        rest = after.trim_ascii_start();
        if !matches!(rest, [] | [b',', ..]) {
            return Err(Refused::Malformed("unexpected text after a value"));
        }
        if let Some(known) = KNOWN.iter().find(|known| key.eq_ignore_ascii_case(known.as_bytes()))
            && found.insert(*known, value).is_some()
        {
            return Err(Refused::Malformed("duplicate directive"));
        }
    }
}

/// Returns the value at the start of `text` and the remaining input.
fn value(text: &[u8]) -> Result<(Vec<u8>, &[u8]), Refused> {
    let Some(quoted) = text.strip_prefix(b"\"") else {
        let len = text.iter().position(|byte| *byte == b',' || byte.is_ascii_whitespace()).unwrap_or(text.len());
        return Ok((text[..len].to_vec(), &text[len..]));
    };
    let mut value = Vec::new();
    let mut bytes = quoted.iter();
    loop {
        match bytes.next() {
            Some(b'"') => return Ok((value, bytes.as_slice())),
            Some(b'\\') => value.push(*bytes.next().ok_or(Refused::Malformed("unterminated quoted string"))?),
            Some(byte) => value.push(*byte),
            None => return Err(Refused::Malformed("unterminated quoted string")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users() -> Users {
        let users = [("chris", "secret"), ("jack", "pw"), ("bj\u{f6}rn", "\u{20ac}"), ("q\"uo\\te", "x")];
        Users::new(users.map(|(user, password)| (user.to_owned(), password.to_owned())).into())
    }

    #[test]
    fn rfc_2831_section_4() {
        let response = b"charset=utf-8,username=\"chris\",realm=\"elwood.innosoft.com\",nonce=\"OA6MG9tEQGm2hh\",\
            nc=00000001,cnonce=\"OA6MHXh6VqTrRk\",digest-uri=\"imap/elwood.innosoft.com\",\
            response=d388dad90d4bbd760a152321f2143af7,qop=auth";
        let step = check(response, "OA6MG9tEQGm2hh", "imap", "elwood.innosoft.com", &users());
        let token = b"rspauth=ea40f60335c427b5527b84dbabcdfffd".to_vec();
        assert_eq!(step, Ok(Step::Proved { user: "chris".to_owned(), token }));
    }

    /// `JAVA_NONCE` and `JAVA` come from an exchange between Java's server and client (JDK 17). They are the server's
    /// nonce and the client's response.
    const JAVA_NONCE: &str = "eIOq+wGAvoRBgvcvbZDaFzhNFEDkLGjS3za9FhZh";
    const JAVA: &str = "charset=utf-8,username=\"jack\",realm=\"zk-sasl-md5\",\
        nonce=\"eIOq+wGAvoRBgvcvbZDaFzhNFEDkLGjS3za9FhZh\",nc=00000001,cnonce=\"x8UvXgDBhlDA5RI7Vh1n16eEkgiK5Z4qqC6uCrlB\",\
        digest-uri=\"zookeeper/zk-sasl-md5\",maxbuf=65536,response=52d8f804d33bede3ca226a008592758f,qop=auth";

    fn java(message: &str) -> Result<Step, Refused> {
        DigestMd5::Challenged(JAVA_NONCE.to_owned())
            .evaluate(message.as_bytes(), &users(), || unreachable!("no challenge"))
    }

    #[test]
    fn a_java_client_is_authenticated_and_gets_the_same_response_as_from_java() {
        let token = b"rspauth=3a0c75b3f8111f7402cdfcf14197750e".to_vec();
        let proved = Ok(Step::Proved { user: "jack".to_owned(), token });
        assert_eq!(java(JAVA), proved);
        // Variants that Java's server also accepted when tested.
        for (from, to) in [
            ("charset=utf-8,", ""),
            ("nc=00000001,", ""),
            ("qop=auth", "qop=\"auth\""),
            ("charset=utf-8", "charset=\"utf-8\""),
            ("charset=utf-8", "charset=utf-8,foo=bar,foo=bar"),
            ("charset=utf-8", "charset=utf-8 , ,foo = \"b\\\"c\" "),
            (",nonce=", ",NONCE="),
            (",nonce=", ", nonce = "),
            ("charset=utf-8", "charset=utf-8,"),
        ] {
            assert!(JAVA.contains(from), "{from}");
            assert_eq!(java(&JAVA.replacen(from, to, 1)), proved, "{from} to {to}");
        }
    }

    #[test]
    fn malformed_or_mismatched_responses_are_rejected() {
        use Refused::{Malformed, Mismatch, Missing, WrongPassword};
        for (from, to, refused) in [
            ("\"jack\"", "\"jill\"", WrongPassword),
            ("\"jack\"", "\"chris\"", WrongPassword),
            ("52d8f8", "52d8f9", WrongPassword),
            ("52d8f8", "", WrongPassword),
            ("cnonce=\"x", "cnonce=\"y", WrongPassword),
            ("qop=auth", "qop=auth,authzid=\"super\"", WrongPassword),
            ("digest-uri=\"zookeeper", "digest-uri=\"ZOOKEEPER", WrongPassword),
            ("zk-sasl-md5\",maxbuf", "zk-sasl-md5/foo\",maxbuf", Mismatch("digest-uri")),
            ("nc=00000001", "nc=00000002", Mismatch("nc")),
            ("qop=auth", "qop=auth-int", Mismatch("qop")),
            ("charset=utf-8", "charset=UTF-8", Mismatch("charset")),
            ("realm=\"zk-sasl-md5\"", "realm=\"x\"", Mismatch("realm")),
            ("realm=\"zk-sasl-md5\",", "", Missing("realm")),
            ("nonce=\"eI", "nonce=\"eJ", Mismatch("nonce")),
            ("username=", "user=", Missing("username")),
            ("response=", "respons=", Missing("response")),
            ("charset=utf-8", "charset=utf-8,charset=utf-8", Malformed("duplicate directive")),
            ("charset=utf-8", "charset=utf-8,foo", Malformed("invalid key")),
            ("qop=auth", "qop=\"auth", Malformed("unterminated quoted string")),
            ("qop=auth", "qop=\"auth\\", Malformed("unterminated quoted string")),
            ("qop=auth", "qop", Malformed("a key without a value")),
            ("qop=auth", "qop=\"auth\"x", Malformed("unexpected text after a value")),
            ("\"jack\"", "\"\u{0}\"", WrongPassword),
        ] {
            assert!(JAVA.contains(from), "{from}");
            assert_eq!(java(&JAVA.replacen(from, to, 1)), Err(refused), "{from} to {to}");
        }
        assert_eq!(java(""), Err(Missing("username")));
    }

    /// Builds a client response.
    fn answer(challenge: &[u8], user: &str, password: &str, authzid: Option<&str>) -> Vec<u8> {
        let challenge = String::from_utf8(challenge.to_vec()).expect("text");
        let nonce = challenge.split("nonce=\"").nth(1).and_then(|rest| rest.split('"').next()).expect("a nonce");
        let uri = "AUTHENTICATE:zookeeper/zk-sasl-md5";
        let response = digest(user, HOST, password, nonce, b"c,\"n", authzid.map(str::as_bytes), uri);
        let quoted = user.replace('\\', "\\\\").replace('"', "\\\"");
        let authzid = authzid.map(|authzid| format!(",authzid=\"{authzid}\"")).unwrap_or_default();
        format!(
            "username=\"{quoted}\",realm=\"{HOST}\",nonce=\"{nonce}\",cnonce=\"c,\\\"n\",nc={NONCE_COUNT},\
             digest-uri=\"zookeeper/zk-sasl-md5\",response={response},charset=utf-8{authzid}"
        )
        .into_bytes()
    }

    fn challenge(exchange: &mut DigestMd5) -> Vec<u8> {
        match exchange.evaluate(b"", &users(), || [7; NONCE_BYTES]) {
            Ok(Step::Challenge(challenge)) => challenge,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_exchange_cannot_be_reused() {
        let mut exchange = DigestMd5::default();
        let first = challenge(&mut exchange);
        assert!(first.starts_with(b"realm=\"zk-sasl-md5\",nonce=\"0707"), "{first:?}");
        let right = answer(&first, "jack", "pw", None);
        let proved = exchange.evaluate(&right, &users(), || unreachable!("no second challenge"));
        assert!(matches!(proved, Ok(Step::Proved { user, .. }) if user == "jack"));
        assert_eq!(exchange.evaluate(b"", &users(), || [0; NONCE_BYTES]), Err(Refused::Over), "no restart is allowed");
        assert_eq!(exchange.evaluate(&right, &users(), || [0; NONCE_BYTES]), Err(Refused::Over));
        // After a failure the client cannot retry with the same nonce.
        let mut exchange = DigestMd5::default();
        let first = challenge(&mut exchange);
        let wrong = answer(&first, "jack", "no", None);
        assert_eq!(exchange.evaluate(&wrong, &users(), || [0; NONCE_BYTES]), Err(Refused::WrongPassword));
        let right = answer(&first, "jack", "pw", None);
        assert_eq!(exchange.evaluate(&right, &users(), || [0; NONCE_BYTES]), Err(Refused::Over));
        let long = vec![b' '; MESSAGE_BYTES_MAX + 1];
        assert_eq!(DigestMd5::Begun.evaluate(&long, &users(), || [0; NONCE_BYTES]), Err(Refused::TooLong(4097)));
    }

    #[test]
    fn names_and_passwords_may_contain_non_ascii_characters() {
        for (user, password) in [("bj\u{f6}rn", "\u{20ac}"), ("q\"uo\\te", "x")] {
            let mut exchange = DigestMd5::default();
            let first = challenge(&mut exchange);
            let response = answer(&first, user, password, None);
            let proved = exchange.evaluate(&response, &users(), || unreachable!("no second challenge"));
            assert!(matches!(proved, Ok(Step::Proved { user: proved, .. }) if proved == user), "{user}");
        }
        assert_eq!(charset("bj\u{f6}rn"), b"bj\xf6rn");
        assert_eq!(charset("\u{20ac}"), "\u{20ac}".as_bytes());
    }

    #[test]
    fn an_authzid_does_not_change_the_authenticated_user() {
        let mut exchange = DigestMd5::default();
        let first = challenge(&mut exchange);
        let response = answer(&first, "jack", "pw", Some("super"));
        let proved = exchange.evaluate(&response, &users(), || unreachable!("no second challenge"));
        assert!(matches!(proved, Ok(Step::Proved { user, .. }) if user == "jack"));
    }

    #[test]
    fn passwords_are_not_shown() {
        let shown = format!("{:?}", users());
        assert!(shown.contains("jack") && !shown.contains("secret") && !shown.contains("pw"), "{shown}");
    }
}
