//! `zoo-server backup extract`: brings a subtree from an archive or from a server's files back into a running ensemble.
//!
//! The command is an ordinary client, so ACLs, quotas and watches apply, and Apache's servers work too. It first compares
//! the archived subtree with the live one, and then writes the difference (`common::copy`). It deletes nothing. So a
//! run that was interrupted can simply be repeated. `later` reads what happened after the target.

mod later;
mod snapshot;
mod source;

use clap::Args;
use serde_json::{Value, json};
use zoo_core::ids::Zxid;
use zoo_core::storage::validate::validate;
use zoo_core::tree::View;
use zoo_core::wire::path;
use zoo_runtime::admin::wire::merged;
use zoo_runtime::client::Client;

use self::later::{Later, Mistake};
use self::snapshot::Snapshot;
use self::source::{Reset, Source};
use super::common::{self, TargetArgs};
use super::ensemble::{self, AUTHENTICATE};
use super::reader::{Opened, ReadError, Reader, Start};
use super::server_folders::Folders;
use crate::cli::failure::Failure;
use crate::cli::{EXIT_CONFIG, EXIT_FAILED};
use crate::common::connect::{ConnectArgs, ServerArgs};
use crate::common::copy::{self, Conflict, Plan};
use crate::common::logging::print_error;
use crate::common::output::Output;
use crate::common::past;
use crate::common::units::counted;
use crate::store::Location;

/// Options of `backup extract`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Missing znodes are created with their data, ACL and sequence counter, and so are missing ancestors. Changed znodes get \
their archived data and ACL back, unless they were changed after a deletion in the subtree. Then they are conflicts, and so \
are znodes that were created again. Conflicts stay as they are, and the command exits with 1, also with --dry-run. Nothing \
is deleted, and ephemeral znodes are left out.

With a chroot, as in --server zk1:2181/copy, the subtree goes below that znode.

Examples:
  zoo-server backup extract s3://bucket/zk /app --to-time 2026-12-18T20:00:00Z --server zk1:2181 --dry-run
  zoo-server backup extract /etc/zookeeper/zoo.cfg /app --to-zxid 0x3000001a2 --server zk1:2181
  zoo-server backup extract s3://bucket/zk /app --to-time 2026-12-18T20:00:00Z --server zk1:2181")]
pub(in crate::cli) struct ExtractArgs {
    /// The archive: a directory, or BUCKET/PREFIX after s3://, gs:// or az://. Or a server's dataDir or zoo.cfg; that server may be running. Or a snapshot's file.
    #[arg(value_name = "STORE")]
    store: Location,

    /// The top of the subtree.
    #[arg(value_name = "PATH")]
    path: String,

    #[command(flatten)]
    target: TargetArgs,

    #[command(flatten)]
    servers: ServerArgs,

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
    output: Output,

    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) fn run(args: &ExtractArgs) -> Result<(), Failure> {
    let usage =
        |problem: &str| Failure::new(EXIT_CONFIG, problem, None, Some("see `zoo-server backup extract --help`"));
    path::validate(&args.path).map_err(|error| usage(&format!("{}: {error}", args.path)))?;
    if source::is_reserved(&args.path) {
        return Err(usage("the znodes in /zookeeper belong to the servers, and cannot be extracted"));
    }
    // Connect first, so that a wrong address shows before the archive is read.
    let client = ensemble::connect(&args.servers.connect_string(), &args.connect)?;
    if let Some(snapshot) = Snapshot::at(&args.store) {
        return from_snapshot(snapshot, args, &client);
    }
    match Folders::at(&args.store, args.target.timeline)? {
        Some(folders) => from_files(folders, args, &client),
        None => from_archive(args, &client),
    }
}

fn from_archive(args: &ExtractArgs, client: &Client) -> Result<(), Failure> {
    let loaded = common::load(&args.store, &args.target, past::tree_options(), args.output)?;
    let archived = loaded.tree.view();
    check_state(archived, args)?;
    let later = Later::read(&*args.store.open(), loaded.timeline, archived, &args.path);
    extract(archived, Some(&later.map_err(|error| common::failure(&args.store, &error))?), args, client)
}

fn from_files(folders: Folders, args: &ExtractArgs, client: &Client) -> Result<(), Failure> {
    let advice = "`zoo-server backup history` prints that option for each change";
    let unnamed =
        || Failure::new(EXIT_CONFIG, "a state in a server's files needs --to-zxid", Some(&args.store), Some(advice));
    let target = args.target.to_zxid.ok_or_else(unnamed)?;
    let failed = |error: ReadError| error.failure(&args.store);
    let Opened { mut reader, tree, .. } = Reader::of_files(folders, Start::After(target)).map_err(failed)?;
    let (archived, mut later) = (tree.view(), Later::default());
    check_state(archived, args)?;
    reader.read(|zxid, payload| later.add_record(archived, &args.path, zxid, payload)).map_err(failed)?;
    extract(archived, Some(&later), args, client)
}

fn from_snapshot(snapshot: Snapshot, args: &ExtractArgs, client: &Client) -> Result<(), Failure> {
    let TargetArgs { to_time: None, to_zxid: None, timeline: None } = args.target else {
        let advice = "leave out --to-time, --to-zxid and --timeline, or name the server's dataDir";
        return Err(Failure::new(EXIT_CONFIG, "a snapshot has only one state", Some(&args.store), Some(advice)));
    };
    let advice = "check it with `zoo-server snapshot verify`; nothing was changed";
    let tree = snapshot.load().map_err(|error| Failure::new(EXIT_FAILED, error, Some(&args.store), Some(advice)))?;
    check_state(tree.view(), args)?;
    extract(tree.view(), None, args, client)
}

/// `log` is what happened after the archived state, if the source has a log.
fn extract(archived: &View, log: Option<&Later<'_>>, args: &ExtractArgs, client: &Client) -> Result<(), Failure> {
    let (unknown, output) = (Later::default(), args.output);
    let later = log.unwrap_or(&unknown);
    let reset = match later.mistake {
        _ if args.only_missing => Reset::Skip,
        _ if args.overwrite => Reset::All,
        // Any change may have followed a deletion.
        _ if log.is_none() => Reset::Nothing,
        // The application has gone on with the znodes that were not deleted.
        Some(Mistake::Deletion) => Reset::Nothing,
        Some(Mistake::Update) | None => Reset::Originals,
    };
    let source = Source { archived, later, top: &args.path, reset };
    let (wanted, ephemerals) = source.znodes();
    let plan = copy::plan(client, wanted.into_iter(), |it, live, conflict| source.decide(it.path, live, conflict));
    let plan = plan.map_err(|error| ensemble::failed(&error, &args.servers.connect_string()))?;
    if later.mistake.is_none() && plan.creates_counters() {
        print_error(if log.is_some() {
            "zoo-server: warning: the archive does not show the deletion. Sequence numbers from after its end may be given \
             out again. If it is only late, run the command once more"
        } else {
            "zoo-server: warning: sequence numbers from after the snapshot may be given out again"
        });
    }
    plan.conflicts.iter().for_each(|(path, it)| output.text(&format!("conflict {path}: {}\n", it.reason())));
    let servers = args.servers.connect_string();
    let kept = source.later_znodes(client, &plan);
    let summary = summary(&plan, ephemerals, kept.len());
    let print_json = || output.json.then(|| output.json(&to_json(&plan, args, archived.zxid(), ephemerals, &kept)));
    if args.dry_run {
        plan.lines().for_each(|line| output.text(&format!("{line}\n")));
        kept.iter().for_each(|path| output.text(&format!("keep {path} (it did not exist then)\n")));
        output.text(&format!("dry run, nothing was changed. On {servers}, it would {summary}\n"));
        print_json();
        return check_conflicts(&plan, "would not be restored", &servers);
    }
    output.text(&format!("on {servers}, about to {summary}\n"));
    copy::apply(client, &plan).map_err(|incomplete| ensemble::incomplete(incomplete, &servers))?;
    print_json();
    check_conflicts(&plan, "could not be restored; all other changes are made", &servers)?;
    output.text(&format!("extracted {} as of {}\n", args.path, archived.zxid()));
    Ok(())
}

/// The changes as the end of a sentence.
fn summary(plan: &Plan<'_>, ephemerals: usize, later: usize) -> String {
    format!(
        "create {}, set the data of {} and the ACL of {}, and raise {}. It leaves out {}, and keeps {} and {}.",
        counted(plan.created(), "znode"),
        plan.new_data().count(),
        plan.new_acls().count(),
        counted(plan.raised().count(), "counter"),
        counted(ephemerals, "ephemeral znode"),
        counted(later, "later znode"),
        counted(plan.conflicts.len(), "conflict"),
    )
}

fn to_json(plan: &Plan<'_>, args: &ExtractArgs, zxid: Zxid, ephemerals: usize, later: &[String]) -> Value {
    let result = json!({
        "zxid": zxid.to_string(),
        "dry_run": args.dry_run,
        "conflicts": copy::conflicts_json(&plan.conflicts),
        "skipped_ephemerals": ephemerals,
        "later_znodes": later.len(),
        "kept": later,
    });
    merged(result, &plan.to_json())
}

/// Checks that the state is consistent, and has the subtree.
fn check_state(archived: &View, args: &ExtractArgs) -> Result<(), Failure> {
    let advice = "choose another target; nothing was changed";
    validate(archived).map_err(|error| Failure::new(EXIT_FAILED, error, Some(&args.store), Some(advice)))?;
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

fn check_conflicts(plan: &Plan<'_>, consequence: &str, servers: &str) -> Result<(), Failure> {
    let has = |is_kind: fn(Conflict) -> bool| plan.conflicts.iter().any(|(_, conflict)| is_kind(*conflict));
    let advice = if plan.conflicts.is_empty() {
        return Ok(());
    } else if has(|it| matches!(it, Conflict::Differs(_))) {
        "to compare them, extract into a copy, as with --server HOST:PORT/copy. --overwrite replaces their newer data, and \
         --only-missing accepts it"
    } else if has(Conflict::lacks_right) {
        AUTHENTICATE
    } else {
        "run the command again when those sessions have ended, or accept their znodes with --only-missing"
    };
    let problem = format!("{} {consequence}", counted(plan.conflicts.len(), "conflict"));
    Err(Failure::new(EXIT_FAILED, problem, Some(&servers), Some(advice)))
}
