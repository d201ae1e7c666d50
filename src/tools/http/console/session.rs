//! The short ZooKeeper session through which the console writes.
//!
//! It connects to this server over a Unix socket pair. The shard treats it as a client with the browser's address and the
//! user's identities. ACLs, quotas, replication and the audit log therefore apply as for any other client.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_lite::future::try_zip;
use hyper::StatusCode;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use zoo_core::ids::{SessionId, Zxid};
use zoo_core::wire::acl::Id;
use zoo_core::wire::connect::{ConnectRequest, PASSWORD_LEN};
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::{ReplyHeader, RequestHeader, Xid};
use zoo_core::wire::jute::{Put, Reader, put_frame};
use zoo_core::wire::op::OpCode;
use zoo_runtime::server::inspector::{Inspector, Unavailable};

use crate::http::failure::Failure;

/// How long an edit may take. Its session also requests this as its timeout.
pub(super) const TIMEOUT: Duration = Duration::from_secs(15);

pub(super) fn outcome_unknown() -> Failure {
    let message = "The server did not confirm the change. It may have succeeded, so reload before you try again.";
    Failure::new(StatusCode::SERVICE_UNAVAILABLE, "CONNECTIONLOSS", message)
}

/// The body of a response, or its error.
type Answer = Result<Vec<u8>, ErrorCode>;

pub(super) struct Session {
    stream: UnixStream,
    last_xid: i32,
}

impl Session {
    pub(super) async fn open(
        inspector: &Inspector,
        peer: SocketAddr,
        identities: Vec<Id<'static>>,
    ) -> Result<Self, Failure> {
        let pair = UnixStream::pair().and_then(|(own, other)| Ok((own, other.into_std()?)));
        let (stream, other) = pair.map_err(|_| Unavailable::Unresponsive)?;
        inspector.connect(other.into(), peer, identities)?;
        let connect = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: Zxid::ZERO,
            timeout_ms: TIMEOUT.as_millis() as i32,
            session: SessionId::NONE,
            password: &[0; PASSWORD_LEN],
            read_only: Some(false),
        };
        let (mut session, mut frame) = (Self { stream, last_xid: 0 }, Vec::new());
        put_frame(&mut frame, |out| connect.encode(out));
        session.exchange(&frame, 1).await.map_err(|_| Failure::not_serving())?;
        Ok(session)
    }

    /// A failure does no harm, because the session then expires by itself.
    pub(super) async fn close(mut self) {
        let _ = self.call(OpCode::CLOSE_SESSION, &[]).await;
    }

    /// Sends a request that consists of a path.
    pub(super) async fn ask(&mut self, op: OpCode, path: &str) -> Result<Vec<u8>, Failure> {
        let mut body = Vec::new();
        body.put_ustring(path);
        self.call(op, &body).await
    }

    /// Sends a request, and returns the body of its response.
    pub(super) async fn call(&mut self, op: OpCode, body: &[u8]) -> Result<Vec<u8>, Failure> {
        Ok(self.call_all(op, &[body]).await?.remove(0)?)
    }

    /// Sends all requests without waiting in between.
    pub(super) async fn call_all(&mut self, op: OpCode, bodies: &[impl AsRef<[u8]>]) -> Result<Vec<Answer>, Failure> {
        let mut frames = Vec::new();
        for body in bodies {
            self.last_xid += 1;
            put_frame(&mut frames, |out| {
                RequestHeader { xid: Xid(self.last_xid), op }.encode(out);
                out.extend_from_slice(body.as_ref());
            });
        }
        let decode = |response: &Vec<u8>| {
            let mut reader = Reader::new(response);
            let code = ReplyHeader::decode(&mut reader).map_err(|_| outcome_unknown())?.err;
            Ok(if code == ErrorCode::OK { Ok(reader.rest().to_vec()) } else { Err(code) })
        };
        self.exchange(&frames, bodies.len()).await.map_err(|_| outcome_unknown())?.iter().map(decode).collect()
    }

    /// Sends `count` frames, and receives as many. The session sets no watch, so those are the responses.
    async fn exchange(&mut self, frames: &[u8], count: usize) -> io::Result<Vec<Vec<u8>>> {
        let (incoming, mut outgoing) = self.stream.split();
        Ok(try_zip(outgoing.write_all(frames), receive(BufReader::new(incoming), count)).await?.1)
    }
}

async fn receive(mut stream: impl AsyncRead + Unpin, count: usize) -> io::Result<Vec<Vec<u8>>> {
    let mut frames = Vec::new();
    for _ in 0..count {
        let mut frame = vec![0; stream.read_u32().await? as usize];
        stream.read_exact(&mut frame).await?;
        frames.push(frame);
    }
    Ok(frames)
}
