//! Builds the response to a read with a long list in slices, so that other clients and the replica run in between.
//!
//! The read takes effect when it begins. It sets its watches, keeps that version of the tree, and reserves its place in
//! the connection's output. So it is like any other read whose response is slow to arrive: later events wait behind it,
//! and the connection's later requests do not start.
//!
//! A shard has one long read at a time, and never waits for the client to build it. So however many connections ask,
//! there is one partial response, and one old version that is soon released.

use super::Cost;
use crate::pipeline::read::Unfinished;
use crate::replica::message::ConnectionId;
use crate::shard::Shard;
use crate::shard::connection::{Resource, Wait};
use crate::time::Instant;
use crate::tree::Version;
use crate::wire::error_code::ErrorCode;
use crate::wire::header::RequestHeader;

/// A read that has begun. It ends with its last slice, or when its connection is aborted.
pub(crate) struct LongRead {
    pub(crate) connection: ConnectionId,
    version: Version,
    unfinished: Box<Unfinished>,
    header: RequestHeader,
    body: Box<[u8]>,
    received: Instant,
}

impl Shard {
    pub(crate) fn has_long_read(&self, id: ConnectionId) -> bool {
        self.long_read.as_ref().is_some_and(|read| read.connection == id)
    }

    /// Takes over a read that has not finished at once. If the shard already has one, undoes the request instead.
    #[cold]
    pub(super) fn begin_long_read(
        &mut self,
        slot: u32,
        header: RequestHeader,
        body: &[u8],
        mut unfinished: Box<Unfinished>,
    ) -> Result<Cost, Wait> {
        let connection = &mut self.connections[slot];
        if self.long_read.is_some() {
            // The request stays in the input, and will run and be counted again.
            unfinished.remove_watches(&mut self.watches);
            connection.stats.received -= 1;
            self.stats.packets_received -= 1;
            return Err(Wait::For(Resource::LongRead));
        }
        connection.output.reserve();
        connection.output.set_reserved_bytes(unfinished.bytes() + body.len());
        connection.account_buffers();
        let (version, received) = (self.version.clone(), connection.arrived);
        self.long_read =
            Some(LongRead { connection: connection.id, version, unfinished, header, body: body.into(), received });
        Ok(Cost::Unfinished)
    }

    /// One step of the long read. Returns whether another must follow.
    pub(crate) fn continue_long_read(&mut self) -> bool {
        let Some(mut read) = self.long_read.take() else { return false };
        let slot = read.connection.slot;
        let step_bytes = self.options.list_step_bytes();
        let Some((frame, err)) = read.unfinished.resume(&read.version, &mut self.watches, step_bytes) else {
            // The list has a limit of its own, so its growth closes no connection: one that is too long must get its
            // error. But it is the first to go if other buffers need the memory.
            let connection = &mut self.connections[slot];
            connection.output.set_reserved_bytes(read.unfinished.bytes() + read.body.len());
            connection.account_buffers();
            self.long_read = Some(read);
            return true;
        };
        if self.options.is_monitored && err == ErrorCode::OK {
            self.stats.reads.answered(read.header.op, &read.body, &frame);
        }
        self.count_read(slot, read.header, read.version.zxid(), frame.len(), read.received, self.clock.now());
        let connection = &mut self.connections[slot];
        connection.output.fill_reserved(frame);
        connection.account_buffers();
        // The connections that have waited for this read go first.
        self.set_wait(slot, Wait::Slice);
        false
    }
}
