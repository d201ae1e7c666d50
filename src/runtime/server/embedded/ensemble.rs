//! `Ensemble`, the handle to an ensemble whose servers all run in the calling process.

use std::sync::Arc;
use std::time::Duration;

use zoo_core::ids::SessionId;

use super::error::Error;
use super::group::{Group, RECONNECT_PAUSE};
use super::server::ZookeeperServer;
use crate::client::Client;

/// A group of servers that run in this process and replicate one tree. They serve clients while more than half of them
/// are running.
///
/// ```
/// use std::time::Duration;
/// # use zoo_runtime as zoo_server;
/// use zoo_server::Ensemble;
///
/// let ensemble = Ensemble::builder(3).temporary().build()?;
/// let (server, other) = (ensemble.member(0), ensemble.member(1));
/// for member in ensemble.members() {
///     member.start()?;
/// }
///
/// server.create("/test", b"one", 1)?;
/// server.set("/test", b"two", 2)?;
/// assert_eq!(other.get("/test")?.0, b"two", "every member sees the write");
///
/// // One server crashes. The others keep a quorum.
/// server.crash();
/// other.set("/test", b"three", 3)?;
///
/// // It returns for an election. Afterwards it has every acknowledged write.
/// server.election()?;
/// assert_eq!(server.get("/test")?.0, b"three");
///
/// // Even a crash of the leader loses nothing.
/// let leader = ensemble.leader(Duration::from_secs(30))?;
/// ensemble.member(leader).crash();
/// assert_eq!(ensemble.member((leader + 1) % 3).get("/test")?.0, b"three");
/// # Ok::<(), zoo_server::Error>(())
/// ```
///
/// To run this example, add the `[dependencies]` line from the [crate page](crate) to your `Cargo.toml`.
///
/// A clone is another handle to the same servers. They shut down cleanly when the last handle is dropped.
#[derive(Clone, Debug)]
pub struct Ensemble {
    /// The servers of the ensemble. There is always at least one.
    members: Vec<ZookeeperServer>,
}

impl Ensemble {
    pub(super) fn new(group: Group) -> Self {
        let group = Arc::new(group);
        Self { members: (0..group.nodes.len()).map(|index| ZookeeperServer { group: group.clone(), index }).collect() }
    }

    /// Starts the members that are not running, and waits until all of them accept clients.
    ///
    /// # Errors
    /// The errors of [`ZookeeperServer::start`], or [`ErrorKind::NoLeader`](crate::ErrorKind::NoLeader). An error does
    /// not stop the members that have already started.
    pub fn start(&self) -> Result<(), Error> {
        self.members.iter().try_for_each(ZookeeperServer::start)?;
        self.group().wait_until_serving()
    }

    /// Shuts down all members cleanly.
    pub fn stop(&self) {
        self.group().stop_all();
    }

    /// All members, running or not.
    pub fn members(&self) -> &[ZookeeperServer] {
        &self.members
    }

    /// The member at `index`, counted from 0. Its server id is `index + 1`.
    ///
    /// # Panics
    /// If `index` is out of range.
    pub fn member(&self, index: usize) -> &ZookeeperServer {
        &self.members[index]
    }

    /// The connect string for ZooKeeper clients: the addresses of all members, separated by commas.
    pub fn connect_string(&self) -> String {
        self.members.iter().map(ZookeeperServer::connect_string).collect::<Vec<_>>().join(",")
    }

    /// Returns a client with a new session. If the member that the client is connected to stops, the client moves its
    /// session to another member.
    ///
    /// # Errors
    /// [`ErrorKind::Connection`](crate::ErrorKind::Connection) if no member accepts clients in time.
    pub fn client(&self) -> Result<Client, Error> {
        let Group { settings, directory, .. } = self.group();
        let builder = Client::builder(&self.connect_string()).connect_timeout(settings.timeout);
        let connected = builder.retry_pause(RECONNECT_PAUSE).connect();
        connected.map_err(|error| Error::new("connect to the ensemble in", directory.display(), error))
    }

    /// Ends a session of any member, as [`ZookeeperServer::end_session`] does.
    ///
    /// # Errors
    /// The errors of that method.
    pub fn end_session(&self, session: SessionId) -> Result<(), Error> {
        self.member(self.leader(self.group().settings.timeout)?).end_session(session)
    }

    /// Waits up to `timeout` for a leader, and returns its index.
    ///
    /// # Errors
    /// [`ErrorKind::NoLeader`](crate::ErrorKind::NoLeader) if there is still no leader after `timeout`.
    pub fn leader(&self, timeout: Duration) -> Result<usize, Error> {
        self.group().leader(timeout)
    }

    /// Forces a leader election, and returns the new leader's index when all running members accept clients again.
    ///
    /// The old leader shuts down cleanly, and restarts as a follower after the election. If the other running members
    /// do not form a majority, the old leader restarts at once and may be elected again.
    ///
    /// # Errors
    /// [`ErrorKind::NoLeader`](crate::ErrorKind::NoLeader) if too few members are running. Restarting the old leader
    /// can also fail with any error of [`ZookeeperServer::start`].
    pub fn election(&self) -> Result<usize, Error> {
        self.group().election()
    }

    fn group(&self) -> &Group {
        &self.members[0].group
    }
}
