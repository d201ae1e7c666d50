//! Compresses the body of an object while it is gathered.
//!
//! The `snap` crate wants the whole input, and room for the worst case. Mapping that memory for each object cost more
//! than compressing it. But snappy works on independent blocks, so compressing each at once gives the same bytes.

use crate::storage::compression::{PIECE_LEN, Packer, stream_start};

/// A body in progress.
pub(super) struct Compressor {
    packer: Packer,
    len: usize,
    /// The input of the current block.
    pending: Vec<u8>,
    /// The output of the earlier blocks, without their lengths.
    compressed: Vec<u8>,
}

impl Compressor {
    pub(super) fn new() -> Self {
        Self { packer: Packer::default(), len: 0, pending: Vec::new(), compressed: Vec::new() }
    }

    /// The number of bytes before compression.
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(super) fn push(&mut self, mut bytes: &[u8]) {
        self.len += bytes.len();
        while let Some((first, rest)) = bytes.split_at_checked(PIECE_LEN - self.pending.len()) {
            self.pending.extend_from_slice(first);
            self.end_block();
            bytes = rest;
        }
        self.pending.extend_from_slice(bytes);
    }

    fn end_block(&mut self) {
        self.packer.pack(&self.pending, &mut self.compressed);
        self.pending.clear();
    }

    /// Returns `header_len` zeros, followed by the body in snappy's raw format. An empty body takes no bytes.
    pub(super) fn finish(mut self, header_len: usize) -> Vec<u8> {
        self.end_block();
        let mut front = vec![0; header_len];
        front.extend(stream_start(self.len).filter(|_| self.len > 0));
        self.compressed.splice(..0, front);
        self.compressed
    }
}

#[cfg(test)]
mod tests {
    use snap::raw::Encoder;

    use super::*;
    use crate::random::Random;

    #[test]
    fn any_pieces_give_the_same_bytes_as_the_library() {
        assert_eq!(Compressor::new().finish(3), [0; 3]);
        let mut random = Random::split_mix(1);
        let edges = [2, 1 << 7, 1 << 14, PIECE_LEN, PIECE_LEN + (1 << 7), 1 << 21];
        for values in [1, 4, 256] {
            let bytes: Vec<_> = (0..=1 << 21).map(|_| random.below(values) as u8).collect();
            for len in edges.into_iter().flat_map(|edge| edge - 1..=edge + 1) {
                let expected = Encoder::new().compress_vec(&bytes[..len]).unwrap();
                for piece_len in [77, PIECE_LEN, len] {
                    let mut body = Compressor::new();
                    bytes[..len].chunks(piece_len).for_each(|piece| body.push(piece));
                    assert!(body.finish(3)[3..] == expected, "{len} bytes with {values} values, by {piece_len}");
                }
            }
        }
    }
}
