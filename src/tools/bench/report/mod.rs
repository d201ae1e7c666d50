//! Writes a self-contained HTML report that compares several benchmark runs.

use std::fs;

use serde_json::Value;

use super::args::ReportArgs;
use super::outcome::FORMAT;
use super::runner::Failure;
use crate::common::json;
use crate::text_file::{self, Charset};

const PAGE: &str = include_str!("page.html");
const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = include_str!("page.js");

/// The fields that the report requires in a result file.
const FIELDS: [&str; 12] = [
    "name",
    "workload",
    "options",
    "servers",
    "started",
    "seconds",
    "operations",
    "per_second",
    "errors",
    "latency_us",
    "percentiles",
    "timeline",
];

/// Reads the result files of the runs and writes the HTML report.
pub(super) fn run(args: &ReportArgs) -> Result<bool, Failure> {
    let mut runs = Vec::new();
    for (number, file) in args.runs.iter().enumerate() {
        let bad = |words: String| Failure::Usage(format!("{}: {words}", file.display()));
        let text = text_file::read(file, Charset::Utf8).map_err(|error| bad(error.to_string()))?;
        let found = match json::parse(&text).map_err(bad)? {
            Value::Array(sweep) if !sweep.is_empty() => sweep,
            run => vec![run],
        };
        for run in found {
            let mut run = checked(run).map_err(bad)?;
            // The page draws one curve for the rates of each file.
            run["file"] = number.into();
            runs.push(run);
        }
    }
    fs::write(&args.output, page(&args.title, runs))
        .map_err(|error| Failure::Run(format!("cannot write {}: {error}", args.output.display())))?;
    Ok(true)
}

/// Checks the format and the required fields of a result file.
fn checked(run: Value) -> Result<Value, String> {
    if run["format"] != FORMAT {
        return Err(format!("not a result file from --json (format is {}, expected \"{FORMAT}\")", run["format"]));
    }
    match FIELDS.iter().find(|field| run[**field].is_null()) {
        Some(field) => Err(format!("missing field {field}")),
        None => Ok(run),
    }
}

fn page(title: &str, runs: Vec<Value>) -> String {
    // Escape every "<", because "</" or "<!--" in the data could end the script element or change how it is parsed.
    let data = Value::Array(runs).to_string().replace('<', "\\u003c");
    // Replace all placeholders in one pass over the template. The inserted data may itself contain text such as
    // "@SCRIPT@", which a second pass would replace by mistake.
    let mut page = String::new();
    let mut rest = PAGE;
    while let Some((before, after)) = rest.split_once('@') {
        page.push_str(before);
        let (name, after) = after.split_once('@').expect("every placeholder has a closing at sign");
        match name {
            "TITLE" => page.push_str(&escaped(title)),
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
    use serde_json::json;

    use super::*;

    fn a_run(name: &str) -> Value {
        let mut run = json!({ "format": FORMAT });
        for field in FIELDS {
            run[field] = json!(0);
        }
        run["name"] = json!(name);
        run
    }

    #[test]
    fn titles_and_run_names_are_escaped() {
        let page = page("a < b & c", vec![a_run("</script><script>alert(1)</script> @SCRIPT@")]);
        assert!(page.contains("<title>a &lt; b &amp; c</title>"));
        assert_eq!(page.matches("</script>").count(), 2, "only the template's own script tags");
        assert!(page.contains("\\u003c/script>\\u003cscript>alert(1)"));
        assert_eq!(page.matches("@SCRIPT@").count(), 1, "a placeholder in the data is not expanded");
    }

    #[test]
    fn report_loads_no_external_resources() {
        let page = page("t", vec![a_run("a")]);
        for word in ["http:", "https:", "src=", "@import", "url(", "fetch(", "XMLHttpRequest"] {
            assert!(!page.contains(word), "{word}");
        }
        assert!(page.contains("default-src 'none'"));
    }

    #[test]
    fn only_valid_result_files_are_accepted() {
        assert!(checked(a_run("a")).is_ok());
        assert!(checked(json!({})).unwrap_err().contains("not a result file"));
        assert!(checked(json!([1])).unwrap_err().contains("not a result file"));
        let mut run = a_run("a");
        run["percentiles"] = Value::Null;
        assert_eq!(checked(run).unwrap_err(), "missing field percentiles");
    }
}
