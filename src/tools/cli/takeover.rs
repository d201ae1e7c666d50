//! `zoo-server import` and `zoo-server export`, and what they share with the other commands that use a `zoo.cfg`.

use std::process::ExitCode;

use zoo_core::replica;
use zoo_core::storage::apache::export::Exported;
use zoo_runtime::datadir::{self, APACHE_FOLDER, Error, FOLDER, Imported};
use zoo_runtime::os::process::memory::Memory;
use zoo_runtime::server::options::Options;

use super::advice::data_failed;
use super::args::{ExportArgs, ImportArgs, Preferred};
use super::configure::configured;
use super::failure::Failure;
use super::{EXIT_DATA, EXIT_FAILED};
use crate::common::logging::print_text;
use crate::config::Config;

pub(super) fn ended(result: Result<ExitCode, Failure>) -> ExitCode {
    result.unwrap_or_else(|failure| {
        failure.print_error();
        ExitCode::from(failure.code)
    })
}

/// Runs `zoo-server import` and returns its exit code.
pub(super) fn import(args: &ImportArgs) -> ExitCode {
    ended(configured(&args.config).and_then(|(config, options)| {
        if args.check {
            return check(args, &config, &options);
        }
        let preferred = args.preferred.map(|preferred| match preferred {
            Preferred::Apache => datadir::Preferred::Apache,
            Preferred::Own => datadir::Preferred::Own,
        });
        match options.data_dir().import(preferred, args.cut_at).map_err(|error| data_failed(&error, &config))? {
            Imported::Nothing => print_text(&format!("nothing to do: {FOLDER} has the newest data\n")),
            Imported::Own => print_text(&format!("the next start uses {FOLDER}\n")),
            Imported::Apache => {}
        }
        Ok(ExitCode::SUCCESS)
    }))
}

/// Runs `zoo-server import --check`.
fn check(args: &ImportArgs, config: &Config, options: &Options) -> Result<ExitCode, Failure> {
    let reading = options.data_dir().check_import(args.cut_at).map_err(|error| {
        let mut failure = data_failed(&error, config);
        // With `--check`, damaged data has the same exit code as any other problem that the check finds.
        failure.code = EXIT_FAILED;
        failure
    })?;
    print_text(&format!("{APACHE_FOLDER} can be imported: {}\n", reading.text()));
    let found = &reading.found;
    check_quota(found.tree.view().approximate_memory(), options)?;
    let is_whole = found.loss_warnings.is_empty()
        && found.digest_mismatches.0 == 0
        && (found.dropped == 0 || args.cut_at.is_some());
    Ok(if is_whole { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}

/// Fails if a tree of `tree_bytes` would leave the server unable to accept new data.
fn check_quota(tree_bytes: u64, options: &Options) -> Result<(), Failure> {
    let (configured, limit) = (options.pipeline.memory_quota, Memory::find().limit());
    let quota = replica::quota(configured, limit).min(replica::ceiling(limit));
    if tree_bytes < quota {
        print_text(&format!("the tree takes {} % of its memory quota\n", tree_bytes * 100 / quota));
        return Ok(());
    }
    let (tree, quota) = (tree_bytes.div_ceil(1 << 20), quota >> 20);
    let problem = format!(
        "the tree takes {tree} MiB, but its memory quota is {quota} MiB, so the server would refuse writes that add data"
    );
    // The rule of "Sizing" in the guide, which leaves room for growth.
    let wanted = (tree * 5).div_ceil(2);
    let key = if configured.is_some() { ", and remove zoo.memory.quota" } else { "" };
    let advice =
        format!("raise the memory limit of the container or service, or zoo.memory, to {wanted}m or more{key}");
    Err(Failure::new(EXIT_FAILED, problem, None, Some(&advice)))
}

/// Runs `zoo-server export`, which writes this server's data in Apache's format.
pub(super) fn export(args: &ExportArgs) -> ExitCode {
    ended(configured(&args.config).and_then(|(config, options)| {
        let Exported { zxid, znodes, sessions, records, .. } = options.data_dir().export().map_err(|error| {
            let Error::ApacheIsNewer(_) = error else { return data_failed(&error, &config) };
            let advice = format!(
                "start Apache ZooKeeper without an export, or choose {FOLDER} first: `zoo-server import --use {FOLDER} ZOO_CFG`"
            );
            let problem = format!("cannot export: {error}");
            Failure::new(EXIT_DATA, problem, Some(&config.folders.data_dir.display()), Some(&advice))
        })?;
        print_text(&format!(
            "{APACHE_FOLDER} is ready for an Apache server: {znodes} znodes and {sessions} sessions at {zxid}; the last \
             {records} transactions are in its log\n"
        ));
        Ok(ExitCode::SUCCESS)
    }))
}
