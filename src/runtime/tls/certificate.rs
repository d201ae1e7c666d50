//! Parses the version, names, validity period and public key of an X.509 certificate (RFC 5280). webpki verifies
//! certificates, but this server also needs these fields itself.
//!
//! This module also formats a certificate's subject as Java does (RFC 2253, `X500Principal.getName`). The formatted
//! subject is the client's identity.
//!
//! The parser must not trust its input, because certificates come from clients that are not yet authenticated.
//!
//! The crate `x509-cert` rejects or changes several kinds of certificates that Java accepts: see `tests/data/stores/odd_*`.

use std::net::IpAddr;

use bcder::decode::Content;
use bcder::{BitString, Captured, Oid, Tag};
use bytes::Bytes;
use rustls::pki_types::UnixTime;

use super::crypto;
use super::der::{self, Decoded, DerError, Reader};

// The object identifiers of extensions.
const KEY_USAGE: &[u8] = &[0x55, 0x1d, 0x0f];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 0x11];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x13];
const DISTRIBUTION_POINTS: &[u8] = &[0x55, 0x1d, 0x1f];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 0x25];

/// The bit `cRLSign` of the key usage.
const SIGNS_LISTS: usize = 6;

const COMMON_NAME: &[u8] = &[0x55, 4, 3];

/// The latest time that a certificate can express, in Unix time.
const FOREVER: i64 = 253_402_300_799;

/// The fields of a certificate.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// The bytes that the issuer's signature covers (`tbsCertificate`).
    pub signed: Bytes,
    /// The X.509 version: 1, 2 or 3.
    pub version: u32,
    /// The serial number, without leading zeros.
    pub serial: Bytes,
    /// The issuer's name, as a complete DER sequence.
    pub issuer: Bytes,
    /// The subject's name, as a complete DER sequence.
    pub subject: Bytes,
    /// The first and last second of validity, in Unix time.
    pub valid: (i64, i64),
    /// The public key and its algorithm, as a complete DER sequence.
    pub key_info: Bytes,
    /// The public key's algorithm, as the contents of a DER sequence, without the tag and length.
    pub key_algorithm: Captured,
    /// The public key, without its algorithm.
    pub key: Bytes,
    /// The CA flag of the basic constraints; `None` without that extension.
    pub is_authority: Option<bool>,
    /// Whether the key usage allows signing revocation lists.
    pub may_sign_lists: bool,
    /// The object identifiers of the extended key usage; `None` without that extension.
    pub purposes: Option<Vec<String>>,
    /// The host names among the subject alternative names.
    pub dns_names: Vec<String>,
    /// The addresses among the subject alternative names.
    pub ip_addresses: Vec<IpAddr>,
    /// The URLs of the revocation list that covers this certificate.
    pub distribution_points: Vec<String>,
    /// The signature's algorithm: the content of its DER sequence, without the tag and length.
    pub signature_algorithm: Captured,
    /// The signature.
    pub signature: Bytes,
}

impl Certificate {
    /// Parses a certificate without verifying it.
    ///
    /// # Errors
    /// If the certificate is malformed.
    pub fn parse(bytes: &[u8]) -> Result<Self, DerError> {
        let (signed, signature_algorithm, signature) = signed_parts(bytes)?;
        der::decode_sequence(&signed, |fields| {
            let version = fields.take_opt_constructed_if(Tag::CTX_0, |version| version.take_u32())?;
            let version = version.unwrap_or(0).saturating_add(1);
            if version > 3 {
                return Err(fields.content_err("unknown certificate version"));
            }
            let serial = serial(fields)?;
            if *contents(fields)? != *signature_algorithm {
                return Err(fields.content_err("conflicting signature algorithms in the certificate"));
            }
            let issuer = whole(fields)?;
            let valid = fields.take_sequence(|validity| Ok((time(validity)?, time(validity)?)))?;
            let (subject, key_info) = (whole(fields)?, whole(fields)?);
            let (key_algorithm, key) = der::decode_sequence(&key_info, |parts| Ok((contents(parts)?, bits(parts)?)))
                .map_err(|error| fields.content_err(error.0))?;
            for unique_id in [Tag::CTX_1, Tag::CTX_2] {
                fields.take_opt_primitive_if(unique_id, |id| id.skip_all())?;
            }
            let Extensions { is_authority, may_sign_lists, purposes, names, distribution_points } =
                fields.take_opt_constructed_if(Tag::CTX_3, extensions)?.unwrap_or_default();
            Ok(Self {
                signed: signed.clone(),
                version,
                serial,
                issuer,
                subject,
                valid,
                key_info,
                key_algorithm,
                key,
                is_authority,
                may_sign_lists: may_sign_lists.unwrap_or(true),
                purposes,
                dns_names: texts(&names, Tag::CTX_2),
                ip_addresses: names.iter().filter_map(ip_address).collect(),
                distribution_points,
                signature_algorithm,
                signature,
            })
        })
    }

    /// Whether this certificate may sign other certificates. That requires the CA flag, except for certificates older
    /// than version 3, which cannot carry the flag.
    pub fn may_sign(&self) -> bool {
        self.is_authority == Some(true) || self.version < 3
    }

    /// Whether the key of `issuer` signed this certificate.
    pub(super) fn is_signed_by(&self, issuer: &Self) -> bool {
        issuer.subject == self.issuer
            && Signer::of(issuer).has_signed(&self.signed, &self.signature_algorithm, &self.signature)
    }

    /// The subject in Java's format.
    ///
    /// # Errors
    /// If the subject is malformed.
    pub fn subject_text(&self) -> Result<String, DerError> {
        rfc_2253(&self.subject)
    }

    /// The issuer in Java's format.
    ///
    /// # Errors
    /// If the issuer is malformed.
    pub fn issuer_text(&self) -> Result<String, DerError> {
        rfc_2253(&self.issuer)
    }

    /// The common names in the certificate's subject.
    ///
    /// # Errors
    /// If the subject is malformed.
    pub fn common_names(&self) -> Result<Vec<String>, DerError> {
        let attributes = name_parts(&self.subject)?.into_iter().flatten();
        Ok(attributes
            .filter(|(kind, _)| kind.as_ref() == COMMON_NAME)
            .filter_map(|(_, value)| string(&value))
            .collect())
    }
}

/// The name and the public key of a CA.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Signer {
    pub(super) name: Bytes,
    key_algorithm: Bytes,
    key: Bytes,
}

impl Signer {
    pub(super) fn of(certificate: &Certificate) -> Self {
        let key_algorithm = certificate.key_algorithm.clone().into_bytes();
        Self { name: certificate.subject.clone(), key_algorithm, key: certificate.key.clone() }
    }

    pub(super) fn has_signed(&self, signed: &[u8], algorithm: &[u8], signature: &[u8]) -> bool {
        crypto::provider().signature_verification_algorithms.all.iter().any(|candidate| {
            candidate.signature_alg_id().as_ref() == algorithm
                && candidate.public_key_alg_id().as_ref() == &self.key_algorithm[..]
                && candidate.verify_signature(&self.key, signed, signature).is_ok()
        })
    }
}

/// Splits a certificate or a revocation list into the signed bytes, the signature's algorithm and the signature.
pub(super) fn signed_parts(bytes: &[u8]) -> Result<(Bytes, Captured, Bytes), DerError> {
    if der::decode(bytes, whole)?.len() != bytes.len() {
        return Err(DerError("trailing data".into()));
    }
    der::decode_sequence(bytes, |parts| Ok((whole(parts)?, contents(parts)?, bits(parts)?)))
}

/// Reads an integer without its leading zeros. Like Java, it accepts any serial number.
pub(super) fn serial(reader: &mut Reader<'_>) -> Decoded<Bytes> {
    let bytes = der::primitive(reader, Tag::INTEGER)?;
    Ok(bytes.slice(bytes.iter().take_while(|byte| **byte == 0).count()..))
}

/// Reads a sequence of a definite length, and returns its complete encoding.
pub(super) fn whole(reader: &mut Reader<'_>) -> Decoded<Bytes> {
    reader.capture(|reader| reader.take_sequence(|fields| fields.skip_all())).map(Captured::into_bytes)
}

/// Reads a sequence, and returns its encoding without the tag and length.
pub(super) fn contents(reader: &mut Reader<'_>) -> Decoded<Captured> {
    reader.take_sequence(der::rest)
}

/// Reads a bit string that must consist of whole bytes.
fn bits(reader: &mut Reader<'_>) -> Decoded<Bytes> {
    let bits = BitString::take_from(reader)?;
    if bits.unused() == 0 { Ok(bits.octet_bytes()) } else { Err(reader.content_err("bit string is not byte-aligned")) }
}

/// A `GeneralName` that consists of plain bytes. The tag gives its kind.
type GeneralName = (Tag, Bytes);

#[derive(Default)]
struct Extensions {
    is_authority: Option<bool>,
    may_sign_lists: Option<bool>,
    purposes: Option<Vec<String>>,
    names: Vec<GeneralName>,
    distribution_points: Vec<String>,
}

fn extensions(reader: &mut Reader<'_>) -> Decoded<Extensions> {
    let mut found = Extensions::default();
    reader.take_sequence(|extensions| each_extension(extensions, |name, _, value| found.add(name, value)))?;
    Ok(found)
}

/// Reads all remaining extensions. `add` gets the name, whether the extension is critical, and the value.
pub(super) fn each_extension(
    reader: &mut Reader<'_>,
    mut add: impl FnMut(&[u8], bool, &[u8]) -> Result<(), DerError>,
) -> Decoded<()> {
    der::sequences(reader, |extension| {
        let (name, is_critical) = (Oid::take_from(extension)?, extension.take_opt_bool()? == Some(true));
        let value = der::primitive(extension, Tag::OCTET_STRING)?;
        add(name.as_ref(), is_critical, &value).map_err(|error| extension.content_err(error.0))
    })
    .map(drop)
}

impl Extensions {
    fn add(&mut self, name: &[u8], value: &[u8]) -> Result<(), DerError> {
        match name {
            BASIC_CONSTRAINTS => {
                let (flag, _) =
                    der::decode_sequence(value, |fields| Ok((fields.take_opt_bool()?, der::rest(fields)?)))?;
                self.is_authority = Some(flag == Some(true));
            }
            KEY_USAGE => {
                let usage = der::decode(value, BitString::take_from);
                self.may_sign_lists = Some(usage.is_ok_and(|usage| usage.bit(SIGNS_LISTS)));
            }
            EXTENDED_KEY_USAGE => {
                let purposes = der::decode_sequence(value, |purposes| {
                    std::iter::from_fn(|| Oid::take_opt_from(purposes).transpose()).collect::<Decoded<Vec<_>>>()
                });
                self.purposes = Some(purposes.iter().flatten().map(|oid| der::oid_text(oid.as_ref())).collect());
            }
            ALTERNATIVE_NAMES => self.names = der::decode_sequence(value, general_names)?,
            DISTRIBUTION_POINTS => {
                // Like Java, ignore malformed points. The certificate then fails a revocation check.
                let points = der::decode_sequence(value, |points| der::sequences(points, distribution_point));
                self.distribution_points = points.unwrap_or_default().concat();
            }
            _ => {}
        }
        Ok(())
    }
}

/// Reads all remaining names. Structured ones, such as directory names, are skipped.
fn general_names(reader: &mut Reader<'_>) -> Decoded<Vec<GeneralName>> {
    let mut names = Vec::new();
    while let Some(name) = reader.take_opt_value(|tag, content| match content {
        Content::Primitive(bytes) => Ok(Some((tag, bytes.take_all()?))),
        Content::Constructed(fields) => der::rest(fields).map(|_| None),
    })? {
        names.extend(name);
    }
    Ok(names)
}

/// Reads the URLs of a `DistributionPoint` (RFC 5280, 4.2.1.13).
fn distribution_point(point: &mut Reader<'_>) -> Decoded<Vec<String>> {
    let urls = point_urls(point)?;
    der::rest(point)?;
    Ok(urls.unwrap_or_default())
}

/// Reads the URLs of an optional `DistributionPointName`.
pub(super) fn point_urls(point: &mut Reader<'_>) -> Decoded<Option<Vec<String>>> {
    let names =
        point.take_opt_constructed_if(Tag::CTX_0, |name| name.take_constructed_if(Tag::CTX_0, general_names))?;
    Ok(names.map(|names| texts(&names, Tag::CTX_6)))
}

fn texts(names: &[GeneralName], kind: Tag) -> Vec<String> {
    names.iter().filter(|(tag, _)| *tag == kind).map(|(_, text)| String::from_utf8_lossy(text).into_owned()).collect()
}

fn ip_address((tag, bytes): &GeneralName) -> Option<IpAddr> {
    let short = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    short.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok().filter(|_| *tag == Tag::ctx(7))
}

pub(super) fn time(reader: &mut Reader<'_>) -> Decoded<i64> {
    reader.take_primitive(|tag, value| value.with_slice_all(|text| seconds(tag, text).ok_or("invalid date")))
}

/// `time` in the unit of a certificate's validity.
pub(super) fn unix_seconds(time: UnixTime) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

/// Parses a time into seconds since 1970 (RFC 5280, 4.1.2.5).
fn seconds(tag: Tag, text: &[u8]) -> Option<i64> {
    let digits = text.strip_suffix(b"Z")?;
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let two = |at: usize| i64::from(digits[at] - b'0') * 10 + i64::from(digits[at + 1] - b'0');
    let (year, at) = match (tag, digits.len()) {
        (Tag::UTC_TIME, 12) => (two(0) + if two(0) < 50 { 2000 } else { 1900 }, 2),
        (Tag::GENERALIZED_TIME, 14) => (two(0) * 100 + two(2), 4),
        _ => return None,
    };
    let (month, day, hour, minute, second) = (two(at), two(at + 2), two(at + 4), two(at + 6), two(at + 8));
    if !(1..=12).contains(&month) || !(1..=31).contains(&day) || hour > 23 || minute > 59 || second > 60 {
        return None;
    }
    // Count days in the proleptic Gregorian calendar. Treat March as the first month of the year, so that the leap day
    // comes last.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let days = year * 365 + year / 4 - year / 100 + year / 400 + (month * 153 + 2) / 5 + day - 719_469;
    Some((days * 86_400 + hour * 3600 + minute * 60 + second).min(FOREVER))
}

/// The attribute types that have a keyword in RFC 2253. Java prints all others as numeric object identifiers.
const KEYWORDS: &[(&[u8], &str)] = &[
    (COMMON_NAME, "CN"),
    (&[0x55, 4, 6], "C"),
    (&[0x55, 4, 7], "L"),
    (&[0x55, 4, 8], "ST"),
    (&[0x55, 4, 9], "STREET"),
    (&[0x55, 4, 10], "O"),
    (&[0x55, 4, 11], "OU"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 1], "UID"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25], "DC"),
];

/// A part of a distinguished name: one or more attributes, each with its type and its encoded value.
type NamePart = Vec<(Oid, Captured)>;

fn name_parts(name: &[u8]) -> Result<Vec<NamePart>, DerError> {
    let part = |set: &mut Reader<'_>| {
        let attributes = der::sequences(set, |attribute| Ok((Oid::take_from(attribute)?, attribute.capture_one()?)))?;
        if attributes.is_empty() { Err(set.content_err("empty part of a name")) } else { Ok(attributes) }
    };
    der::decode_sequence(name, |parts| std::iter::from_fn(|| parts.take_opt_set(part).transpose()).collect())
}

/// Formats a distinguished name as Java does, with the last component first.
pub fn rfc_2253(name: &[u8]) -> Result<String, DerError> {
    let part_text = |part: &NamePart| part.iter().map(attribute).collect::<Vec<_>>().join("+");
    Ok(name_parts(name)?.iter().rev().map(part_text).collect::<Vec<_>>().join(","))
}

fn attribute((kind, value): &(Oid, Captured)) -> String {
    let keyword = KEYWORDS.iter().find(|(oid, _)| *oid == kind.as_ref()).map(|(_, keyword)| *keyword);
    let mut text = keyword.map_or_else(|| der::oid_text(kind.as_ref()), str::to_owned) + "=";
    match keyword.and_then(|_| string(value)) {
        Some(value) => escape(&value, &mut text),
        None => {
            text.push('#');
            text.extend(value.iter().map(|byte| format!("{byte:02x}")));
        }
    }
    text
}

/// Decodes a string, or returns `None` for other types. Like Java, it reads BMPString as UTF-8, and does not count
/// UniversalString as a string.
fn string(value: &[u8]) -> Option<String> {
    const STRINGS: [Tag; 6] = [
        Tag::UTF8_STRING,
        Tag::PRINTABLE_STRING,
        Tag::TELETEX_STRING,
        Tag::IA5_STRING,
        Tag::GENERAL_STRING,
        Tag::BMP_STRING,
    ];
    let (tag, text) =
        der::decode(value, |reader| reader.take_primitive(|tag, text| Ok((tag, text.take_all()?)))).ok()?;
    STRINGS.contains(&tag).then(|| String::from_utf8_lossy(&text).into_owned())
}

/// Escapes special characters and leading and trailing blanks (RFC 2253, 2.4).
fn escape(value: &str, text: &mut String) {
    const BLANK: [char; 2] = [' ', '\r'];
    let inner = value.trim_start_matches(BLANK);
    let lead = value.len() - inner.len();
    let end = lead + inner.trim_end_matches(BLANK).len();
    for (at, letter) in value.char_indices() {
        let is_outer = at < lead || at >= end;
        match letter {
            '\0' => text.push_str("\\00"),
            ',' | '=' | '+' | '<' | '>' | '#' | ';' | '"' | '\\' => text.extend(['\\', letter]),
            _ if is_outer => text.extend(['\\', letter]),
            _ => text.push(letter),
        }
    }
}

#[cfg(test)]
mod tests;
