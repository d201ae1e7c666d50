//! Builds the server's configuration and options from the command line, the environment and the machine.

use zoo_runtime::rt::clock;
use zoo_runtime::rt::faulty::Fault;
use zoo_runtime::rt::process::has_ipv6;
use zoo_runtime::server::options::Options;

use super::failure::Failure;
use super::{EXIT_CONFIG, EXIT_FAILED, machine};
use crate::config::{self, Config, ConfigError, Source, Start};

/// The environment variable with which tests inject disk faults into a server process. Its value is `write:N`,
/// `sync:N`, `full:N`, `panic:N` or `hang:N`. For example, `write:3` makes the third write and all later writes fail.
const FAULT_VARIABLE: &str = "ZOO_FAULT";

/// Warns about unknown and ignored keys.
pub(super) fn log_notices(config: &Config) {
    for line in config.notices.lines() {
        tracing::warn!(target: "server", "{line}");
    }
}

/// Loads the configuration, including JVM flags from the environment.
pub(super) fn load(source: &Source, settings: &[(String, String)]) -> Result<Config, ConfigError> {
    let text = |text: std::ffi::OsString| text.into_string().ok();
    let environment = std::env::vars_os().filter_map(|(name, value)| Some((text(name)?, text(value)?))).collect();
    config::load_with_environment(source, &environment, settings, &machine::machine())
}

/// The options of the server, from its configuration.
pub(super) fn server_options(config: &Config) -> Result<Options, Failure> {
    let random = || machine::random().map_err(|error| Failure::new(EXIT_FAILED, error, Some(&"/dev/urandom"), None));
    let mut options = config.server_options(&Start {
        now: clock::now(),
        random: [random()?, random()?, random()?],
        environment: machine::environment(),
        has_ipv6: has_ipv6(),
    });
    options.fault = fault()?;
    Ok(options)
}

fn fault() -> Result<Option<Fault>, Failure> {
    let Ok(text) = std::env::var(FAULT_VARIABLE) else { return Ok(None) };
    match text.parse() {
        Ok(fault) => {
            tracing::warn!(target: "server", fault = text, "disk fault injection is enabled");
            Ok(Some(fault))
        }
        Err(problem) => Err(Failure::new(EXIT_CONFIG, problem, Some(&FAULT_VARIABLE), Some("unset it"))),
    }
}
