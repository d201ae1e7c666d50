//! A small keyed hash function for map keys, deterministic for a given seed.
//!
//! The function is keyed because clients choose the paths. A client that could predict collisions could grow one bucket
//! without limit.
//!
//! The function belongs to the multiply-and-fold family (wyhash, foldhash). Each step XORs two 8-byte words of input
//! with masks and multiplies the two results. It then folds the two halves of the 128-bit product into one word.
//!
//! The family has a known weakness. An attacker who knows a mask can send that mask as input, so that the XOR yields
//! zero. The product is then zero too, and the other input word has no effect on the hash. foldhash with a *fixed*
//! state is open to this attack, because one of its two masks is a public constant.
//!
//! This module derives both masks from the secret seed, so an attacker knows neither. The first mask also depends on
//! the input hashed so far.

/// Arbitrary constants for mixing bits. They are the first hexadecimal digits of pi after the point, with the lowest
/// bit set to make each number odd.
const PI: [u64; 4] = [0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7345, 0xa409_3822_299f_31d1, 0x082e_fa98_ec4e_6c89];

/// Hashes bytes with a seed. All 64 bits of the result are well mixed.
///
/// The result depends only on the arguments. A run that is repeated with the same seed therefore iterates over its maps
/// in the same order.
#[inline]
pub(crate) fn hash_bytes(seed: u64, bytes: &[u8]) -> u64 {
    // Equivalent to `PrefixHasher` but takes fewer instructions, which matters because every request hashes its path.
    let mask = fold(seed ^ PI[1], PI[0]);
    let mut state = fold(seed ^ PI[3], PI[2]);
    let mut rest = bytes;
    while rest.len() > 16 {
        let (head, tail) = rest.split_at(16);
        state = fold(word(&head[..8]) ^ state, word(&head[8..]) ^ mask);
        rest = tail;
    }
    finish(state, mask, rest, bytes.len())
}

/// Computes [`hash_bytes`] of several prefixes of the same bytes, in time proportional to the longest prefix.
#[derive(Debug)]
pub(crate) struct PrefixHasher<'a> {
    rest: &'a [u8],
    /// The number of bytes that are already hashed into `state`. `rest` holds the remaining bytes.
    passed: usize,
    mask: u64,
    state: u64,
}

impl<'a> PrefixHasher<'a> {
    /// Creates a hasher for prefixes of `bytes`.
    #[inline]
    pub(crate) fn new(seed: u64, bytes: &'a [u8]) -> Self {
        Self { rest: bytes, passed: 0, mask: fold(seed ^ PI[1], PI[0]), state: fold(seed ^ PI[3], PI[2]) }
    }

    /// The hash of the first `end` bytes. `end` must not decrease between calls.
    #[inline]
    pub(crate) fn hash_to(&mut self, end: usize) -> u64 {
        while end - self.passed > 16 {
            let (head, tail) = self.rest.split_at(16);
            self.state = fold(word(&head[..8]) ^ self.state, word(&head[8..]) ^ self.mask);
            (self.rest, self.passed) = (tail, self.passed + 16);
        }
        finish(self.state, self.mask, &self.rest[..end - self.passed], end)
    }
}

/// Completes the hash of an input of `length` bytes. `rest` is the end of the input that has not been hashed yet, at
/// most 16 bytes.
#[inline(always)]
fn finish(mut state: u64, mask: u64, rest: &[u8], length: usize) -> u64 {
    let n = rest.len();
    let (a, b) = if n >= 8 {
        (word(&rest[..8]), word(&rest[n - 8..]))
    } else if n >= 4 {
        (half(&rest[..4]), half(&rest[n - 4..]))
    } else if n > 0 {
        (u64::from(rest[0]), u64::from(rest[n / 2]) << 8 | u64::from(rest[n - 1]))
    } else {
        (0, 0)
    };
    // Mix in the length. Otherwise inputs such as "x" and "xx" would collide, because they give the same pair `(a, b)`.
    state = fold(a ^ state, b ^ mask.rotate_left(32) ^ length as u64);
    fold(state ^ mask, PI[1])
}

/// [`hash_bytes`] of a string.
#[inline]
pub(crate) fn hash_str(seed: u64, key: &str) -> u64 {
    hash_bytes(seed, key.as_bytes())
}

#[inline(always)]
fn fold(a: u64, b: u64) -> u64 {
    let full = u128::from(a) * u128::from(b);
    (full as u64) ^ ((full >> 64) as u64)
}

#[inline(always)]
fn word(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(bytes.try_into().expect("a word is eight bytes"))
}

#[inline(always)]
fn half(bytes: &[u8]) -> u64 {
    u64::from(u32::from_be_bytes(bytes.try_into().expect("half a word is four bytes")))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn keys_of_every_length_differ_and_seeds_matter() {
        let mut seen = BTreeSet::new();
        for seed in [0, 1, u64::MAX, 0x243f_6a88_85a3_08d3] {
            for n in 0..200 {
                assert!(seen.insert(hash_bytes(seed, &vec![0; n])), "zeros, length {n}, seed {seed}");
                assert!(seen.insert(hash_bytes(seed, &vec![b'a'; n + 1])), "letters, length {n}, seed {seed}");
            }
        }
    }

    #[test]
    fn incremental_prefix_hashes_match_one_shot_hashes() {
        let bytes: Vec<u8> = (0..100).collect();
        for step in 1..40 {
            let mut hasher = PrefixHasher::new(7, &bytes);
            for end in (0..=bytes.len()).step_by(step) {
                assert_eq!(hasher.hash_to(end), hash_bytes(7, &bytes[..end]), "the first {end} in steps of {step}");
            }
        }
    }

    /// Numbered names differ only in a few low bits of a few bytes. A weak hash would distribute such names unevenly.
    #[test]
    fn every_bit_of_numbered_paths_is_balanced() {
        const N: u32 = 20_000;
        for prefix in ["/", "/a/", "/service/locks/lock-", "/a/rather/long/path/that/takes/several/steps/n-"] {
            let mut ones = [0u32; 64];
            for n in 0..N {
                let hash = hash_str(7, &format!("{prefix}{n:010}"));
                for (bit, count) in ones.iter_mut().enumerate() {
                    *count += (hash >> bit & 1) as u32;
                }
            }
            for (bit, &count) in ones.iter().enumerate() {
                // Allow six standard deviations. One standard deviation is sqrt(20000) / 2 = 71.
                assert!(count.abs_diff(N / 2) < 430, "bit {bit} of {prefix}: {count} of {N}");
            }
        }
    }
}
