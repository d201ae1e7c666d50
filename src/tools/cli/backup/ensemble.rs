//! The connection of the commands that write to a running ensemble, and their advice if it refuses.

use zoo_runtime::client::{Client, Error, ErrorCode};

use crate::cli::failure::Failure;
use crate::cli::{EXIT_CONFIG, EXIT_FAILED};
use crate::common::connect::ConnectArgs;
use crate::common::copy::Incomplete;

pub(super) const AUTHENTICATE: &str = "give the super user's credentials with --auth, and run the command again";
const REPEAT: &str = "remove the cause, and run the command again; it continues where it has stopped";

pub(super) fn connect(servers: &str, args: &ConnectArgs) -> Result<Client, Failure> {
    let credentials = args.credentials();
    let credentials = credentials.map_err(|problem| Failure::new(EXIT_CONFIG, problem, None, Some("see --help")))?;
    let client = credentials.client(servers).connect().map_err(|error| failed(&error, servers))?;
    match client.retry(|| client.exists("/")).map_err(|error| failed(&error, servers))? {
        Some(_) => Ok(client),
        None => Err(Failure::new(EXIT_FAILED, "the chroot does not exist", Some(&servers), Some("create it first"))),
    }
}

pub(super) fn failed(error: &Error, servers: &str) -> Failure {
    Failure::new(EXIT_FAILED, error, Some(&servers), Some(advice_for(error)))
}

pub(super) fn incomplete(Incomplete { problem, error }: Incomplete, servers: &str) -> Failure {
    Failure::new(EXIT_FAILED, problem, Some(&servers), Some(error.as_ref().map_or(REPEAT, advice_for)))
}

fn advice_for(error: &Error) -> &'static str {
    match error.code() {
        Some(ErrorCode::NO_AUTH | ErrorCode::AUTH_FAILED) => AUTHENTICATE,
        Some(ErrorCode::NODE_EXISTS | ErrorCode::BAD_VERSION | ErrorCode::NO_NODE) => {
            "another client has changed the subtree meanwhile; check with --dry-run, and run the command again"
        }
        _ => REPEAT,
    }
}
