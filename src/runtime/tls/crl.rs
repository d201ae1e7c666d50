//! Parses a revocation list (RFC 5280, 5), and verifies it once, when it is loaded.
//!
//! webpki would verify the signature only in a handshake, after a forged list has replaced the real one. It also does
//! not tell which of two lists is newer, and rejects version 1, which `openssl ca` writes without a `crlnumber` file.

use std::collections::BTreeSet;

use bcder::Tag;
use bytes::Bytes;

use super::certificate::{
    Certificate, Signer, contents, each_extension, point_urls, rfc_2253, serial, signed_parts, time, whole,
};
use super::der::{self, Decoded, DerError, Reader};

// The object identifiers of extensions.
const NUMBER: &[u8] = &[0x55, 0x1d, 0x14];
const DELTA: &[u8] = &[0x55, 0x1d, 0x1b];
const SCOPE: &[u8] = &[0x55, 0x1d, 0x1c];

/// A list whose signature is verified.
#[derive(Debug, Default)]
pub(super) struct List {
    /// `thisUpdate`, in Unix time.
    pub(super) issued: i64,
    /// `nextUpdate`, in Unix time.
    pub(super) expires: i64,
    number: Bytes,
    /// The URLs under which the list is valid. `None` means all.
    urls: Option<Vec<String>>,
    omits_authorities: bool,
    omits_others: bool,
    pub(super) revoked: BTreeSet<Bytes>,
}

impl List {
    /// Fails unless `signer` has signed the list.
    pub(super) fn verify(bytes: &[u8], signer: &Signer) -> Result<Self, String> {
        let (signed, algorithm, signature) = signed_parts(bytes).map_err(|error| error.to_string())?;
        let expected = || rfc_2253(&signer.name).unwrap_or_default();
        if !signer.has_signed(&signed, &algorithm, &signature) {
            return Err(format!("expected a list that {:?} has signed, found another signature", expected()));
        }
        let (issuer, list) = der::decode_sequence(&signed, Self::read).map_err(|error| error.to_string())?;
        if issuer != signer.name {
            let found = rfc_2253(&issuer).unwrap_or_default();
            return Err(format!("expected a list of {:?}, found one of {found:?}", expected()));
        }
        Ok(list)
    }

    /// Reads the signed fields. Also returns the issuer.
    fn read(fields: &mut Reader<'_>) -> Decoded<(Bytes, Self)> {
        let (_version, _algorithm, issuer) = (fields.take_opt_u8()?, contents(fields)?, whole(fields)?);
        let mut list = Self { issued: time(fields)?, expires: time(fields)?, ..Self::default() };
        let entry = |entry: &mut Reader<'_>| {
            let (serial, _since) = (serial(entry)?, time(entry)?);
            entry.take_opt_sequence(|all| each_extension(all, |_, is_critical, _| skip(is_critical)))?;
            Ok(serial)
        };
        let entries = fields.take_opt_sequence(|entries| der::sequences(entries, entry))?;
        list.revoked = entries.into_iter().flatten().collect();
        fields.take_opt_constructed_if(Tag::CTX_0, |tagged| {
            tagged
                .take_sequence(|all| each_extension(all, |name, is_critical, value| list.add(name, is_critical, value)))
        })?;
        Ok((issuer, list))
    }

    fn add(&mut self, name: &[u8], is_critical: bool, value: &[u8]) -> Result<(), DerError> {
        match name {
            NUMBER => self.number = der::decode(value, serial)?,
            DELTA => return Err(DerError("delta lists are not supported".into())),
            SCOPE => der::decode_sequence(value, |scope| {
                self.urls = point_urls(scope)?;
                let mut flag = |tag| scope.take_opt_primitive_if(tag, |flag| flag.to_bool());
                self.omits_authorities = flag(Tag::CTX_1)? == Some(true);
                self.omits_others = flag(Tag::CTX_2)? == Some(true);
                if der::rest(scope)?.is_empty() {
                    return Ok(());
                }
                Err(scope.content_err("indirect lists and lists for some reasons only are not supported"))
            })?,
            _ => skip(is_critical)?,
        }
        Ok(())
    }

    /// Whether the list is for the certificates that name `urls`. A CA may divide its certificates among several lists.
    pub(super) fn is_for(&self, urls: &[String]) -> bool {
        self.urls.as_ref().is_none_or(|covered| covered.iter().any(|url| urls.contains(url)))
    }

    /// Whether the list leaves out all certificates of this kind.
    pub(super) fn omits(&self, certificate: &Certificate) -> bool {
        if certificate.is_authority == Some(true) { self.omits_authorities } else { self.omits_others }
    }

    /// The numbers decide only within one second, because a CA that has lost its counter starts again at 1.
    pub(super) fn is_older_than(&self, other: &Self) -> bool {
        (self.issued, self.number.len(), &self.number) < (other.issued, other.number.len(), &other.number)
    }
}

fn skip(is_critical: bool) -> Result<(), DerError> {
    if is_critical { Err(DerError("unsupported critical extension".into())) } else { Ok(()) }
}
