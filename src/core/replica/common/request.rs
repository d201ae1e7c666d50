//! Represents the handshakes and writes of this server's own clients, and converts the writes to pipeline requests.

use std::sync::Arc;

use crate::pipeline::Request;
use crate::replica::message::{Connect, ConnectionId, Write};

/// A handshake or a write from a shard. Either one may have to wait in a queue until the log has space. The requests of
/// one connection must still be processed in order.
pub(crate) enum ClientRequest {
    Connect(Connect),
    Write(Write),
}

impl ClientRequest {
    pub(crate) const fn connection(&self) -> ConnectionId {
        match self {
            Self::Connect(connect) => connect.connection,
            Self::Write(write) => write.connection,
        }
    }
}

/// A write that may have to be handled later, with the request bodies of its shard batch.
pub(crate) type SavedWrite = (Arc<Vec<u8>>, Write);

/// Converts a shard's write to a request for the pipeline. `bodies` holds the request bodies of the shard batch in
/// which the write arrived.
pub(crate) fn request_of<'a>(bodies: &'a [u8], write: &'a Write) -> Request<'a> {
    Request {
        session: write.session,
        xid: write.xid,
        op: write.op,
        body: &bodies[write.body.clone()],
        identities: &write.identities,
        owner: write.connection.owner(),
    }
}
