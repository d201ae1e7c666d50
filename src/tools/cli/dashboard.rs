//! `zoo-server dashboard`: prints a Grafana dashboard or Prometheus alert rules.

use std::io::{self, Write};
use std::process::ExitCode;

use zoo_runtime::admin::dashboard;

use super::EXIT_FAILED;
use super::args::DashboardCommand;
use crate::command::logging::print_error;

pub(super) fn run(command: DashboardCommand) -> ExitCode {
    let text = match command {
        DashboardCommand::Grafana => dashboard::grafana(),
        DashboardCommand::Alerts => dashboard::ALERTS.to_owned(),
    };
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            print_error(format_args!("zoo-server: cannot write to standard output: {error}"));
            ExitCode::from(EXIT_FAILED)
        }
        _ => ExitCode::SUCCESS,
    }
}
