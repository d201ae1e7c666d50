//! `zoo-server backup extract`: brings a subtree from an archive back into a running ensemble.
//!
//! The command is an ordinary client, so ACLs, quotas and watches apply, and Apache's servers work too. It first compares
//! the archived subtree with the live one (`plan`), and then writes the difference (`apply`). It deletes nothing. So a
//! run that was interrupted can simply be repeated. `later` reads what happened after the target.

mod apply;
mod later;
mod plan;

use std::fmt::Write as _;

use clap::Args;
use zoo_core::storage::validate::validate;
use zoo_core::tree::View;
use zoo_core::wire::path;
use zoo_runtime::client::{Client, Error, ErrorCode};

use self::apply::Refusal;
use self::later::{Later, Mistake};
use self::plan::{Action, Conflict, Plan, Planner, Reset};
use super::common::{self, TargetArgs};
use crate::cli::failure::Failure;
use crate::cli::{EXIT_CONFIG, EXIT_FAILED};
use crate::command::connect::ConnectArgs;
use crate::command::logging::{print_error, print_text};
use crate::store::Location;

/// A failed run lists at most this many znodes.
const SHOWN_MAX: usize = 20;

const AUTHENTICATE: &str = "give the super user's credentials with --auth, and run the command again";
const REPEAT: &str = "remove the cause, and run the command again; it continues where it has stopped";

/// Options of `backup extract`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Missing znodes are created with their data, ACL and sequence counter, and so are missing ancestors. Changed znodes get
their archived data and ACL back, unless they were changed after a deletion in the subtree. Then they are conflicts, and so
are znodes that were created again. Conflicts stay as they are, and the command exits with 1. Nothing is deleted, and
ephemeral znodes are left out.

Examples:
  zoo-server backup extract s3://bucket/zk /app --to-time 2026-12-18T20:00:00Z --into zk1:2181 --dry-run
  zoo-server backup extract s3://bucket/zk /app --to-time 2026-12-18T20:00:00Z --into zk1:2181")]
pub(in crate::cli) struct ExtractArgs {
    /// The archive: a directory, or s3://BUCKET/PREFIX.
    #[arg(value_name = "STORE")]
    store: Location,

    /// The top of the subtree.
    #[arg(value_name = "PATH")]
    path: String,

    #[command(flatten)]
    target: TargetArgs,

    /// The servers to write to. With a chroot, as in zk1:2181/copy, the subtree goes below that znode.
    #[arg(long, value_name = "HOST:PORT,...")]
    into: String,

    /// Print every change, and make none.
    #[arg(long)]
    dry_run: bool,

    /// Only create missing znodes, and leave the existing ones as they are.
    #[arg(long)]
    only_missing: bool,

    /// Give the conflicts their archived data and ACL too. Their newer data is lost.
    #[arg(long, conflicts_with = "only_missing")]
    overwrite: bool,

    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) fn run(args: &ExtractArgs) -> Result<(), Failure> {
    let usage =
        |problem: &str| Failure::new(EXIT_CONFIG, problem, None, Some("see `zoo-server backup extract --help`"));
    path::validate(&args.path).map_err(|error| usage(&format!("{}: {error}", args.path)))?;
    if plan::is_reserved(&args.path) {
        return Err(usage("the znodes in /zookeeper belong to the servers, and cannot be extracted"));
    }
    // Connect first, so that a wrong address shows before the archive is read.
    let builder = args.connect.credentials().map_err(|problem| usage(&problem))?.client(&args.into);
    let client = builder.connect().map_err(|error| failed(&error, args))?;
    if client.exists("/").map_err(|error| failed(&error, args))?.is_none() {
        return Err(Failure::new(EXIT_FAILED, "the chroot does not exist", Some(&args.into), Some("create it first")));
    }
    extract(args, &client)
}

fn extract(args: &ExtractArgs, client: &Client) -> Result<(), Failure> {
    let loaded = common::load(&args.store, &args.target, common::tree_options())?;
    let archived = loaded.tree.view();
    let advice = "choose another target; nothing was changed";
    validate(archived).map_err(|error| Failure::new(EXIT_FAILED, error, Some(&args.store), Some(advice)))?;
    check_exists(archived, args)?;
    let later = Later::read(&*args.store.open(), loaded.timeline, archived, &args.path);
    let later = later.map_err(|error| common::failure(&args.store, &error))?;
    let reset = match later.mistake {
        _ if args.only_missing => Reset::Skip,
        _ if args.overwrite => Reset::All,
        // The application has gone on with the znodes that were not deleted.
        Some(Mistake::Deletion) => Reset::Nothing,
        Some(Mistake::Update) | None => Reset::Originals,
    };
    let plan = Planner { archived, later: &later, client, reset }.plan(&args.path);
    let plan = plan.map_err(|error| failed(&error, args))?;
    if later.mistake.is_none() && plan.count(|action| matches!(action, Action::Create { counter: 1.. })) > 0 {
        print_error(
            "zoo-server: warning: the archive does not show the deletion. Sequence numbers from after its end may be given \
             out again. If it is only late, run the command once more",
        );
    }
    plan.conflicts.iter().for_each(|(path, conflict)| print_text(&format!("{}\n", conflict.line(path))));
    if args.dry_run {
        plan.lines().for_each(|line| print_text(&format!("{line}\n")));
        print_text(&format!("dry run, nothing was changed. It would {}\n", plan.summary()));
        return Ok(());
    }
    print_text(&format!("about to {}\n", plan.summary()));
    let refused = apply::apply(&plan, archived, client).map_err(|error| failed(&error, args))?;
    if !refused.is_empty() {
        return Err(incomplete(&refused, plan.changes.len(), args));
    }
    if !plan.conflicts.is_empty() {
        return Err(conflicting(&plan, args));
    }
    print_text(&format!("extracted {} as of {}\n", args.path, archived.zxid()));
    Ok(())
}

fn check_exists(archived: &View, args: &ExtractArgs) -> Result<(), Failure> {
    let (problem, advice) = match archived.znode(&args.path) {
        Some(znode) if !znode.is_ephemeral() => return Ok(()),
        Some(_) => ("is ephemeral", "only its client can create it again"),
        None => {
            ("does not exist", "check the path, and find a target before the deletion with `zoo-server backup history`")
        }
    };
    let problem = format!("{} {problem} at {}; nothing was changed", args.path, archived.zxid());
    Err(Failure::new(EXIT_FAILED, problem, Some(&args.store), Some(advice)))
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

fn failed(error: &Error, args: &ExtractArgs) -> Failure {
    Failure::new(EXIT_FAILED, error, Some(&args.into), Some(advice_for(error)))
}

fn incomplete(refused: &[Refusal], planned: usize, args: &ExtractArgs) -> Failure {
    let mut problem = format!("{} of {planned} changes were refused:", refused.len());
    for refusal in refused.iter().take(SHOWN_MAX) {
        let _ = write!(problem, "\n    {}", refusal.line());
    }
    let advice = refused.iter().find_map(Refusal::error).map_or(REPEAT, advice_for);
    Failure::new(EXIT_FAILED, problem, Some(&args.into), Some(advice))
}

fn conflicting(plan: &Plan<'_>, args: &ExtractArgs) -> Failure {
    let problem =
        format!("{} znodes are conflicts, and were not restored; all other changes are made", plan.conflicts.len());
    let has = |kinds: &[Conflict]| plan.conflicts.iter().any(|(_, conflict)| kinds.contains(conflict));
    let advice = if has(&[Conflict::CreatedAgain, Conflict::Changed]) {
        "to compare them, extract into a copy, as with --into HOST:PORT/copy. --overwrite replaces their newer data, and \
         --only-missing accepts it"
    } else if has(&[Conflict::Unreadable]) {
        AUTHENTICATE
    } else {
        "run the command again when those sessions have ended, or accept their znodes with --only-missing"
    };
    Failure::new(EXIT_FAILED, problem, Some(&args.into), Some(advice))
}
