//! Entry point. The implementation is in [`zoo_server::cli`].

use std::process::ExitCode;

fn main() -> ExitCode {
    zoo_server::cli::main()
}
