//! The web console: one self-contained page at `/`, and its JSON API below `/console/api/`.
//!
//! The status views need no login, because the admin commands show the same information. But ACLs protect znodes and
//! their names. So the console treats the user like a ZooKeeper client that connects from
//! the user's IP address.
//!
//! | file | purpose |
//! |---|---|
//! | `html` | assembles the page from the files in `page/`, and sets the security headers |
//! | `reply` | JSON responses |
//! | `sampler` | samples this server in the background |
//! | `ensemble` | combines all evidence into the state of each member |
//! | `overview` | the response that the page polls |
//! | `others` | the load and the clients of the other members |
//! | `clients`, `paging` | sessions, connections and watches; pages of long lists |
//! | `identity` | logs in and out |
//! | `reader`, `session` | read the tree, and write to it, with the user's rights |
//! | `tree`, `edit`, `removal` | show znodes and quotas; change a znode; delete a subtree |

mod clients;
mod edit;
mod ensemble;
mod html;
mod identity;
mod others;
mod overview;
mod paging;
mod reader;
mod removal;
mod reply;
mod sampler;
mod session;
#[cfg(test)]
mod tests;
mod tree;

use std::sync::Arc;

use hyper::{Method, StatusCode};

use super::context::Context;
use super::exchange::{Peer, Request, Response, method_not_allowed};
use super::failure::Failure;

pub(super) use self::others::others;
pub(super) use self::sampler::keep_sampling;
pub use super::options::console::{Endpoint, Options, Policy};

/// Whether [`respond`] handles this path.
pub(super) fn owns(path: &str) -> bool {
    path == "/" || path.starts_with("/console/api/")
}

/// Handles a request for the page or its API.
pub(super) async fn respond(context: &Arc<Context>, peer: &Peer, request: Request) -> Response {
    let path = request.uri().path().to_owned();
    let name = path.strip_prefix("/console/api/");
    let result = match name {
        Some("login" | "logout" | "edit") if request.method() != Method::POST => Ok(method_not_allowed("POST")),
        Some("login") => identity::login(context, peer, request).await,
        Some("logout") => identity::logout(context, &request),
        Some("edit") => edit::edit(context, peer, request).await,
        _ if !matches!(*request.method(), Method::GET | Method::HEAD) => Ok(method_not_allowed("GET, HEAD")),
        None => Ok(html::page()),
        Some("overview") => overview::overview(context, peer, &request).await,
        Some("member") => overview::member(context).await,
        Some("members") => overview::targets(context).await,
        Some("sessions") => clients::sessions(context, peer, &request).await,
        Some("owner") => clients::owner(context, peer, &request).await,
        Some("session") => clients::session(context, peer, &request).await,
        Some("watches") => clients::watches(context, peer, &request).await,
        Some("identity") => identity::identity(context, peer, &request),
        Some("znode") => tree::znode(context, peer, &request).await,
        Some("children") => tree::children(context, peer, &request).await,
        Some("search") => tree::search(context, peer, &request).await,
        Some("subtree") => removal::count(context, peer, &request).await,
        Some("quotas") => tree::quotas(context, peer, &request).await,
        Some(_) => Err(Failure::new(StatusCode::NOT_FOUND, "NOT_FOUND", "The console has no such endpoint.")),
    };
    html::protect(result.unwrap_or_else(Failure::into_response))
}
