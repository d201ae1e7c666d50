//! Reads the snapshot files that the admin command `snapshot` writes. They have Apache's format.

use std::collections::BTreeMap;
use std::io::Read;

use sha2::{Digest, Sha256};

use super::state::{Limits, State, first_bytes};
use crate::ids::{HistoryId, Zxid};
use crate::storage::apache::{self, Snapshot, read_snapshot, skim_snapshot};
use crate::storage::disk::Disk;
use crate::storage::epochs;
use crate::storage::error::StorageError;
use crate::storage::validate::Invalid;
use crate::tree::{self, StatPersisted, View};

/// How error messages refer to the file.
const NAME: &str = "the snapshot";

/// What one pass over a snapshot file shows. It needs no memory for the tree.
#[derive(Clone, Copy, Debug)]
pub struct FileSummary {
    /// The last zxid that the file contains.
    pub zxid: Zxid,
    /// The number of znodes.
    pub znodes: u64,
    /// The size of their paths and data, in bytes.
    pub data_bytes: u64,
    /// See [`fingerprint`].
    sum: u64,
    /// A hash of the file.
    hash: u64,
}

impl FileSummary {
    /// Reads a file, and verifies its syntax and its checksums.
    ///
    /// # Errors
    /// If the stream fails, or is not a whole snapshot.
    pub fn read(file: &mut dyn Read) -> Result<Self, StorageError> {
        let mut file = Hashed { file, hasher: Sha256::new() };
        let (zxid, totals) = skim_snapshot(&mut file, NAME, fingerprint_of)?;
        let hash = first_bytes(file.hasher);
        Ok(Self { zxid, znodes: totals.znodes, data_bytes: totals.data_bytes, sum: totals.sum, hash })
    }

    /// Chooses the history id that an ensemble member has after the restore. `disk` is the member's folder, and
    /// `current` is the [`fingerprint`] of its tree before the restore. All members of an ensemble choose the same id.
    ///
    /// # Errors
    /// If the epoch files cannot be read.
    pub fn origin(&self, disk: &mut dyn Disk, current: Fingerprint) -> Result<HistoryId, StorageError> {
        // An earlier tree proves no change: an empty member can get the restored state and its origin from the others
        // while its own upload runs.
        let has_changed = current.zxid > self.zxid && current.sum != self.sum;
        Ok(epochs::read(disk, Zxid::ZERO)?.epochs.origin_of_file(self.hash, has_changed))
    }
}

/// Reads and verifies a snapshot file. Its sessions end, because their clients may have seen later writes.
///
/// # Errors
/// If the stream fails, or is not a snapshot that this server can use.
pub fn read_file(file: &mut dyn Read, options: tree::Options, limits: Limits) -> Result<State, Invalid> {
    let mut sizes = apache::Limits::default();
    sizes.record_bytes_max = sizes.record_bytes_max.max(limits.request_bytes_max);
    let read = read_snapshot(file, NAME, (Zxid::ZERO, Zxid::ZERO), options, sizes, &mut |_| {});
    let Snapshot { tree, newest, .. } = read.map_err(|error| Invalid(error.to_string()))?;
    State::new(tree, BTreeMap::new(), newest.epoch(), limits)
}

/// What a restore remembers of the tree that it replaces.
#[derive(Clone, Copy, Debug)]
pub struct Fingerprint {
    zxid: Zxid,
    sum: u64,
}

/// A checksum of the tree that changes when a client writes a persistent znode. It ignores ephemeral, container and TTL
/// znodes, because the server deletes those by itself.
pub fn fingerprint(view: &View) -> Fingerprint {
    let sum = view.iter().map(|znode| fingerprint_of(znode.path(), &znode.persisted())).fold(0, u64::wrapping_add);
    Fingerprint { zxid: view.zxid(), sum }
}

fn fingerprint_of(path: &str, stat: &StatPersisted) -> u64 {
    if path.starts_with("/zookeeper/") || stat.ephemeral_owner != 0 {
        return 0;
    }
    crc32fast::hash([stat.czxid.0, stat.mzxid.0, stat.aversion.into()].map(i64::to_be_bytes).as_flattened()).into()
}

/// A stream with a running hash.
struct Hashed<'a> {
    file: &'a mut dyn Read,
    hasher: Sha256,
}

impl Read for Hashed<'_> {
    fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
        let len = self.file.read(out)?;
        self.hasher.update(&out[..len]);
        Ok(len)
    }
}
