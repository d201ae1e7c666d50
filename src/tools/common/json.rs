//! Parses the JSON files that people may edit.

use serde::de::DeserializeOwned;

use super::secrets;
use crate::text_file;

/// The error names the place, and a character there that looks like a plain one.
pub(crate) fn parse<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    serde_json::from_str(text).map_err(|error| {
        let problem = secrets::without_logins(&error.to_string()).into_owned();
        let line = text.lines().nth(error.line().saturating_sub(1)).filter(|_| !error.is_data());
        match line.and_then(text_file::slip) {
            Some(slip) => format!("{problem}; that line has {slip}"),
            None => problem,
        }
    })
}
