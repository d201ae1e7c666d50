//! The `zoo-server` binary.

use std::process::ExitCode;

fn main() -> ExitCode {
    zoo_tools::cli::main()
}
