//! The admin command `transfer`, with which this member yields the leadership or asks for it. The response says only that
//! the transfer has begun.

use hyper::StatusCode;
use serde::Deserialize;
use serde_json::json;
use zoo_runtime::admin::FourLetterCommand;
use zoo_runtime::admin::command::Command;
use zoo_runtime::fields;

use super::access;
use super::reply;
use crate::http::context::Context;
use crate::http::exchange::{Peer, Request, json_text};

/// The body of the request.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Transfer {
    /// Whether this member is to lead afterwards.
    lead: bool,
}

pub(super) async fn run(context: &Context, peer: &Peer, request: Request) -> reply::Result {
    let audit = access::authorize(context, peer, Command::Transfer, request.headers()).await?;
    let Transfer { lead } = match reply::posted(Command::Transfer, request).await {
        Ok(transfer) => transfer,
        Err(response) => return Ok(response),
    };
    audit.invoked();
    let command = if lead { FourLetterCommand::Rqld } else { FourLetterCommand::Ydld };
    let refused = context.inspect(command, |inspection| inspection.status.transfer_refused).await;
    audit.finished(matches!(refused, Ok(None)));
    match refused? {
        Some(why) => {
            let body = json!({ "command": Command::Transfer.name(), "error": why.to_string(), "reason": why });
            Ok(json_text(StatusCode::CONFLICT, &body.to_string()))
        }
        None => Ok(reply::ok(Command::Transfer.success(fields!["lead" => lead]))),
    }
}
