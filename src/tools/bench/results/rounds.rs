//! One server's repeated runs of one setting, and what they say about the noise.

use super::saved::{Pace, Saved, grouped_by};

/// Student's t for 95 %, on both sides, from one degree of freedom on. The last value stands for all higher degrees.
const T_95: [f64; 12] = [12.71, 4.30, 3.18, 2.78, 2.57, 2.45, 2.36, 2.31, 2.26, 2.23, 2.20, 2.18];

/// Positive figures, one from each round. They are averaged as logarithms, so that half and double weigh the same.
#[derive(Debug)]
pub(in crate::bench) struct Samples(Vec<f64>);

impl Samples {
    fn new(figures: impl Iterator<Item = f64>) -> Self {
        Self(figures.filter(|figure| *figure > 0.0).map(f64::ln).collect())
    }

    /// The geometric mean.
    pub(in crate::bench) fn mean(&self) -> Option<f64> {
        (!self.0.is_empty()).then(|| self.log_mean().exp())
    }

    fn log_mean(&self) -> f64 {
        self.0.iter().sum::<f64>() / self.0.len() as f64
    }

    /// The variance of the mean, and its degrees of freedom.
    fn variance(&self) -> Option<(f64, f64)> {
        let count = self.0.len() as f64;
        let mean = self.log_mean();
        let squares: f64 = self.0.iter().map(|figure| (figure - mean).powi(2)).sum();
        (self.0.len() > 1).then(|| (squares / (count - 1.0) / count, count - 1.0))
    }

    /// The factor by which the two means may differ by chance (Welch's test). `None` unless both have several rounds.
    pub(super) fn noise(&self, other: &Self) -> Option<f64> {
        let (own, own_freedom) = self.variance()?;
        let (others, others_freedom) = other.variance()?;
        let freedom = (own + others).powi(2) / (own * own / own_freedom + others * others / others_freedom);
        // Without any variance, that is not a number, and the cast gives 0.
        let factor = T_95[(freedom as usize).clamp(1, T_95.len()) - 1];
        Some((factor * (own + others).sqrt()).exp())
    }
}

/// The runs of one server with one setting.
#[derive(Debug)]
pub(in crate::bench) struct Rounds<'a> {
    pub(in crate::bench) runs: Vec<&'a Saved>,
    pub(in crate::bench) pace: Pace,
}

impl<'a> Rounds<'a> {
    /// Divides a server's runs by their settings.
    pub(in crate::bench) fn all(runs: &[&'a Saved]) -> Vec<Self> {
        let settings = grouped_by(runs.iter().copied(), |run| run.setting());
        settings.into_iter().map(|runs| Self { pace: runs[0].setting().pace, runs }).collect()
    }

    /// The run that stands for each round. For a search, that is the highest rate which has met the goal, if any has.
    pub(in crate::bench) fn results(&self) -> Vec<Option<&'a Saved>> {
        if !matches!(self.pace, Pace::Search(_)) {
            return self.runs.iter().copied().map(Some).collect();
        }
        let best = |steps: Vec<&'a Saved>| {
            steps
                .into_iter()
                .filter(|run| run.meets_goal())
                .reduce(|best, run| if run.rate() > best.rate() { run } else { best })
        };
        grouped_by(self.runs.iter().copied(), |run| (run.file, run.round)).into_iter().map(best).collect()
    }

    pub(in crate::bench) fn samples(&self, figure: impl Fn(&Saved) -> f64) -> Samples {
        Samples::new(self.results().into_iter().flatten().map(figure))
    }

    /// The figure that decides: the throughput of a closed loop, the p99 at a fixed rate, or the rate that a search has found.
    pub(in crate::bench) fn decisive(&self) -> Samples {
        self.samples(|run| match self.pace {
            Pace::ClosedLoop => run.per_second,
            Pace::Rate(_) => run.latency_us.p99,
            Pace::Search(_) => run.rate().unwrap_or(0.0),
        })
    }

    /// Whether a round has had faults, or at least half of them have missed their rate or their goal.
    pub(in crate::bench) fn has_failed(&self) -> bool {
        let results = self.results();
        let missed = results.iter().filter(|run| !run.is_some_and(Saved::is_good)).count();
        2 * missed >= results.len() || results.into_iter().flatten().any(Saved::has_faults)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_noise_is_the_confidence_interval_of_the_logarithms() {
        let samples = |logs: &[f64]| Samples(logs.to_vec());
        let noise = samples(&[0.0, 0.1, 0.2]).noise(&samples(&[1.0, 1.125, 1.25])).unwrap();
        // The standard error is 0.0924, with 3.8 degrees of freedom.
        assert!((noise.ln() - 3.18 * 0.0924).abs() < 0.001, "{noise}");
        assert_eq!(samples(&[1.0, 1.0]).noise(&samples(&[2.0, 2.0])), Some(1.0));
        assert_eq!(samples(&[1.0]).noise(&samples(&[2.0, 2.0])), None);
    }
}
