//! A blocking ZooKeeper client. It works with this server and with Apache ZooKeeper 3.6 or later.
//!
//! ```toml
//! [dependencies]
//! zoo_server = { path = "../zoo_server" }
//! ```
//!
//! ```
//! use zoo_server::client::{ErrorCode, EventType, Op};
//! use zoo_server::{Client, ZookeeperServer};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let server = ZookeeperServer::builder().temporary().start()?;
//!
//! // For an ensemble: "zk1:2181,zk2:2181,zk3:2181".
//! let client = Client::connect(&server.connect_string())?;
//! client.create("/config", b"one")?;
//!
//! // Read the znode, and watch for its next change.
//! let (data, stat, watch) = client.get_and_watch("/config")?;
//! assert_eq!(data, b"one");
//! client.set("/config", b"two", Some(stat.version))?;
//! assert_eq!(watch.recv().map(|event| event.kind), Some(EventType::NodeDataChanged));
//!
//! // A write that expects an old version fails.
//! let error = client.set("/config", b"three", Some(stat.version)).unwrap_err();
//! assert_eq!(error.code(), Some(ErrorCode::BAD_VERSION));
//! assert_eq!(error.to_string(), "set /config failed: the version does not match (BADVERSION)");
//!
//! // Apply several writes atomically.
//! client.multi(&[Op::create("/config/a", b""), Op::set("/config", b"three", None)])?;
//! assert_eq!(client.children("/config")?, ["a"]);
//!
//! // Work under a lock, which ends when it is dropped.
//! let lock = client.lock("/locks/report")?;
//! client.create_all("/reports/2027/01")?;
//! drop(lock);
//! # Ok(())
//! # }
//! ```
//!
//! [`Client::builder`] sets timeouts, credentials, a listener for connection changes, and TLS. `TlsBuilder` loads the
//! certificates, and needs the default feature `tools`.
//!
//! # Errors
//!
//! A failed call returns an [`Error`], whose [`code`](Error::code) is ZooKeeper's. The table on [`Client`] lists the codes of
//! each call.
//!
//! # Threads and async code
//!
//! Every call blocks its thread until the server responds. Threads can share one client, and their requests are then
//! pipelined on its connection. In async code, run the calls on the runtime's pool for blocking work. With tokio:
//!
//! ```
//! # use std::sync::Arc;
//! # use zoo_server::Client;
//! # mod tokio { pub mod task {
//! #     pub async fn spawn_blocking<T: Send>(work: impl FnOnce() -> T + Send + 'static) -> std::io::Result<T> { Ok(work()) }
//! # } }
//! async fn read_config(client: Arc<Client>) -> Result<Vec<u8>, Box<dyn std::error::Error>> {
//!     let (data, _stat) = tokio::task::spawn_blocking(move || client.get("/config")).await??;
//!     Ok(data)
//! }
//! ```
//!
//! To await events, let the [listener](Builder::listener) send them into an async channel. For a fully async client, use the
//! crate [`zookeeper-client`](https://docs.rs/zookeeper-client).
//!
//! # Connection loss
//!
//! A background thread sends pings, and moves the session to another server when the connection ends.
//!
//! - Requests in flight then fail with [`ErrorCode::CONNECTION_LOSS`]. They may or may not have been applied, so the
//!   client repeats them only in [`Client::retry`] and for locks.
//! - Requests made while disconnected wait until the client has reconnected or has tried every server. They fail with
//!   [`ErrorKind::Unreachable`] if no server can be reached.
//! - After a reconnect, the client resends its identities and watches before anything else.
//! - An expired session stays expired. The caller must create a new client.
//!
//! # Order
//!
//! - Requests are sent in xid order, and responses arrive in that order. Any other order closes the connection.
//! - Watches and the listener receive an event before the client returns any response that arrived after that event.

#[doc(inline)]
pub use zoo_runtime::client::{
    Acl, AclList, AddWatchMode, Builder, Client, ConnectString, ConnectionState, CreateMode, Error, ErrorCode,
    ErrorKind, Event, EventType, HostPort, Id, Lock, MultiOutcome, Op, PendingMulti, Perms, ReadOp, Reconfig, Stat,
    Watch, WatchEvent, WatcherType, four_letter_command,
};
#[doc(inline)]
pub use zoo_runtime::tls::Connector;
#[cfg(feature = "tools")]
#[doc(inline)]
pub use zoo_tools::config::{TlsBuilder, TlsConfigError};
