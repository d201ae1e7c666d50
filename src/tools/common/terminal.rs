//! Keeps the text of clients and servers from controlling the operator's terminal.
//!
//! A character that could do so is shown as in JSON, such as `\u001b`. So escaped JSON has the same value.

use std::borrow::Cow;

use zoo_core::text::is_unsafe;
pub(crate) use zoo_core::text::{lines, one_line};

/// Whether a terminal shows the text as it is, on one line.
pub(crate) fn is_plain(text: &str) -> bool {
    !text.contains(is_unsafe)
}

/// Shows a znode's data. Plain text keeps its lines. Other data takes one line, with `\xff` for a byte that is not UTF-8.
pub(crate) fn data(bytes: &[u8]) -> Cow<'_, str> {
    match str::from_utf8(bytes) {
        Ok(text) if text.lines().all(is_plain) => text.into(),
        _ => bytes.utf8_chunks().map(|it| format!("{}{}", one_line(it.valid()), it.invalid().escape_ascii())).collect(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = json!({ "id": "\\\u{9b}2J\u{7f}\n\u{202e}ä" });
        let text = format!("{value:#}");
        assert!(lines(&text).lines().all(is_plain));
        assert_eq!(serde_json::from_str::<Value>(&lines(&text)).expect("valid JSON"), value);
    }

    #[test]
    fn only_plain_data_keeps_its_lines() {
        assert_eq!(data("ä\tb\r\nc\n".as_bytes()), "ä\tb\r\nc\n");
        assert_eq!(data(b"a\rb\n"), r"a\u000db\u000a");
        assert_eq!(data(b"a\r"), r"a\u000d");
        assert_eq!(data(b"\x9b2J\n\x1b"), r"\x9b2J\u000a\u001b");
    }
}
