//! Java's Properties syntax, in which every zoo.cfg is written.
//!
//! Each entry is one line with a key, a separator and a value. The separator is either whitespace, or one `=` or `:`
//! with optional whitespace around it. The value keeps its trailing whitespace. A backslash at the end of a line
//! continues the entry on the next line. The leading whitespace of that next line is dropped.
//!
//! A leading `#` or `!` starts a comment. A trailing backslash does not continue a comment on the next line. `\t`,
//! `\n`, `\r`, `\f` and `\uXXXX` are escapes, and any other escaped character stands for itself. These rules come
//! from `java.util.Properties.load`, which ZooKeeper's `QuorumPeerConfig` calls.

use thiserror::Error;

use crate::text_file;

/// One `key=value` entry of a properties file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key, unescaped.
    pub key: String,
    /// The value, unescaped, including trailing whitespace.
    pub value: String,
    /// The number of the physical line on which the entry begins, counted from 1.
    pub line: usize,
    /// The number of the physical line on which the entry ends.
    pub last_line: usize,
    /// A typographic character in the key or around the value, unless it is written as an escape.
    pub slip: Option<&'static str>,
}

/// A malformed `\u` escape. This is the only syntax error that a properties file can have.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("a \\u that is not followed by four hexadecimal digits")]
pub struct MalformedEscape {
    /// The physical line on which the entry begins, counted from 1.
    pub line: usize,
}

/// Returns all entries in file order. A repeated key yields several entries, whereas Java keeps only the last one.
pub fn parse(text: &str) -> Result<Vec<Entry>, MalformedEscape> {
    let mut entries = Vec::new();
    let mut lines = LogicalLines { text, position: 0, line: 1, last_line: 1 };
    while let Some((text, line)) = lines.next_line() {
        let last_line = lines.last_line;
        let (key, value) = split(&text);
        let malformed = || MalformedEscape { line };
        entries.push(Entry {
            key: unescape(key).ok_or_else(malformed)?,
            value: unescape(value).ok_or_else(malformed)?,
            line,
            last_line,
            slip: text_file::slip(key).or_else(|| text_file::slip_around(value.trim_ascii_end())),
        });
    }
    Ok(entries)
}

struct LogicalLines<'a> {
    text: &'a str,
    position: usize,
    line: usize,
    /// The number of the physical line that was read last.
    last_line: usize,
}

impl<'a> LogicalLines<'a> {
    /// Returns the next line that is neither blank nor a comment, with its continuation lines joined. Also returns the
    /// number of the line where it begins.
    fn next_line(&mut self) -> Option<(String, usize)> {
        let mut text = String::new();
        let mut begin = self.line;
        loop {
            let (natural, ended) = self.natural_line()?;
            self.last_line = self.line - usize::from(ended);
            let natural = natural.trim_start_matches(BLANKS);
            // Skip blank lines and comments until the logical line has some text. As in Java, they are also skipped
            // after a first line that contains only `\`.
            if text.is_empty() {
                begin = self.line - usize::from(ended);
                if natural.is_empty() || natural.starts_with(['#', '!']) {
                    continue;
                }
            }
            let backslashes = natural.bytes().rev().take_while(|&byte| byte == b'\\').count();
            if backslashes % 2 == 0 {
                text.push_str(natural);
                return Some((text, begin));
            }
            text.push_str(&natural[..natural.len() - 1]);
            if self.position == self.text.len() {
                // The file ends with a line continuation. If the last line holds only the backslash, match Java:
                // produce no entry if the file ends in `\r\n`, and an empty entry otherwise.
                return (!text.is_empty() || !self.text.ends_with("\r\n")).then_some((text, begin));
            }
        }
    }

    /// Returns the text up to the next `\n`, `\r` or `\r\n`, and whether a line ending was found. Returns `None` at
    /// the end of the file.
    fn natural_line(&mut self) -> Option<(&'a str, bool)> {
        if self.position == self.text.len() {
            return None;
        }
        let rest = &self.text[self.position..];
        let Some(end) = rest.find(['\n', '\r']) else {
            self.position = self.text.len();
            return Some((rest, false));
        };
        self.position += end + if rest[end..].starts_with("\r\n") { 2 } else { 1 };
        self.line += 1;
        Some((&rest[..end], true))
    }
}

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

fn split(text: &str) -> (&str, &str) {
    let mut escaped = false;
    let ends_key = |letter| {
        let ends = !escaped && (letter == '=' || letter == ':' || BLANKS.contains(&letter));
        escaped = letter == '\\' && !escaped;
        ends
    };
    let (key, rest) = text.split_at(text.find(ends_key).unwrap_or(text.len()));
    let value = rest.trim_start_matches(BLANKS);
    (key, value.strip_prefix(['=', ':']).unwrap_or(value).trim_start_matches(BLANKS))
}

/// Decodes the escapes. Returns `None` for a malformed `\u`. Escaped surrogates pair up as in Java. A lone surrogate
/// becomes the replacement character, because a Rust string cannot hold it.
fn unescape(text: &str) -> Option<String> {
    let mut units: Vec<u16> = Vec::with_capacity(text.len());
    let mut letters = text.chars();
    while let Some(mut letter) = letters.next() {
        if letter == '\\' {
            letter = match letters.next() {
                None => break,
                Some('u') => {
                    let unit = (0..4).try_fold(0, |unit, _| Some(unit << 4 | letters.next()?.to_digit(16)?))?;
                    units.push(u16::try_from(unit).ok()?);
                    continue;
                }
                Some('t') => '\t',
                Some('n') => '\n',
                Some('r') => '\r',
                Some('f') => '\x0c',
                Some(other) => other,
            };
        }
        units.extend_from_slice(letter.encode_utf16(&mut [0; 2]));
    }
    Some(String::from_utf16_lossy(&units))
}

/// Escapes a value for a Properties file.
pub(crate) fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    let mut units = [0; 2];
    for letter in text.chars() {
        match letter {
            '\\' => escaped.push_str("\\\\"),
            ' '..='~' => escaped.push(letter),
            other => other.encode_utf16(&mut units).iter().for_each(|unit| escaped.push_str(&format!("\\u{unit:04x}"))),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn pairs(text: &str) -> Vec<(String, String)> {
        parse(text).unwrap().into_iter().map(|entry| (entry.key, entry.value)).collect()
    }

    fn pair(text: &str) -> (String, String) {
        let pairs = pairs(text);
        assert_eq!(pairs.len(), 1, "{pairs:?}");
        pairs[0].clone()
    }

    fn own(key: &str, value: &str) -> (String, String) {
        (key.to_owned(), value.to_owned())
    }

    #[test]
    fn separators() {
        for text in ["a=b", "a:b", "a b", "a = b", "  a\t:  b", "a\x0cb", "a   =b", "a=b\r\n", "a=b\r"] {
            assert_eq!(pair(text), own("a", "b"), "{text:?}");
        }
        assert_eq!(pair("a"), own("a", ""));
        assert_eq!(pair("a="), own("a", ""));
        assert_eq!(pair("=b"), own("", "b"));
        assert_eq!(pair("a==b"), own("a", "=b"));
        assert_eq!(pair("a= =b"), own("a", "=b"));
        assert_eq!(pair("a =:b"), own("a", ":b"));
        assert_eq!(pair("server.1=[::1]:2888:3888"), own("server.1", "[::1]:2888:3888"));
        assert_eq!(pair("a=b "), own("a", "b "), "trailing blanks are part of the value");
    }

    #[test]
    fn comments_and_blank_lines() {
        assert_eq!(pairs("# a=1\n! b=2\n\n   \n   # c=3\nd=4 # not a comment\n"), [own("d", "4 # not a comment")]);
        assert_eq!(pairs("# a comment is not continued \\\nb=1"), [own("b", "1")]);
        assert_eq!(pairs(""), []);
    }

    #[test]
    fn continuations() {
        assert_eq!(pair("a=b,\\\n   c,\\\r\n\td"), own("a", "b,c,d"));
        assert_eq!(pair("a=b\\\n#c"), own("a", "b#c"), "a continuation is never a comment");
        assert_eq!(pair("a=b\\\\\n"), own("a", "b\\"), "an escaped backslash joins nothing");
        assert_eq!(pairs("a=b\\\n\nc=d"), [own("a", "b"), own("c", "d")], "an empty line ends a continuation");
        assert_eq!(pair("a=b\\"), own("a", "b"), "a backslash at the end of the file joins nothing");
        assert_eq!(pairs("\\\n# c\na=b"), [own("a", "b")]);
        assert_eq!(pair("\\"), own("", ""), "a lone backslash at the end of the file is an empty entry in Java too");
        assert_eq!(pair("a\\\n   b=c"), own("ab", "c"));
    }

    #[test]
    fn escapes() {
        assert_eq!(pair(r"a\=b\:c\ d=e"), own("a=b:c d", "e"));
        assert_eq!(pair(r"a=\t\n\r\f\q\\"), own("a", "\t\n\r\x0cq\\"));
        assert_eq!(pair(r"a=\u0041\u00e4\u20AC"), own("a", "Aä€"));
        assert_eq!(pair(r"a=\ud83d\ude00"), own("a", "\u{1f600}"));
        assert_eq!(parse("ok=1\n\nx=\\u12g4").unwrap_err(), MalformedEscape { line: 3 });
        assert_eq!(parse("x=\\u12").unwrap_err(), MalformedEscape { line: 1 });
    }

    #[test]
    fn only_an_unescaped_slip_counts() {
        let entries = parse("a\u{a0}=1\nb=\u{201c}1\u{201d} \nc=\\u201c\nd=it\u{2019}s\n# \u{201c}").unwrap();
        let slips: Vec<_> = entries.iter().map(|entry| entry.slip).collect();
        assert_eq!(slips, [Some("a no-break space"), Some("a typographic quote"), None, None]);
    }

    #[test]
    fn lines_are_numbered_where_they_begin() {
        let entries = parse("# c\n\na=1\\\n  2\\\n  3\nb=4\r\n\rc=5").unwrap();
        assert_eq!(entries.iter().map(|entry| entry.line).collect::<Vec<_>>(), [3, 6, 8]);
    }

    /// Escapes each character in one of the ways that Java reads. A line may be continued after any of them.
    fn written(letters: &[(char, u8)], line_end: &str) -> String {
        let write = |&(letter, way): &(char, u8)| {
            let units =
                |letter: char| letter.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")).collect();
            let text: String = match letter {
                _ if way % 4 == 0 || letter.is_control() => units(letter),
                ' ' | '=' | ':' | '#' | '!' | '\\' => format!("\\{letter}"),
                _ => letter.to_string(),
            };
            if way > 220 { format!("{text}\\{line_end} \t") } else { text }
        };
        letters.iter().map(write).collect()
    }

    proptest! {
        #[test]
        fn entries_are_read_as_written(
            entries in vec((vec(any::<(char, u8)>(), 1..6), "[ \t]{0,2}[=: ] ?", vec(any::<(char, u8)>(), 0..6)), 0..4),
            line_end in "\n|\r\n|\r",
            comment in r"( ?[#!][ -~]{0,6})?",
        ) {
            let plain = |letters: &[(char, u8)]| String::from_iter(letters.iter().map(|(letter, _)| letter));
            let mut text = String::new();
            let mut expected = Vec::new();
            for (key, separator, value) in &entries {
                text += &format!("{comment}{line_end}");
                expected.push((plain(key), plain(value), text.matches(&line_end).count() + 1));
                // Blanks after a continuation are dropped, so they cannot separate.
                text += &format!("{}k{separator}{}{line_end}", written(key, &line_end), written(value, &line_end));
            }
            let read = |entry: Entry| (entry.key.strip_suffix('k').unwrap().to_owned(), entry.value, entry.line);
            prop_assert_eq!(Vec::from_iter(parse(&text)?.into_iter().map(read)), expected);
        }

        #[test]
        fn any_text_gives_ordered_entries_or_a_line(text in r"([a=: #!\\\n\r\u{e4}]|\\u|d83d|\\\n){0,16}") {
            let lines = text.replace("\r\n", "\n").split(['\n', '\r']).count();
            match parse(&text) {
                Ok(entries) => {
                    prop_assert!(entries.iter().all(|entry| 1 <= entry.line && entry.line <= entry.last_line && entry.last_line <= lines));
                    prop_assert!(entries.is_sorted_by(|one, next| one.last_line < next.line));
                }
                Err(error) => prop_assert!(text.contains("\\u") && error.line <= lines),
            }
        }
    }
}
