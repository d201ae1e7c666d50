//! Formats values for operators, who should not have to read Rust's debug notation, and whose terminal no client
//! should control.

use std::borrow::Cow;
use std::fmt::Display;

/// Joins `items` with commas, as in `1, 2, 3`.
pub fn list(items: impl IntoIterator<Item: Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// Whether a terminal would obey this character: a control character except the tab, a further line end, or one that
/// changes the direction of the text.
pub fn is_unsafe(letter: char) -> bool {
    letter.is_control() && letter != '\t'
        || matches!(letter, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes a text that must stay on its line. The form is JSON's, such as `\u001b`, so escaped JSON has the same value.
pub fn one_line(text: &str) -> Cow<'_, str> {
    escaped(text, is_unsafe)
}

/// Like [`one_line`], for a text whose line breaks are ours.
pub fn lines(text: &str) -> Cow<'_, str> {
    escaped(text, |letter| letter != '\n' && is_unsafe(letter))
}

fn escaped(text: &str, needs_escape: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&needs_escape) {
        return text.into();
    }
    let mut shown = String::new();
    for letter in text.chars() {
        if needs_escape(letter) {
            shown += &format!("\\u{:04x}", u32::from(letter));
        } else {
            shown.push(letter);
        }
    }
    shown.into()
}
