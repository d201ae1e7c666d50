//! Finds the slips in a script after which bash goes on without some of its flags.

use std::fs;
use std::path::Path;

use super::mentions::{self, Mention};
use super::{PRINTED_ERRORS, VARIABLES, refusal};
use crate::config::error::{ConfigError, Location};
use crate::config::key::Protection;
use crate::config::keys;
use crate::config::notices::{Notice, NoticeKind};
use crate::text_file::{self, Charset};

/// Fails if bash would misread the script. Returns the flags that it mentions.
pub(super) fn read(script: &Path) -> Result<Vec<Mention>, ConfigError> {
    const ADVICE: &str = "save it as UTF-8 without a byte order mark, and with Unix line ends";
    // Bash reports an unreadable script, and may run as another user.
    let Ok(bytes) = fs::read(script) else { return Ok(Vec::new()) };
    let place = Location::File(script.to_owned());
    let text = text_file::decode(&bytes, Charset::Latin1).map_err(|error| refusal(place.clone(), error, ADVICE))?;
    if text.chars().count() != bytes.len() {
        return Err(refusal(place, "begins with a byte order mark, which bash cannot read", ADVICE));
    }
    let is_condition =
        |word| matches!(word, "if" | "case" | "for" | "while" | "function" | "return" | "&&" | "||" | "{");
    for (line, number) in text.split('\n').zip(1..).filter(|(line, _)| line.ends_with('\r')) {
        let mut words = line.split_ascii_whitespace();
        // A carriage return is harmless only after a comment or a simple assignment, where it separates flags.
        if words.clone().all(|word| !word.starts_with('#')) && (line.ends_with("\\\r") || words.any(is_condition)) {
            let place = Location::Line { file: script.to_owned(), line: number };
            return Err(refusal(place, "has a Windows line end (CRLF), which bash misreads", ADVICE));
        }
    }
    Ok(mentions::find(script, &text))
}

/// Judges the commands that [`RECORDER`](super::RECORDER) has recorded. `zkEnv.sh` adds the status 0 for error output.
pub(super) fn judge(failures: &str, as_user: &str, notices: &mut Vec<Notice>) -> Result<(), ConfigError> {
    for failure in failures.split_terminator('\x1e') {
        let [status, file, line, command] = failure.splitn(4, '\x1f').collect::<Vec<_>>()[..] else { continue };
        if status == "0" {
            let (place, text) = (Some(Location::File(file.into())), PRINTED_ERRORS.to_owned());
            notices.push(Notice { kind: NoticeKind::Different, key: String::new(), place, text });
        }
        let place = Location::Line { file: file.into(), line: line.parse().unwrap_or_default() };
        // An empty line with a Windows line end is an unknown command.
        let Some(first) = command.split_ascii_whitespace().next() else { continue };
        let is_assignment = first.contains('=') && !first.starts_with('$') && text_file::slip(first).is_none();
        let sets = is_assignment || matches!(first, "export" | "declare" | "typeset" | "readonly" | "local");
        let names_flags = VARIABLES.iter().chain(&["-D"]).any(|name| command.contains(name));
        // An assignment has the status of the last command in it.
        let has_command = is_assignment && text_file::slip(command).is_none() && commands_in(command).next().is_some();
        if matches!(first, "." | "source") {
            let cause = if command.contains('\r') { ", or the line has a Windows line end (CRLF)" } else { "" };
            let problem = format!("loads a file that cannot be read{as_user}, or has a syntax error{cause}");
            return Err(refusal(place, problem, "correct that file, or add `|| true` to the line if it is optional"));
        } else if has_command && names_flags && may_lose_protection(command) {
            let advice = "run the script with bash to see why, or add `|| true` to the line if that is harmless";
            return Err(refusal(place, "takes flags from a command that has failed", advice));
        } else if sets && names_flags && !has_command || status == "127" && !is_assignment {
            let cause =
                text_file::slip(command).or_else(|| command.contains('\r').then_some("a Windows line end (CRLF)"));
            let cause = cause.map(|cause| format!(", which has {cause}")).unwrap_or_default();
            let advice = if names_flags {
                "write NAME=\"-Dflag -Dflag\" with plain quotes and no spaces around =, or remove the line"
            } else {
                "correct or install the command, or add `|| true` to the line if it is optional"
            };
            return Err(refusal(place, format!("bash cannot run this line{cause}"), advice));
        } else if sets {
            let text = "this command has failed, so flags may be wrong; run the script with bash to see why".to_owned();
            notices.push(Notice { kind: NoticeKind::Different, key: String::new(), place: Some(place), text });
        }
    }
    Ok(())
}

/// The text before each outermost command substitution.
fn commands_in(assignment: &str) -> impl Iterator<Item = &str> {
    let starts = assignment.match_indices("$(").chain(assignment.match_indices('`').step_by(2));
    starts.map(|(at, _)| &assignment[..at]).filter(|before| before.matches('(').count() <= before.matches(')').count())
}

/// Whether a command in the assignment yields whole flags or the value of a protection, and is expected to succeed.
fn may_lose_protection(assignment: &str) -> bool {
    let is_vital = |before: &str| {
        let value = before.split_once('=').map_or(before, |(_, value)| value);
        let word = value.rsplit(char::is_whitespace).next().unwrap_or_default().trim_start_matches(['"', '\'']);
        let name = word.split('=').next().unwrap_or_default().trim_start_matches("-D").trim_start_matches("zookeeper.");
        !word.starts_with('-') || keys::find(name).is_some_and(|key| key.protection != Protection::None)
    };
    !assignment.contains("2>") && !assignment.contains("&&") && commands_in(assignment).any(is_vital)
}
