//! Loads a configuration, and checks it in the same order as Apache.
//!
//! The checks follow these parts of Apache ZooKeeper: `QuorumPeerConfig.parseProperties` and `parseDynamicConfig`,
//! `ServerConfig.parse`, `ZooKeeperServerMain`, and the classes that read the system properties.

use std::path::{Path, PathBuf};

use zoo_runtime::rt::backend::Choice;

use super::access::AccessConfig;
use super::audit::AuditConfig;
use super::backup::BackupConfig;
use super::client::ClientConfig;
use super::cores::{Cores, Machine};
use super::ensemble::{MemberLine, is_member_key};
use super::env_file::Variables;
use super::error::{ConfigError, ErrorKind, Location};
use super::http::HttpConfig;
use super::jvm_flags::Flags;
use super::listen::Listen;
use super::members::MemberLines;
use super::my_id::read_my_id;
use super::notices::{Notice, NoticeKind, Notices};
use super::properties_file::read_properties;
use super::quorum::{self, Participation, QuorumConfig};
use super::session::SessionConfig;
use super::settings::Settings;
use super::storage::StorageConfig;
use super::tree::TreeConfig;
use super::{Config, listen, protections, security};

/// Where the configuration comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// No arguments: 127.0.0.1:2181, data in `./data`.
    Default,
    /// A zoo.cfg.
    File(PathBuf),
    /// The four arguments of Apache's `ZooKeeperServerMain`.
    Arguments {
        /// The client port. The server listens on all interfaces.
        port: u16,
        /// `dataDir`.
        data_dir: PathBuf,
        /// The length of a tick (`tickTime`), in milliseconds.
        tick_ms: Option<i32>,
        /// `maxClientCnxns`; no limit if it is not given, as in Apache's server.
        max_client_cnxns: Option<i32>,
    },
}

/// The client port if there is no configuration file.
const PORT_DEFAULT: &str = "2181";

/// The data folder of a server that runs without a configuration file.
const DATA_DIR_DEFAULT: &str = "data";

/// Reads the source, then applies `overrides`: key-value pairs from the command line.
pub fn load(source: &Source, overrides: &[(String, String)], machine: &Machine) -> Result<Config, ConfigError> {
    load_with_environment(source, &Variables::new(), overrides, machine)
}

/// Like [`load()`], but also reads the JVM flags that Apache's start scripts would use. They come from the environment
/// (`JVMFLAGS`, `KAFKA_OPTS` and others) and from `zookeeper-env.sh` and `java.env` next to zoo.cfg. As in Apache's server, a
/// setting in `source` overrides a system property from these flags.
pub fn load_with_environment(
    source: &Source,
    environment: &Variables,
    overrides: &[(String, String)],
    machine: &Machine,
) -> Result<Config, ConfigError> {
    let mut settings = Settings::default();
    let file = match source {
        Source::File(path) => Some(path.as_path()),
        Source::Default | Source::Arguments { .. } => None,
    };
    let flags = Flags::read(environment, file.and_then(Path::parent), &mut settings.notices)?;
    for (key, value, place) in flags.settings() {
        settings.add(key, value, place);
    }
    settings.properties = flags.system_properties();
    let mut member_lines = Vec::new();
    read_source(source, &mut settings, &mut member_lines)?;
    for (key, value) in overrides {
        if is_member_key(key) {
            member_lines.push(MemberLine { key: key.clone(), value: value.clone(), place: Location::CommandLine });
        }
        settings.add(key, value, Location::CommandLine);
    }
    flags.check_protections(|wanted| settings.iter().any(|(key, _)| key == wanted))?;
    protections::check(&settings)?;
    assemble(settings, member_lines, file, machine)
}

/// Reads only the storage settings. Unlike [`load()`], this needs neither `myid` nor access to key stores.
pub fn load_storage(source: &Source, overrides: &[(String, String)]) -> Result<StorageConfig, ConfigError> {
    let mut settings = Settings::default();
    read_source(source, &mut settings, &mut Vec::new())?;
    for (key, value) in overrides {
        settings.add(key, value, Location::CommandLine);
    }
    StorageConfig::read(&mut settings)
}

fn read_source(
    source: &Source,
    settings: &mut Settings,
    member_lines: &mut Vec<MemberLine>,
) -> Result<(), ConfigError> {
    let mut add = |key: &str, value: &str| settings.add(key, value, Location::CommandLine);
    match source {
        Source::Default => {
            add("dataDir", DATA_DIR_DEFAULT);
            add("clientPort", PORT_DEFAULT);
            add("clientPortAddress", "127.0.0.1");
            add("admin.serverAddress", "127.0.0.1");
        }
        Source::Arguments { port, data_dir, tick_ms, max_client_cnxns } => {
            add("clientPort", &port.to_string());
            add("dataDir", &data_dir.to_string_lossy());
            add("maxClientCnxns", &max_client_cnxns.unwrap_or(0).to_string());
            if let Some(tick_ms) = tick_ms {
                add("tickTime", &tick_ms.to_string());
            }
        }
        Source::File(path) => {
            settings.file = Some(Location::File(path.clone()));
            let (entries, is_ascii) = read_properties(path)?;
            if !is_ascii {
                settings.notices.push(Notice {
                    kind: NoticeKind::Adjusted,
                    key: "encoding".to_owned(),
                    place: Some(Location::File(path.clone())),
                    text: "non-ASCII characters are read as ISO-8859-1, as in Java; use \\uXXXX to be unambiguous"
                        .to_owned(),
                });
            }
            for entry in &entries {
                let place = Location::Line { file: path.clone(), line: entry.line };
                if is_member_key(&entry.key) {
                    member_lines.push(MemberLine {
                        key: entry.key.trim().to_owned(),
                        value: entry.value.trim().to_owned(),
                        place: place.clone(),
                    });
                }
                settings.add(&entry.key, &entry.value, place);
            }
        }
    }
    Ok(())
}

/// The client port on which a server reports its state: the plaintext port if it has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientPort {
    /// `clientPort`, or the port in the server's own `server.N` line.
    Plain(Listen),
    /// `secureClientPort`.
    Secure(Listen),
}

/// Finds the client port of the server that `file` configures. Unlike [`load()`], this reads no key stores and no JAAS
/// file, which often only the server's user may read.
pub fn client_port(file: &Path) -> Result<ClientPort, ConfigError> {
    let (mut settings, mut lines) = (Settings::default(), Vec::new());
    read_source(&Source::File(file.to_owned()), &mut settings, &mut lines)?;
    read_basics(&mut settings, lines, Some(file))?.client_port(&settings)
}

/// The topics that determine the server's identity and its client ports.
struct Basics {
    storage: StorageConfig,
    my_id: Option<i64>,
    session: SessionConfig,
    quorum: Option<QuorumConfig>,
    listen: Option<Listen>,
    secure_listen: Option<Listen>,
}

impl Basics {
    fn client_port(&self, settings: &Settings) -> Result<ClientPort, ConfigError> {
        let port = self.listen.map(ClientPort::Plain).or_else(|| self.secure_listen.map(ClientPort::Secure));
        port.ok_or_else(|| {
            settings.missing("clientPort", "is not set, so no client could connect", "set it: clientPort=2181")
        })
    }
}

fn read_basics(settings: &mut Settings, lines: Vec<MemberLine>, file: Option<&Path>) -> Result<Basics, ConfigError> {
    let storage = StorageConfig::read(settings)?;
    let my_id = read_my_id(&storage.data_dir)?;
    let lines = MemberLines::read(settings, lines, &storage.data_dir, file)?;
    let (static_listen, secure_listen) = listen::read(settings)?;
    let session = SessionConfig::read(settings)?;
    let Participation { quorum, own_address } = quorum::read(settings, &lines, file, my_id, session.tick_ms)?;
    let listen = match own_address {
        Some((own, line)) => {
            Some(listen::client_address(&own, static_listen.filter(|_| !lines.is_in_data_dir()), &line)?)
        }
        None => static_listen,
    };
    Ok(Basics { storage, my_id, session, quorum, listen, secure_listen })
}

fn assemble(
    mut settings: Settings,
    lines: Vec<MemberLine>,
    file: Option<&Path>,
    machine: &Machine,
) -> Result<Config, ConfigError> {
    let basics = read_basics(&mut settings, lines, file)?;
    basics.client_port(&settings)?;
    let Basics { storage, my_id, session, quorum, listen, secure_listen } = basics;
    let client = ClientConfig::read(&mut settings, listen, session.read_only_mode)?;
    let security = security::load(&mut settings, secure_listen, quorum.is_some())?;
    let access = AccessConfig::read(&mut settings, &security)?;
    let http = HttpConfig::read(&mut settings, file)?;
    let audit = AuditConfig::read(&mut settings)?;
    let backup = BackupConfig::read(&mut settings, &storage)?;
    let tree = TreeConfig::read(&mut settings)?;
    let cores = Cores::read(&mut settings, machine, &storage.data_log_dir)?;
    let io = read_io(&mut settings)?;
    if tree.extended_types && my_id.is_some_and(|id| id > 254) {
        return Err(ConfigError::new(
            ErrorKind::Conflict,
            format!("server id {} is too large for extendedTypesEnabled=true", my_id.unwrap_or_default()),
            "use an id of at most 254 in myid",
        ));
    }
    settings.notice_keys_without_effect();
    #[cfg(test)]
    tests::READ.with(|read| read.borrow_mut().clone_from(settings.read()));
    let notices = Notices(settings.notices);
    Ok(Config {
        client,
        session,
        access,
        security,
        http,
        audit,
        backup,
        tree,
        storage,
        cores,
        io,
        my_id,
        quorum,
        tls_ports: settings.tls_ports,
        notices,
    })
}

fn read_io(settings: &mut Settings) -> Result<Choice, ConfigError> {
    let Some(setting) = settings.text("zoo.io") else { return Ok(Choice::Auto) };
    Choice::parse(&setting.value)
        .ok_or_else(|| setting.refuse(format!("\"{}\" is unknown", setting.value), "use auto, io_uring or epoll"))
}

#[cfg(test)]
mod tests;
