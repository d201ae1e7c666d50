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

/// Whether `text` is printable ASCII that needs no escape, even in JSON. This is much faster than a look at each character.
#[inline]
pub fn is_plain(text: &str) -> bool {
    // A fold over a fixed length has no branch, so the compiler checks all its bytes at once.
    let is_plain = |all: bool, byte: &u8| all & matches!(byte, b' '..=b'~') & (*byte != b'"') & (*byte != b'\\');
    let is_block_plain = |block: &[u8; 16]| block.iter().fold(true, is_plain);
    match text.as_bytes().last_chunk() {
        Some(last) => is_block_plain(last) && text.as_bytes().as_chunks().0.iter().all(is_block_plain),
        None => text.as_bytes().iter().fold(true, is_plain),
    }
}

fn escaped(text: &str, needs_escape: impl Fn(char) -> bool) -> Cow<'_, str> {
    if is_plain(text) || !text.contains(&needs_escape) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_character_that_needs_an_escape_is_found_at_every_place() {
        for (before, after) in (0..36).flat_map(|before| (0..36).map(move |after| (before, after))) {
            for middle in ["~", " ", "\"", "\\", "\n", "\u{7f}", "\u{9b}"] {
                let text = format!("{}{middle}{}", "a".repeat(before), "a".repeat(after));
                assert_eq!(is_plain(&text), matches!(middle, "~" | " "), "{text:?}");
            }
        }
    }
}
