//! Splits a line into words as zkCli does: at ASCII white space, except inside matching quotes.

/// The words of a line.
#[derive(Default)]
pub(super) struct Line {
    pub(super) words: Vec<String>,
    /// Why the words are hardly those that the author meant. zkCli runs such a line.
    pub(super) slip: Option<&'static str>,
}

const UNCLOSED: &str = "A quote is not closed. Put a text that begins with a quote into the other kind of quotes.";
const TYPOGRAPHIC: &str =
    "A word begins with a typographic quote. Use straight quotes in its place, or around it if it belongs to the text.";

/// Java's `\s`. Any other space belongs to its word.
pub(super) const fn is_space(letter: char) -> bool {
    matches!(letter, ' ' | '\t'..='\r')
}

/// A comment has no words. An opening quote without a closing quote is dropped, as in zkCli.
pub(super) fn split(text: &str) -> Line {
    let (mut line, mut rest) = (Line::default(), text.trim_start_matches(is_space));
    if rest.starts_with('#') {
        return line;
    }
    while let Some(first) = rest.chars().next() {
        let (word, after) = match first {
            '"' | '\'' => rest[1..].split_once(first).map_or((None, &rest[1..]), |(word, after)| (Some(word), after)),
            _ => rest.split_once(is_space).map_or((Some(rest), ""), |(word, after)| (Some(word), after)),
        };
        match word {
            None => line.slip = Some(UNCLOSED),
            Some(_) if matches!(first, '\u{2018}'..='\u{201f}') => line.slip = Some(TYPOGRAPHIC),
            Some(_) => {}
        }
        line.words.extend(word.map(str::to_owned));
        rest = after.trim_start_matches(is_space);
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_and_quotes() {
        for (text, words, slip) in [
            ("  set /a  'b c' \"d 'e\" ", &["set", "/a", "b c", "d 'e"][..], None),
            ("create /a \"\"", &["create", "/a", ""], None),
            ("x it's 'open", &["x", "it's", "open"], Some(UNCLOSED)),
            ("a\u{b}\u{a0}b\u{3000}c\u{85}\td", &["a", "\u{a0}b\u{3000}c\u{85}", "d"], None),
            ("x “a b”", &["x", "“a", "b”"], Some(TYPOGRAPHIC)),
            ("x '“a”' it’s", &["x", "“a”", "it’s"], None),
            (" # it's", &[], None),
            ("  ", &[], None),
        ] {
            let line = split(text);
            assert_eq!(line.words, words);
            assert_eq!(line.slip, slip, "{text}");
        }
    }
}
