//! The way from a measurement to the operator. Each thread records into its own `Metrics`. A query collects copies, and a
//! helper thread merges them. `admin` then formats the result. No request of a session passes through here.
//!
//! | file | purpose |
//! |---|---|
//! | `meters/` | the times that the replica's event loop measures, because the replica has no clock |
//! | `query`, `command_waiters` | a query to all threads, and those who wait for its answer |
//! | `recorded` | merges the measurements of all threads, and derives Apache's other metrics |
//! | `status_reports`, `summary` | merge an answer into a status, or into the console's sample |
//! | [`listings`], `list_query`, `watch_list`, `filter` | lists of connections and watches, their memory limit and their filter |
//! | `sight` | hides the names that the ACLs hide from a reader |
//! | [`top`] | who causes the load, and what fills the tree |
//! | [`busy`] | how long each thread has worked |
//! | `health_monitor`, `diagnosis` | judge the server's health, and explain why a member waits |
//! | [`disk_monitor`], `space_monitor` | warn of a slow or hanging disk, and measure its free space |
//! | `info` | what is fixed at startup |

pub mod busy;
pub(crate) mod command_waiters;
pub(crate) mod diagnosis;
pub mod disk_monitor;
mod filter;
pub(crate) mod health_monitor;
mod info;
pub(crate) mod list_query;
pub mod listings;
pub(crate) mod meters;
mod pauses;
pub(crate) mod query;
pub(crate) mod recorded;
mod sight;
pub(crate) mod space_monitor;
pub(crate) mod status_reports;
mod summary;
pub mod top;
pub(crate) mod watch_list;

pub use filter::Filter;
pub use info::ServerInfo;
pub use list_query::{ListQuery, ListResult};
pub use sight::Sight;
pub use status_reports::{Inspection, StatusReports};
pub use summary::ServerSummary;
