//! Reads key stores in JKS, Java's own format (the JDK's `sun.security.provider.JavaKeyStore`, `KeyProtector`).
//!
//! ```text
//!  magic 0xfeedfeed  u32      version 1 or 2  u32      number of entries  u32
//!  entry: kind u32 (1 key, 2 trusted certificate), alias text, creation time u64
//!         key: length u32, EncryptedPrivateKeyInfo, number of certificates u32, certificates
//!  certificate: type text (version 2 only), length u32, DER
//!  SHA-1 over the password, the string "Mighty Aphrodite" and all preceding bytes
//! ```
//!
//! In this layout, a `text` is a u16 length followed by that many bytes. Passwords are encoded as UTF-16.
//!
//! A private key is encrypted with a keystream of SHA-1 hashes. The first block of the keystream is the hash of the
//! password and a salt. Each later block is the hash of the password and the previous block. This scheme is weak, so
//! security depends on the password's strength and the file's permissions.

use rustls::pki_types::CertificateDer;
use sha1::{Digest, Sha1};
use zoo_runtime::tls::der::{self, Algorithm};

use super::{Purpose, Store, StoreError};

const MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];

/// The OID of the JKS key encryption algorithm.
const KEY_PROTECTOR: &str = "1.3.6.1.4.1.42.2.17.1.1";

/// Length in bytes of a SHA-1 hash, and of a salt.
const HASH_LEN: usize = 20;

/// Whether the bytes start with the JKS magic number.
pub(super) fn is_one(bytes: &[u8]) -> bool {
    bytes.starts_with(&MAGIC)
}

pub(super) fn decode(bytes: &[u8], password: &str, purpose: Purpose) -> Result<Store, StoreError> {
    let secret: Vec<u8> = password.encode_utf16().flat_map(u16::to_be_bytes).collect();
    let (content, hash) = bytes.split_last_chunk::<HASH_LEN>().ok_or(StoreError::Malformed("it is too short"))?;
    let expected = Sha1::new().chain_update(&secret).chain_update("Mighty Aphrodite").chain_update(content).finalize();
    if expected[..] != hash[..] {
        return Err(StoreError::Password);
    }
    let mut reader = Reader(content);
    reader.read_bytes(MAGIC.len())?;
    let version = reader.number()?;
    if !(1..=2).contains(&version) {
        return Err(StoreError::Malformed("unknown version"));
    }
    let mut store = Store::default();
    for _ in 0..reader.number()? {
        let kind = reader.number()?;
        reader.text()?;
        reader.read_bytes(8)?;
        match kind {
            1 => {
                let protected = reader.bytes()?;
                let key = match purpose {
                    Purpose::Keys => Some(unprotect(protected, &secret)?),
                    Purpose::Trust => None,
                };
                let mut chain = Vec::new();
                for _ in 0..reader.number()? {
                    chain.push(reader.certificate(version)?);
                }
                store.add_key(key, chain);
            }
            2 => store.trusted.push(reader.certificate(version)?),
            _ => return Err(StoreError::Malformed("unknown entry type")),
        }
    }
    if reader.0.is_empty() { Ok(store) } else { Err(StoreError::Malformed("trailing data after the last entry")) }
}

/// Decrypts a key to PKCS#8.
fn unprotect(protected: &[u8], secret: &[u8]) -> Result<Vec<u8>, StoreError> {
    let (algorithm, body) = der::decode_sequence(protected, |key| Ok((Algorithm::read(key)?, der::octets(key)?)))?;
    if algorithm.oid != KEY_PROTECTOR {
        return Err(StoreError::Cipher(algorithm.oid));
    }
    let split = body
        .split_first_chunk::<HASH_LEN>()
        .and_then(|(salt, rest)| rest.split_last_chunk::<HASH_LEN>().map(|(key, hash)| (salt, key, hash)));
    let Some((salt, hidden, hash)) = split else {
        return Err(StoreError::Malformed("truncated key"));
    };
    let mut pad = *salt;
    let mut key = Vec::with_capacity(hidden.len());
    for chunk in hidden.chunks(HASH_LEN) {
        pad = Sha1::new().chain_update(secret).chain_update(pad).finalize().into();
        key.extend(chunk.iter().zip(pad).map(|(byte, pad)| byte ^ pad));
    }
    if Sha1::new().chain_update(secret).chain_update(&key).finalize()[..] == hash[..] {
        Ok(key)
    } else {
        // The store's password was already verified, so this key must be encrypted with a different password.
        Err(StoreError::Password)
    }
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn read_bytes(&mut self, len: usize) -> Result<&'a [u8], StoreError> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or(StoreError::Malformed("unexpected end of file"))?;
        self.0 = rest;
        Ok(taken)
    }

    fn number(&mut self) -> Result<u32, StoreError> {
        let (digits, rest) = self.0.split_first_chunk::<4>().ok_or(StoreError::Malformed("unexpected end of file"))?;
        self.0 = rest;
        Ok(u32::from_be_bytes(*digits))
    }

    fn bytes(&mut self) -> Result<&'a [u8], StoreError> {
        let len = self.number()?;
        self.read_bytes(len as usize)
    }

    fn text(&mut self) -> Result<&'a [u8], StoreError> {
        let (digits, rest) = self.0.split_first_chunk::<2>().ok_or(StoreError::Malformed("unexpected end of file"))?;
        self.0 = rest;
        self.read_bytes(usize::from(u16::from_be_bytes(*digits)))
    }

    fn certificate(&mut self, version: u32) -> Result<CertificateDer<'static>, StoreError> {
        if version == 2 && self.text()? != b"X.509" {
            return Err(StoreError::Malformed("unknown certificate type"));
        }
        Ok(CertificateDer::from(self.bytes()?.to_vec()))
    }
}
