//! System properties in JVM flags (`JVMFLAGS`, `KAFKA_OPTS`, ...). Operators of Apache's server use them for settings
//! that zoo.cfg does not accept.
//!
//! The flag `-Dzookeeper.KEY=VALUE` has the same effect as `KEY=VALUE` in zoo.cfg. This does not apply to keys such as
//! `dataDir`, which Apache's server reads only from zoo.cfg. A few properties without the `zookeeper.` prefix are
//! recognized too. All other flags are named in a notice, or stop the start if they may protect the server.
//!
//! The [`VARIABLES`] are read from the environment and from the scripts next to zoo.cfg ([`env_file`]).

use std::path::Path;

use super::env_file::{
    self, CLIENT_VARIABLE, DEBIAN_MAIN, DEBIAN_OPTIONS, DEBIAN_VARIABLES, HEAP, JMX_PORT, Mention, NO_AUTOCREATE,
    Outcome, VARIABLES, Variables,
};
use super::error::{ConfigError, ErrorKind, Location};
use super::flag_words::{damage, words};
use super::key::{Flag, Key, Protection};
use super::notices::{Notice, NoticeKind};
use super::sasl::JAAS_FILE;
use super::settings::{Setting, Settings};
use super::tls::client::SECURE;
use super::{jvm_security, keys, protections, spelling};

/// JVM flags that limit the heap.
const HEAP_LIMITS: &[&str] = &["-Xmx", "-XX:MaxHeapSize", "-XX:MaxRAM"];

/// The beginnings of the JVM's options that a notice may quote. Another word may be a part of a password.
const OPTIONS: &[&str] =
    &["-XX:", "-Xm", "-Xss", "-Xlog", "-Xshare", "-agent", "-verbose", "-server", "-client", "--add-"];

/// Prefixes of the properties that configure Apache's loggers. This server ignores those that it does not declare.
const LOGGERS: &[&str] = &["auditlog.", "console.", "log.", "root.logger", "tracelog."];

/// JVM flags that enable monitoring. They have no effect, because this server runs without a Java virtual machine.
const MONITORING: &[&str] = &["-javaagent", "-Dcom.sun.management.jmxremote"];

const MONITORING_TEXT: &str = "ignored, this server has no Java agents and no JMX. Use the four-letter command \
    mntr on the client port instead, as the ZooKeeper plugins of Telegraf, Datadog and \
    OpenTelemetry do";

/// The JVM flags from the environment and the scripts next to zoo.cfg.
pub(super) struct Flags {
    all: Vec<Word>,
    /// The flags that the operator has written, but that have reached no variable that counts.
    lost: Vec<Mention>,
    /// The warning for a server without `zoo.memory`, if the operator has limited Java's heap.
    pub(super) heap_limit: Option<Notice>,
}

/// One word of a variable.
struct Word {
    text: String,
    place: Location,
    /// Its position in the variable, from 1. Messages use it, because the text may be a password.
    number: usize,
}

/// What the scripts in a folder have left.
struct Scripts {
    debian: Option<(Location, Outcome)>,
    apache: Outcome,
}

impl Scripts {
    fn run(environment: &Variables, folder: Option<&Path>, notices: &mut Vec<Notice>) -> Result<Self, ConfigError> {
        let Some(folder) = folder else {
            return Ok(Self { debian: None, apache: Outcome { variables: environment.clone(), mentions: Vec::new() } });
        };
        let debian = env_file::debian(folder, environment, notices)?;
        Ok(Self { debian, apache: env_file::apache(folder, environment, notices)? })
    }

    /// The values of a variable that Java would get. A later one overrides an earlier one.
    fn values(&self, name: &'static str) -> impl Iterator<Item = (&String, Location)> {
        let debian = self.debian.iter().map(|(place, outcome)| (outcome, place.clone()));
        let apache = (!DEBIAN_VARIABLES.contains(&name)).then_some((&self.apache, Location::Environment(name)));
        let values = debian.chain(apache).filter_map(move |(it, place)| Some((it.variables.get(name)?, place)));
        values.filter(|(value, _)| !value.is_empty())
    }

    fn words(&self, name: &'static str) -> impl Iterator<Item = Word> {
        self.values(name).flat_map(move |(value, place)| {
            let flags = words(value, name).into_iter();
            let flags = flags.take_while(move |word| name != DEBIAN_MAIN || !word.starts_with("org.apache."));
            flags.zip(1..).map(move |(text, number)| Word { text, place: place.clone(), number })
        })
    }

    /// The flags that do not reach the program for which they are written.
    fn lost(&self) -> Vec<Mention> {
        let all = |names: &[&'static str]| names.iter().flat_map(|name| self.words(name)).collect::<Vec<_>>();
        let (server, client) = (all(&VARIABLES), all(&CLIENT_VARIABLES));
        // Other programs use this variable too.
        let foreign = self.apache.variables.get(DEBIAN_OPTIONS).map(|value| words(value, DEBIAN_OPTIONS));
        let meant = foreign.into_iter().flatten().filter(|flag| flag.starts_with("-Dzookeeper."));
        let meant = meant.map(|flag| Mention {
            flag,
            place: Location::Environment(DEBIAN_OPTIONS),
            variable: None,
            is_optional: false,
        });
        let outcomes = self.debian.iter().map(|(_, outcome)| outcome).chain([&self.apache]);
        let mentions = outcomes.flat_map(|outcome| outcome.mentions.iter().cloned()).chain(meant);
        let has_arrived = |mention: &Mention| {
            let is_in = |words: &[Word]| words.iter().any(|word| mention.matches(&word.text));
            match mention.variable {
                Some(CLIENT_VARIABLE) => is_in(&client),
                Some(_) => is_in(&server),
                None => is_in(&server) || is_in(&client),
            }
        };
        mentions.filter(|mention| !has_arrived(mention)).collect()
    }
}

/// The variables that zkCli's Java gets, in their order.
pub(crate) const CLIENT_VARIABLES: [&str; 5] =
    ["JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", CLIENT_VARIABLE, "JVMFLAGS", "_JAVA_OPTIONS"];

/// The values of [`CLIENT_VARIABLES`] under `zkCli.sh`. Its scripts must pass the same checks as for a server.
pub(crate) fn zkcli_flags(
    environment: &Variables,
    notices: &mut Vec<Notice>,
) -> Result<Vec<(&'static str, String)>, ConfigError> {
    let scripts = Scripts::run(environment, env_file::sourced_folder(environment), notices)?;
    for Mention { flag, place, is_optional, .. } in scripts.lost() {
        let Some((key, _)) = property(&flag).filter(|(key, value)| *key == SECURE.name && *value != "false") else {
            continue;
        };
        let problem = "this flag does not reach the client";
        if !is_optional {
            let advice = "add it to CLIENT_JVMFLAGS, and check that no later line replaces that variable";
            return Err(ConfigError::new(ErrorKind::Unprotected, problem, advice).key(key).at(Some(place)));
        }
        let (key, text) = (key.to_owned(), problem.to_owned());
        notices.push(Notice { kind: NoticeKind::Different, key, place: Some(place), text });
    }
    let values = |name| scripts.values(name).map(move |(value, _)| (name, value.clone()));
    Ok(CLIENT_VARIABLES.into_iter().flat_map(values).collect())
}

impl Flags {
    /// Computes the flags that Apache's scripts would pass to Java. Variables come from `environment`, but assignments in
    /// the scripts next to zoo.cfg override them.
    pub(super) fn read(
        environment: &Variables,
        folder: Option<&Path>,
        notices: &mut Vec<Notice>,
    ) -> Result<Self, ConfigError> {
        let scripts = Scripts::run(environment, folder, notices)?;
        let variables = &scripts.apache.variables;
        let no_autocreate = scripts.values(NO_AUTOCREATE).map(|(_, place)| Word {
            text: "-Dzookeeper.datadir.autocreate=false".to_owned(),
            place,
            number: 1,
        });
        let all = no_autocreate.chain(VARIABLES.into_iter().flat_map(|name| scripts.words(name))).collect();
        let mut flags = Self { all, lost: scripts.lost(), heap_limit: None };
        flags.heap_limit = heap_limit(&flags.all, variables);
        notices.extend(flags.monitoring(variables));
        notices.extend(flags.all.iter().filter_map(ignored));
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
        self.all.iter().filter_map(|word| property(&word.text).map(|(key, value)| (key, value, word.place.clone())))
    }

    /// Fails if a flag may ask for a protection that the server does not apply. `settings` are those of all sources.
    pub(super) fn check_protections(&self, settings: &mut Settings) -> Result<(), ConfigError> {
        for (at, word) in self.all.iter().enumerate() {
            let before = self.all[..at].last().filter(|_| word.number > 1);
            check_word(word, before)
                .and_then(|()| check_flag(word, settings))
                .map_err(|it| it.at(Some(word.place.clone())))?;
        }
        for mention @ Mention { flag, place, is_optional, .. } in &self.lost {
            let (name, value) = property(flag).unwrap_or_else(|| (mention.name(), ""));
            let key = keys::find(name);
            // A word without a dot or a value may be a part of a password.
            if settings.iter().any(|(set, _)| set == name) || !flag.contains(['.', '=']) {
                continue;
            }
            let setting = Setting { key: name.to_owned(), value: value.to_owned(), place: place.clone() };
            let problem = "this flag does not reach the server";
            if !is_optional && key.is_some_and(|key| protections::is_requested(key, value)) {
                let advice = "add it to SERVER_JVMFLAGS, or to JAVA_OPTS in Debian's file, and check that no later line \
                              replaces that variable";
                return Err(setting.error(ErrorKind::Unprotected, problem, advice));
            }
            settings.notice(NoticeKind::Different, &setting, problem);
        }
        Ok(())
    }

    /// All system properties that the flags set.
    pub(super) fn system_properties(&self) -> std::collections::BTreeMap<String, String> {
        let pairs = self.all.iter().filter_map(|word| word.text.strip_prefix("-D")?.split_once('='));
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
                let word = self.all.iter().find(|word| word.text.starts_with(name))?;
                Some(notice(name, Some(word.place.clone())))
            })
            .collect();
        if notices.is_empty() && variables.get(JMX_PORT).is_some_and(|port| !port.is_empty()) {
            notices.push(notice(JMX_PORT, None));
        }
        notices
    }
}

fn heap_limit(flags: &[Word], variables: &Variables) -> Option<Notice> {
    let (key, place) = match flags.iter().rfind(|word| starts_with_any(&word.text, HEAP_LIMITS)) {
        Some(word) => (word.text.as_str(), Some(word.place.clone())),
        None => (variables.get(HEAP).filter(|value| !value.is_empty()).map(|_| HEAP)?, None),
    };
    let text =
        "ignored, so the server may use all memory of its machine or container; to limit it, set zoo.memory in zoo.cfg";
    Some(Notice { kind: NoticeKind::Different, key: key.to_owned(), place, text: text.to_owned() })
}

fn starts_with_any(text: &str, starts: &[&str]) -> bool {
    starts.iter().any(|start| text.starts_with(start))
}

/// The notice for a word that sets no key, and has no notice of its own.
fn ignored(Word { text, place, number }: &Word) -> Option<Notice> {
    if property(text).is_some() || starts_with_any(text, MONITORING) || starts_with_any(text, HEAP_LIMITS) {
        return None;
    }
    let name = text.split('=').next().unwrap_or_default();
    let key = match name.strip_prefix("-D") {
        Some(name) if name.contains('.') || text.contains('=') => name.to_owned(),
        None if starts_with_any(name, OPTIONS) => name.to_owned(),
        _ => format!("word {number} of {place}"),
    };
    let text = jvm_security::explanation(&key).to_owned();
    Some(Notice { kind: NoticeKind::ApacheOnly, key, place: Some(place.clone()), text })
}

/// Fails if `word` may hide flags, or cuts off the value of the flag `before` it.
fn check_word(word: &Word, before: Option<&Word>) -> Result<(), ConfigError> {
    let follows_key = before.and_then(|it| keys::find(property(&it.text)?.0)).is_some();
    let (problem, advice) = if let Some(damage) = damage(&word.text) {
        (format!("{damage}, so a flag would be lost"), "retype it, with a plain space before each flag")
    } else if starts_with_any(&word.text, &["@", "-XX:VMOptionsFile="]) {
        let problem = "names a file of flags, which is not read, and they may protect the data";
        (problem.to_owned(), "move its -D flags into this variable or into zoo.cfg")
    } else if follows_key && !word.text.starts_with('-') {
        (
            "is no flag, and may belong to the value before it".to_owned(),
            "add its missing dash, remove the space, or set the key in zoo.cfg",
        )
    } else {
        return Ok(());
    };
    Err(ConfigError::new(ErrorKind::Unprotected, format!("word {} {problem}", word.number), advice))
}

/// Fails if the server would lack a protection because it does not apply this flag.
fn check_flag(Word { text, place, .. }: &Word, settings: &Settings) -> Result<(), ConfigError> {
    let refuse = |key: &str, problem, advice| Err(ConfigError::new(ErrorKind::Unprotected, problem, advice).key(key));
    let setting = |wanted: &str| settings.iter().find(|(name, _)| *name == wanted).map(|(_, setting)| setting);
    let Some((name, value)) = property(text) else {
        let (name, value) = text.split_once('=').unwrap_or((text, ""));
        if let Some(key) = meant(name).filter(|key| setting(key.name).is_none())
            && (protections::is_requested(key, value)
                || value.is_empty() && key.protection == Protection::Switch(true)
                || key.name == JAAS_FILE.name)
        {
            let prefix = if key.flag == Flag::Bare { "" } else { "zookeeper." };
            let advice = format!("write -D{prefix}{}=VALUE without spaces", key.name);
            return refuse(key.name, "a flag is misspelled, so the protection would stay off", advice);
        }
        let Some(name) = name.strip_prefix("-D") else { return Ok(()) };
        return jvm_security::check(&Setting { key: name.into(), value: value.into(), place: place.clone() }, settings);
    };
    let Some(key) = keys::find(name) else { return Ok(()) };
    if setting(name).is_some_and(|configured| configured.value == value || settings.overrides_flags(configured)) {
        Ok(())
    } else if key.flag == Flag::Never && protections::is_requested(key, value) {
        refuse(name, "has no effect as a flag, so the protection would stay off", "set the key in zoo.cfg".to_owned())
    } else {
        Ok(())
    }
}

/// The key that a word probably stands for, although its `-D` or its prefix is wrong or missing.
fn meant(name: &str) -> Option<Key> {
    let name = name.trim_start_matches('-');
    let name = name.strip_prefix(['D', 'd']).unwrap_or(name);
    let is_prefix = |first: &str| strsim::osa_distance(&first.to_lowercase(), "zookeeper") <= 2;
    let name = name.split_once('.').filter(|(first, _)| is_prefix(first)).map_or(name, |(_, rest)| rest);
    keys::find(&spelling::nearest(name)?)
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
        flags.check_protections(&mut settings).is_ok()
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
        for flag in [
            "-Dzookeeper.sslQuorum=true",
            "-Dzookeeper.quorum.auth.enableSasl=true",
            "-Dcom.sun.net.ssl.checkRevocation=true",
        ] {
            let flags = read(&[("KAFKA_OPTS", flag)]);
            assert!(!starts(&flags, &[]), "{flag}");
            assert!(
                starts(&flags, &["sslQuorum", "quorum.auth.enableSasl", "ssl.crl", "ssl.quorum.crl"]),
                "zoo.cfg decides"
            );
        }
        for flags in [
            "@flags",
            "-Dzookeeper.enforce.auth.enabled",
            "-Dzookeeper.enforce.auth.enabled= true",
            "-D zookeeper.enforce.auth.enabled=true",
            "-dzookeper.enforce.auth.enabled=true",
            "-Djava.security.auth.login.conf=/jaas",
            "-DsessionRequireClientSASLAuth=true",
            "-Djava.net.preferIPV4Stack=true",
            "-Djava.security.manager",
            "-DsocksProxyHost=proxy",
        ] {
            assert!(!starts(&read(&[("JDK_JAVA_OPTIONS", flags)]), &[]), "{flags}");
        }
        assert!(starts(
            &read(&[("EXTRA_ARGS", "-name zookeeper -loggc --add-opens java.base/java.lang=ALL-UNNAMED")]),
            &[]
        ));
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
