//! `zoo-server backup extract`: brings a subtree from an archive back into a running ensemble.
//!
//! The command is an ordinary client, so ACLs, quotas and watches apply, and Apache's servers work too. It first compares
//! the archived subtree with the live one (`plan`), and then writes the difference (`apply`). It deletes nothing. So a
//! run that was interrupted can simply be repeated.

mod apply;
mod plan;

use std::fmt::Write as _;

use clap::Args;
use zoo_core::tree::ephemeral_type::OwnerOptions;
use zoo_core::tree::{self, View};
use zoo_core::wire::path;
use zoo_runtime::client::{Client, Error, ErrorCode};
use zoo_runtime::rt::process;

use self::plan::{Existing, Plan};
use super::common::{self, TargetArgs};
use crate::cli::client_tls::TlsArgs;
use crate::cli::failure::Failure;
use crate::cli::logging::print_text;
use crate::cli::{EXIT_CONFIG, EXIT_FAILED};
use crate::store::Location;

/// The variable that replaces `--auth`, which other users of the machine can see.
const AUTH_VARIABLE: &str = "ZOO_AUTH";

/// A failed run lists at most this many znodes.
const SHOWN_MAX: usize = 20;

/// Options of `backup extract`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Missing znodes are created with their data and ACL, and so are missing ancestors. Znodes that differ get their archived
data and ACL back. Nothing is deleted, and ephemeral znodes are left out.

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

    /// Authenticate, as in digest:super:secret. The variable ZOO_AUTH does the same, and hides the password from `ps`.
    #[arg(long, value_name = "SCHEME:CREDENTIALS")]
    auth: Option<String>,

    #[command(flatten)]
    tls: TlsArgs,
}

pub(super) fn run(args: &ExtractArgs) -> Result<(), Failure> {
    let usage =
        |problem: &str| Failure::new(EXIT_CONFIG, problem, None, Some("see `zoo-server backup extract --help`"));
    path::validate(&args.path).map_err(|error| usage(&format!("{}: {error}", args.path)))?;
    if plan::is_reserved(&args.path) {
        return Err(usage("the znodes in /zookeeper belong to the servers, and cannot be extracted"));
    }
    // Connect first, so that a wrong address shows before the archive is read.
    let mut builder = Client::builder(&args.into).tls(args.tls.connector().map_err(|problem| usage(&problem))?);
    if let Some(auth) = args.auth.clone().or_else(|| std::env::var(AUTH_VARIABLE).ok()) {
        let (scheme, credentials) = auth.split_once(':').ok_or_else(|| usage("write --auth SCHEME:CREDENTIALS"))?;
        builder = builder.auth(scheme, credentials);
    }
    let client = builder.connect().map_err(|error| failed(&error, args))?;
    if client.exists("/").map_err(|error| failed(&error, args))?.is_none() {
        return Err(Failure::new(EXIT_FAILED, "the chroot does not exist", Some(&args.into), Some("create it first")));
    }
    // Without extended types, a TTL znode would look like an ephemeral.
    let owners = OwnerOptions { extended_types: true, emulate_353: false };
    let options = tree::Options { hash_seed: process::random(), digest_enabled: true, owners };
    let loaded = common::load(&args.store, &args.target, options)?;
    let archived = loaded.tree.view();
    check_exists(archived, args)?;
    let existing = if args.only_missing { Existing::Keep } else { Existing::Reset };
    let plan = Plan::make(archived, &args.path, &client, existing).map_err(|error| failed(&error, args))?;
    if args.dry_run {
        plan.changes.iter().for_each(|change| print_text(&format!("{change}\n")));
        print_text(&format!("dry run, nothing was changed. It would {}\n", plan.summary()));
        return Ok(());
    }
    print_text(&format!("about to {}\n", plan.summary()));
    let refused = apply::apply(&plan, archived, &client).map_err(|error| failed(&error, args))?;
    if !refused.is_empty() {
        return Err(incomplete(&refused, plan.changes.len(), args));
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
        Some(ErrorCode::NO_AUTH | ErrorCode::AUTH_FAILED) => {
            "give the super user's credentials with --auth, and run the command again"
        }
        Some(ErrorCode::NODE_EXISTS | ErrorCode::BAD_VERSION | ErrorCode::NO_NODE) => {
            "another client has changed the subtree meanwhile; check with --dry-run, and run the command again"
        }
        _ => "remove the cause, and run the command again; it continues where it has stopped",
    }
}

fn failed(error: &Error, args: &ExtractArgs) -> Failure {
    Failure::new(EXIT_FAILED, error, Some(&args.into), Some(advice_for(error)))
}

fn incomplete(refused: &[Error], planned: usize, args: &ExtractArgs) -> Failure {
    let mut problem = format!("{} of {planned} changes were refused:", refused.len());
    for error in refused.iter().take(SHOWN_MAX) {
        let _ = write!(problem, "\n    {error}");
    }
    Failure::new(EXIT_FAILED, problem, Some(&args.into), refused.first().map(advice_for))
}
