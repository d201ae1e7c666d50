//! `zoo-server purge`: removes old snapshots and log segments, like Apache's `PurgeTxnLog`.
//!
//! It takes no lock. It removes only files that neither recovery nor the archive needs, so the server may be running.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{fs, io};

use clap::Args;
use serde_json::json;
use zoo_core::storage::StorageError;
use zoo_core::storage::disk::FileEntry;
use zoo_core::storage::is_beside_snapshots;
use zoo_core::storage::retention::{RETAINED_MIN, plan_purge};
use zoo_runtime::os::fs::read_only::ReadOnlyFolder;
use zoo_runtime::server::unarchived;

use super::advice::refuse_apache;
use super::failure::Failure;
use super::{EXIT_CONFIG, EXIT_DATA, EXIT_FAILED};
use crate::common::folder::LATER;
use crate::common::output::Output;
use crate::common::setting::parse_setting;
use crate::common::units::count_in;
use crate::config::{self, FOLDER, Source};

const AFTER_HELP: &str = "\
The server may be running. A snapshot counts only if it is intact. Apache's folder version-2 is never changed. If the \
server archives, the files that its archive still lacks stay too.

Examples:
  zoo-server purge /etc/zookeeper/zoo.cfg -n 5
  # dataLogDir and dataDir, in the order of Apache's PurgeTxnLog
  zoo-server purge /datalog /data -n 5

Exit codes:
  0  success, also if there was nothing to remove
  1  a snapshot is unusable, or a file cannot be removed
  2  invalid command line or configuration
  3  the data cannot be read, or the log has a gap; nothing was removed";

/// Options of `purge`.
#[derive(Args, Clone, Debug)]
#[command(
    override_usage = "zoo-server purge [OPTIONS] [ZOO_CFG] -n COUNT\n       zoo-server purge [OPTIONS] DATA_LOG_DIR [DATA_DIR] -n COUNT",
    after_help = AFTER_HELP
)]
pub(super) struct PurgeArgs {
    /// Either the path of a zoo.cfg, or dataLogDir. If dataDir is another folder, it follows. Default: ./data.
    #[arg(value_name = "ZOO_CFG | DATA_LOG_DIR [DATA_DIR]", num_args = 0..=2)]
    paths: Vec<PathBuf>,

    /// The number of snapshots to keep, at least 3. The log since the oldest of them is kept too.
    #[arg(short = 'n', long = "snapshots", value_name = "COUNT", value_parser = count_in(RETAINED_MIN..=u32::MAX))]
    keep: u32,

    /// Only list the files that would be removed.
    #[arg(long)]
    dry_run: bool,

    /// Also remove the files that the archive lacks. Their states can then never be restored.
    #[arg(long)]
    even_unarchived: bool,

    /// Set a key of zoo.cfg, such as dataDir. Overrides the file.
    #[arg(short = 'D', long = "set", value_name = "KEY=VALUE", value_parser = parse_setting)]
    settings: Vec<(String, String)>,

    #[command(flatten)]
    output: Output,
}

pub(super) fn run(args: &PurgeArgs) -> ExitCode {
    let failures = purge(args).unwrap_or_else(|failure| vec![failure]);
    failures.iter().for_each(Failure::print_error);
    ExitCode::from(failures.first().map_or(0, |failure| failure.code))
}

/// Returns the problems that did not stop the purge.
fn purge(args: &PurgeArgs) -> Result<Vec<Failure>, Failure> {
    let (data_dir, data_log_dir) = data_dirs(args)?;
    let (snapshots, log) = (own_folder(&data_dir)?, own_folder(&data_log_dir)?);
    let folder_of = |name: &str| if is_beside_snapshots(name) { &snapshots } else { &log };
    let unarchived = if args.even_unarchived { Ok(None) } else { unarchived::read(&snapshots) };
    let unarchived = unarchived.map_err(|error| {
        let problem = format!("cannot read what the archive lacks: {error}");
        Failure::new(EXIT_DATA, problem, Some(&snapshots.display()), Some("run this as the server's user"))
    })?;
    let plan = plan_purge(
        &mut ReadOnlyFolder::new(&snapshots),
        &mut ReadOnlyFolder::new(&log),
        args.keep as usize,
        unarchived,
    )
    .map_err(|error| {
        let advice = match error {
            StorageError::Later { .. } => LATER,
            _ => "nothing was removed; run this as the server's user, and check with `zoo-server log verify`",
        };
        Failure::new(EXIT_DATA, &error, Some(&folder_of(error.file()).display()), Some(advice))
    })?;

    let advice = "the snapshot does not count as kept; check with `zoo-server snapshot verify`";
    let unusable = |problem| Failure::new(EXIT_FAILED, problem, Some(&snapshots.display()), Some(advice));
    let mut failures: Vec<_> = plan.unusable.iter().map(unusable).collect();
    let (output, mut removed) = (args.output, Vec::new());
    let (held, held_len) = (plan.held.len(), plan.held.iter().map(|file| file.len).sum::<u64>());
    if held > 0 {
        output.text(&format!(
            "keeping {held} files ({held_len} bytes) that the archive still needs; `zoo-server status` shows its state\n"
        ));
    } else if plan.files.is_empty() {
        output.text(&format!("nothing to remove: all files are needed to keep the newest {} snapshots\n", args.keep));
    }
    for FileEntry { name, len } in &plan.files {
        let path = folder_of(name).join(name);
        let (verb, result) = if args.dry_run { ("would remove", Ok(())) } else { ("removed", fs::remove_file(&path)) };
        match result {
            Ok(()) => {
                output.text(&format!("{verb} {} ({len} bytes)\n", path.display()));
                removed.push(json!({ "file": path.to_string_lossy(), "bytes": len }));
            }
            // The server's own purge was faster.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                let problem = format!("cannot remove {}: {error}", path.display());
                failures.push(Failure::new(EXIT_FAILED, problem, None, Some("run this as the server's user")));
                break;
            }
        }
    }
    output.json(&json!({ "dry_run": args.dry_run, "removed": removed, "held_files": held, "held_bytes": held_len }));
    Ok(failures)
}

/// Returns `dataDir` and `dataLogDir`.
fn data_dirs(args: &PurgeArgs) -> Result<(PathBuf, PathBuf), Failure> {
    let source = match args.paths.as_slice() {
        [] => Source::Default,
        [file] if !file.is_dir() => Source::File(file.clone()),
        [log, rest @ ..] if args.settings.is_empty() => return Ok((rest.first().unwrap_or(log).clone(), log.clone())),
        _ => return Err(Failure::new(EXIT_CONFIG, "--set has no effect with folders", None, Some("leave it out"))),
    };
    let storage = config::load_folders(&source, &args.settings)?;
    Ok((storage.data_dir, storage.data_log_dir))
}

/// Finds this server's folder in `dir`. The operator may also have named that folder itself.
fn own_folder(dir: &Path) -> Result<PathBuf, Failure> {
    let is_storage_folder = dir.ends_with(FOLDER) && !config::folder(dir).exists();
    let folder = if is_storage_folder { dir.to_owned() } else { config::folder(dir) };
    match fs::read_dir(&folder) {
        Ok(_) => Ok(folder),
        Err(error) => {
            refuse_apache(dir)?;
            let advice = "name the folders of a server that has run, and run this as the server's user";
            Err(Failure::new(EXIT_DATA, format!("cannot read {}: {error}", folder.display()), None, Some(advice)))
        }
    }
}
