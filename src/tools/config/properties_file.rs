//! Reads a file in Java's properties format. Errors name the file and the line.

use std::path::Path;

use super::error::{ConfigError, ErrorKind, Location};
use super::properties;
use crate::text_file::{self, Charset};

/// Returns the entries, and whether the file is pure ASCII.
pub(super) fn read_properties(path: &Path) -> Result<(Vec<properties::Entry>, bool), ConfigError> {
    let text = text_file::read(path, Charset::Latin1).map_err(|error| {
        let advice = "use an existing text file that this user can read";
        ConfigError::new(ErrorKind::Unreadable, format!("cannot be read: {error}"), advice)
            .at(Some(Location::File(path.to_owned())))
    })?;
    let refuse = |line, problem: String, advice| {
        ConfigError::new(ErrorKind::Syntax, problem, advice).at(Some(Location::Line { file: path.to_owned(), line }))
    };
    let entries = properties::parse(&text)
        .map_err(|error| refuse(error.line, error.to_string(), "write \\\\ for a backslash"))?;
    if let Some((line, slip)) = entries.iter().find_map(|entry| Some((entry.line, entry.slip?))) {
        let advice = "retype the line without quotes, or write the character as \\uXXXX if you mean it";
        return Err(refuse(line, format!("{slip} would become part of the key or the value"), advice));
    }
    Ok((entries, text.is_ascii()))
}
