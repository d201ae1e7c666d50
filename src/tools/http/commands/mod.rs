//! Serves Apache's admin commands over HTTP at `admin.commandURL` (Apache's `JettyAdminServer.CommandServlet`).
//!
//! | file | purpose |
//! |---|---|
//! | `queries` | the commands that report the status or reset statistics |
//! | `access` | authorizes the commands that need an administrator |
//! | `snapshot`, `restore` | send and replace the whole tree |
//! | `shed` | closes client connections |
//! | `top`, `limit` | find the client that causes the load, and slow it down |
//! | `transfer` | moves the leadership |
//! | `end_session` | ends a client's session |
//! | `log_level` | changes the log level for a while |
//! | `reply` | the HTTP responses |

mod access;
mod end_session;
mod limit;
mod log_level;
mod queries;
mod reply;
mod restore;
mod shed;
mod snapshot;
mod top;
mod transfer;

use std::sync::Arc;

use hyper::header::{ALLOW, AUTHORIZATION};
use hyper::{Method, StatusCode};
use zoo_runtime::admin::command::{self, Command};

use self::reply::Refusal;
use super::context::Context;
use super::exchange::{Body, Peer, Request, Response, WithHeader, empty, method_not_allowed};
use super::origin::may_be_forged;

/// The allowed HTTP methods, as Apache's Jetty server lists them. The list names TRACE although TRACE is forbidden.
const METHODS: &str = "GET, HEAD, POST, TRACE, OPTIONS";

/// Extracts the command name from `path`. The name is empty for the index page. Returns `None` if the path is not below
/// `base`.
pub(super) fn name_in<'a>(path: &'a str, base: &str) -> Option<&'a str> {
    // The console and the command line must find these whatever `admin.commandURL` says.
    let is_own =
        matches!(path.strip_prefix("/commands/"), Some("top" | "limit" | "transfer" | "end_session" | "log_level"));
    let base = if is_own { "/commands" } else { base };
    let rest = path.strip_prefix(base)?;
    rest.strip_prefix('/').or_else(|| rest.is_empty().then_some(rest))
}

/// Handles a request for the command `name`.
pub(super) async fn respond(context: &Arc<Context>, peer: &Peer, name: &str, request: Request) -> Response {
    match *request.method() {
        Method::GET | Method::HEAD | Method::POST => {}
        Method::OPTIONS => return empty(StatusCode::OK).with_header(ALLOW, METHODS),
        _ => return method_not_allowed(METHODS),
    }
    if name.is_empty() {
        let index = command::index(&context.options.command_path);
        return Response::new(Body::Whole(index.into()));
    }
    let Some(command) = Command::parse(name) else {
        return reply::refusal(StatusCode::OK, name, &format!("Unknown command: {name}"));
    };
    if command.has_effect() && may_be_forged(context, request.headers()) {
        let error = "Cross-site requests cannot run this command. Use curl, or follow the link in the list of commands. \
                     A browser must use the server's IP address or a name in admin.console.hosts";
        return reply::refusal(StatusCode::FORBIDDEN, name, error);
    }
    run(context, peer, command, request).await.unwrap_or_else(|refusal| refusal.response(name))
}

async fn run(context: &Arc<Context>, peer: &Peer, command: Command, request: Request) -> reply::Result {
    if matches!(command, Command::Snapshot | Command::Restore) {
        let has_credentials = request.headers().contains_key(AUTHORIZATION);
        // Report "not serving" with status 503, although Apache uses 200. With status 200, a backup script would save
        // the error message as if it were a snapshot.
        let adjust = |refusal| match refusal {
            Refusal::NotServing if has_credentials => Refusal::CannotTransfer,
            refusal => refusal,
        };
        copy_tree(context, peer, command, request).await.map_err(adjust)
    } else if command == Command::ShedConnections {
        shed::run(context, peer, request).await
    } else if command == Command::Limit {
        limit::run(context, peer, request).await
    } else if command == Command::Transfer {
        transfer::run(context, peer, request).await
    } else if command == Command::EndSession {
        end_session::run(context, peer, request).await
    } else if command == Command::LogLevel {
        log_level::run(context, peer, request).await
    } else if request.method() == Method::POST {
        Ok(method_not_allowed("GET, HEAD"))
    } else if command == Command::Top {
        top::run(context, peer, request).await
    } else {
        let reader = access::reader(context, peer, command, request.headers()).await?;
        queries::run(context, command, reader, request).await
    }
}

/// Runs `snapshot` or `restore`.
async fn copy_tree(context: &Arc<Context>, peer: &Peer, command: Command, request: Request) -> reply::Result {
    let audit = access::authorize(context, peer, command, request.headers()).await?;
    match (command, request.method() == Method::POST) {
        (Command::Restore, true) => restore::run(context, peer, request, audit).await,
        (Command::Restore, false) => Ok(method_not_allowed("POST")),
        (_, true) => Ok(method_not_allowed("GET, HEAD")),
        (_, false) => snapshot::run(context, peer, request, audit).await,
    }
}
