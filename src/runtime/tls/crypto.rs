//! The one library that does the cryptography of all TLS connections.

use rustls::crypto::{CryptoProvider, ring};

/// The algorithms of *ring*. They include no post-quantum key exchange.
#[expect(deprecated, reason = "the successor, AWS-LC, would make the first build much longer")]
pub fn provider() -> CryptoProvider {
    ring::default_provider()
}
