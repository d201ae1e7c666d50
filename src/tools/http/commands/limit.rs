//! The admin command `limit`, which sets or removes a limit on one client. The limit applies to this server until it restarts.

use std::num::NonZeroU64;

use serde::Deserialize;
use serde_json::Value;
use zoo_core::shard::{ClientName, LIMITS_MAX, Limit, TooManyLimits};
use zoo_runtime::admin::command::Command;
use zoo_runtime::fields;

use super::access;
use super::reply::{self, Refusal};
use crate::http::context::Context;
use crate::http::exchange::{Peer, Request};

/// The body of the request.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Change {
    client: String,
    /// A number, or a text such as `5k`.
    requests: Option<Value>,
    bytes: Option<Value>,
    remove: bool,
    /// Accepts a client that this server does not know.
    force: bool,
    /// Changes nothing, and only reports whether the client is known and limited.
    check: bool,
}

impl Change {
    fn limit(&self) -> Result<Limit, String> {
        let rate = |value: &Option<Value>| -> Result<Option<NonZeroU64>, String> {
            let text = value.as_ref().map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
            text.as_deref().map(Limit::parse_rate).transpose()
        };
        let client = self.client.parse::<ClientName>().map_err(|error| error.to_string())?;
        let limit = Limit { client, requests: rate(&self.requests)?, bytes: rate(&self.bytes)? };
        if limit.requests.or(limit.bytes).is_some() == self.remove {
            return Err("give a rate for requests or bytes, or else remove the limit".to_owned());
        }
        Ok(limit)
    }
}

pub(super) async fn run(context: &Context, peer: &Peer, request: Request) -> reply::Result {
    let audit = access::authorize(context, peer, Command::Limit, request.headers()).await?;
    let change: Change = match reply::posted(Command::Limit, request).await {
        Ok(change) => change,
        Err(response) => return Ok(response),
    };
    let (limit, inspector) = (change.limit().map_err(Refusal::invalid)?, context.inspector()?);
    let (client, is_known) = (limit.client.clone(), inspector.knows(limit.client.clone()).await?);
    let all = inspector.limits().all();
    let is_limited = all.iter().any(|limit| limit.client == client);
    if !change.remove && !is_limited && all.len() == LIMITS_MAX {
        return Err(Refusal::invalid(TooManyLimits));
    }
    if !change.check {
        if change.remove && !is_limited {
            return Err(Refusal::invalid(format!("{client} has no limit on this server")));
        }
        if !(is_known || is_limited || change.force) {
            return Err(Refusal::invalid(format!("this server has not seen {client} in the last minute")));
        }
        let (requests, bytes) = (limit.requests.map(u64::from), limit.bytes.map(u64::from));
        let result = inspector.limits().set(limit);
        audit.finished(result.is_ok());
        result.map_err(Refusal::invalid)?;
        let (peer, what) =
            (peer.address, if change.remove { "removed the limit on a client" } else { "limited a client" });
        tracing::warn!(target: "server", %peer, %client, requests, bytes, "{what}");
    }
    Ok(reply::ok(Command::Limit.success(fields!["known" => is_known, "was_limited" => is_limited])))
}
