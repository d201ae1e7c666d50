//! Shorthands for reading certificates and key stores with the crate `bcder`.
//!
//! These formats should be DER, but Java accepts the looser BER, so this module does too. The input is untrusted. bcder
//! does not recurse, and allocates nothing based on a length in the input.

use std::convert::Infallible;

use bcder::decode::{BytesSource, Constructed, ContentError, DecodeError};
use bcder::{Captured, Mode, OctetString, Oid, Tag};
use bytes::Bytes;
use thiserror::Error;

/// A reader for consecutive values.
pub type Reader<'a> = Constructed<'a, BytesSource>;

/// The result of reading from a [`Reader`].
pub type Decoded<T> = Result<T, DecodeError<Infallible>>;

/// The input is malformed.
#[derive(Debug, Error)]
#[error("malformed DER: {0}")]
pub struct DerError(pub(super) ContentError);

/// Decodes the start of `bytes` with `read`, and ignores the rest.
pub fn decode<T>(bytes: &[u8], read: impl FnOnce(&mut Reader<'_>) -> Decoded<T>) -> Result<T, DerError> {
    Mode::Ber.decode(Bytes::copy_from_slice(bytes), read).map_err(|error| DerError(error.into()))
}

/// Decodes the sequence at the start of `bytes`. `read` must read all of its fields.
pub fn decode_sequence<T>(bytes: &[u8], read: impl FnOnce(&mut Reader<'_>) -> Decoded<T>) -> Result<T, DerError> {
    decode(bytes, |reader| reader.take_sequence(read))
}

/// Reads all remaining values, which must be sequences.
pub fn sequences<T>(reader: &mut Reader<'_>, mut read: impl FnMut(&mut Reader<'_>) -> Decoded<T>) -> Decoded<Vec<T>> {
    std::iter::from_fn(|| reader.take_opt_sequence(&mut read).transpose()).collect()
}

/// Returns all remaining values without decoding them.
pub fn rest(reader: &mut Reader<'_>) -> Decoded<Captured> {
    // bcder's `capture_all` fails at the end of a value with an indefinite length.
    reader.capture(|reader| {
        while reader.skip_opt(|_, _, _| Ok(()))?.is_some() {}
        Ok(())
    })
}

/// Reads the contents of a primitive value without interpreting them.
pub fn primitive(reader: &mut Reader<'_>, tag: Tag) -> Decoded<Bytes> {
    reader.take_primitive_if(tag, |value| value.take_all())
}

/// Reads an octet string.
pub fn octets(reader: &mut Reader<'_>) -> Decoded<Bytes> {
    OctetString::take_from(reader).map(OctetString::into_bytes)
}

/// Reads an object identifier, and returns it in dotted decimal notation.
pub fn oid(reader: &mut Reader<'_>) -> Decoded<String> {
    Oid::take_from(reader).map(|oid| oid_text(oid.as_ref()))
}

/// Formats an object identifier in dotted decimal notation. bcder cannot format components of 26 bits or more.
pub(super) fn oid_text(body: &[u8]) -> String {
    let mut words = Vec::new();
    for component in body.split_inclusive(|byte| byte & 0x80 == 0) {
        let append = |number: u128, byte: &u8| Some(number.checked_mul(128)? | u128::from(byte & 0x7f));
        words.push(match component.iter().try_fold(0, append) {
            Some(number) if words.is_empty() => {
                let root = (number / 40).min(2);
                format!("{root}.{}", number - 40 * root)
            }
            Some(number) => number.to_string(),
            // The longest components in use are UUIDs. Longer ones must still differ, because subjects become ids.
            None => format!("{component:02x?}"),
        });
    }
    words.join(".")
}

/// An `AlgorithmIdentifier` (RFC 5280, 4.1.1.2).
#[derive(Debug)]
pub struct Algorithm {
    /// The algorithm's object identifier.
    pub oid: String,
    /// The encoded parameters, whose type depends on the algorithm.
    pub parameters: Captured,
}

impl Algorithm {
    /// Reads the sequence.
    pub fn read(reader: &mut Reader<'_>) -> Decoded<Self> {
        reader.take_sequence(Self::read_fields)
    }

    /// Reads the fields of the sequence.
    pub fn read_fields(fields: &mut Reader<'_>) -> Decoded<Self> {
        Ok(Self { oid: oid(fields)?, parameters: rest(fields)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn impossible_lengths_are_errors() {
        for bytes in [
            &[][..],
            &[0x30],
            &[0x30, 0x80],
            &[0x30, 0x84, 0xff, 0xff, 0xff, 0xff],
            &[0x30, 0x85, 1, 0, 0, 0, 0],
            &[0x30, 0x80, 4, 0x88, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xf6, 0, 0],
            &[0x30, 0x82, 1],
            &[0x30, 2, 1],
            &[0x1f, 1, 1],
        ] {
            assert!(decode_sequence(bytes, rest).is_err(), "{bytes:?}");
        }
    }

    #[test]
    fn deep_nesting_does_not_overflow_the_stack() {
        let bytes = [[0x30, 0x80].repeat(100_000), [0, 0].repeat(100_000)].concat();
        assert!(decode_sequence(&bytes, rest).is_ok());
        assert!(decode_sequence(&bytes[..bytes.len() - 2], rest).is_err());
    }

    #[test]
    fn object_identifiers() {
        assert_eq!(oid_text(&[0x55, 4, 3]), "2.5.4.3");
        assert_eq!(oid_text(&[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 1]), "1.2.840.113549.1.9.1");
        assert_eq!(oid_text(&[0x88, 0x37]), "2.999");
        assert_eq!(oid_text(&[0x2a, 0xff, 0xff, 0xff, 0x7f]), "1.2.268435455");
        assert_eq!(oid_text(&[]), "");
        let long = |first| oid_text(&[&[0x69, first][..], &[0xff; 17], &[0x7f]].concat());
        assert_eq!(long(0x83), format!("2.25.{}", u128::MAX));
        assert_ne!(long(0x87), long(0x8b));
    }
}
