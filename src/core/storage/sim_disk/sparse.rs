//! The content of a simulated file. Log segments are mostly zeros, and every simulated sync and power cut copies them.
//! To make this cheap, only sectors with data take memory, and copies of a file share these sectors.

use std::ops::Range;
use std::sync::Arc;

pub(super) const SECTOR_LEN: usize = 512;

const ZEROS: &[u8; SECTOR_LEN] = &[0; SECTOR_LEN];

/// A file's content, which behaves like a `Vec<u8>`. If the file ends within a sector, the rest of that sector is zero.
#[derive(Clone, Debug, Default)]
pub(super) struct Sparse {
    len: usize,
    sectors: Vec<Option<Arc<[u8; SECTOR_LEN]>>>,
}

/// Splits the `len` bytes that start at `offset` into one piece per sector. For each piece, yields the sector's number
/// and two ranges. The first range locates the piece in its sector, and the second locates it in the caller's buffer of
/// `len` bytes.
fn pieces(offset: usize, len: usize) -> impl Iterator<Item = (usize, Range<usize>, Range<usize>)> {
    (offset / SECTOR_LEN..(offset + len).div_ceil(SECTOR_LEN)).map(move |sector| {
        let base = sector * SECTOR_LEN;
        let (start, end) = (offset.max(base), (offset + len).min(base + SECTOR_LEN));
        (sector, start - base..end - base, start - offset..end - offset)
    })
}

impl Sparse {
    pub(super) fn zeroed(len: usize) -> Self {
        Self { len, sectors: vec![None; len.div_ceil(SECTOR_LEN)] }
    }

    pub(super) fn of(bytes: &[u8]) -> Self {
        let mut sparse = Self::default();
        sparse.write(0, bytes);
        sparse
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) fn resize(&mut self, len: usize) {
        self.sectors.resize(len.div_ceil(SECTOR_LEN), None);
        if len < self.len
            && let Some(Some(last)) = self.sectors.get_mut(len / SECTOR_LEN)
        {
            Arc::make_mut(last)[len % SECTOR_LEN..].fill(0);
        }
        self.len = len;
    }

    pub(super) fn truncate(&mut self, len: usize) {
        self.resize(len.min(self.len));
    }

    /// Writes `bytes` at `offset`, and extends the file if necessary.
    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.resize(self.len.max(offset + bytes.len()));
        for (sector, inside, outside) in pieces(offset, bytes.len()) {
            let (sector, bytes) = (&mut self.sectors[sector], &bytes[outside]);
            if bytes == ZEROS {
                *sector = None;
            } else {
                Arc::make_mut(sector.get_or_insert_with(|| Arc::new(*ZEROS)))[inside].copy_from_slice(bytes);
            }
        }
    }

    /// Returns the number of bytes read. It is less than the buffer's length if the read reaches the end of the file.
    pub(super) fn read(&self, offset: u64, buffer: &mut [u8]) -> usize {
        let start = usize::try_from(offset).unwrap_or(usize::MAX).min(self.len);
        let len = buffer.len().min(self.len - start);
        for (sector, inside, outside) in pieces(start, len) {
            buffer[outside].copy_from_slice(&self.sectors[sector].as_deref().unwrap_or(ZEROS)[inside]);
        }
        len
    }

    pub(super) fn to_vec(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.len];
        self.read(0, &mut bytes);
        bytes
    }

    /// Whether the range has a byte other than zero.
    pub(super) fn has_data(&self, offset: usize, len: usize) -> bool {
        pieces(offset, len).any(|(sector, inside, _)| match self.sectors.get(sector) {
            Some(Some(sector)) => sector[inside].iter().any(|byte| *byte != 0),
            _ => false,
        })
    }

    /// Copies a sector from `other`, unless the sector extends past the end of this file.
    pub(super) fn copy_sector(&mut self, other: &Self, sector: usize) {
        let start = sector * SECTOR_LEN;
        let end = (start + SECTOR_LEN).min(other.len);
        if start < end && end <= self.len {
            self.sectors[sector].clone_from(&other.sectors[sector]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn a_sparse_file_behaves_like_a_vector_and_copies_are_independent() {
        let mut random = Random::xorshift(7);
        let mut below = |bound: usize| random.index(bound);
        let (mut sparse, mut plain) = (Sparse::default(), Vec::new());
        for _ in 0..5000 {
            let (copy, before) = (sparse.clone(), plain.clone());
            let (offset, len) = (below(32) * 128 + below(2), below(12) * 128 + below(2));
            let there: Vec<u8> = plain.iter().copied().skip(offset).take(len).collect();
            let mut buffer = vec![9; len];
            let read = sparse.read(offset as u64, &mut buffer);
            assert_eq!(buffer[..read], there);
            assert_eq!(sparse.has_data(offset, len), there.iter().any(|byte| *byte != 0));
            if below(4) == 0 {
                sparse.resize(offset);
                plain.resize(offset, 0);
            } else {
                buffer.fill(below(3) as u8);
                sparse.write(offset, &buffer);
                plain.resize(plain.len().max(offset + len), 0);
                plain[offset..offset + len].copy_from_slice(&buffer);
            }
            assert_eq!((&sparse.to_vec(), copy.to_vec()), (&plain, before));
        }
    }
}
