//! Jute, the encoding of all ZooKeeper records (Apache's `BinaryInputArchive`, `BinaryOutputArchive`). Numbers are big
//! endian. Strings, buffers and vectors have a 32-bit length prefix, where -1 means null.

use std::borrow::Cow;

use ascii::AsciiStr;

use thiserror::Error;

/// The reason why a record cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
// In a `Result`, the error shares its place with the pointer to a decoded path. With a tag of 32 bits, the compiler would
// store that pointer in two halves, and loading it would stall each request.
#[repr(u64)]
pub enum DecodeError {
    /// The input ends before the record is complete.
    #[error("the record ends too early")]
    UnexpectedEnd,
    /// A length below -1.
    #[error("unreasonable length {0}")]
    BadLength(i32),
    /// A required path is null.
    #[error("path must not be null")]
    NullPath,
    /// The required id of an ACL entry is null.
    #[error("ACL id must not be null")]
    NullId,
    /// The record type is unknown.
    #[error("no such record type: {0}")]
    BadType(i32),
}

/// Decodes values sequentially from a slice. The results borrow from the slice.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Reads from the start of `bytes`.
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// The unread bytes.
    pub const fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Whether everything has been read.
    pub const fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// The next `len` bytes.
    #[inline]
    pub fn bytes(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let (head, tail) = self.rest.split_at_checked(len).ok_or(DecodeError::UnexpectedEnd)?;
        self.rest = tail;
        Ok(head)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (head, tail) = self.rest.split_first_chunk::<N>().ok_or(DecodeError::UnexpectedEnd)?;
        self.rest = tail;
        Ok(*head)
    }

    /// Reads one byte.
    #[inline]
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array::<1>().map(|[byte]| byte)
    }

    /// A boolean: any byte but zero is true.
    #[inline]
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        self.u8().map(|byte| byte != 0)
    }

    /// A 32-bit number.
    #[inline]
    pub fn i32(&mut self) -> Result<i32, DecodeError> {
        self.array().map(i32::from_be_bytes)
    }

    /// A 64-bit number.
    #[inline]
    pub fn i64(&mut self) -> Result<i64, DecodeError> {
        self.array().map(i64::from_be_bytes)
    }

    /// Reads a length-prefixed byte buffer. Returns `None` for a null buffer (length -1).
    #[inline]
    pub fn buffer(&mut self) -> Result<Option<&'a [u8]>, DecodeError> {
        match self.i32()? {
            -1 => Ok(None),
            len => self.bytes(usize::try_from(len).map_err(|_| DecodeError::BadLength(len))?).map(Some),
        }
    }

    /// A string; `None` is null. Invalid UTF-8 becomes U+FFFD, as in Java.
    #[inline(always)]
    pub fn ustring_opt(&mut self) -> Result<Option<Cow<'a, str>>, DecodeError> {
        let Some(text) = self.buffer()? else { return Ok(None) };
        // Nearly all text is a short ASCII path. An ASCII check is cheaper than UTF-8 validation.
        Ok(Some(AsciiStr::from_ascii(text).map_or_else(|_| decode_utf8(text), |text| text.as_str().into())))
    }

    /// Reads a string. A null string is returned as an empty one.
    #[inline(always)]
    pub fn ustring(&mut self) -> Result<Cow<'a, str>, DecodeError> {
        Ok(self.ustring_opt()?.unwrap_or_default())
    }

    /// A path. Null is an error, because Apache throws an exception when it handles such a request.
    #[inline(always)]
    pub fn path(&mut self) -> Result<Cow<'a, str>, DecodeError> {
        self.ustring_opt()?.ok_or(DecodeError::NullPath)
    }

    /// Reads the element count of a vector. Returns `None` for -1, which marks a null vector, and 0 for any other
    /// negative count. The count is untrusted: do not use it to size an allocation.
    pub fn count(&mut self) -> Result<Option<usize>, DecodeError> {
        Ok(match self.i32()? {
            -1 => None,
            count => Some(usize::try_from(count).unwrap_or(0)),
        })
    }

    /// Reads a vector of paths. A null vector or a null path is an error, as in [`Reader::path`].
    pub fn paths(&mut self) -> Result<Vec<Cow<'a, str>>, DecodeError> {
        let count = self.count()?.ok_or(DecodeError::NullPath)?;
        let mut paths = Vec::with_capacity(count.min(self.rest.len() / 4));
        for _ in 0..count {
            paths.push(self.path()?);
        }
        Ok(paths)
    }

    /// A vector of strings; null reads as empty.
    pub fn ustrings(&mut self) -> Result<Vec<Cow<'a, str>>, DecodeError> {
        let count = self.count()?.unwrap_or(0);
        // Each string takes at least four bytes, so the input's length caps the allocation even if the count is forged.
        let mut strings = Vec::with_capacity(count.min(self.rest.len() / 4));
        for _ in 0..count {
            strings.push(self.ustring()?);
        }
        Ok(strings)
    }
}

/// Appends values to a byte vector in jute, ZooKeeper's serialization format.
pub trait Put {
    /// A byte.
    fn put_u8(&mut self, value: u8);
    /// Appends a boolean as one byte.
    fn put_bool(&mut self, value: bool) {
        self.put_u8(u8::from(value));
    }
    /// Raw bytes without a length prefix.
    fn put_bytes(&mut self, bytes: &[u8]);
    /// Writes a 32-bit number in big-endian order.
    fn put_i32(&mut self, value: i32) {
        self.put_bytes(&value.to_be_bytes());
    }
    /// Appends a 64-bit integer in big-endian order.
    fn put_i64(&mut self, value: i64) {
        self.put_bytes(&value.to_be_bytes());
    }
    /// Appends a length or count.
    ///
    /// # Panics
    /// If `len` is 2 GiB or more. The frame size limit is far lower.
    fn put_len(&mut self, len: usize) {
        self.put_i32(i32::try_from(len).expect("a jute length is far below 2 GiB: frames are bounded"));
    }
    /// Appends a buffer with its length prefix. `None` is encoded as null (length -1).
    #[inline(always)]
    fn put_buffer(&mut self, buffer: Option<&[u8]>) {
        match buffer {
            None => self.put_i32(-1),
            Some(bytes) => {
                self.put_len(bytes.len());
                self.put_bytes(bytes);
            }
        }
    }
    /// Appends a string as UTF-8, with its length prefix.
    #[inline(always)]
    fn put_ustring(&mut self, string: &str) {
        self.put_len(string.len());
        self.put_bytes(string.as_bytes());
    }
}

impl Put for Vec<u8> {
    #[inline]
    fn put_u8(&mut self, value: u8) {
        self.push(value);
    }

    #[inline]
    fn put_bytes(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

#[cold]
fn decode_utf8(text: &[u8]) -> Cow<'_, str> {
    // Try the strict conversion first: the lossy one is slower, because it works character by character.
    str::from_utf8(text).map_or_else(|_| String::from_utf8_lossy(text), Cow::Borrowed)
}

/// Appends a frame: four bytes of length, then what `fill` appends.
pub fn put_frame(out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.put_i32(0);
    fill(out);
    let len = i32::try_from(out.len() - start - 4).expect("a frame is far below 2 GiB");
    out[start..start + 4].copy_from_slice(&len.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_strings_round_trip() {
        let mut out = Vec::new();
        out.put_i32(-2);
        out.put_i64(i64::MIN);
        out.put_bool(true);
        out.put_ustring("/a");
        out.put_buffer(None);
        out.put_buffer(Some(&[]));
        let mut reader = Reader::new(&out);
        assert_eq!(reader.i32(), Ok(-2));
        assert_eq!(reader.i64(), Ok(i64::MIN));
        assert_eq!(reader.bool(), Ok(true));
        assert_eq!(reader.ustring().as_deref(), Ok("/a"));
        assert_eq!(reader.buffer(), Ok(None));
        assert_eq!(reader.buffer(), Ok(Some(&[][..])));
        assert!(reader.is_empty());
        assert_eq!(reader.u8(), Err(DecodeError::UnexpectedEnd));
    }

    #[test]
    fn absurd_lengths_are_errors_and_allocate_nothing() {
        assert_eq!(Reader::new(&i32::MAX.to_be_bytes()).buffer(), Err(DecodeError::UnexpectedEnd));
        assert_eq!(Reader::new(&(-2_i32).to_be_bytes()).buffer(), Err(DecodeError::BadLength(-2)));
        assert_eq!(Reader::new(&i32::MAX.to_be_bytes()).ustrings(), Err(DecodeError::UnexpectedEnd));
        assert_eq!(Reader::new(&(-7_i32).to_be_bytes()).ustrings(), Ok(vec![]));
    }

    #[test]
    fn invalid_utf8_reads_as_java_reads_it() {
        let mut out = Vec::new();
        out.put_buffer(Some(b"/a\xff"));
        assert_eq!(Reader::new(&out).ustring().as_deref(), Ok("/a\u{fffd}"));
    }
}
