//! Authenticates clients with the schemes `digest`, `ip`, `sasl`, `x509` and `super`. Apache implements these schemes
//! in `DigestAuthenticationProvider`, `IPAuthenticationProvider`, `SASLAuthenticationProvider`,
//! `X509AuthenticationProvider`, `ProviderRegistry` and `AuthUtil`.
//!
//! A connection has a set of identities, which at first holds only its `ip` identity. The TLS handshake adds the
//! certificate's identity. `auth` requests and SASL ([`digest_md5`]) add more.
//!
//! [`add_identity`] keeps the identities in the same order as Apache does, which is the iteration order of Java's hash
//! set. The order matters because clients can see it, in `whoAmI` and in expanded `auth` ACL entries.

pub mod digest_md5;
mod names;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use core::net::IpAddr;
use sha1::Digest;
use std::collections::BTreeSet;

use crate::tree::{AclEntry, IpRange};
use crate::wire::acl::{Id, Perms};

/// The hash algorithm for identities of the `digest` scheme (`zookeeper.DigestAuthenticationProvider.digestAlg`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum DigestAlgorithm {
    /// The default, which all clients and tools assume.
    #[default]
    Sha1,
    /// SHA-224.
    Sha224,
    /// SHA-256.
    Sha256,
    /// SHA-384.
    Sha384,
    /// SHA-512.
    Sha512,
    /// SHA-512/224.
    Sha512_224,
    /// SHA-512/256.
    Sha512_256,
    /// SHA3-224.
    Sha3_224,
    /// SHA3-256.
    Sha3_256,
    /// SHA3-384.
    Sha3_384,
    /// SHA3-512.
    Sha3_512,
    /// MD5.
    Md5,
}

impl DigestAlgorithm {
    /// The algorithms whose hashes have this length in Base64.
    const fn with_len(len: usize) -> &'static [Self] {
        match len {
            24 => &[Self::Md5],
            28 => &[Self::Sha1],
            40 => &[Self::Sha224, Self::Sha512_224, Self::Sha3_224],
            44 => &[Self::Sha256, Self::Sha512_256, Self::Sha3_256],
            64 => &[Self::Sha384, Self::Sha3_384],
            88 => &[Self::Sha512, Self::Sha3_512],
            _ => &[],
        }
    }

    /// Looks up an algorithm by its Java name, ignoring case. `None` if it is not supported.
    pub fn from_name(name: &str) -> Option<Self> {
        Some(match name.to_ascii_uppercase().as_str() {
            "SHA1" | "SHA-1" | "SHA" => Self::Sha1,
            "SHA-224" | "SHA224" => Self::Sha224,
            "SHA-256" | "SHA256" => Self::Sha256,
            "SHA-384" | "SHA384" => Self::Sha384,
            "SHA-512" | "SHA512" => Self::Sha512,
            "SHA-512/224" | "SHA512/224" => Self::Sha512_224,
            "SHA-512/256" | "SHA512/256" => Self::Sha512_256,
            "SHA3-224" => Self::Sha3_224,
            "SHA3-256" => Self::Sha3_256,
            "SHA3-384" => Self::Sha3_384,
            "SHA3-512" => Self::Sha3_512,
            "MD5" => Self::Md5,
            _ => return None,
        })
    }

    fn base64(self, text: &str) -> String {
        fn of<D: Digest>(text: &str) -> String {
            STANDARD.encode(D::digest(text))
        }
        match self {
            Self::Sha1 => of::<sha1::Sha1>(text),
            Self::Sha224 => of::<sha2::Sha224>(text),
            Self::Sha256 => of::<sha2::Sha256>(text),
            Self::Sha384 => of::<sha2::Sha384>(text),
            Self::Sha512 => of::<sha2::Sha512>(text),
            Self::Sha512_224 => of::<sha2::Sha512_224>(text),
            Self::Sha512_256 => of::<sha2::Sha512_256>(text),
            Self::Sha3_224 => of::<sha3::Sha3_224>(text),
            Self::Sha3_256 => of::<sha3::Sha3_256>(text),
            Self::Sha3_384 => of::<sha3::Sha3_384>(text),
            Self::Sha3_512 => of::<sha3::Sha3_512>(text),
            Self::Md5 => of::<md5::Md5>(text),
        }
    }
}

/// The `ensemble` scheme (Apache's `EnsembleAuthenticationProvider`). A client names the ensemble it expects, and a
/// server of a different ensemble closes the connection. The scheme adds no identity.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum EnsembleScheme {
    /// The scheme is disabled, because no `authProvider.N` setting names its provider.
    #[default]
    Unknown,
    /// `ensembleAuthName` is not set: every name is accepted.
    AnyName,
    /// `ensembleAuthName` is set: only the names that it lists are accepted.
    Named(BTreeSet<String>),
}

impl EnsembleScheme {
    /// Creates a scheme that accepts only the ensemble names in the comma-separated list `names`.
    pub fn named(names: &str) -> Self {
        Self::Named(names.split(',').map(|name| name.trim().to_owned()).collect())
    }

    /// Whether an `auth` request names an ensemble that this server does not belong to. An empty name matches every
    /// ensemble.
    pub fn is_other(&self, scheme: &str, auth: &[u8]) -> bool {
        let Self::Named(names) = self else { return false };
        scheme == "ensemble" && !auth.is_empty() && !names.contains(&*String::from_utf8_lossy(auth))
    }
}

/// Authentication and access control settings.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// `skipACL`: disables all ACL checks.
    pub skip_acl: bool,
    /// Whether the `digest` authentication scheme is enabled (`DigestAuthenticationProvider.enabled`).
    pub digest_enabled: bool,
    /// The hash algorithm of the `digest` scheme (`DigestAuthenticationProvider.digestAlg`).
    pub digest_algorithm: DigestAlgorithm,
    /// `DigestAuthenticationProvider.superDigest`: the `user:hash` that bypasses all ACLs.
    pub super_digest: Option<String>,
    /// Whether ACLs may use the `sasl` scheme. The operator enables it by naming `SASLAuthenticationProvider` in
    /// `authProvider.N`.
    pub sasl: bool,
    /// `superUser`, `superUser.N`: SASL users that bypass all ACLs.
    pub sasl_super_users: BTreeSet<String>,
    /// `letAnySaslUserDoX`: the ACL id that matches every SASL user.
    pub any_sasl_user: Option<String>,
    /// Whether ACLs may use `x509`. Enabled by client TLS, or by `authProvider.N` with the X509AuthenticationProvider.
    pub x509: bool,
    /// `X509AuthenticationProvider.superUser`: the certificate subject that bypasses all ACLs.
    pub x509_super_user: Option<String>,
    /// The `ensemble` scheme, with which a client checks that it has connected to the right ensemble.
    pub ensemble: EnsembleScheme,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            skip_acl: false,
            digest_enabled: true,
            digest_algorithm: DigestAlgorithm::Sha1,
            super_digest: None,
            sasl: false,
            sasl_super_users: BTreeSet::new(),
            any_sasl_user: None,
            x509: false,
            x509_super_user: None,
            ensemble: EnsembleScheme::Unknown,
        }
    }
}

/// The credentials were rejected. The caller replies AUTHFAILED and closes the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AuthFailed;

/// The built-in schemes, some of which are optional.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Scheme {
    Digest,
    Ip,
    Sasl,
    X509,
    Ensemble,
}

impl Scheme {
    /// Returns the scheme called `name`, or `None` if that scheme is unknown or disabled (Apache's
    /// `ProviderRegistry.getServerProvider`).
    pub(super) fn named(name: &str, options: &Options) -> Option<Self> {
        match name {
            "digest" if options.digest_enabled => Some(Self::Digest),
            "ip" => Some(Self::Ip),
            "sasl" if options.sasl => Some(Self::Sasl),
            "x509" if options.x509 => Some(Self::X509),
            "ensemble" if options.ensemble != EnsembleScheme::Unknown => Some(Self::Ensemble),
            _ => None,
        }
    }

    /// Whether an ACL id is well formed for this scheme.
    pub(super) fn is_valid(self, id: &str) -> bool {
        match self {
            // Ignore trailing colons, as Apache does: Java's `split(":")` drops trailing empty strings.
            Self::Digest => id.trim_end_matches(':').split(':').count() == 2,
            Self::Ip => IpRange::parse(id).is_some(),
            Self::Sasl => names::is_principal(id),
            Self::X509 => names::is_distinguished_name(id),
            Self::Ensemble => false,
        }
    }

    /// The permissions that an ACL grants to the identity `id`.
    pub(super) fn allowed(self, entry: &AclEntry, id: &str, options: &Options) -> Perms {
        match self {
            Self::Digest => entry.of_name("digest", id),
            Self::Ip => entry.of_address(id),
            Self::Sasl if id == "super" => entry.of_scheme("sasl"),
            Self::Sasl => {
                let to_any = options.any_sasl_user.as_deref().map_or(Perms(0), |any| entry.of_name("sasl", any));
                entry.of_name("sasl", id) | to_any
            }
            Self::X509 if options.x509_super_user.as_deref() == Some(id) => entry.of_scheme("x509"),
            Self::X509 => entry.of_name("x509", id),
            Self::Ensemble => Perms(0),
        }
    }

    /// Whether identities of this scheme count as authenticated. An `auth` entry in an ACL is replaced by the client's
    /// authenticated identities.
    pub(super) const fn is_authenticated(self) -> bool {
        matches!(self, Self::Digest | Self::Sasl | Self::X509)
    }

    fn user_name(self, id: &str) -> &str {
        match self {
            Self::Digest => id.split(':').next().unwrap_or_default(),
            Self::Ip | Self::Sasl | Self::X509 | Self::Ensemble => id,
        }
    }
}

/// Turns `user:password` into `user:hash`, like Apache's `DigestAuthenticationProvider.generateDigest`.
pub fn generate_digest(id_password: &str, algorithm: DigestAlgorithm) -> String {
    let user = id_password.split(':').next().unwrap_or_default();
    format!("{user}:{}", algorithm.base64(id_password))
}

/// The part of a `digest` id that others may see: the user's name. There is none if the credentials had no password,
/// because the name is then itself the secret.
pub fn digest_user(id: &str) -> Option<&str> {
    let (user, hash) = id.split_once(':')?;
    let is_secret =
        |algorithm: &DigestAlgorithm| algorithm.base64(user) == hash || algorithm.base64(&id[..=user.len()]) == hash;
    (!DigestAlgorithm::with_len(hash.len()).iter().any(is_secret)).then_some(user)
}

/// A `digest` id for those who may not see its hash.
pub fn masked_digest(id: &str) -> String {
    format!("{}:x", digest_user(id).unwrap_or_default())
}

/// The `ip` identity for a client's address. Every connection has this identity without authenticating.
pub fn ip_identity(peer: IpAddr) -> Id<'static> {
    let text = match peer.to_canonical() {
        IpAddr::V4(v4) => v4.to_string(),
        // Java's format: all eight groups, without zero compression.
        IpAddr::V6(v6) => {
            let groups: Vec<String> = v6.segments().iter().map(|group| format!("{group:x}")).collect();
            groups.join(":")
        }
    };
    Id::new("ip", text)
}

/// Handles an `auth` request. Returns the identities to [add](add_identity) to the connection.
///
/// # Errors
/// If the scheme is unknown or switched off.
pub fn authenticate(
    scheme: &str,
    auth: &[u8],
    peer: IpAddr,
    options: &Options,
) -> Result<Vec<Id<'static>>, AuthFailed> {
    match Scheme::named(scheme, options) {
        // Reject `auth` requests for `sasl` and `x509`: these identities come from the SASL exchange and the TLS
        // handshake. Apache accepts the request for `x509`, but only verifies the same certificate again.
        None | Some(Scheme::Sasl | Scheme::X509) => Err(AuthFailed),
        // The `ensemble` scheme adds no identity, and the ensemble name needs no check here. If the client named
        // another ensemble, the caller has already disconnected it ([`EnsembleScheme::is_other`]).
        Some(Scheme::Ensemble) => Ok(Vec::new()),
        Some(Scheme::Ip) => Ok(vec![ip_identity(peer)]),
        Some(Scheme::Digest) => {
            let digest = generate_digest(&String::from_utf8_lossy(auth), options.digest_algorithm);
            let is_super = options.super_digest.as_ref() == Some(&digest);
            let mut ids = Vec::with_capacity(2);
            if is_super {
                ids.push(Id::new("super", ""));
            }
            ids.push(Id::new("digest", digest));
            Ok(ids)
        }
    }
}

/// The identities of an authenticated SASL user.
pub fn sasl_identities(user: &str, options: &Options) -> Vec<Id<'static>> {
    let mut ids = vec![Id::new("sasl", user.to_owned())];
    if !user.is_empty() && options.sasl_super_users.contains(user) {
        ids.push(Id::new("super", ""));
    }
    ids
}

/// The identities of a client whose certificate has this subject.
pub fn x509_identities(subject: &str, options: &Options) -> Vec<Id<'static>> {
    let mut ids = Vec::with_capacity(2);
    if options.x509_super_user.as_deref() == Some(subject) {
        ids.push(Id::new("super", subject.to_owned()));
    }
    ids.push(Id::new("x509", subject.to_owned()));
    ids
}

/// Whether a client with these identities may send requests. `enforced_schemes` is empty if no login is required.
#[inline]
pub fn is_admitted(identities: &[Id<'_>], enforced_schemes: &BTreeSet<String>) -> bool {
    enforced_schemes.is_empty() || identities.iter().any(|id| enforced_schemes.contains(id.scheme.as_ref()))
}

/// Adds an identity unless it is already present. The list is kept in the order in which Java's `ConcurrentHashMap`
/// would iterate over it, so that clients see the same order as with Apache.
pub fn add_identity(identities: &mut Vec<Id<'static>>, id: Id<'static>) {
    if !identities.contains(&id) {
        identities.push(id);
        let buckets = hash_buckets(identities.len());
        identities.sort_by_cached_key(|id| hash_of(id) & (buckets - 1));
    }
}

/// The number of buckets that Java's `ConcurrentHashMap` has with this many entries. The number doubles when the map is
/// three quarters full.
fn hash_buckets(entries: usize) -> u32 {
    let mut buckets = 16;
    while entries >= buckets as usize / 4 * 3 {
        buckets *= 2;
    }
    buckets
}

/// Computes an identity's hash as Java does: `Id.hashCode`, followed by `ConcurrentHashMap.spread`. The hash determines
/// the identity's position in Apache's set of identities.
fn hash_of(id: &Id<'_>) -> u32 {
    let of_string =
        |text: &str| text.encode_utf16().fold(0_u32, |hash, unit| hash.wrapping_mul(31).wrapping_add(unit.into()));
    let hash =
        [&id.scheme, &id.id].iter().fold(17_u32, |hash, text| hash.wrapping_mul(37).wrapping_add(of_string(text)));
    (hash ^ (hash >> 16)) & 0x7fff_ffff
}

/// Returns the scheme and the user name of each identity, for the `whoAmI` response. The user name does not include the
/// password hash (`AuthUtil.getClientInfos`).
pub(super) fn client_infos<'a>(
    identities: &'a [Id<'_>],
    options: &'a Options,
) -> impl ExactSizeIterator<Item = (&'a str, &'a str)> {
    identities.iter().map(|id| {
        let user = Scheme::named(&id.scheme, options).map_or("", |scheme| scheme.user_name(&id.id));
        (&*id.scheme, user)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::acl::{Acl, AclList};

    fn options() -> Options {
        Options::default()
    }

    /// Whether an ACL entry for `acl_id` grants access to a client with the identity `id`.
    fn matches(scheme: &'static str, id: &str, acl_id: &'static str, options: &Options) -> bool {
        let acl = Acl { perms: Perms::READ, id: Id::new(scheme, acl_id) };
        let entry = AclEntry::new(AclList::from_entries([acl].iter()));
        let scheme = Scheme::named(scheme, options).expect("a known scheme");
        scheme.allowed(&entry, id, options) == Perms::READ
    }

    fn peer() -> IpAddr {
        "10.1.2.3".parse().expect("an address")
    }

    #[test]
    fn digest_authentication_provider_generate_digest() {
        // The expected digests were generated by `DigestAuthenticationProvider` from Debian's zookeeper.jar.
        let cases = [
            ("SHA1", "super:test", "super:D/InIHSb7yEEbrWz8b9l71RjZJU="),
            ("sha-1", "nocolon", "nocolon:Ra+cHr2ZoHvBjtNArFGNGlVie4g="),
            ("SHA", "ü:ß", "ü:vB6Co0vguxtrKN0lKrXliXiGJq4="),
            ("SHA-224", "super:zookeeper", "super:xIIhyv1/Fxa48EHvTpUc25HJmUn8M7TRNxF8rg=="),
            ("SHA-256", "super:zookeeper", "super:Ie58Fw6KA4ucTEDj23imIltKrXNDxQg8Rwtu0biQFcU="),
            ("SHA-384", "super:test", "super:FA/2SgoedA21NnGcUl5C1HBsMwuibAPXlAq/FqXTuUQPExUJgxpf8gWeD4eOupjP"),
            ("SHA-512/224", "super:test", "super:Jbob8j2c9tikAuLuqxcIJr3TG4aS6fcELZsiHw=="),
            ("SHA-512/256", "super:test", "super:GV6U44a5U7SXgFZS9GkWgmwq2+im64wGlYXjCHia3mo="),
            ("SHA3-224", "super:test", "super:774X6Nz1d3BUO6raVFndfjoMF6e1LHrnHVv5IA=="),
            ("sha3-256", "super:test", "super:cRy/KPYuDpW/dtsepniTMpuiuupnWgdU9txltIfv3hA="),
            ("SHA3-384", "super:test", "super:a3efqz9Fj+qRHgJMpOPAzqpMP86/aPKowwZfSsm/gM+qBf87ZmeQYtueLs53P8Rw"),
            ("MD5", "super:test", "super:yzhcGieXAe2NBWh0Znxa3g=="),
        ];
        for (algorithm, text, digest) in cases {
            let algorithm = DigestAlgorithm::from_name(algorithm).expect("known");
            assert_eq!(generate_digest(text, algorithm), digest);
            let shown =
                ["bob:secret", "secret", "secret:"].map(|text| masked_digest(&generate_digest(text, algorithm)));
            assert_eq!(shown, ["bob:x", ":x", ":x"]);
        }
        let sha512 = generate_digest("super:test", DigestAlgorithm::Sha512);
        assert!(sha512.starts_with("super:cMAGk13FCMtJkaVQImGEKhjqoGELCiVjYdIhiD8st"), "{sha512}");
        let sha3_512 = generate_digest("super:test", DigestAlgorithm::Sha3_512);
        assert!(sha3_512.starts_with("super:AdTSPtJYC1bEo1Z0UG5z1VXkw2AEUReEjF0RV0jap6VKcDva8ZPEO"), "{sha3_512}");
        assert_eq!(DigestAlgorithm::from_name("sha-256"), Some(DigestAlgorithm::Sha256));
        assert_eq!(DigestAlgorithm::from_name("rot13"), None);
    }

    #[test]
    fn authenticate_gives_identities() {
        let digest = "super:D/InIHSb7yEEbrWz8b9l71RjZJU=";
        assert_eq!(authenticate("digest", b"super:test", peer(), &options()), Ok(vec![Id::new("digest", digest)]));
        let with_super = Options { super_digest: Some(digest.into()), ..options() };
        assert_eq!(
            authenticate("digest", b"super:test", peer(), &with_super),
            Ok(vec![Id::new("super", ""), Id::new("digest", digest)])
        );
        assert_eq!(authenticate("ip", b"", peer(), &options()), Ok(vec![Id::new("ip", "10.1.2.3")]));
        for scheme in ["sasl", "x509", "world", "auth", "super", ""] {
            assert_eq!(authenticate(scheme, b"x", peer(), &options()), Err(AuthFailed), "{scheme}");
        }
        let off = Options { digest_enabled: false, ..options() };
        assert_eq!(authenticate("digest", b"a:b", peer(), &off), Err(AuthFailed));
    }

    #[test]
    fn sasl_and_x509_schemes_are_available_when_enabled() {
        assert_eq!(Scheme::named("sasl", &options()), None);
        assert_eq!(Scheme::named("x509", &options()), None);
        let options = Options {
            sasl: true,
            x509: true,
            sasl_super_users: BTreeSet::from(["root".to_owned()]),
            any_sasl_user: Some("any".to_owned()),
            x509_super_user: Some("CN=root".to_owned()),
            ..options()
        };
        let sasl = |id, acl_id| matches("sasl", id, acl_id, &options);
        assert!(sasl("bob", "bob") && !sasl("bob", "eve"));
        assert!(sasl("super", "eve"), "super matches every SASL user");
        assert!(sasl("bob", "any"), "letAnySaslUserDoX");
        let x509 = |id, acl_id| matches("x509", id, acl_id, &options);
        assert!(x509("CN=a", "CN=a") && !x509("CN=a", "CN=b"));
        assert!(x509("CN=root", "CN=b"));
        assert_eq!(sasl_identities("bob", &options), [Id::new("sasl", "bob")]);
        assert_eq!(sasl_identities("root", &options), [Id::new("sasl", "root"), Id::new("super", "")]);
        assert_eq!(x509_identities("CN=a", &options), [Id::new("x509", "CN=a")]);
        assert_eq!(x509_identities("CN=root", &options), [Id::new("super", "CN=root"), Id::new("x509", "CN=root")]);
        for scheme in ["sasl", "x509"] {
            assert_eq!(authenticate(scheme, b"x", peer(), &options), Err(AuthFailed), "{scheme}");
        }
    }

    #[test]
    fn digest_is_valid_as_java_splits() {
        for id in ["a:b", ":b", "a:b:", "a:b::", "user:hash="] {
            assert!(Scheme::Digest.is_valid(id), "{id}");
        }
        for id in ["", "a", "a:", ":", "::", "a:b:c", "a::b"] {
            assert!(!Scheme::Digest.is_valid(id), "{id}");
        }
    }

    #[test]
    fn ip_authentication_provider_is_valid() {
        let good = [
            "127.0.0.1",
            "0.0.0.0/0",
            "10.0.0.0/8",
            "1.2.3.4/32",
            "+1.2.3.4",
            "::1",
            "::",
            "1::",
            "2001:db8::/32",
            "1:2:3:4:5:6:7:8",
            "0:0:0:0:0:0:0:1/128",
            "1:2:3:4:5:6:7::",
        ];
        for id in good {
            assert!(Scheme::Ip.is_valid(id), "{id}");
        }
        let bad = [
            "",
            "/8",
            "1.2.3",
            "1.2.3.4.5",
            "1.2.3.256",
            "1.2.3.-1",
            "1.2.3.4/33",
            "1.2.3.4/-1",
            "1.2.3.4/x",
            "1.2.3.4/8/8",
            "host",
            "1.2.3.",
            ":",
            ":::",
            "1:2:3:4:5:6:7:8:9",
            "1:2",
            "1::2::3",
            "12345::",
            "g::",
            "::1/129",
            "1:2:3:4:5:6:7:8::",
            "1:2:3:4::5:6:7:8",
        ];
        for id in bad {
            assert!(!Scheme::Ip.is_valid(id), "{id}");
        }
    }

    #[test]
    fn ip_authentication_provider_matches() {
        let matches = |id, acl| matches("ip", id, acl, &options());
        assert!(matches("10.1.2.3", "10.1.2.3"));
        assert!(matches("10.1.2.3", "10.0.0.0/8"));
        assert!(matches("10.1.2.3", "10.1.2.0/23"));
        assert!(!matches("10.1.2.3", "10.1.3.0/24"));
        assert!(matches("10.1.2.3", "0.0.0.0/0"));
        assert!(!matches("0:0:0:0:0:0:0:1", "0.0.0.0/0"), "the families do not mix");
        assert!(matches("0:0:0:0:0:0:0:1", "::1"));
        assert!(matches("2001:db8:0:0:1:2:3:4", "2001:db8::/33"));
        assert!(!matches("2001:db8:8000:0:1:2:3:4", "2001:db8::/33"));
        assert!(!matches("10.1.2.3", "nonsense"));
    }

    #[test]
    fn ip_identity_is_printed_as_java_prints() {
        assert_eq!(ip_identity("::1".parse().expect("an address")).id, "0:0:0:0:0:0:0:1");
        assert_eq!(ip_identity("::ffff:1.2.3.4".parse().expect("an address")).id, "1.2.3.4");
        assert_eq!(ip_identity("2001:db8::A".parse().expect("an address")).id, "2001:db8:0:0:0:0:0:a");
    }

    #[test]
    fn identities_are_ordered_as_in_javas_hash_set() {
        // The expected values were printed by OpenJDK 17 with the classes of Debian's zookeeper.jar.
        let all = [
            ("ip", "127.0.0.1"),
            ("digest", "bob:x0a1b2c3d4"),
            ("super", ""),
            ("digest", "alice:zzz"),
            ("ip", "0:0:0:0:0:0:0:1"),
            ("digest", "u1:h"),
            ("digest", "u2:h"),
            ("digest", "u3:h"),
            ("digest", "u4:h"),
            ("digest", "u5:h"),
            ("digest", "u6:h"),
            ("digest", "u7:h"),
        ];
        let expected = [
            (3, "bob:x0a1b2c3d4 - 127.0.0.1"),
            (5, "bob:x0a1b2c3d4 alice:zzz - 127.0.0.1 0:0:0:0:0:0:0:1"),
            (11, "bob:x0a1b2c3d4 u3:h u2:h u5:h u4:h alice:zzz u6:h - 127.0.0.1 u1:h 0:0:0:0:0:0:0:1"),
            (12, "bob:x0a1b2c3d4 alice:zzz 127.0.0.1 0:0:0:0:0:0:0:1 u3:h u2:h u5:h u4:h u7:h u6:h - u1:h"),
        ];
        for (count, order) in expected {
            let mut identities = Vec::new();
            for (scheme, id) in &all[..count] {
                add_identity(&mut identities, Id::new(*scheme, *id));
                add_identity(&mut identities, Id::new(*scheme, *id));
            }
            let got: Vec<&str> = identities.iter().map(|id| if id.id.is_empty() { "-" } else { &*id.id }).collect();
            assert_eq!(got.join(" "), order);
        }
    }

    #[test]
    fn auth_util_get_client_infos() {
        let ids =
            [Id::new("ip", "1.2.3.4"), Id::new("digest", "bob:hash"), Id::new("super", ""), Id::new("x509", "CN=me")];
        let options = options();
        let infos: Vec<_> = client_infos(&ids, &options).collect();
        assert_eq!(infos, [("ip", "1.2.3.4"), ("digest", "bob"), ("super", ""), ("x509", "")]);
    }
}
