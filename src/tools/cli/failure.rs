//! The errors of the subcommands `run`, `import`, `export`, `discard` and `purge`. An error is printed in up to three parts: the
//! problem, its location, and advice on what to do.

use std::fmt::{Display, Write as _};

use super::EXIT_CONFIG;
use crate::common::logging::{self, print_error};
use crate::config::ConfigError;

/// A startup error and its exit code.
pub(super) struct Failure {
    /// What went wrong. The text must make sense without the other fields.
    problem: String,
    place: Option<String>,
    advice: Option<String>,
    pub(super) code: u8,
}

impl Failure {
    pub(super) fn new(code: u8, problem: impl Display, place: Option<&dyn Display>, advice: Option<&str>) -> Self {
        let place = place.map(|place| place.to_string());
        Self { problem: problem.to_string(), place, advice: advice.map(str::to_owned), code }
    }

    /// Adds a sentence to the advice.
    pub(super) fn with_advice(self, more: &str) -> Self {
        let advice = self.advice.map_or_else(|| more.to_owned(), |advice| format!("{advice}. {more}"));
        Self { advice: Some(advice), ..self }
    }

    /// Formats the problem, the location and the advice on separate lines.
    pub(super) fn text(&self) -> String {
        let mut text = format!("zoo-server: {}", self.problem);
        if let Some(place) = &self.place {
            let _ = write!(text, "\n  where:      {place}");
        }
        if let Some(advice) = &self.advice {
            let _ = write!(text, "\n  what to do: {advice}");
        }
        text
    }

    pub(super) fn print_error(&self) {
        if !logging::is_json() {
            return print_error(self.text());
        }
        let parts = [("where", &self.place), ("what_to_do", &self.advice)];
        let fields: Vec<_> = parts.into_iter().filter_map(|(name, part)| Some((name, part.clone()?))).collect();
        logging::print_error_with(&self.problem, &fields);
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        let place = error.place.as_ref().map(|place| format!("{place}: ")).unwrap_or_default();
        let key = error.key.as_ref().map(|key| format!("{key}: ")).unwrap_or_default();
        let problem = format!("{place}{key}{}", error.problem);
        let place = error.place.as_ref().map(|place| place as &dyn Display);
        Self::new(EXIT_CONFIG, problem, place, Some(&error.advice))
    }
}
