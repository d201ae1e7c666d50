//! The admin command `shed_connections`, which closes a part of the client connections. An operator uses it to spread
//! the clients over the members again, for example after a rolling restart.

use hyper::{Method, StatusCode};
use serde_json::Value;
use zoo_runtime::admin::command::Command;
use zoo_runtime::fields;

use super::{access, reply};
use crate::http::context::Context;
use crate::http::exchange::{JSON, Peer, Request, method_not_allowed, read_body, whole};

const COMMAND: Command = Command::ShedConnections;

const BODY_BYTES_MAX: usize = 4096;

pub(super) async fn run(context: &Context, peer: &Peer, request: Request) -> reply::Result {
    let audit = access::authorize(context, peer, COMMAND, request.headers()).await?;
    if request.method() != Method::POST {
        return Ok(method_not_allowed("POST"));
    }
    let percentage = match read_body(request.into_body(), BODY_BYTES_MAX).await.map(|body| percentage(&body)) {
        Ok(Ok(percentage)) => percentage,
        Ok(Err(error)) => return Ok(whole(StatusCode::BAD_REQUEST, JSON, COMMAND.failure(&error))),
        Err(response) => return Ok(response),
    };
    audit.invoked();
    let result = async { context.inspector()?.shed_connections(percentage).await }.await;
    audit.finished(result.is_ok());
    let closed = result?;
    tracing::info!(target: "server", peer = %peer.address, percentage, closed, "shed client connections");
    let requested = u64::from(percentage);
    Ok(reply::ok(COMMAND.success(fields!["connections_shed" => closed, "percentage_requested" => requested])))
}

/// Reads `{"percentage": N}`. The errors are Apache's.
fn percentage(body: &[u8]) -> Result<u8, String> {
    let body: Value = serde_json::from_slice(body)
        .map_err(|error| format!("Invalid JSON or failed to read request body: {error}"))?;
    let value = body.get("percentage").ok_or("Missing required field: percentage")?;
    let number = value.as_f64().or_else(|| value.as_str()?.parse().ok());
    let valid = number.filter(|number| (0.0..=100.0).contains(number));
    Ok(valid.ok_or("Percentage must be between 0 and 100")? as u8)
}
