//! Decides whether a request may run now, or what it must wait for.

use super::Cost;
use crate::pipeline::{multi_cost, read};
use crate::shard::Shard;
use crate::shard::clients::{WRITE_BYTES_MIN, Weight};
use crate::shard::connection::memory::SMALL_BYTES;
use crate::shard::connection::{Resource, Wait};
use crate::time::Instant;
use crate::tree::View;
use crate::wire::jute::Reader;
use crate::wire::keeper::Filter;
use crate::wire::op::{Class, OpCode};

/// A response counts as large if it has at least this many bytes of znode data or names.
const LARGE_BYTES: usize = 64 << 10;

/// A list of children counts as large if it has at least this many entries.
const LARGE_CHILDREN: usize = 1000;

/// A shorter response needs no memory set aside. Counting it would cost a write to memory that all shards share.
const PROMISED_MIN: usize = 256;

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
        let queue = &self.connections[slot].queue;
        let has_memory = self.memory.admits_response() || op.class().is_upkeep();
        if queue.is_empty() && has_memory && !defers_large {
            return Ok(0);
        }
        let bytes = expected_bytes(&self.version, op, body);
        if bytes >= LARGE_BYTES && !queue.is_empty() || queue.promised() >= LARGE_BYTES && self.memory.is_tight() {
            // When a write completes, all reads that were queued after it run in one go.
            Err(Wait::Responses)
        } else if !has_memory && bytes + queue.promised() >= SMALL_BYTES {
            Err(Wait::For(Resource::ResponseMemory))
        } else if bytes >= LARGE_BYTES && defers_large {
            Err(Wait::Slice)
        } else {
            Ok(if bytes < PROMISED_MIN { 0 } else { bytes })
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
        if connection.wait != Wait::For(Resource::RequestMemory) {
            let must_queue = start.len() >= SMALL_BYTES && connection.receiving == 0 && self.memory.is_tight();
            return if must_queue { Wait::For(Resource::RequestMemory) } else { Wait::Input };
        }
        // It is this connection's turn. It gets all that it needs, or half-read requests could wait for each other.
        connection.set_receiving(start.first_chunk().map_or(0, |len| u32::from_be_bytes(*len) as usize));
        Wait::Input
    }
}

/// About how long the response to a read will be. It is at least [`LARGE_BYTES`] for a read that may take long.
pub(super) fn expected_bytes(view: &View, op: OpCode, body: &[u8]) -> usize {
    let is_list = matches!(op, OpCode::GET_CHILDREN | OpCode::GET_CHILDREN2 | OpCode::FILTERED_LIST);
    if !is_list && !matches!(op, OpCode::GET_DATA | OpCode::GET_ACL) {
        return if op.class().is_long() { LARGE_BYTES } else { 0 };
    }
    let mut reader = Reader::new(body);
    let Ok(path) = reader.path() else { return 0 };
    // ClickHouse sends this in place of `getChildren`. Only a filter makes it look up every child.
    if op == OpCode::FILTERED_LIST && reader.rest().get(1..) != Some(&[Filter::All as u8]) {
        return LARGE_BYTES;
    }
    // In a read, the empty path means the root.
    view.znode(if path.is_empty() { "/" } else { &path }).map_or(0, |znode| match op {
        OpCode::GET_DATA => znode.data().map_or(0, <[u8]>::len),
        OpCode::GET_ACL => view.acl(znode.acl_id()).list.as_bytes().len(),
        _ if znode.num_children() >= LARGE_CHILDREN => LARGE_BYTES,
        // A single name can be as long as a request.
        _ => znode.children().map(|name| size_of::<i32>() + name.len()).sum(),
    })
}

/// The cost of a read, given the length of its response. It is `Long` for every large read
/// that is permitted, but needs no second lookup.
#[inline]
pub(super) fn cost_of_read(op: OpCode, len: usize) -> Cost {
    // Each name takes at least its length field.
    let is_long = len >= LARGE_CHILDREN * size_of::<i32>() || op.class().is_long();
    if is_long { Cost::Long } else { Cost::Short }
}
