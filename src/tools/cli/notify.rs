//! Reports the server's state to a service manager, with systemd's notification protocol (`sd_notify(3)`).
//!
//! | message | when |
//! |---|---|
//! | `EXTEND_TIMEOUT_USEC` | until the server has started, because an import or the recovery can take arbitrarily long |
//! | `READY` | when the ports are open. Waiting for a quorum would block the start of an ensemble's first member |
//! | `STATUS` | when the health changes |
//! | `WATCHDOG` | as long as `/health/live` would succeed |
//! | `STOPPING` | after a signal, but not when the admin command `restore` restarts the server within the process |

use std::ffi::OsStr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;
use std::{env, io, process, thread};

use zoo_runtime::admin::health::{Health, State};
use zoo_runtime::os::process::variables;
use zoo_runtime::server::inspector::Inspector;

/// The longest time between two looks at the server's health.
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// How long a message may wait for a service manager that does not read its socket.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Each message during startup asks for this much more time. A frozen process therefore still times out.
const START_EXTENSION: Duration = Duration::from_secs(60);

/// Reports to the service manager. Without one, the methods do nothing.
#[derive(Clone, Default)]
pub(super) struct Notifier(Option<(Arc<Manager>, Sender<Option<Inspector>>)>);

impl Notifier {
    /// Starts to report if the variable `NOTIFY_SOCKET` is set.
    pub(super) fn start() -> Self {
        let Some(socket) = env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else {
            return Self::default();
        };
        Self::spawn(&socket).unwrap_or_else(|error| {
            warn_of(&error);
            Self::default()
        })
    }

    fn spawn(socket: &OsStr) -> io::Result<Self> {
        let manager = Arc::new(Manager::new(socket)?);
        let (servers, inbox) = mpsc::channel();
        let reporter = Reporter { manager: manager.clone(), watchdog: watchdog(), is_ready: false, status: None };
        thread::Builder::new().name("zoo-notify".to_owned()).spawn(move || reporter.run(&inbox))?;
        Ok(Self(Some((manager, servers))))
    }

    /// Reports that a server has started, and follows its health from now on.
    pub(super) fn attach(&self, inspector: Inspector) {
        self.follow(Some(inspector));
    }

    /// Releases a server that has stopped. Until the next `attach`, the state is "starting".
    pub(super) fn detach(&self) {
        self.follow(None);
    }

    fn follow(&self, server: Option<Inspector>) {
        if let Some((_, servers)) = &self.0 {
            servers.send(server).expect("the reporter runs as long as a notifier exists");
        }
    }

    /// Reports that the process will exit. The caller's thread sends the message, so the caller may exit at once.
    pub(super) fn stopping(&self) {
        if let Some((manager, _)) = &self.0 {
            // A failure is harmless, because the service manager also notices the exit.
            let _ = manager.send(&format!("STOPPING=1\nSTATUS={}\n", State::Stopping.reason()));
        }
    }
}

/// The service manager's socket.
struct Manager {
    /// Not connected, because the service manager may restart and bind its address again.
    socket: UnixDatagram,
    address: SocketAddr,
}

impl Manager {
    fn new(name: &OsStr) -> io::Result<Self> {
        let address = match name.as_bytes() {
            [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
            _ => SocketAddr::from_pathname(name)?,
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;
        Ok(Self { socket, address })
    }

    fn send(&self, message: &str) -> io::Result<()> {
        self.socket.send_to_addr(message.as_bytes(), &self.address).map(drop)
    }
}

/// The watchdog's timeout, if the service manager watches this process.
fn watchdog() -> Option<Duration> {
    let is_ours = variables::lossy("WATCHDOG_PID").is_none_or(|pid| pid.parse() == Ok(process::id()));
    let micros = variables::lossy("WATCHDOG_USEC")?.parse().ok()?;
    (is_ours && micros > 0).then(|| Duration::from_micros(micros))
}

/// The reporting thread. `is_ready` and `status` hold what the service manager has received, so that the thread repeats
/// a message that it could not send.
struct Reporter {
    manager: Arc<Manager>,
    watchdog: Option<Duration>,
    is_ready: bool,
    status: Option<String>,
}

impl Reporter {
    fn run(mut self, servers: &Receiver<Option<Inspector>>) {
        let interval = self.watchdog.map_or(INTERVAL_MAX, |timeout| (timeout / 4).min(INTERVAL_MAX));
        let (mut server, mut has_failed) = (None, false);
        loop {
            let result = self.report(server.as_ref());
            if !has_failed && let Err(error) = &result {
                warn_of(error);
            }
            has_failed = result.is_err();
            match servers.recv_timeout(interval) {
                Ok(next) => server = next,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn report(&mut self, server: Option<&Inspector>) -> io::Result<()> {
        let health = server.map_or(Health::new(State::Starting), Inspector::health);
        let status = status(&health);
        let mut message = String::new();
        if self.status.as_ref() != Some(&status) {
            message += &format!("STATUS={status}\n");
            if self.watchdog.is_some() && !health.state.is_live() {
                tracing::error!(target: "server", "a server thread makes no progress, letting the watchdog expire");
            }
        }
        match (self.is_ready, server) {
            (false, None) => message += &format!("EXTEND_TIMEOUT_USEC={}\n", START_EXTENSION.as_micros()),
            (false, Some(_)) => message += "READY=1\n",
            (true, _) => {}
        }
        if self.watchdog.is_some() && health.state.is_live() {
            message += "WATCHDOG=1\n";
        }
        if !message.is_empty() {
            self.manager.send(&message)?;
        }
        self.is_ready |= server.is_some();
        self.status = Some(status);
        Ok(())
    }
}

/// The line that `systemctl status` shows, as in `leader: ready; the disk is full`.
pub(super) fn status(health: &Health) -> String {
    let role = health.role.map(|role| format!("{}: ", role.name())).unwrap_or_default();
    health.warnings.iter().fold(role + health.reason(), |line, warning| line + "; " + health.reason_for(*warning))
}

fn warn_of(error: &io::Error) {
    tracing::warn!(
        target: "server",
        %error,
        "cannot notify the service manager, which may then stop the server; check NOTIFY_SOCKET"
    );
}
