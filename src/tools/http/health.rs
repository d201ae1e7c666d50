//! The health endpoints `/health/live`, `/health/ready` and `/ready`. They respond at once, without a worker thread or
//! a query to the server.

use hyper::header::CACHE_CONTROL;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use zoo_core::replica::message::ServingState;
use zoo_runtime::admin::health::{Health, State};

use super::context::Context;
use super::exchange::{Peer, Request, Response, WithHeader, error_text, json_text, method_not_allowed, parameter};
use super::tree_access::health_for;

/// The states that a readiness request may list in `?allow=` to count them as ready. The operator has chosen the
/// first two in the configuration. In the others, clients can still read, and may have to delete znodes.
const ALLOWABLE: [State; 4] = [State::ReadOnly, State::LeaderOnly, State::DiskFull, State::MemoryFull];

/// The liveness probe. It fails only if a restart would help.
pub(super) fn live(context: &Context, peer: &Peer, request: &Request) -> Response {
    respond(context, peer, request, State::is_live, Health::to_json)
}

/// Succeeds only if the server serves clients, or is in a state that the parameter `allow` lists.
pub(super) fn ready(context: &Context, peer: &Peer, request: &Request) -> Response {
    let names = parameter(request, "allow").unwrap_or_default();
    let parse = |name| State::parse(name).filter(|state| ALLOWABLE.contains(state));
    let Some(allowed) = names.split_terminator(',').map(parse).collect::<Option<Vec<_>>>() else {
        let problem = "the parameter allow accepts only read_only, leader_only, disk_full and memory_full";
        return error_text(StatusCode::BAD_REQUEST, problem);
    };
    respond(context, peer, request, |state| state.is_ready() || allowed.contains(&state), Health::to_json)
}

/// The readiness probe in the format of ClickHouse Keeper.
pub(super) fn keeper_ready(context: &Context, peer: &Peer, request: &Request) -> Response {
    respond(context, peer, request, State::is_ready, |health| {
        let details = json!({ "role": health.role.map(ServingState::name), "hasLeader": health.role.is_some() });
        json!({ "status": if health.state.is_ready() { "ok" } else { "fail" }, "details": details })
    })
}

fn respond(
    context: &Context,
    peer: &Peer,
    request: &Request,
    passes: impl FnOnce(State) -> bool,
    body: fn(&Health) -> Value,
) -> Response {
    // HAProxy checks with OPTIONS by default.
    if ![Method::GET, Method::HEAD, Method::OPTIONS].contains(request.method()) {
        return method_not_allowed("GET, HEAD, OPTIONS");
    }
    let starting =
        |_| Health { id: context.options.id, voters: context.options.voters, ..Health::new(State::Starting) };
    let health = health_for(context, peer, request.headers()).unwrap_or_else(starting);
    let status = if passes(health.state) { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    json_text(status, &format!("{}\n", body(&health))).with_header(CACHE_CONTROL, "no-store")
}
