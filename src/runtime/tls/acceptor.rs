//! The server's TLS configuration: its private keys, trusted certificates, protocol versions and cipher suites.
//!
//! TLS session resumption is disabled, so that every handshake verifies the client's certificate. Resumption would gain
//! little, because ZooKeeper connections are long-lived.

use std::fmt;
use std::sync::{Arc, LazyLock};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;
use rustls::{
    CipherSuiteCommon, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion, Tls12CipherSuite,
    Tls13CipherSuite, version,
};

use super::certificate::Certificate;
use super::crypto;
use super::error::TlsError;
use super::key_exchange::{NotingChoice, server_groups};
use super::keys::Keys;
use super::trust::{Role, Trust, Trusted};
use crate::current::Current;

/// Maximum number of AES blocks that one key may encrypt in TLS 1.2.
pub(super) const KEY_BLOCKS_MAX: u64 = 1 << 34;

/// The records that one key encrypts in TLS 1.3, which is at most 64 GiB. From 128 GiB on, Java asks for a new key
/// again for every record that is on its way, and rustls closes a connection after 32 such requests.
pub(super) const KEY_RECORDS_MAX: u64 = 1 << 22;

/// Whether clients are asked for a certificate (`ssl.clientAuth`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ClientAuth {
    /// No certificate is requested.
    None,
    /// A certificate is requested but optional.
    Want,
    /// A certificate is required.
    #[default]
    Need,
}

/// The supported TLS versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    /// TLS 1.2 (RFC 5246).
    Tls12,
    /// TLS 1.3 (RFC 8446).
    Tls13,
}

impl Protocol {
    pub(super) const fn version(self) -> &'static SupportedProtocolVersion {
        match self {
            Self::Tls12 => &version::TLS12,
            Self::Tls13 => &version::TLS13,
        }
    }
}

/// The configuration for server handshakes. Cheap to clone. All clones follow a [reload](Self::replace).
#[derive(Clone)]
pub struct Acceptor {
    current: Current<Loaded>,
    key_blocks_max: u64,
}

/// One version of the key store and the trust store.
#[derive(Clone)]
struct Loaded {
    config: Arc<ServerConfig>,
    keys: Keys,
    /// The keys for connections to this port of another server, if they have a store of their own.
    outgoing_keys: Option<Keys>,
    /// The verifier of client certificates that `config` uses; `None` if clients are not asked for a certificate.
    trust: Option<Arc<Trust>>,
    protocols: Vec<Protocol>,
}

impl fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Acceptor(..)")
    }
}

/// Returns the cipher suites that the server offers, strongest first.
fn offered_suites() -> &'static [SupportedCipherSuite] {
    static OFFERED: LazyLock<Vec<SupportedCipherSuite>> =
        LazyLock::new(|| crypto::provider().cipher_suites.into_iter().map(with_own_limit).collect());
    &OFFERED
}

/// Returns a copy of the suite with our limit on records per key. The copy is leaked, so call this only once per suite.
///
/// TLS 1.2 gets no such limit, because [`Session::is_at_key_limit`](super::Session::is_at_key_limit) is more precise.
fn with_own_limit(suite: SupportedCipherSuite) -> SupportedCipherSuite {
    let limited = |&CipherSuiteCommon { suite, hash_provider, .. }, confidentiality_limit| CipherSuiteCommon {
        suite,
        hash_provider,
        confidentiality_limit,
    };
    match suite {
        SupportedCipherSuite::Tls12(suite) => {
            let common = limited(&suite.common, u64::MAX);
            SupportedCipherSuite::Tls12(Box::leak(Box::new(Tls12CipherSuite { common, ..*suite })))
        }
        SupportedCipherSuite::Tls13(suite) => {
            let common = limited(&suite.common, KEY_RECORDS_MAX);
            SupportedCipherSuite::Tls13(Box::leak(Box::new(Tls13CipherSuite { common, ..*suite })))
        }
    }
}

/// The Java names of the cipher suites, strongest first.
pub fn cipher_suites() -> Vec<String> {
    offered_suites().iter().map(suite_name).collect()
}

fn suite_name(suite: &SupportedCipherSuite) -> String {
    // rustls names the TLS 1.3 suites TLS13_..., but their standard names are TLS_...
    format!("{:?}", suite.suite()).replacen("TLS13_", "TLS_", 1)
}

/// The crypto provider for both sides of a connection.
pub(super) fn served_provider() -> CryptoProvider {
    CryptoProvider { cipher_suites: offered_suites().to_vec(), ..crypto::provider() }
}

/// Restricts `provider` to the named cipher suites, if any are given.
pub(super) fn limited_provider(
    mut provider: CryptoProvider,
    suites: Option<&[String]>,
) -> Result<Arc<CryptoProvider>, TlsError> {
    if let Some(suites) = suites {
        provider.cipher_suites.retain(|suite| suites.contains(&suite_name(suite)));
        if provider.cipher_suites.is_empty() {
            return Err(TlsError::NoCipherSuite);
        }
    }
    Ok(Arc::new(provider))
}

impl Acceptor {
    /// Creates an acceptor that presents `keys` to clients and verifies their certificates against `trusted`. If
    /// `suites` is given, the acceptor allows only the cipher suites with [those names](cipher_suites).
    ///
    /// # Errors
    /// If a setting is missing or unusable.
    pub fn new(
        keys: Keys,
        trusted: impl Into<Trusted>,
        client_auth: ClientAuth,
        protocols: &[Protocol],
        suites: Option<&[String]>,
    ) -> Result<Self, TlsError> {
        let provider = CryptoProvider { kx_groups: server_groups().to_vec(), ..served_provider() };
        let provider = limited_provider(provider, suites)?;
        let versions: Vec<_> = protocols.iter().map(|protocol| protocol.version()).collect();
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&versions)
            .map_err(|_| TlsError::NoProtocol)?;
        let (builder, trust) = if client_auth == ClientAuth::None {
            (builder.with_no_client_auth(), None)
        } else {
            let trusted = trusted.into();
            if trusted.certificates.is_empty() {
                return Err(TlsError::NobodyTrusted);
            }
            let trust = Trust::new(trusted, client_auth == ClientAuth::Need, provider)
                .map_err(|(at, problem)| TlsError::Trusted(at + 1, problem))?;
            let trust = Arc::new(trust);
            (builder.with_client_cert_verifier(trust.clone()), Some(trust))
        };
        let mut config = builder.with_cert_resolver(Arc::new(NotingChoice(keys.for_role(Role::Server))));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        let loaded =
            Loaded { config: Arc::new(config), keys, outgoing_keys: None, trust, protocols: protocols.to_vec() };
        Ok(Self { current: Current::new(loaded), key_blocks_max: KEY_BLOCKS_MAX })
    }

    /// Names other keys than the port's own for connections to this port of another server.
    #[must_use]
    pub fn with_outgoing_keys(self, outgoing_keys: Option<Keys>) -> Self {
        Self { current: Current::new(Loaded { outgoing_keys, ..self.current.get() }), ..self }
    }

    /// Makes new connections use the keys and the trust store of `newer`. Open connections are not affected.
    pub fn replace(&self, newer: &Self) {
        self.current.set(newer.current.get());
    }

    /// The keys with which this server connects to such a port. They are the port's own, unless it accepts the others.
    pub(super) fn client_keys(&self) -> Keys {
        let Loaded { keys, outgoing_keys, .. } = self.current.get();
        outgoing_keys.filter(|keys| keys.chains().any(|chain| self.trusts(chain))).unwrap_or(keys)
    }

    /// The keys, the trusted certificates, the protocols and the cipher suites.
    pub(super) fn settings(&self) -> (Keys, Vec<CertificateDer<'static>>, Vec<Protocol>, Vec<String>) {
        let Loaded { config, keys, trust, protocols, .. } = self.current.get();
        let suites = config.crypto_provider().cipher_suites.iter().map(suite_name).collect();
        (keys, trust.map(|trust| trust.certificates.clone()).unwrap_or_default(), protocols, suites)
    }

    /// Whether a handshake fails without a client certificate.
    pub fn requires_certificate(&self) -> bool {
        self.current.get().trust.is_some_and(|trust| trust.client_auth_mandatory())
    }

    /// Whether this port accepts some of the client certificates that `other` accepts.
    pub fn shares_trust_with(&self, other: &Self) -> bool {
        self.current.get().trust.zip(other.current.get().trust).is_some_and(|(own, other)| own.overlaps(&other))
    }

    /// The trusted CAs that have no part in the certificates with which this server connects to others.
    pub fn other_authorities(&self) -> Vec<CertificateDer<'static>> {
        let Loaded { keys, outgoing_keys, trust, .. } = self.current.get();
        let keys = outgoing_keys.unwrap_or(keys).for_role(Role::Client);
        let own: Vec<_> = keys.chains().flatten().flat_map(|der| Certificate::parse(der)).collect();
        trust.map(|trust| trust.other_authorities(&own)).unwrap_or_default()
    }

    /// Whether a handshake would accept this certificate chain now. This does not check that the client has the private
    /// key. The caller must already know that from an earlier handshake.
    pub fn trusts(&self, chain: &[CertificateDer<'_>]) -> bool {
        let (Some(trust), [own, issuers @ ..]) = (self.current.get().trust, chain) else { return false };
        trust.verify_client_cert(own, issuers, UnixTime::now()).is_ok()
    }

    /// For tests: lowers the limit on the amount of data that one TLS 1.2 key may encrypt. [`Acceptor::new`] sets the
    /// default.
    #[cfg(test)]
    pub(crate) fn with_key_blocks_max(self, key_blocks_max: u64) -> Self {
        Self { key_blocks_max, ..self }
    }

    /// The rustls configuration, for callers that run the TLS connection themselves, such as the HTTP server.
    pub fn config(&self) -> Arc<ServerConfig> {
        self.current.get().config
    }

    pub(super) const fn key_blocks_max(&self) -> u64 {
        self.key_blocks_max
    }
}
