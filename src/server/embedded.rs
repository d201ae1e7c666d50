//! A server embedded in a program, which can start, use, crash and restart it.
//!
//! ```
//! use zoo_server::server::ZookeeperServer;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let folder = tempfile::tempdir()?;
//! let mut server = ZookeeperServer::new(folder.path());
//! server.start()?;
//!
//! server.create("/config", b"one")?;
//! let stat = server.set("/config", b"two", 0)?;
//! assert_eq!(stat.version, 1);
//! assert!(server.set("/config", b"three", 0).is_err(), "a stale writer is refused");
//!
//! // Simulate a power failure. Acknowledged writes survive it.
//! server.crash();
//! server.start()?;
//! let (data, stat) = server.get("/config")?;
//! assert_eq!((data.as_slice(), stat.version), (b"two".as_slice(), 1));
//!
//! server.stop();
//! # Ok(())
//! # }
//! ```
//!
//! Several servers can form an ensemble, each with its own folder:
//!
//! ```
//! use zoo_server::server::ZookeeperServer;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let folder = tempfile::tempdir()?;
//! let mut ensemble = ZookeeperServer::ensemble(folder.path(), 3)?;
//! ensemble.start()?;
//!
//! ensemble.member(0).create("/config", b"one")?;
//! assert_eq!(ensemble.member(1).get("/config")?.0, b"one", "any member sees the write");
//!
//! // One server crashes. The others keep a quorum, and it catches up after its restart.
//! ensemble.member(2).crash();
//! ensemble.member(0).set("/config", b"two", 0)?;
//! ensemble.member(2).start()?;
//! assert_eq!(ensemble.member(2).get("/config")?.0, b"two");
//!
//! // The leader steps down. The new leader has all acknowledged writes.
//! let before = ensemble.leader()?;
//! let after = ensemble.election()?;
//! assert_ne!(before, after);
//! assert_eq!(ensemble.member(before).get("/config")?.0, b"two");
//! ensemble.member(before).set("/config", b"three", 1)?;
//!
//! ensemble.stop();
//! # Ok(())
//! # }
//! ```

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use thiserror::Error;

use crate::admin::Whitelist;
use crate::ids::{ServerId, SessionId, Zxid};
use crate::quorum::{HostPort, MEMBERS_MAX, Member, Membership, PeerAddress, PeerType, Quorums};
use crate::rt::listener::Listener;
use crate::rt::{clock, process};
use crate::wire::acl::AclList;
use crate::wire::connect::{ConnectRequest, ConnectResponse, PASSWORD_LEN};
use crate::wire::error_code::ErrorCode;
use crate::wire::header::{ReplyHeader, RequestHeader, Xid};
use crate::wire::jute::{DecodeError, Put, Reader, put_frame};
use crate::wire::op::OpCode;
use crate::wire::request::{CreateRequest, PathVersionRequest, PathWatchRequest, SetDataRequest};
use crate::wire::stat::Stat;

use super::node::{Server, ServerFailed, StartError};
use super::options::{EnsembleOptions, Options};

/// How long an answer may take.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// The session timeout asked for, in milliseconds.
const SESSION_TIMEOUT_MS: i32 = 30_000;

/// Maximum size of a response. The limit on znode data is far lower.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// How long an ensemble may take to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Polling interval while waiting for a leader.
const ELECTION_PAUSE: Duration = Duration::from_millis(20);

/// Ports for members, below the system's ephemeral port range.
const PORTS: Range<u16> = 20_000..32_000;

/// Why a call failed.
#[derive(Debug, Error)]
pub enum CallError {
    /// [`ZookeeperServer::start`] has not been called, or the server was stopped or crashed.
    #[error("the server is not running")]
    NotRunning,
    /// The server refused, for instance with [`ErrorCode::BAD_VERSION`].
    #[error("{0}")]
    Refused(ErrorCode),
    /// The server stopped unexpectedly. It can be started again.
    #[error("the server stopped unexpectedly: {0}")]
    Ended(#[from] ServerFailed),
    /// The connection to the server failed.
    #[error("connection to the server failed: {0}")]
    Connection(#[from] io::Error),
    /// The ensemble has no leader.
    #[error("the ensemble has no leader")]
    NoLeader,
    /// A server could not be started again.
    #[error(transparent)]
    Start(Box<StartError>),
    /// The server's response could not be decoded.
    #[error("invalid response from the server: {0}")]
    Answer(#[from] DecodeError),
}

/// A server in this process, on a loopback port that the system chooses. See the module documentation for examples.
pub struct ZookeeperServer {
    folder: PathBuf,
    /// Its id and its ensemble; `None` for a standalone server.
    member: Option<(ServerId, Arc<Membership>)>,
    running: Option<Running>,
}

struct Running {
    server: Server,
    client: Option<Client>,
}

impl ZookeeperServer {
    /// Creates a server without starting it. Its data is kept in `folder`, which is created if it is missing.
    pub fn new(folder: impl AsRef<Path>) -> Self {
        Self { folder: folder.as_ref().to_owned(), member: None, running: None }
    }

    /// Creates an ensemble of `count` servers on the loopback interface without starting them. Each keeps its data in a
    /// subfolder of `folder`.
    ///
    /// # Errors
    /// If there are not enough free ports.
    ///
    /// # Panics
    /// If `count` is 0 or greater than 255.
    pub fn ensemble(folder: impl AsRef<Path>, count: usize) -> Result<Ensemble, CallError> {
        assert!((1..=MEMBERS_MAX).contains(&count), "an ensemble of {count} servers");
        let ports = free_ports(2 * count)?;
        let host = |port| HostPort { host: "127.0.0.1".to_owned(), port };
        let members = ports.chunks_exact(2).zip(1..).map(|(ports, id)| {
            let addresses = vec![PeerAddress { quorum: host(ports[0]), election: host(ports[1]) }];
            let peer_type = PeerType::Participant;
            (ServerId(id), Member { id: ServerId(id), addresses, peer_type, client: None, secure_client: None })
        });
        let membership =
            Membership::new(members.collect(), Quorums::Majority, 0).expect("participants with ports of their own");
        let membership = Arc::new(membership);
        let members = membership.members.keys().map(|id| Self {
            folder: folder.as_ref().join(id.0.to_string()),
            member: Some((*id, membership.clone())),
            running: None,
        });
        Ok(Ensemble { members: members.collect() })
    }

    /// Recovers the data in the folder and starts serving. Does nothing if the server is already running.
    ///
    /// # Errors
    /// If the folder is unusable, locked by another server or corrupted, or if io_uring is unavailable.
    pub fn start(&mut self) -> Result<(), StartError> {
        if self.running.is_none() {
            let server = Server::start(self.options())?;
            self.running = Some(Running { server, client: None });
        }
        Ok(())
    }

    fn options(&self) -> Options {
        let mut options = Options::in_folder(&self.folder);
        options.shard.words = Whitelist::parse(Some("srvr,mntr"), false);
        if let Some((id, membership)) = &self.member {
            options.server_id = *id;
            options.ensemble = Some(EnsembleOptions::new(*id, membership.clone()));
        }
        options
    }

    /// Whether the server reports itself as leader.
    fn is_leading(&self) -> bool {
        self.ask(b"srvr").is_ok_and(|answer| answer.lines().any(|line| line == "Mode: leader"))
    }

    /// Runs a four-letter command and returns its output.
    fn ask(&self, word: &[u8; 4]) -> Result<String, CallError> {
        let mut stream = TcpStream::connect_timeout(&self.address()?, ANSWER_TIMEOUT)?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        stream.write_all(word)?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    }

    /// The server's metrics (`mntr`) by name: counts, sizes, and the latencies of [`crate::latency`]. Examples are
    /// `zk_op_setData_latency_p99` and `zk_stage_sync_avg`, in microseconds. Empty while there is no leader.
    ///
    /// # Errors
    /// [`CallError::NotRunning`], [`CallError::Connection`].
    pub fn monitor(&self) -> Result<BTreeMap<String, String>, CallError> {
        let answer = self.ask(b"mntr")?;
        let lines = answer.lines().filter_map(|line| line.split_once('\t'));
        Ok(lines.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// The address to which any ZooKeeper client can connect.
    ///
    /// # Errors
    /// [`CallError::NotRunning`].
    pub fn address(&self) -> Result<SocketAddr, CallError> {
        self.running.as_ref().map(|running| running.server.address()).ok_or(CallError::NotRunning)
    }

    /// Creates a persistent znode with an open ACL. It is durable when this returns.
    ///
    /// # Errors
    /// [`ErrorCode::NODE_EXISTS`], [`ErrorCode::NO_NODE`] if the parent is missing, and others.
    pub fn create(&mut self, path: &str, data: &[u8]) -> Result<Stat, CallError> {
        let request = CreateRequest { path: path.into(), data: Some(data), acl: AclList::OPEN, flags: 0, ttl_ms: -1 };
        self.call(
            OpCode::CREATE2,
            |out| request.encode(OpCode::CREATE2, out),
            |body| {
                body.ustring()?;
                Stat::decode(body)
            },
        )
    }

    /// Replaces a znode's data if it has `version` (-1: any); durable when this returns.
    ///
    /// # Errors
    /// [`ErrorCode::BAD_VERSION`], [`ErrorCode::NO_NODE`], and others.
    pub fn set(&mut self, path: &str, data: &[u8], version: i32) -> Result<Stat, CallError> {
        let request = SetDataRequest { path: path.into(), data: Some(data), version };
        self.call(OpCode::SET_DATA, |out| request.encode(out), Stat::decode)
    }

    /// Returns a znode's data and stat. An ensemble member first syncs with its leader, so the result reflects every
    /// write that any member acknowledged earlier.
    ///
    /// # Errors
    /// [`ErrorCode::NO_NODE`], and others.
    pub fn get(&mut self, path: &str) -> Result<(Vec<u8>, Stat), CallError> {
        if self.member.is_some() {
            self.call(OpCode::SYNC, |out| out.put_ustring(path), |_| Ok(()))?;
        }
        let request = PathWatchRequest { path: path.into(), watch: false };
        self.call(
            OpCode::GET_DATA,
            |out| request.encode(out),
            |body| Ok((body.buffer()?.unwrap_or_default().to_vec(), Stat::decode(body)?)),
        )
    }

    /// Removes a znode without children if it has `version` (-1: any); durable when this returns.
    ///
    /// # Errors
    /// [`ErrorCode::NOT_EMPTY`], [`ErrorCode::NO_NODE`], and others.
    pub fn delete(&mut self, path: &str, version: i32) -> Result<(), CallError> {
        let request = PathVersionRequest { path: path.into(), version };
        self.call(OpCode::DELETE, |out| request.encode(out), |_| Ok(()))
    }

    /// Simulates a power failure: pending work is abandoned, and data that is not durable is lost. The server can be
    /// started again.
    pub fn crash(&mut self) {
        if let Some(running) = self.running.take() {
            running.server.crash();
        }
    }

    /// Shuts down cleanly, after finishing the accepted requests.
    pub fn stop(&mut self) {
        if let Some(running) = self.running.take() {
            drop(running.client);
            running.server.stop();
        }
    }

    /// If the call fails and the server has failed too, returns the server's failure as the cause.
    fn call<T>(
        &mut self,
        op: OpCode,
        encode: impl FnOnce(&mut Vec<u8>),
        decode: impl FnOnce(&mut Reader<'_>) -> Result<T, DecodeError>,
    ) -> Result<T, CallError> {
        let called = self.try_call(op, encode, decode);
        if called.is_err()
            && let Some(running) = self.running.take_if(|running| running.server.has_ended())
        {
            running.server.wait()?;
        }
        called
    }

    fn try_call<T>(
        &mut self,
        op: OpCode,
        encode: impl FnOnce(&mut Vec<u8>),
        decode: impl FnOnce(&mut Reader<'_>) -> Result<T, DecodeError>,
    ) -> Result<T, CallError> {
        let is_member = self.member.is_some();
        let running = self.running.as_mut().ok_or(CallError::NotRunning)?;
        let mut client = match running.client.take().filter(Client::is_connected) {
            Some(client) => client,
            None if is_member => Client::connect_patiently(running.server.address())?,
            None => Client::connect(running.server.address())?,
        };
        let answer = client.call(op, encode)?;
        running.client = Some(client);
        let mut reader = Reader::new(&answer);
        let header = ReplyHeader::decode(&mut reader)?;
        if header.err != ErrorCode::OK {
            return Err(CallError::Refused(header.err));
        }
        Ok(decode(&mut reader)?)
    }
}

/// Servers in this process that form an ensemble. See the module documentation for an example.
pub struct Ensemble {
    members: Vec<ZookeeperServer>,
}

impl Ensemble {
    /// Starts all members that are not running. Later calls wait until they have elected a leader.
    ///
    /// # Errors
    /// As [`ZookeeperServer::start`].
    pub fn start(&mut self) -> Result<(), StartError> {
        self.members.iter_mut().try_for_each(ZookeeperServer::start)
    }

    /// The number of members, running or not.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Always false: an ensemble has at least one member.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The member at `index`, counted from 0.
    ///
    /// # Panics
    /// If `index` is out of range.
    pub fn member(&mut self, index: usize) -> &mut ZookeeperServer {
        &mut self.members[index]
    }

    /// Waits for a leader and returns its index.
    ///
    /// # Errors
    /// [`CallError::NoLeader`] if too few members are running or the election fails.
    pub fn leader(&self) -> Result<usize, CallError> {
        let deadline = clock::now() + ELECTION_TIMEOUT;
        loop {
            if let Some(leader) = self.members.iter().position(ZookeeperServer::is_leading) {
                return Ok(leader);
            }
            if clock::now() >= deadline {
                return Err(CallError::NoLeader);
            }
            thread::sleep(ELECTION_PAUSE);
        }
    }

    /// Forces an election and returns the new leader's index. The old leader shuts down cleanly and restarts as a
    /// follower after the election.
    ///
    /// # Errors
    /// [`CallError::NoLeader`] if there is no quorum without the old leader. It is restarted in that case too.
    pub fn election(&mut self) -> Result<usize, CallError> {
        let before = self.leader()?;
        self.members[before].stop();
        let after = self.leader();
        self.members[before].start().map_err(|error| CallError::Start(Box::new(error)))?;
        after
    }

    /// Shuts down all members cleanly.
    pub fn stop(&mut self) {
        self.members.iter_mut().for_each(ZookeeperServer::stop);
    }
}

/// Finds unused loopback ports.
pub(super) fn free_ports(count: usize) -> Result<Vec<u16>, CallError> {
    let mut taken = Vec::new();
    let first = process::random() % PORTS.len() as u64;
    for step in 0..PORTS.len() as u64 {
        if taken.len() == count {
            break;
        }
        let port = PORTS.start + ((first + step) % PORTS.len() as u64) as u16;
        taken.extend(Listener::bind(SocketAddr::from(([127, 0, 0, 1], port)), 1).ok());
    }
    if taken.len() < count {
        return Err(CallError::Connection(io::ErrorKind::AddrInUse.into()));
    }
    Ok(taken.iter().map(|listener| listener.local_addr().port()).collect())
}

impl Drop for ZookeeperServer {
    fn drop(&mut self) {
        self.stop();
    }
}

/// A session with one request at a time. A failed call discards it, and the next call opens a new one.
#[derive(Debug)]
struct Client {
    stream: TcpStream,
    xid: i32,
}

impl Client {
    fn connect(address: SocketAddr) -> Result<Self, CallError> {
        let stream = TcpStream::connect_timeout(&address, ANSWER_TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        stream.set_write_timeout(Some(ANSWER_TIMEOUT))?;
        let mut client = Self { stream, xid: 0 };
        let request = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: Zxid::ZERO,
            timeout_ms: SESSION_TIMEOUT_MS,
            session: SessionId::NONE,
            password: &[0; PASSWORD_LEN],
            read_only: Some(false),
        };
        client.send(|out| request.encode(out))?;
        let answer = client.receive()?;
        let response = ConnectResponse::decode(&mut Reader::new(&answer))?;
        if response.timeout_ms <= 0 {
            return Err(CallError::Refused(ErrorCode::SESSION_EXPIRED));
        }
        Ok(client)
    }

    /// Retries [`Client::connect`], because a server without a leader closes the connection.
    fn connect_patiently(address: SocketAddr) -> Result<Self, CallError> {
        let deadline = clock::now() + ELECTION_TIMEOUT;
        loop {
            match Self::connect(address) {
                Err(CallError::Connection(_)) if clock::now() < deadline => thread::sleep(ELECTION_PAUSE),
                connected => return connected,
            }
        }
    }

    /// Whether the connection is still open. The server closes it when the idle session expires.
    fn is_connected(&self) -> bool {
        let peek = || {
            self.stream.set_nonblocking(true)?;
            let peeked = self.stream.peek(&mut [0]);
            self.stream.set_nonblocking(false)?;
            peeked
        };
        peek().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    fn call(&mut self, op: OpCode, encode: impl FnOnce(&mut Vec<u8>)) -> Result<Vec<u8>, CallError> {
        self.xid = self.xid.wrapping_add(1).max(1);
        let header = RequestHeader { xid: Xid(self.xid), op };
        self.send(|out| {
            header.encode(out);
            encode(out);
        })?;
        self.receive()
    }

    fn send(&mut self, fill: impl FnOnce(&mut Vec<u8>)) -> Result<(), CallError> {
        let mut out = Vec::new();
        put_frame(&mut out, fill);
        Ok(self.stream.write_all(&out)?)
    }

    fn receive(&mut self) -> Result<Vec<u8>, CallError> {
        let mut len = [0; 4];
        self.stream.read_exact(&mut len)?;
        let len = i32::from_be_bytes(len);
        let len_bytes = usize::try_from(len).ok().filter(|len| *len <= ANSWER_BYTES_MAX);
        let mut answer = vec![0; len_bytes.ok_or(DecodeError::BadLength(len))?];
        self.stream.read_exact(&mut answer)?;
        Ok(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::message::{Ask, ConnectionId, Question, ShardBatch, ShardItem, Write};
    use crate::server::messages::ToReplicaInbox;

    /// After a server thread panics, the next call reports it at once, and a restart recovers all acknowledged writes.
    fn lose<T>(part: &str, options: impl FnOnce(&mut Options), panic: impl FnOnce(&Server) -> T) {
        let folder = tempfile::tempdir().expect("a folder");
        let mut server = ZookeeperServer::new(folder.path());
        server.start().expect("starts");
        server.create("/before", b"kept").expect("made");
        server.stop();
        let mut faulty = server.options();
        options(&mut faulty);
        server.running = Some(Running { server: Server::start(faulty).expect("starts"), client: None });
        // The one connection: slot 0, first use.
        server.get("/before").expect("there");
        let _cause = panic(&server.running.as_ref().expect("runs").server);
        let begin = clock::now();
        let error = loop {
            match server.set("/before", b"kept", -1) {
                Ok(_) => assert!(clock::now().since(begin) < ANSWER_TIMEOUT, "the server never noticed"),
                Err(error) => break error,
            }
        };
        assert!(clock::now().since(begin) < ANSWER_TIMEOUT, "not by waiting in vain");
        assert!(matches!(&error, CallError::Ended(ServerFailed::Panicked(name)) if name == part), "{error}");
        assert!(matches!(server.get("/before"), Err(CallError::NotRunning)));
        server.start().expect("starts again");
        assert_eq!(server.get("/before").expect("there").0, b"kept");
    }

    fn tell_replica(server: &Server, item: ShardItem, bodies: Vec<u8>) {
        let batch = ShardBatch { bodies, items: vec![item] };
        assert!(server.replica_inbox().send_blocking(ToReplicaInbox::Shard(batch)).is_ok(), "the replica lives");
    }

    #[test]
    fn a_shard_that_panics_ends_the_server() {
        lose(
            "zoo-shard-0",
            |_| (),
            |server| {
                // The response goes to the second connection, which sent no request.
                let idle = Client::connect(server.address()).expect("connects");
                let mut path = Vec::new();
                path.put_ustring("/");
                let write = Write {
                    connection: ConnectionId { shard: 0, slot: 1, generation: 1 },
                    session: SessionId::NONE,
                    xid: Xid(1),
                    op: OpCode::SYNC,
                    identities: Vec::new().into(),
                    body: 0..path.len(),
                    after_read: false,
                    handed: clock::now(),
                };
                tell_replica(server, ShardItem::Write(write), path);
                idle
            },
        );
    }

    #[test]
    fn a_replica_that_panics_ends_the_server() {
        lose(
            "zoo-replica",
            |_| (),
            |server| {
                // The request comes from a shard that does not exist.
                let ask = Ask { shard: 200, ticket: 1, question: Question::Stats };
                tell_replica(server, ShardItem::Ask(ask), Vec::new());
            },
        );
    }

    #[test]
    fn a_log_that_panics_ends_the_server() {
        lose("zoo-log", |options| options.fault = Some("panic:40".parse().expect("a fault")), |_| ());
    }

    #[test]
    fn a_disk_that_fails_is_named() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut server = ZookeeperServer::new(folder.path());
        let mut faulty = server.options();
        faulty.fault = Some("write:40".parse().expect("a fault"));
        server.running = Some(Running { server: Server::start(faulty).expect("starts"), client: None });
        let error = (0..1000).find_map(|number| server.create(&format!("/{number}"), b"").err()).expect("fails");
        assert!(matches!(&error, CallError::Ended(ServerFailed::Disk(_))), "{error}");
        server.start().expect("starts again");
    }
}
