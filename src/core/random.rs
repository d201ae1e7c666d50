//! Seeded pseudo-random numbers, which are the same on every platform. They are not suitable for secrets.
//!
//! The project keeps seeds that reproduce bugs, so no sequence may ever change. That is why this module is not a
//! library, and why it has several algorithms. New code should use [`Random::new`].

/// 2^64 divided by the golden ratio.
const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

/// A seeded generator.
#[derive(Clone, Debug, Default)]
pub struct Random {
    algorithm: Algorithm,
    state: u64,
    /// The number of low bits that [`Random::below`] ignores.
    shift: u8,
}

#[derive(Clone, Copy, Debug, Default)]
enum Algorithm {
    #[default]
    SplitMix,
    Xorshift,
    XorshiftStar,
}

impl Random {
    /// SplitMix64. Adjacent seeds give unrelated sequences.
    pub const fn new(seed: u64) -> Self {
        Self::split_mix(mix(seed.wrapping_add(GOLDEN)) ^ 0x5a00_5a00_5a00_5a00)
    }

    /// SplitMix64 from this state.
    pub const fn split_mix(state: u64) -> Self {
        Self { algorithm: Algorithm::SplitMix, state, shift: 0 }
    }

    /// Xorshift64 from this state, which must not be 0. See [`spread`].
    pub const fn xorshift(state: u64) -> Self {
        Self { algorithm: Algorithm::Xorshift, state, shift: 0 }
    }

    /// Xorshift64* from this state, which must not be 0. See [`spread`].
    pub const fn xorshift_star(state: u64) -> Self {
        Self { algorithm: Algorithm::XorshiftStar, state, shift: 0 }
    }

    /// Makes all bounded numbers ignore the lowest `bits` bits, which are the weakest of a xorshift generator.
    #[must_use]
    pub const fn without_low_bits(self, bits: u8) -> Self {
        Self { shift: bits, ..self }
    }

    /// The next 64 bits.
    #[inline]
    pub const fn next_u64(&mut self) -> u64 {
        match self.algorithm {
            Algorithm::SplitMix => {
                self.state = self.state.wrapping_add(GOLDEN);
                mix(self.state)
            }
            Algorithm::Xorshift => {
                self.state ^= self.state << 13;
                self.state ^= self.state >> 7;
                self.state ^= self.state << 17;
                self.state
            }
            Algorithm::XorshiftStar => {
                self.state ^= self.state >> 12;
                self.state ^= self.state << 25;
                self.state ^= self.state >> 27;
                self.state.wrapping_mul(0x2545_f491_4f6c_dd1d)
            }
        }
    }

    /// A number below `bound`, or 0 if `bound` is 0.
    #[inline]
    pub fn below(&mut self, bound: u64) -> u64 {
        (self.next_u64() >> self.shift).checked_rem(bound).unwrap_or(0)
    }

    /// A number in `low..high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low))
    }

    /// An index in `0..len`, or 0 if `len` is 0.
    #[inline]
    pub fn index(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    /// Bytes that do not compress.
    pub fn bytes(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len.next_multiple_of(8)];
        bytes.as_chunks_mut().0.fill_with(|| self.next_u64().to_be_bytes());
        bytes.truncate(len);
        bytes
    }

    /// True with a probability of `percent` in 100.
    pub fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// True with a probability of `times` in 1000.
    pub fn per_mille(&mut self, times: u64) -> bool {
        self.below(1000) < times
    }

    /// True with a probability of 1 in `times`.
    pub fn one_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }
}

/// Turns any seed, even a small one, into a state for a xorshift generator.
pub const fn spread(seed: u64) -> u64 {
    seed.wrapping_mul(GOLDEN) | 1
}

/// SplitMix64's output function. Each bit of the input affects every bit of the result.
#[inline]
pub const fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_never_change() {
        for (mut random, expected) in [
            (Random::new(7), [807_036, 808_026, 310_984]),
            (Random::split_mix(7), [291_423, 625_217, 913_369]),
            (Random::xorshift(spread(7)), [810_573, 776_333, 594_127]),
            (Random::xorshift_star(spread(7)).without_low_bits(32), [70_359, 69_692, 504_818]),
        ] {
            assert_eq!([(); 3].map(|()| random.below(1_000_003)), expected, "{random:?}");
        }
    }
}
