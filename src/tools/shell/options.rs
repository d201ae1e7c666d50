//! Parses the options of one command as zkCli does. Options may appear anywhere on the line. `-sw` means `-s -w`, and
//! `-v5` or `-v=5` means `-v 5`. Words after `--` are never options.

use crate::common::secrets::quoted;

/// An option that a command knows.
#[derive(Clone, Copy, Debug)]
pub(super) struct OptionSpec {
    /// The option's name, without the dash.
    pub(super) name: &'static str,
    /// Whether the option takes a value.
    pub(super) has_value: bool,
}

/// An option without a value.
pub(super) const fn flag(name: &'static str) -> OptionSpec {
    OptionSpec { name, has_value: false }
}

/// An option with a value.
pub(super) const fn value(name: &'static str) -> OptionSpec {
    OptionSpec { name, has_value: true }
}

/// The options and arguments after the command's name.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Parsed {
    /// The options and their values, in the order given.
    options: Vec<(&'static str, String)>,
    /// Positional arguments.
    pub(super) words: Vec<String>,
}

impl Parsed {
    /// Parses the words after the command's name.
    pub(super) fn parse(specs: &'static [OptionSpec], line: &[String]) -> Result<Self, String> {
        let mut parsed = Self::default();
        let mut line = line.iter();
        while let Some(word) = line.next() {
            let Some(name) = word.strip_prefix('-').filter(|name| !name.is_empty()) else {
                parsed.words.push(word.clone());
                continue;
            };
            if name == "-" {
                parsed.words.extend(line.by_ref().cloned());
                break;
            }
            let name = name.strip_prefix('-').unwrap_or(name);
            let (name, attached) = match name.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (name, None),
            };
            if let Some(spec) = find(specs, name) {
                let value = match (spec.has_value, attached) {
                    (true, Some(value)) => value,
                    (true, None) => {
                        let is_negative = |rest: &str| rest.chars().next().is_none_or(|it| it.is_ascii_digit());
                        let looks_like_value = |next: &&String| next.strip_prefix('-').is_none_or(is_negative);
                        let next = line.next().filter(looks_like_value);
                        next.ok_or_else(|| format!("Missing argument for option: {name}"))?.clone()
                    }
                    (false, None) => String::new(),
                    (false, Some(_)) => return Err(unrecognized(word)),
                };
                parsed.options.push((spec.name, value));
            } else if attached.is_none() {
                parsed.concatenated(specs, word)?;
            } else {
                return Err(unrecognized(word));
            }
        }
        Ok(parsed)
    }

    /// Parses concatenated options, such as `-sw` or `-sv5`.
    fn concatenated(&mut self, specs: &'static [OptionSpec], word: &str) -> Result<(), String> {
        let letters = &word[1..];
        for (at, letter) in letters.char_indices() {
            let end = at + letter.len_utf8();
            let spec = find(specs, &letters[at..end]).ok_or_else(|| unrecognized(word))?;
            if spec.has_value {
                if end == letters.len() {
                    return Err(format!("Missing argument for option: {}", spec.name));
                }
                self.options.push((spec.name, letters[end..].to_owned()));
                return Ok(());
            }
            self.options.push((spec.name, String::new()));
        }
        Ok(())
    }

    /// The positional arguments of a command that takes no further ones. The caller has checked that none is missing.
    pub(super) fn exactly<const N: usize>(&self) -> Result<&[String; N], String> {
        self.words[..].try_into().map_err(|_| unexpected(&self.words[N]))
    }

    /// Whether the option was given.
    pub(super) fn has(&self, name: &str) -> bool {
        self.value(name).is_some()
    }

    pub(super) fn value(&self, name: &str) -> Option<&str> {
        self.options.iter().find(|(given, _)| *given == name).map(|(_, value)| value.as_str())
    }

    /// Fails if an option is given with two values. Only the first would count.
    pub(super) fn check_not_repeated(&self) -> Result<(), String> {
        let repeated = self.options.iter().find(|(name, value)| self.value(name) != Some(value));
        repeated.map_or(Ok(()), |(name, _)| Err(format!("-{name} is given twice. Give it one value.")))
    }

    /// Parses an option's value with one of the parsers that all commands share.
    pub(super) fn read<T, E: std::fmt::Display>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Result<Option<T>, String> {
        self.value(name)
            .map(|text| parse(text).map_err(|advice| format!("-{name} {text} is invalid: {advice}")))
            .transpose()
    }

    pub(super) fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        self.value(name)
            .map(|text| text.parse().map_err(|_| format!("-{name} must be followed by a number, not by {text:?}")))
            .transpose()
    }
}

pub(super) fn unexpected(word: &str) -> String {
    format!("Unexpected argument: {}. Put quotes around a text with spaces.", quoted(word))
}

fn unrecognized(word: &str) -> String {
    format!("Unrecognized option: {}", quoted(word))
}

fn find(specs: &'static [OptionSpec], name: &str) -> Option<&'static OptionSpec> {
    specs.iter().find(|spec| spec.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPECS: &[OptionSpec] = &[flag("s"), flag("w"), value("v"), value("members")];

    fn parse(line: &str) -> Result<Parsed, String> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        Parsed::parse(SPECS, &words)
    }

    #[test]
    fn options_may_appear_in_any_position() {
        let parsed = parse("/a -s -v 3 x").expect("valid options");
        assert_eq!(parsed.words, ["/a", "x"]);
        assert!(parsed.has("s"));
        assert!(!parsed.has("w"));
        assert_eq!(parsed.number::<i32>("v"), Ok(Some(3)));
        assert_eq!(parsed.number::<i32>("members"), Ok(None));
    }

    #[test]
    fn all_option_spellings_are_accepted() {
        for line in ["-sw -v5 /a", "-swv5 /a", "-s -w -v=5 /a", "--s -w /a --v 5"] {
            let parsed = parse(line).expect(line);
            assert!(parsed.has("s") && parsed.has("w"), "{line}");
            assert_eq!(parsed.value("v"), Some("5"), "{line}");
            assert_eq!(parsed.words, ["/a"], "{line}");
        }
        assert_eq!(parse("-v -1 /a").expect("a negative value").number::<i32>("v"), Ok(Some(-1)));
        assert_eq!(parse("-s -- -w -").expect("words").words, ["-w", "-"]);
        assert_eq!(parse("-members server.1=a").expect("a long option").value("members"), Some("server.1=a"));
    }

    #[test]
    fn invalid_options_are_rejected() {
        assert_eq!(parse("-q /a"), Err("Unrecognized option: -q".to_owned()));
        assert_eq!(parse("-sq /a"), Err("Unrecognized option: -sq".to_owned()));
        assert_eq!(parse("/a -v"), Err("Missing argument for option: v".to_owned()));
        assert_eq!(parse("-v -s /a"), Err("Missing argument for option: v".to_owned()));
        assert!(parse("-v x").expect("a word").number::<i32>("v").is_err());
    }
}
