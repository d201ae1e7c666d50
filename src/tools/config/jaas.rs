//! Parses a JAAS file, like Java's `ConfigFile`. The setting `java.security.auth.login.config` gives the file's path.
//! The file consists of named sections, which list login modules and their options.
//!
//! ```text
//!  Server {
//!      org.apache.zookeeper.server.auth.DigestLoginModule required
//!      user_super="secret"     // an option
//!      user_bob="password";    // the module's end
//!  };
//! ```

use std::collections::BTreeMap;

use thiserror::Error;

use crate::text_file;

/// One login module of a section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LoginModule {
    /// The class of the module.
    pub(super) class: String,
    /// Its options.
    pub(super) options: BTreeMap<String, String>,
}

/// A syntax error and its line. It quotes no word that may be a password.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{problem}")]
pub(super) struct JaasError {
    /// The line number, starting at 1.
    pub(super) line: usize,
    problem: String,
}

const NOT_UTF_8: &str = "this line is not valid UTF-8";

/// Looks up a system property, which a value names as `${name}`.
type Properties<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Parses a JAAS file. Returns the login modules of each section, by section name.
pub(super) fn parse(text: &str, properties: Properties<'_>) -> Result<BTreeMap<String, Vec<LoginModule>>, JaasError> {
    let mut words = Words { rest: text, line: 1 };
    let mut sections = BTreeMap::new();
    while let Some(word) = words.next()? {
        let name = words.word(word, "the name of a section")?;
        words.expect('{')?;
        let mut modules = Vec::new();
        loop {
            let class = match words.some("a login module or }")? {
                Token::Symbol('}') => break,
                token => words.word(token, "a login module")?,
            };
            let flag = words.some("required, requisite, sufficient or optional")?;
            let flag = words.word(flag, "required, requisite, sufficient or optional")?;
            if !["required", "requisite", "sufficient", "optional"].iter().any(|known| flag.eq_ignore_ascii_case(known))
            {
                return Err(words.error("expected required, requisite, sufficient or optional after the login module"));
            }
            modules.push(LoginModule { class, options: options(&mut words, properties)? });
        }
        words.expect(';')?;
        if sections.insert(name.clone(), modules).is_some() {
            return Err(words.error(format!("duplicate section {name}")));
        }
    }
    Ok(sections)
}

/// Parses a module's options: `key=value ...;`.
fn options(words: &mut Words<'_>, properties: Properties<'_>) -> Result<BTreeMap<String, String>, JaasError> {
    let mut options = BTreeMap::new();
    loop {
        let key = match words.some("an option or ;")? {
            Token::Symbol(';') => return Ok(options),
            token => words.word(token, "an option")?,
        };
        words.expect('=')?;
        let value = words.some("the value of an option")?;
        let value = words.word(value, "the value of an option")?;
        // The error omits the property's name, which may be part of a password.
        let problem = || words.error(format!("the value of {key} uses a system property that no -D flag sets"));
        let value = expand(&value, properties).ok_or_else(problem)?;
        options.insert(key, value);
    }
}

/// Replaces each `${name}`, like Java's `PropertyExpander`. Returns `None` if a property is not set.
fn expand(mut value: &str, properties: Properties<'_>) -> Option<String> {
    let mut text = String::new();
    while let Some((before, rest)) = value.split_once("${")
        && let Some((name, after)) = rest.split_once('}')
    {
        text += before;
        // Java leaves `${{name}}` alone.
        text += &if name.starts_with('{') { format!("${{{name}}}") } else { properties(name)? };
        value = after;
    }
    Some(text + value)
}

enum Token {
    Word(String),
    Symbol(char),
}

/// Any other symbol is probably a part of a password without quotes.
fn shown(symbol: char) -> String {
    if "{};=".contains(symbol) { format!("\"{symbol}\"") } else { "a symbol that needs quotes".to_owned() }
}

/// A tokenizer that behaves like Java's `StreamTokenizer`.
struct Words<'a> {
    rest: &'a str,
    line: usize,
}

impl Words<'_> {
    fn error(&self, problem: impl Into<String>) -> JaasError {
        JaasError { line: self.line, problem: problem.into() }
    }

    fn some(&mut self, wanted: &str) -> Result<Token, JaasError> {
        self.next()?.ok_or_else(|| self.error(format!("expected {wanted}, found the end of the file")))
    }

    fn word(&self, token: Token, wanted: &str) -> Result<String, JaasError> {
        match token {
            Token::Word(word) if word.contains(char::REPLACEMENT_CHARACTER) => Err(self.error(NOT_UTF_8)),
            Token::Word(word) => Ok(word),
            Token::Symbol(symbol) => Err(self.error(format!("expected {wanted}, found {}", shown(symbol)))),
        }
    }

    fn expect(&mut self, symbol: char) -> Result<(), JaasError> {
        match self.some(&format!("\"{symbol}\""))? {
            Token::Symbol(found) if found == symbol => Ok(()),
            Token::Symbol(found) => Err(self.error(format!("expected \"{symbol}\", found {}", shown(found)))),
            Token::Word(_) => Err(self.error(format!("expected \"{symbol}\", found a word"))),
        }
    }

    fn next(&mut self) -> Result<Option<Token>, JaasError> {
        self.skip_blanks()?;
        let Some(first) = self.rest.chars().next() else { return Ok(None) };
        let is_word = |letter: char| letter.is_ascii_alphanumeric() || letter > '\u{a0}' || "_-$*.".contains(letter);
        let len = self.rest.find(|letter| !is_word(letter)).unwrap_or(self.rest.len());
        // Java would take typographic quotes for a part of the password.
        if let Some(slip) = text_file::slip(&self.rest[..len.max(first.len_utf8())]) {
            return Err(self.error(format!("found {slip} outside of plain quotes")));
        }
        if len > 0 {
            let (word, rest) = self.rest.split_at(len);
            self.rest = rest;
            return Ok(Some(Token::Word(word.to_owned())));
        }
        self.rest = &self.rest[first.len_utf8()..];
        if matches!(first, '"' | '\'') { self.quoted(first).map(Some) } else { Ok(Some(Token::Symbol(first))) }
    }

    fn skip_blanks(&mut self) -> Result<(), JaasError> {
        loop {
            let blank = self.rest.len() - self.rest.trim_start_matches(|letter| letter <= ' ').len();
            self.skip(blank);
            if let Some(comment) = self.rest.strip_prefix("/*") {
                let Some((_, after)) = comment.split_once("*/") else { return Err(self.error("unterminated comment")) };
                self.skip(self.rest.len() - after.len());
            } else if self.rest.starts_with('/') {
                // Java also treats a single slash as the start of a comment.
                self.skip(self.rest.find('\n').unwrap_or(self.rest.len()));
            } else {
                return Ok(());
            }
        }
    }

    fn skip(&mut self, len: usize) {
        let (skipped, rest) = self.rest.split_at(len);
        self.line += skipped.matches('\n').count();
        self.rest = rest;
    }

    fn quoted(&mut self, quote: char) -> Result<Token, JaasError> {
        let mut word = String::new();
        let mut letters = self.rest.chars();
        loop {
            match letters.next() {
                Some(letter) if letter == quote => {
                    self.rest = letters.as_str();
                    return Ok(Token::Word(word));
                }
                None | Some('\n' | '\r') => return Err(self.error("unterminated string")),
                Some('\\') => word.push(match letters.next() {
                    Some('n') => '\n',
                    Some('t') => '\t',
                    Some('r') => '\r',
                    Some('f') => '\u{c}',
                    Some('b') => '\u{8}',
                    Some('a') => '\u{7}',
                    Some('v') => '\u{b}',
                    Some(digit @ '0'..='7') => {
                        // An octal escape has one to three digits and a value of at most 0377.
                        let max = if digit <= '3' { 2 } else { 1 };
                        let mut code = u32::from(digit) - u32::from('0');
                        for _ in 0..max {
                            let Some(next @ '0'..='7') = letters.clone().next() else { break };
                            code = code * 8 + u32::from(next) - u32::from('0');
                            letters.next();
                        }
                        char::from_u32(code).expect("three octal digits are at most 0377")
                    }
                    Some(letter) => letter,
                    None => return Err(self.error("unterminated string")),
                }),
                Some(letter) => word.push(letter),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn parse(text: &str) -> Result<BTreeMap<String, Vec<LoginModule>>, JaasError> {
        super::parse(text, &|name| (name == "host").then(|| "zk1".to_owned()))
    }

    #[test]
    fn properties_are_expanded() {
        let options = one("Server { M required a=\"zk/${host}@${host}\" b=\"${{x}} $y ${z\"; };");
        assert_eq!(options, own(&[("a", "zk/zk1@zk1"), ("b", "${{x}} $y ${z")]));
    }

    fn one(text: &str) -> BTreeMap<String, String> {
        let mut sections = parse(text).unwrap();
        sections.remove("Server").unwrap().remove(0).options
    }

    fn own(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn sections_modules_options() {
        let text = "
            // for the quorum
            QuorumServer { a.B optional; };
            /* for
               clients */
            Server {
                org.apache.zookeeper.server.auth.DigestLoginModule required
                user_super=\"super_secret\"   # no comment to Java
                ;
            };";
        assert_eq!(parse(text).unwrap_err().line, 8, "# does not start a comment");
        let sections = parse(&text.replace("# no comment to Java", "// one")).unwrap();
        assert_eq!(sections["QuorumServer"], [LoginModule { class: "a.B".to_owned(), options: own(&[]) }]);
        let server = &sections["Server"];
        assert_eq!(server[0].class, "org.apache.zookeeper.server.auth.DigestLoginModule");
        assert_eq!(server[0].options, own(&[("user_super", "super_secret")]));
        assert_eq!(parse(" \n // nothing \n"), Ok(BTreeMap::new()));
        assert_eq!(parse(""), Ok(BTreeMap::new()));
    }

    #[test]
    fn values_in_quotes_and_without() {
        let text = "Server { M required user_a=plain-1.2 user_b='single \"double\"' \"user_c@R/x\"=\"q\\\"\\\\ \\101\\n\" useKeyTab=true; };";
        let wanted = [
            ("user_a", "plain-1.2"),
            ("user_b", "single \"double\""),
            ("user_c@R/x", "q\"\\ A\n"),
            ("useKeyTab", "true"),
        ];
        assert_eq!(one(text), own(&wanted));
        assert_eq!(one("Server{M REQUIRED a=\"\u{e4}\u{20ac}\";};"), own(&[("a", "\u{e4}\u{20ac}")]));
    }

    #[test]
    fn errors_include_the_line_number() {
        for (text, line, problem) in [
            ("Server {\n M required\n a=\"x\n\";};", 3, "unterminated string"),
            ("Server {\n M needed a=b;};", 2, "expected required, requisite"),
            ("Server {\n M required a=b;}\n", 3, "expected \";\", found the end of the file"),
            ("Server {\n M required a b;};", 2, "expected \"=\", found a word"),
            ("Server {\n M required a=;};", 2, "expected the value of an option, found \";\""),
            ("Server { M required", 1, "expected an option or ;, found the end"),
            ("A { M required\n a=\u{201c}x\u{201d}; };", 2, "found a typographic quote"),
            ("// \u{fffd}\nA { M required a=\"\u{fffd}\"; };", 2, NOT_UTF_8),
            ("/* open", 1, "unterminated comment"),
            ("= {", 1, "expected the name of a section, found \"=\""),
            ("A { M required; };\nA { M required; };", 2, "duplicate section A"),
            ("A { M required\n a=\"${home}\"; };", 2, "the value of a uses a system property"),
        ] {
            let error = parse(text).unwrap_err();
            assert_eq!(error.line, line, "{text}: {error}");
            assert!(error.to_string().starts_with(problem), "{text}: {error}");
        }
    }

    /// Blanks and comments.
    const GAP: &str = r#"([ \t\n]|\r\n| //[ a-z"=;*/]{0,8}\n| /\*[ a-z"=;/\n]{0,8}\*/){1,3}"#;

    proptest! {
        #[test]
        fn options_are_read_as_written(options in vec(("[a-z_]{1,4}", r#"[ -#%-~\u{e4}\u{20ac}]{0,12}"#, GAP), 0..5), gap in GAP) {
            let mut text = ["Server", "{", "a.B", "required", ""].join(&gap);
            for (key, value, gap) in &options {
                let value = value.replace('\\', r"\\").replace('"', "\\\"");
                text += &format!("{key}{gap}={gap}\"{value}\"{gap}");
            }
            text += &[";", "}", ";", ""].join(&gap);
            prop_assert_eq!(one(&text), options.into_iter().map(|(key, value, _)| (key, value)).collect::<BTreeMap<_, _>>());
        }

        #[test]
        fn an_error_has_a_line_and_no_password(rest in r#"([{};="'\\/* \n$\u{201c}]|secret|a=|\\7|\$\{|; ?\};){0,12}"#) {
            let text = format!("Server {{ M required user_a=\"secret{rest}");
            if let Err(error) = parse(&text) {
                prop_assert!((1..=text.split('\n').count()).contains(&error.line));
                prop_assert!(!error.to_string().contains("secret"), "{error}");
            }
        }
    }
}
