//! What the commands that read an archive share: targets, transactions and errors.

use clap::Args;
use serde_json::{Value, json};
use zoo_core::ids::Zxid;
use zoo_core::storage::archive::{ArchiveError, Loaded, Stamp, Target};
use zoo_core::time::WallTime;
use zoo_core::tree::ephemeral_type::OwnerKind;
use zoo_core::tree::{self, Tree, Znode};
use zoo_core::wire::create_mode::CreateMode;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::path;
use zoo_core::wire::txn::{Txn, TxnRecord};

use crate::cli::failure::Failure;
use crate::cli::{EXIT_CONFIG, EXIT_FAILED};
use crate::common::output::Output;
use crate::common::past::{self, parse_time, utc};
use crate::common::units::parse_zxid;
use crate::store::Location;

/// A tree frees its replaced parts after this many transactions.
const BATCH_LEN: u32 = 1024;

/// The state to take from an archive. The default is the newest.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct TargetArgs {
    /// Take the state at this time, such as 2026-12-18T20:00:00Z, or 10m for ten minutes ago.
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "to_zxid")]
    pub(in crate::cli) to_time: Option<WallTime>,

    /// Take the state after this transaction, as 0x1f or as a decimal number.
    #[arg(long, value_name = "ZXID", value_parser = parse_zxid)]
    pub(in crate::cli) to_zxid: Option<Zxid>,

    /// The timeline, as `backup list` shows it. Needed only if several cover the target.
    #[arg(long, value_name = "NUMBER")]
    pub(in crate::cli) timeline: Option<u32>,
}

pub(in crate::cli) fn stamp_json(stamp: Stamp) -> Value {
    json!({ "zxid": stamp.zxid.to_string(), "time": utc(stamp.time) })
}

pub(in crate::cli) fn failure(store: &Location, error: &ArchiveError) -> Failure {
    Failure::new(EXIT_FAILED, error, Some(store), Some(error.advice()))
}

/// Call this after each transaction.
pub(super) fn reclaim(tree: &mut Tree) {
    if tree.view().zxid().counter().is_multiple_of(BATCH_LEN) {
        tree.create_version();
    }
}

/// The mode that creates a znode of this kind.
pub(super) fn mode_of(znode: &Znode) -> CreateMode {
    match znode.ttl_ms() {
        Some(ttl_ms) => CreateMode::Ttl(ttl_ms),
        None if znode.is_ephemeral() => CreateMode::Ephemeral,
        None if znode.kind() == OwnerKind::Container => CreateMode::Container,
        None => CreateMode::Persistent,
    }
}

pub(super) fn check_path(top: &str) -> Result<(), Failure> {
    let advice = Some("name a znode, such as /app");
    path::validate(top).map_err(|error| Failure::new(EXIT_CONFIG, format!("{top}: {error}"), None, advice))
}

pub(super) fn check_period(since: Option<WallTime>, until: Option<WallTime>) -> Result<(), Failure> {
    if since.zip(until).is_none_or(|(since, until)| since <= until) {
        return Ok(());
    }
    Err(Failure::new(
        EXIT_CONFIG,
        "--until is earlier than --since",
        None,
        Some("write them as in --since 1h --until 10m"),
    ))
}

/// The transaction, or the parts of a `multi`. A `multi` with an error has changed nothing, and has none.
pub(super) fn operations<'a, 'b>(record: &'a TxnRecord<'b>) -> impl Iterator<Item = (OpCode, &'a Txn<'b>)> {
    let (single, parts) = match &record.txn {
        Txn::Multi(parts) if parts.iter().any(|part| matches!(part.txn, Txn::Error { .. })) => (None, &[][..]),
        Txn::Multi(parts) => (None, &parts[..]),
        txn => (Some((record.header.op, txn)), &[][..]),
    };
    single.into_iter().chain(parts.iter().map(|part| (part.op, &part.txn)))
}

/// Loads a state with progress, and prints where it ends.
pub(in crate::cli) fn load(
    store: &Location,
    args: &TargetArgs,
    tree: tree::Options,
    output: Output,
) -> Result<Loaded, Failure> {
    let target = args.to_zxid.map(Target::Zxid).or_else(|| args.to_time.map(Target::Time)).unwrap_or(Target::Newest);
    let loaded = past::load(&*store.open(), args.timeline, target, tree).map_err(|error| failure(store, &error))?;
    output.text(&format!("{}\n", past::describe(&loaded, target)));
    Ok(loaded)
}
