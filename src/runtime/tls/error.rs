//! Errors in the TLS configuration of a server or a client.

use thiserror::Error;

/// Why a TLS configuration is invalid.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum TlsError {
    /// There is no key.
    #[error("it holds no private key")]
    NoKey,
    /// The TLS library cannot sign with this kind of key.
    #[error(
        "its private key is {0}, which is not supported: use RSA (2048 to 8192 bits), EC (secp256r1, secp384r1 or secp521r1) or Ed25519"
    )]
    KeyKind(String),
    /// The private key is invalid.
    #[error("its private key cannot be used: {0}")]
    Key(String),
    /// The key's certificate is missing, is invalid, or belongs to another key.
    #[error("its certificate cannot be used: {0}")]
    Certificate(String),
    /// The certificate at this position in the trust store is invalid.
    #[error("certificate {0} of the trust store cannot be used: {1}")]
    Trusted(usize, String),
    /// Client authentication is enabled, but the trust store is empty.
    #[error("client authentication is enabled, but no certificate is trusted")]
    NobodyTrusted,
    /// The trust store that a client uses to verify servers is empty.
    #[error("the trust store has no certificates")]
    NoServerTrusted,
    /// None of the configured versions is supported.
    #[error("none of the protocol versions is supported")]
    NoProtocol,
    /// None of the configured cipher suites is supported.
    #[error("none of the cipher suites is supported")]
    NoCipherSuite,
}
