//! A handle to one embedded server.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use zoo_core::ids::SessionId;
use zoo_core::shard::FRAME_BYTES_MAX;
use zoo_core::wire::stat::Stat;

use super::error::{Error, ErrorKind};
use super::group::{Group, Node};
use crate::client::{self, Client, MultiOutcome, Op};
use crate::os::clock;
use crate::server::node::Server;

/// The highest version with which a znode can be created. The protocol always creates a znode with version 0, so
/// reaching version N takes N additional `setData` operations in the same `multi`.
const CREATE_VERSION_MAX: i32 = 1000;

/// An upper bound on the bytes that one operation needs in a request, besides its path and data.
const OPERATION_OVERHEAD_BYTES: usize = 64;

/// A ZooKeeper server in this process: a standalone server, or a member of an [`Ensemble`](crate::Ensemble).
///
/// ```
/// # use zoo_runtime as zoo_server;
/// use zoo_server::ZookeeperServer;
///
/// # let directory = tempfile::tempdir()?;
/// # let path = directory.path();
/// let server = ZookeeperServer::new(path)?;
/// server.start()?;
/// server.create("/test", b"one", 1)?;
/// server.set("/test", b"two", 2)?;
/// assert!(server.set("/test", b"stale", 2).is_err(), "version 2 is taken");
///
/// // Acknowledged writes survive a power failure.
/// server.crash();
/// server.start()?;
/// let (data, stat) = server.get("/test")?;
/// assert_eq!((data, stat.version), (b"two".to_vec(), 2));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// To run this example, add the `[dependencies]` line from the [crate page](crate) to your `Cargo.toml`.
///
/// The server listens on 127.0.0.1, and any ZooKeeper client can use [`connect_string`](Self::connect_string). The port
/// stays the same over [`crash`](Self::crash), [`stop`](Self::stop) and [`start`](Self::start), so clients can reconnect.
///
/// A clone is another handle to the same server. A standalone server shuts down cleanly when its last handle is
/// dropped. In an ensemble, any handle to the ensemble or to a member keeps all members running.
///
/// The crate page explains [versions](crate#versions), [calls from async code](crate#calls-from-async-code) and the
/// [resources](crate#resources) that a server needs.
#[derive(Clone)]
pub struct ZookeeperServer {
    pub(super) group: Arc<Group>,
    pub(super) index: usize,
}

/// # Starting and stopping
impl ZookeeperServer {
    /// Recovers the data and opens the port. Does nothing if the server is already running. An ensemble member joins
    /// its ensemble in the background after this call. Operations on znodes wait until it has joined.
    ///
    /// # Errors
    /// [`ErrorKind::Start`] if the data directory is unusable, in use or corrupted. The same error occurs if the server
    /// cannot open its port or start its threads. A failed start leaves no thread, descriptor or lock behind.
    pub fn start(&self) -> Result<(), Error> {
        self.group.start(self.index)
    }

    /// Finishes the accepted requests and shuts down cleanly. Does nothing if the server is not running.
    pub fn stop(&self) {
        self.group.end(self.index, Server::stop);
    }

    /// Stops abruptly, as in a power failure: pending requests are abandoned, and nothing more is made durable. Does
    /// nothing if the server is not running.
    pub fn crash(&self) {
        self.group.end(self.index, Server::crash);
    }

    /// Starts this server unless it is running, and then forces a leader election as
    /// [`Ensemble::election`](crate::Ensemble::election) does. Afterwards this server has every acknowledged write. A
    /// standalone server is its own leader, so it only restarts.
    ///
    /// # Errors
    /// [`ErrorKind::NoLeader`] if too few members are running, or an error of [`start`](Self::start).
    pub fn election(&self) -> Result<(), Error> {
        self.start()?;
        self.group.election().map(drop)
    }

    /// Whether the server was started, and has not stopped, crashed or failed since.
    pub fn is_running(&self) -> bool {
        self.node().is_running()
    }
}

/// # Operations on znodes
///
/// A write is durable when its call returns. In an ensemble, it is then durable on a majority of the members. Each
/// operation waits for a leader if there is none, and can fail with [`ErrorKind::NoLeader`], [`ErrorKind::NotRunning`]
/// or [`ErrorKind::Connection`]. For watches, ephemeral znodes, ACLs and transactions, use a [`client`](Self::client).
impl ZookeeperServer {
    /// Creates a persistent znode with an open ACL. Its version is `new_version`, which may be 0 to 1000.
    ///
    /// The ZooKeeper protocol always creates a znode with version 0. To reach a higher version, this method adds one
    /// `setData` operation per version to the same transaction. No reader sees the lower versions, but a persistent
    /// watch fires for each of them.
    ///
    /// # Errors
    /// [`ErrorKind::NodeExists`], [`ErrorKind::NoParent`] or [`ErrorKind::InvalidArgument`].
    pub fn create(&self, path: &str, data: impl AsRef<[u8]>, new_version: i32) -> Result<Stat, Error> {
        let (data, failed) = (data.as_ref(), |kind: ErrorKind| Error::new("create", path, kind.of_create()));
        if !(0..=CREATE_VERSION_MAX).contains(&new_version) {
            let problem = format!("the version of a new znode must be 0 to {CREATE_VERSION_MAX}, not {new_version}");
            return Err(failed(ErrorKind::InvalidArgument(problem)));
        }
        check_size(path, data, 1 + new_version as usize).map_err(failed)?;
        self.call(|client| create_at_version(client, path, data, new_version)).map_err(failed)
    }

    /// Returns a znode's data and stat. The result reflects every write that any member acknowledged before this call.
    ///
    /// # Errors
    /// [`ErrorKind::NoNode`] if the znode does not exist.
    pub fn get(&self, path: &str) -> Result<(Vec<u8>, Stat), Error> {
        self.read(path, |client| client.get(path)).map_err(|kind| Error::new("get", path, kind))
    }

    /// Returns the names of a znode's children, sorted. The result is as recent as that of [`get`](Self::get).
    ///
    /// # Errors
    /// Returns [`ErrorKind::NoNode`] if the znode does not exist.
    pub fn children(&self, path: &str) -> Result<Vec<String>, Error> {
        let found = self.read(path, |client| client.children(path));
        let mut names = found.map_err(|kind| Error::new("list", path, kind))?;
        names.sort_unstable();
        Ok(names)
    }

    /// Replaces a znode's data. `new_version` must be the znode's current version plus one.
    ///
    /// # Errors
    /// [`ErrorKind::BadVersion`], [`ErrorKind::NoNode`] or [`ErrorKind::InvalidArgument`].
    pub fn set(&self, path: &str, data: impl AsRef<[u8]>, new_version: i32) -> Result<Stat, Error> {
        let (data, failed) = (data.as_ref(), |kind| Error::new("set", path, kind));
        if new_version == 0 {
            // Reject 0, because it would turn off the version check. The request carries `new_version - 1` as the
            // expected version, and -1 means "any version".
            return Err(failed(ErrorKind::BadVersion));
        }
        check_size(path, data, 1).map_err(failed)?;
        self.call(|client| client.set(path, data, Some(new_version.wrapping_sub(1)))).map_err(failed)
    }

    /// Deletes a znode, whatever its version.
    ///
    /// # Errors
    /// [`ErrorKind::NoNode`] or [`ErrorKind::NotEmpty`].
    pub fn delete(&self, path: &str) -> Result<(), Error> {
        self.call(|client| client.delete(path, None)).map_err(|kind| Error::new("delete", path, kind))
    }

    fn call<T>(&self, request: impl FnOnce(&Client) -> Result<T, client::Error>) -> Result<T, ErrorKind> {
        self.node().call(self.group.settings.timeout, request)
    }

    /// Runs the read `request`. If this server is an ensemble member, it first syncs with its leader. If the connection
    /// is lost, the read is retried, which is safe because it changes nothing.
    fn read<T>(&self, path: &str, request: impl Fn(&Client) -> Result<T, client::Error>) -> Result<T, ErrorKind> {
        let begun = clock::now();
        loop {
            let result = self.call(|client| {
                if self.node().member.is_some() {
                    client.sync(path)?;
                }
                request(client)
            });
            if !matches!(result, Err(ErrorKind::Connection(_)))
                || clock::now().since(begun) >= self.group.settings.timeout
            {
                return result;
            }
        }
    }
}

/// # Clients and monitoring
impl ZookeeperServer {
    /// The address on which the server listens whenever it is running.
    pub fn address(&self) -> SocketAddr {
        self.node().address
    }

    /// The address in the form that ZooKeeper clients take, such as `127.0.0.1:41234`.
    pub fn connect_string(&self) -> String {
        self.address().to_string()
    }

    /// Returns a client with a new session on this server. The client does not keep the server running.
    ///
    /// # Errors
    /// [`ErrorKind::NotRunning`] or [`ErrorKind::NoLeader`].
    pub fn client(&self) -> Result<Client, Error> {
        self.node().connect(self.group.settings.timeout).map_err(|kind| self.error("connect to the server in", kind))
    }

    /// Ends a session as if it had expired, so that you can test how its application copes. The session may be on any
    /// member. Its client is disconnected first, and then its ephemeral znodes are deleted.
    ///
    /// ```
    /// # use zoo_runtime as zoo_server;
    /// use zoo_server::ZookeeperServer;
    /// use zoo_server::client::{AclList, CreateMode};
    ///
    /// let server = ZookeeperServer::builder().temporary().start()?;
    /// let client = server.client()?;
    /// client.create_with("/lock", "", CreateMode::Ephemeral, &AclList::OPEN)?;
    /// server.end_session(client.session_id())?;
    /// assert!(server.get("/lock").is_err());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::NoSession`], [`ErrorKind::NotRunning`] or [`ErrorKind::NoLeader`]. [`ErrorKind::Io`] if the end was not
    /// confirmed in time.
    pub fn end_session(&self, session: SessionId) -> Result<(), Error> {
        // The empty read makes a follower catch up, so that it knows every session.
        let synced = if self.node().member.is_some() { self.read("/", |_| Ok(())) } else { Ok(()) };
        let ended = synced.and_then(|()| self.node().end_session(session, self.group.settings.timeout));
        ended.map_err(|kind| Error::new("end the session", session, kind))
    }

    /// The server's metrics (`mntr`) by name: counts, sizes and latencies. The map is empty while there is no leader.
    ///
    /// For example, `zk_op_setData_latency_p99` and `zk_stage_sync_avg` are latencies in microseconds. See the
    /// list in `src/guide/reference/metrics.md`.
    ///
    /// # Errors
    /// [`ErrorKind::NotRunning`] or [`ErrorKind::Io`].
    pub fn monitor(&self) -> Result<BTreeMap<String, String>, Error> {
        let output = self.node().four_letter("mntr").map_err(|kind| self.error("monitor the server in", kind))?;
        let lines = output.lines().filter_map(|line| line.split_once('\t'));
        Ok(lines.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// The directory with the server's log and snapshots.
    pub fn data_dir(&self) -> &Path {
        &self.node().directory
    }

    pub(super) fn node(&self) -> &Node {
        &self.group.nodes[self.index]
    }

    fn error(&self, operation: &'static str, kind: ErrorKind) -> Error {
        Error::new(operation, self.data_dir().display(), kind)
    }
}

impl fmt::Debug for ZookeeperServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node().fmt(f)
    }
}

/// Rejects a request that is too long for the server. If it were sent, the server would close the connection without
/// giving a reason.
fn check_size(path: &str, data: &[u8], operations: usize) -> Result<(), ErrorKind> {
    let len = data.len() + operations * (path.len() + OPERATION_OVERHEAD_BYTES);
    if len > FRAME_BYTES_MAX {
        let problem = format!("request too large: {len} bytes, at most {FRAME_BYTES_MAX} are allowed");
        return Err(ErrorKind::InvalidArgument(problem));
    }
    Ok(())
}

/// Creates a znode whose data version starts at `version`. Each `setData` raises the version by one, so a single
/// `multi` creates the znode and repeats `setData` until it reaches that version. Only the last operation writes
/// `data`; the earlier ones write empty data.
fn create_at_version(client: &Client, path: &str, data: &[u8], version: i32) -> Result<Stat, client::Error> {
    if version == 0 {
        return client.create(path, data);
    }
    let mut operations = vec![Op::create(path, b"")];
    operations.extend((1..version).map(|_| Op::set(path, b"", None)));
    operations.push(Op::set(path, data, None));
    match client.multi(&operations)?.pop() {
        Some(MultiOutcome::Set(stat)) => Ok(stat),
        other => panic!("the embedded server answered a setData with {other:?}"),
    }
}
