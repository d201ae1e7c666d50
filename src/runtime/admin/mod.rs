//! Formats a server's status for operators: four-letter commands, admin commands, health checks and Prometheus metrics.
//! This module does no I/O and reads no clock.
//!
//! [`answer()`] formats the response to a four-letter command, with the same text as Apache's server. [`needs`] tells
//! which parts of the [`Status`] the server must collect before that call. Some of Apache's metrics describe components
//! that this server does not have. Those metrics are reported as zero.
//!
//! This module does not perform the side effects of `crst`, `srst` and `stmk`. The caller performs them, before or
//! after it sends the response.
//!
//! The [`command`] module lists the admin commands of the HTTP interface. The [`report`] module builds their [`json`]
//! responses from the server's status. The [`prometheus`] module formats the metrics for `/metrics`. The [`dashboard`]
//! module contains the queries that read those metrics.
//!
//! [`health`] describes the health of one server, and [`verdict`] judges an ensemble.

mod absent;
mod age;
mod answer;
pub mod backup;
mod catalog;
pub mod command;
pub mod credentials;
pub mod dashboard;
pub mod diagnosis;
pub mod four_letter;
pub mod health;
mod java;
pub mod json;
mod keeper;
pub mod keyed;
pub mod prometheus;
pub mod recorded;
pub mod report;
pub mod scrub;
pub mod session_paths;
pub mod srvr;
pub mod status;
pub mod top;
pub mod verdict;
pub mod version;
pub mod wire;

pub use answer::{answer, answer_not_allowed, answer_not_serving, answer_too_large, needs};
pub use four_letter::{FourLetterCommand, Whitelist};
pub use java::{date as java_date, iso_time};
pub use status::Status;
pub use zoo_core::metrics;
