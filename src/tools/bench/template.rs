//! Pre-encoded requests: a frame to copy, with placeholders for numbers.
//!
//! Numbers in paths and data are always written with nine decimal digits. All frames of one kind therefore have the
//! same length, and a number can be filled in without encoding the request again.

use zoo_core::wire::header::{RequestHeader, Xid};
use zoo_core::wire::jute::put_frame;
use zoo_core::wire::op::OpCode;

/// Every number in a path or in data is written with exactly this many decimal digits.
pub(super) const DIGITS: usize = 9;

/// The largest number that fits in a placeholder.
pub(super) const NUMBER_MAX: u32 = 999_999_999;

/// Placeholders that mark where a template's path or data needs a number. The caller passes the numbers when it builds
/// a request. The first number replaces `PLACEHOLDERS[0]`, and the second replaces `PLACEHOLDERS[1]`. The placeholders
/// consist of control characters, which a valid path never contains.
pub(super) const PLACEHOLDERS: [&str; 2] = [PLACEHOLDER_0, PLACEHOLDER_1];
const PLACEHOLDER_0: &str = "\u{1}\u{1}\u{1}\u{1}\u{1}\u{1}\u{1}\u{1}\u{1}";
const PLACEHOLDER_1: &str = "\u{2}\u{2}\u{2}\u{2}\u{2}\u{2}\u{2}\u{2}\u{2}";

/// A frame with placeholders.
#[derive(Clone, Debug)]
pub(super) struct Template {
    frame: Vec<u8>,
    /// One pair per placeholder. The first value is the placeholder's byte offset in `frame`. The second is an index
    /// into the `numbers` argument of `put`, and selects the number to write there.
    gaps: Vec<(usize, usize)>,
}

impl Template {
    /// Builds the template of an `op` request. `encode` appends the request's body, and writes one of the placeholders
    /// in [`PLACEHOLDERS`] wherever a number is to be inserted later.
    pub(super) fn new(op: OpCode, encode: impl FnOnce(&mut Vec<u8>)) -> Self {
        let mut frame = Vec::new();
        put_frame(&mut frame, |out| {
            RequestHeader { xid: Xid(0), op }.encode(out);
            encode(out);
        });
        let mut gaps = Vec::new();
        let mut at = 0;
        while let Some(window) = frame.get(at..at + DIGITS) {
            match PLACEHOLDERS.iter().position(|place| place.as_bytes() == window) {
                Some(number) => {
                    gaps.push((at, number));
                    at += DIGITS;
                }
                None => at += 1,
            }
        }
        Self { frame, gaps }
    }

    /// Renumbers the placeholders so that each operation of a multi gets its own key. The argument `each` is the number
    /// of placeholders per operation. Afterwards, `put` fills the placeholders of the first operation with
    /// `numbers[0]`, those of the second with `numbers[1]`, and so on.
    pub(super) fn renumbered(mut self, each: usize) -> Self {
        for (at, gap) in self.gaps.iter_mut().enumerate() {
            gap.1 = at / each;
        }
        self
    }

    /// The length of the frame in bytes.
    #[cfg(test)]
    pub(super) const fn len(&self) -> usize {
        self.frame.len()
    }

    /// Appends a copy of the frame to `out`. In the copy, sets the xid to `xid` and fills each placeholder with its
    /// value from `numbers`.
    pub(super) fn put(&self, out: &mut Vec<u8>, xid: i32, numbers: &[u32]) {
        let start = out.len();
        out.extend_from_slice(&self.frame);
        let frame = &mut out[start..];
        frame[4..8].copy_from_slice(&xid.to_be_bytes());
        for &(at, number) in &self.gaps {
            frame[at..at + DIGITS].copy_from_slice(&digits(numbers[number]));
        }
    }
}

/// Formats a number as nine decimal digits, with leading zeros.
pub(super) fn digits(number: u32) -> [u8; DIGITS] {
    assert!(number <= NUMBER_MAX, "numbers of requests are bounded by the options and by NUMBER_MAX");
    let mut digits = [b'0'; DIGITS];
    let mut rest = number;
    for digit in digits.iter_mut().rev() {
        *digit += (rest % 10) as u8;
        rest /= 10;
    }
    digits
}

/// The data that the benchmark stores in a znode. The data starts with the key's nine-digit number, and the rest is
/// letters. Data shorter than nine bytes has only letters.
#[derive(Clone, Debug)]
pub(super) struct Pattern {
    len: usize,
    letters: Vec<u8>,
}

impl Pattern {
    pub(super) fn new(len: usize) -> Self {
        let letters_len = if len >= DIGITS { len - DIGITS } else { len };
        Self { len, letters: (0..letters_len).map(|at| b'a' + (at % 26) as u8).collect() }
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Returns the znode data for a request template. The data starts with the placeholder `PLACEHOLDERS[place]`, which
    /// each request later replaces with a number, such as its key's number.
    pub(super) fn with_placeholder(&self, place: usize) -> Vec<u8> {
        let mut data = Vec::with_capacity(self.len);
        if self.len >= DIGITS {
            data.extend_from_slice(PLACEHOLDERS[place].as_bytes());
        }
        data.extend_from_slice(&self.letters);
        data
    }

    /// Whether `data` is the expected data of key `number`.
    pub(super) fn is_of(&self, data: &[u8], number: u32) -> bool {
        if self.len < DIGITS {
            return data == self.letters;
        }
        data.split_first_chunk::<DIGITS>().is_some_and(|(head, tail)| *head == digits(number) && tail == self.letters)
    }
}

#[cfg(test)]
mod tests {
    use zoo_core::wire::jute::Reader;
    use zoo_core::wire::request::SetDataRequest;

    use super::*;

    #[test]
    fn numbers_have_nine_digits() {
        assert_eq!(&digits(0), b"000000000");
        assert_eq!(&digits(1_203), b"000001203");
        assert_eq!(&digits(NUMBER_MAX), b"999999999");
    }

    #[test]
    fn filled_template_decodes_as_the_request() {
        for len in [0, 5, 8, 9, 100] {
            let pattern = Pattern::new(len);
            let path = format!("/bench/{}/x{}", PLACEHOLDERS[1], PLACEHOLDERS[0]);
            let data = pattern.with_placeholder(0);
            assert_eq!(data.len(), len);
            let template = Template::new(OpCode::SET_DATA, |out| {
                SetDataRequest { path: path.into(), data: Some(&data), version: -1 }.encode(out);
            });
            let mut out = Vec::new();
            template.put(&mut out, 77, &[12, 34]);
            assert_eq!(out.len(), template.len());
            assert_eq!(out[..4], (out.len() as i32 - 4).to_be_bytes());
            let mut reader = Reader::new(&out[4..]);
            assert_eq!(RequestHeader::decode(&mut reader), Ok(RequestHeader { xid: Xid(77), op: OpCode::SET_DATA }));
            let request = SetDataRequest::decode(&mut reader).expect("a request");
            assert_eq!(request.path, "/bench/000000034/x000000012");
            assert!(pattern.is_of(request.data.expect("data"), 12));
            assert_eq!(pattern.is_of(request.data.expect("data"), 13), len < DIGITS);
            assert!(!pattern.is_of(b"something else", 12));
        }
    }
}
