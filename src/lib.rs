//! A coordination server for Linux that every Apache ZooKeeper client can use unchanged.
//!
//! The library has three entry points:
//!
//! - [`ZookeeperServer`] runs a server or an ensemble inside your process.
//! - [`Storage`] is a durable tree of znodes without a network.
//! - [`Client`] is a blocking client for any ZooKeeper server.
//!
//! ```
//! use zoo_server::ZookeeperServer;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let directory = tempfile::tempdir()?;
//! let mut server = ZookeeperServer::new(directory.path());
//! server.start()?;
//! server.create("/config", b"one")?;
//!
//! // Acknowledged writes survive a crash.
//! server.crash();
//! server.start()?;
//! assert_eq!(server.get("/config")?.0, b"one");
//! server.stop();
//! # Ok(())
//! # }
//! ```
//!
//! # Guides
//!
//! - To run the `zoo-server` binary: [`guide::operating`], [`guide::configuration`] and [`guide::monitoring`].
//! - To replace Apache ZooKeeper: [`guide::migrating`] and [`guide::compatibility`].
//! - To change the code: [`guide::architecture`] and [`guide::contributing`].
//! - To upgrade: [`guide::changelog`].
//!
//! # Modules and layers
//!
//! A module may use only modules of lower layers. `tests/layers.rs` enforces this rule.
//!
//! | Layer | Modules | Responsibility |
//! |---|---|---|
//! | 8 | [`cli`] | Command line, shell, load generator and inspection tools |
//! | 7 | [`config`] | Turns `zoo.cfg` and flags into the options of the other modules |
//! | 6 | [`server`] | Shards, connections, log thread and embedding API |
//! | 5 | [`client`] | Blocking ZooKeeper client |
//! | 4 | [`replica`], [`admin`], [`rt`], [`tls`] | The server's state machine; four-letter commands; runtime; TLS |
//! | 3 | [`storage`], [`pipeline`], [`election`], [`zab`] | Log and snapshots; requests; leader election; replication |
//! | 2 | [`tree`], [`session`], [`watch`], [`quorum`], [`latency`] | Znodes; sessions; watches; members; histograms |
//! | 1 | [`wire`] | Encoding of messages and transactions |
//! | 0 | [`ids`], [`time`], [`guide`] | Zxids, session and server ids; instants; documentation |

pub mod admin;
pub mod cli;
pub mod client;
pub mod config;
pub mod election;
pub mod guide;
pub mod ids;
pub mod latency;
pub mod pipeline;
pub mod quorum;
pub mod replica;
pub mod rt;
pub mod server;
pub mod session;
pub mod storage;
pub mod time;
pub mod tls;
pub mod tree;
pub mod watch;
pub mod wire;
pub mod zab;

pub use client::Client;
pub use server::ZookeeperServer;
