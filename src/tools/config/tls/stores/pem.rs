//! Reads PEM files (RFC 7468), like Apache's `PemReader`. A PEM trust store holds certificates. A PEM key store holds
//! certificates and a private key, which may be encrypted.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs1KeyDer, PrivatePkcs8KeyDer, PrivateSec1KeyDer};
use zoo_runtime::tls::Identity;

use super::{Purpose, Store, StoreError, pbe};
use crate::text_file;

pub(super) fn decode(text: &str, password: &str, purpose: Purpose) -> Result<Store, StoreError> {
    // Such a section would count as a comment.
    if let Some(slip) = text.lines().filter(|line| is_damaged_boundary(line)).find_map(text_file::slip) {
        return Err(StoreError::Slip(slip));
    }
    let mut key = None;
    let mut certificates = Vec::new();
    for section in sections(text) {
        let (label, bytes) = section?;
        match label {
            "CERTIFICATE" | "X509 CERTIFICATE" | "TRUSTED CERTIFICATE" => {
                certificates.push(CertificateDer::from(bytes))
            }
            // A trust store needs no key, and a key store uses only its first key.
            _ if purpose == Purpose::Trust || key.is_some() => {}
            "PRIVATE KEY" => key = Some(PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(bytes))),
            "ENCRYPTED PRIVATE KEY" => {
                let plain = pbe::decrypt_key(&bytes, password)?;
                key = Some(PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(plain)));
            }
            "RSA PRIVATE KEY" => key = Some(PrivateKeyDer::Pkcs1(PrivatePkcs1KeyDer::from(bytes))),
            "EC PRIVATE KEY" => key = Some(PrivateKeyDer::Sec1(PrivateSec1KeyDer::from(bytes))),
            _ => {}
        }
    }
    Ok(match (purpose, key) {
        (Purpose::Trust, _) => Store { keys: Vec::new(), trusted: certificates },
        (Purpose::Keys, Some(key)) => Store { trusted: Vec::new(), keys: vec![Identity { key, chain: certificates }] },
        (Purpose::Keys, None) => Store::default(),
    })
}

/// Whether only a person would take `line` for the beginning or the end of a section.
fn is_damaged_boundary(line: &str) -> bool {
    // Joining files puts their byte order marks before such lines, which does no harm.
    let is_intact = line.split_once("-----").is_some_and(|(_, rest)| rest.is_ascii() && rest.contains("-----"));
    let words = line.trim_start_matches(|letter: char| !letter.is_ascii_alphanumeric() && letter != '#');
    !is_intact && (words.starts_with("BEGIN") || words.starts_with("END"))
}

/// Returns the label and the decoded bytes of each `BEGIN`/`END` section in a PEM file.
fn sections(text: &str) -> impl Iterator<Item = Result<(&str, Vec<u8>), StoreError>> {
    let mut rest = text;
    std::iter::from_fn(move || {
        let (_, after) = rest.split_once("-----BEGIN ")?;
        let (label, after) = after.split_once("-----")?;
        let end = format!("-----END {label}-----");
        let Some((body, after)) = after.split_once(end.as_str()) else {
            rest = "";
            return Some(Err(StoreError::Malformed("missing END line")));
        };
        rest = after;
        // Reject keys that are encrypted in OpenSSL's legacy format, which predates PKCS#8. They have header lines such
        // as `Proc-Type: 4,ENCRYPTED`, so a colon identifies them.
        if body.contains(':') {
            return Some(Err(StoreError::Cipher(
                "OpenSSL's legacy format (convert it to PKCS#8: openssl pkcs8 -topk8)".to_owned(),
            )));
        }
        let digits: String = body.split_whitespace().collect();
        Some(match STANDARD.decode(digits) {
            Ok(bytes) => Ok((label, bytes)),
            Err(_) => Err(text_file::slip(body).map_or(StoreError::Malformed("invalid base64"), StoreError::Slip)),
        })
    })
}
