//! System properties in JVM flags (`JVMFLAGS`, `KAFKA_OPTS`, ...). Operators of Apache's server use them for settings
//! that zoo.cfg does not accept.
//!
//! The flag `-Dzookeeper.KEY=VALUE` has the same effect as `KEY=VALUE` in zoo.cfg. This does not apply to keys such as
//! `dataDir`, which Apache's server reads only from zoo.cfg. A few properties without the `zookeeper.` prefix are
//! recognized too. All other flags are ignored.
//!
//! The [`VARIABLES`] are read from the environment and from the scripts next to zoo.cfg ([`env_file`]).

use std::path::Path;

use super::env_file::{self, HEAP, JMX_PORT, VARIABLES, Variables};
use super::error::{ConfigError, ErrorKind, Location};
use super::key::Flag;
use super::notices::{Notice, NoticeKind};
use super::settings::Settings;
use super::{keys, protections};

/// The environment variable in which our `zkServer.sh` names the folder whose scripts it has already run. They
/// must not run twice.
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

/// The JVM flags from the environment and the scripts next to zoo.cfg.
pub(super) struct Flags {
    /// Each flag, with the variable that holds it.
    all: Vec<(&'static str, String)>,
    /// The warning for a server without `zoo.memory`, if the operator has limited Java's heap.
    pub(super) heap_limit: Option<Notice>,
}

impl Flags {
    /// Computes the flags that `zkServer.sh` would pass to Java. Variables come from `environment`, but assignments in
    /// the scripts next to zoo.cfg override them.
    pub(super) fn read(
        environment: &Variables,
        folder: Option<&Path>,
        notices: &mut Vec<Notice>,
    ) -> Result<Self, ConfigError> {
        let sourced = environment.get(SOURCED_FOLDER).map(Path::new);
        let variables = match folder.filter(|folder| Some(*folder) != sourced) {
            Some(folder) => env_file::run(folder, environment, notices)?,
            None => environment.clone(),
        };
        let all = split(&variables);
        let flags = Self { heap_limit: heap_limit(&all, &variables), all };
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
        self.all.iter().filter_map(|(variable, flag)| {
            property(flag).map(|(key, value)| (key, value, Location::Environment(variable)))
        })
    }

    /// Fails if a flag may ask for a protection that the server does not apply. `settings` are those of all sources.
    pub(super) fn check_protections(&self, settings: &Settings) -> Result<(), ConfigError> {
        for (variable, flag) in &self.all {
            check_flag(flag, settings).map_err(|it| it.at(Some(Location::Environment(variable))))?;
        }
        Ok(())
    }

    /// All system properties that the flags set.
    pub(super) fn system_properties(&self) -> std::collections::BTreeMap<String, String> {
        let pairs = self.all.iter().filter_map(|(_, flag)| flag.strip_prefix("-D")?.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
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
                let (variable, _) = self.all.iter().find(|(_, flag)| flag.starts_with(name))?;
                Some(notice(name, Some(Location::Environment(variable))))
            })
            .collect();
        if notices.is_empty() && variables.get(JMX_PORT).is_some_and(|port| !port.is_empty()) {
            notices.push(notice(JMX_PORT, None));
        }
        notices
    }
}

fn heap_limit(flags: &[(&'static str, String)], variables: &Variables) -> Option<Notice> {
    let is_limit = |flag: &str| ["-Xmx", "-XX:MaxHeapSize", "-XX:MaxRAM"].iter().any(|name| flag.starts_with(name));
    let (key, place) = match flags.iter().rfind(|(_, flag)| is_limit(flag)) {
        Some((variable, flag)) => (flag.as_str(), Some(Location::Environment(variable))),
        None => (HEAP.into_iter().find(|name| variables.get(*name).is_some_and(|value| !value.is_empty()))?, None),
    };
    let text =
        "ignored, so the server may use all memory of its machine or container; to limit it, set zoo.memory in zoo.cfg";
    Some(Notice { kind: NoticeKind::Different, key: key.to_owned(), place, text: text.to_owned() })
}

/// Fails if the server would lack a protection because it does not apply `flag`.
fn check_flag(flag: &str, settings: &Settings) -> Result<(), ConfigError> {
    let refuse = |key: &str, problem, advice| Err(ConfigError::new(ErrorKind::Unprotected, problem, advice).key(key));
    let setting = |wanted: &str| settings.iter().find(|(name, _)| *name == wanted).map(|(_, setting)| setting);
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
    if setting(name).is_some_and(|configured| configured.value == value || settings.overrides_flags(configured)) {
        Ok(())
    } else if key.flag == Flag::Never && protections::is_requested(key, value) {
        refuse(name, "has no effect as a flag, so the protection would stay off", "set the key in zoo.cfg")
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
        fs::write(path("zookeeper-env.sh"), "export JVMFLAGS=\"-Djute.maxbuffer=5 $JVMFLAGS\"\nulimit -n 99\n")
            .expect("written");
        let flags = "# -Dzookeeper.snapCount\nSERVER_JVMFLAGS=\"$SERVER_JVMFLAGS -Dzookeeper.snapCount=7\"\n\
                     JVMFLAGS=\"$JVMFLAGS -javaagent:/a.jar=9404 -Djava.security.auth.login.config=$ZOOCFGDIR/jaas.conf\"\n";
        fs::write(path("java.env"), flags).expect("written");
        let environment = variables(&[("SERVER_JVMFLAGS", "-Dzookeeper.snapCount=6"), ("JVMFLAGS", "-Xmx1g")]);
        let mut notices = Vec::new();
        let flags = Flags::read(&environment, Some(folder.path()), &mut notices).expect("readable");
        let jaas = path("jaas.conf").display().to_string();
        let found: Vec<_> = flags.settings().collect();
        assert_eq!(
            found,
            [
                ("snapCount", "6", Location::Environment("SERVER_JVMFLAGS")),
                ("snapCount", "7", Location::Environment("SERVER_JVMFLAGS")),
                ("jute.maxbuffer", "5", Location::Environment("JVMFLAGS")),
                ("java.security.auth.login.config", jaas.as_str(), Location::Environment("JVMFLAGS")),
            ]
        );
        let last = notices.last().expect("a notice");
        assert!(last.key == "-javaagent" && last.text.contains("mntr"), "{notices:?}");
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
