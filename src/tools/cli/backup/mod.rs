//! `zoo-server backup`: writes, inspects and restores an archive.

mod committed;
pub(super) mod common;
mod create;
mod ensemble;
mod extract;
mod history;
mod inspect;
mod prune;
mod reader;
mod restore;
mod server_folders;
mod standby;
mod undo;

use std::process::ExitCode;

use clap::Subcommand;

use super::failure::Failure;

/// Subcommands of `backup`.
#[derive(Clone, Debug, Subcommand)]
pub(super) enum BackupCommand {
    /// Write one full backup now. The server may be running.
    Create(create::CreateArgs),
    /// Show an archive's timelines, its gaps, and what can be restored. It reads only a sample of the objects.
    /// Exits with 1 for a gap or damage, and 3 without an archive.
    List(inspect::InspectArgs),
    /// Read a whole archive, replay it in memory and compare the digests. Exits with 1 if it finds damage.
    Verify(inspect::InspectArgs),
    /// Remove the old part of an archive, or a timeline.
    Prune(prune::PruneArgs),
    /// Show when a subtree was changed, and the zxid to go back to.
    History(history::HistoryArgs),
    /// Write the state at some time into the empty data folder of a stopped server.
    Restore(restore::RestoreArgs),
    /// Bring a subtree back into a running ensemble, as ordinary writes.
    Extract(Box<extract::ExtractArgs>),
    /// Revert the writes of one session, or of one line of the history, in a running ensemble.
    Undo(Box<undo::UndoArgs>),
}

pub(super) fn run(command: &BackupCommand) -> Result<ExitCode, Failure> {
    match command {
        BackupCommand::Create(args) => create::run(args),
        BackupCommand::List(args) => inspect::list(args),
        BackupCommand::Verify(args) => inspect::verify(args),
        BackupCommand::Prune(args) => prune::run(args).map(|()| ExitCode::SUCCESS),
        BackupCommand::History(args) => history::run(args).map(|()| ExitCode::SUCCESS),
        BackupCommand::Restore(args) => restore::run(args).map(|()| ExitCode::SUCCESS),
        BackupCommand::Extract(args) => extract::run(args).map(|()| ExitCode::SUCCESS),
        BackupCommand::Undo(args) => undo::run(args).map(|()| ExitCode::SUCCESS),
    }
}
