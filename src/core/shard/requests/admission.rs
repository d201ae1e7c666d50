//! Decides whether a request may run now, or what it must wait for.

use super::Cost;
use crate::pipeline::{multi_cost, read};
use crate::shard::clients::{WRITE_BYTES_MIN, Weight};
use crate::shard::connection::memory::SMALL_BYTES;
use crate::shard::connection::{Resource, Wait};
use crate::shard::{Connection, Shard};
use crate::time::Instant;
use crate::tree::{View, Znode};
use crate::wire::jute::Reader;
use crate::wire::keeper::Filter;
use crate::wire::op::{Class, OpCode};

/// A response counts as large if it has at least this many bytes of znode data or names.
pub(super) const LARGE_BYTES: usize = 64 << 10;

/// A list of children counts as large if it has at least this many entries.
const LARGE_CHILDREN: usize = 1000;

/// A shorter response needs no memory set aside. Counting it would cost a write to memory that all shards share.
const PROMISED_MIN: usize = 256;

/// The admission looks at each operation of a `multiRead` that joins the queue. For this size, that takes a millisecond.
const QUEUED_MULTI_BYTES_MAX: usize = 256 << 10;

/// A request that may run.
#[derive(Clone, Copy)]
pub(super) enum Admitted {
    /// If it has to wait for a write, this many bytes are set aside for its response.
    Read(usize),
    /// Any other request.
    Write(Weight),
}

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
    pub(super) fn admit(&mut self, slot: u32, op: OpCode, body: &[u8], defers_large: bool) -> Result<Admitted, Wait> {
        let connection = &self.connections[slot];
        if connection.client.is_limited() && !op.class().is_upkeep() && !self.is_available(Resource::Rate, slot) {
            return Err(Wait::For(Resource::Rate));
        }
        let is_first = connection.queue.is_empty();
        if !is_first && connection.queue.is_full(self.clients.window.growth()) {
            return Err(Wait::Responses);
        }
        let is_answered_at_once = is_first && (read::is_read(op) || op.class() == Class::Login);
        if !is_answered_at_once && !self.is_available(Resource::Space, slot) {
            Err(Wait::For(Resource::Space))
        } else if read::is_read(op) {
            self.admit_read(slot, op, body, defers_large).map(Admitted::Read)
        } else {
            self.admit_write(slot, op, body).map(Admitted::Write)
        }
    }

    #[inline]
    fn admit_read(&self, slot: u32, op: OpCode, body: &[u8], defers_large: bool) -> Result<usize, Wait> {
        let Connection { queue, unbuilt, .. } = &self.connections[slot];
        // The missed events of a `setWatches` can be longer than its body.
        let has_memory = self.memory.admits_response() || op.class().is_upkeep() && body.len() < SMALL_BYTES;
        if queue.is_empty() && has_memory && !defers_large {
            return Ok(0);
        }
        let (bytes, promised_max) = (expected_bytes(&self.version, op, body), self.memory.promised_max());
        let is_full = || match self.memory.is_tight() {
            true => bytes.max(queue.promised()) >= LARGE_BYTES,
            false => queue.promised() + unbuilt >= promised_max,
        };
        if !queue.is_empty() && (is_full() || !can_queue(op, body)) {
            Err(Wait::Responses)
        } else if !has_memory && bytes + queue.promised() >= SMALL_BYTES {
            Err(Wait::For(Resource::ResponseMemory))
        } else if bytes >= LARGE_BYTES && defers_large {
            Err(Wait::Slice)
        } else {
            let is_queued_multi = op == OpCode::MULTI_READ && !queue.is_empty();
            let bytes = if is_queued_multi { read::multi_read_bytes(&self.version, body) } else { bytes };
            Ok(if bytes < PROMISED_MIN { 0 } else { bytes.min(promised_max) })
        }
    }

    #[inline]
    fn admit_write(&mut self, slot: u32, op: OpCode, body: &[u8]) -> Result<Weight, Wait> {
        let (connection, cost) = (&self.connections[slot], multi_cost(op, body));
        let (bytes, identities) = (cost.unwrap_or(body.len()), connection.identities.bytes());
        if connection.queue.is_empty() && bytes < self.options.lone_bytes_max() {
            // A lone small write passes, so a client behind the same proxy as a flood does not wait in its line. It takes no
            // part of the share either, or many such writes would keep the line from ever moving.
            Ok(Weight::default())
        } else if op.class().is_upkeep() || self.clients.admit(connection.id, &connection.client, cost.is_some()) {
            let multis = cost.map_or(0, |cost| cost + identities);
            Ok(Weight { client: WRITE_BYTES_MIN.max(bytes + identities), multis })
        } else {
            Err(Wait::Share)
        }
    }

    /// What a connection waits for whose input is the `start` of a request.
    #[inline]
    pub(super) fn admit_rest(&mut self, slot: u32, start: &[u8]) -> Wait {
        let connection = &mut self.connections[slot];
        let len = start.first_chunk().map_or(0, |len| u32::from_be_bytes(*len) as usize);
        if connection.wait != Wait::For(Resource::RequestMemory) {
            let must_queue = len >= SMALL_BYTES && connection.receiving == 0 && self.memory.is_tight();
            return if must_queue { Wait::For(Resource::RequestMemory) } else { Wait::Input };
        }
        // It is this connection's turn. It gets all that it needs, or half-read requests could wait for each other.
        connection.set_receiving(len);
        Wait::Input
    }
}

/// Whether a read can wait in the queue, so that the writes after it may start. It must then take effect at once when the
/// write before it completes. That would take too long for many watches.
fn can_queue(op: OpCode, body: &[u8]) -> bool {
    match op {
        OpCode::MULTI_READ => body.len() <= QUEUED_MULTI_BYTES_MAX && !read::multi_read_has_watches(body),
        _ => op.class() != Class::SetWatches,
    }
}

/// About how long the response to a read will be. It is at least [`LARGE_BYTES`] for a read that may take long.
pub(super) fn expected_bytes(view: &View, op: OpCode, body: &[u8]) -> usize {
    let is_list = matches!(op, OpCode::GET_CHILDREN | OpCode::GET_CHILDREN2 | OpCode::FILTERED_LIST);
    if !is_list && !is_whole(op) {
        return if op.class().is_long() { LARGE_BYTES } else { 0 };
    }
    let mut reader = Reader::new(body);
    let Ok(path) = reader.path() else { return 0 };
    // ClickHouse sends this in place of `getChildren`. Only a filter makes it look up every child.
    let has_filter = op == OpCode::FILTERED_LIST && reader.rest().get(1..) != Some(&[Filter::All as u8]);
    read_znode(view, &path).map_or(0, |znode| match op {
        OpCode::GET_DATA => znode.data().map_or(0, <[u8]>::len),
        OpCode::GET_ACL => view.acl(znode.acl_id()).list.as_bytes().len(),
        OpCode::GET_ALL_CHILDREN_NUMBER => LARGE_BYTES * usize::from(znode.num_children() > 0),
        _ if has_filter || znode.num_children() >= LARGE_CHILDREN => LARGE_BYTES.max(znode.list_bytes()),
        _ => znode.list_bytes(),
    })
}

/// Whether a read can be large, but has no slices.
pub(super) const fn is_whole(op: OpCode) -> bool {
    matches!(op, OpCode::GET_DATA | OpCode::GET_ACL | OpCode::GET_ALL_CHILDREN_NUMBER)
}

/// The znode that a read of `path` means. The empty path is the root.
pub(super) fn read_znode<'v>(view: &'v View, path: &str) -> Option<&'v Znode> {
    view.znode(if path.is_empty() { "/" } else { path })
}

/// The cost of a read, given the length of its response. It is `Long` for every large read
/// that is permitted, but needs no second lookup.
#[inline]
pub(super) fn cost_of_read(op: OpCode, len: usize) -> Cost {
    // Each name takes at least its length field.
    let is_long = len >= LARGE_CHILDREN * size_of::<i32>() || op.class().is_long();
    if is_long { Cost::Long } else { Cost::Short }
}
