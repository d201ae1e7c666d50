//! Turns the files that people write into text. Every such file is read here, so that all accept the same encodings.

use std::io::{self, Read};
use std::path::Path;

use encoding_rs::{UTF_8, X_USER_DEFINED};
use zoo_runtime::os::fs::files;

/// The encoding of a file that has no byte order mark. Choose the one in which Apache reads that file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Charset {
    /// ISO-8859-1, in which every byte is valid.
    Latin1,
    /// UTF-8. An invalid byte is an error.
    Utf8,
    /// UTF-8. An invalid byte becomes U+FFFD, so that a parser can accept it in comments.
    Utf8Lossy,
}

/// Reads a file, and [decodes](decode) it.
pub(crate) fn read(path: &Path, default: Charset) -> io::Result<String> {
    let mut bytes = Vec::new();
    files::open(path)?.read_to_end(&mut bytes)?;
    decode(&bytes, default)
}

/// A byte order mark overrides `default`, and is removed. Line ends stay as they are.
///
/// # Errors
/// `InvalidData` if the bytes are no text. The message names the line, and quotes nothing.
pub(crate) fn decode(bytes: &[u8], default: Charset) -> io::Result<String> {
    // The library's ISO-8859-1 is Windows-1252, which differs from Java's. This encoding keeps each byte as the low byte
    // of its character.
    let (text, used, has_errors) = if default == Charset::Latin1 { X_USER_DEFINED } else { UTF_8 }.decode(bytes);
    let refuse = |letter: char, problem: &str| {
        let line = text.split(letter).next().unwrap_or_default().split('\n').count();
        Err(io::Error::new(io::ErrorKind::InvalidData, format!("line {line} {problem}")))
    };
    if text.contains('\0') {
        refuse('\0', "has a NUL character, as in a binary file or in UTF-16 without a byte order mark")
    } else if has_errors && default != Charset::Utf8Lossy {
        refuse(char::REPLACEMENT_CHARACTER, &format!("is not valid {}", used.name()))
    } else if used == X_USER_DEFINED {
        Ok(text.chars().map(|letter| char::from(letter as u8)).collect())
    } else {
        Ok(text.into_owned())
    }
}

/// The bytes that [`decode`] turns into `text` with [`Charset::Latin1`]. Java reads them too, if any encoding allows that.
pub(crate) fn encode(text: &str) -> Vec<u8> {
    latin_1(text).unwrap_or_else(|| format!("\u{feff}{text}").into_bytes())
}

fn latin_1(text: &str) -> Option<Vec<u8>> {
    text.chars().map(|letter| u8::try_from(letter).ok()).collect()
}

/// Names the first character in `text` that word processors and web pages put in place of a plain one.
pub(crate) fn slip(text: &str) -> Option<&'static str> {
    as_typed(text).chars().find_map(slip_name)
}

/// Like [`slip`], for the first and the last character.
pub(crate) fn slip_around(text: &str) -> Option<&'static str> {
    let text = as_typed(text);
    text.chars().take(1).chain(text.chars().next_back()).find_map(slip_name)
}

/// What an editor shows of UTF-8 that was read as ISO-8859-1.
fn as_typed(text: &str) -> String {
    latin_1(text).and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_else(|| text.to_owned())
}

/// The control characters are the bytes of Windows-1252.
const fn slip_name(letter: char) -> Option<&'static str> {
    match letter {
        '\u{2018}'..='\u{201f}' | '\u{ab}' | '\u{bb}' | '\u{84}' | '\u{91}'..='\u{94}' => Some("a typographic quote"),
        '\u{2010}'..='\u{2015}' | '\u{2212}' | '\u{96}' | '\u{97}' => Some("a typographic dash"),
        '\u{a0}' | '\u{202f}' => Some("a no-break space"),
        '\u{2000}'..='\u{200a}' | '\u{3000}' => Some("a typographic space"),
        '\u{feff}' => Some("a byte order mark"),
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}' => Some("an invisible character"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_overrides_the_default() {
        for default in [Charset::Latin1, Charset::Utf8, Charset::Utf8Lossy] {
            for bytes in [&b"\xef\xbb\xbfa\xe2\x82\xac"[..], b"\xff\xfea\0\xac\x20", b"\xfe\xff\0a\x20\xac"] {
                assert_eq!(decode(bytes, default).unwrap(), "a\u{20ac}");
            }
        }
    }

    #[test]
    fn latin_1_is_that_of_java_and_survives_a_rewrite() {
        let bytes: Vec<u8> = (1..=255).collect();
        let text = decode(&bytes, Charset::Latin1).unwrap();
        assert!(text.chars().map(u32::from).eq(1..=255));
        assert_eq!(encode(&text), bytes);
        assert_eq!(decode(&encode("\u{e4}\u{20ac}"), Charset::Latin1).unwrap(), "\u{e4}\u{20ac}");
    }

    #[test]
    fn bytes_that_are_no_text_are_refused_with_their_line() {
        assert_eq!(decode(b"a\n\xe4", Charset::Utf8).unwrap_err().to_string(), "line 2 is not valid UTF-8");
        assert_eq!(decode(b"a\n\xe4", Charset::Utf8Lossy).unwrap(), "a\n\u{fffd}");
        assert!(decode(b"a\0b\0", Charset::Latin1).unwrap_err().to_string().starts_with("line 1 has a NUL"));
    }

    #[test]
    fn slips_are_found_in_each_encoding() {
        for bytes in [&b"\x93a\x94"[..], "\u{201c}a".as_bytes(), "\u{feff}a\u{201d}".as_bytes()] {
            assert_eq!(slip_around(&decode(bytes, Charset::Latin1).unwrap()), Some("a typographic quote"));
        }
        // The last byte of this word is that of a no-break space.
        assert_eq!(slip(&decode("voil\u{e0}".as_bytes(), Charset::Latin1).unwrap()), None);
    }
}
