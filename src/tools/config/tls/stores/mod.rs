//! Reads keys and certificates from JKS, PKCS#12 and PEM stores (Apache's `FileKeyStoreLoader`s).
//!
//! As in Apache's server, the store type is either configured or derived from the file extension. As in Java's loaders,
//! a store of type JKS may contain PKCS#12 data, and a store of type PKCS#12 may contain JKS data. This tolerance is
//! needed because keytool in Java 9 and later writes PKCS#12 regardless of the file name.

mod jks;
mod pbe;
mod pem;
mod pkcs12;

use std::fs;
use std::path::Path;

use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use thiserror::Error;
use zoo_runtime::tls::Identity;
use zoo_runtime::tls::der::DerError;

use crate::text_file::{self, Charset};

/// Maximum size of a store file.
const BYTES_MAX: u64 = 16 << 20;

/// The file format of a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum StoreType {
    Jks,
    Pem,
    Pkcs12,
}

impl StoreType {
    /// Determines the store's format from the configured type `name`. Without a name, the file extension decides, as in
    /// Apache's `KeyStoreFileType`.
    pub(super) fn of(name: Option<&str>, path: &str) -> Result<Self, String> {
        match name.filter(|name| !name.is_empty()) {
            Some(name) => match name.to_ascii_uppercase().as_str() {
                "JKS" => Ok(Self::Jks),
                "PEM" => Ok(Self::Pem),
                "PKCS12" => Ok(Self::Pkcs12),
                _ => Err(format!("unsupported store type \"{name}\", expected JKS, PEM or PKCS12")),
            },
            None => match path.rsplit_once('.').map(|(_, end)| end) {
                Some("jks") => Ok(Self::Jks),
                Some("pem") => Ok(Self::Pem),
                Some("p12") => Ok(Self::Pkcs12),
                _ => Err(format!("unknown store type: \"{path}\" does not end in .jks, .pem or .p12")),
            },
        }
    }
}

/// Why a store could not be read.
#[derive(Debug, Error)]
pub(super) enum StoreError {
    #[error("it cannot be read: {0}")]
    Unreadable(#[from] std::io::Error),
    #[error("it is larger than {BYTES_MAX} bytes")]
    TooLarge,
    #[error("the password is wrong, or the file was changed")]
    Password,
    #[error("it is neither a JKS nor a PKCS#12 store")]
    Magic,
    #[error("it is damaged: {0}")]
    Malformed(&'static str),
    #[error("it is damaged by {0}")]
    Slip(&'static str),
    #[error(transparent)]
    Der(#[from] DerError),
    #[error("it is encrypted with {0}, which is not supported")]
    Cipher(String),
}

/// Whether a store is read as a key store or as a trust store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    /// The private keys are read, together with their certificates.
    Keys,
    /// Only the trusted certificates are read. Private keys are not decrypted, because their password may differ from
    /// the store's password.
    Trust,
}

/// The contents of a store.
#[derive(Debug, Default)]
pub(super) struct Store {
    /// The private keys with their certificate chains. Empty if the store was read as a trust store.
    pub(super) keys: Vec<Identity>,
    /// The certificates to trust. These are all certificates that belong to no key, plus the first certificate of each
    /// key's chain. Java's `TrustStoreUtil` selects the same ones.
    pub(super) trusted: Vec<CertificateDer<'static>>,
}

impl Store {
    /// Adds a private key and its certificate chain. `key` must already be decrypted and in PKCS#8 format. It is `None`
    /// if the store is read as a trust store, which needs only the certificates.
    fn add_key(&mut self, key: Option<Vec<u8>>, chain: Vec<CertificateDer<'static>>) {
        self.trusted.extend(chain.first().cloned());
        if let Some(key) = key {
            let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key));
            self.keys.push(Identity { key, chain });
        }
    }
}

pub(super) fn read(path: &Path, kind: StoreType, password: &str, purpose: Purpose) -> Result<Store, StoreError> {
    decode(&bytes(path)?, kind, password, purpose)
}

/// Reads a key store of two PEM files: the certificates are in the first one, the private key is in either.
pub(super) fn read_pem_pair([certificates, key]: [&Path; 2], password: &str) -> Result<Store, StoreError> {
    let both = [pem_text(&bytes(certificates)?)?, pem_text(&bytes(key)?)?].join("\n");
    pem::decode(&both, password, Purpose::Keys)
}

/// PEM is ASCII, but any bytes may stand between its sections.
pub(super) fn pem_text(bytes: &[u8]) -> std::io::Result<String> {
    text_file::decode(bytes, Charset::Latin1)
}

/// Reads a file of a bounded size.
pub(super) fn bytes(path: &Path) -> Result<Vec<u8>, StoreError> {
    if fs::metadata(path)?.len() > BYTES_MAX {
        return Err(StoreError::TooLarge);
    }
    Ok(fs::read(path)?)
}

fn decode(bytes: &[u8], kind: StoreType, password: &str, purpose: Purpose) -> Result<Store, StoreError> {
    match kind {
        StoreType::Pem => pem::decode(&pem_text(bytes)?, password, purpose),
        StoreType::Jks | StoreType::Pkcs12 if jks::is_one(bytes) => jks::decode(bytes, password, purpose),
        StoreType::Jks | StoreType::Pkcs12 if bytes.first() == Some(&0x30) => pkcs12::decode(bytes, password, purpose),
        StoreType::Jks | StoreType::Pkcs12 => Err(StoreError::Magic),
    }
}

#[cfg(test)]
mod tests;
