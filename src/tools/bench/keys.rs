//! The distributions from which keys are chosen.

use zoo_core::random::Random;

/// How keys are chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Deserialize, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Distribution {
    /// All keys are equally likely.
    Uniform,
    /// A few keys get most requests (Zipf's law with exponent 0.99, as in YCSB); key 0 is the most popular.
    Zipfian,
    /// Keys are used in order. After the last key, the sequence starts again.
    Sequential,
}

/// Returns a nearly uniform random number below `bound`, without a division. It multiplies a random number by `bound`
/// and keeps the high half of the product (Lemire's method).
const fn below(random: &mut Random, bound: u32) -> u32 {
    (((random.next_u64() >> 32) * bound as u64) >> 32) as u32
}

/// A number from 0 (inclusive) to 1 (exclusive).
fn unit(random: &mut Random) -> f64 {
    (random.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
}

/// Chooses among the keys `0..count`.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    count: u32,
    random: Random,
    kind: Kind,
}

#[derive(Clone, Debug)]
enum Kind {
    Uniform,
    Zipfian(Zipf),
    /// Uses the keys in sequential order. Each thread starts at a different key and advances by `step`, so that the
    /// keys are divided among the threads.
    Sequential {
        next: u32,
        step: u32,
    },
}

impl Keys {
    /// Creates the key chooser for thread number `thread` out of `threads`.
    pub(super) fn new(distribution: Distribution, count: u32, seed: u64, thread: u32, threads: u32) -> Self {
        assert!(count > 0 && thread < threads, "the options were checked");
        let mut seeds = Random::split_mix(seed ^ u64::from(thread).wrapping_mul(0xA076_1D64_78BD_642F));
        Self {
            count,
            random: Random::split_mix(seeds.next_u64()),
            kind: match distribution {
                Distribution::Uniform => Kind::Uniform,
                Distribution::Zipfian => Kind::Zipfian(Zipf::new(count)),
                Distribution::Sequential => Kind::Sequential { next: thread % count, step: threads % count },
            },
        }
    }

    pub(super) fn next(&mut self) -> u32 {
        match &mut self.kind {
            Kind::Uniform => below(&mut self.random, self.count),
            Kind::Zipfian(zipf) => zipf.key(unit(&mut self.random)),
            Kind::Sequential { next, step } => {
                let key = *next;
                *next = ((u64::from(key) + u64::from(*step).max(1)) % u64::from(self.count)) as u32;
                key
            }
        }
    }
}

/// A Zipfian generator that uses the same closed form as YCSB (Gray et al., "Quickly generating billion-record
/// synthetic databases", 1994).
#[derive(Clone, Debug)]
struct Zipf {
    count: f64,
    alpha: f64,
    eta: f64,
    zeta: f64,
    second: f64,
}

impl Zipf {
    const THETA: f64 = 0.99;

    fn new(count: u32) -> Self {
        let zeta_of = |count: u32| (1..=count).map(|rank| f64::from(rank).powf(-Self::THETA)).sum::<f64>();
        let zeta = zeta_of(count);
        let eta = (1.0 - (2.0 / f64::from(count)).powf(1.0 - Self::THETA)) / (1.0 - zeta_of(2.min(count)) / zeta);
        let second = 1.0 + 0.5_f64.powf(Self::THETA);
        Self { count: f64::from(count), alpha: 1.0 / (1.0 - Self::THETA), eta, zeta, second }
    }

    fn key(&self, chance: f64) -> u32 {
        let scaled = chance * self.zeta;
        if scaled < 1.0 || self.count < 2.0 {
            return 0;
        }
        if scaled < self.second || self.count < 3.0 {
            return 1;
        }
        let key = self.count * (self.eta * chance - self.eta + 1.0).powf(self.alpha);
        // Rounding may yield `count`, which is out of range.
        (key as u32).min(self.count as u32 - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(distribution: Distribution, count: u32, draws: u32) -> Vec<u32> {
        let mut keys = Keys::new(distribution, count, 1, 0, 1);
        let mut counts = vec![0; count as usize];
        (0..draws).for_each(|_| counts[keys.next() as usize] += 1);
        counts
    }

    #[test]
    fn uniform_is_even() {
        let counts = counts(Distribution::Uniform, 100, 100_000);
        assert!(counts.iter().all(|count| (800..1200).contains(count)), "{counts:?}");
    }

    #[test]
    fn zipfian_follows_its_law() {
        let counts = counts(Distribution::Zipfian, 1000, 1_000_000);
        // The key of popularity rank r should get the fraction r^-0.99 / 7.73 of all picks. The divisor is the sum of
        // r^-0.99 over all 1000 ranks.
        assert!((120_000..139_000).contains(&counts[0]), "{}", counts[0]);
        assert!((60_000..70_000).contains(&counts[1]), "{}", counts[1]);
        let tail: u32 = counts[500..].iter().sum();
        assert!((75_000..110_000).contains(&tail), "{tail}");
        for count in 1..4 {
            assert!(self::counts(Distribution::Zipfian, count, 1000).iter().all(|count| *count > 0));
        }
    }

    #[test]
    fn sequential_keys_wrap_around_and_interleave_across_threads() {
        let mut keys = Keys::new(Distribution::Sequential, 5, 1, 1, 2);
        assert_eq!((0..6).map(|_| keys.next()).collect::<Vec<_>>(), [1, 3, 0, 2, 4, 1]);
        assert_eq!(counts(Distribution::Sequential, 3, 9), [3, 3, 3]);
        assert_eq!(counts(Distribution::Sequential, 1, 2), [2]);
    }

    #[test]
    fn keys_are_reproducible_per_seed_and_differ_between_threads() {
        let draw = |seed, thread| {
            let mut keys = Keys::new(Distribution::Uniform, 1 << 30, seed, thread, 2);
            (keys.next(), keys.next())
        };
        assert_eq!(draw(1, 0), draw(1, 0));
        assert_ne!(draw(1, 0), draw(2, 0));
        assert_ne!(draw(1, 0), draw(1, 1));
    }
}
