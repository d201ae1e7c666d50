//! Maps each URL path to its handler. Paths are compared exactly as the client sent them, without decoding or
//! normalization. A path is never used as a file name.

use std::sync::Arc;

use hyper::{Method, StatusCode};
use zoo_runtime::admin::FourLetterCommand;

use super::commands;
use super::console;
use super::context::Context;
use super::exchange::{Interface, JSON, Peer, Request, Response, empty, error_text, whole};
use super::health;
use super::metrics;

/// Handles one request.
pub(super) async fn respond(context: &Arc<Context>, peer: &Peer, request: Request) -> Response {
    if request.method() == Method::TRACE {
        return empty(StatusCode::FORBIDDEN);
    }
    let path = request.uri().path().to_owned();
    if context.options.has_panic_paths {
        inject_panic(context, &path).await;
    }
    match (peer.interface, path.as_str()) {
        (Interface::Admin, "/health/live") => health::live(context, peer, &request),
        (Interface::Admin, "/health/ready") => health::ready(context, peer, &request),
        (Interface::Admin, "/ready") => health::keeper_ready(context, peer, &request),
        (Interface::Admin, "/admp") => {
            whole(StatusCode::OK, JSON, format!("{}\n", context.admin_port.get().cloned().unwrap_or_default()))
        }
        (_, "/metrics") => metrics::respond(context, peer, request).await,
        (Interface::Metrics, _) => error_text(StatusCode::NOT_FOUND, "not found; the metrics are at /metrics"),
        (Interface::Admin, path) if let Some(name) = commands::name_in(path, &context.options.command_path) => {
            commands::respond(context, peer, name, request).await
        }
        (Interface::Admin, path) if console::owns(path) => console::respond(context, peer, request).await,
        (Interface::Admin, _) => {
            let commands = &context.options.command_path;
            error_text(
                StatusCode::NOT_FOUND,
                format_args!("not found; try / (the console), {commands}, /metrics, /health/live or /health/ready"),
            )
        }
    }
}

/// For tests: `/panic/worker` panics on a worker thread, and every path below `/panic/` then panics in the handler.
async fn inject_panic(context: &Context, path: &str) {
    if path == "/panic/worker" {
        let _ = context.inspect::<()>(FourLetterCommand::Srvr, |_| panic!("injected into a worker")).await;
    }
    assert!(!path.starts_with("/panic/"), "injected into a handler");
}
