//! Formats a server's status for operators: four-letter commands, admin commands, health checks and Prometheus metrics.
//! This module does no I/O and reads no clock.
//!
//! [`answer()`] returns the same text as Apache's server. [`needs`] lists the parts of a [`Status`] that the server
//! must collect first. The server itself performs the side effects of `crst`, `srst` and `stmk`, before or after it
//! sends the text. Metrics of components that this server lacks are zero.
//!
//! [`command`] names the admin commands of the HTTP interface. [`report`] formats the server's status as [`json`]
//! responses to these commands. [`prometheus`] formats the metrics for `/metrics`, and [`dashboard`] has the queries
//! that read these metrics.

mod absent;
mod answer;
mod catalog;
pub mod command;
pub mod dashboard;
pub mod figures;
pub mod four_letter;
pub mod health;
mod java;
pub mod json;
pub mod keyed;
pub mod prometheus;
pub mod recorded;
pub mod report;
pub mod srvr;
pub mod status;
pub mod version;

pub use answer::{answer, answer_not_allowed, answer_not_serving, needs};
pub use four_letter::{Whitelist, Word};
pub use java::iso_time;
pub use status::Status;
