//! The operator's HTTP interfaces: Apache's admin commands, Prometheus metrics, health checks and the web console.
//!
//! They run on one low-priority thread with a Tokio runtime, and never on a thread that serves clients. They start
//! before the server recovers its data, so that health checks get an answer during a long recovery.
//!
//! | file | purpose |
//! |---|---|
//! | [`options`] | the startup options, which `config` fills |
//! | `runtime` | opens the ports, and starts and stops the thread |
//! | `accept` | accepts connections, with or without TLS, and speaks HTTP on them |
//! | `connections` | limits the number of connections and closes idle ones |
//! | `routes` | maps each path to its handler |
//! | `access` | turns passwords and certificates into identities, by the rules of the client port |
//! | `origin`, `tree_access`, `failure` | reject cross-site requests; decide who sees znodes; their errors |
//! | `panics` | confines a panic to its request |
//! | `health` | liveness and readiness probes |
//! | `commands/`, `command_state/` | Apache's admin commands, and what they remember between requests |
//! | `restorer` | the interface through which `restore` replaces the server's data |
//! | `context` | the state that handlers share, including rate-limited access to the server's status |
//! | `metrics`, `exporter` | `/metrics`: the handler, and the data for a scrape |
//! | `exchange` | requests and responses |
//! | [`console`], `console_state/` | the web console, and what it remembers between requests |
//! | `ask/` | the client: asks another server for its health, for the console and the command line |
//! | `budget` | limits the memory of unsent responses |

mod accept;
mod access;
pub(crate) mod ask;
mod audience;
mod budget;
mod command_state;
mod commands;
mod connections;
pub mod console;
mod console_state;
mod context;
mod exchange;
mod exporter;
mod failure;
mod health;
mod metrics;
pub mod options;
mod origin;
mod panics;
mod restorer;
mod routes;
mod runtime;
mod tree_access;

pub use panics::survives_panic;
pub use restorer::Restorer;
pub use runtime::{HttpServer, Interface, StartError};
