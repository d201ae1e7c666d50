//! The operator's wishes into what every handshake needs: keys, trust, versions and cipher suites.
//!
//! No session is resumed: ZooKeeper's connections live long, and a client's certificate is then looked at each time.

use std::fmt;
use std::sync::{Arc, LazyLock};

use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::CertificateDer;
use rustls::server::NoServerSessionStorage;
use rustls::{
    CipherSuiteCommon, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion, Tls12CipherSuite, version,
};
use thiserror::Error;

use super::keys::Keys;
use super::session::KEY_BLOCKS_MAX;
use super::trust::Trust;

/// Whether clients are asked for a certificate (`ssl.clientAuth`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ClientAuth {
    /// They are not.
    None,
    /// They are, and may have none.
    Want,
    /// They are, and must have one.
    #[default]
    Need,
}

/// The versions that are spoken here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    /// RFC 5246.
    Tls12,
    /// RFC 8446.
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

/// Why TLS cannot be offered like this.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum TlsError {
    /// There is no key.
    #[error("it holds no private key")]
    NoKey,
    /// A key of a kind that the TLS library does not sign with.
    #[error(
        "its private key is {0}, which is not supported: use RSA (2048 to 4096 bits), EC (secp256r1 or secp384r1) or Ed25519"
    )]
    KeyKind(String),
    /// Not a private key.
    #[error("its private key cannot be used: {0}")]
    Key(String),
    /// A key without a certificate, or with somebody else's.
    #[error("its certificate cannot be used: {0}")]
    Certificate(String),
    /// Not a certificate.
    #[error("certificate {0} of the trust store cannot be used: {1}")]
    Trusted(usize, String),
    /// Nobody could be let in.
    #[error("client authentication is enabled, but no certificate is trusted")]
    NobodyTrusted,
    /// A client that would trust no server.
    #[error("the trust store has no certificates")]
    NoServerTrusted,
    /// No version is left.
    #[error("none of the protocol versions is supported")]
    NoProtocol,
    /// No cipher suite is left.
    #[error("none of the cipher suites is supported")]
    NoCipherSuite,
}

/// What every handshake needs. Cheap to clone.
#[derive(Clone)]
pub struct Acceptor {
    config: Arc<ServerConfig>,
    key_blocks_max: u64,
}

impl fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Acceptor(..)")
    }
}

/// The cipher suites that are offered; the strongest first. Those of TLS 1.2 without rustls's limit of records:
/// [`Session::is_worn`](super::Session::is_worn) has a better one.
fn offered_suites() -> &'static [SupportedCipherSuite] {
    static OFFERED: LazyLock<Vec<SupportedCipherSuite>> = LazyLock::new(|| {
        let suites = ring::DEFAULT_CIPHER_SUITES.iter();
        suites
            .map(|suite| if let SupportedCipherSuite::Tls12(suite) = suite { unlimited(suite) } else { *suite })
            .collect()
    });
    &OFFERED
}

/// To be called once for each suite: what it returns is never freed.
fn unlimited(suite: &Tls12CipherSuite) -> SupportedCipherSuite {
    let CipherSuiteCommon { suite: name, hash_provider, .. } = suite.common;
    let common = CipherSuiteCommon { suite: name, hash_provider, confidentiality_limit: u64::MAX };
    let Tls12CipherSuite { prf_provider, kx, sign, aead_alg, .. } = *suite;
    SupportedCipherSuite::Tls12(Box::leak(Box::new(Tls12CipherSuite { common, prf_provider, kx, sign, aead_alg })))
}

/// The cipher suites by the names that Java gives them; the strongest first.
pub fn cipher_suites() -> Vec<String> {
    offered_suites().iter().map(suite_name).collect()
}

fn suite_name(suite: &SupportedCipherSuite) -> String {
    // Those of TLS 1.3 are TLS13_... here and TLS_... to everybody else.
    format!("{:?}", suite.suite()).replacen("TLS13_", "TLS_", 1)
}

/// The cryptography of a server.
fn served_provider() -> CryptoProvider {
    CryptoProvider { cipher_suites: offered_suites().to_vec(), ..ring::default_provider() }
}

/// `provider` with only these cipher suites, if any are named.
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
    /// Offers `keys`, to those whom `trusted` vouches for. `suites`: only these, by
    /// [their names](cipher_suites), if any are named.
    ///
    /// # Errors
    /// Says what is missing or cannot be used.
    pub fn new(
        keys: Keys,
        trusted: Vec<CertificateDer<'static>>,
        client_auth: ClientAuth,
        protocols: &[Protocol],
        suites: Option<&[String]>,
    ) -> Result<Self, TlsError> {
        let provider = limited_provider(served_provider(), suites)?;
        let versions: Vec<_> = protocols.iter().map(|protocol| protocol.version()).collect();
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&versions)
            .map_err(|_| TlsError::NoProtocol)?;
        let builder = if client_auth == ClientAuth::None {
            builder.with_no_client_auth()
        } else {
            if trusted.is_empty() {
                return Err(TlsError::NobodyTrusted);
            }
            let trust = Trust::new(trusted, client_auth == ClientAuth::Need, provider)
                .map_err(|(at, problem)| TlsError::Trusted(at + 1, problem))?;
            builder.with_client_cert_verifier(Arc::new(trust))
        };
        let mut config = builder.with_cert_resolver(Arc::new(keys));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Self { config: Arc::new(config), key_blocks_max: KEY_BLOCKS_MAX })
    }

    /// As [`Acceptor::new`] makes it, with keys that wear out sooner, for tests.
    #[cfg(test)]
    pub(crate) fn with_key_blocks_max(self, key_blocks_max: u64) -> Self {
        Self { key_blocks_max, ..self }
    }

    pub(super) fn config(&self) -> Arc<ServerConfig> {
        self.config.clone()
    }

    pub(super) const fn key_blocks_max(&self) -> u64 {
        self.key_blocks_max
    }
}
