//! `zoo-server dashboard`: prints files for Grafana and Prometheus.

use std::io::{self, Write};
use std::process::ExitCode;

use clap::Subcommand;

use super::EXIT_FAILED;
use super::logging::complain;
use crate::admin::dashboard;

/// Subcommands of `dashboard`.
#[derive(Clone, Copy, Debug, Subcommand)]
pub(super) enum DashboardCommand {
    /// Print a Grafana dashboard as JSON. Load it with Dashboards > New > Import, or provision it as a file.
    Grafana,
    /// Print Prometheus alert rules as YAML. Save them, and list the file under `rule_files` in prometheus.yml.
    Alerts,
}

pub(super) fn run(command: DashboardCommand) -> ExitCode {
    let text = match command {
        DashboardCommand::Grafana => format!("{:#}\n", dashboard::grafana()),
        DashboardCommand::Alerts => dashboard::ALERTS.to_owned(),
    };
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            complain(format_args!("zoo-server: cannot write to standard output: {error}"));
            ExitCode::from(EXIT_FAILED)
        }
        _ => ExitCode::SUCCESS,
    }
}
