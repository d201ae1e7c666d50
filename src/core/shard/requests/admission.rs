//! Decides whether a request may run now, or what it must wait for.

use super::Cost;
use crate::pipeline::{multi_cost, read};
use crate::shard::Shard;
use crate::shard::connection::{Resource, Wait};
use crate::time::Instant;
use crate::tree::View;
use crate::wire::jute::Reader;
use crate::wire::keeper::Filter;
use crate::wire::op::{Class, OpCode};
use crate::wire::request::PathWatchRequest;

/// A response counts as large if it has at least this many bytes of znode data or names.
const LARGE_BYTES: usize = 64 << 10;

/// A list of children counts as large if it has at least this many entries.
const LARGE_CHILDREN: usize = 1000;

impl Shard {
    /// What the shard lacks before it may execute any request of the connection.
    #[inline]
    pub(super) fn missing_resource(&self, slot: u32, now: Instant) -> Option<Resource> {
        if !self.lease.covers(now) {
            return Some(Resource::Lease);
        }
        (!self.is_available(Resource::Version, slot)).then_some(Resource::Version)
    }

    /// Admits a session's request, or returns what it must wait for.
    #[inline]
    pub(super) fn admit(&mut self, slot: u32, op: OpCode, body: &[u8], defers_large: bool) -> Result<(), Wait> {
        let connection = &self.connections[slot];
        if connection.client.is_limited() && !op.class().is_upkeep() && !self.is_available(Resource::Rate, slot) {
            return Err(Wait::For(Resource::Rate));
        }
        let is_first = connection.queue.is_empty();
        if is_first && read::is_read(op) {
            return if defers_large && is_large(&self.version, op, body) { Err(Wait::Slice) } else { Ok(()) };
        }
        let is_login = op.class() == Class::Login;
        let is_small = |cost| is_first && cost < self.options.small_multi_bytes();
        // When a write completes, all reads that were queued after it run in one go. So no large read may be queued.
        if connection.queue.is_full() || is_large(&self.version, op, body) {
            Err(Wait::Responses)
        } else if !self.is_available(Resource::Share, slot) && needs_share(op) && !is_small(body.len()) {
            // A lone small write passes, so a client behind the same proxy as a flood does not wait in its line. It takes no
            // part of the share either, or many such writes would keep the line from ever moving.
            Err(Wait::For(Resource::Share))
        } else if !(is_first && is_login || self.is_available(Resource::Space, slot)) {
            Err(Wait::For(Resource::Space))
        } else if !self.is_available(Resource::Multi, slot) && multi_cost(op, body).is_some_and(|cost| !is_small(cost))
        {
            Err(Wait::For(Resource::Multi))
        } else {
            Ok(())
        }
    }
}

/// Whether the request goes to the replica, and may be delayed.
const fn needs_share(op: OpCode) -> bool {
    !op.class().is_read() && !op.class().is_upkeep()
}

/// Whether the request is a read that may take long, or have a large response.
fn is_large(view: &View, op: OpCode, body: &[u8]) -> bool {
    if !matches!(op, OpCode::GET_DATA | OpCode::GET_CHILDREN | OpCode::GET_CHILDREN2 | OpCode::FILTERED_LIST) {
        return op.class().is_long();
    }
    let mut reader = Reader::new(body);
    let Ok(request) = PathWatchRequest::decode(&mut reader) else { return false };
    // ClickHouse sends this in place of `getChildren`. Only a filter makes it look up every child.
    if op == OpCode::FILTERED_LIST && reader.rest() != [Filter::All as u8] {
        return true;
    }
    // In a read, the empty path means the root.
    view.znode(if request.path.is_empty() { "/" } else { &request.path }).is_some_and(|znode| match op {
        OpCode::GET_DATA => znode.data().is_some_and(|data| data.len() >= LARGE_BYTES),
        // A single name can be as long as a request.
        _ => znode.num_children() >= LARGE_CHILDREN || znode.children().map(str::len).sum::<usize>() >= LARGE_BYTES,
    })
}

/// The cost of a read, given the length of its response. It is `Long` whenever [`is_large`] holds for a
/// permitted read, but needs no second lookup.
#[inline]
pub(super) fn cost_of_read(op: OpCode, len: usize) -> Cost {
    // Each name takes at least its length field.
    let is_long = len >= LARGE_CHILDREN * size_of::<i32>() || op.class().is_long();
    if is_long { Cost::Long } else { Cost::Short }
}
