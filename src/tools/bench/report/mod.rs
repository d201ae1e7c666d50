//! Writes a self-contained HTML report that compares several benchmark runs.

mod verdict;

use std::fs;

use serde_json::{Value, json};

use super::args::{ReportArgs, TOLERANCE_PERCENT};
use super::failure::Failure;
use super::results::{Comparison, Pace, Pair, Rounds, Saved, Verdict, gain_text, grouped_by, server_names};

const PAGE: &str = include_str!("page.html");
const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = include_str!("page.js");

/// Reads the result files of the runs and writes the HTML report.
pub(super) fn run(args: &ReportArgs) -> Result<bool, Failure> {
    let mut runs = Vec::new();
    for (index, file) in args.runs.iter().enumerate() {
        runs.extend(Saved::read(file, index)?);
    }
    fs::write(&args.output, page(&args.title, &runs))
        .map_err(|error| Failure::Run(format!("cannot write {}: {error}", args.output.display())))?;
    Ok(true)
}

/// Divides the runs by their servers. One address counts as several if it has run the same thing under several names, as
/// before and after a change.
fn by_server(runs: &[Saved]) -> Vec<Vec<&Saved>> {
    let has_rivals = |runs: &[&Saved]| {
        Rounds::all(runs).iter().any(|rounds| rounds.runs.iter().any(|run| run.name != rounds.runs[0].name))
    };
    let addresses = grouped_by(runs, |run| (run.hosts(), run.version().to_owned()));
    let split = |runs: Vec<_>| if has_rivals(&runs) { grouped_by(runs, |run| run.name.clone()) } else { vec![runs] };
    addresses.into_iter().flat_map(split).collect()
}

/// One server's runs for the page. The plots feature only one run of each setting, because rounds and searches make dozens.
fn runs_json(server: usize, runs: &[&Saved], all: &[Saved]) -> Vec<Value> {
    let position = |is_alike: &dyn Fn(&Saved) -> bool| all.iter().position(is_alike);
    let mut shown = Vec::new();
    for rounds in Rounds::all(runs) {
        let featured = rounds.results().into_iter().flatten().next().unwrap_or(rounds.runs[0]);
        let setting = featured.setting();
        let setting_index = position(&|other| other.setting() == setting);
        let load_index = position(&|other| other.setting().load == setting.load);
        shown.extend(rounds.runs.iter().map(|&run| {
            let mut json = run.json.clone();
            json["server"] = server.into();
            json["featured"] = std::ptr::eq(run, featured).into();
            // The runs of a search have different rates, and so no best one.
            json["setting"] = setting_index.filter(|_| !matches!(setting.pace, Pace::Search(_))).into();
            json["curve"] = format!("{server} {} {} {load_index:?}", run.file, run.round).into();
            json
        }));
    }
    shown
}

fn pair_json(pair: &Pair) -> Value {
    let [load, first, second, _, noise, verdict] = pair.cells();
    let gains = pair
        .gains()
        .map(|gain| json!({ "text": gain_text(gain), "factor": gain.filter(|_| pair.verdict != Verdict::Undecided) }));
    json!({ "load": load, "figures": [first, second], "gains": gains, "noise": noise, "verdict": verdict })
}

fn page(title: &str, runs: &[Saved]) -> String {
    let servers = by_server(runs);
    let names = server_names(&Vec::from_iter(servers.iter().map(Vec::as_slice)));
    let compare = |other: usize| Comparison {
        servers: [names[0].clone(), names[other].clone()],
        ..Comparison::new(&servers[0], &servers[other], TOLERANCE_PERCENT)
    };
    let comparisons: Vec<_> = (1..servers.len()).map(compare).collect();
    let verdict = verdict::sentences(&servers, &comparisons).join(" ");
    let data = json!({
        "servers": names,
        "runs": Vec::from_iter(servers.iter().enumerate().flat_map(|(server, own)| runs_json(server, own, runs))),
        "pairs": Vec::from_iter(comparisons.iter().map(|comparison| Value::from_iter(comparison.pairs.iter().map(pair_json)))),
    });
    // Escape every "<", because "</" or "<!--" in the data could end the script element or change how it is parsed.
    let data = data.to_string().replace('<', "\\u003c");
    // Replace all placeholders in one pass over the template. The inserted data may itself contain text such as
    // "@SCRIPT@", which a second pass would replace by mistake.
    let mut page = String::new();
    let mut rest = PAGE;
    while let Some((before, after)) = rest.split_once('@') {
        page.push_str(before);
        let (name, after) = after.split_once('@').expect("every placeholder has a closing at sign");
        match name {
            "TITLE" => page.push_str(&escaped(title)),
            "VERDICT" => page.push_str(&escaped(&verdict)),
            "STYLE" => page.push_str(STYLE),
            "SCRIPT" => page.push_str(SCRIPT),
            "DATA" => page.push_str(&data),
            other => panic!("unknown placeholder in the page: {other}"),
        }
        rest = after;
    }
    page + rest
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::results::sample;

    fn a_run(name: &str) -> Saved {
        sample(json!({ "name": name }))
    }

    #[test]
    fn titles_and_run_names_are_escaped() {
        let page = page("a < b & c", &[a_run("</script><script>alert(1)</script> @SCRIPT@")]);
        assert!(page.contains("<title>a &lt; b &amp; c</title>"));
        assert_eq!(page.matches("</script>").count(), 2, "only the template's own script tags");
        assert!(page.contains("\\u003c/script>\\u003cscript>alert(1)"));
        assert_eq!(page.matches("use strict").count(), 1, "a placeholder in the data is not expanded");
    }

    #[test]
    fn report_loads_no_external_resources() {
        let page = page("t", &[a_run("a")]);
        for word in ["http:", "https:", "src=", "@import", "url(", "fetch(", "XMLHttpRequest"] {
            assert!(!page.contains(word), "{word}");
        }
        assert!(page.contains("default-src 'none'"));
    }

    #[test]
    fn an_address_is_one_server_unless_it_competes_with_itself() {
        let sizes = |runs: &[Saved]| Vec::from_iter(by_server(runs).iter().map(Vec::len));
        let writes = || sample(json!({ "name": "writes", "load.connections": 9 }));
        assert_eq!(sizes(&[a_run("reads"), writes(), sample(json!({ "options.hosts": "b:1" }))]), [2, 1]);
        assert_eq!(sizes(&[a_run("before"), a_run("after"), a_run("before")]), [2, 1]);
    }
}
