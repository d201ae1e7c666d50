//! Command-line interface: argument parsing and subcommands.

mod advice;
mod args;
mod backup;
mod certs;
mod configure;
mod describe;
mod dev;
mod discard;
mod end_session;
mod failure;
mod fault;
mod generate;
mod help;
mod limit;
mod log;
mod log_level;
mod machine;
mod needs;
mod notify;
mod purge;
mod recover;
mod refresh;
mod repair;
mod run;
mod sessions;
mod snapshot;
mod status;
mod summary;
mod supervisor;
mod survey;
mod takeover;
#[cfg(test)]
mod tests;
mod top;
mod transfer;
mod unprotected;

use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgMatches, CommandFactory, FromArgMatches};

use args::{Cli, Command, RunArgs};
pub use fault::FaultInjection;

use crate::common::logging::{self, print_error};
use crate::common::secrets;
use crate::{bench, shell};

/// The server failed while it ran, or a command found something wrong.
const EXIT_FAILED: u8 = 1;
/// Invalid command line or configuration. Apache's server uses the same code.
const EXIT_CONFIG: u8 = 2;
/// The exit code if the data folder cannot be used. Apache's server uses the same code.
const EXIT_DATA: u8 = 3;
/// The exit code if the admin port cannot be opened. Apache's server uses the same code.
const EXIT_ADMIN_PORT: u8 = 4;

/// Parses the command line, runs the subcommand and returns its exit code.
pub fn main(fault_injection: FaultInjection) -> ExitCode {
    let cli = parse(fault_injection);
    if let Err(problem) = logging::start(&cli.log) {
        print_error(format_args!("zoo-server: {problem}"));
        logging::flush();
        return ExitCode::from(EXIT_CONFIG);
    }
    let command = cli.command.unwrap_or_else(|| Command::Run(RunArgs::default()));
    let is_server = matches!(&command, Command::Run(args) if !args.check);
    let mut code = run_command(command, fault_injection);
    if let Some(error) = logging::lost_output().filter(|_| !is_server) {
        print_error(format_args!("zoo-server: standard output: {error}"));
        code = if code == ExitCode::SUCCESS { ExitCode::from(EXIT_FAILED) } else { code };
    }
    logging::flush();
    code
}

/// Parses the command line. `--version` names the enabled Cargo features, and `-V` does not.
fn parse(fault_injection: FaultInjection) -> Cli {
    let command = match fault_injection {
        FaultInjection::Disabled => Cli::command(),
        FaultInjection::Enabled => {
            Cli::command().long_version(concat!(env!("CARGO_PKG_VERSION"), " (fault-injection)"))
        }
    };
    let matches = shell::parse_with_zkcli(help::arranged(command), std::env::args_os());
    matches.and_then(|matches| checked(&matches)).unwrap_or_else(|mut error| {
        help::suggest_backup(&Cli::command(), &mut error);
        hide_stray_word(&mut error);
        // clap quotes an invalid value.
        let text = error.to_string();
        let masked = crate::config::without_secrets(&text);
        if !error.use_stderr() || masked == text {
            error.exit();
        }
        print_error(masked.trim_end());
        std::process::exit(EXIT_CONFIG.into())
    })
}

/// A word that the command does not expect may be half of a login.
fn hide_stray_word(error: &mut clap::Error) {
    let is_argument = error.kind() == ErrorKind::UnknownArgument;
    let kind = if is_argument { ContextKind::InvalidArg } else { ContextKind::InvalidSubcommand };
    if let Some(ContextValue::String(word)) = error.get(kind)
        && let shown = secrets::quoted(word).into_owned()
        && shown != *word
    {
        let tip = "it is hidden, because it may be a password. An address follows --server, and a login is one word";
        error.insert(kind, ContextValue::String(shown));
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
}

/// Applies the rules that clap cannot express.
fn checked(matches: &ArgMatches) -> Result<Cli, clap::Error> {
    matches.subcommand_matches("bench").map_or(Ok(()), bench::reject_unused_options)?;
    Cli::from_arg_matches(matches)
}

fn run_command(command: Command, fault_injection: FaultInjection) -> ExitCode {
    if matches!(command, Command::Run(_) | Command::Import(_) | Command::Export(_) | Command::Recover(_))
        && let Err(failure) = fault_injection.read_environment()
    {
        failure.print_error();
        return ExitCode::from(failure.code);
    }
    match command {
        Command::Run(args) => run::run(&args),
        Command::Dev(args) => takeover::ended(dev::run(&args)),
        Command::Shell(args) => shell::run(&args),
        Command::Status(args) => takeover::ended(status::run(&args)),
        Command::Top(args) => takeover::ended(top::run(&args)),
        Command::Limit(args) => takeover::ended(limit::run(&args)),
        Command::Transfer(args) => takeover::ended(transfer::run(&args)),
        Command::EndSession(args) => takeover::ended(end_session::run(&args)),
        Command::LogLevel(args) => takeover::ended(log_level::run(&args)),
        Command::Bench(args) => bench::run(&args),
        Command::Import(args) => takeover::import(&args),
        Command::Export(args) => takeover::export(&args),
        Command::Backup(command) => takeover::ended(backup::run(&command)),
        Command::Discard(args) => discard::run(&args),
        Command::Recover(args) => recover::run(&args),
        Command::Repair(args) => repair::run(&args),
        Command::Purge(args) => purge::run(&args),
        Command::Certs(args) => takeover::ended(certs::run(&args).map(|()| ExitCode::SUCCESS)),
        Command::Generate(command) => generate::run(&command),
        Command::Log(command) => log::run(&command),
        Command::Snapshot(command) => snapshot::run(&command),
    }
}
