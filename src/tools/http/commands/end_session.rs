//! The admin command `end_session`, which ends a session of any member as if it had expired. The response follows the commit.

use std::time::Duration;

use hyper::StatusCode;
use serde::Deserialize;
use serde_json::json;
use zoo_core::ids::SessionId;
use zoo_core::replica::NotEnded;
use zoo_runtime::admin::command::Command;
use zoo_runtime::server::inspector::Unavailable;

use super::access;
use super::reply::{self, Refusal};
use crate::http::context::Context;
use crate::http::exchange::{Peer, Request, json_text};

const COMMAND: Command = Command::EndSession;

/// With the default settings, this outlasts the wait for a silent member. The console waits 20 s for a response.
const TIMEOUT: Duration = Duration::from_secs(18);

/// The body of the request.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wanted {
    /// A text, because many JSON libraries would round such a number.
    session: String,
}

pub(super) async fn run(context: &Context, peer: &Peer, request: Request) -> reply::Result {
    let audit = access::authorize(context, peer, COMMAND, request.headers()).await?;
    let session: SessionId = match reply::posted(COMMAND, request).await {
        Ok(Wanted { session }) => session.parse().map_err(Refusal::invalid)?,
        Err(response) => return Ok(response),
    };
    let (inspector, audit, peer) = (context.inspector()?, audit.ending(session), peer.address);
    audit.invoked();
    // A task of its own records the result even if the operator hangs up.
    let work = tokio::spawn(async move {
        let result = inspector.end_session(session, TIMEOUT).await?;
        match result {
            Ok(ephemerals) => {
                audit.finished(true);
                tracing::info!(target: "session", %session, %peer, ephemerals, "an operator has ended a session");
            }
            Err(NotEnded::Unconfirmed) => {}
            Err(NotEnded::Unknown | NotEnded::NoLeader | NotEnded::ApacheLeader) => audit.finished(false),
        }
        Ok::<_, Unavailable>(result)
    });
    let (command, session) = (COMMAND.name(), session.to_string());
    let (status, body) = match work.await.map_err(|_| Refusal::Failed)?? {
        Ok(ephemerals) => {
            (StatusCode::OK, json!({ "command": command, "error": null, "session": session, "ephemerals": ephemerals }))
        }
        Err(reason) => (
            if reason == NotEnded::Unknown { StatusCode::NOT_FOUND } else { StatusCode::SERVICE_UNAVAILABLE },
            json!({ "command": command, "error": reason.to_string(), "reason": reason }),
        ),
    };
    Ok(json_text(status, &body.to_string()))
}
