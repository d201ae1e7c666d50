//! Parses the version, names, validity period and public key of an X.509 certificate (RFC 5280). webpki verifies
//! certificates, but this server also needs these fields itself.
//!
//! This module also formats a certificate's subject as Java does (RFC 2253, `X500Principal.getName`). The formatted
//! subject is the client's identity.
//!
//! The parser must not trust its input, because certificates come from clients that are not yet authenticated.

use super::der::{Der, DerError, Item, oid_text, tag};

/// The object identifier of the basic constraints.
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x13];

const COMMON_NAME: &[u8] = &[0x55, 4, 3];

/// The latest time that a certificate can express, in Unix time.
const FOREVER: i64 = 253_402_300_799;

/// The fields of a certificate, borrowed from its encoding.
#[derive(Clone, Copy, Debug)]
pub struct Certificate<'a> {
    /// The bytes that the issuer's signature covers (`tbsCertificate`).
    pub signed: &'a [u8],
    /// The X.509 version: 1, 2 or 3.
    pub version: u32,
    /// The issuer's name, as a complete DER sequence.
    pub issuer: &'a [u8],
    /// The subject's name, as a complete DER sequence.
    pub subject: &'a [u8],
    /// The first and last second of validity, in Unix time.
    pub valid: (i64, i64),
    /// The public key and its algorithm, as a complete DER sequence.
    pub key_info: &'a [u8],
    /// The public key's algorithm, as the contents of a DER sequence, without the tag and length.
    pub key_algorithm: &'a [u8],
    /// The public key, without its algorithm.
    pub key: &'a [u8],
    /// The CA flag of the basic constraints; `None` without that extension.
    pub is_authority: Option<bool>,
    /// The signature's algorithm: the content of its DER sequence, without the tag and length.
    pub signature_algorithm: &'a [u8],
    /// The signature.
    pub signature: &'a [u8],
}

impl<'a> Certificate<'a> {
    /// Parses a certificate without verifying it.
    ///
    /// # Errors
    /// If the certificate is malformed.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, DerError> {
        let mut outer = Der(bytes);
        let mut parts = outer.sequence()?;
        outer.end()?;
        let signed = parts.expect(tag::SEQUENCE)?;
        let signature_algorithm = parts.expect(tag::SEQUENCE)?;
        let signature = parts.bits()?;
        parts.end()?;

        let mut fields = signed.items();
        let version = match fields.optional(tag::context(0))? {
            None => 1,
            Some(version) => version.items().small()?.saturating_add(1),
        };
        if !(1..=3).contains(&version) {
            return Err(DerError("unknown certificate version"));
        }
        fields.expect(tag::INTEGER)?;
        if fields.expect(tag::SEQUENCE)?.body != signature_algorithm.body {
            return Err(DerError("conflicting signature algorithms in the certificate"));
        }
        let issuer = fields.expect(tag::SEQUENCE)?;
        let mut validity = fields.sequence()?;
        let valid = (seconds(validity.any()?)?, seconds(validity.any()?)?);
        let subject = fields.expect(tag::SEQUENCE)?;
        let key_info = fields.expect(tag::SEQUENCE)?;
        let mut key_parts = key_info.items();
        let key_algorithm = key_parts.expect(tag::SEQUENCE)?;
        let key = key_parts.bits()?;
        for number in [1, 2] {
            fields.optional(tag::context_primitive(number))?;
        }
        let is_authority = match fields.optional(tag::context(3))? {
            None => None,
            Some(extensions) => basic_constraints(extensions.items().sequence()?)?,
        };
        fields.end()?;
        Ok(Self {
            signed: signed.whole,
            version,
            issuer: issuer.whole,
            subject: subject.whole,
            valid,
            key_info: key_info.whole,
            key_algorithm: key_algorithm.body,
            key,
            is_authority,
            signature_algorithm: signature_algorithm.body,
            signature,
        })
    }

    /// Whether this certificate may sign other certificates. That requires the CA flag, except for certificates older
    /// than version 3, which cannot carry the flag.
    pub fn may_sign(&self) -> bool {
        self.is_authority == Some(true) || self.version < 3
    }

    /// The subject in Java's format.
    ///
    /// # Errors
    /// If the subject is malformed.
    pub fn subject_text(&self) -> Result<String, DerError> {
        rfc_2253(self.subject)
    }

    /// The common names in the certificate's subject.
    ///
    /// # Errors
    /// If the subject is malformed.
    pub fn common_names(&self) -> Result<Vec<String>, DerError> {
        let mut names = Vec::new();
        let mut parts = Der(self.subject).sequence()?;
        while !parts.is_empty() {
            let mut set = parts.expect(tag::SET)?.items();
            while !set.is_empty() {
                let mut attribute = set.sequence()?;
                if attribute.expect(tag::OID)?.body == COMMON_NAME {
                    names.extend(string(attribute.any()?));
                }
            }
        }
        Ok(names)
    }
}

fn basic_constraints(mut extensions: Der<'_>) -> Result<Option<bool>, DerError> {
    let mut found = None;
    while !extensions.is_empty() {
        let mut extension = extensions.sequence()?;
        let name = extension.expect(tag::OID)?.body;
        extension.optional(tag::BOOLEAN)?;
        let value = extension.expect(tag::OCTET_STRING)?.body;
        if name == BASIC_CONSTRAINTS {
            let is_authority = Der(value).sequence()?.optional(tag::BOOLEAN)?;
            found = Some(is_authority.is_some_and(|flag| flag.body.iter().any(|byte| *byte != 0)));
        }
    }
    Ok(found)
}

/// Parses a time into seconds since 1970 (RFC 5280, 4.1.2.5).
fn seconds(item: Item<'_>) -> Result<i64, DerError> {
    const WRONG: DerError = DerError("invalid date");
    let digits = item.body.strip_suffix(b"Z").ok_or(WRONG)?;
    if !digits.iter().all(u8::is_ascii_digit) {
        return Err(WRONG);
    }
    let two = |at: usize| i64::from(digits[at] - b'0') * 10 + i64::from(digits[at + 1] - b'0');
    let (year, at) = match (item.tag, digits.len()) {
        (tag::UTC_TIME, 12) => (two(0) + if two(0) < 50 { 2000 } else { 1900 }, 2),
        (tag::GENERALIZED_TIME, 14) => (two(0) * 100 + two(2), 4),
        _ => return Err(WRONG),
    };
    let (month, day, hour, minute, second) = (two(at), two(at + 2), two(at + 4), two(at + 6), two(at + 8));
    if !(1..=12).contains(&month) || !(1..=31).contains(&day) || hour > 23 || minute > 59 || second > 60 {
        return Err(WRONG);
    }
    // Count days in the proleptic Gregorian calendar. Treat March as the first month of the year, so that the leap day
    // comes last.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let days = year * 365 + year / 4 - year / 100 + year / 400 + (month * 153 + 2) / 5 + day - 719_469;
    Ok((days * 86_400 + hour * 3600 + minute * 60 + second).min(FOREVER))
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

/// Formats a distinguished name as Java does, with the last component first.
pub fn rfc_2253(name: &[u8]) -> Result<String, DerError> {
    let mut parts = Der(name).sequence()?;
    let mut texts = Vec::new();
    while !parts.is_empty() {
        let mut set = parts.expect(tag::SET)?.items();
        let mut text = String::new();
        loop {
            attribute(set.sequence()?, &mut text)?;
            if set.is_empty() {
                break;
            }
            text.push('+');
        }
        texts.push(text);
    }
    texts.reverse();
    Ok(texts.join(","))
}

fn attribute(mut parts: Der<'_>, text: &mut String) -> Result<(), DerError> {
    let kind = parts.expect(tag::OID)?.body;
    let value = parts.any()?;
    parts.end()?;
    let keyword = KEYWORDS.iter().find(|(oid, _)| *oid == kind).map(|(_, keyword)| *keyword);
    match (keyword, string(value)) {
        (Some(keyword), Some(value)) => {
            text.push_str(keyword);
            text.push('=');
            escape(&value, text);
        }
        (keyword, _) => {
            match keyword {
                Some(keyword) => text.push_str(keyword),
                None => text.push_str(&oid_text(kind)),
            }
            text.push_str("=#");
            for byte in value.whole {
                text.push_str(&format!("{byte:02x}"));
            }
        }
    }
    Ok(())
}

/// Decodes a string item, or returns `None` for other types. Like Java, it reads every string type as UTF-8, even
/// BMPString.
fn string(value: Item<'_>) -> Option<String> {
    let is_string = matches!(
        value.tag,
        tag::UTF8_STRING
            | tag::PRINTABLE_STRING
            | tag::T61_STRING
            | tag::IA5_STRING
            | tag::GENERAL_STRING
            | tag::BMP_STRING
            | tag::UNIVERSAL_STRING
    );
    is_string.then(|| String::from_utf8_lossy(value.body).into_owned())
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
