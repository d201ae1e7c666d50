//! The digest of a tree (Apache's `DigestCalculator` and `AdHash`): a CRC32 for each znode, and their wrapping sum.
//!
//! A znode stores its CRC, which covers its path, data and stat, in that order. A CRC is linear. So when only the stat
//! changes, only the 60 bytes of its difference must be hashed. This case is common, because a parent's stat changes
//! whenever a child is created or deleted.
//!
//! Znodes below `/zookeeper` are excluded, because each server updates quotas there independently. `/zookeeper` itself
//! is included.

use std::collections::VecDeque;

use crc32fast::Hasher;
use smallvec::SmallVec;

use super::stat::StatPersisted;
use crate::ids::Zxid;
use crate::time::WallTime;

/// The number of zxids between digest samples (`DataTree.DIGEST_LOG_INTERVAL`).
pub const HISTORY_INTERVAL: i64 = 128;
/// The number of samples kept. A new one replaces the oldest (`DataTree.DIGEST_LOG_LIMIT`).
pub const HISTORY_MAX: usize = 1024;
/// The bytes of a stat that a digest covers.
const STAT_LEN: usize = 60;
/// A path and data of this length are copied in front of the stat, because one pass over all is faster than three.
const JOINED_BYTES_MAX: usize = 196;
/// Hashing this much data again is faster than combining two CRCs.
const REHASHED_BYTES_MAX: usize = 1024;

/// A sum of znode digests, in two variants. Apache hashes a path in the JVM's default charset. Before Java 18, that is
/// ASCII unless the locale says otherwise, and every other character becomes `?`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sum {
    pub(super) utf8: u64,
    pub(super) ascii: u64,
}

impl Sum {
    pub(super) const fn wrapping_add(self, other: Self) -> Self {
        Self { utf8: self.utf8.wrapping_add(other.utf8), ascii: self.ascii.wrapping_add(other.ascii) }
    }

    pub(super) const fn wrapping_sub(self, other: Self) -> Self {
        Self { utf8: self.utf8.wrapping_sub(other.utf8), ascii: self.ascii.wrapping_sub(other.ascii) }
    }
}

/// Converts a znode's `digest` to the ASCII variant.
#[cold]
pub(super) fn to_ascii(digest: u32, path: &str, data: &[u8], stat: &StatPersisted) -> u32 {
    let (mut ascii, mut len) = (SmallVec::<u8, 256>::from(path.as_bytes()), 0);
    let bytes = ascii.as_mut_slice();
    for byte in path.bytes() {
        bytes[len] = if byte.is_ascii() { byte } else { b'?' };
        // A character has one byte that does not begin with the bits 10.
        len += usize::from(byte >> 6 != 0b10);
    }
    let mut hasher = Hasher::new();
    hasher.update(&bytes[..len]);
    if data.len() <= REHASHED_BYTES_MAX {
        hasher.update(data);
        hasher.update(&encode(stat));
        return hasher.finalize();
    }
    // A CRC is linear, so the data need not be read again.
    let mut hasher = Hasher::new_with_initial(crc32fast::hash(path.as_bytes()) ^ hasher.finalize());
    hasher.combine(&Hasher::new_with_initial_len(digest, (data.len() + STAT_LEN) as u64));
    hasher.finalize()
}

/// Whether a znode is left out of the digest.
pub(super) fn is_excluded(path: &str) -> bool {
    path.starts_with("/zookeeper/")
}

/// A znode's digest. The root's path is hashed as "".
#[inline]
pub(super) fn node_digest(path: &str, data: Option<&[u8]>, stat: &StatPersisted) -> u32 {
    let path = if path == "/" { &[] } else { path.as_bytes() };
    let data = data.unwrap_or_default();
    let mut hasher = Hasher::new();
    if path.len() + data.len() <= JOINED_BYTES_MAX {
        let mut joined = [0; JOINED_BYTES_MAX + STAT_LEN];
        let (front, back) = joined.split_at_mut(JOINED_BYTES_MAX);
        let start = front.len() - data.len() - path.len();
        front[start..][..path.len()].copy_from_slice(path);
        front[start + path.len()..].copy_from_slice(data);
        back.copy_from_slice(&encode(stat));
        hasher.update(&joined[start..]);
    } else {
        hasher.update(path);
        hasher.update(data);
        hasher.update(&encode(stat));
    }
    hasher.finalize()
}

/// What a znode's `digest` becomes if only its stat changes.
#[inline]
pub(super) fn with_stat(digest: u32, before: &StatPersisted, after: &StatPersisted) -> u32 {
    let difference = StatPersisted {
        czxid: Zxid(before.czxid.0 ^ after.czxid.0),
        mzxid: Zxid(before.mzxid.0 ^ after.mzxid.0),
        ctime: WallTime(before.ctime.0 ^ after.ctime.0),
        mtime: WallTime(before.mtime.0 ^ after.mtime.0),
        pzxid: Zxid(before.pzxid.0 ^ after.pzxid.0),
        ephemeral_owner: before.ephemeral_owner ^ after.ephemeral_owner,
        version: before.version ^ after.version,
        cversion: before.cversion ^ after.cversion,
        aversion: before.aversion ^ after.aversion,
    };
    // CRC32 inverts its state at the start and at the end. Only the part between is linear.
    let mut hasher = Hasher::new_with_initial(!0);
    hasher.update(&encode(&difference));
    digest ^ !hasher.finalize()
}

#[inline]
fn encode(stat: &StatPersisted) -> [u8; STAT_LEN] {
    let mut bytes = [0; STAT_LEN];
    let (longs, rest) = bytes.split_at_mut(40);
    let numbers = [stat.czxid.0, stat.mzxid.0, stat.pzxid.0, stat.ctime.0, stat.mtime.0];
    for (slot, number) in longs.as_chunks_mut().0.iter_mut().zip(numbers) {
        *slot = number.to_be_bytes();
    }
    let (ints, owner) = rest.split_at_mut(12);
    for (slot, number) in ints.as_chunks_mut().0.iter_mut().zip([stat.version, stat.cversion, stat.aversion]) {
        *slot = number.to_be_bytes();
    }
    owner.copy_from_slice(&stat.ephemeral_owner.to_be_bytes());
    bytes
}

/// The digest of the tree immediately after a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ZxidDigest {
    /// The zxid of the transaction.
    pub zxid: Zxid,
    /// The sum of the digests of all znodes.
    pub digest: u64,
}

/// Digest samples that let operators compare servers (the `hash` command).
#[derive(Default)]
pub(super) struct History(VecDeque<ZxidDigest>);

impl History {
    /// Records the digest if `zxid` is a multiple of the sampling interval.
    pub(super) fn note(&mut self, zxid: Zxid, digest: u64) {
        if zxid.0 % HISTORY_INTERVAL == 0 {
            if self.0.len() == HISTORY_MAX {
                self.0.pop_front();
            }
            self.0.push_back(ZxidDigest { zxid, digest });
        }
    }

    /// Drops the samples after `to`.
    pub(super) fn rewind(&mut self, to: Zxid) {
        while self.0.back().is_some_and(|sample| sample.zxid > to) {
            self.0.pop_back();
        }
    }

    /// The digest samples, oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = ZxidDigest> {
        self.0.iter().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_digest_is_the_crc_of_path_data_and_stat() {
        let stat = StatPersisted {
            czxid: Zxid(1),
            mzxid: Zxid(2),
            ctime: WallTime(4),
            mtime: WallTime(5),
            version: 6,
            cversion: 7,
            aversion: 8,
            ephemeral_owner: -9,
            pzxid: Zxid(3),
        };
        let mut all = b"/adata".to_vec();
        for number in 1..=5_i64 {
            all.extend(number.to_be_bytes());
        }
        for number in 6..=8_i32 {
            all.extend(number.to_be_bytes());
        }
        all.extend((-9_i64).to_be_bytes());
        assert_eq!(node_digest("/a", Some(b"data"), &stat), crc32fast::hash(&all));
        let other = StatPersisted { cversion: -1, ..StatPersisted::default() };
        assert_eq!(with_stat(node_digest("/a", Some(b"data"), &other), &other, &stat), crc32fast::hash(&all));
        for data in [&b"data"[..], &[7; REHASHED_BYTES_MAX + 1]] {
            let digest = |path| node_digest(path, Some(data), &stat);
            assert_eq!(to_ascii(digest("/ä/b€"), "/ä/b€", data, &stat), digest("/?/b?"));
        }
        for len in 0..2 * JOINED_BYTES_MAX {
            let data = Vec::from_iter((0..len).map(|at| at as u8));
            let whole = [b"/a", &data[..], &encode(&stat)].concat();
            assert_eq!(node_digest("/a", Some(&data), &stat), crc32fast::hash(&whole), "{len} bytes");
        }
        assert_eq!(node_digest("/", None, &stat), node_digest("", None, &stat), "the root counts as the empty path");
        assert!(is_excluded("/zookeeper/config") && !is_excluded("/zookeeper") && !is_excluded("/zookeeper2"));
    }

    #[test]
    fn the_history_keeps_the_last_samples() {
        let mut history = History::default();
        for zxid in 1..=(HISTORY_MAX as i64 + 2) * HISTORY_INTERVAL {
            history.note(Zxid(zxid), zxid.cast_unsigned());
        }
        assert_eq!(history.iter().count(), HISTORY_MAX);
        assert_eq!(history.iter().next(), Some(ZxidDigest { zxid: Zxid(3 * 128), digest: 3 * 128 }));
        history.rewind(Zxid(4 * 128 + 5));
        assert_eq!(history.iter().last(), Some(ZxidDigest { zxid: Zxid(4 * 128), digest: 4 * 128 }));
    }
}
