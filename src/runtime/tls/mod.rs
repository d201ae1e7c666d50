//! TLS between clients and servers, without I/O. rustls implements the protocol, and this module adds ZooKeeper's
//! rules.
//!
//! | file | purpose |
//! |---|---|
//! | [`acceptor`] | the server's configuration |
//! | [`connector`] | a client's configuration, including the servers that it trusts |
//! | [`keys`] | loads private keys and restores the parts that Java omits |
//! | [`session`] | encrypts and decrypts one connection |
//! | [`trust`] | verifies certificates by Java's rules |
//! | [`certificate`] | parses certificates and formats their subjects (RFC 2253) |
//! | [`der`] | helps to read DER, the encoding of certificates and keys |
//!
//! This module uses no sockets or files: `server` transfers the bytes, and `config` reads the key stores.

pub mod acceptor;
pub mod certificate;
pub mod connector;
pub mod der;
mod error;
pub mod keys;
pub mod session;
pub mod trust;

pub use acceptor::{Acceptor, ClientAuth, Protocol};
pub use connector::{Connector, HostNames};
pub use error::TlsError;
pub use keys::{Identity, Keys};
pub use session::{Session, TLS_HANDSHAKE, subject};

#[cfg(test)]
pub(crate) mod tests;
