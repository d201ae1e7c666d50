//! DER (ITU-T X.690), the encoding of certificates and key stores. Supports one-byte tags and definite lengths.
//!
//! The input is untrusted: the parser never panics, recurses, or allocates based on a length in the input.

use thiserror::Error;

/// The ASN.1 tags that this crate uses.
pub mod tag {
    #![allow(missing_docs, reason = "ITU-T X.680's own names")]
    pub const BOOLEAN: u8 = 0x01;
    pub const INTEGER: u8 = 0x02;
    pub const BIT_STRING: u8 = 0x03;
    pub const OCTET_STRING: u8 = 0x04;
    pub const OID: u8 = 0x06;
    pub const UTF8_STRING: u8 = 0x0c;
    pub const PRINTABLE_STRING: u8 = 0x13;
    pub const T61_STRING: u8 = 0x14;
    pub const IA5_STRING: u8 = 0x16;
    pub const UTC_TIME: u8 = 0x17;
    pub const GENERALIZED_TIME: u8 = 0x18;
    pub const GENERAL_STRING: u8 = 0x1b;
    pub const UNIVERSAL_STRING: u8 = 0x1c;
    pub const BMP_STRING: u8 = 0x1e;
    pub const SEQUENCE: u8 = 0x30;
    pub const SET: u8 = 0x31;
    /// The context-specific tag `[n]` of an item that holds other items.
    pub const fn context(number: u8) -> u8 {
        0xa0 | number
    }
    /// The context-specific tag `[n]` of an item that holds bytes.
    pub const fn context_primitive(number: u8) -> u8 {
        0x80 | number
    }
}

/// The input is malformed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("malformed DER: {0}")]
pub struct DerError(pub &'static str);

/// One DER value, which consists of a tag, a length and contents.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Item<'a> {
    /// The item's type.
    pub tag: u8,
    /// The contents, without tag and length.
    pub body: &'a [u8],
    /// The complete encoding, with tag and length.
    pub whole: &'a [u8],
}

impl<'a> Item<'a> {
    /// A reader over the nested items.
    pub const fn items(&self) -> Der<'a> {
        Der(self.body)
    }
}

/// A reader for consecutive DER-encoded items.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Der<'a>(pub &'a [u8]);

impl<'a> Der<'a> {
    /// Whether all items have been read.
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The next tag, if there is one.
    pub const fn peek(&self) -> Option<u8> {
        self.0.first().copied()
    }

    /// The next item, of any kind.
    pub fn any(&mut self) -> Result<Item<'a>, DerError> {
        let (&tag, rest) = self.0.split_first().ok_or(DerError("unexpected end of data"))?;
        if tag & 0x1f == 0x1f {
            return Err(DerError("multi-byte tag"));
        }
        let (&first, rest) = rest.split_first().ok_or(DerError("unexpected end of data"))?;
        let (len, head) = match first {
            0..=0x7f => (usize::from(first), 2),
            0x80 => return Err(DerError("an indefinite length (BER)")),
            0x81..=0x84 => {
                let count = usize::from(first & 0x7f);
                let digits = rest.get(..count).ok_or(DerError("unexpected end of data"))?;
                (digits.iter().fold(0, |len: usize, digit| len << 8 | usize::from(*digit)), 2 + count)
            }
            _ => return Err(DerError("a length beyond 4 GiB")),
        };
        let end = head.checked_add(len).filter(|end| *end <= self.0.len()).ok_or(DerError("unexpected end of data"))?;
        let item = Item { tag, body: &self.0[head..end], whole: &self.0[..end] };
        self.0 = &self.0[end..];
        Ok(item)
    }

    /// Reads the next item, which must have this tag.
    pub fn expect(&mut self, tag: u8) -> Result<Item<'a>, DerError> {
        let item = self.any()?;
        if item.tag == tag { Ok(item) } else { Err(DerError("unexpected tag")) }
    }

    /// Reads the next item if it has this tag.
    pub fn optional(&mut self, tag: u8) -> Result<Option<Item<'a>>, DerError> {
        if self.peek() == Some(tag) { self.any().map(Some) } else { Ok(None) }
    }

    /// Reads the next item, which must be a SEQUENCE, and returns a reader for its contents.
    pub fn sequence(&mut self) -> Result<Self, DerError> {
        Ok(self.expect(tag::SEQUENCE)?.items())
    }

    /// Reads an integer that must fit in a `u32`.
    pub fn small(&mut self) -> Result<u32, DerError> {
        let body = self.expect(tag::INTEGER)?.body;
        let digits = match body {
            [0, rest @ ..] => rest,
            [first, ..] if *first < 0x80 => body,
            _ => return Err(DerError("negative integer")),
        };
        if digits.len() > 4 {
            return Err(DerError("integer too large"));
        }
        Ok(digits.iter().fold(0, |number, digit| number << 8 | u32::from(*digit)))
    }

    /// Reads a bit string that must consist of whole bytes.
    pub fn bits(&mut self) -> Result<&'a [u8], DerError> {
        match self.expect(tag::BIT_STRING)?.body {
            [0, bytes @ ..] => Ok(bytes),
            _ => Err(DerError("bit string is not byte-aligned")),
        }
    }

    /// Fails if any input remains.
    pub const fn end(&self) -> Result<(), DerError> {
        if self.is_empty() { Ok(()) } else { Err(DerError("trailing data")) }
    }
}

/// Encodes an item whose body is the concatenation of `parts`.
///
/// # Panics
/// If the parts are longer than 64 KiB together.
pub fn put(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    let [high, low] = u16::try_from(body.len()).expect("keys are short").to_be_bytes();
    let mut item = match (high, low) {
        (0, 0..=0x7f) => vec![tag, low],
        (0, _) => vec![tag, 0x81, low],
        _ => vec![tag, 0x82, high, low],
    };
    item.extend(body);
    item
}

/// Formats an object identifier in dotted decimal notation.
pub fn oid_text(body: &[u8]) -> String {
    let mut numbers: Vec<u64> = Vec::new();
    let mut number: u64 = 0;
    for byte in body {
        // No known identifier has a component beyond 64 bits, so overflow is harmless.
        number = number.wrapping_shl(7) | u64::from(byte & 0x7f);
        if byte & 0x80 == 0 {
            if numbers.is_empty() {
                let root = (number / 40).min(2);
                numbers.push(root);
                numbers.push(number - 40 * root);
            } else {
                numbers.push(number);
            }
            number = 0;
        }
    }
    let words: Vec<_> = numbers.iter().map(u64::to_string).collect();
    words.join(".")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_items_are_parsed() {
        let mut der = Der(&[0x30, 3, 2, 1, 5, 4, 0x81, 1, 9]);
        let mut inner = der.sequence().unwrap();
        assert_eq!(inner.small(), Ok(5));
        assert_eq!(inner.end(), Ok(()));
        let item = der.any().unwrap();
        assert_eq!((item.tag, item.body, item.whole), (tag::OCTET_STRING, &[9][..], &[4, 0x81, 1, 9][..]));
        assert!(der.is_empty());
        assert!(der.any().is_err());
    }

    #[test]
    fn encoded_items_round_trip() {
        for len in [0, 1, 0x7f, 0x80, 0xff, 0x100, 0xffff] {
            let (body, tail) = (vec![7; len], [8; 3]);
            let whole = put(tag::OCTET_STRING, &[&body]);
            let mut der = Der(&whole);
            assert_eq!(der.expect(tag::OCTET_STRING).unwrap().body, body);
            assert!(der.is_empty());
            if len < 0x100 {
                assert_eq!(Der(&put(tag::SET, &[&body, &tail])).any().unwrap().body, [&body[..], &tail].concat());
            }
        }
    }

    #[test]
    fn arbitrary_bytes_cause_no_panic() {
        for bytes in [
            &[][..],
            &[0x30],
            &[0x30, 0x80, 0, 0],
            &[0x30, 0x84, 0xff, 0xff, 0xff, 0xff],
            &[0x30, 0x85, 1, 0, 0, 0, 0],
            &[0x30, 0x82, 1],
            &[0x30, 2, 1],
            &[0x1f, 1, 1],
        ] {
            assert!(Der(bytes).any().is_err(), "{bytes:?}");
        }
        assert!(Der(&[2, 1, 0x80]).small().is_err());
        assert!(Der(&[2, 5, 1, 0, 0, 0, 0]).small().is_err());
        assert_eq!(Der(&[2, 2, 0, 0x80]).small(), Ok(128));
        assert!(Der(&[3, 0]).bits().is_err());
        assert!(Der(&[3, 1, 3]).bits().is_err());
    }

    #[test]
    fn object_identifiers() {
        assert_eq!(oid_text(&[0x55, 4, 3]), "2.5.4.3");
        assert_eq!(oid_text(&[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 1]), "1.2.840.113549.1.9.1");
        assert_eq!(oid_text(&[0x88, 0x37]), "2.999");
        assert_eq!(oid_text(&[]), "");
    }
}
