//! Loads a configuration, and checks it in the same order as Apache.
//!
//! The checks follow these parts of Apache ZooKeeper: `QuorumPeerConfig.parseProperties` and `parseDynamicConfig`,
//! `ServerConfig.parse`, `ZooKeeperServerMain`, and the classes that read the system properties.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use zoo_core::ids::ServerId;
use zoo_core::quorum::PeerType;
use zoo_runtime::admin::status::MemberStatus;
use zoo_runtime::server::options::Options;

use super::audit::AuditConfig;
use super::cores::Machine;
use super::credentials::Monitors;
use super::ensemble::{MemberLine, is_member_key};
use super::env_file::Variables;
use super::error::{ConfigError, ErrorKind, Location};
use super::jvm_flags::Flags;
use super::key::Key;
use super::listen::Listen;
use super::members::{self, MemberLines, Own};
use super::my_id::read_my_id;
use super::notices::{Notice, NoticeKind, Notices};
use super::properties_file::read_properties;
use super::quorum::{self, Participation, QuorumConfig};
use super::settings::{Setting, Settings};
use super::storage::{self, Folders};
use super::{
    Config, access, backup, client, cores, disclosure, http, ignored, jvm_security, listen, memory, network,
    protections, quorum_tls, sasl, security, session, sharing, throttling, tls, tree,
};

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

impl Source {
    fn file(&self) -> Option<&Path> {
        if let Self::File(path) = self { Some(path) } else { None }
    }
}

/// The server id in the session ids of a standalone server. As in Apache, it does not depend on `myid`.
const STANDALONE_ID: ServerId = ServerId(1);

/// The client port if there is no configuration file.
const PORT_DEFAULT: &str = "2181";

/// The data folder of a server that runs without a configuration file.
const DATA_DIR_DEFAULT: &str = "data";

const PLAIN_KEYS: [Key; 2] = [listen::ADDRESS, listen::PORT];
const SECURE_KEYS: [Key; 2] = [listen::SECURE_ADDRESS, listen::SECURE_PORT];

/// Reads the source, then applies `overrides`: key-value pairs from the command line.
pub fn load(source: &Source, overrides: &[(String, String)], machine: &Machine) -> Result<Config, ConfigError> {
    load_with_environment(source, &Variables::new(), overrides, machine)
}

/// Like [`load()`], but also reads the JVM flags that Apache's start scripts would use. They come from the environment
/// (`JVMFLAGS`, `KAFKA_OPTS` and others) and from scripts such as `java.env` next to zoo.cfg. As in Apache's server, a
/// setting in `source` overrides a system property from these flags.
pub fn load_with_environment(
    source: &Source,
    environment: &Variables,
    overrides: &[(String, String)],
    machine: &Machine,
) -> Result<Config, ConfigError> {
    let (mut settings, lines, flags) = collect(source, environment, overrides)?;
    let dropped = flags.check_protections(&mut settings).and_then(|()| jvm_security::check_file(&mut settings)).err();
    let config = protections::check(&settings).and_then(|()| assemble(&mut settings, lines, source.file(), machine));
    let mut config = config.map_err(|error| dropped.clone().unwrap_or_else(|| ignored::explain(error, &settings)))?;
    settings.notices.extend(flags.heap_limit.filter(|_| config.memory_limit.is_none()));
    ignored::notice(&mut settings, config.quorum.is_none());
    #[cfg(test)]
    tests::READ.with(|read| read.borrow_mut().clone_from(settings.read()));
    (config.notices, config.dropped_protection) = (Notices(settings.notices), dropped);
    Ok(config)
}

/// Reads only the folders. Unlike [`load()`], this needs neither `myid` nor access to key stores.
pub fn load_folders(source: &Source, overrides: &[(String, String)]) -> Result<Folders, ConfigError> {
    let mut settings = Settings::default();
    read_source(source, &mut settings, &mut Vec::new())?;
    overrides.iter().for_each(|(key, value)| settings.add(key, value, Location::CommandLine));
    let folders = Folders::read(&mut settings).map_err(|error| ignored::explain(error, &settings))?;
    match settings.unused(overrides) {
        Some(setting) => Err(setting.refuse("this command does not use the key", "set only dataDir and dataLogDir")),
        None => Ok(folders),
    }
}

/// Collects the settings of all sources.
fn collect(
    source: &Source,
    environment: &Variables,
    overrides: &[(String, String)],
) -> Result<(Settings, Vec<MemberLine>, Flags), ConfigError> {
    let (mut settings, mut member_lines) = (Settings::default(), Vec::new());
    let flags = Flags::read(environment, source.file().and_then(Path::parent), &mut settings.notices)?;
    for (key, value, place) in flags.settings() {
        settings.add(key, value, place);
    }
    settings.properties = flags.system_properties();
    read_source(source, &mut settings, &mut member_lines)?;
    for (key, value) in overrides {
        if is_member_key(key) {
            member_lines.push(MemberLine { key: key.clone(), value: value.clone(), place: Location::CommandLine });
        }
        settings.add(key, value, Location::CommandLine);
    }
    ignored::notice_members(&mut settings, &member_lines);
    Ok((settings, member_lines, flags))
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
                    text: "without a byte order mark, non-ASCII characters are read as ISO-8859-1, as in Java; use \
                           \\uXXXX to be unambiguous"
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
#[derive(Clone, Debug)]
pub struct OwnPort {
    /// Its address.
    pub listen: Listen,
    /// For a TLS port: the server's stores, as properties of a client.
    pub stores: Option<[Vec<(String, String)>; 2]>,
}

/// Finds the client port of the server with this configuration. Unlike [`load()`], this reads no key stores and no JAAS
/// file, which often only the server's user may read.
pub fn own_port(
    source: &Source,
    environment: &Variables,
    overrides: &[(String, String)],
) -> Result<OwnPort, ConfigError> {
    // The same goes for java.env.
    let (mut settings, lines) =
        collect(source, environment, overrides).map(|(all, lines, _)| (all, lines)).or_else(|_| {
            let (mut settings, mut lines) = (Settings::default(), Vec::new());
            read_source(source, &mut settings, &mut lines).map(|()| (settings, lines))
        })?;
    let basics =
        read_basics(&mut settings, lines, source.file()).map_err(|error| ignored::explain(error, &settings))?;
    let Options { listen, secure_listen, .. } = basics.options;
    let stores = listen.is_none().then(|| tls::client_stores(&mut settings));
    Ok(OwnPort { listen: listen.or(secure_listen).expect("the server has a client port").into(), stores })
}

/// The topics that determine the server's identity and its client ports.
struct Basics {
    options: Options,
    folders: Folders,
    my_id: Option<i64>,
    quorum: Option<QuorumConfig>,
    /// The setting that opens the TLS port.
    secure_by: Option<Setting>,
}

fn read_basics(settings: &mut Settings, lines: Vec<MemberLine>, file: Option<&Path>) -> Result<Basics, ConfigError> {
    network::read(settings)?;
    let folders = Folders::read(settings)?;
    let layout = folders.layout();
    let mut options =
        Options { log_folder: layout.log, server_id: STANDALONE_ID, ..Options::in_folder(&layout.snapshots) };
    storage::read(settings, &mut options)?;
    let my_id = read_my_id(&folders.data_dir)?;
    let lines = MemberLines::read(settings, lines, &folders.data_dir, file)?;
    options.pipeline.reconfig_enabled = settings.boolean(members::RECONFIG)?;
    let ports = [listen::read(settings, PLAIN_KEYS)?, listen::read(settings, SECURE_KEYS)?];
    session::read(settings, &mut options)?;
    let Participation { quorum, own } = quorum::read(settings, &lines, file, my_id, &mut options)?;
    let secure_by = read_client_ports(settings, ports, own.as_ref(), &lines, &mut options)?;
    if options.listen.or(options.secure_listen).is_none() {
        return Err(settings.missing(
            listen::PORT,
            "is not set, so no client could connect",
            "set it: clientPort=2181",
        ));
    }
    Ok(Basics { options, folders, my_id, quorum, secure_by })
}

/// Combines the ports of zoo.cfg with those of the server's `own` line. Returns the setting that opens the TLS port.
fn read_client_ports(
    settings: &mut Settings,
    [plain, secure]: [Option<Listen>; 2],
    own: Option<&Own>,
    lines: &MemberLines,
    options: &mut Options,
) -> Result<Option<Setting>, ConfigError> {
    let listed = own.and_then(|line| Some((line.member.client.as_ref()?, line)));
    options.listen = listen::client_address(PLAIN_KEYS, plain, listed, lines.is_in_data_dir())?.map(Listen::address);
    let listed = own.and_then(|line| Some((line.member.secure_client.as_ref()?, line)));
    let line =
        listed.map(|(_, own)| own.line.clone()).map(|MemberLine { key, value, place }| Setting { key, value, place });
    let by = settings.text(listen::SECURE_PORT).or(line);
    // A reconfiguration can give a TLS address to a member without keys. That must not prevent its next start.
    let lacks_keys = secure.is_none() && tls::client_key_store(settings).is_none();
    if let Some(line) = by.as_ref().filter(|_| lacks_keys && options.listen.is_some()) {
        settings.adjusted(line, "its TLS address is ignored; to open that port, set ssl.keyStore.location");
        return Ok(None);
    }
    // Earlier releases left `secureClientPort` in zoo.cfg when a reconfiguration moved the port.
    let used = listen::client_address(SECURE_KEYS, secure, listed, lines.is_dynamic())?;
    if let (Some(port), Some(secure), Some(used)) = (&by, secure, used)
        && secure.contradicts(used)
    {
        settings.adjusted(port, format!("ignored, because the dynamic configuration has the TLS address {used}"));
    }
    options.secure_listen = used.map(Listen::address);
    Ok(by)
}

fn assemble(
    settings: &mut Settings,
    lines: Vec<MemberLine>,
    file: Option<&Path>,
    machine: &Machine,
) -> Result<Config, ConfigError> {
    let Basics { options: mut server, folders, my_id, quorum, secure_by } = read_basics(settings, lines, file)?;
    let mut monitors = Monitors::read(settings, server.credentials.clone())?;
    quorum_tls::read(settings, &mut monitors, &mut server)?;
    tree::read(settings, &mut server)?;
    client::read(settings, &mut server)?;
    throttling::read(settings, &mut server.shard.core);
    sharing::read(settings, &mut server.shard.core)?;
    server.tree.value_bytes_max = server.shard.core.value_bytes_max();
    security::read(settings, &mut monitors, secure_by, &mut server)?;
    let pending_krb5_conf = sasl::read(settings, &mut server)?;
    sasl::watch_passwords(settings, &server, &mut monitors);
    monitors.add_peers(&server);
    access::read(settings, &mut server)?;
    let mut http = http::read(settings, &mut monitors, &folders, &server)?;
    disclosure::disclose(file, settings, &mut http.commands);
    let audit = AuditConfig::read(settings)?;
    let archive = backup::read(settings, &folders, &mut server)?;
    let memory_limit = memory::read(settings, &mut server)?;
    let machine = machine.clone().within(memory_limit.unwrap_or(u64::MAX));
    let machine = memory::fit_requests(settings, &server, machine)?;
    cores::read(settings, &machine, &folders.data_log_dir, &mut server)?;
    if let Some(id) = my_id.filter(|id| *id > 254 && server.pipeline.extended_types) {
        let problem = format!("server id {id} is too large for extendedTypesEnabled=true");
        return Err(ConfigError::new(ErrorKind::Conflict, problem, "use an id of at most 254 in myid"));
    }
    if let Some(ensemble) = &mut server.ensemble {
        ensemble.replica.packet_bytes_max = server.storage.record_len_max;
        ensemble.replica.clients_must_log_in = http.clients.requires_login;
    }
    describe(&mut server, quorum.as_ref());
    let (notices, dropped_protection) = Default::default();
    Ok(Config {
        server,
        http,
        folders,
        memory_limit,
        my_id,
        quorum,
        audit,
        archive,
        monitors,
        pending_krb5_conf,
        dropped_protection,
        notices,
    })
}

/// Notes what the command `conf` reports.
fn describe(server: &mut Options, quorum: Option<&QuorumConfig>) {
    let info = Arc::make_mut(&mut server.shard.info);
    (info.client_port, info.log_folder) =
        (server.listen.map_or(0, |address| address.port()), server.log_folder.clone());
    let conf = &mut info.about.conf;
    conf.secure_client_port = server.secure_listen.map_or(-1, |address| address.port().into());
    conf.data_dir = server.snapshot_folder.display().to_string();
    conf.data_log_dir = server.log_folder.display().to_string();
    (conf.tick_ms, conf.cnxns_per_address_max) = (server.shard.core.tick_ms, server.connections_per_address_max);
    conf.timeout_min_ms = server.pipeline.session_timeout_min_ms.unsigned_abs();
    conf.timeout_max_ms = server.pipeline.session_timeout_max_ms.unsigned_abs();
    // A standalone server reports the id 0, regardless of `myid`.
    let Some((QuorumConfig { own, ensemble, .. }, options)) = quorum.zip(server.ensemble.as_ref()) else { return };
    conf.server_id = own.id.0;
    conf.member = Some(MemberStatus {
        init_limit: options.replica.zab.init_limit,
        sync_limit: options.replica.zab.sync_limit,
        election_port: own.addresses.first().map_or(0, |address| address.election.port),
        quorum_port: own.addresses.first().map_or(0, |address| address.quorum.port),
        is_observer: own.peer_type == PeerType::Observer,
        membership: ensemble.to_text(),
    });
}

#[cfg(test)]
mod tests;
