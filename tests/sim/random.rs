//! A run's source of randomness. All values are drawn here in the order of events, so the seed determines the whole
//! run.

pub use zoo_core::random::{Random, mix};

/// A non-cryptographic hash for comparing bytes.
pub fn fingerprint(bytes: &[u8]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64 ^ bytes.len() as u64;
    let (words, rest) = bytes.as_chunks();
    for word in words {
        hash = mix(hash ^ u64::from_be_bytes(*word));
    }
    rest.iter().fold(hash, |hash, byte| mix(hash ^ u64::from(*byte)))
}
