//! Reads a file in Java's properties format. Errors name the file and the line.

use std::fs;
use std::path::Path;

use super::error::{ConfigError, ErrorKind, Location};
use super::properties;

/// Some editors write this at the start of UTF-8 files.
pub(super) const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Returns the entries, and whether the file is pure ASCII.
pub(super) fn read_properties(path: &Path) -> Result<(Vec<properties::Entry>, bool), ConfigError> {
    let place = Some(Location::File(path.to_owned()));
    let bytes = fs::read(path).map_err(|error| {
        let problem = format!("cannot be read: {error}");
        ConfigError::new(ErrorKind::Unreadable, problem, "use an existing zoo.cfg that the server's user can read")
            .at(place)
    })?;
    // Windows editors add a byte order mark, which Java would treat as part of the first key.
    let text = bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&bytes);
    let entries = properties::parse(text).map_err(|error| {
        let place = Location::Line { file: path.to_owned(), line: error.line };
        ConfigError::new(ErrorKind::Syntax, error.to_string(), "write \\\\ for a backslash").at(Some(place))
    })?;
    Ok((entries, text.is_ascii()))
}
