//! `zoo-server import` and `zoo-server export`, and what they share with the other commands that use a `zoo.cfg`.

use std::process::ExitCode;

use serde_json::json;
use zoo_core::replica;
use zoo_core::storage::apache::export::Exported;
use zoo_core::storage::startup::Import;
use zoo_runtime::datadir::{self, APACHE_FOLDER, Error, FOLDER, Imported};
use zoo_runtime::os::process::memory::Memory;
use zoo_runtime::server::options::Options;

use super::advice::data_failed;
use super::args::{ExportArgs, ImportArgs, Preferred};
use super::configure::configured;
use super::failure::Failure;
use super::needs::{Needs, memory_for};
use super::{EXIT_DATA, EXIT_FAILED};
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
        let imported =
            options.data_dir().import(preferred, args.cut_at).map_err(|error| data_failed(&error, &config))?;
        let (text, result) = match imported {
            Imported::Nothing => (format!("nothing to do: {FOLDER} has the newest data\n"), "unchanged"),
            Imported::Own => (format!("the next start uses {FOLDER}\n"), "kept_own"),
            Imported::Apache => (String::new(), "imported"),
        };
        args.config.output.result(&text, &json!({ "result": result }));
        Ok(ExitCode::SUCCESS)
    }))
}

/// Runs `zoo-server import --check`.
fn check(args: &ImportArgs, config: &Config, options: &Options) -> Result<ExitCode, Failure> {
    let failed = |error: Error| {
        let mut failure = data_failed(&error, config);
        // With `--check`, damaged data has the same exit code as any other problem that the check finds.
        failure.code = EXIT_FAILED;
        failure
    };
    let reading = options.data_dir().check_import(args.cut_at).map_err(failed)?;
    let (found, view, output) = (&reading.found, reading.found.tree.view(), args.config.output);
    let limit = Memory::find().limit();
    let quota = replica::quota(&options.pipeline, limit).min(replica::ceiling(limit));
    let memory = view.approximate_memory();
    let snapshot_bytes = replica::estimated_snapshot_len(view, found.sessions.len());
    let has_log_folder = config.folders.data_log_dir != config.folders.data_dir;
    let needs = Needs::new(memory, snapshot_bytes, options, has_log_folder);
    // What `--cut-at` drops is no finding.
    let is_whole = matches!(reading.verdict, Ok(Import::Whole | Import::Accepted))
        && found.loss_warnings.is_empty()
        && found.digest_mismatches.0 == 0;
    let json = json!({
        "whole": is_whole, "zxid": view.zxid().to_string(), "znodes": view.node_count(), "sessions": found.sessions.len(),
        "dropped_transactions": found.dropped, "digest_mismatches": found.digest_mismatches.0,
        "warnings": found.loss_warnings, "memory_bytes": memory, "memory_quota_bytes": quota, "needs": needs,
    });
    let outcome = if reading.verdict.is_ok() { "can be imported" } else { "is incomplete" };
    output.result(&format!("{APACHE_FOLDER} {outcome}: {}\n", reading.text()), &json);
    if let Err(refusal) = reading.verdict.clone() {
        return Err(failed(refusal.into()));
    }
    output.text(&needs.text());
    if memory >= quota {
        return Err(over_quota(memory, quota, options));
    }
    let percent = memory * 100 / quota;
    output.text(&format!("the tree takes {percent} % of its memory quota here, which is {} MiB\n", quota >> 20));
    Ok(if is_whole { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}

/// A tree of `tree_bytes` would leave the server unable to accept new data.
fn over_quota(tree_bytes: u64, quota: u64, options: &Options) -> Failure {
    let (tree, quota) = (tree_bytes.div_ceil(1 << 20), quota >> 20);
    let problem = format!(
        "the tree takes {tree} MiB, but its memory quota is {quota} MiB, so the server would refuse writes that add data"
    );
    let wanted = memory_for(tree);
    let key = if options.pipeline.memory_quota.is_some() { ", and remove zoo.memory.quota" } else { "" };
    let advice =
        format!("raise the memory limit of the container or service, or zoo.memory, to {wanted}m or more{key}");
    Failure::new(EXIT_FAILED, problem, None, Some(&advice))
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
        let text = format!(
            "{APACHE_FOLDER} is ready for an Apache server: {znodes} znodes and {sessions} sessions at {zxid}; the last \
             {records} transactions are in its log\n"
        );
        let json = json!({ "zxid": zxid.to_string(), "znodes": znodes, "sessions": sessions, "transactions": records });
        args.config.output.result(&text, &json);
        Ok(ExitCode::SUCCESS)
    }))
}
