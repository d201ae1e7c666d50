//! Lets bash run the scripts ([`NAMES`]) in which many operators keep their JVM flags. These files are next to zoo.cfg,
//! and Apache's start scripts load them with the shell's `source` command.
//!
//! No message quotes a script or its output, because both may contain passwords.

use std::collections::BTreeMap;
use std::path::{self, Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use zoo_runtime::os::process::script;
use zoo_runtime::os::process::script_user::ScriptUser;

use super::error::{ConfigError, ErrorKind, Location};
use super::notices::{Notice, NoticeKind};

/// The scripts that set environment variables, in the order in which `zkEnv.sh` reads them.
const NAMES: [&str; 2] = ["zookeeper-env.sh", "java.env"];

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

/// The variable with which `zkServer.sh` turns on JMX.
pub(super) const JMX_PORT: &str = "JMXPORT";

/// The variables from which Apache's and Kafka's scripts take `-Xmx`.
pub(super) const HEAP: [&str; 2] = ["ZK_SERVER_HEAP", "KAFKA_HEAP_OPTS"];

/// Enough for a slow DNS lookup, and less than systemd waits for a start.
const TIME_MAX: Duration = Duration::from_secs(20);

/// Loads the scripts in its arguments, and reports on a descriptor that scripts are unlikely to use. Each field ends with
/// NUL. The report has `script` before each script, and then either `invalid` and a place, or `values` and the values.
///
/// Bash goes on after a file that it cannot read or parse, which would drop that file's flags. The trap finds such a file
/// also if a script loads it, unless the script handles or hides the error. `source` also fails if only the last command
/// of its file does, so the trap looks for a complaint about the file.
const PROGRAM: &str = r#"
exec 63>&1 >/dev/null
zoo_check() { "$BASH" -O extglob -n -- "$1" || { builtin printf 'invalid\0%s\0' "$2" >&63; exit; }; }
zoo_failed() {
    if [[ $2 == @(.|source)\ * && $2 != *[2\&]\>* && -f /dev/stderr && $(</dev/stderr) == *"$1: "* ]]; then
        zoo_check "$1" "${BASH_SOURCE[1]-}:$3"
    fi
}
set -E
trap 'zoo_failed "$_" "$BASH_COMMAND" "$LINENO"' ERR
for zoo_script; do
    builtin printf 'script\0' >&63
    zoo_check "$zoo_script" ""
    set -- start
    . "$zoo_script"
done
builtin printf >&63 '%s\0' values"#;

/// Variables of the environment by name.
pub type Variables = BTreeMap<String, String>;

/// The values of [`VARIABLES`], [`JMX_PORT`] and [`HEAP`] after the scripts in `folder`. Without a script, no shell runs.
pub(super) fn run(folder: &Path, environment: &Variables, notices: &mut Vec<Notice>) -> Result<Variables, ConfigError> {
    let scripts = find(folder)?;
    let Some(last) = scripts.last() else { return Ok(environment.clone()) };
    let user = ScriptUser::of(&scripts).map_err(|error| {
        refusal(last, format!("is not safe to run: {error}"), "give the scripts and their folders to root and one user")
    })?;
    let as_user = user.as_ref().map(|user| format!(" as user {}", user.id)).unwrap_or_default();
    let printed =
        script::run(bash(&scripts, environment, user.is_some()), user.as_ref(), TIME_MAX).map_err(|error| {
            let advice = match error.kind() {
                io::ErrorKind::NotFound => "install bash, or move the flags to zoo.cfg and remove the script",
                io::ErrorKind::PermissionDenied if user.is_some() => "run this command as the server's user",
                _ => "try the scripts in this folder with `bash -x`",
            };
            refusal(last, format!("cannot be run with bash{as_user}: {error}"), advice)
        })?;
    let mut notice = |text| {
        let place = Some(Location::File(last.clone()));
        notices.push(Notice { kind: NoticeKind::Different, key: String::new(), place, text });
    };
    if user.is_some() {
        notice(format!("ran{as_user} and without root's other variables, because not only root can change it"));
    }
    if printed.has_errors {
        notice(
            "a script in this folder has printed errors, so flags may be missing; run it with bash to see them".into(),
        );
    }
    read_report(&String::from_utf8_lossy(&printed.output), &scripts, &as_user)
}

/// The absolute paths of the scripts that exist.
fn find(folder: &Path) -> Result<Vec<PathBuf>, ConfigError> {
    let mut scripts = Vec::new();
    for script in NAMES.map(|name| folder.join(name)) {
        match fs::metadata(&script).and_then(|_| path::absolute(&script)) {
            Ok(script) => scripts.push(script),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                return Err(refusal(&script, format!("cannot be read: {error}"), "let the server's user read it"));
            }
        }
    }
    Ok(scripts)
}

fn reported() -> impl Iterator<Item = &'static str> {
    VARIABLES.into_iter().chain([JMX_PORT]).chain(HEAP)
}

fn bash(scripts: &[PathBuf], environment: &Variables, is_other_user: bool) -> Command {
    let values: String = reported().flat_map(|name| [" \"${", name, "-}\""]).collect();
    let mut command = Command::new("bash");
    command.args(["--norc", "-c", &format!("{PROGRAM}{values}"), "bash"]).args(scripts).env_clear();
    // Root's other variables may hold credentials, such as those for the archive.
    let is_passed = |name: &str| !is_other_user || name == "PATH" || reported().any(|variable| variable == name);
    command.envs(environment.iter().filter(|(name, _)| is_passed(name)));
    command.envs(scripts[0].parent().map(|folder| ("ZOOCFGDIR", folder)));
    command
}

/// Reads the output of [`PROGRAM`].
fn read_report(report: &str, scripts: &[PathBuf], as_user: &str) -> Result<Variables, ConfigError> {
    let fields: Vec<_> = report.split('\0').collect();
    let begun = fields.iter().take(scripts.len()).take_while(|field| **field == "script").count();
    let (problem, advice) = match &fields[begun..] {
        ["values", values @ .., ""] if begun == scripts.len() && values.len() == reported().count() => {
            return Ok(reported().zip(values).map(|(name, value)| (name.to_owned(), (*value).to_owned())).collect());
        }
        ["invalid", "", ..] => (
            format!("cannot be read{as_user}, or has a syntax error"),
            "let the server's user read it, and check it with `bash -n`",
        ),
        ["invalid", place, ..] => (
            format!("{} loads a file that cannot be read{as_user}, or has a syntax error", place.escape_debug()),
            "correct that file, or add `|| true` to the line if the file is optional",
        ),
        _ => (
            "ends the shell, for example with `exit` or `set -e`".to_owned(),
            "find the line with `bash -x`, and use `return` to leave a script",
        ),
    };
    Err(refusal(&scripts[begun.saturating_sub(1)], problem, advice))
}

fn refusal(script: &Path, problem: String, advice: &str) -> ConfigError {
    let error = ConfigError::new(ErrorKind::Unreadable, problem + ". Its flags may protect the data", advice);
    error.at(Some(Location::File(script.to_owned())))
}
