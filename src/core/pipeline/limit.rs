//! The limits on memory and on the length of a transaction. Also logs and counts the writes that exceed a limit.

use super::quota::Exceeded;
use super::{Pipeline, Request};
use crate::wire::error_code::ErrorCode;
use crate::wire::multi::first_path_bytes;

/// A limit that a write exceeds. All but a soft quota refuse the write.
pub(super) enum Limit {
    /// A write to this path would add data.
    Memory(String),
    /// The named part of the write is larger than `jute.maxbuffer` allows.
    Size(&'static str),
    /// The volume of the log has no room for a transaction of this many bytes.
    Disk(usize),
    Quota(Exceeded),
    /// This parent has used all its sequence numbers.
    Sequence(String),
}

/// The beginning of a path, which can have a megabyte.
fn shown(path: &str) -> &str {
    &path[..path.floor_char_boundary(256)]
}

impl Pipeline {
    /// Whether requests that add data are rejected with SYSTEMERROR. So one request can exceed the quota.
    #[inline]
    pub fn refuses_growth(&self) -> bool {
        self.headroom == 0 || self.is_at_quota()
    }

    fn is_at_quota(&self) -> bool {
        self.view().approximate_memory() >= self.memory_quota
    }

    /// The limit for the tree's [size](crate::tree::View::approximate_memory), in bytes.
    pub const fn memory_quota(&self) -> u64 {
        self.memory_quota
    }

    /// Sets [`Self::memory_quota`].
    pub const fn set_memory_quota(&mut self, bytes: u64) {
        self.memory_quota = bytes;
    }

    /// How many more bytes the process may take before it has no memory for data, whatever the quota. A queue that stays
    /// below this takes at most half of what everything else leaves, so it never causes a refusal.
    pub const fn headroom(&self) -> usize {
        self.headroom
    }

    /// Sets [`Self::headroom`].
    pub const fn set_headroom(&mut self, bytes: usize) {
        self.headroom = bytes;
    }

    /// Sets the length of the longest transaction for which the volume of the log has room, in bytes.
    pub const fn set_disk_room(&mut self, bytes: usize) {
        self.disk_room = bytes;
    }

    /// The limit that a transaction of `len` bytes exceeds, and the error for its client.
    #[inline]
    pub(super) const fn limit_for_len(&self, len: usize) -> Option<(Limit, ErrorCode)> {
        if len > self.options.txn_bytes_max {
            Some((Limit::Size("transaction"), ErrorCode::BAD_ARGUMENTS))
        } else if len > self.disk_room {
            Some((Limit::Disk(len), ErrorCode::SYSTEM_ERROR))
        } else {
            None
        }
    }

    #[cold]
    pub(super) fn report(&mut self, request: &Request<'_>, limit: &Limit) {
        // The identities of a forwarded request have the client's address too.
        let address = request.identities.iter().find(|id| id.scheme == "ip");
        let (session, client) = (request.session, address.map(|id| &*id.id));
        let first_path = || str::from_utf8(first_path_bytes(request.op, request.body)).ok().map(shown);
        match limit {
            Limit::Memory(path) if self.is_at_quota() => tracing::error!(
                target: "storage",
                %session, client, path = shown(path), tree_bytes = self.view().approximate_memory(), quota_bytes = self.memory_quota,
                "the tree has reached its memory quota, refusing a write that adds data; delete znodes, or raise the \
                 memory limit or zoo.memory.quota"
            ),
            Limit::Memory(path) => tracing::error!(
                target: "storage",
                %session, client, path = shown(path), tree_bytes = self.view().approximate_memory(),
                "memory is nearly full, refusing a write that adds data; delete znodes, or raise the memory limit"
            ),
            Limit::Size(part) => {
                tracing::warn!(
                    target: "client",
                    %session, client, path = first_path(), part, key = "jute.maxbuffer", "write is too large, refusing it"
                );
            }
            Limit::Disk(bytes) => tracing::error!(
                target: "storage",
                %session, client, path = first_path(), bytes,
                "a write needs more than half of the free disk space, refusing it; free disk space"
            ),
            Limit::Sequence(parent) => tracing::error!(
                target: "client",
                %session, client, path = shown(parent),
                "a znode has used all its sequence numbers, refusing a sequential create; delete the znode and create it \
                 again, or let the clients use another one"
            ),
            Limit::Quota(Exceeded { subject, is_bytes, is_hard, usage, limit }) => {
                let path = shown(subject);
                let unit = if *is_bytes { "bytes" } else { "znodes" };
                if !is_hard {
                    return tracing::warn!(target: "client", %session, client, path, usage, limit, unit, "soft quota exceeded");
                }
                tracing::warn!(
                    target: "client",
                    %session, client, path, usage, limit, unit, key = "enforceQuota", "hard quota exceeded, refusing the write"
                );
                if let Some(count) = self.quota_errors.of_path(subject.as_bytes()) {
                    *count += 1;
                }
            }
        }
        self.refused += 1;
    }
}
