//! The `zoo-server` binary.

use std::process::ExitCode;

use zoo_tools::cli::{self, FaultInjection};

fn main() -> ExitCode {
    cli::main(if cfg!(feature = "fault-injection") { FaultInjection::Enabled } else { FaultInjection::Disabled })
}
