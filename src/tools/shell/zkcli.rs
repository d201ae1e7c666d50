//! Translates zkCli's spellings of the shell's options, such as `-server`, before clap reads the command line.

use std::ffi::OsString;

use clap::{Arg, ArgMatches, Command};

/// Parses a command line of `program`. The options between `shell` and its command may have zkCli's spellings.
pub fn parse_with_zkcli(
    program: Command,
    words: impl IntoIterator<Item = OsString>,
) -> Result<ArgMatches, clap::Error> {
    let words = translate(&program, words);
    // zkCli takes the last value of a repeated option.
    program.args_override_self(words.iter().any(|word| word == "--zkcli")).try_get_matches_from(words)
}

fn translate(program: &Command, words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let shell = program.find_subcommand("shell").expect("the program has a shell");
    let find = |name: &str| {
        let is_named =
            |arg: &&Arg| arg.get_long() == Some(name) || name.parse().is_ok_and(|it| arg.get_short() == Some(it));
        program.get_arguments().chain(shell.get_arguments()).find(is_named)
    };
    let (mut words, mut is_in_shell) = (words.into_iter(), false);
    let mut translated = Vec::from_iter(words.next());
    while let Some(word) = words.next() {
        let text = word.to_string_lossy().into_owned();
        let (option, attached) = text.split_once('=').map_or((&*text, None), |(option, value)| (option, Some(value)));
        let name = option.trim_start_matches('-');
        match option {
            "shell" if !is_in_shell => {
                is_in_shell = true;
                translated.push(word);
            }
            _ if name == option || name.is_empty() => {
                translated.push(word);
                break;
            }
            "-timeout" if is_in_shell => {
                translated.push("--session-timeout".into());
                translated.extend(attached.map(OsString::from).or_else(|| words.next()).map(with_unit));
            }
            "-waitforconnection" if is_in_shell && attached.is_none() => {
                translated.push("--wait-for-connection".into())
            }
            _ => {
                let lacks_dash = is_in_shell && name.len() > 1 && !option.starts_with("--") && find(name).is_some();
                translated.push(if lacks_dash { format!("-{text}").into() } else { word });
                if attached.is_none() && find(name).is_some_and(|arg| arg.get_action().takes_values()) {
                    translated.extend(words.next());
                }
            }
        }
    }
    translated.extend(words);
    translated
}

/// zkCli counts milliseconds.
fn with_unit(mut time: OsString) -> OsString {
    if time.to_str().is_some_and(|text| text.parse::<f64>().is_ok()) {
        time.push("ms");
    }
    time
}
