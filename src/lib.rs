//! A coordination server for Linux that every Apache ZooKeeper client can use unchanged.
//!
//! ```
//! use zoo_server::ZookeeperServer;
//!
//! let server = ZookeeperServer::builder().temporary().start()?;
//! server.create("/config", b"one", 1)?;
//! server.set("/config", b"two", 2)?;
//!
//! // Acknowledged writes survive a crash.
//! server.crash();
//! server.start()?;
//! assert_eq!(server.get("/config")?.0, b"two");
//!
//! // Any ZooKeeper client can connect.
//! let client = zoo_server::Client::connect(&server.connect_string())?;
//! assert_eq!(client.get("/config")?.1.version, 2);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The crate is not published yet, so depend on a checkout:
//!
//! ```toml
//! [dependencies]
//! zoo_server = { path = "../zoo_server" }
//! ```
//!
//! With Rust 1.100, an optimized build needs `RUSTFLAGS=-Cllvm-args=-enable-dfa-jump-thread=false`, because that compiler
//! otherwise produces wrong code. The build stops without it. With glibc 2.43 or later, glommio compiles only with
//! `CC="cc -D_LINUX_OPENAT2_H"`. Builds inside the checkout need neither variable.
//!
//! Your program keeps its allocator. With `default-features = false`, Cargo builds neither the command line nor the clients
//! of the clouds. The API then lacks only `client::TlsBuilder`.
//!
//! | To | Use |
//! |---|---|
//! | run a server inside your program or test | [`ZookeeperServer`], configured with a [`Builder`] |
//! | run several servers, and test crashes and elections | [`Ensemble`] |
//! | keep a durable tree of znodes without a network | [`Storage`] |
//! | talk to any ZooKeeper server, with watches, ephemeral znodes and transactions | [`Client`] and the [`client`] module |
//!
//! # Versions
//!
//! [`Storage`] and [`ZookeeperServer`] take a `new_version`: the version that the znode has *after* the write. Every
//! reader then sees that number in [`Stat::version`], also over the network. `set` accepts only the current version
//! plus one, so a writer that has missed a change fails with [`ErrorKind::BadVersion`].
//!
//! [`Client`] follows the ZooKeeper protocol instead, and takes the version that the znode has *before* the write. This
//! parameter is called `expected_version`, and is an `Option`. Both forms result in the same check.
//!
//! | [`Storage`] or [`ZookeeperServer`] | [`Client`] | `Stat::version` afterwards |
//! |---|---|---|
//! | `create(path, data, 0)` | `create(path, data)` | 0 |
//! | `create(path, data, 1)` | `create` and `set` in one `multi` | 1 |
//! | `set(path, data, 2)` | `set(path, data, Some(1))` | 2 |
//!
//! # Calls from async code
//!
//! Every call blocks its thread. A write blocks until it is on disk, and a call to an ensemble blocks until there is a
//! leader. Dropping the last handle of a server also blocks. The servers run on their own threads, so they work with
//! any async runtime, or without one.
//!
//! In async code, run the calls on the runtime's pool for blocking work. [`ZookeeperServer`] and [`Ensemble`] are handles
//! that you can clone into the closure. Share a [`Storage`] as `Arc<Mutex<Storage>>`. With tokio:
//!
//! ```
//! # use zoo_server::ZookeeperServer;
//! # mod tokio { pub mod task {
//! #     pub async fn spawn_blocking<T: Send>(work: impl FnOnce() -> T + Send + 'static) -> std::thread::Result<T> {
//! #         std::thread::scope(|scope| scope.spawn(work).join())
//! #     }
//! # } }
//! async fn read_config(server: &ZookeeperServer) -> Result<Vec<u8>, zoo_server::Error> {
//!     let server = server.clone();
//!     let (data, _stat) = tokio::task::spawn_blocking(move || server.get("/config")).await.expect("no panic")?;
//!     Ok(data)
//! }
//! # let server = ZookeeperServer::builder().start()?;
//! # server.create("/config", b"one", 1)?;
//! # assert_eq!(futures_lite::future::block_on(read_config(&server))?, b"one");
//! # Ok::<(), zoo_server::Error>(())
//! ```
//!
//! For an async client, use the crate [`zookeeper-client`](https://docs.rs/zookeeper-client). It is tested with this server.
//!
//! # Resources
//!
//! - **io_uring:** used if it works. Otherwise the servers use epoll, and two more threads each for the disk.
//! - **Locked memory:** at most 300 KiB per server with io_uring. The usual `ulimit -l` of 8 MiB is enough for 20 servers.
//!   Further servers use epoll.
//! - **seccomp:** if the process has a filter, the first start tries the optional system calls in a short-lived child process.
//! - **Disk:** at most 17 MiB for an empty server. See [`Builder::log_segment_size`].
//! - **Threads and descriptors:** a stopped server leaves its executor idle for the next server to reuse, with at most two
//!   threads and four descriptors. Their number does not grow with restarts.
//! - **Open files:** starting a server raises the process's soft limit to the hard limit.
//!
//! # Cargo features
//!
//! `fault-injection` is for tests of the `zoo-server` binary, and does not change the library.
//!
//! # Guide
//!
//! The guide to the `zoo-server` binary begins at `src/guide/index.md`. In a checkout, `mdbook serve src` shows it as a site.

pub mod client;

#[doc(inline)]
pub use zoo_core::{
    ids::{Epoch, SessionId, Zxid},
    storage::{StorageError, disk::DiskError},
    time::WallTime,
    wire::{error_code::ErrorCode, stat::Stat},
};
#[doc(inline)]
pub use zoo_runtime::{
    Builder, Client, Ensemble, Error, ErrorKind, StartError, Storage, ZookeeperServer, server::node::ServerFailed,
};

// Runs the examples of this page as doctests.
#[cfg(doctest)]
#[doc = include_str!("guide/develop/rust.md")]
struct RustGuide;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
