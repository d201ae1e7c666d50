//! `zoo-server run`: server startup and shutdown.

mod state_dump;

use std::backtrace::Backtrace;
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use zoo_core::memory_plan::MemoryPlan;
use zoo_core::replica;
use zoo_core::storage::archive;
use zoo_runtime::admin::health::{Health, State};
use zoo_runtime::admin::version::VERSION;
use zoo_runtime::datadir::{self, DataDir, Finished, Rehearsal, archived};
use zoo_runtime::os::executor;
use zoo_runtime::os::fs::disk::FolderLock;
use zoo_runtime::os::process::memory::Memory;
use zoo_runtime::os::process::signal::{self, Signal};
use zoo_runtime::server::audit::AuditLog;
use zoo_runtime::server::node::Server;
use zoo_runtime::server::options::Options;

use super::args::RunArgs;
use super::configure::{load, log_notices, server_options};
use super::failure::Failure;
use super::notify::Notifier;
use super::summary::{banner, check_json, check_text, folders, http_urls, json_banner, members};
use super::supervisor::{RestoreResult, Supervisor};
use super::{EXIT_CONFIG, EXIT_FAILED, advice, fault, refresh, unprotected};
use crate::common::logging::{self, print_error, print_text};
use crate::common::output::Output;
use crate::common::restart;
use crate::config::{self, Config};
use crate::http::{self, HttpServer};
use crate::store::Location;

/// Runs the server until it is stopped or fails.
pub(super) fn run(args: &RunArgs) -> ExitCode {
    exit_on_any_panic();
    let signaled = Arc::new(OnceLock::new());
    let notifier = if args.check { Notifier::default() } else { Notifier::start() };
    let _subscription = match handle_signals(signaled.clone(), notifier.clone()) {
        Ok(watch) => watch,
        Err(error) => {
            print_error(format_args!("zoo-server: cannot install signal handlers: {error}"));
            return ExitCode::from(EXIT_FAILED);
        }
    };
    match start(args)
        .and_then(|started| started.map_or(Ok(ExitCode::SUCCESS), |started| serve(started, args, &signaled, &notifier)))
    {
        Ok(code) => code,
        Err(failure) => {
            failure.print_error();
            ExitCode::from(failure.code)
        }
    }
}

/// Makes a panic on any thread exit the process. Otherwise a server that has lost a shard thread would accept
/// connections and never respond. Exiting loses no acknowledged writes, because they are already on disk.
/// Only the archiver starts again instead, and raises a health warning meanwhile. An HTTP handler fails only its
/// request.
fn exit_on_any_panic() {
    std::panic::set_hook(Box::new(move |panic| {
        if executor::is_probing() {
            return;
        }
        let thread = thread::current();
        let name = thread.name().unwrap_or("<unnamed>");
        if name == archived::THREAD_NAME || http::survives_panic() {
            return print_error(format_args!("\nthread '{name}' {panic}\n{}", Backtrace::capture()));
        }
        print_error(format_args!(
            "\nthread '{name}' {panic}\n{}\nzoo-server: internal error, please report this bug; acknowledged \
             writes are recovered on restart",
            Backtrace::capture()
        ));
        logging::flush();
        std::process::exit(i32::from(EXIT_FAILED));
    }));
}

/// A running server, its HTTP interfaces and its startup message.
struct Started {
    server: Server,
    http: Option<HttpServer>,
    audit: Option<AuditLog>,
    banner: String,
    config: Config,
    data_dir: DataDir,
}

fn configuration(args: &RunArgs) -> Result<Config, Failure> {
    let source = args.source().map_err(|problem| Failure::new(EXIT_CONFIG, problem, None, None))?;
    let config = load(&source, &args.settings)?;
    Ok(config.dropped_protection.clone().map_or(Ok(config), Err)?)
}

/// Starts the server. With `--check`, returns `None` without starting it.
fn start(args: &RunArgs) -> Result<Option<Started>, Failure> {
    let config = configuration(args)?;
    if let Some(path) = &config.pending_krb5_conf {
        return Err(Failure::new(EXIT_CONFIG, restart::with_krb5_conf(path), None, None));
    }
    log_notices(&config);
    warn_of_quota(&config);
    if args.check {
        check_keys(&config, args.allow_unknown_keys)?;
        refresh::check(&config.monitors)?;
        let backup = config.archive.as_ref().map_or_else(|| Ok("off".to_owned()), |it| check_store(it, &config))?;
        let start = check_data(&config)?;
        let text = check_text(&config, &backup, start);
        Output { json: args.json }.result(&format!("{text}\n"), &check_json(&config, &backup, start));
        return Ok(None);
    }
    wait_for_predecessor(&config)?;
    let audit = config.audit.as_ref().map(open_audit_log).transpose()?;
    warn_of_exposed_ports(&config);
    let mut http_options = config.http.clone();
    http_options.commands.audit = audit.as_ref().map(AuditLog::queue);
    http_options.has_panic_paths = fault::has_panic_paths();
    // Start HTTP first, so that health checks get an answer during an import or the recovery.
    let http = HttpServer::start(http_options).map_err(|error| advice::http_failed(&error))?;
    refresh::start(&config.monitors)?;
    config::record_member_list(&config);
    config::back_up(&config);
    let options = Options { audit: audit.as_ref().map(AuditLog::queue), ..server_options(&config) };
    let data_dir = options.data_dir();
    let server = Server::start(options).map_err(|error| advice::start_failed(&error, &config))?;
    audit.iter().for_each(AuditLog::record_start);
    let (address, secure) = (server.address(), server.secure_address());
    tracing::info!(
        target: "server",
        %address, secure = secure.map(tracing::field::display), data = %folders(&config), version = VERSION,
        id = config.quorum.as_ref().map(|quorum| quorum.own.id.0), members = members(&config), "server started"
    );
    warn_of_slow_build();
    let urls = http.as_ref().map(http_urls).unwrap_or_default();
    let banner = if logging::is_json() {
        json_banner(&config, address, secure, &urls)
    } else {
        banner(&config, address, secure, server.refuses_direct(), &urls)
    };
    Ok(Some(Started { server, http, audit, banner, config, data_dir }))
}

/// The build has said so too, but to somebody else perhaps.
fn warn_of_slow_build() {
    if let Some(level) = zoo_core::SLOW_BUILD_LEVEL {
        tracing::warn!(
            target: "server",
            level, "this build is not fully optimized, so it is slower; see \"Install with cargo\" in the guide"
        );
    }
}

/// Otherwise the operator would learn of this only from a refused write.
fn warn_of_quota(config: &Config) {
    let limit_bytes = Memory::find().limit();
    if let Some(quota_bytes) = config.server.pipeline.memory_quota.filter(|it| *it > replica::ceiling(limit_bytes)) {
        tracing::warn!(
            target: "server",
            quota_bytes, limit_bytes,
            "zoo.memory.quota cannot be reached within the memory limit; set it to at most two thirds of that"
        );
    }
    let quota_bytes = replica::quota(&config.server.pipeline, limit_bytes);
    if config.server.pipeline.memory_quota.is_none() && quota_bytes < MemoryPlan::of(limit_bytes).quota {
        tracing::warn!(
            target: "server",
            quota_bytes, limit_bytes,
            "the memory quota is lowered, so that the largest request fits; lower jute.maxbuffer, or raise the memory limit"
        );
    }
}

/// `kill -9` returns before its process has released the data folder. A JVM starts too slowly to notice, so Apache's
/// restart scripts do not wait. If the process stays, the error names it, and not a port that it holds.
fn wait_for_predecessor(config: &Config) -> Result<(), Failure> {
    const EXIT_TIME_MAX: Duration = Duration::from_secs(2);
    let (folder, start) = (&config.server.log_folder, Instant::now());
    if FolderLock::is_held(folder) {
        tracing::info!(
            target: "server",
            folder = %folder.display(), "waiting for the lock of the data folder, in case its process is exiting"
        );
    }
    while FolderLock::is_held(folder) {
        if start.elapsed() > EXIT_TIME_MAX {
            let refused = |error| advice::start_failed(&datadir::Error::Open(error).into(), config);
            return FolderLock::take(folder).map(drop).map_err(refused);
        }
        thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

/// Starts a new server with the restored data. Also returns the outcome of the restore, for the response to the admin
/// command.
fn restart(
    config: &mut Config,
    args: &RunArgs,
    http: &HttpServer,
    audit: Option<&AuditLog>,
) -> Result<(Server, RestoreResult), Failure> {
    http.detach();
    if config.server.pipeline.reconfig_enabled {
        // Reload the configuration, because a reconfiguration may have changed the members since startup.
        *config = configuration(args)?;
        refresh::start(&config.monitors)?;
    }
    let options = Options { audit: audit.map(AuditLog::queue), ..server_options(config) };
    let server = Server::start(options).map_err(|error| advice::start_failed(&error, config))?;
    let result = match server.restored() {
        Some(Finished::Installed(_)) => Ok(()),
        Some(Finished::Rejected(error)) => Err(format!("Restore failed, the data is unchanged: {error}")),
        None => Err("Restore failed, the data is unchanged: the staged file was removed".to_owned()),
    };
    http.attach(server.inspector());
    Ok((server, result))
}

fn open_audit_log(config: &config::AuditConfig) -> Result<AuditLog, Failure> {
    AuditLog::open(&config.options(logging::is_json())).map_err(|error| {
        let problem = format!("cannot open the audit log {}: {error}", config.destination);
        let advice =
            "set log.dir or auditlog.file to a place that the server may write, or set zoo.audit.output=stdout";
        Failure::new(EXIT_FAILED, problem, None, Some(advice))
    })
}

/// Warns if other machines can reach the quorum or election port without authentication.
fn warn_of_exposed_ports(config: &Config) {
    let ports = unprotected::open_peer_ports(config);
    if !ports.is_empty() {
        tracing::warn!(
            target: "server",
            ports = zoo_core::text::list(ports),
            "the quorum and election ports have no authentication. Anyone who reaches them can read and change all \
             data, so require TLS or SASL between servers, or use a firewall"
        );
    }
}

/// Rejects unknown configuration keys, because most of them are misspellings. Does nothing if `are_unknown_allowed` is
/// set.
fn check_keys(config: &Config, are_unknown_allowed: bool) -> Result<(), Failure> {
    let unknown = config.notices.unknown_keys();
    if unknown.is_empty() || are_unknown_allowed {
        return Ok(());
    }
    let advice = "correct or remove them, or accept them with --allow-unknown-keys";
    Err(Failure::new(EXIT_FAILED, format!("unknown keys: {}", unknown.join(", ")), None, Some(advice)))
}

/// Reads the data as a start would, and says what that would do.
fn check_data(config: &Config) -> Result<&'static str, Failure> {
    let rehearsal = server_options(config).data_dir().rehearse().map_err(|error| {
        let mut failure = advice::data_failed(&error, config);
        failure.code = EXIT_FAILED;
        failure
    })?;
    Ok(match rehearsal {
        Rehearsal::Loads => "finds nothing wrong with the data",
        Rehearsal::AcceptsLoss => "LOSES WRITES, because the file initialize in dataDir accepts that",
        Rehearsal::Imports => "imports version-2",
        Rehearsal::Completes => "completes an unfinished operation; the data was not read",
        Rehearsal::InUse => "is not refused; a server is running, so its log and snapshots were not read",
    })
}

/// Reads the store, and describes it. `--check` changes nothing, so it cannot tell whether writes would work.
fn check_store(store: &Location, config: &Config) -> Result<String, Failure> {
    let objects = store.open();
    let memory = archived::recall(&config::folder(&config.folders.data_dir), &store.to_string());
    let exists = memory.check(&*objects).and_then(|()| archive::exists(&*objects));
    let exists = exists.map_err(|error| {
        let advice = format!(
            "{}. Run this check with the server's user and variables, or leave the store out with -D zoo.backup.store=",
            error.advice()
        );
        Failure::new(EXIT_FAILED, format!("zoo.backup.store: {error}"), Some(store), Some(&advice))
    })?;
    if matches!(store, Location::Folder(path) if !path.exists()) {
        return Ok(format!("{store} does not exist yet; creating it was not tried"));
    }
    let content = if exists { "holds an archive" } else { "holds no archive yet" };
    Ok(format!("{store} can be read, and {content}; writing was not tried"))
}

/// The first request to stop starts a clean shutdown. A second one ends the process immediately, unless it is SIGHUP, which a
/// closing terminal can send twice.
///
/// During an import or recovery, the first signal ends the process at once. Both operations are crash-safe. The
/// signal's default action would not be enough: in a container the server may be PID 1, which ignores signals that have
/// no handler.
fn handle_signals(
    supervisor: Arc<OnceLock<Arc<Supervisor>>>,
    notifier: Notifier,
) -> std::io::Result<signal::Subscription> {
    let exit = |code: u8| {
        // Only the log lines need flushing: acknowledged writes are already on disk.
        logging::flush();
        std::process::exit(code.into())
    };
    let mut is_stopping = false;
    let watched = supervisor.clone();
    let dump = move || state_dump::log(&watched.get().map_or_else(|| Health::new(State::Starting), |it| it.health()));
    let stop = move |signal: Signal| {
        if !std::mem::replace(&mut is_stopping, true) {
            tracing::info!(target: "server", signal = signal.name(), "shutting down");
            notifier.stopping();
            supervisor.get().map_or_else(|| exit(0), |supervisor| supervisor.shut_down());
        } else if signal != Signal::HangUp {
            exit(EXIT_FAILED);
        }
    };
    signal::subscribe_like_java(stop, dump)
}

/// Logs Apache's line for each client port. Many users of Testcontainers wait for this text, and some expect the line to
/// end with the port, so the address is not a field. A member logs it without a quorum, because such tests may start
/// the next member only afterwards.
fn log_client_ports(server: &Server) {
    let secure = server.secure_address().filter(|secure| *secure != server.address());
    for address in std::iter::once(server.address()).chain(secure) {
        if address.ip().is_unspecified() {
            tracing::info!(target: "server", "binding to port 0.0.0.0/0.0.0.0:{}", address.port());
        } else {
            tracing::info!(target: "server", "binding to port /{address}");
        }
    }
}

/// Prints the banner and waits until the server stops. Also creates the supervisor and stores it in `signaled`, so that
/// the signal thread can use it to shut the server down.
fn serve(
    started: Started,
    args: &RunArgs,
    signaled: &OnceLock<Arc<Supervisor>>,
    notifier: &Notifier,
) -> Result<ExitCode, Failure> {
    let Started { mut server, audit, http, banner, mut config, data_dir } = started;
    // HTTP keeps the keys of the first configuration, so they must stay fresh after a restore has replaced it.
    let _first_ports = config.monitors.clone();
    let supervisor = Arc::new(Supervisor::new(data_dir));
    supervisor.supervise(&server);
    signaled.get_or_init(|| supervisor.clone());
    if let Some(http) = &http {
        // Call `attach` last, because it makes the server report that it is ready. Signal handling and the `restore`
        // command must already work at that point.
        http.restore_through(supervisor.clone());
        http.attach(server.inspector());
    }
    log_client_ports(&server);
    print_text(&banner);
    notifier.attach(server.inspector());
    loop {
        if let Err(error) = server.wait() {
            print_error(format_args!("zoo-server: {error}"));
            return Ok(ExitCode::from(EXIT_FAILED));
        }
        let Some((reply, http)) = supervisor.take_restore().zip(http.as_ref()) else { return Ok(ExitCode::SUCCESS) };
        notifier.detach();
        let result;
        (server, result) = restart(&mut config, args, http, audit.as_ref())?;
        supervisor.supervise(&server);
        notifier.attach(server.inspector());
        // The send fails only if the HTTP thread has stopped.
        let _ = reply.send(result);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{ConfigError, Machine, Source};

    fn config(settings: &[(&str, &str)]) -> Result<Config, ConfigError> {
        let settings: Vec<_> = settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        config::load(&Source::Default, &settings, &Machine::with_cores([0, 1, 2]))
    }

    #[test]
    fn errors_include_cause_location_and_advice() {
        let failure = Failure::from(config(&[("tickTime", "x")]).unwrap_err());
        assert_eq!(
            failure.text(),
            "zoo-server: command line: tickTime: \"x\" is not a whole number\n  where:      command line\n  \
             what to do: use milliseconds, e.g. 2000"
        );
        assert_eq!(failure.code, EXIT_CONFIG);
    }

    #[test]
    fn unknown_keys_fail_the_check_unless_allowed() {
        let config = config(&[("noSuchKey", "1"), ("tickTme", "1")]).unwrap();
        let failure = check_keys(&config, false).unwrap_err();
        assert!(failure.text().starts_with("zoo-server: unknown keys: noSuchKey, tickTme\n"), "{}", failure.text());
        assert_eq!(failure.code, EXIT_FAILED);
        assert!(check_keys(&config, true).is_ok());
    }
}
