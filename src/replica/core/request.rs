//! Requests from this server's own clients.

use crate::pipeline::Request;
use crate::replica::message::{Connect, ConnectionId, Write};

/// A shard's item that is ordered with its connection's other requests, and so may have to wait for the log.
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

/// A write as the pipeline takes it. `bodies` are those of the write's shard batch.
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
