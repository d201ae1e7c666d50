//! Finds the `-D` flags in the text of a script, so that none is lost without a word.

use std::path::Path;
use std::sync::LazyLock;

use regex_lite::Regex;

use super::{CLIENT_VARIABLE, VARIABLES};
use crate::config::error::Location;

/// A comment, the end of a command, or a word with its quotes.
static TOKENS: LazyLock<Regex> =
    LazyLock::new(|| regex(r#"(?s)#[^\n]*|[\n;]|(?:\\.|'[^']*'|"(?:\\.|[^"\\])*"|[^\s;])+"#));

/// A `-D` inside a word may be a part of a password.
static FLAGS: LazyLock<Regex> = LazyLock::new(|| regex(r#"\B-D[\w.-]*\w(?:=[^\s"'()}\\]*)?"#));

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the pattern is valid")
}

/// A `-D` flag in the text of a script, or in a variable that does not reach Java.
#[derive(Clone)]
pub(in crate::config) struct Mention {
    pub(in crate::config) flag: String,
    pub(in crate::config) place: Location,
    /// The variable of JVM flags to which the script assigns it, if it does so directly.
    pub(in crate::config) variable: Option<&'static str>,
    /// Whether it depends on a condition, so that the script may leave it out on purpose.
    pub(in crate::config) is_optional: bool,
}

impl Mention {
    /// The name of the property.
    pub(in crate::config) fn name(&self) -> &str {
        self.flag.trim_start_matches("-D").split('=').next().unwrap_or_default()
    }

    /// Whether `word` may be this flag. The script may compute its end, and is read in another encoding.
    pub(in crate::config) fn matches(&self, word: &str) -> bool {
        let is_unknown = |letter: char| matches!(letter, '$' | '`') || !letter.is_ascii();
        word.starts_with(self.flag.split(is_unknown).next().unwrap_or_default())
    }
}

/// A word outside the comments.
struct Word<'a> {
    text: &'a str,
    /// Its offset in the script.
    start: usize,
    is_conditional: bool,
}

pub(super) fn find(script: &Path, text: &str) -> Vec<Mention> {
    let (words, mut mentions) = (words(text), Vec::new());
    let has_conditions = words.iter().any(|word| word.is_conditional || word.text.contains(":+"));
    let is_read = |name: &str| [format!("${name}"), format!("${{{name}")].iter().any(|it| text.contains(it));
    for word in &words {
        let name = word.text.split_once('=').map(|(name, _)| name.trim_end_matches('+'));
        let variable = VARIABLES.into_iter().chain([CLIENT_VARIABLE]).find(|known| Some(*known) == name);
        // The script's own variable may be used under a condition.
        let is_stored = variable.is_none() && name.is_some_and(is_read);
        for flag in FLAGS.find_iter(word.text) {
            let before = &word.text[..flag.start()];
            let is_default = before.matches("${").count() > before.matches('}').count();
            let line = text[..word.start + flag.start()].split('\n').count();
            mentions.push(Mention {
                flag: flag.as_str().to_owned(),
                place: Location::Line { file: script.to_owned(), line },
                variable,
                is_optional: word.is_conditional || is_default || is_stored && has_conditions,
            });
        }
    }
    mentions
}

fn words(text: &str) -> Vec<Word<'_>> {
    let (mut depth, mut is_chained, mut is_rest_unsure, mut previous) = (0_usize, false, false, ";");
    let mut words = Vec::new();
    for token in TOKENS.find_iter(text).filter(|token| !token.as_str().starts_with('#')) {
        let text = token.as_str();
        let is_command = matches!(previous, "\n" | ";" | "then" | "else" | "do" | "&&" | "||" | "|" | "{")
            || previous.ends_with(')');
        match text {
            "\n" if matches!(previous, "&&" | "||") => continue,
            "\n" | ";" => is_chained = false,
            "if" | "case" | "for" | "while" | "until" if is_command => depth += 1,
            "fi" | "esac" | "done" | "}" if is_command => depth = depth.saturating_sub(1),
            "return" => is_rest_unsure = true,
            _ if text.ends_with('{') => depth += 1,
            // A here-document has other rules for quotes.
            _ if text.starts_with("<<") => is_rest_unsure = true,
            _ => is_chained |= text.contains("&&") || text.contains("||"),
        }
        words.push(Word { text, start: token.start(), is_conditional: depth > 0 || is_chained || is_rest_unsure });
        previous = text;
    }
    words
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    /// Lines in which `@` stands for a flag, and whether bash may leave that flag out.
    const LINES: &[(&str, bool)] = &[
        (r#"JVMFLAGS="$JVMFLAGS @""#, false),
        ("export JVMFLAGS+=' @' # it's \"not\" -Dcomment", false),
        ("A=\"if; #\"; JVMFLAGS=\"-Xmx1g \\\n  @\"", false),
        (r#"if [ -f /a ]; then JVMFLAGS="@"; fi"#, true),
        ("[ -n \"$A\" ] &&\n  JVMFLAGS='@'", true),
        ("case $A in\n  a) JVMFLAGS=\"@\" ;;\nesac", true),
        ("f() {\n  JVMFLAGS=\"@\"\n}", true),
        (r#"JVMFLAGS="${JVMFLAGS:- @}""#, true),
    ];

    proptest! {
        #[test]
        fn each_flag_is_found_in_any_sequence_of_commands(commands in vec((select(LINES), r"-D[a-z]{1,4}(\.[a-z]{2})?(=[a-z0-9/:,#;=]{0,8})?"), 0..6)) {
            let mut text = String::new();
            let mut expected = Vec::new();
            for ((line, is_optional), flag) in commands {
                let (before, after) = line.split_once('@').unwrap();
                text += before;
                expected.push((flag.clone(), Location::Line { file: "f".into(), line: text.split('\n').count() }, is_optional));
                text += &format!("{flag}{after}\n");
            }
            let found = find(Path::new("f"), &text);
            prop_assert!(found.iter().all(|mention| mention.variable == Some("JVMFLAGS")));
            prop_assert_eq!(Vec::from_iter(found.into_iter().map(|it| (it.flag, it.place, it.is_optional))), expected);
        }

        #[test]
        fn any_text_yields_only_flags_of_their_lines(text in r#"([ \n;#'"\\{}()=$\u{e4}]|-Da|if |fi|&&|<<|JVMFLAGS=){0,24}"#) {
            for mention in find(Path::new("f"), &text) {
                let Location::Line { line, .. } = mention.place else { panic!("no line") };
                prop_assert!(text.split('\n').nth(line - 1).unwrap().contains(&mention.flag));
                prop_assert!(mention.matches(&mention.flag) && mention.name().starts_with('a'));
            }
        }
    }
}
