//! Finds the slips in a script after which bash goes on without some of its flags.

use std::fs;
use std::path::Path;

use super::{DEBIAN_VARIABLE, VARIABLES, refusal};
use crate::config::error::{ConfigError, Location};
use crate::config::notices::{Notice, NoticeKind};
use crate::text_file::{self, Charset};

/// A `-D` flag in the text of a script, or in a variable that does not reach Java.
pub(in crate::config) struct Mention {
    pub(in crate::config) flag: String,
    pub(in crate::config) place: Location,
    /// Whether the script has conditions, so that it may leave the flag out on purpose.
    pub(in crate::config) is_optional: bool,
}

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
    let code = || text.split('\n').map(|line| line.split(" #").next().unwrap_or_default().trim_start()).zip(1..);
    let code = || code().filter(|(line, _)| !line.starts_with('#'));
    let is_condition =
        |word| matches!(word, "if" | "case" | "for" | "while" | "function" | "return" | "&&" | "||" | "{");
    let is_optional = code().any(|(line, _)| line.contains(":-") || line.split_ascii_whitespace().any(is_condition));
    let mut mentions = Vec::new();
    for (line, number) in code() {
        let place = Location::Line { file: script.to_owned(), line: number };
        // A carriage return is harmless only after a simple assignment, where it separates flags.
        if line.ends_with("\\\r") || line.ends_with('\r') && line.split_ascii_whitespace().any(is_condition) {
            return Err(refusal(place, "has a Windows line end (CRLF), which bash misreads", ADVICE));
        }
        let words = line.split(|letter: char| letter.is_ascii_whitespace() || "\"'()".contains(letter));
        let flags = words.filter_map(|word| Some(word[word.find("-D")?..].to_owned()));
        mentions.extend(flags.map(|flag| Mention { flag, place: place.clone(), is_optional }));
    }
    Ok(mentions)
}

/// Judges the commands that [`RECORDER`](super::RECORDER) has recorded.
pub(super) fn judge(failures: &str, as_user: &str, notices: &mut Vec<Notice>) -> Result<(), ConfigError> {
    for failure in failures.split_terminator('\x1e') {
        let [status, file, line, command] = failure.splitn(4, '\x1f').collect::<Vec<_>>()[..] else { continue };
        let place = Location::Line { file: file.into(), line: line.parse().unwrap_or_default() };
        // An empty line with a Windows line end is an unknown command.
        let Some(first) = command.split_ascii_whitespace().next() else { continue };
        let is_assignment = first.contains('=') && !first.starts_with('$') && text_file::slip(first).is_none();
        let sets = is_assignment || matches!(first, "export" | "declare" | "typeset" | "readonly" | "local");
        let names_flags = VARIABLES.iter().chain(&[DEBIAN_VARIABLE, "-D"]).any(|name| command.contains(name));
        if matches!(first, "." | "source") {
            let cause = if command.contains('\r') { ", or the line has a Windows line end (CRLF)" } else { "" };
            let problem = format!("loads a file that cannot be read{as_user}, or has a syntax error{cause}");
            return Err(refusal(place, problem, "correct that file, or add `|| true` to the line if it is optional"));
        } else if sets && names_flags || status == "127" && !is_assignment {
            let cause =
                text_file::slip(command).or_else(|| command.contains('\r').then_some("a Windows line end (CRLF)"));
            let cause = cause.map(|cause| format!(", which has {cause}")).unwrap_or_default();
            let advice = "write NAME=\"-Dflag -Dflag\" with plain quotes and no spaces around =, or remove the line";
            return Err(refusal(place, format!("bash cannot run this line{cause}"), advice));
        } else if sets {
            let text = "this command has failed, so flags may be wrong; run the script with bash to see why".to_owned();
            notices.push(Notice { kind: NoticeKind::Different, key: String::new(), place: Some(place), text });
        }
    }
    Ok(())
}
