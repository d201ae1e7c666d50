//! Reads the shell scripts ([`NAMES`]) in which many operators keep their JVM flags. These files are next to zoo.cfg,
//! and Apache's start scripts load them with the shell's `source` command.
//!
//! This module does not run a shell. It evaluates only plain assignments, which may contain variables and quotes:
//! `export JVMFLAGS="$JVMFLAGS -Dkey=value"`. If a line is not a plain assignment, the module reports it, so that the
//! operator can move that line's flags elsewhere.
//!
//! An assignment may contain a command substitution such as `$(hostname)`. The module replaces the substitution with
//! the placeholder [`UNKNOWN`], so that the assignment's other flags still apply.

use std::collections::{BTreeMap, BTreeSet};

/// The scripts that set environment variables, in the order in which `zkEnv.sh` reads them.
pub(super) const NAMES: [&str; 2] = ["zookeeper-env.sh", "java.env"];

/// Placeholder for the output of a command substitution, which is not run. It is unambiguous, because a shell variable
/// cannot contain a NUL character.
pub(super) const UNKNOWN: char = '\0';

/// Variables of the environment by name.
pub type Variables = BTreeMap<String, String>;

/// The parts of a script that could not be evaluated.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Problems {
    /// The 1-based numbers of the lines that are not plain assignments. For an `if` or a loop, only the first line is
    /// listed.
    pub(super) lines: Vec<usize>,
    /// Variables that the script uses although they are not set.
    pub(super) unset: BTreeSet<String>,
}

/// Applies the plain variable assignments in `script` to `variables`.
pub(super) fn assign(script: &str, variables: &mut Variables) -> Problems {
    let mut reader = Reader { rest: script, line: 1 };
    let mut problems = Problems::default();
    let mut depth = 0_usize;
    while let Some(line) = reader.skip_to_command() {
        let words = reader.command(variables);
        let first = words.first().map_or("", |word| word.text.as_str());
        let begins = matches!(first, "if" | "for" | "while" | "until" | "case" | "{") || is_function(&words);
        let ends = matches!(first, "fi" | "done" | "esac" | "}");
        if depth > 0 || begins || ends {
            if depth == 0 {
                problems.lines.push(line);
            }
            depth = if ends { depth.saturating_sub(1) } else { depth + usize::from(begins) };
        } else if !execute(&words, variables, &mut problems.unset) || words.iter().any(|word| word.has_substitution) {
            problems.lines.push(line);
        }
    }
    problems.lines.dedup();
    problems
}

/// Whether the script contains anything other than plain variable assignments.
pub(super) fn needs_shell(script: &str) -> bool {
    !assign(script, &mut Variables::new()).lines.is_empty()
}

fn is_function(words: &[Word]) -> bool {
    words.len() > 1 && words.last().is_some_and(|word| word.text == "{")
}

/// Executes the command if it consists only of assignments, and returns whether it did.
fn execute(words: &[Word], variables: &mut Variables, unset: &mut BTreeSet<String>) -> bool {
    let is_export = words.first().is_some_and(|word| word.text == "export");
    let words = if is_export { &words[1..] } else { words };
    // `export NAME` without a value is accepted, although it changes no variable.
    let understood = |word: &Word| word.is_plain && (word.assignment().is_some() || is_export && is_name(&word.text));
    if !words.iter().all(understood) {
        return false;
    }
    for (word, (name, value)) in words.iter().filter_map(|word| Some((word, word.assignment()?))) {
        // Report references to unset variables, except in two common, harmless cases: `X="$X more"`, and any
        // `*JVMFLAGS` variable.
        unset.extend(word.unset.iter().filter(|unset| unset.as_str() != name && !unset.ends_with("JVMFLAGS")).cloned());
        match name.strip_suffix('+') {
            Some(name) => variables.entry(name.to_owned()).or_default().push_str(value),
            None => {
                variables.insert(name.to_owned(), value.to_owned());
            }
        }
    }
    true
}

fn is_name(text: &str) -> bool {
    !text.starts_with(|first: char| first.is_ascii_digit()) && !text.is_empty() && text.chars().all(is_of_name)
}

fn is_of_name(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

/// One word of a command, after variable expansion and quote removal.
#[derive(Debug, Default)]
struct Word {
    text: String,
    /// Whether the word can be evaluated without a shell.
    is_plain: bool,
    has_substitution: bool,
    unset: BTreeSet<String>,
}

impl Word {
    /// Splits an assignment into name and value. For `+=`, the name keeps the plus sign.
    fn assignment(&self) -> Option<(&str, &str)> {
        self.text.split_once('=').filter(|(name, _)| is_name(name.strip_suffix('+').unwrap_or(name)))
    }
}

/// The unread rest of the script.
struct Reader<'a> {
    rest: &'a str,
    line: usize,
}

impl Reader<'_> {
    fn next(&mut self) -> Option<char> {
        let letter = self.rest.chars().next()?;
        self.rest = &self.rest[letter.len_utf8()..];
        self.line += usize::from(letter == '\n');
        Some(letter)
    }

    fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    /// Skips to the next command and returns its line number. Returns `None` at the end of the script.
    fn skip_to_command(&mut self) -> Option<usize> {
        loop {
            match self.peek()? {
                '#' => self.skip_comment(),
                letter if letter.is_whitespace() || letter == ';' => {
                    self.next();
                }
                _ => return Some(self.line),
            }
        }
    }

    fn skip_comment(&mut self) {
        self.rest = &self.rest[self.rest.find('\n').unwrap_or(self.rest.len())..];
    }

    /// Reads words up to the end of the line or a semicolon.
    fn command(&mut self, variables: &Variables) -> Vec<Word> {
        let mut words = Vec::new();
        loop {
            match self.peek() {
                None | Some('\n' | ';') => return words,
                Some('#') => self.skip_comment(),
                Some(letter) if letter.is_whitespace() => {
                    self.next();
                }
                Some(_) if self.rest.starts_with("\\\n") => {
                    self.next();
                    self.next();
                }
                Some(_) => words.push(self.word(variables)),
            }
        }
    }

    fn word(&mut self, variables: &Variables) -> Word {
        let mut word = Word { is_plain: true, ..Word::default() };
        let mut quote = None;
        while let Some(letter) = self.peek() {
            if quote.is_none() && (letter.is_whitespace() || letter == ';') {
                return word;
            }
            self.next();
            match (letter, quote) {
                ('\'' | '"', None) => quote = Some(letter),
                (_, Some(open)) if letter == open => quote = None,
                (_, Some('\'')) => word.text.push(letter),
                ('\\', _) => self.escaped(quote.is_some(), &mut word),
                ('`', _) => self.substitution('`', &mut word),
                ('$', _) if self.peek() == Some('(') => self.substitution(')', &mut word),
                ('$', _) => self.variable(variables, &mut word),
                ('&' | '|' | '<' | '>' | '(' | ')', None) => {
                    word.is_plain = false;
                    word.text.push(letter);
                }
                _ => word.text.push(letter),
            }
        }
        // A word with an unterminated quote cannot be evaluated.
        word.is_plain &= quote.is_none();
        word
    }

    /// Skips a command substitution, up to and including the closing character `end`.
    fn substitution(&mut self, end: char, word: &mut Word) {
        word.text.push(UNKNOWN);
        word.has_substitution = true;
        let mut depth = 0;
        while let Some(letter) = self.next() {
            depth += i32::from(letter == '(') - i32::from(letter == ')');
            if letter == end && depth <= 0 {
                return;
            }
        }
        word.is_plain = false;
    }

    /// Reads the character after a backslash. Inside double quotes, a backslash escapes only special characters.
    fn escaped(&mut self, is_quoted: bool, word: &mut Word) {
        match self.next() {
            None | Some('\n') => {}
            Some(letter) => {
                if is_quoted && !matches!(letter, '$' | '`' | '"' | '\\') {
                    word.text.push('\\');
                }
                word.text.push(letter);
            }
        }
    }

    /// Expands the variable reference that follows a dollar sign. It has the form `NAME`, `{NAME}` or
    /// `{NAME:-default}`.
    fn variable(&mut self, variables: &Variables, word: &mut Word) {
        let inner = self.rest.strip_prefix('{').and_then(|rest| rest.split_once('}')).map(|(inner, _)| inner);
        let (len, name, default) = match inner {
            Some(inner) => match inner.split_once(":-") {
                Some((name, default)) => (inner.len() + 2, name, Some(default)),
                None => (inner.len() + 2, inner, None),
            },
            None => {
                let len = self.rest.find(|letter| !is_of_name(letter)).unwrap_or(self.rest.len());
                (len, &self.rest[..len], None)
            }
        };
        if !is_name(name) || default.is_some_and(|default| default.contains(['$', '`', '"', '\'', '\\'])) {
            // Only a shell can evaluate a script argument (`$1`) or a complex expansion.
            word.is_plain = false;
            word.text.push('$');
            return;
        }
        match (variables.get(name).filter(|value| default.is_none() || !value.is_empty()), default) {
            (Some(value), _) => word.text.push_str(value),
            (None, Some(default)) => word.text.push_str(default),
            (None, None) => {
                word.unset.insert(name.to_owned());
            }
        }
        self.rest = &self.rest[len..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(script: &str, before: &[(&str, &str)]) -> (Variables, Problems) {
        let mut variables = before.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let problems = assign(script, &mut variables);
        (variables, problems)
    }

    #[test]
    fn assignments_as_operators_write_them() {
        let script = "#!/usr/bin/env bash\n\
            # The heap.\n\
            export JAVA_HOME=/usr/lib/jvm  # and a comment\n\
            JAAS='-Djava.security.auth.login.config=/etc/zk/jaas.conf'\n\
            export SERVER_JVMFLAGS=\"-Xmx1g $SERVER_JVMFLAGS\"\n\
            SERVER_JVMFLAGS=\"${SERVER_JVMFLAGS} $JAAS \\\n    -Djute.maxbuffer=4194304\"; export SERVER_JVMFLAGS\n\
            SERVER_JVMFLAGS+=\" -Dzookeeper.a=\\\"b\\\" -Dc=${HEAP:-1000}\"\n\
            export A=1 B=two\\ words\n";
        let (variables, problems) = run(script, &[("SERVER_JVMFLAGS", "-Dbefore=1")]);
        assert_eq!(problems, Problems::default());
        assert_eq!(
            variables["SERVER_JVMFLAGS"],
            "-Xmx1g -Dbefore=1 -Djava.security.auth.login.config=/etc/zk/jaas.conf     -Djute.maxbuffer=4194304 \
             -Dzookeeper.a=\"b\" -Dc=1000"
        );
        assert_eq!((variables["A"].as_str(), variables["B"].as_str()), ("1", "two words"));
    }

    #[test]
    fn lines_that_need_a_shell_are_reported_and_not_executed() {
        let script = "X=`hostname`\n\
            SERVER_JVMFLAGS=\"-Dhost=$(hostname)\"\n\
            ulimit -n 65536\n\
            if [ -f /x ]; then\n  SERVER_JVMFLAGS=inner\n  if true; then Y=1; fi\nfi\n\
            JVMFLAGS=-Dok=1\n\
            [ -z \"$Z\" ] && Z=1\n\
            f() {\n  Y=2\n}\n\
            for i in 1 2; do Y=$i; done\n\
            . /etc/default/zookeeper\n\
            W=$1\n\
            V=\"open\n";
        let (variables, problems) = run(script, &[]);
        assert_eq!(problems.lines, [1, 2, 3, 4, 9, 10, 13, 14, 15, 16]);
        let expected = [("JVMFLAGS", "-Dok=1"), ("SERVER_JVMFLAGS", "-Dhost=\0"), ("X", "\0")];
        assert_eq!(variables, expected.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
    }

    #[test]
    fn unset_variables_are_reported() {
        let (variables, problems) = run("JVMFLAGS=\"$JVMFLAGS -Dx=$ZK_HOME/jaas.conf\"\nPATH=$PATH:/x", &[]);
        assert_eq!(variables["JVMFLAGS"], " -Dx=/jaas.conf");
        assert_eq!(problems.unset, BTreeSet::from(["ZK_HOME".to_owned()]));
        assert!(problems.lines.is_empty());
    }
}
