//! What a server knows about itself from its start.

use std::path::PathBuf;

use zoo_core::time::Instant;

use crate::admin;

/// Information for four-letter commands that is fixed at startup.
#[derive(Clone, Debug)]
pub struct ServerInfo {
    /// The values that the `conf` and `envi` commands print.
    pub about: admin::status::About,
    /// The port that was actually bound.
    pub client_port: u16,
    /// Where snapshots are kept.
    pub data_folder: PathBuf,
    /// Where the log is kept.
    pub log_folder: PathBuf,
    /// When the server was started.
    pub started: Instant,
}
