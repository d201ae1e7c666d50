//! Saved runs, and `zoo-server bench compare`.

mod comparison;
mod rounds;
mod saved;

use serde_json::json;

pub(super) use self::comparison::{Comparison, Pair, Verdict, factor_text, gain_text};
pub(super) use self::rounds::Rounds;
#[cfg(test)]
pub(super) use self::saved::sample;
pub(super) use self::saved::{Pace, Saved, grouped_by, server_names};
use super::args::CompareArgs;
use super::failure::Failure;

/// Returns false if the second server is slower in a pair.
pub(super) fn compare(args: &CompareArgs) -> Result<bool, Failure> {
    let mut runs = Vec::new();
    for (index, file) in [&args.first].into_iter().chain(&args.second).enumerate() {
        runs.extend(Saved::read(file, index)?);
    }
    let [first, second] = &grouped_by(&runs, |run| (run.file, run.hosts()))[..] else {
        let advice = "name two files with one server each, or one file from --against";
        return Err(Failure::Usage(format!("these are not the runs of two servers: {advice}")));
    };
    let mut comparison = Comparison::new(first, second, args.tolerance);
    if let Some(second) = &args.second {
        for (name, file) in comparison.servers.iter_mut().zip([&args.first, second]) {
            *name += &format!(" ({})", file.display());
        }
    }
    if comparison.pairs.is_empty() {
        let keys = comparison::differences(first[0], second[0]).join(", ");
        return Err(Failure::Usage(format!("no runs have the same load and rate; the first ones differ in: {keys}")));
    }
    args.output.result(&comparison.to_text(), &json!(comparison));
    if comparison.count(Verdict::Slower) > 0 {
        Ok(false)
    } else if comparison.count(Verdict::Undecided) > 0 {
        Err(Failure::Usage(
            "the rounds are too few, or differ too much: use more --rounds, a longer --duration, or quieter machines"
                .to_owned(),
        ))
    } else if comparison.count(Verdict::BothFailed) == comparison.pairs.len() {
        Err(Failure::Usage("both servers have failed in every pair: use a lower rate, or a wider goal".to_owned()))
    } else {
        Ok(true)
    }
}
