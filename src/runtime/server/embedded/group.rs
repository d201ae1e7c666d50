//! A group of embedded servers: one standalone server, or all members of an ensemble.
//! [`ZookeeperServer`](crate::ZookeeperServer) and [`Ensemble`](crate::Ensemble) are handles to a group, and several
//! handles can share one group.
//!
//! Each server has its own lock. A thread holds at most one of these locks at a time, and holds none while it waits for
//! a response.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fmt, io, thread};

use zoo_core::ids::{ServerId, SessionId};
use zoo_core::pipeline::read::KeeperOffer;
use zoo_core::quorum::Membership;
use zoo_core::replica::NotEnded;

use super::RECORD_LEN_MAX;
use super::error::{Error, ErrorKind, StartError};
use crate::admin::Whitelist;
use crate::client::{self, Client, HostPort};
use crate::os::clock;
use crate::os::fs::temp_dir::TempDir;
use crate::os::net::listener::PortReservation;
use crate::server::node::{Hosting, Server};
use crate::server::options::{EnsembleOptions, Options};

/// Polling interval while waiting for a leader or a session.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How soon a client tries again after it has lost its server.
pub(super) const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// How long a four-letter command may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// The settings of a [`Builder`](crate::Builder) that apply to every server.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) tick_ms: u16,
    pub(super) segment_len: u64,
    pub(super) container_check_ms: u64,
    /// How long a call waits for a leader.
    pub(super) timeout: Duration,
}

/// A set of embedded servers, which several handles can share. Dropping the group stops the servers and releases their
/// ports. It also removes their directory if that directory is temporary.
pub(super) struct Group {
    pub(super) directory: PathBuf,
    pub(super) settings: Settings,
    pub(super) nodes: Vec<Node>,
    pub(super) _ports: Vec<PortReservation>,
    pub(super) _temporary: Option<TempDir>,
}

/// One server, running or not.
pub(super) struct Node {
    pub(super) directory: PathBuf,
    pub(super) address: SocketAddr,
    /// The server's id and the ensemble's configuration; `None` for a standalone server.
    pub(super) member: Option<(ServerId, Arc<Membership>)>,
    running: Mutex<Option<Running>>,
}

pub(super) struct Running {
    pub(super) server: Server,
    pub(super) session: Option<Arc<Session>>,
}

/// The session that the handles use for their requests. Dropping it sends no `closeSession`, for two reasons. First, a
/// simulated crash must not write the end of a session to the log. Second, a member without a leader would not respond.
pub(super) struct Session {
    /// The session's client. It is `None` only while the session is being dropped.
    client: Option<Client>,
}

impl Session {
    fn client(&self) -> &Client {
        self.client.as_ref().expect("a session has its client until it is dropped")
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(client) = self.client.take() {
            client.abandon();
        }
    }
}

impl Group {
    /// Starts a server unless it is running.
    pub(super) fn start(&self, index: usize) -> Result<(), Error> {
        let node = &self.nodes[index];
        // If the server has failed, this call marks it as not running, so the code below starts it again. The returned
        // error is already logged, so ignore it.
        drop(node.check_not_failed());
        let mut running = node.running();
        if running.is_none() {
            let server = Server::start_hosted(node.options(self.settings), Hosting::Embedded).map_err(StartError::new);
            let server = server.map_err(|error| Error::new("start the server in", node.directory.display(), error))?;
            *running = Some(Running { server, session: None });
        }
        Ok(())
    }

    /// Ends the server at `index`, if it is running. The caller passes either [`Server::stop`] or [`Server::crash`] as
    /// `end`.
    pub(super) fn end(&self, index: usize, end: fn(Server)) {
        let mut running = self.nodes[index].running();
        let Some(Running { server, session }) = running.take() else { return };
        drop(session);
        end(server);
        drop(running);
        // If the stopped server was the leader, the other members will soon close their client connections. A write on
        // such a connection would have an unknown outcome, so drop the other members' cached sessions too. The next
        // write then needs a new session, which opens only once there is a leader.
        for node in &self.nodes {
            if let Some(running) = node.running().as_mut() {
                running.session = None;
            }
        }
    }

    pub(super) fn stop_all(&self) {
        (0..self.nodes.len()).for_each(|index| self.end(index, Server::stop));
    }

    /// Waits for a leader and returns its index. A standalone server is its own leader.
    pub(super) fn leader(&self, timeout: Duration) -> Result<usize, Error> {
        let is_leading = |node: &Node| matches!(node.mode().as_deref(), Some("leader" | "standalone"));
        // Also check the quorum: a leader that has lost its quorum still reports itself as leader for a moment.
        self.wait_for(timeout, || self.nodes.iter().position(is_leading).filter(|_| self.has_quorum()))
    }

    fn has_quorum(&self) -> bool {
        self.nodes.iter().filter(|node| node.is_running()).count() > self.nodes.len() / 2
    }

    /// Waits until every running server accepts clients.
    pub(super) fn wait_until_serving(&self) -> Result<(), Error> {
        let is_settled = |node: &Node| !node.is_running() || node.mode().is_some();
        self.wait_for(self.settings.timeout, || self.nodes.iter().all(is_settled).then_some(()))
    }

    /// Forces an election by restarting the leader. Returns the index of the new leader.
    pub(super) fn election(&self) -> Result<usize, Error> {
        let timeout = self.settings.timeout;
        let old_leader = self.leader(timeout)?;
        self.end(old_leader, Server::stop);
        // If the other servers form a quorum, let them elect a leader before the old leader restarts. Otherwise it
        // would probably win again.
        let elected = if self.has_quorum() { self.leader(timeout).map(drop) } else { Ok(()) };
        self.start(old_leader)?;
        elected?;
        self.wait_until_serving()?;
        self.leader(timeout)
    }

    fn wait_for<T>(&self, timeout: Duration, poll: impl Fn() -> Option<T>) -> Result<T, Error> {
        let begun = clock::now();
        loop {
            if let Some(found) = poll() {
                return Ok(found);
            }
            if clock::now().since(begun) >= timeout {
                return Err(Error::new("find the leader in", self.directory.display(), ErrorKind::NoLeader(timeout)));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.stop_all();
    }
}

impl Node {
    pub(super) fn new(directory: PathBuf, address: SocketAddr, member: Option<(ServerId, Arc<Membership>)>) -> Self {
        Self { directory, address, member, running: Mutex::new(None) }
    }

    pub(super) fn options(&self, settings: Settings) -> Options {
        let tick_ms = settings.tick_ms;
        let mut options = Options::in_folder(&self.directory);
        options.listen = Some(self.address);
        options.shard.whitelist = Whitelist::parse(Some("srvr,mntr,ruok"), false);
        options.shard.core.tick_ms = tick_ms.into();
        // Apache's defaults for `minSessionTimeout` and `maxSessionTimeout`.
        options.pipeline.session_timeout_min_ms = 2 * i32::from(tick_ms);
        options.pipeline.session_timeout_max_ms = 20 * i32::from(tick_ms);
        options.storage.record_len_max = RECORD_LEN_MAX;
        options.storage.segment_len = settings.segment_len;
        options.replica.container_check_interval_ms = settings.container_check_ms;
        // The owner of a TTL znode looks like a session of server 255.
        options.pipeline.extended_types = self.member.as_ref().is_none_or(|(_, all)| all.members.len() < 255);
        options.tree.owners = options.pipeline.owners();
        options.shard.core.keeper = KeeperOffer::new(&options.pipeline, options.shard.core.frame_bytes_max as u32);
        if let Some((id, membership)) = &self.member {
            let mut ensemble = EnsembleOptions::new(*id, membership.clone());
            ensemble.replica.zab.tick_ms = tick_ms.into();
            ensemble.peers.dial_budget = ensemble.replica.zab.init_timeout();
            options.server_id = *id;
            options.ensemble = Some(ensemble);
        }
        options
    }

    pub(super) fn running(&self) -> MutexGuard<'_, Option<Running>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_running(&self) -> bool {
        self.running().as_ref().is_some_and(|running| !running.server.has_ended())
    }

    /// If the server has stopped unexpectedly, joins its threads and returns the cause. Afterwards the server counts as
    /// not running.
    fn check_not_failed(&self) -> Result<(), ErrorKind> {
        match self.running().take_if(|running| running.server.has_ended()) {
            Some(running) => Ok(running.server.wait()?),
            None => Ok(()),
        }
    }

    /// Runs `request` on the session that all handles share. If the request fails, this function checks whether the
    /// server itself has failed. If so, it returns the server's error instead of the request's error.
    pub(super) fn call<T>(
        &self,
        timeout: Duration,
        request: impl FnOnce(&Client) -> Result<T, client::Error>,
    ) -> Result<T, ErrorKind> {
        let session = self.running().as_ref().and_then(|running| running.session.clone());
        let session = match session.filter(|session| session.client().state().is_connected()) {
            Some(session) => session,
            None => {
                let session = Arc::new(Session { client: Some(self.connect(timeout)?) });
                self.running().as_mut().ok_or(ErrorKind::NotRunning)?.session = Some(session.clone());
                session
            }
        };
        request(session.client()).or_else(|error| self.check_not_failed().and_then(|()| Err(error.into())))
    }

    /// Opens a new session. A server without a leader closes client connections, so this retries for up to `timeout`.
    pub(super) fn connect(&self, timeout: Duration) -> Result<Client, ErrorKind> {
        let one_attempt =
            Client::builder(&self.address.to_string()).connect_timeout(Duration::ZERO).retry_pause(RECONNECT_PAUSE);
        let begun = clock::now();
        loop {
            self.check_not_failed()?;
            self.running().as_ref().ok_or(ErrorKind::NotRunning)?;
            match one_attempt.clone().connect() {
                Ok(client) => return Ok(client),
                Err(_) if clock::now().since(begun) < timeout => thread::sleep(POLL_INTERVAL),
                Err(_) if self.member.is_some() => return Err(ErrorKind::NoLeader(timeout)),
                Err(error) => return Err(error.into()),
            }
        }
    }

    pub(super) fn end_session(&self, session: SessionId, timeout: Duration) -> Result<(), ErrorKind> {
        let inspector = self.running().as_ref().ok_or(ErrorKind::NotRunning)?.server.inspector();
        match futures_lite::future::block_on(inspector.end_session(session, timeout)) {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(NotEnded::Unknown)) => Err(ErrorKind::NoSession),
            Ok(Err(NotEnded::NoLeader)) => Err(ErrorKind::NoLeader(timeout)),
            Ok(Err(unconfirmed)) => Err(io::Error::new(io::ErrorKind::TimedOut, unconfirmed).into()),
            Err(_) => self.check_not_failed().and(Err(ErrorKind::NotRunning)),
        }
    }

    /// Runs a four-letter command and returns its output.
    pub(super) fn four_letter(&self, command: &str) -> Result<String, ErrorKind> {
        self.running().as_ref().ok_or(ErrorKind::NotRunning)?;
        Ok(client::four_letter_command(&host_port(self.address), command, None, COMMAND_TIMEOUT)?)
    }

    /// The role that `srvr` reports, or `None` if the server does not accept clients.
    fn mode(&self) -> Option<String> {
        self.four_letter("srvr").ok()?.lines().find_map(|line| line.strip_prefix("Mode: ")).map(str::to_owned)
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ZookeeperServer")
            .field("address", &self.address)
            .field("directory", &self.directory)
            .field("is_running", &self.is_running())
            .finish()
    }
}

pub(super) fn host_port(address: SocketAddr) -> HostPort {
    HostPort { host: address.ip().to_string(), port: address.port() }
}
