//! Builds the server's configuration and options from the command line, the environment and the machine.

use zoo_runtime::rt::process::has_ipv6;
use zoo_runtime::rt::{clock, owner};
use zoo_runtime::server::options::Options;

use super::failure::Failure;
use super::{EXIT_FAILED, fault, machine};
use crate::config::{self, Config, ConfigError, Source, Start};

/// Warns about unknown and ignored keys.
pub(super) fn log_notices(config: &Config) {
    for line in config.notices.lines() {
        tracing::warn!(target: "server", "{line}");
    }
}

/// Loads the configuration, including JVM flags from the environment. From now on, the files that root creates go to
/// the owner of the data.
pub(super) fn load(source: &Source, settings: &[(String, String)]) -> Result<Config, ConfigError> {
    let text = |text: std::ffi::OsString| text.into_string().ok();
    let environment = std::env::vars_os().filter_map(|(name, value)| Some((text(name)?, text(value)?))).collect();
    let config = config::load_with_environment(source, &environment, settings, &machine::machine())?;
    owner::note_data(config.storage.layout().owned());
    Ok(config)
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
    options.fault = fault::selected();
    options.pipeline.epoch_txns_max = fault::epoch_txns_max().unwrap_or(options.pipeline.epoch_txns_max);
    Ok(options)
}
