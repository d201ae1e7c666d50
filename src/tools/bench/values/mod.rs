//! The data that the benchmark stores. A server or a disk that compresses must gain only what it would gain with real data.
//!
//! A value begins with its znode's number, if it is long enough for that. The rest is the *body*. Any value can be checked
//! without knowing which write has stored it.

mod text;

use std::sync::Arc;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use zoo_core::random::{Random, mix};

use super::digits::{DIGITS, digits};

/// The texts of a kind take about this many bytes. That is far more than the window of a fast compressor.
const TEXTS_BYTES: usize = 4 << 20;
const TEXTS_MAX: usize = 1024;

/// What the values resemble.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    /// Random bytes that do not compress, like what a client has compressed or encrypted
    #[default]
    Opaque,
    /// Compact JSON like a topic in Kafka; snappy shrinks it about 2.4 times
    Partitions,
    /// Indented JSON like a collection's state in Solr; about 6.6 times
    Shards,
    /// Indented JSON like an ideal state in Helix; about 9 times
    Segments,
}

impl Kind {
    pub(super) fn name(self) -> String {
        self.to_possible_value().expect("every kind has a name").get_name().to_owned()
    }

    /// The kind whose large values snappy shrinks most nearly by this ratio.
    pub(super) fn compressing_by(ratio: f64) -> Self {
        match ratio {
            ..1.5 => Self::Opaque,
            ..4.0 => Self::Partitions,
            ..7.7 => Self::Shards,
            _ => Self::Segments,
        }
    }
}

/// The values of one kind and length.
#[derive(Clone, Debug)]
pub(super) struct Values {
    len: usize,
    bodies: Bodies,
}

#[derive(Clone, Debug)]
enum Bodies {
    /// Each write XORs all words with a mask of its own. So no two bodies have a string in common.
    Masked(Arc<[u8]>),
    /// A znode's number selects its text.
    Texts(Arc<[Vec<u8>]>),
}

impl Values {
    pub(super) fn new(kind: Kind, len: usize) -> Self {
        let body_len = len.checked_sub(DIGITS).unwrap_or(len);
        let texts = |write| {
            let count = (TEXTS_BYTES / len.max(1)).clamp(2, TEXTS_MAX);
            Bodies::Texts((0..count as u64).map(|seed| text::generate(write, body_len, seed)).collect())
        };
        let bodies = match kind {
            Kind::Opaque => {
                let mut random = Random::new(0);
                Bodies::Masked(
                    std::iter::repeat_with(|| random.next_u64().to_be_bytes()).flatten().take(body_len).collect(),
                )
            }
            Kind::Partitions => texts(text::partitions),
            Kind::Shards => texts(text::shards),
            Kind::Segments => texts(text::segments),
        };
        Self { len, bodies }
    }

    pub(super) fn empty() -> Self {
        Self::new(Kind::Opaque, 0)
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Appends a value for the znode with this `number`. Each write should have another `salt`.
    pub(super) fn put(&self, out: &mut Vec<u8>, number: u32, salt: u64) {
        if self.len >= DIGITS {
            out.extend_from_slice(&digits(number));
        }
        match &self.bodies {
            Bodies::Texts(texts) => out.extend_from_slice(&texts[number as usize % texts.len()]),
            Bodies::Masked(base) => {
                let start = out.len();
                out.extend_from_slice(base);
                let mask = mix(salt);
                let (words, rest) = out[start..].as_chunks_mut();
                for word in words {
                    *word = (u64::from_be_bytes(*word) ^ mask).to_be_bytes();
                }
                rest.iter_mut().zip(mask.to_be_bytes()).for_each(|(byte, mask)| *byte ^= mask);
            }
        }
    }

    /// Whether [`Self::put`] can have written `data` for this `number`.
    pub(super) fn is_of(&self, data: &[u8], number: u32) -> bool {
        let body = match data.split_first_chunk() {
            _ if data.len() != self.len => return false,
            Some((head, _)) if *head != digits(number) => return false,
            Some((_, body)) => body,
            None => data,
        };
        match &self.bodies {
            Bodies::Texts(texts) => body == texts[number as usize % texts.len()],
            Bodies::Masked(base) => has_one_mask(body, base),
        }
    }
}

fn has_one_mask(body: &[u8], base: &[u8]) -> bool {
    let (words, rest) = body.as_chunks();
    let (base_words, base_rest) = base.as_chunks();
    let Some((first, base_first)) = words.first().zip(base_words.first()) else { return true };
    let mask = u64::from_be_bytes(*first) ^ u64::from_be_bytes(*base_first);
    let mut differences = 0;
    for (word, base) in words.iter().zip(base_words) {
        differences |= u64::from_be_bytes(*word) ^ u64::from_be_bytes(*base) ^ mask;
    }
    differences == 0
        && rest.iter().zip(base_rest).zip(mask.to_be_bytes()).all(|((byte, base), mask)| byte ^ base == mask)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(values: &Values, number: u32, salt: u64) -> Vec<u8> {
        let mut out = Vec::new();
        values.put(&mut out, number, salt);
        out
    }

    fn ratio(bytes: &[u8]) -> f64 {
        bytes.len() as f64 / snap::raw::Encoder::new().compress_vec(bytes).unwrap().len() as f64
    }

    #[test]
    fn a_value_is_recognized_unless_a_byte_differs() {
        for (&kind, len) in Kind::value_variants().iter().flat_map(|kind| [0, 5, 9, 25, 100].map(|len| (kind, len))) {
            let values = Values::new(kind, len);
            let data = value(&values, 12, 7);
            assert!(data.len() == len && values.is_of(&data, 12), "{kind:?} {len}");
            assert!(len < DIGITS || !values.is_of(&data, 13));
            assert!(!values.is_of(&[&data[..], b"x"].concat(), 12));
            for at in (0..len).filter(|_| len >= 25) {
                let mut wrong = data.clone();
                wrong[at] ^= 1;
                assert!(!values.is_of(&wrong, 12), "{kind:?} {len} {at}");
            }
        }
    }

    #[test]
    fn values_compress_as_their_kind_says() {
        let expected = [(Kind::Opaque, 1.0), (Kind::Partitions, 2.4), (Kind::Shards, 6.6), (Kind::Segments, 9.0)];
        for (kind, expected) in expected {
            let found = ratio(&value(&Values::new(kind, 100_000), 0, 0));
            assert!((found / expected - 1.0).abs() < 0.15 && Kind::compressing_by(found) == kind, "{kind:?}: {found}");
        }
    }

    #[test]
    fn opaque_writes_to_one_znode_do_not_compress_together() {
        let values = Values::new(Kind::Opaque, 1000);
        assert!(ratio(&Vec::from_iter((0..100).flat_map(|salt| value(&values, 3, salt)))) < 1.01);
    }
}
