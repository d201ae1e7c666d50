//! `zoo-server backup undo`: reverts the writes of one session, or of one line of the history, as an ordinary client.
//!
//! `writes` finds each znode as it was before and after those writes. `plan` compares both with the live tree. A znode
//! that is as it was before needs nothing, so an interrupted run can be repeated.

mod plan;
mod writes;

use std::thread;
use std::time::{Duration, Instant};

use clap::{ArgGroup, Args};
use serde_json::json;
use zoo_core::ids::{SessionId, Zxid};
use zoo_core::time::WallTime;
use zoo_runtime::admin::wire::merged;
use zoo_runtime::client::Client;

use self::plan::Undo;
use self::writes::{Choice, Writes};
use super::common::{check_path, check_period};
use super::ensemble::{self, AUTHENTICATE};
use super::reader::{Opened, Reader, Start};
use super::server_folders::Folders;
use crate::cli::failure::Failure;
use crate::cli::{EXIT_CONFIG, EXIT_FAILED};
use crate::common::connect::{ConnectArgs, ServerArgs};
use crate::common::copy::{self, Conflict};
use crate::common::logging::print_error;
use crate::common::output::Output;
use crate::common::past::{parse_time, utc};
use crate::common::progress;
use crate::common::units::{counted, parse_zxid};
use crate::store::Location;

/// How long the command waits for an archive. After a crash, another member begins to write within four intervals.
const ARCHIVE_WAIT_MAX: Duration = Duration::from_secs(50);
/// A running member has a write long before that.
const FILES_WAIT_MAX: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(250);

/// Options of `backup undo`.
#[derive(Args, Clone, Debug)]
#[command(group = ArgGroup::new("which").required(true), after_help = "\
Each znode gets the data and the ACL from before those writes. New znodes are deleted, and deleted ones come back. A \
znode that anyone else has written since is a conflict, and so is an ephemeral one. Conflicts stay as they are, and the \
command exits with 1, also with --dry-run. After an interruption, run it again.

Examples:
  zoo-server backup undo /etc/zookeeper/zoo.cfg /app --session 0x100000f6d760000 --server zk1:2181 --dry-run
  zoo-server backup undo s3://bucket/zk /app --line 0x3000001a2 --server zk1:2181")]
pub(in crate::cli) struct UndoArgs {
    /// The archive: a directory, or BUCKET/PREFIX after s3://, gs:// or az://. Or a server's dataDir or zoo.cfg; that server may be running.
    #[arg(value_name = "STORE")]
    store: Location,

    /// The top of the subtree. Writes outside of it stay.
    #[arg(value_name = "PATH")]
    path: String,

    /// Revert the writes of this session, as `backup history` shows it.
    #[arg(long, value_name = "ID", group = "which", allow_negative_numbers = true)]
    session: Option<SessionId>,

    /// Revert the line that ends with this zxid in `backup history` for the same PATH, without --values. The lines of one
    /// multi have the same zxid, and are reverted together.
    #[arg(long, value_name = "ZXID", value_parser = parse_zxid, group = "which")]
    line: Option<Zxid>,

    /// Leave the session's writes from before this time, such as 2026-12-18T20:00:00Z, or 10m for ten minutes ago. Needed if the session is older than the part that `backup history` reads.
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "line")]
    since: Option<WallTime>,

    /// Leave the session's writes from after this time.
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "line")]
    until: Option<WallTime>,

    #[command(flatten)]
    servers: ServerArgs,

    /// Print every change, and make none.
    #[arg(long)]
    dry_run: bool,

    #[command(flatten)]
    output: Output,

    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) fn run(args: &UndoArgs) -> Result<(), Failure> {
    check_path(&args.path)?;
    check_period(args.since, args.until)?;
    let servers = args.servers.connect_string();
    if servers.split_once('/').is_some_and(|(_, chroot)| !chroot.is_empty()) {
        let advice = "name the servers without a chroot, and the whole path of the subtree";
        return Err(Failure::new(EXIT_CONFIG, "the history has no chroot", Some(&servers), Some(advice)));
    }
    let folders = Folders::at(&args.store, None)?;
    let client = ensemble::connect(&servers, &args.connect)?;
    client.retry(|| client.sync("/")).map_err(|error| ensemble::failed(&error, &servers))?;
    let writes = read(args, folders, client.last_zxid())?;
    if plan::is_another_ensemble(&client, &writes).map_err(|error| ensemble::failed(&error, &servers))? {
        let problem = "these servers lack the znodes of this history; nothing was changed";
        return Err(Failure::new(EXIT_FAILED, problem, Some(&servers), Some("name the ensemble that has written it")));
    }
    let mut undo = Undo::plan(&client, &writes).map_err(|error| ensemble::failed(&error, &servers))?;
    let output = args.output;
    let summary = undo.summary();
    let what =
        format!("undo {} of session {}", counted(writes.count, "write"), writes.session().expect("there are writes"));
    if args.dry_run {
        undo.lines().for_each(|line| output.text(&format!("{line}\n")));
        output.text(&format!("dry run, nothing was changed. To {what} on {servers}, it would {summary}\n"));
    } else {
        output.text(&format!("to {what} on {servers}, about to {summary}\n"));
    }
    let applied = if args.dry_run { Ok(()) } else { apply(&client, &mut undo, &servers) };
    let conflicts = undo.conflicts();
    conflicts.iter().for_each(|(path, it)| output.text(&format!("conflict {path}: {}\n", it.reason())));
    applied?;
    if output.json {
        let result = json!({
            "dry_run": args.dry_run, "writes": writes.count, "deleted": Vec::from_iter(undo.removal.paths()),
            "conflicts": copy::conflicts_json(&conflicts),
        });
        output.json(&merged(result, &undo.copy.to_json()));
    }
    check_conflicts(&conflicts, args.dry_run, &servers)
}

/// Finds the writes. `live` is the last transaction of the ensemble.
fn read<'a>(args: &'a UndoArgs, folders: Option<Folders>, live: Zxid) -> Result<Writes<'a>, Failure> {
    let start = args.line.map_or(Start::Since(args.since), Start::After);
    let (opened, wait_max) = match folders {
        Some(folders) => (Reader::of_files(folders, start), FILES_WAIT_MAX),
        None => (Reader::of_archive(args.store.open(), None, start), ARCHIVE_WAIT_MAX),
    };
    let Opened { mut reader, tree, time, .. } = opened.map_err(|error| error.failure(&args.store))?;
    let choice = args.session.map_or(Choice::NextLine, |session| Choice::Session {
        session,
        since: args.since,
        until: args.until,
    });
    let mut writes = Writes::new(&args.path, choice, tree, time);
    let mut waits_since = None;
    loop {
        reader.transactions(|record| writes.add(record)).map_err(|error| error.failure(&args.store))?;
        // The live stat shows any later write to a znode that exists. Only the history shows those to a missing one.
        if reader.at() >= live || writes.have_ended() && !writes.have_deleted() {
            break;
        }
        let behind = format!("this history ends at {}, but the ensemble is at {live}", reader.at());
        let since = waits_since.get_or_insert_with(|| {
            progress::report(format_args!("waiting up to {} s, because {behind}", wait_max.as_secs()));
            Instant::now()
        });
        if since.elapsed() < wait_max {
            thread::sleep(PAUSE);
        } else {
            let problem = format!("{behind}, so writes may be missing; nothing was changed");
            return Err(Failure::new(EXIT_FAILED, problem, Some(&args.store), Some("name a running member's zoo.cfg")));
        }
    }
    check_found(&writes, args).map(|()| writes)
}

fn check_found(writes: &Writes<'_>, args: &UndoArgs) -> Result<(), Failure> {
    let (problem, advice) = if writes.count == 0 {
        let problem = format!("this history has no such write of a client in {}", args.path);
        (problem, "`zoo-server backup history` shows the session and the zxid of each line".to_owned())
    } else if let Some(time) = writes.unknown_before() {
        let problem = format!("the session may have written before {}, where the reading has begun", utc(time));
        (problem, format!("to undo only the later writes, add --since {}", utc(time)))
    } else {
        if args.session.is_some() && !writes.have_ended() {
            print_error("zoo-server: warning: the session is still open, and may write again");
        }
        return Ok(());
    };
    Err(Failure::new(EXIT_FAILED, format!("{problem}; nothing was changed"), Some(&args.store), Some(&advice)))
}

fn apply(client: &Client, undo: &mut Undo<'_>, servers: &str) -> Result<(), Failure> {
    let written = copy::apply(client, &undo.copy);
    if !written.as_ref().is_err_and(copy::Incomplete::is_fatal) {
        undo.removal.apply(client).map_err(|error| ensemble::failed(&error, servers))?;
    }
    written.map_err(|incomplete| ensemble::incomplete(incomplete, servers))
}

fn check_conflicts(conflicts: &[(&str, Conflict)], is_dry_run: bool, servers: &str) -> Result<(), Failure> {
    if conflicts.is_empty() {
        return Ok(());
    }
    let advice = if conflicts.iter().any(|(_, conflict)| conflict.lacks_right()) {
        AUTHENTICATE
    } else {
        "`zoo-server backup history --values` shows their later writes; correct them by hand"
    };
    let consequence = if is_dry_run { "would stay" } else { "stayed; all other writes are undone" };
    let problem = format!("{} {consequence}", counted(conflicts.len(), "conflict"));
    Err(Failure::new(EXIT_FAILED, problem, Some(&servers), Some(advice)))
}
