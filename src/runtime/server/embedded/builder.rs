//! The builder for embedded servers. It collects their settings, and chooses their data directories and ports.

use std::marker::PhantomData;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use zoo_core::ids::ServerId;
use zoo_core::quorum::{MEMBERS_MAX, Member, Membership, PeerAddress, PeerType, Quorums};

use super::ensemble::Ensemble;
use super::error::{Error, ErrorKind};
use super::group::{Group, Node, Settings, host_port};
use super::server::ZookeeperServer;
use crate::os::fs::temp_dir::TempDir;
use crate::os::net::listener::PortReservation;

/// The settings of a new [`ZookeeperServer`] or [`Ensemble`].
///
/// ```
/// use std::time::Duration;
/// # use zoo_runtime as zoo_server;
/// use zoo_server::{Ensemble, ZookeeperServer};
///
/// let server = ZookeeperServer::builder().temporary().start()?;
/// println!("connect your client to {}", server.connect_string());
///
/// let ensemble = Ensemble::builder(3)
///     .temporary()
///     .tick_time(Duration::from_millis(500))
///     .log_segment_size(16 << 20)
///     .start()?;
/// assert_eq!(ensemble.connect_string().split(',').count(), 3);
/// # Ok::<(), zoo_server::Error>(())
/// ```
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `build` or `start` is called"]
pub struct Builder<T> {
    /// The data directory. `None` selects a temporary directory.
    directory: Option<PathBuf>,
    member_count: usize,
    /// The client port. 0 selects a free port.
    port: u16,
    tick_time: Duration,
    segment_len: u64,
    container_check: Duration,
    timeout: Duration,
    product: PhantomData<T>,
}

/// # Creating a server
impl ZookeeperServer {
    /// Creates a standalone server with its data in `directory`, without starting it. This is short for
    /// `ZookeeperServer::builder().data_dir(directory).build()`.
    ///
    /// # Errors
    /// If no port is free.
    pub fn new(directory: impl AsRef<Path>) -> Result<Self, Error> {
        Self::builder().data_dir(directory).build()
    }

    /// Returns a builder for a standalone server.
    pub fn builder() -> Builder<Self> {
        Builder::new(1)
    }
}

impl Ensemble {
    /// Returns a builder for an ensemble with 1 to 255 members.
    pub fn builder(member_count: usize) -> Builder<Self> {
        Builder::new(member_count)
    }
}

impl<T> Builder<T> {
    fn new(member_count: usize) -> Self {
        Self {
            directory: None,
            member_count,
            port: 0,
            tick_time: Duration::from_secs(2),
            // 0 selects the shortest segment length that fits the server's records.
            segment_len: 0,
            container_check: Duration::from_mins(1),
            timeout: Duration::from_secs(30),
            product: PhantomData,
        }
    }

    /// Keeps the data in a new directory below `$TMPDIR`, which is the default behavior. The data survives `crash()`
    /// and `stop()`. The new directory is removed when the last handle is dropped.
    pub fn temporary(mut self) -> Self {
        self.directory = None;
        self
    }

    /// Keeps the data in `directory`, which is created if it is missing. The members of an ensemble use the
    /// subdirectories `1`, `2` and so on.
    pub fn data_dir(mut self, directory: impl AsRef<Path>) -> Self {
        self.directory = Some(directory.as_ref().to_owned());
        self
    }

    /// Sets ZooKeeper's `tickTime`, from 1 ms to 65 s. The default is 2 s. Session timeouts are limited to between 2 and
    /// 20 ticks, and members give up on a silent peer after 5 ticks.
    pub fn tick_time(mut self, tick_time: Duration) -> Self {
        self.tick_time = tick_time;
        self
    }

    /// Sets the size of each log file in bytes (`preAllocSize`). Even a server without data preallocates up to two such
    /// files. The default and minimum is about 8 MiB, and the maximum is 1 GiB. Sizes outside this range are clamped.
    pub fn log_segment_size(mut self, bytes: u64) -> Self {
        self.segment_len = bytes;
        self
    }

    /// Sets how often the server deletes empty containers and expired TTL znodes (`znode.container.checkIntervalMs`). The
    /// default is a minute. Intervals outside 1 ms to a day are clamped.
    pub fn container_check_interval(mut self, interval: Duration) -> Self {
        self.container_check = interval.clamp(Duration::from_millis(1), Duration::from_hours(24));
        self
    }

    /// Sets how long a call waits for a leader before it fails with [`ErrorKind::NoLeader`]. The default is 30 s.
    pub fn leader_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Checks the settings and chooses the directory. Then calls `nodes` to create the servers.
    fn group(&self, nodes: impl FnOnce(&Path, &mut Ports) -> Result<Vec<Node>, ErrorKind>) -> Result<Group, Error> {
        let failed = |kind| {
            let directory = self.directory.as_deref().unwrap_or_else(|| Path::new("a temporary directory"));
            Error::new("create a server in", directory.display(), kind)
        };
        let Ok(tick_ms @ 1..) = u16::try_from(self.tick_time.as_millis()) else {
            let problem = format!("the tick time must be 1 ms to 65 s, not {:?}", self.tick_time);
            return Err(failed(ErrorKind::InvalidArgument(problem)));
        };
        let (directory, temporary) = match &self.directory {
            Some(directory) => (directory.clone(), None),
            None => {
                let temporary = TempDir::new().map_err(|error| failed(error.into()))?;
                (temporary.path().to_owned(), Some(temporary))
            }
        };
        let mut ports = Ports::default();
        let nodes = nodes(&directory, &mut ports).map_err(failed)?;
        let container_check_ms = self.container_check.as_millis() as u64;
        let settings = Settings { tick_ms, segment_len: self.segment_len, container_check_ms, timeout: self.timeout };
        Ok(Group { directory, settings, nodes, _ports: ports.0, _temporary: temporary })
    }
}

impl Builder<ZookeeperServer> {
    /// Listens on this port of 127.0.0.1. By default the server reserves a free port.
    pub fn port(mut self, port: u16) -> Self {
        self.port = port;
        self
    }

    /// Creates the server without starting it.
    ///
    /// # Errors
    /// If a setting is invalid, no port is free, or the temporary directory cannot be created.
    pub fn build(self) -> Result<ZookeeperServer, Error> {
        let group = self.group(|directory, ports| {
            let address = if self.port == 0 { ports.reserve()? } else { (Ipv4Addr::LOCALHOST, self.port).into() };
            Ok(vec![Node::new(directory.to_owned(), address, None)])
        })?;
        Ok(ZookeeperServer { group: Arc::new(group), index: 0 })
    }

    /// Creates and starts the server.
    ///
    /// # Errors
    /// The errors of `build` and [`ZookeeperServer::start`].
    pub fn start(self) -> Result<ZookeeperServer, Error> {
        let server = self.build()?;
        server.start()?;
        Ok(server)
    }
}

impl Builder<Ensemble> {
    /// Creates the members without starting them.
    ///
    /// # Errors
    /// If a setting is invalid, too few ports are free, or the temporary directory cannot be created.
    pub fn build(self) -> Result<Ensemble, Error> {
        let group = self.group(|directory, ports| {
            let membership = Arc::new(membership(self.member_count, ports)?);
            let node = |id: &ServerId| {
                Ok(Node::new(directory.join(id.0.to_string()), ports.reserve()?, Some((*id, membership.clone()))))
            };
            membership.members.keys().map(node).collect()
        })?;
        Ok(Ensemble::new(group))
    }

    /// Creates and starts the members, and waits until all of them accept clients.
    ///
    /// # Errors
    /// The errors of `build` and [`Ensemble::start`]. After an error, no member keeps running.
    pub fn start(self) -> Result<Ensemble, Error> {
        let ensemble = self.build()?;
        ensemble.start()?;
        Ok(ensemble)
    }
}

/// The ports that were reserved for a group of embedded servers.
#[derive(Default)]
struct Ports(Vec<PortReservation>);

impl Ports {
    fn reserve(&mut self) -> Result<SocketAddr, ErrorKind> {
        let reservation = PortReservation::new(Ipv4Addr::LOCALHOST.into())?;
        let address = reservation.address();
        self.0.push(reservation);
        Ok(address)
    }
}

/// A membership of `count` voters with ids from 1.
fn membership(count: usize, ports: &mut Ports) -> Result<Membership, ErrorKind> {
    if !(1..=MEMBERS_MAX).contains(&count) {
        return Err(ErrorKind::InvalidArgument(format!("an ensemble has 1 to {MEMBERS_MAX} members, not {count}")));
    }
    let mut reserve = || ports.reserve().map(host_port);
    let members = (1..).map(ServerId).take(count).map(|id| {
        let addresses = vec![PeerAddress { quorum: reserve()?, election: reserve()? }];
        Ok((id, Member { id, addresses, peer_type: PeerType::Participant, client: None, secure_client: None }))
    });
    let members = members.collect::<Result<_, ErrorKind>>()?;
    Ok(Membership::new(members, Quorums::Majority, 0).expect("the voters have distinct ids and ports"))
}
