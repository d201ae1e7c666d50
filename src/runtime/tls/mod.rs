//! TLS for clients and between servers, without I/O. rustls implements the protocol, and this module adds ZooKeeper's
//! rules.
//!
//! | file | purpose |
//! |---|---|
//! | [`acceptor`] | the server's configuration |
//! | [`connector`] | a client's configuration, including the servers that it trusts |
//! | [`keys`] | loads private keys and restores the parts that Java omits |
//! | `key_exchange` | chooses the group for which the client has sent a key share |
//! | [`session`] | encrypts and decrypts one connection |
//! | [`trust`] | verifies certificates by Java's rules |
//! | [`own`] | verifies the server's own certificates as its peers would |
//! | [`revocation`] | keeps revocation lists, and asks for missing ones |
//! | `crl` | parses a revocation list and verifies it |
//! | `current` | lets a reload replace the keys |
//! | [`certificate`] | parses certificates and formats their subjects (RFC 2253) |
//! | `names` | the hosts that a certificate is for |
//! | [`crypto`] | chooses the library for cryptography |
//! | [`der`] | helps to read DER, the encoding of certificates and keys |
//!
//! This module uses no sockets or files: `server` transfers the bytes, and `config` reads the key stores.

pub mod acceptor;
pub mod certificate;
pub mod connector;
mod crl;
pub mod crypto;
pub mod der;
mod error;
mod key_exchange;
pub mod keys;
mod names;
pub mod own;
pub mod revocation;
pub mod session;
pub mod trust;

pub use acceptor::{Acceptor, ClientAuth, Protocol};
pub use connector::{CLOSED_IN_HANDSHAKE, Connector, HostNames, explain};
pub use error::TlsError;
pub use keys::{Identity, Keys};
pub use names::Names;
pub use session::{Session, TLS_HANDSHAKE, subject};

#[cfg(test)]
pub(crate) mod tests;
