//! Pairs the runs of two servers that have the same setting, and judges the second against the first.

use std::collections::BTreeSet;

use serde::Serialize;

use super::rounds::Rounds;
use super::saved::{Pace, Saved, server_names};
use crate::bench::goal::RESOLUTION;
use crate::bench::outcome::{rate, time};
use crate::common::columns::{aligned, printable};

/// Noise of more than this factor is no reason to call two servers equal.
const NOISE_MAX: f64 = 2.0;

/// What the second server is, against the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::bench) enum Verdict {
    Faster,
    Slower,
    WithinNoise,
    /// The noise is unknown, or so large that it would hide any difference that matters.
    Undecided,
    BothFailed,
}

/// How many times better the second server is, so above 1 is always good. `None` where the runs do not tell.
#[derive(Clone, Copy, Debug, Serialize)]
pub(in crate::bench) struct Gains {
    throughput: Option<f64>,
    p50: Option<f64>,
    p99: Option<f64>,
    p999: Option<f64>,
}

#[derive(Debug, Serialize)]
pub(in crate::bench) struct Pair {
    pub(in crate::bench) load: String,
    #[serde(skip)]
    pub(in crate::bench) pace: Pace,
    /// The name of the figure that decides.
    measure: &'static str,
    /// That figure of each server, or `None` if it has failed.
    pub(in crate::bench) figures: [Option<f64>; 2],
    rounds: [usize; 2],
    pub(in crate::bench) gain: Option<f64>,
    gains: Gains,
    /// A gain or a loss of up to this factor may be chance.
    noise: Option<f64>,
    pub(in crate::bench) verdict: Verdict,
    #[serde(skip)]
    pub(in crate::bench) rate_of_load: Option<f64>,
}

#[derive(Debug, Serialize)]
pub(in crate::bench) struct Comparison {
    pub(in crate::bench) servers: [String; 2],
    pub(in crate::bench) pairs: Vec<Pair>,
    /// The loads that only one of the servers has run.
    pub(in crate::bench) unpaired: Vec<String>,
}

impl Verdict {
    pub(in crate::bench) const fn words(self) -> &'static str {
        match self {
            Self::Faster => "faster",
            Self::Slower => "slower",
            Self::WithinNoise => "within the noise",
            Self::Undecided => "undecided",
            Self::BothFailed => "both failed",
        }
    }
}

impl Pair {
    fn new(sides: [&Rounds<'_>; 2], tolerance: f64) -> Self {
        let [first, second] = sides;
        let pace = first.pace.clone();
        let figures = sides.map(|side| side.decisive().mean().filter(|_| !side.has_failed()));
        let both = figures[0].zip(figures[1]);
        let is_latency = matches!(pace, Pace::Rate(_));
        let gain = both.map(|(first, second)| if is_latency { first / second } else { second / first });
        // The steps of a search have different rates.
        let has_one_rate = both.is_some() && !matches!(pace, Pace::Search(_));
        let latency = |figure: fn(&Saved) -> f64| {
            has_one_rate.then_some(first.samples(figure).mean()? / second.samples(figure).mean()?)
        };
        let gains = Gains {
            throughput: gain.filter(|_| !is_latency),
            p50: latency(|run| run.latency_us.p50),
            p99: latency(|run| run.latency_us.p99),
            p999: latency(|run| run.latency_us.p999),
        };
        let least = if matches!(pace, Pace::Search(_)) { RESOLUTION } else { 1.0 };
        let noise = both.and_then(|_| first.decisive().noise(&second.decisive())).map(|noise| noise.max(least));
        let verdict = match (figures, gain.zip(noise)) {
            ([None, None], _) => Verdict::BothFailed,
            ([None, _], _) => Verdict::Faster,
            ([_, None], _) => Verdict::Slower,
            (_, None) => Verdict::Undecided,
            (_, Some((gain, noise))) if gain > noise.max(tolerance) => Verdict::Faster,
            (_, Some((gain, noise))) if 1.0 / gain > noise.max(tolerance) => Verdict::Slower,
            (_, Some((_, noise))) if noise > NOISE_MAX => Verdict::Undecided,
            _ => Verdict::WithinNoise,
        };
        Self {
            load: first.runs[0].title(),
            measure: if is_latency { "p99_us" } else { "per_second" },
            pace,
            figures,
            rounds: sides.map(|side| side.results().len()),
            gain,
            gains,
            noise,
            verdict,
            rate_of_load: first.runs[0].rate_of_load(),
        }
    }

    /// The load, the two figures, the gain, the noise and the verdict.
    pub(in crate::bench) fn cells(&self) -> [String; 6] {
        let figure =
            |figure: Option<f64>| figure.map_or_else(|| "failed".to_owned(), |figure| figure_text(&self.pace, figure));
        [
            self.load.clone(),
            figure(self.figures[0]),
            figure(self.figures[1]),
            gain_text(self.gain),
            self.noise.map_or_else(|| "-".to_owned(), |noise| format!("{} ×", factor_text(noise))),
            self.verdict.words().to_owned(),
        ]
    }

    /// The gains in throughput, p50, p99 and p99.9.
    pub(in crate::bench) const fn gains(&self) -> [Option<f64>; 4] {
        [self.gains.throughput, self.gains.p50, self.gains.p99, self.gains.p999]
    }
}

/// Writes the figure that decides at this pace.
fn figure_text(pace: &Pace, figure: f64) -> String {
    match pace {
        Pace::Rate(_) => format!("p99 {}", time((figure * 1e3) as u64)),
        Pace::ClosedLoop | Pace::Search(_) => format!("{} /s", rate(figure)),
    }
}

pub(in crate::bench) fn factor_text(factor: f64) -> String {
    match factor {
        ..1.995 => format!("{factor:.2}"),
        ..9.95 => format!("{factor:.1}"),
        _ => rate(factor.round()),
    }
}

/// The factor is never below 1, and a word gives its direction.
pub(in crate::bench) fn gain_text(gain: Option<f64>) -> String {
    match gain {
        None => "-".to_owned(),
        Some(gain @ 1.0..) => format!("{} × better", factor_text(gain)),
        Some(gain) => format!("{} × worse", factor_text(1.0 / gain)),
    }
}

impl Comparison {
    /// Each server has at least one run.
    pub(in crate::bench) fn new(first: &[&Saved], second: &[&Saved], tolerance_percent: u32) -> Self {
        let tolerance = 1.0 + f64::from(tolerance_percent) / 100.0;
        let mut others = Rounds::all(second);
        let mut pairs = Vec::new();
        let mut unpaired = Vec::new();
        for own in Rounds::all(first) {
            match others.extract_if(.., |other| other.runs[0].setting() == own.runs[0].setting()).next() {
                Some(other) => pairs.push(Pair::new([&own, &other], tolerance)),
                None => unpaired.push(own.runs[0].title()),
            }
        }
        unpaired.extend(others.iter().map(|other| other.runs[0].title()));
        Self { servers: server_names(&[first, second]).try_into().expect("two names"), pairs, unpaired }
    }

    pub(in crate::bench) fn count(&self, verdict: Verdict) -> usize {
        self.pairs.iter().filter(|pair| pair.verdict == verdict).count()
    }

    pub(in crate::bench) fn to_text(&self) -> String {
        let header = ["load", "A", "B", "B is", "noise", "verdict"].map(str::to_owned);
        let rows: Vec<_> = [header].into_iter().chain(self.pairs.iter().map(Pair::cells)).map(Vec::from).collect();
        let mut lines = vec![format!("A: {}", self.servers[0]), format!("B: {}", self.servers[1]), String::new()];
        lines.extend(aligned(&rows));
        lines.extend(self.unpaired.iter().map(|load| format!("Only one of them has run {load}.")));
        printable(&lines)
    }
}

/// Why two runs are no pair.
pub(super) fn differences(first: &Saved, second: &Saved) -> Vec<String> {
    let [first, second] = [first, second].map(Saved::setting);
    let keys: BTreeSet<_> = first.load.keys().chain(second.load.keys()).collect();
    let differing = keys.into_iter().filter(|key| first.load.get(*key) != second.load.get(*key)).cloned();
    differing.chain((first.pace != second.pace).then(|| "rate or goal".to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::saved::sample;
    use super::*;

    fn compare(first: &[Value], second: &[Value], tolerance: u32) -> Comparison {
        let [first, second] = [first, second].map(|runs| Vec::from_iter(runs.iter().cloned().map(sample)));
        Comparison::new(&Vec::from_iter(&first), &Vec::from_iter(&second), tolerance)
    }

    fn verdict(first: &[Value], second: &[Value]) -> Verdict {
        compare(first, second, 5).pairs[0].verdict
    }

    fn closed<const N: usize>(rates: [u32; N]) -> [Value; N] {
        rates.map(|rate| json!({ "per_second": rate }))
    }

    fn paced<const N: usize>(latencies: [u32; N]) -> [Value; N] {
        latencies.map(|p99| json!({ "options.rate": 1000, "latency_us.p99": p99, "sustained": p99 < 9000 }))
    }

    #[test]
    fn a_difference_must_exceed_the_noise_and_the_tolerance() {
        let base = closed([1000, 1010, 990]);
        assert_eq!(verdict(&base, &closed([1200, 1210, 1190])), Verdict::Faster);
        assert_eq!(verdict(&base, &closed([800, 810, 790])), Verdict::Slower);
        assert_eq!(verdict(&base, &closed([1000, 1100, 1300])), Verdict::WithinNoise);
        assert_eq!(verdict(&base, &closed([200, 500, 2000])), Verdict::Undecided);
        assert_eq!(verdict(&base, &closed([960, 961, 959])), Verdict::WithinNoise);
        assert_eq!(compare(&base, &closed([960, 961, 959]), 0).pairs[0].verdict, Verdict::Slower);
        assert_eq!(verdict(&base, &closed([5000])), Verdict::Undecided);
    }

    #[test]
    fn at_a_fixed_rate_the_lower_latency_is_better() {
        let found = compare(&paced([400, 410, 390]), &paced([200, 205, 195]), 5);
        assert_eq!(found.pairs[0].cells()[1..4], ["p99 400 us", "p99 200 us", "2.0 × better"]);
        assert_eq!((found.pairs[0].verdict, found.pairs[0].gains()[0]), (Verdict::Faster, None));
    }

    #[test]
    fn a_server_that_fails_is_never_the_faster_one() {
        assert_eq!(verdict(&paced([400, 400]), &paced([9000, 100])), Verdict::Slower);
        assert_eq!(verdict(&paced([9000]), &paced([8000])), Verdict::Faster);
        assert_eq!(verdict(&paced([9000]), &paced([9001])), Verdict::BothFailed);
        let mut wrong = closed([9000, 9000, 9000]);
        wrong[1]["wrong"] = 1.into();
        assert_eq!(verdict(&closed([10, 10, 10]), &wrong), Verdict::Slower);
    }

    #[test]
    fn only_equal_rates_are_paired_and_a_search_counts_with_its_result() {
        let at = |rate| json!({ "options.rate": rate });
        let found = compare(&[at(100), at(1000)], &[at(1000), at(64_000)], 5);
        assert_eq!((found.pairs.len(), found.pairs[0].gain), (1, Some(1.0)));
        assert_eq!(found.unpaired, ["get at 100 /s", "get at 64,000 /s"]);
        let search = |limit: u32| {
            let step = |round, rate| {
                let goal = json!({ "text": "p99=5ms", "met": rate <= limit, "searched": true });
                json!({ "round": round, "options.rate": rate, "goal": goal })
            };
            Vec::from_iter([0, 1].into_iter().flat_map(|round| [1000, 2000, 4000, 8000].map(|rate| step(round, rate))))
        };
        let found = compare(&search(4000), &search(1000), 5);
        assert_eq!(
            found.pairs[0].cells(),
            ["get within p99=5ms", "4,000 /s", "1,000 /s", "4.0 × worse", "1.10 ×", "slower"]
        );
    }
}
