//! Builds the server's configuration and options from the command line, the environment and the machine.

use std::path::PathBuf;

use clap::Args;
use zoo_runtime::os::fs::owner;
use zoo_runtime::os::process::memory;
use zoo_runtime::server::options::Options;

use super::failure::Failure;
use super::{fault, machine};
use crate::common::output::Output;
use crate::common::setting::parse_setting;
use crate::config::{self, Config, ConfigError, Source, environment};

/// The arguments of every command that works on a server's data, such as `import`, `export` and `discard`.
#[derive(Args, Clone, Debug)]
pub(super) struct ConfigArgs {
    /// The server's zoo.cfg.
    #[arg(value_name = "ZOO_CFG")]
    pub(super) file: PathBuf,

    /// Set a key of zoo.cfg, or a property that Apache's server takes as -Dkey=value.
    #[arg(short = 'D', long = "set", value_name = "KEY=VALUE", value_parser = parse_setting)]
    pub(super) settings: Vec<(String, String)>,

    #[command(flatten)]
    pub(super) output: Output,
}

pub(super) fn configured(args: &ConfigArgs) -> Result<(Config, Options), Failure> {
    let config = load(&Source::File(args.file.clone()), &args.settings)?;
    // Warn about unknown keys: if `dataLogDir` is misspelled, the command looks for the log in the wrong folder.
    log_notices(&config);
    let options = server_options(&config);
    Ok((config, options))
}

/// Warns about unknown and ignored keys.
pub(super) fn log_notices(config: &Config) {
    for line in config.notices.lines() {
        tracing::warn!(target: "server", "{line}");
    }
}

/// Loads the configuration, including JVM flags from the environment. From now on, the files that root creates go to
/// the owner of the data, and `zoo.memory` applies.
pub(super) fn load(source: &Source, settings: &[(String, String)]) -> Result<Config, ConfigError> {
    let config = config::load_with_environment(source, &environment(), settings, &machine::machine())?;
    owner::note_data(config.folders.layout().owned());
    memory::configure(config.memory_limit);
    Ok(config)
}

/// The options of the server, from its configuration.
pub(super) fn server_options(config: &Config) -> Options {
    let mut options = config.server_options(machine::environment());
    options.fault = fault::selected();
    options.pipeline.epoch_txns_max = fault::epoch_txns_max().unwrap_or(options.pipeline.epoch_txns_max);
    if let Some(backup) = &mut options.backup {
        fault::inject(&mut backup.store);
    }
    options
}
