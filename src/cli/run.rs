//! `zoo-server run`: server startup and shutdown.

use std::backtrace::Backtrace;
use std::fmt::{Display, Write as _};
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::advice;
use super::args::RunArgs;
use super::logging;
use super::machine;
use super::takeover;
use super::{EXIT_CONFIG, EXIT_DATA, EXIT_FAILED, complain};
use crate::admin::version::{VERSION, ZOOKEEPER_VERSION};
use crate::config::{self, Config, ConfigError, ErrorKind, Source, Start};
use crate::rt::faulty::Fault;
use crate::rt::signal::{self, Signal};
use crate::rt::{clock, limits};
use crate::server::node::Server;
use crate::server::options::Options;

/// Injects disk faults for tests of whole processes: `write:N`, `sync:N`, `full:N` or `panic:N`.
const FAULT_VARIABLE: &str = "ZOO_FAULT";

/// Runs the server until it is stopped or fails.
pub(super) fn run(args: &RunArgs) -> ExitCode {
    end_with_any_panic();
    match start(args) {
        Ok(None) => ExitCode::SUCCESS,
        Ok(Some((server, banner))) => serve(server, &banner),
        Err(failure) => {
            failure.complain();
            ExitCode::from(failure.code)
        }
    }
}

/// Makes a panic on any thread exit the process. A server that has lost a shard would accept connections and never
/// respond. Acknowledged writes are already on disk.
fn end_with_any_panic() {
    std::panic::set_hook(Box::new(move |panic| {
        let thread = thread::current();
        complain(format_args!(
            "\nthread '{}' {panic}\n{}\nzoo-server: internal error, please report this bug; acknowledged \
             writes are recovered on restart",
            thread.name().unwrap_or("<unnamed>"),
            Backtrace::capture()
        ));
        logging::flush();
        std::process::exit(i32::from(EXIT_FAILED));
    }));
}

/// A startup error and its exit code.
pub(super) struct Failure {
    /// Must make sense without the other fields.
    problem: String,
    place: Option<String>,
    advice: Option<String>,
    pub(super) code: u8,
}

impl Failure {
    pub(super) fn new(code: u8, problem: impl Display, place: Option<&dyn Display>, advice: Option<&str>) -> Self {
        let place = place.map(|place| place.to_string());
        Self { problem: problem.to_string(), place, advice: advice.map(str::to_owned), code }
    }

    /// Formats the problem, the location and the advice on separate lines.
    fn text(&self) -> String {
        let mut text = format!("zoo-server: {}", self.problem);
        if let Some(place) = &self.place {
            let _ = write!(text, "\n  where:      {place}");
        }
        if let Some(advice) = &self.advice {
            let _ = write!(text, "\n  what to do: {advice}");
        }
        text
    }

    pub(super) fn complain(&self) {
        if !logging::is_json() {
            return complain(self.text());
        }
        let parts = [("where", &self.place), ("what_to_do", &self.advice)];
        let fields: Vec<_> = parts.into_iter().filter_map(|(name, part)| Some((name, part.clone()?))).collect();
        logging::complain_with(&self.problem, &fields);
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        let code = match error.kind {
            ErrorKind::DataFolder => EXIT_DATA,
            _ => EXIT_CONFIG,
        };
        let place = error.place.as_ref().map(|place| format!("{place}: ")).unwrap_or_default();
        let key = error.key.as_ref().map(|key| format!("{key}: ")).unwrap_or_default();
        let problem = format!("{place}{key}{}", error.problem);
        let place = error.place.as_ref().map(|place| place as &dyn Display);
        Self::new(code, problem, place, Some(&error.advice))
    }
}

/// Warns about unknown and ignored keys.
pub(super) fn log_notices(config: &Config) {
    for line in config.notices.lines() {
        tracing::warn!(target: "server", "{line}");
    }
}

/// Returns the running server and its banner, or `None` with `--check`.
fn start(args: &RunArgs) -> Result<Option<(Server, String)>, Failure> {
    let source = args.source().map_err(|problem| Failure::new(EXIT_CONFIG, problem, None, None))?;
    let config = load(&source, &args.settings)?;
    log_notices(&config);
    if args.check {
        check_keys(&config, args.allow_unknown_keys)?;
        say(&format!("{}\n", check_text(&config)));
        return Ok(None);
    }
    check_address_space(limits::address_space().map_or(u64::MAX, |limit| limit.soft))?;
    warn_of_exposed_ports(&config);
    let storage = &config.storage;
    config::prepare(&storage.data_dir, &storage.data_log_dir, storage.autocreate)?;
    takeover::finish_setting_aside(&config)?;
    let is_marked = config::take_initialize(&storage.data_dir)?;
    let has_lost_log = config::check_log(&storage.data_dir, &storage.data_log_dir, is_marked)?;
    let mut options = server_options(&config)?;
    // This must follow the check for a missing log. Without its log, this server's data would appear outdated.
    takeover::before_start(&config, &options)?;
    if let Some(quorum) = &config.quorum {
        config::check_voter(&storage.data_dir, &storage.data_log_dir, is_marked, quorum.db_autocreate)?;
    }
    config::back_up(&config);
    if let Some(ensemble) = &mut options.ensemble {
        ensemble.replica.is_new = is_marked && !has_lost_log;
    }
    let server = Server::start(options).map_err(|error| advice::start_failed(&error, &config))?;
    config::expect_log(&storage.data_dir, &storage.data_log_dir);
    let (address, secure) = (server.address(), server.secure_address());
    tracing::info!(
        target: "server",
        %address, secure = secure.map(tracing::field::display), data = %folders(&config), version = VERSION, "server started"
    );
    let banner = if logging::is_json() {
        json_banner(&config, address, secure)
    } else {
        banner(&config, address, secure, server.is_direct())
    };
    Ok(Some((server, banner)))
}

/// Loads the configuration, including JVM flags from the environment.
pub(super) fn load(source: &Source, settings: &[(String, String)]) -> Result<Config, ConfigError> {
    let text = |text: std::ffi::OsString| text.into_string().ok();
    let environment = std::env::vars_os().filter_map(|(name, value)| Some((text(name)?, text(value)?))).collect();
    config::load_with_environment(source, &environment, settings, &machine::machine())
}

/// The options of the server, from its configuration.
pub(super) fn server_options(config: &Config) -> Result<Options, Failure> {
    let random = || machine::random().map_err(|error| Failure::new(EXIT_FAILED, error, Some(&"/dev/urandom"), None));
    let mut options = config.server_options(&Start {
        now: clock::now(),
        random: [random()?, random()?, random()?],
        environment: machine::environment(),
        has_ipv6: Path::new("/proc/net/if_inet6").exists(),
    });
    options.fault = fault()?;
    Ok(options)
}

/// Threads reserve address space that they do not use. With less than this the server fails at its first connections, if it starts at all.
const ADDRESS_SPACE_MIN: u64 = 512 << 20;

fn check_address_space(limit: u64) -> Result<(), Failure> {
    if limit >= ADDRESS_SPACE_MIN {
        return Ok(());
    }
    let (limit, least) = (limit >> 20, ADDRESS_SPACE_MIN >> 20);
    let problem =
        format!("the address space is limited to {limit} MiB (ulimit -v), but the server needs at least {least} MiB");
    let advice = "raise that limit; to limit the memory in use, set MemoryMax in the systemd unit";
    Err(Failure::new(EXIT_FAILED, problem, None, Some(advice)))
}

/// Servers do not authenticate each other yet.
fn warn_of_exposed_ports(config: &Config) {
    let ports = config.quorum.as_ref().map(config::QuorumConfig::exposed_ports).unwrap_or_default();
    if !ports.is_empty() {
        tracing::warn!(
            target: "server",
            ?ports,
            "servers do not authenticate each other: only a firewall protects the quorum and election ports, and with them all data"
        );
    }
}

/// Unknown keys are misspellings more often than not.
fn check_keys(config: &Config, are_unknown_allowed: bool) -> Result<(), Failure> {
    let unknown = config.notices.unknown_keys();
    if unknown.is_empty() || are_unknown_allowed {
        return Ok(());
    }
    let advice = "correct or remove them, or accept them with --allow-unknown-keys";
    Err(Failure::new(EXIT_FAILED, format!("unknown keys: {}", unknown.join(", ")), None, Some(advice)))
}

fn fault() -> Result<Option<Fault>, Failure> {
    let Ok(text) = std::env::var(FAULT_VARIABLE) else { return Ok(None) };
    match text.parse() {
        Ok(fault) => {
            tracing::warn!(target: "server", fault = text, "disk fault injection is enabled");
            Ok(Some(fault))
        }
        Err(problem) => Err(Failure::new(EXIT_CONFIG, problem, Some(&FAULT_VARIABLE), Some("unset it"))),
    }
}

/// Waits until the server stops. The first signal starts a clean shutdown, and a second one exits immediately. SIGHUP
/// does not count as a second signal, because a closing terminal can send it twice.
fn serve(server: Server, banner: &str) -> ExitCode {
    let stop = server.stopper();
    let asked = AtomicBool::new(false);
    let watch = signal::watch(move |signal| {
        if asked.swap(true, Ordering::Relaxed) {
            if signal == Signal::HangUp {
                return;
            }
            // Acknowledged writes are already on disk.
            logging::flush();
            std::process::exit(i32::from(EXIT_FAILED));
        }
        tracing::info!(target: "server", ?signal, "shutting down");
        stop();
    });
    let _watch = match watch {
        Ok(watch) => watch,
        Err(error) => {
            complain(format_args!("zoo-server: cannot install signal handlers: {error}"));
            return ExitCode::from(EXIT_FAILED);
        }
    };
    // Print the banner after the signal handlers are installed. A signal sent in response to it must cause a clean
    // shutdown.
    say(banner);
    match server.wait() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            complain(format_args!("zoo-server: {error}"));
            ExitCode::from(EXIT_FAILED)
        }
    }
}

/// Writes to standard output. Errors are ignored, because a closed output must not stop the server.
pub(super) fn say(text: &str) {
    let mut out = io::stdout().lock();
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

/// The startup message: listen address, data folder and a command to connect.
fn banner(config: &Config, address: SocketAddr, secure: Option<SocketAddr>, is_direct: bool) -> String {
    let reach = if address.ip().is_unspecified() {
        SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), address.port())
    } else {
        address
    };
    let place = |address: SocketAddr| {
        if address.ip().is_unspecified() {
            format!("all interfaces, port {}", address.port())
        } else {
            address.to_string()
        }
    };
    let listens = match secure {
        None => place(address),
        Some(secure) if secure == address => format!("{} with TLS", place(secure)),
        Some(secure) => format!("{}; with TLS {}", place(address), place(secure)),
    };
    // The file names are placeholders, because the server cannot know the client's files.
    let tls = if secure == Some(address) { "--cacert CA.pem --cert CLIENT.pem " } else { "" };
    let cached = if is_direct { "" } else { " (through the page cache: the file system refuses O_DIRECT)" };
    format!(
        "zoo-server {VERSION} serves as ZooKeeper {ZOOKEEPER_VERSION}\n  \
         listens on  {listens}\n  \
         data in     {}{cached}\n  \
         cores       {}\n  \
         reach it    zoo-server shell {tls}-server {reach}\n",
        folders(config),
        cores(config)
    )
}

/// The startup message for `--log-format json`.
fn json_banner(config: &Config, address: SocketAddr, secure: Option<SocketAddr>) -> String {
    let mut fields = vec![
        ("version", VERSION.to_owned()),
        ("address", address.to_string()),
        ("data", config::folder(&config.storage.data_dir).display().to_string()),
        ("log", config::folder(&config.storage.data_log_dir).display().to_string()),
    ];
    fields.extend(secure.map(|secure| ("secure_address", secure.to_string())));
    logging::json_line("INFO", "server started", &fields)
}

pub(super) fn folders(config: &Config) -> String {
    let (data, log) = (config::folder(&config.storage.data_dir), config::folder(&config.storage.data_log_dir));
    if data == log {
        return data.display().to_string();
    }
    format!("{}, log in {}", data.display(), log.display())
}

/// This server's id and the size of the ensemble.
fn ensemble(config: &Config) -> Option<String> {
    let quorum = config.quorum.as_ref()?;
    let (voters, all) = (quorum.ensemble.participants().count(), quorum.ensemble.members.len());
    let others = if all > voters { format!(", observers: {}", all - voters) } else { String::new() };
    Some(format!("server.{}, voters: {voters}{others}", quorum.my_id))
}

fn cores(config: &Config) -> String {
    let cores = &config.cores;
    let shards: Vec<_> = cores.shards.iter().map(usize::to_string).collect();
    let both = if cores.replica == cores.log {
        format!("replica and log {}", cores.replica)
    } else {
        format!("replica {}, log {}", cores.replica, cores.log)
    };
    format!("{both}, shards {}", shards.join(" "))
}

/// The output of `--check` for a valid configuration.
fn check_text(config: &Config) -> String {
    let session = &config.session;
    let ensemble = ensemble(config).map(|ensemble| format!("ensemble    {ensemble}\n  ")).unwrap_or_default();
    let secure = config.security.tls.as_ref().and_then(|tls| tls.listen);
    let listens: Vec<_> =
        [config.client.listen.map(|listen| listen.to_string()), secure.map(|listen| format!("{listen} with TLS"))]
            .into_iter()
            .flatten()
            .collect();
    format!(
        "the configuration is valid\n  \
         {ensemble}listens on  {}\n  \
         data in     {}\n  \
         cores       {}\n  \
         sessions    {} to {} ms, tick {} ms",
        listens.join("; "),
        folders(config),
        cores(config),
        session.timeout_min_ms,
        session.timeout_max_ms,
        session.tick_ms
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Machine, Source};

    fn config(settings: &[(&str, &str)]) -> Result<Config, ConfigError> {
        let settings: Vec<_> = settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        config::load(&Source::Default, &settings, &Machine::with_cores([0, 1, 2]))
    }

    #[test]
    fn the_banner_says_where_and_how() {
        let config = config(&[("dataDir", "/d"), ("dataLogDir", "/l")]).unwrap();
        let text = banner(&config, "[::]:2181".parse().unwrap(), None, true);
        assert!(text.contains("listens on  all interfaces, port 2181\n"), "{text}");
        assert!(text.contains("data in     /d/zoo-1, log in /l/zoo-1\n"), "{text}");
        assert!(text.contains("cores       replica and log 0, shards 1 2\n"), "{text}");
        assert!(text.ends_with("reach it    zoo-server shell -server 127.0.0.1:2181\n"), "{text}");
        let secure = "10.0.0.1:6".parse().unwrap();
        let text = banner(&config, "10.0.0.1:5".parse().unwrap(), Some(secure), false);
        assert!(
            text.contains("page cache") && text.contains("listens on  10.0.0.1:5; with TLS 10.0.0.1:6\n"),
            "{text}"
        );
        let text = banner(&config, secure, Some(secure), true);
        assert!(text.ends_with("shell --cacert CA.pem --cert CLIENT.pem -server 10.0.0.1:6\n"), "{text}");
    }

    #[test]
    fn errors_say_what_where_and_what_to_do() {
        let failure = Failure::from(config(&[("tickTime", "x")]).unwrap_err());
        assert_eq!(
            failure.text(),
            "zoo-server: command line: tickTime: \"x\" is not a whole number\n  where:      command line\n  \
             what to do: use milliseconds, e.g. 2000"
        );
        assert_eq!(failure.code, EXIT_CONFIG);
    }

    #[test]
    fn unknown_keys_end_a_check_unless_they_are_allowed() {
        let config = config(&[("noSuchKey", "1"), ("tickTme", "1")]).unwrap();
        let failure = check_keys(&config, false).unwrap_err();
        assert!(failure.text().starts_with("zoo-server: unknown keys: noSuchKey, tickTme\n"), "{}", failure.text());
        assert_eq!(failure.code, EXIT_FAILED);
        assert!(check_keys(&config, true).is_ok());
    }

    #[test]
    fn the_banner_is_json_when_the_log_is() {
        let config = config(&[("dataDir", "/d")]).unwrap();
        let line = json_banner(&config, "10.0.0.1:5".parse().unwrap(), None);
        let line: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert_eq!((line["address"].as_str(), line["data"].as_str()), (Some("10.0.0.1:5"), Some("/d/zoo-1")));
        assert_eq!((line["level"].as_str(), line["message"].as_str()), (Some("INFO"), Some("server started")));
    }
}
