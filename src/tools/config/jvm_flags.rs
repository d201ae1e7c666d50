//! System properties in JVM flags (`JVMFLAGS`, `KAFKA_OPTS`, ...). Operators of Apache's server use them for settings
//! that zoo.cfg does not accept.
//!
//! The flag `-Dzookeeper.KEY=VALUE` has the same effect as `KEY=VALUE` in zoo.cfg. This does not apply to keys such as
//! `dataDir`, which Apache's server reads only from zoo.cfg. A few properties without the `zookeeper.` prefix are
//! recognized too. All other flags are ignored.
//!
//! The [`VARIABLES`] are read from the environment and from the scripts next to zoo.cfg ([`env_file`]).

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::env_file::{self, Variables};
use super::error::{ConfigError, ErrorKind, Location};
use super::notices::{Notice, NoticeKind};
use super::protections;

/// The environment variables that hold JVM flags. A later one overrides an earlier one. Java itself reads those with
/// `JAVA` in their names, Kafka's scripts pass the next two, and `zkServer.sh` passes the others.
const VARIABLES: [&str; 7] = [
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    "EXTRA_ARGS",
    "KAFKA_OPTS",
    "SERVER_JVMFLAGS",
    "JVMFLAGS",
    "_JAVA_OPTIONS",
];

/// The environment variable in which our `zkServer.sh` names the folder whose scripts it has already run. A shell
/// understands all of their lines, so its result must not be overridden.
const SOURCED_FOLDER: &str = "ZOO_SOURCED_DIR";

/// The recognized Java system properties whose names do not begin with `zookeeper.`.
const OWN_NAMES: &[&str] = &[
    "java.security.auth.login.config",
    "java.security.krb5.conf",
    "jute.maxbuffer",
    "readonlymode.enabled",
    "znode.container.checkIntervalMs",
    "znode.container.maxNeverUsedIntervalMs",
    "znode.container.maxPerMinute",
];

/// The keys that Apache's server reads only from zoo.cfg, and not from system properties
/// (`QuorumPeerConfig.parseProperties`).
const FILE_ONLY: &[&str] = &[
    "autopurge.purgeInterval",
    "autopurge.snapRetainCount",
    "clientPort",
    "clientPortAddress",
    "clientPortListenBacklog",
    "connectToLearnerMasterLimit",
    "dataDir",
    "dataLogDir",
    "dynamicConfigFile",
    "electionAlg",
    "initLimit",
    "localSessionsEnabled",
    "localSessionsUpgradingEnabled",
    "maxClientCnxns",
    "maxSessionTimeout",
    "minSessionTimeout",
    "observerMasterPort",
    "oraclePath",
    "peerType",
    "portUnification",
    "quorumListenOnAllIPs",
    "reconfigEnabled",
    "secureClientPort",
    "secureClientPortAddress",
    "sslQuorum",
    "sslQuorumReloadCertFiles",
    "standaloneEnabled",
    "syncEnabled",
    "syncLimit",
    "tickTime",
    "version",
];

/// The flag with which Java checks all certificates for revocation.
const CHECK_REVOCATION: &str = "-Dcom.sun.net.ssl.checkRevocation=true";

/// Prefixes of the properties that configure Apache's loggers. This server ignores these properties, except those in
/// `AUDIT_FILE`.
const LOGGERS: &[&str] = &["auditlog.", "console.", "log.", "root.logger", "tracelog."];

/// The logging properties with which Apache's server sets the path of its audit log.
const AUDIT_FILE: &[&str] = &["auditlog.file", "log.dir"];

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
    /// The path and text of each script that was read.
    scripts: Vec<(PathBuf, String)>,
}

impl Flags {
    /// Computes the flags that `zkServer.sh` would pass to Java. Variables come from `environment`, but assignments in
    /// the scripts next to zoo.cfg override them.
    pub(super) fn read(
        environment: &Variables,
        folder: Option<&Path>,
        notices: &mut Vec<Notice>,
    ) -> Result<Self, ConfigError> {
        let mut variables = environment.clone();
        let mut scripts = Vec::new();
        let sourced = environment.get(SOURCED_FOLDER).map(Path::new);
        if let Some(folder) = folder.filter(|folder| Some(*folder) != sourced) {
            let folder = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
            variables.entry("ZOOCFGDIR".to_owned()).or_insert_with(|| folder.display().to_string());
            for path in env_file::NAMES.map(|name| folder.join(name)) {
                match fs::read(&path) {
                    Ok(bytes) => {
                        let text = String::from_utf8_lossy(&bytes).into_owned();
                        notices.extend(problem_text(&env_file::assign(&text, &mut variables)).map(|text| Notice {
                            kind: NoticeKind::Different,
                            key: String::new(),
                            place: Some(Location::File(path.clone())),
                            text,
                        }));
                        scripts.push((path, text));
                    }
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) => {
                        let problem = format!("cannot be read, and its flags may protect the data: {error}");
                        let error = ConfigError::new(ErrorKind::Unreadable, problem, "let the server's user read it");
                        return Err(error.at(Some(Location::File(path))));
                    }
                }
            }
        }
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
        self.all
            .iter()
            .filter_map(|(variable, flag)| property(flag).map(|(key, value)| (key, value, self.place(variable, flag))))
    }

    /// Fails if a flag may ask for a protection that the server would not apply. `is_set` tells whether a key already
    /// has a value. Such keys are not checked.
    pub(super) fn check_protections(&self, is_set: impl Fn(&str) -> bool) -> Result<(), ConfigError> {
        let refuse = |key: &str, place, problem: &str, advice: &str| {
            Err(ConfigError::new(ErrorKind::Unprotected, problem, advice).key(key).at(Some(place)))
        };
        let mut misplaced = self.misplaced();
        if let Some((key, _, place)) =
            misplaced.find(|(key, value, _)| protections::is_requested(key, value) && !is_set(key))
        {
            return refuse(
                key,
                place,
                "has no effect as a flag, so the protection would stay off",
                "set the key in zoo.cfg",
            );
        }
        for (variable, flag) in &self.all {
            let place = || self.place(variable, flag);
            if flag.starts_with('@') || flag.starts_with("-XX:VMOptionsFile=") {
                let advice = "move its -D flags into this variable or into zoo.cfg";
                return refuse(flag, place(), "this file of flags is not read, and they may protect the data", advice);
            }
            if flag.eq_ignore_ascii_case(CHECK_REVOCATION) && !(is_set("ssl.crl") && is_set("ssl.quorum.crl")) {
                let advice = "set both ssl.crl and ssl.quorum.crl to true or false in zoo.cfg";
                return refuse(flag, place(), "has no effect, so revoked certificates would be accepted", advice);
            }
        }
        for (key, on) in protections::SWITCHES.iter().filter(|(key, _)| !is_set(key)) {
            if let Some(place) = self.line_that_needs_a_shell(key, &(!on).to_string()) {
                let problem = "this flag protects the data, but only a shell could tell whether it applies";
                return refuse(key, place, problem, "set the key to true or false in zoo.cfg");
            }
        }
        Ok(())
    }

    /// All system properties that the flags set.
    pub(super) fn system_properties(&self) -> std::collections::BTreeMap<String, String> {
        let pairs = self.all.iter().filter_map(|(_, flag)| flag.strip_prefix("-D")?.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// Finds a flag that gives `key` another value than `off`, in a script that this server cannot fully evaluate. For
    /// example, the flag may be inside an `if`.
    fn line_that_needs_a_shell(&self, key: &str, off: &str) -> Option<Location> {
        let flag = format!("-Dzookeeper.{key}=");
        let turns_on = |line: &str| {
            let code = line.split(" #").next().unwrap_or(line).trim_start();
            !code.starts_with('#') && code.split_once(&flag).is_some_and(|(_, value)| !value.starts_with(off))
        };
        let mut scripts = self.scripts.iter().filter(|(_, text)| env_file::needs_shell(text));
        scripts.find_map(|(file, text)| {
            Some(Location::Line { file: file.clone(), line: text.lines().position(turns_on)? + 1 })
        })
    }

    fn place(&self, variable: &'static str, flag: &str) -> Location {
        if let Some((variable, _)) = self.environment.iter().rfind(|(_, own)| own == flag) {
            return Location::Environment(variable);
        }
        let name = flag.split('=').next().unwrap_or(flag);
        let has_it = |line: &str| line.contains(name) && !line.trim_start().starts_with('#');
        let found = self.scripts.iter().rev().find_map(|(file, text)| {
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

/// Returns all flags in order, each with its variable.
fn split(variables: &Variables) -> Vec<(&'static str, String)> {
    let of =
        |name| words(variables.get(name).map_or("", String::as_str), name).into_iter().map(move |flag| (name, flag));
    VARIABLES.into_iter().flat_map(of).filter(|(_, flag)| !flag.contains(env_file::UNKNOWN)).collect()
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
fn problem_text(problems: &env_file::Problems) -> Option<String> {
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
        let names: Vec<_> = problems.unset.iter().map(|name| format!("${name}")).collect();
        parts.push(format!("{} is not set and is treated as empty", names.join(", ")));
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}

/// Returns the configuration key that a flag sets, and its value.
fn property(flag: &str) -> Option<(&str, &str)> {
    let (name, value) = flag.strip_prefix("-D")?.split_once('=')?;
    let key = if OWN_NAMES.contains(&name) { name } else { name.strip_prefix("zookeeper.")? };
    let is_of_logger = LOGGERS.iter().any(|family| key.starts_with(family)) && !AUDIT_FILE.contains(&key);
    (!is_of_logger).then_some((key, value))
}

fn is_file_only(key: &str) -> bool {
    let families = ["server.", "group", "weight", "quorum.auth.", "metricsProvider.", "jvm.pause."];
    FILE_ONLY.contains(&key) || families.iter().any(|family| key.starts_with(family))
}

#[cfg(test)]
mod tests {
    use super::*;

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
            assert!(flags.check_protections(|_| false).is_err(), "{flag}");
            assert!(flags.check_protections(|_| true).is_ok(), "zoo.cfg decides");
        }
        assert!(read(&[("JDK_JAVA_OPTIONS", "@flags")]).check_protections(|_| true).is_err());
        assert!(read(&[("JVMFLAGS", "-Dzookeeper.sslQuorum=false")]).check_protections(|_| false).is_ok());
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

    #[test]
    fn security_flag_on_a_line_that_needs_a_shell_is_never_silently_dropped() {
        let flag = "-Dzookeeper.sessionRequireClientSASLAuth";
        for (script, applies, is_refused) in [
            (
                format!("JVMFLAGS=\"-Xloggc:/gc-$(date \"+%s %N\").log -Djute.maxbuffer=`cat x` {flag}=true\""),
                true,
                false,
            ),
            (format!("JVMFLAGS={flag}=$(cat x)"), false, true),
            (format!("if true; then\n JVMFLAGS={flag}=true\nfi"), false, true),
            (format!("if true; then\n JVMFLAGS={flag}=false\nfi"), false, false),
            (format!("ulimit -n 9\n# JVMFLAGS={flag}=true"), false, false),
            (format!("UNUSED={flag}=true"), false, false),
        ] {
            let folder = tempfile::tempdir().expect("a folder");
            fs::write(folder.path().join("java.env"), &script).expect("written");
            let flags = Flags::read(&Variables::new(), Some(folder.path()), &mut Vec::new()).expect("readable");
            assert_eq!(flags.settings().count(), usize::from(applies), "{script}");
            assert_eq!(flags.check_protections(|_| applies).is_err(), is_refused, "{script}");
            assert!(flags.check_protections(|_| true).is_ok(), "zoo.cfg decides");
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
