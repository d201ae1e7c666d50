//! System properties in JVM flags (`JVMFLAGS`, `KAFKA_OPTS`, ...). Operators of Apache's server use them for settings
//! that zoo.cfg does not accept.
//!
//! The flag `-Dzookeeper.KEY=VALUE` has the same effect as `KEY=VALUE` in zoo.cfg. This does not apply to keys such as
//! `dataDir`, which Apache's server reads only from zoo.cfg. A few properties without the `zookeeper.` prefix are
//! recognized too. All other flags are ignored.
//!
//! The [`VARIABLES`] are read from the environment and from the scripts next to zoo.cfg ([`env_file`]).

use std::path::Path;

use super::env_file::{self, Script, Shell, UNKNOWN, VARIABLES, Variables};
use super::error::{ConfigError, ErrorKind, Location};
use super::key::Flag;
use super::notices::{Notice, NoticeKind};
use super::settings::Settings;
use super::{keys, protections};

/// The environment variable in which our `zkServer.sh` names the folder whose scripts it has already run. A shell
/// understands all of their lines, so its result must not be overridden.
const SOURCED_FOLDER: &str = "ZOO_SOURCED_DIR";

/// The flag with which Java checks all certificates for revocation.
const CHECK_REVOCATION: &str = "-Dcom.sun.net.ssl.checkRevocation=true";

/// Prefixes of the properties that configure Apache's loggers. This server ignores those that it does not declare.
const LOGGERS: &[&str] = &["auditlog.", "console.", "log.", "root.logger", "tracelog."];

/// JVM flags that enable monitoring. They have no effect, because this server runs without a Java virtual machine.
const MONITORING: &[&str] = &["-javaagent", "-Dcom.sun.management.jmxremote"];

const MONITORING_TEXT: &str = "ignored, this server has no Java agents and no JMX. Use the four-letter command \
    mntr on the client port instead, as the ZooKeeper plugins of Telegraf, Datadog and \
    OpenTelemetry do";

/// The JVM flags, and their sources: the environment and the scripts next to zoo.cfg.
pub(super) struct Flags {
    /// Each flag, with the variable that holds it.
    all: Vec<(&'static str, String)>,
    /// The flags from the environment only.
    environment: Vec<(&'static str, String)>,
    scripts: Vec<Script>,
}

impl Flags {
    /// Computes the flags that `zkServer.sh` would pass to Java. Variables come from `environment`, but assignments in
    /// the scripts next to zoo.cfg override them.
    pub(super) fn read(
        environment: &Variables,
        folder: Option<&Path>,
        notices: &mut Vec<Notice>,
    ) -> Result<Self, ConfigError> {
        let mut shell = Shell::new(environment.clone());
        let sourced = environment.get(SOURCED_FOLDER).map(Path::new);
        if let Some(folder) = folder.filter(|folder| Some(*folder) != sourced) {
            let folder = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
            shell.variables.entry("ZOOCFGDIR".to_owned()).or_insert_with(|| folder.display().to_string());
            // Bash sets this one itself.
            shell.variables.entry("HOSTNAME".to_owned()).or_insert_with(|| UNKNOWN.to_string());
            env_file::NAMES.iter().try_for_each(|name| shell.source(&folder.join(name), true))?;
        }
        let Shell { variables, scripts, .. } = shell;
        notices.extend(scripts.iter().filter_map(notice_of));
        let flags = Self { all: split(&variables), environment: split(environment), scripts };
        notices.extend(flags.monitoring(&variables));
        notices.extend(flags.misplaced().map(|(key, _, place)| Notice {
            kind: NoticeKind::Different,
            key: key.to_owned(),
            place: Some(place),
            text: "ignored as a flag, as in Apache's server; set it in zoo.cfg".to_owned(),
        }));
        Ok(flags)
    }

    /// The keys and values in order, each with the location where it was set.
    pub(super) fn settings(&self) -> impl Iterator<Item = (&str, &str, Location)> {
        self.properties().filter(|(key, ..)| !is_file_only(key))
    }

    /// The flags whose keys work only in zoo.cfg.
    fn misplaced(&self) -> impl Iterator<Item = (&str, &str, Location)> {
        self.properties().filter(|(key, ..)| is_file_only(key))
    }

    fn properties(&self) -> impl Iterator<Item = (&str, &str, Location)> {
        self.known()
            .filter_map(|(variable, flag)| property(flag).map(|(key, value)| (key, value, self.place(variable, flag))))
    }

    fn known(&self) -> impl Iterator<Item = &(&'static str, String)> {
        self.all.iter().filter(|(_, flag)| !flag.contains(UNKNOWN))
    }

    /// Fails if a flag may ask for a protection that the server does not apply. `settings` are those of all sources.
    pub(super) fn check_protections(&self, settings: &Settings) -> Result<(), ConfigError> {
        for (variable, flag) in &self.all {
            check_flag(flag, !flag.contains(UNKNOWN), settings)
                .map_err(|it| it.at(Some(self.place(variable, flag))))?;
        }
        for Script { path, possible_flags, .. } in &self.scripts {
            for (line, flag) in possible_flags {
                let place = Location::Line { file: path.clone(), line: *line };
                check_flag(flag, false, settings).map_err(|error| error.at(Some(place)))?;
            }
        }
        Ok(())
    }

    /// All system properties that the flags set.
    pub(super) fn system_properties(&self) -> std::collections::BTreeMap<String, String> {
        let pairs = self.known().filter_map(|(_, flag)| flag.strip_prefix("-D")?.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    fn place(&self, variable: &'static str, flag: &str) -> Location {
        if let Some((variable, _)) = self.environment.iter().rfind(|(_, own)| own == flag) {
            return Location::Environment(variable);
        }
        let name = flag.split(['=', UNKNOWN]).next().filter(|name| !name.is_empty()).unwrap_or(variable);
        let has_it = |line: &str| line.contains(name) && !line.trim_start().starts_with('#');
        let found = self.scripts.iter().rev().find_map(|Script { path: file, text, .. }| {
            let line = text.lines().position(has_it)? + 1;
            Some(Location::Line { file: file.clone(), line })
        });
        found.unwrap_or(Location::Environment(variable))
    }

    /// Returns notices about JVM monitoring settings, which have no effect on this server.
    fn monitoring(&self, variables: &Variables) -> Vec<Notice> {
        let notice = |key: &str, place| Notice {
            kind: NoticeKind::Different,
            key: key.to_owned(),
            place,
            text: MONITORING_TEXT.to_owned(),
        };
        let mut notices: Vec<_> = MONITORING
            .iter()
            .filter_map(|name| {
                let (variable, flag) = self.all.iter().find(|(_, flag)| flag.starts_with(name))?;
                Some(notice(name, Some(self.place(variable, flag))))
            })
            .collect();
        if notices.is_empty() && variables.get("JMXPORT").is_some_and(|port| !port.is_empty()) {
            notices.push(notice("JMXPORT", None));
        }
        notices
    }
}

/// Fails if the server would lack a protection because it does not apply `flag`. `is_certain` is false if only a shell
/// could tell whether there is such a flag, or its value.
fn check_flag(flag: &str, is_certain: bool, settings: &Settings) -> Result<(), ConfigError> {
    let refuse = |key: &str, problem, advice| Err(ConfigError::new(ErrorKind::Unprotected, problem, advice).key(key));
    let setting = |wanted: &str| settings.iter().find(|(name, _)| *name == wanted).map(|(_, setting)| setting);
    let name = flag.split('=').next().unwrap_or(flag);
    if flag.starts_with(UNKNOWN) || name.starts_with("-D") && name.contains(UNKNOWN) {
        let problem = "only a shell could tell which flags this adds, and they may protect the data";
        let advice =
            "use plain assignments and absolute paths, or start the server with zkServer.sh, which runs the script";
        return Err(ConfigError::new(ErrorKind::Unprotected, problem, advice));
    }
    if flag.starts_with('@') || flag.starts_with("-XX:VMOptionsFile=") {
        let advice = "move its -D flags into this variable or into zoo.cfg";
        return refuse(flag, "this file of flags is not read, and they may protect the data", advice);
    }
    if flag.eq_ignore_ascii_case(CHECK_REVOCATION)
        && setting("ssl.crl").and_then(|_| setting("ssl.quorum.crl")).is_none()
    {
        let advice = "set both ssl.crl and ssl.quorum.crl to true or false in zoo.cfg";
        return refuse(flag, "has no effect, so revoked certificates would be accepted", advice);
    }
    let Some((name, value)) = property(flag) else { return Ok(()) };
    let Some(key) = keys::find(name) else { return Ok(()) };
    if setting(name).is_some_and(|own| own.value == value || settings.overrides_flags(own)) {
        Ok(())
    } else if key.flag == Flag::Never && protections::is_requested(key, value) {
        refuse(name, "has no effect as a flag, so the protection would stay off", "set the key in zoo.cfg")
    } else if key.flag != Flag::Never && !is_certain && protections::may_protect(key, value) {
        refuse(
            name,
            "this flag protects the data, but only a shell could tell whether it applies",
            "set the key in zoo.cfg",
        )
    } else {
        Ok(())
    }
}

/// Returns all flags in order, each with its variable.
fn split(variables: &Variables) -> Vec<(&'static str, String)> {
    let of =
        |name| words(variables.get(name).map_or("", String::as_str), name).into_iter().map(move |flag| (name, flag));
    VARIABLES.into_iter().flat_map(of).collect()
}

/// Java honors quotes in the variables that it reads itself. A shell splits the others at all whitespace.
fn words(text: &str, variable: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), String::new(), None);
    for letter in text.chars() {
        match (letter, quote) {
            ('"' | '\'', None) if variable.contains("JAVA") => quote = Some(letter),
            (_, Some(open)) if letter == open => quote = None,
            (_, None) if letter.is_ascii_whitespace() => words.push(std::mem::take(&mut word)),
            _ => word.push(letter),
        }
    }
    words.into_iter().chain([word]).filter(|word| !word.is_empty()).collect()
}

/// The notice for a script that could only partly be evaluated.
fn notice_of(problems: &Script) -> Option<Notice> {
    let mut parts = Vec::new();
    if !problems.lines.is_empty() {
        let lines: Vec<_> = problems.lines.iter().map(usize::to_string).collect();
        let (these, are) = if lines.len() == 1 {
            ("line", "is not a plain assignment")
        } else {
            ("lines", "are not plain assignments")
        };
        parts.push(format!(
            "{these} {} {are}, so flags that need a shell are ignored: set them in SERVER_JVMFLAGS or zoo.cfg",
            lines.join(", ")
        ));
    }
    if !problems.unset.is_empty() {
        // A name with small letters may be the end of a password that has a dollar sign.
        let shown = |name: &String| if *name == name.to_uppercase() { format!("${name}") } else { "a variable".into() };
        let names: Vec<_> = problems.unset.iter().map(shown).collect();
        parts.push(format!("{} is not set and is treated as empty", names.join(", ")));
    }
    let (kind, place) = (NoticeKind::Different, Some(Location::File(problems.path.clone())));
    (!parts.is_empty()).then(|| Notice { kind, key: String::new(), place, text: parts.join("; ") })
}

/// Returns the configuration key that a flag sets, and its value.
fn property(flag: &str) -> Option<(&str, &str)> {
    let (name, value) = flag.strip_prefix("-D")?.split_once('=')?;
    let is_bare = keys::find(name).is_some_and(|key| key.flag == Flag::Bare);
    let key = if is_bare { name } else { name.strip_prefix("zookeeper.")? };
    let is_of_logger = LOGGERS.iter().any(|family| key.starts_with(family)) && keys::find(key).is_none();
    (!is_of_logger).then_some((key, value))
}

fn is_file_only(name: &str) -> bool {
    keys::find(name).is_some_and(|key| key.flag == Flag::Never)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Whether the server starts with these flags, and with these keys in its own configuration.
    fn starts(flags: &Flags, own_keys: &[&str]) -> bool {
        let mut settings = Settings::default();
        flags.settings().for_each(|(key, value, place)| settings.add(key, value, place));
        own_keys.iter().for_each(|key| settings.add(key, "false", Location::CommandLine));
        flags.check_protections(&settings).is_ok()
    }

    fn variables(pairs: &[(&str, &str)]) -> Variables {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    fn read(pairs: &[(&str, &str)]) -> Flags {
        Flags::read(&variables(pairs), None, &mut Vec::new()).expect("no script is read")
    }

    #[test]
    fn the_variables_of_java_and_kafka_count() {
        let flags = read(&[
            ("_JAVA_OPTIONS", "-Dzookeeper.snapCount=3"),
            ("KAFKA_OPTS", "-Dzookeeper.multiAddress.enabled=true"),
            ("JAVA_TOOL_OPTIONS", "-Dzookeeper.superUser=\"a 'b\" '-Dzookeeper.snapCount=1'"),
        ]);
        let found: Vec<_> = flags.settings().map(|(key, value, place)| format!("{place}: {key}={value}")).collect();
        let expected = [
            "JAVA_TOOL_OPTIONS: superUser=a 'b",
            "JAVA_TOOL_OPTIONS: snapCount=1",
            "KAFKA_OPTS: multiAddress.enabled=true",
            "_JAVA_OPTIONS: snapCount=3",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn protective_flags_without_an_effect_are_refused() {
        for flag in ["-Dzookeeper.sslQuorum=true", "-Dzookeeper.quorum.auth.enableSasl=true", CHECK_REVOCATION] {
            let flags = read(&[("KAFKA_OPTS", flag)]);
            assert!(!starts(&flags, &[]), "{flag}");
            assert!(
                starts(&flags, &["sslQuorum", "quorum.auth.enableSasl", "ssl.crl", "ssl.quorum.crl"]),
                "zoo.cfg decides"
            );
        }
        assert!(!starts(&read(&[("JDK_JAVA_OPTIONS", "@flags")]), &[]));
        assert!(starts(&read(&[("JVMFLAGS", "-Dzookeeper.sslQuorum=false")]), &[]));
    }

    #[test]
    fn properties_among_flags() {
        let flags = "-Xmx1g -Dzookeeper.log.dir=/var/log -Dzookeeper.snapCount=7\n-Djava.security.auth.login.config=/j=.conf \
                     -Dzookeeper.dataDir=/x -Dreadonlymode.enabled=true -Dfile.encoding=UTF-8 -Dzookeeper.server.1=a:1:2 \
                     -Dzookeeper.ssl.keyStore.type=JKS -Dzookeeper.authProvider.1=x.Y -Dzookeeper.kinit -ea -DclientPort=5 \
                     -Dzookeeper.superDigset=typo -Dzookeeper.log.file=z.log";
        let flags = read(&[("JVMFLAGS", flags)]);
        let found: Vec<_> = flags.settings().map(|(key, value, _)| (key, value)).collect();
        assert_eq!(
            found,
            [
                ("log.dir", "/var/log"),
                ("snapCount", "7"),
                ("java.security.auth.login.config", "/j=.conf"),
                ("readonlymode.enabled", "true"),
                ("ssl.keyStore.type", "JKS"),
                ("authProvider.1", "x.Y"),
                ("superDigset", "typo"),
            ]
        );
    }

    #[test]
    fn env_scripts_next_to_zoo_cfg_apply_as_in_apaches_start_scripts() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = |name: &str| folder.path().join(name);
        fs::write(path("zookeeper-env.sh"), "export JVMFLAGS=\"-Djute.maxbuffer=5 $JVMFLAGS\"\nulimit -n 9\n")
            .expect("written");
        let flags = "# -Dzookeeper.snapCount\nSERVER_JVMFLAGS=\"$SERVER_JVMFLAGS -Dzookeeper.snapCount=7\"\n\
                     JVMFLAGS=\"$JVMFLAGS -javaagent:/a.jar=9404 -Djava.security.auth.login.config=$ZOOCFGDIR/jaas.conf\"\n";
        fs::write(path("java.env"), flags).expect("written");
        let environment = variables(&[("SERVER_JVMFLAGS", "-Dzookeeper.snapCount=6"), ("JVMFLAGS", "-Xmx1g")]);
        let mut notices = Vec::new();
        let flags = Flags::read(&environment, Some(folder.path()), &mut notices).expect("readable");
        let jaas = path("jaas.conf").display().to_string();
        let line = |name: &str, line| Location::Line { file: path(name), line };
        let found: Vec<_> = flags.settings().collect();
        assert_eq!(
            found,
            [
                ("snapCount", "6", Location::Environment("SERVER_JVMFLAGS")),
                ("snapCount", "7", line("java.env", 2)),
                ("jute.maxbuffer", "5", line("zookeeper-env.sh", 1)),
                ("java.security.auth.login.config", jaas.as_str(), line("java.env", 3)),
            ]
        );
        let places: Vec<_> = notices.iter().map(|notice| notice.place.clone()).collect();
        assert_eq!(places, [Some(Location::File(path("zookeeper-env.sh"))), Some(line("java.env", 3))]);
        assert!(notices[0].text.starts_with("line 2 is not a plain assignment"), "{}", notices[0].text);
        assert!(notices[1].key == "-javaagent" && notices[1].text.contains("mntr"), "{notices:?}");
    }

    /// The flags of a java.env. Beside it, the file `more` adds `flag`.
    fn of_script(script: &str, flag: &str) -> Flags {
        let folder = tempfile::tempdir().expect("a folder");
        fs::write(folder.path().join("java.env"), script.replace("FLAG ", &format!("{flag} "))).expect("written");
        fs::write(folder.path().join("more"), format!("JVMFLAGS=\"$JVMFLAGS {flag}\"")).expect("written");
        Flags::read(&Variables::new(), Some(folder.path()), &mut Vec::new()).expect("readable")
    }

    #[test]
    fn a_protection_in_a_script_is_applied_or_refused() {
        let applied = [
            r#"JVMFLAGS="-Xloggc:/gc-$(date "+%s %N").log -Djute.maxbuffer=`cat x` FLAG ""#,
            ". $ZOOCFGDIR/more",
            "ulimit -n 9\nsource \"${ZOOCFGDIR}/more\"\nif true; then JVMFLAGS=\"$JVMFLAGS -Xmx1g\"; fi",
            "f() {\n return\n}\nJVMFLAGS=FLAG ",
        ];
        let refused = [
            "if true; then\n JVMFLAGS=FLAG \nfi",
            "if a; then if b; then c; fi; JVMFLAGS=FLAG ; fi",
            "[ -f x ] && MORE=FLAG \nJVMFLAGS=$MORE",
            "[ -f $ZOOCFGDIR/more ] && . $ZOOCFGDIR/more",
            "case $A in a) . $ZOOCFGDIR/more;; esac",
            "for file in $ZOOCFGDIR/*; do . $file; done",
            ". $(dirname $0)/more",
            ". $ZOOCFGDIR/java.env",
            "JVMFLAGS=\"-Xmx1g $(cat flags)\"",
            "read -r MORE <flags\nJVMFLAGS=$MORE",
            "ALL=(\n FLAG \n)\nJVMFLAGS=${ALL[*]}",
            "declare -x JVMFLAGS=FLAG ",
            "eval \"$(secrets)\"",
            "[ -z \"$A\" ] && return\nJVMFLAGS=FLAG ",
        ];
        let keys = keys::DECLARED.iter().filter(|key| key.flag != Flag::Never && protections::may_protect(**key, "x"));
        for key in keys {
            let flag = format!("-Dzookeeper.{}=x", key.name);
            for script in applied {
                let flags = of_script(script, &flag);
                assert!(flags.settings().any(|(name, ..)| name == key.name) && starts(&flags, &[]), "{flag}: {script}");
            }
            for script in refused {
                assert!(!starts(&of_script(script, &flag), &[]), "{flag}: {script}");
            }
            assert!(starts(&of_script(refused[0], &flag), &[key.name]), "zoo.cfg decides");
        }
    }

    #[test]
    fn a_value_that_needs_a_shell_matters_only_for_a_protection() {
        let flag = "-Dzookeeper.sessionRequireClientSASLAuth";
        for (script, is_refused) in [
            (format!("JVMFLAGS={flag}=$(cat x)"), true),
            (format!("ON=false\nif a; then ON=true; fi\nJVMFLAGS={flag}=$ON"), true),
            (format!("JVMFLAGS={flag}=false\nif a; then JVMFLAGS={flag}=true; fi"), true),
            (format!("if true; then\n JVMFLAGS={flag}=false\nfi"), false),
            (format!("ulimit -n 9\n# JVMFLAGS={flag}=true"), false),
            (format!("UNUSED={flag}=true"), false),
            (
                "if a; then HEAP=9; GC=-Xlog:gc; fi\nJVMFLAGS=\"-Xmx${HEAP}g $GC -Dzookeeper.snapCount=$HEAP\"".into(),
                false,
            ),
            ("[ -f /nowhere/else ] && . /nowhere/else".into(), false),
        ] {
            assert_eq!(starts(&of_script(&script, ""), &[]), !is_refused, "{script}");
        }
    }

    #[test]
    fn jmx_port_causes_a_notice_even_without_jvm_flags() {
        let mut notices = Vec::new();
        Flags::read(&variables(&[("JMXPORT", "9010")]), None, &mut notices).expect("no script");
        assert_eq!(notices.len(), 1);
        notices.clear();
        Flags::read(&variables(&[("SERVER_JVMFLAGS", "-Xmx1g")]), None, &mut notices).expect("no script");
        assert!(notices.is_empty(), "{notices:?}");
    }
}
