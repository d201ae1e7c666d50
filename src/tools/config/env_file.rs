//! Reads the shell scripts ([`NAMES`]) in which many operators keep their JVM flags. These files are next to zoo.cfg,
//! and Apache's start scripts load them with the shell's `source` command.
//!
//! This module does not run a shell. It evaluates only plain assignments, which may contain variables and quotes:
//! `export JVMFLAGS="$JVMFLAGS -Dkey=value"`. It also follows `source FILE`. Of any other line, it notes the flags that
//! the line may set, so that the server can refuse to start without a protection.
//!
//! A value that only a shell could tell, such as `$(hostname)`, becomes the placeholder [`UNKNOWN`], so that the
//! assignment's other flags still apply.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::error::{ConfigError, ErrorKind, Location};

/// The scripts that set environment variables, in the order in which `zkEnv.sh` reads them.
pub(super) const NAMES: [&str; 2] = ["zookeeper-env.sh", "java.env"];

/// The environment variables that hold JVM flags. A later one overrides an earlier one. Java itself reads those with
/// `JAVA` in their names, Kafka's scripts pass the next two, and `zkServer.sh` passes the others.
pub(super) const VARIABLES: [&str; 7] = [
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    "EXTRA_ARGS",
    "KAFKA_OPTS",
    "SERVER_JVMFLAGS",
    "JVMFLAGS",
    "_JAVA_OPTIONS",
];

/// The flags in this variable never reach a server.
const CLIENT_VARIABLE: &str = "CLIENT_JVMFLAGS";

/// The words that may precede a command.
const PREFIXES: [&str; 12] =
    ["if", "then", "elif", "else", "while", "until", "do", "{", "!", "time", "command", "builtin"];

/// Placeholder for a text that only a shell could tell. It is unambiguous, because a shell variable cannot contain a
/// NUL character.
pub(super) const UNKNOWN: char = '\0';

/// Scripts that load each other end here.
const NESTING_MAX: usize = 4;

/// Variables of the environment by name.
pub type Variables = BTreeMap<String, String>;

/// A script, and the parts of it that could not be evaluated.
#[derive(Debug, Default)]
pub(super) struct Script {
    pub(super) path: PathBuf,
    pub(super) text: String,
    /// The 1-based numbers of the lines that are not plain assignments. For an `if` or a loop, only the first line is
    /// listed.
    pub(super) lines: Vec<usize>,
    /// Variables that the script uses although they are not set.
    pub(super) unset: BTreeSet<String>,
    /// The flags that those lines may set, each with its line. [`UNKNOWN`] stands for any flags.
    pub(super) possible_flags: Vec<(usize, String)>,
}

/// Evaluates scripts, one after the other.
pub(super) struct Shell {
    pub(super) variables: Variables,
    /// All scripts that were read, also those that others load.
    pub(super) scripts: Vec<Script>,
    nesting: usize,
}

impl Shell {
    pub(super) const fn new(variables: Variables) -> Self {
        Self { variables, scripts: Vec::new(), nesting: 0 }
    }

    /// Reads a script, if it exists. `is_certain` is false if a real shell might skip it.
    pub(super) fn source(&mut self, path: &Path, is_certain: bool) -> Result<(), ConfigError> {
        let text = match fs::read(path) {
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => {
                let problem = format!("cannot be read, and its flags may protect the data: {error}");
                let error = ConfigError::new(ErrorKind::Unreadable, problem, "let the server's user read it");
                return Err(error.at(Some(Location::File(path.to_owned()))));
            }
        };
        self.nesting += 1;
        let script = self.evaluate(&text, is_certain)?;
        self.nesting -= 1;
        self.scripts.push(Script { path: path.to_owned(), text, ..script });
        Ok(())
    }

    fn evaluate(&mut self, text: &str, mut is_certain: bool) -> Result<Script, ConfigError> {
        let (mut reader, mut script) = (Reader { rest: text, line: 1, here_documents: Vec::new() }, Script::default());
        let mut blocks = Vec::new();
        while let Some(line) = reader.skip_to_command() {
            let words = reader.command(&self.variables);
            let is_outermost = blocks.is_empty();
            track_blocks(&words, &mut blocks);
            let runs = is_certain && is_outermost && blocks.is_empty();
            let is_plain = match &words[..] {
                [command, file] if runs && is_source(command) && self.can_follow(file) => {
                    self.source(Path::new(&file.text), true).map(|()| true)?
                }
                _ if runs && execute(&words, &mut self.variables, &mut script.unset) => {
                    !words.iter().any(|word| word.has_substitution)
                }
                _ => {
                    for command in words.split(|word| word.is_operator) {
                        script.possible_flags.extend(self.guess(command)?.into_iter().map(|flag| (line, flag)));
                    }
                    false
                }
            };
            script.lines.extend((is_outermost && !is_plain).then_some(line));
            is_certain &= blocks.contains(&Block::Function) || words.iter().all(|word| word.text != "return");
        }
        script.lines.dedup();
        Ok(script)
    }

    /// A shell looks for a relative path in places that depend on how it was started.
    fn can_follow(&self, file: &Word) -> bool {
        let is_known = file.is_plain && file.unset.is_empty() && !file.text.contains([UNKNOWN, '*', '?', '~']);
        is_known && (file.text.starts_with('/') || Path::new(&file.text).exists()) && self.nesting < NESTING_MAX
    }

    /// Returns the flags that a simple command may set. Its variables become unknown, unless they hold flags.
    fn guess(&mut self, words: &[Word]) -> Result<Vec<String>, ConfigError> {
        let mut flags = Vec::new();
        let start = words.iter().position(|word| !PREFIXES.contains(&&*word.text) && word.assignment().is_none());
        let (command, arguments) = start.map_or(("", &[][..]), |at| (&words[at].text, &words[at + 1..]));
        let has_unknown_name = |word: &Word| word.text.split('=').next().is_some_and(|name| name.contains(UNKNOWN));
        match (command, arguments) {
            ("." | "source", [file, ..]) if self.can_follow(file) => self.source(Path::new(&file.text), false)?,
            ("." | "source" | "eval", _) => flags.push(UNKNOWN.to_string()),
            ("export" | "declare" | "typeset" | "readonly", _) if arguments.iter().any(has_unknown_name) => {
                flags.push(UNKNOWN.to_string());
            }
            _ => {}
        }
        let filled = match command {
            "read" | "mapfile" | "readarray" | "unset" => arguments,
            "for" => &arguments[..arguments.len().min(1)],
            "printf" if arguments.len() > 1 && arguments[0].text == "-v" => &arguments[1..2],
            _ => &[],
        };
        // A variable of flags that is unset adds none.
        let filled =
            filled.iter().map(|word| &*word.text).filter(|name| command != "unset" || !VARIABLES.contains(name));
        let filled = filled.filter(|name| is_name(name)).map(|name| (name, "\0"));
        let defaults = words.iter().flat_map(|word| &word.defaults).map(|(name, value)| (&**name, &**value));
        for (name, value) in
            words.iter().map(|it| it.assignment().unwrap_or(("", &it.text))).chain(filled).chain(defaults)
        {
            let (name, pieces) = (name.trim_end_matches('+'), value.split_whitespace().map(str::to_owned));
            if VARIABLES.contains(&name) {
                flags.extend(pieces.clone());
            }
            if name != CLIENT_VARIABLE {
                flags.extend(pieces.clone().filter_map(|piece| Some(piece[piece.find("-D")?..].to_owned())));
            }
            if !name.is_empty() && !VARIABLES.contains(&name) && pieces.clone().any(|piece| !piece.starts_with('-')) {
                self.variables.insert(name.to_owned(), UNKNOWN.to_string());
            }
        }
        Ok(flags)
    }
}

/// A part of a script that a shell may skip, or whose variables do not last.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Block {
    Compound,
    Subshell,
    /// The name of a function, whose body follows.
    Head,
    Function,
}

/// Opens and closes the blocks of one command.
fn track_blocks(words: &[Word], blocks: &mut Vec<Block>) {
    let mut is_first = true;
    for (at, word) in words.iter().enumerate() {
        let (text, has_head) = (word.text.as_str(), blocks.last() == Some(&Block::Head));
        let is_empty_pair = text == ")" && words[..at].last().is_some_and(|before| before.text == "(");
        match text {
            "(" if word.is_operator => blocks.push(Block::Subshell),
            // A pattern of `case` has only the closing parenthesis.
            ")" if word.is_operator => {
                blocks.pop_if(|last| *last == Block::Subshell);
                blocks.extend((is_empty_pair && blocks.last() != Some(&Block::Head)).then_some(Block::Head));
            }
            "{" if has_head => *blocks.last_mut().expect("there is a head") = Block::Function,
            _ if !is_first => {}
            "function" => blocks.push(Block::Head),
            "if" | "for" | "while" | "until" | "case" | "{" => blocks.push(Block::Compound),
            "fi" | "done" | "esac" | "}" => _ = blocks.pop(),
            _ => {}
        }
        is_first = word.is_operator || PREFIXES.contains(&text) && (is_first || has_head);
    }
}

fn is_source(word: &Word) -> bool {
    matches!(word.text.as_str(), "." | "source")
}

/// Executes the command if it consists only of assignments, and returns whether it did.
fn execute(words: &[Word], variables: &mut Variables, unset: &mut BTreeSet<String>) -> bool {
    if let [command, names @ ..] = words
        && command.text == "unset"
        && names.iter().all(|name| is_name(&name.text))
    {
        names.iter().for_each(|name| drop(variables.remove(&name.text)));
        return true;
    }
    let is_export = words.first().is_some_and(|word| word.text == "export");
    let words = if is_export { &words[1..] } else { words };
    // `export NAME` without a value is accepted, although it changes no variable.
    let understood = |word: &Word| word.is_plain && (word.assignment().is_some() || is_export && is_name(&word.text));
    let only_expands = words.first().is_some_and(|word| word.text == ":") && words.iter().all(|word| word.is_plain);
    if !only_expands && !words.iter().all(understood) {
        return false;
    }
    variables.extend(words.iter().flat_map(|word| word.defaults.clone()));
    for (word, (name, value)) in
        words.iter().filter_map(|word| Some((word, word.assignment().filter(|_| !only_expands)?)))
    {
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
    /// Whether it separates commands, as `&&` and a parenthesis do.
    is_operator: bool,
    has_substitution: bool,
    unset: BTreeSet<String>,
    /// The variables that `${NAME:=default}` sets.
    defaults: Vec<(String, String)>,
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
    /// The words that end the here-documents which begin after this line.
    here_documents: Vec<String>,
}

impl Reader<'_> {
    fn next(&mut self) -> Option<char> {
        let letter = self.rest.chars().next()?;
        self.rest = &self.rest[letter.len_utf8()..];
        if letter == '\n' {
            self.line += 1;
            for end in std::mem::take(&mut self.here_documents) {
                while let Some((line, rest)) = self.rest.split_once('\n') {
                    (self.rest, self.line) = (rest, self.line + 1);
                    if line.trim() == end {
                        break;
                    }
                }
            }
        }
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

    /// Reads words up to the end of the line or a semicolon. A line that ends with `&&`, `||` or `|` continues.
    fn command(&mut self, variables: &Variables) -> Vec<Word> {
        let mut words: Vec<Word> = Vec::new();
        loop {
            let continues =
                words.last().is_some_and(|last| last.is_operator && ["&&", "||", "|"].contains(&&*last.text));
            let operator =
                ["&&", "||", "|", "&", "(", ")"].into_iter().find(|operator| self.rest.starts_with(operator));
            match (self.peek(), operator) {
                (Some('\n'), _) if continues => _ = self.next(),
                (None | Some('\n' | ';'), _) => return words,
                (Some('#'), _) => self.skip_comment(),
                (Some(letter), _) if letter.is_whitespace() => _ = self.next(),
                _ if self.rest.starts_with("\\\n") => _ = (self.next(), self.next()),
                (_, Some(operator)) => {
                    self.rest = &self.rest[operator.len()..];
                    words.push(Word { text: operator.to_owned(), is_operator: true, ..Word::default() });
                }
                _ => words.push(self.word(variables)),
            }
        }
    }

    fn word(&mut self, variables: &Variables) -> Word {
        let mut word = Word { is_plain: true, ..Word::default() };
        self.read_until(|letter| letter.is_whitespace() || ";&|()".contains(letter), variables, &mut word);
        if word.text.ends_with('=') && self.peek() == Some('(') {
            // The items of an array count as one text.
            self.next();
            self.read_until(|letter| letter == ')', variables, &mut word);
            word.is_plain = false;
            self.next();
        }
        word
    }

    /// Adds to `word` up to a character that `ends` it outside of quotes.
    fn read_until(&mut self, ends: fn(char) -> bool, variables: &Variables, word: &mut Word) {
        let mut quote = None;
        while let Some(letter) = self.peek().filter(|letter| quote.is_some() || !ends(*letter)) {
            self.next();
            match (letter, quote) {
                ('\'' | '"', None) => quote = Some(letter),
                (_, Some(open)) if letter == open => quote = None,
                (_, Some('\'')) => word.text.push(letter),
                ('\\', _) => self.escaped(quote.is_some(), word),
                ('`', _) => self.substitution('`', word),
                ('$', _) if self.peek() == Some('(') => self.substitution(')', word),
                ('$', _) => self.variable(variables, word),
                ('~', None) if word.text.is_empty() && self.peek() == Some('/') => {
                    word.text.push_str(variables.get("HOME").map_or("\0", String::as_str));
                }
                ('<' | '>', None) => self.redirection(letter, word),
                _ => word.text.push(letter),
            }
        }
        // A word with an unterminated quote cannot be evaluated.
        word.is_plain &= quote.is_none();
    }

    fn redirection(&mut self, letter: char, word: &mut Word) {
        word.is_plain = false;
        word.text.push(letter);
        if let Some(rest) = self.rest.strip_prefix("<<").or_else(|| self.rest.strip_prefix('&')) {
            self.rest = rest;
        } else if letter == '<'
            && let Some(rest) = self.rest.strip_prefix('<')
        {
            let end = rest.trim_start_matches(['-', ' ', '"', '\'', '\\']).split(|it| !is_of_name(it)).next();
            self.here_documents.extend(end.filter(|end| is_name(end)).map(str::to_owned));
            self.rest = rest;
        }
    }

    /// Skips a command substitution, up to and including the closing character `end`.
    fn substitution(&mut self, end: char, word: &mut Word) {
        word.text.push(UNKNOWN);
        word.has_substitution = true;
        let (mut depth, mut quote) = (0, None);
        while let Some(letter) = self.next() {
            match (letter, quote) {
                ('\\', None | Some('"')) => _ = self.next(),
                ('\'' | '"', None) => quote = Some(letter),
                (_, Some(open)) => quote = quote.filter(|_| letter != open),
                _ => depth += i32::from(letter == '(') - i32::from(letter == ')'),
            }
            if letter == end && depth <= 0 && quote.is_none() {
                return;
            }
        }
        // The rest of the script is lost, with any flags in it.
        (word.is_plain, word.text) = (false, format!("{} -D{UNKNOWN}", word.text));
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

    /// Expands what follows a dollar sign: `NAME`, `{NAME}`, or that with a text after `-`, `=`, `+` or `?`.
    fn variable(&mut self, variables: &Variables, word: &mut Word) {
        let rest = self.rest.strip_prefix('{');
        let (has_braces, rest) = (rest.is_some(), rest.unwrap_or(self.rest));
        let (name, rest) = rest.split_at(rest.find(|letter| !is_of_name(letter)).unwrap_or(rest.len()));
        let (mut operator, mut value, mut other) = (Some('}'), variables.get(name), Word::default());
        self.rest = rest;
        if has_braces {
            // An array that holds only flags is not kept, and its flags were noted at its assignment.
            self.rest = rest.strip_prefix("[*]").or_else(|| rest.strip_prefix("[@]")).unwrap_or(rest);
            if self.peek() == Some(':') {
                self.next();
                value = value.filter(|value| !value.is_empty());
            }
            operator = self.next();
            if operator != Some('}') {
                self.read_until(|letter| letter == '}', variables, &mut other);
                self.next();
            }
        }
        let text = match (operator.filter(|_| is_name(name)), value) {
            (Some('}' | '-' | '=' | '?'), Some(value)) => value,
            (Some('}' | '?'), None) => return word.unset.extend([name.to_owned()]),
            (Some('+'), None) => return,
            (Some('-' | '=' | '+'), _) => &other.text,
            // Only a shell can evaluate a script argument (`$1`) or a complex expansion.
            _ => {
                word.is_plain = false;
                return word.text.push(UNKNOWN);
            }
        };
        word.text.push_str(text);
        word.defaults.extend((operator == Some('=')).then(|| (name.to_owned(), text.clone())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(script: &str, before: &[(&str, &str)]) -> (Variables, Script) {
        let variables = before.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let mut shell = Shell::new(variables);
        let problems = shell.evaluate(script, true).unwrap();
        (shell.variables, problems)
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
        assert!(problems.lines.is_empty() && problems.unset.is_empty(), "{problems:?}");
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
            . $ELSEWHERE/zookeeper\n\
            W=$1\n\
            V=\"open\n";
        let (variables, problems) = run(script, &[]);
        assert_eq!(problems.lines, [1, 2, 3, 4, 9, 10, 13, 14, 15, 16]);
        let values = ["JVMFLAGS", "SERVER_JVMFLAGS", "X", "Y"].map(|name| variables[name].as_str());
        assert_eq!(values, ["-Dok=1", "-Dhost=\0", "\0", "\0"]);
    }

    #[test]
    fn unset_variables_are_reported() {
        let (variables, problems) = run("JVMFLAGS=\"$JVMFLAGS -Dx=$ZK_HOME/jaas.conf\"\nPATH=$PATH:/x", &[]);
        assert_eq!(variables["JVMFLAGS"], " -Dx=/jaas.conf");
        assert_eq!(problems.unset, BTreeSet::from(["ZK_HOME".to_owned()]));
        assert!(problems.lines.is_empty());
    }
}
