//! The logging options that every subcommand accepts.

use clap::{Args, ValueEnum};

/// By default only problems are logged, plus startup and shutdown. An ensemble member also logs each new leader and the
/// reason for each election.
pub(crate) const LOG_LEVEL_DEFAULT: &str = "warn,server=info,ensemble=info,backup=info,import=info";

/// Logging options. Logs go to standard error.
#[derive(Args, Clone, Debug)]
pub(crate) struct LogArgs {
    /// Log level: off, error, warn, info, debug or trace; or per target, as in `warn,storage=debug`. The targets are
    /// server, ensemble, storage, backup, import, client and http.
    #[arg(
        long,
        global = true,
        value_name = "LEVEL",
        default_value = LOG_LEVEL_DEFAULT,
        help_heading = "Logging (to standard error)"
    )]
    pub(crate) log_level: String,

    /// Format of log lines.
    #[arg(
        long,
        global = true,
        value_name = "FORMAT",
        default_value = "text",
        help_heading = "Logging (to standard error)"
    )]
    pub(crate) log_format: LogFormat,
}

/// Format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}
