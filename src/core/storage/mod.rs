//! Durable state: the transaction log, snapshots and recovery.
//!
//! The log treats a transaction as a zxid and opaque bytes. Only [`image`] and [`recovery`] interpret the contents, to
//! rebuild the tree.
//!
//! | module | purpose |
//! |---|---|
//! | [`disk`] | the I/O interface: one directory of files made of blocks |
//! | [`log`] | log format, write buffers, reading and validation |
//! | [`snapshot`] | file format of an exact copy of one version of the tree |
//! | [`compression`] | compresses frames, and bounds their expansion |
//! | [`image`] | encoding of snapshot records |
//! | [`startup`] | decides which data a server starts with |
//! | [`intent`] | the record of an unfinished import, discard, restore or `recover` |
//! | [`later`] | recognizes the files of a later release |
//! | [`recovery`] | loads the newest valid snapshot, then replays the log |
//! | [`salvage`] | after a failed recovery: sets the damaged files aside, or repairs them from another copy |
//! | [`damaged`] | the names under which damaged files are kept |
//! | [`epochs`] | accepted and current epoch of an ensemble member |
//! | [`engine`] | the only writer while a server runs: a state machine for appends, segments, snapshots and purging |
//! | [`retention`] | which old snapshots and segments may be purged |
//! | [`durable_tree`] | log core, tree and recovery combined on one thread |
//! | [`transfer`] | the snapshot that a leader sends to a learner |
//! | [`apache`] | Apache's formats, for its members, import and export |
//! | [`archive`] | backups: snapshots and committed transactions in a directory or an object store |
//! | [`timeline`] | validates a state and installs it as a new timeline, for restores and `recover` |
//! | [`validate`] | the check that imports, restores and `backup verify` share |
//! | [`dump`] | file inspection for operator tools |
//! | [`sim_disk`] | in-memory disk with fault injection, for tests and the simulator |

pub mod apache;
pub mod archive;
mod blocking;
pub mod compression;
pub mod damaged;
pub mod disk;
pub mod dump;
pub mod durable_tree;
pub mod engine;
pub mod epochs;
pub mod error;
pub mod image;
mod image_loader;
mod import_header;
pub mod intent;
pub mod later;
pub mod log;
mod placement;
pub mod recovery;
pub mod retention;
pub mod salvage;
pub mod sim_disk;
pub mod snapshot;
pub mod startup;
pub mod timeline;
pub mod transfer;
mod unrepaired;
pub mod validate;

pub use durable_tree::{DurableTree, DurableTreeOptions, OperationError};
pub use engine::{LogCore, Options};
pub use epochs::Epochs;
pub use error::StorageError;
pub use placement::is_beside_snapshots;
pub use recovery::{Recovered, reload};
pub use unrepaired::UnrepairedLog;
