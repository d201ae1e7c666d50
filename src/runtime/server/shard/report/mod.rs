//! Reports a shard's state to four-letter commands and the HTTP interfaces. No request of a session passes through here.

mod command_waiters;
mod derived_metrics;
mod four_letter;
mod list_query;
mod query;
mod status_reports;
mod summary;
mod watch_list;

pub(super) use command_waiters::CommandWaiters;
pub use list_query::{ListQuery, ListResult};
pub(in crate::server) use query::{Query, QueryResult, ShardPart};
pub(in crate::server) use status_reports::recorded;
pub use status_reports::{Inspection, StatusReports};
pub use summary::ServerSummary;
