//! The two sentences with which a report begins. They need no knowledge of the tables.

use crate::bench::outcome::{rate, time};
use crate::bench::results::{Comparison, Pace, Pair, Rounds, Saved, Verdict, factor_text, server_names};

/// `comparisons` are those of each further server with the first.
pub(super) fn sentences(servers: &[Vec<&Saved>], comparisons: &[Comparison]) -> [String; 2] {
    let wins =
        |comparison: &&Comparison| comparison.pairs.iter().filter_map(|pair| pair.gain).map(f64::ln).sum::<f64>();
    let paired = comparisons.iter().filter(|comparison| !comparison.pairs.is_empty());
    let Some(best) = paired.clone().max_by(|a, b| wins(a).total_cmp(&wins(b))) else {
        return match servers {
            [only] => of_one_server(only),
            _ => [
                "These servers cannot be compared, because they have not run the same load at the same rate."
                    .to_owned(),
                "Repeat the runs with equal options, or with --against.".to_owned(),
            ],
        };
    };
    let [first, second] = match &best.pairs[..] {
        [pair] => of_pair(&best.servers, pair),
        _ => of_pairs(best),
    };
    if paired.count() > 1 {
        [format!("The best of the other servers is {}: {first}", best.servers[1]), second]
    } else {
        [first, second]
    }
}

/// How much room a capacity leaves, if the load states its own rate.
fn room(capacity: f64, rate_of_load: Option<f64>) -> String {
    rate_of_load.map_or_else(String::new, |own| format!(" ({} times the present load)", factor_text(capacity / own)))
}

/// What the goal `p99=5ms` asks for.
fn goal_words(goal: &str) -> String {
    match goal.split_once('=') {
        Some(("max", limit)) => format!("all answers within {limit}"),
        Some((percentile, limit)) => format!("{} % of the answers within {limit}", percentile.trim_start_matches('p')),
        None => goal.to_owned(),
    }
}

fn gain_words(gain: f64) -> String {
    format!("{} times {}", factor_text(gain.max(1.0 / gain)), if gain >= 1.0 { "better" } else { "worse" })
}

fn microseconds(figure: f64) -> String {
    time((figure * 1e3) as u64)
}

fn of_pair([first, second]: &[String; 2], pair: &Pair) -> [String; 2] {
    let gain = pair.gain.unwrap_or(1.0);
    let summary = match pair.verdict {
        Verdict::Faster if pair.gain.is_some() => {
            format!("{second} is {} times as fast as {first}.", factor_text(gain))
        }
        Verdict::Slower if pair.gain.is_some() => {
            format!("{second} is slower than {first}, by a factor of {}.", factor_text(1.0 / gain))
        }
        Verdict::Faster => format!("{second} handles this load, and {first} does not."),
        Verdict::Slower => format!("{second} does not handle this load, although {first} does."),
        Verdict::WithinNoise => format!("{second} differs from {first} by no more than the noise."),
        Verdict::Undecided => {
            let summary = format!("These runs cannot tell whether {second} is faster than {first}.");
            return [summary, "Repeat them with more --rounds and a longer --duration, on quiet machines.".to_owned()];
        }
        Verdict::BothFailed => format!("Neither {second} nor {first} handles this load."),
    };
    let [Some(before), Some(after)] = pair.figures else {
        return [summary, format!("With {}, failing means errors, or falling behind the rate or the goal.", pair.load)];
    };
    let detail = match &pair.pace {
        Pace::ClosedLoop => {
            format!("At full speed, it does {} operations per second, against {}.", rate(after), rate(before))
        }
        Pace::Rate(asked) => format!(
            "At {} requests per second, it answers 99 % of them within {}, against {}.",
            rate(*asked),
            microseconds(after),
            microseconds(before)
        ),
        Pace::Search(goal) => format!(
            "With {}, it serves about {} requests per second{}, against {}{}.",
            goal_words(goal),
            rate(after),
            room(after, pair.rate_of_load),
            rate(before),
            room(before, pair.rate_of_load)
        ),
    };
    [summary, detail]
}

fn of_pairs(comparison: &Comparison) -> [String; 2] {
    let [first, second] = &comparison.servers;
    let kinds = [
        (Verdict::Faster, "is faster in"),
        (Verdict::Slower, "is slower in"),
        (Verdict::WithinNoise, "is within the noise in"),
        (Verdict::Undecided, "is undecided in"),
        (Verdict::BothFailed, "fails like it in"),
    ];
    let counts =
        kinds.iter().map(|(verdict, words)| (words, comparison.count(*verdict))).filter(|(_, count)| *count > 0);
    let counts: Vec<_> = counts.map(|(words, count)| format!("{words} {count}")).collect();
    let summary =
        format!("Of {} comparisons with {first}, {second} {}.", comparison.pairs.len(), counts.join(", and "));
    let mut gains: Vec<_> = comparison.pairs.iter().filter_map(|pair| Some((pair.gain?, &pair.load))).collect();
    gains.sort_by(|a, b| a.0.total_cmp(&b.0));
    let words = |(gain, load): &(f64, &String)| format!("{} ({load})", gain_words(*gain));
    let detail = match &gains[..] {
        [] => "In none of them have both servers handled the load.".to_owned(),
        [only] => format!("Where both handle the load, it does {}.", words(only)),
        [worst, .., best] => format!("Its results range from {} to {}.", words(worst), words(best)),
    };
    [summary, detail]
}

fn of_one_server(runs: &[&Saved]) -> [String; 2] {
    let name = &server_names(&[runs])[0];
    let all = Rounds::all(runs);
    let passed = all.iter().filter(|rounds| !rounds.has_failed());
    let throughput = |rounds: &&Rounds<'_>| rounds.samples(|run| run.per_second).mean().unwrap_or(0.0);
    let Some(best) = passed.max_by(|a, b| throughput(a).total_cmp(&throughput(b))) else {
        let advice = "The table of runs shows the errors; otherwise try a lower rate or a wider goal.";
        return [format!("{name} has not handled the load in these runs."), advice.to_owned()];
    };
    let run = best.runs[0];
    let figure = best.decisive().mean().unwrap_or(0.0);
    let p99 = microseconds(best.samples(|run| run.latency_us.p99).mean().unwrap_or(0.0));
    let summary = match &best.pace {
        Pace::ClosedLoop => format!("{name} does {} operations per second with {}.", rate(figure), run.title()),
        Pace::Rate(asked) => {
            format!("{name} keeps up with {} requests per second of the load {}.", rate(*asked), run.workload)
        }
        Pace::Search(goal) => format!(
            "With {}, {name} serves about {} requests per second{}.",
            goal_words(goal),
            rate(figure),
            room(figure, run.rate_of_load())
        ),
    };
    let failures = all.iter().filter(|rounds| rounds.has_failed()).map(|rounds| rounds.runs[0].title()).next();
    let failure = failures.map_or_else(String::new, |title| format!(", but it has not handled {title}"));
    [summary, format!("It then answers 99 % of the requests within {p99}{failure}.")]
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::bench::results::{grouped_by, sample};

    fn said(runs: impl IntoIterator<Item = Value>) -> String {
        let runs: Vec<_> = runs.into_iter().map(sample).collect();
        let servers = grouped_by(&runs, |run| run.name.clone());
        let comparisons: Vec<_> = servers[1..].iter().map(|other| Comparison::new(&servers[0], other, 5)).collect();
        sentences(&servers, &comparisons).join(" ")
    }

    fn found(name: &str, rate: u32) -> [Value; 2] {
        let goal = json!({ "text": "p99=5ms", "met": true, "searched": true });
        [0, 1]
            .map(|round| json!({ "name": name, "round": round, "options.rate": rate, "load.rate": 100, "goal": goal }))
    }

    #[test]
    fn a_search_gives_the_gain_and_the_room() {
        assert_eq!(
            said([found("old", 2000), found("new", 9000)].concat()),
            "new is 4.5 times as fast as old. With 99 % of the answers within 5ms, it serves about 9,000 requests per second \
             (90 times the present load), against 2,000 (20 times the present load)."
        );
        assert!(
            said([found("old", 9000), found("new", 2000)].concat())
                .starts_with("new is slower than old, by a factor of 4.5.")
        );
        assert!(said(found("old", 50)).contains("(0.50 times the present load)."));
    }

    #[test]
    fn a_missed_goal_is_a_failure_although_the_rate_was_sustained() {
        let goal = json!({ "text": "p99=1us", "met": false, "searched": false });
        let missed = json!({ "name": "old", "options.rate": 100, "sustained": true, "goal": goal });
        assert!(said([missed]).starts_with("old has not handled the load"));
    }

    #[test]
    fn nothing_is_claimed_without_rounds_or_across_rates() {
        let at = |name, rate| json!({ "name": name, "options.rate": rate });
        assert!(said([at("old", 100), at("new", 6400)]).starts_with("These servers cannot be compared"));
        assert!(said([at("old", 100), at("new", 100)]).starts_with("These runs cannot tell"));
        let sweeps = said([at("old", 100), at("old", 200), at("new", 100), at("new", 200)]);
        assert!(sweeps.starts_with("Of 2 comparisons with old, new is undecided in 2."), "{sweeps}");
    }
}
