//! The `snapshot` command. It encodes the tree in Apache's snapshot format, and either sends the result to the client
//! or saves it on the server.
//!
//! A download does not hold the whole snapshot in memory. A worker thread writes it to a scratch file, and then stays
//! only a few slices ahead of the client.

use std::io::{self, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::body::{Frame, SizeHint};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::task::spawn_blocking;
use zoo_runtime::admin::command::Command;
use zoo_runtime::admin::json::Fields;
use zoo_runtime::admin::metrics::Counter;
use zoo_runtime::os::clock;
use zoo_runtime::server::audit::AdminRecorder;
use zoo_runtime::server::backup::{self, Backup};

use super::reply::{self, check_serving};
use crate::http::command_state::Permit;
use crate::http::context::Context;
use crate::http::exchange::{Body, Peer, Request, Response, WithHeader, parameter};
use crate::http::options::Access;

const COMMAND: Command = Command::Snapshot;

/// Maximum number of snapshot slices that are queued for the client. Each slice has about 256 KiB.
const SLICES_MAX: usize = 4;

/// While the worker waits for the client, it checks the memory this often.
const WAIT: Duration = Duration::from_millis(2);

pub(super) async fn run(context: &Arc<Context>, peer: &Peer, request: Request, audit: AdminRecorder) -> reply::Result {
    let options = &context.options.commands;
    if options.snapshot == Access::Nobody {
        let error = "The command is disabled by admin.snapshot.enabled=false";
        return Ok(reply::refusal(StatusCode::SERVICE_UNAVAILABLE, COMMAND.name(), error));
    }
    let permit = match context.commands.snapshots.admit(clock::now(), options.interval) {
        Ok(permit) => permit,
        Err(too_soon) => {
            context.count(Counter::SnapshotsRateLimited);
            return Ok(too_soon.response(COMMAND));
        }
    };
    let is_streaming = parameter(&request, "streaming").is_none_or(|value| value.eq_ignore_ascii_case("true"));
    let capture = |inspection| check_serving(COMMAND, &inspection).map(|()| Backup::new(inspection));
    let backup = context.inspect(COMMAND.four_letter(), capture).await??;
    let (zxid, folder) = (backup.zxid(), options.backup_folder.clone());
    let scratch = context.inspector()?.snapshot_folder();
    let prepare = move || -> io::Result<_> {
        let prepared = if is_streaming {
            backup.spool(&scratch).map(|(size, source)| (size, Some((source, permit))))
        } else {
            backup.save(&folder).map(|size| (size, None))
        };
        // Write the audit record on the worker thread, which keeps running even if the client disconnects.
        audit.finished(prepared.is_ok());
        prepared
    };
    let (size, unsent) = match spawn_blocking(prepare).await.unwrap_or_else(|error| Err(error.into())) {
        Ok(prepared) => prepared,
        Err(error) => return Ok(failed(context, &error)),
    };
    tracing::info!(target: "server", peer = %peer.address, %zxid, size, is_streaming, "took snapshot for admin command");
    let mut response = match unsent {
        Some((source, permit)) => stream(source, size, permit),
        None => reply::ok(COMMAND.success(Fields::new())),
    };
    let headers = response.headers_mut();
    headers.insert("last_zxid", HeaderValue::try_from(zxid.to_string()).expect("a zxid is printed in ASCII"));
    headers.insert("snapshot_size", size.into());
    Ok(response)
}

fn failed(context: &Context, error: &io::Error) -> Response {
    context.count(Counter::SnapshotErrors);
    let folder = context.options.commands.backup_folder.display();
    tracing::error!(target: "http", %folder, %error, "cannot save snapshot for admin command");
    let error = format!("Cannot save the snapshot in {folder}: {error}");
    reply::refusal(StatusCode::INTERNAL_SERVER_ERROR, COMMAND.name(), &error)
}

fn stream(source: backup::Download, size: u64, permit: Permit) -> Response {
    let (sender, slices) = mpsc::channel(SLICES_MAX);
    // The worker waits while the client is not reading, until the idle timeout closes the connection.
    spawn_blocking(move || {
        if let Err(error) = source.send(&mut Upstream(sender))
            && error.kind() != io::ErrorKind::BrokenPipe
        {
            tracing::error!(target: "http", %error, "cannot finish the download of a snapshot");
        }
    });
    let body = Download { slices, left: size, _permit: permit };
    Response::new(Body::Stream(body.boxed_unsync())).with_header(CONTENT_TYPE, "application/octet-stream")
}

/// The writer through which the worker thread sends the encoded snapshot to a [`Download`].
struct Upstream(mpsc::Sender<Bytes>);

impl Write for Upstream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.0.try_reserve() {
            Ok(place) => place.send(Bytes::copy_from_slice(bytes)),
            Err(TrySendError::Closed(())) => return Err(io::ErrorKind::BrokenPipe.into()),
            Err(TrySendError::Full(())) => {
                std::thread::sleep(WAIT);
                return Err(io::ErrorKind::Interrupted.into());
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The response body that streams a snapshot. Its length is announced in advance, so that the client can detect a
/// truncated download.
struct Download {
    slices: mpsc::Receiver<Bytes>,
    left: u64,
    _permit: Permit,
}

impl hyper::body::Body for Download {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let slice = task::ready!(self.slices.poll_recv(cx));
        self.left = self.left.saturating_sub(slice.as_ref().map_or(0, Bytes::len) as u64);
        let is_cut_short = (self.left > 0).then(|| Err(io::ErrorKind::UnexpectedEof.into()));
        Poll::Ready(slice.map(|slice| Ok(Frame::data(slice))).or(is_cut_short))
    }

    fn is_end_stream(&self) -> bool {
        self.left == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}
