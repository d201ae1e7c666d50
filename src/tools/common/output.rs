//! The option `--json` of the commands that report a result.

use clap::Args;
use serde_json::Value;

use super::logging::print_text;

/// The form of a command's standard output. Errors and warnings go to standard error in both forms.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct Output {
    /// Print the result as JSON, with one object per line.
    #[arg(long)]
    pub(crate) json: bool,
}

impl Output {
    /// Prints one of the two forms of a result.
    pub(crate) fn result(self, text: &str, json: &Value) {
        if self.json { print_text(&format!("{json}\n")) } else { print_text(text) }
    }

    /// Prints text that is only for people: advice, or a step that the JSON result will list.
    pub(crate) fn text(self, text: &str) {
        if !self.json {
            print_text(text);
        }
    }

    /// Prints the result of a command whose [`text`](Self::text) has told it already.
    pub(crate) fn json(self, json: &Value) {
        self.result("", json);
    }
}
