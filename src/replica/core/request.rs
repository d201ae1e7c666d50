//! Requests from this server's own clients.

use crate::pipeline::Request;
use crate::replica::message::{Connect, ConnectionId, Write};

/// A handshake or a write from a shard. It must be processed in order with the other requests of its connection, so it
/// may have to wait in a queue while the log has no space.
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
