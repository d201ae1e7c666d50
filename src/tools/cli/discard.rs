//! `zoo-server discard`: sets a stopped member's data aside, so that its next start takes the leader's data.

use std::process::ExitCode;

use serde_json::json;
use zoo_core::ids::Epoch;
use zoo_runtime::datadir::{APACHE_FOLDER, DataDir, Error, FOLDER, Locked, has_data};
use zoo_runtime::os::fs::disk::OpenError;
use zoo_runtime::os::net::listener::{BindError, HeldPort};
use zoo_runtime::server::options::Options;

use super::advice::data_failed;
use super::args::DiscardArgs;
use super::configure::configured;
use super::failure::Failure;
use super::takeover::ended;
use super::{EXIT_CONFIG, EXIT_DATA};
use crate::common::output::Output;
use crate::config::Config;

pub(super) fn run(args: &DiscardArgs) -> ExitCode {
    ended(configured(&args.config).and_then(|(config, options)| {
        let data_dir = options.data_dir();
        if options.ensemble.is_none() && !data_dir.is_being_reset().map_err(|error| data_failed(&error, &config))? {
            let problem = "cannot discard the data of a standalone server, because no leader would send it again";
            let advice = format!("to start without data, move {FOLDER} and {APACHE_FOLDER} away by hand");
            return Err(Failure::new(EXIT_CONFIG, problem, Some(&args.config.file.display()), Some(&advice)));
        }
        let mut locked = lock(&data_dir, &config, &options)?;
        discard_and_print(&mut locked, &config, None, args.config.output)?;
        locked.vacate();
        args.config.output.text(&options.ensemble.as_ref().map_or_else(
            || "\nThis server has no data now. Delete *.discarded* when you no longer need the old data.\n".to_owned(),
            |ensemble| next_steps(&ensemble.replica.zab, options.rules.may_start_empty),
        ));
        Ok(ExitCode::SUCCESS)
    }))
}

/// Sets a stopped member's data aside. With `joins`, the member then waits for the timeline that begins in that epoch.
pub(super) fn discard_and_print(
    locked: &mut Locked<'_>,
    config: &Config,
    joins: Option<Epoch>,
    output: Output,
) -> Result<(), Failure> {
    let mut moved = Vec::new();
    let discarded = locked.discard(joins, &mut |from, to| {
        moved.push(json!({ "from": from.to_string_lossy(), "to": to.to_string_lossy() }));
        let note = if to.is_symlink() { "; only the symbolic link has moved, so create a new one" } else { "" };
        output.text(&format!("moved {} to {}{note}\n", from.display(), to.display()));
    });
    output.json(&json!({ "moved": moved }));
    discarded.map_err(|error| data_failed(&error, config))?;
    if moved.is_empty() {
        output.text("nothing to move: this server has no data\n");
    }
    Ok(())
}

fn next_steps(zab: &zoo_core::zab::Settings, may_start_empty: bool) -> String {
    let seconds = zab.time_to_forget_promises().as_millis().div_ceil(1000);
    let how = if may_start_empty { "" } else { ", this time with -D db.autocreate=true" };
    format!(
        "\nNext steps:\n  \
         1. Wait until this member has been stopped for {seconds} s. A diverged member need not wait.\n  \
         2. Make sure that the members with the right data are running.\n  \
         3. Start this member{how}. It receives the leader's data.\n  \
         4. Delete *.discarded* when you no longer need the old data.\n\
         If you are restoring a backup, start nothing, and run `zoo-server backup restore` now.\n"
    )
}

/// Locks the data of a stopped member.
pub(super) fn lock<'a>(data_dir: &'a DataDir, config: &Config, options: &Options) -> Result<Locked<'a>, Failure> {
    // Apache's server takes no lock, so only its client port shows that it runs.
    let addresses = [options.listen, options.secure_listen].into_iter().flatten();
    for address in addresses.filter(|_| has_data(&data_dir.layout.beside(APACHE_FOLDER))) {
        if let Err(BindError::InUse { .. }) = HeldPort::bind(address, 1) {
            return Err(is_running(&format!("its client port {address} is in use")));
        }
    }
    data_dir.lock().map_err(|error| match error {
        Error::Open(OpenError::Locked { folder, owner }) => {
            is_running(&format!("{} is in use by {owner}", folder.display()))
        }
        error => data_failed(&error, config),
    })
}

fn is_running(evidence: &str) -> Failure {
    let problem = format!("cannot discard the data of a running server: {evidence}");
    Failure::new(EXIT_DATA, problem, None, Some("stop the server first; nothing was changed"))
}
