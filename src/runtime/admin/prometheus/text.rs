//! Encodes metrics in Prometheus's text format 0.0.4. As in Apache's metrics provider, each number has a decimal
//! point, and a comma follows each label.

use std::collections::BTreeSet;
use std::fmt::{self, Write};

use super::family::{Family, Kind, Series, Value};

/// Formats the samples whose names are in `names`. If `names` is empty, formats all samples of all metric families.
pub(super) fn encode(families: &[Family], names: &BTreeSet<String>) -> String {
    let (mut text, mut samples) = (String::new(), String::new());
    for family in families {
        samples.clear();
        for series in &family.series {
            let mut printer = Printer { out: &mut samples, name: family.name, series, names };
            printer.series().expect("writing to a String cannot fail");
        }
        if names.is_empty() || !samples.is_empty() {
            let kind = match family.kind {
                Kind::Counter => "counter",
                Kind::Gauge => "gauge",
                Kind::Summary => "summary",
                Kind::Histogram => "histogram",
            };
            text.extend([
                "# HELP ",
                family.name,
                " ",
                family.help,
                "\n# TYPE ",
                family.name,
                " ",
                kind,
                "\n",
                &samples,
            ]);
        }
    }
    text
}

struct Printer<'a> {
    out: &'a mut String,
    name: &'a str,
    series: &'a Series,
    names: &'a BTreeSet<String>,
}

impl Printer<'_> {
    fn series(&mut self) -> fmt::Result {
        let (count, sum) = match &self.series.value {
            Value::Number(number) => return self.sample("", None, *number),
            Value::Summary(summary) => {
                for &(quantile, value) in &summary.quantiles {
                    self.sample("", Some(("quantile", quantile)), value)?;
                }
                (summary.count, summary.sum)
            }
            Value::Histogram(histogram) => {
                for (bound, count) in histogram.classic.into_iter().chain([(f64::INFINITY, histogram.count)]) {
                    self.sample("_bucket", Some(("le", bound)), count as f64)?;
                }
                (histogram.count, histogram.sum)
            }
        };
        self.sample("_count", None, count as f64)?;
        self.sample("_sum", None, sum)
    }

    fn sample(&mut self, suffix: &str, last_label: Option<(&str, f64)>, value: f64) -> fmt::Result {
        if !self.names.is_empty() && !self.names.contains(&[self.name, suffix].concat()) {
            return Ok(());
        }
        self.out.extend([self.name, suffix]);
        if !self.series.labels.is_empty() || last_label.is_some() {
            self.out.push('{');
            for (label, text) in &self.series.labels {
                write!(self.out, "{label}=\"{}\",", Escaped(text))?;
            }
            if let Some((label, number)) = last_label {
                write!(self.out, "{label}=\"{}\",", Number(number))?;
            }
            self.out.push('}');
        }
        writeln!(self.out, " {}", Number(value))
    }
}

struct Number(f64);

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            f64::INFINITY => f.write_str("+Inf"),
            number if number.fract() == 0.0 => write!(f, "{number}.0"),
            number => write!(f, "{number}"),
        }
    }
}

/// Prints a label's value with backslashes, quotes and newlines escaped.
struct Escaped<'a>(&'a str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|letter| match letter {
            '\\' => f.write_str("\\\\"),
            '"' => f.write_str("\\\""),
            '\n' => f.write_str("\\n"),
            _ => f.write_char(letter),
        })
    }
}
