//! Snappy's raw format, for frames and for the archive's objects.
//!
//! A *stream* is the length of the plain bytes, and then elements that produce them. An element refers only to earlier
//! bytes of its own piece. So the pieces can be compressed one by one, as they arrive.

use snap::raw::{Decoder, Encoder, decompress_len, max_compress_len};

/// Snappy finds repetitions only within this many bytes, so a longer piece gains nothing.
pub(super) const PIECE_LEN: usize = 64 << 10;
/// The most that a compressed frame may hold. A longer frame is stored plain.
pub const PLAIN_LEN_MAX: usize = 16 << 20;
/// Snappy cannot compress better than this. The limit keeps a few hostile bytes from allocating much memory.
pub const RATIO_MAX: usize = 22;
/// A length is stored in groups of seven bits. This bit says that another group follows.
const MORE: u8 = 0x80;

/// Compresses pieces. It keeps its tables and its buffer between them.
#[derive(Debug)]
pub struct Packer {
    encoder: Encoder,
    scratch: Vec<u8>,
}

impl Default for Packer {
    fn default() -> Self {
        Self { encoder: Encoder::new(), scratch: Vec::new() }
    }
}

impl Packer {
    /// Appends the elements that produce `plain`.
    pub(super) fn pack(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        for piece in plain.chunks(PIECE_LEN) {
            self.scratch.resize(self.scratch.len().max(max_compress_len(piece.len())), 0);
            let end = self.encoder.compress(piece, &mut self.scratch).expect("there is room for the worst case");
            out.extend_from_slice(&self.scratch[stream_start(piece.len()).count()..end]);
        }
    }
}

/// The bytes before the elements of a stream that holds `plain_len` bytes.
pub(super) fn stream_start(plain_len: usize) -> impl Iterator<Item = u8> {
    std::iter::successors(Some(plain_len), |rest| Some(rest >> 7).filter(|&rest| rest > 0))
        .map(|rest| rest as u8 | if rest < MORE.into() { 0 } else { MORE })
}

/// Whether a frame is stored compressed, given its two lengths on the disk. A smaller gain is not worth the expansion.
pub(super) const fn is_worth_it(compressed_len: usize, plain_len: usize) -> bool {
    compressed_len <= plain_len - plain_len.div_ceil(8)
}

/// A stream is invalid, or states a length that it may not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BadStream;

impl BadStream {
    pub(super) const IN_FRAME: &str = "the frame cannot be decompressed";
}

/// The length of the plain bytes, as the stream states it.
pub(super) fn stated_len(stream: &[u8], len_max: usize) -> Result<usize, BadStream> {
    decompress_len(stream).ok().filter(|&len| len <= len_max && len / RATIO_MAX <= stream.len()).ok_or(BadStream)
}

/// Replaces the contents of `plain` with those of `stream`. It never grows beyond `len_max`, whatever the stream says.
pub(super) fn expand(stream: &[u8], len_max: usize, plain: &mut Vec<u8>) -> Result<(), BadStream> {
    plain.resize(stated_len(stream, len_max)?, 0);
    Decoder::new().decompress(stream, plain).map(drop).map_err(|_| BadStream)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stream(stated: usize, plain: &[u8]) -> Vec<u8> {
        let mut stream = stream_start(stated).collect();
        Packer::default().pack(plain, &mut stream);
        stream
    }

    #[test]
    fn the_best_ratio_is_within_the_limit() {
        let zeros = vec![0; PLAIN_LEN_MAX];
        let mut plain = vec![1; 5];
        assert_eq!(expand(&stream(zeros.len(), &zeros), PLAIN_LEN_MAX, &mut plain), Ok(()));
        assert!(plain == zeros);
    }

    #[test]
    fn a_stream_never_expands_beyond_what_it_states_or_what_it_may() {
        let zeros = [0; 10_000];
        for (stated, len_max, allocated_max) in
            [(9_999, 1 << 20, 9_999), (10_001, 1 << 20, 10_001), (10_000, 9_999, 0), (1 << 20, 1 << 20, 0)]
        {
            let mut plain = Vec::new();
            assert_eq!(expand(&stream(stated, &zeros), len_max, &mut plain), Err(BadStream), "{stated}");
            assert!(plain.capacity() <= allocated_max, "{stated}");
        }
        assert_eq!(expand(&[], 100, &mut Vec::new()), Err(BadStream));
    }
}
