//! Lets bash run the scripts ([`NAMES`]) in which many operators keep their JVM flags. These files are next to zoo.cfg,
//! and Apache's start scripts load them with the shell's `source` command.
//!
//! No message quotes a script or its output, because both may contain passwords.

mod mentions;
mod slips;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Display;
use std::path::{self, Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use zoo_runtime::os::process::script;
use zoo_runtime::os::process::script_user::ScriptUser;

use super::error::{ConfigError, ErrorKind, Location};
use super::notices::{Notice, NoticeKind};
pub(super) use mentions::Mention;

/// The scripts that set environment variables, in the order in which `zkEnv.sh` reads them.
const NAMES: [&str; 2] = ["zookeeper-env.sh", "java.env"];

/// The environment variables that hold JVM flags. A later one overrides an earlier one. Java itself reads those with
/// `JAVA` in their names, `zkServer.sh` passes those with `JVMFLAGS`, Debian's service passes [`DEBIAN_VARIABLES`], and
/// Kafka's scripts pass the others.
pub(super) const VARIABLES: [&str; 14] = [
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    DEBIAN_OPTIONS,
    "EXTRA_ARGS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_JMX_OPTS",
    "KAFKA_LOG4J_OPTS",
    "KAFKA_OPTS",
    "SERVER_JVMFLAGS",
    "JVMFLAGS",
    DEBIAN_MAIN,
    "_JAVA_OPTIONS",
];

/// The variables that count only in Debian's scripts. The second has flags before the name of the main class.
pub(super) const DEBIAN_VARIABLES: [&str; 2] = [DEBIAN_OPTIONS, DEBIAN_MAIN];
pub(super) const DEBIAN_OPTIONS: &str = "JAVA_OPTS";
pub(super) const DEBIAN_MAIN: &str = "ZOOMAIN";

/// Debian's script next to zoo.cfg. With zoo.cfg in [`DEBIAN_FOLDER`], the service then loads [`DEBIAN_DEFAULTS`].
const DEBIAN_NAME: &str = "environment";
const DEBIAN_FOLDER: &str = "/etc/zookeeper/conf";
const DEBIAN_DEFAULTS: &str = "/etc/default/zookeeper";

/// The variable with which `zkServer.sh` turns on JMX.
pub(super) const JMX_PORT: &str = "JMXPORT";

/// The variable from which `zkEnv.sh` takes `-Xmx`.
pub(super) const HEAP: &str = "ZK_SERVER_HEAP";

/// The variable with which `zkServer.sh` sets `datadir.autocreate=false`.
pub(super) const NO_AUTOCREATE: &str = "ZOO_DATADIR_AUTOCREATE_DISABLE";

/// The variable with the flags that are only for clients.
pub(super) const CLIENT_VARIABLE: &str = "CLIENT_JVMFLAGS";

/// The variable in which our `zkEnv.sh` names the folder whose scripts it has already run. They must not run twice.
const SOURCED_FOLDER: &str = "ZOO_SOURCED_DIR";

/// The variable that [`RECORDER`] fills.
const FAILURES: &str = "ZOO_FAILURES";

/// Stands for the error output of the scripts. `zkEnv.sh` has the same words.
const PRINTED_ERRORS: &str =
    "a script in this folder has printed errors, so flags may be missing; run it with bash to see them";

/// Enough for a slow DNS lookup, and less than systemd waits for a start.
const TIME_MAX: Duration = Duration::from_secs(20);

/// Records the status, the place and the text of each command that fails, because bash would just go on. `source` also
/// fails if only the last command of its file does. So it counts only if the file is unusable, and the script does not
/// hide the error. `zkEnv.sh` has the same lines.
const RECORDER: &str = r#"
zoo_record() {
    if [[ $3 == @(.|source)\ * ]]; then
        # A function that ends with this command fails with it.
        [[ $3 != "${zoo_loaded-}" || ${#FUNCNAME[@]} -ge ${zoo_depth-0} ]] || return 0
        zoo_loaded=$3 zoo_depth=${#FUNCNAME[@]}
        [[ $3 != *[2\&]\>* ]] && ! "$BASH" -O extglob -n -- "$2" 2>/dev/null || return 0
    fi
    ZOO_FAILURES+=$1$'\x1f'${BASH_SOURCE[1]-}$'\x1f'$4$'\x1f'$3$'\x1e'
}
ZOO_FAILURES=
set -E
trap 'zoo_record "$?" "$_" "$BASH_COMMAND" "$LINENO"' ERR
"#;

/// Loads the scripts in its arguments, and reports on a descriptor that scripts are unlikely to use. Each field ends with
/// NUL. The report has `script` before each script, and then either `invalid`, or `values` and the values.
const PROGRAM: &str = r#"
exec 63>&1 >/dev/null
for zoo_script; do
    builtin printf 'script\0' >&63
    "$BASH" -O extglob -n -- "$zoo_script" || { builtin printf 'invalid\0' >&63; exit; }
    set -- start
    . "$zoo_script"
done
builtin printf >&63 '%s\0' values"#;

/// Variables of the environment by name.
pub type Variables = BTreeMap<String, String>;

/// The variables of the environment. As in Java, a byte that is not UTF-8 spoils only its own flag: the others may
/// protect the data.
pub(crate) fn environment() -> Variables {
    let entry = |(name, value): (OsString, OsString)| Some((name.into_string().ok()?, value.to_string_lossy().into()));
    std::env::vars_os().filter_map(entry).collect()
}

/// What some scripts have left.
pub(super) struct Outcome {
    pub(super) variables: Variables,
    pub(super) mentions: Vec<Mention>,
}

/// The folder whose scripts `zkEnv.sh` has run.
pub(super) fn sourced_folder(environment: &Variables) -> Option<&Path> {
    environment.get(SOURCED_FOLDER).filter(|sourced| !sourced.is_empty()).map(Path::new)
}

/// Runs the scripts of [`NAMES`] in `folder`. Without a script, no shell runs. Also checks those that `zkEnv.sh` has run.
pub(super) fn apache(
    folder: &Path,
    environment: &Variables,
    notices: &mut Vec<Notice>,
) -> Result<Outcome, ConfigError> {
    let sourced = sourced_folder(environment);
    let scripts_in = |folder: Option<&Path>| find(folder.into_iter().flat_map(|it| NAMES.map(|name| it.join(name))));
    let (done, pending) = (scripts_in(sourced)?, scripts_in(Some(folder).filter(|it| Some(*it) != sourced))?);
    let mentions = mentions(&[done, pending.clone()].concat())?;
    slips::judge(environment.get(FAILURES).map_or("", String::as_str), "", notices)?;
    Ok(Outcome { variables: run(&pending, environment, notices)?, mentions })
}

/// Runs Debian's scripts, if `folder` has one, and returns its place. They get no flags, so they cannot replace any.
pub(super) fn debian(
    folder: &Path,
    environment: &Variables,
    notices: &mut Vec<Notice>,
) -> Result<Option<(Location, Outcome)>, ConfigError> {
    let is_debians =
        fs::canonicalize(DEBIAN_FOLDER).is_ok_and(|it| fs::canonicalize(folder.join(".")).ok() == Some(it));
    let scripts = find([folder.join(DEBIAN_NAME)].into_iter().chain(is_debians.then(|| DEBIAN_DEFAULTS.into())))?;
    let Some(first) = scripts.first() else { return Ok(None) };
    let mut environment = environment.clone();
    environment.retain(|name, _| reported().all(|variable| variable != name));
    let (mentions, variables) = (mentions(&scripts)?, run(&scripts, &environment, notices)?);
    Ok(Some((Location::File(first.clone()), Outcome { variables, mentions })))
}

fn mentions(scripts: &[PathBuf]) -> Result<Vec<Mention>, ConfigError> {
    let all: Result<Vec<_>, _> = scripts.iter().map(|script| slips::read(script)).collect();
    Ok(all?.into_iter().flatten().collect())
}

/// The values of the [`reported`] variables after the scripts.
fn run(scripts: &[PathBuf], environment: &Variables, notices: &mut Vec<Notice>) -> Result<Variables, ConfigError> {
    let Some(last) = scripts.last().cloned().map(Location::File) else { return Ok(environment.clone()) };
    let user = ScriptUser::of(scripts).map_err(|error| {
        refusal(
            last.clone(),
            format!("is not safe to run: {error}"),
            "give the scripts and their folders to root and one user",
        )
    })?;
    let as_user = user.as_ref().map(|user| format!(" as user {}", user.id)).unwrap_or_default();
    let printed =
        script::run(bash(scripts, environment, user.is_some()), user.as_ref(), TIME_MAX).map_err(|error| {
            let advice = match error.kind() {
                io::ErrorKind::NotFound => "install bash, or move the flags to zoo.cfg and remove the script",
                io::ErrorKind::PermissionDenied if user.is_some() => "run this command as the server's user",
                _ => "try the scripts in this folder with `bash -x`",
            };
            refusal(last.clone(), format!("cannot be run with bash{as_user}: {error}"), advice)
        })?;
    let mut notice = |text| {
        let place = Some(last.clone());
        notices.push(Notice { kind: NoticeKind::Different, key: String::new(), place, text });
    };
    if user.is_some() {
        notice(format!("ran{as_user} and without root's other variables, because not only root can change it"));
    }
    if printed.has_errors {
        notice(PRINTED_ERRORS.to_owned());
    }
    let variables = read_report(&String::from_utf8_lossy(&printed.output), scripts, &as_user)?;
    slips::judge(&variables[FAILURES], &as_user, notices)?;
    Ok(variables)
}

/// The absolute paths of the scripts that exist.
fn find(candidates: impl IntoIterator<Item = PathBuf>) -> Result<Vec<PathBuf>, ConfigError> {
    let mut scripts = Vec::new();
    for script in candidates.into_iter().filter(|script| !script.is_dir()) {
        match fs::metadata(&script).and_then(|_| path::absolute(&script)) {
            Ok(script) => scripts.push(script),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                return Err(refusal(
                    Location::File(script),
                    format!("cannot be read: {error}"),
                    "let the server's user read it",
                ));
            }
        }
    }
    Ok(scripts)
}

fn reported() -> impl Iterator<Item = &'static str> {
    VARIABLES.into_iter().chain([CLIENT_VARIABLE, JMX_PORT, HEAP, NO_AUTOCREATE, FAILURES])
}

fn bash(scripts: &[PathBuf], environment: &Variables, is_other_user: bool) -> Command {
    let values: String = reported().flat_map(|name| [" \"${", name, "-}\""]).collect();
    let mut command = Command::new("bash");
    command.args(["--norc", "-c", &format!("{RECORDER}{PROGRAM}{values}"), "bash"]).args(scripts).env_clear();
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
        ["invalid", ..] => (
            format!("cannot be read{as_user}, or has a syntax error"),
            "let the server's user read it, and check it with `bash -n`",
        ),
        _ => (
            "ends the shell, for example with `exit` or `set -e`".to_owned(),
            "find the line with `bash -x`, and use `return` to leave a script",
        ),
    };
    Err(refusal(Location::File(scripts[begun.saturating_sub(1)].clone()), problem, advice))
}

fn refusal(place: Location, problem: impl Display, advice: &str) -> ConfigError {
    ConfigError::new(ErrorKind::Unreadable, format!("{problem}. Its flags may protect the data"), advice)
        .at(Some(place))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_script_records_failures_in_the_same_way() {
        let script = include_str!("../../deploy/bin/zkEnv.sh");
        assert!(script.contains(RECORDER) && script.contains(PRINTED_ERRORS));
        assert!(VARIABLES.iter().all(|name| *name == DEBIAN_MAIN || script.contains(name)));
    }
}
