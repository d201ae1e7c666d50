//! What `recover` tells the operator.

use std::fmt::Write as _;

use serde_json::{Value, json};
use zoo_core::ids::Zxid;
use zoo_core::storage::archive::{self, ArchiveError, Stamp, Timeline};
use zoo_core::wire::trust::Trust;
use zoo_runtime::datadir::Contents;

use super::members::NewMembers;
use crate::cli::args::RecoverArgs;
use crate::cli::backup::common::stamp_json;
use crate::cli::configure::ConfigArgs;
use crate::common::past::{stamp_text, utc};
use crate::config::Config;
use crate::store::Location;

/// Why the data may not be what this member has acknowledged, as the end of a sentence.
pub(super) fn doubt(data: &Contents) -> Option<&'static str> {
    match data.epochs.trust {
        Trust::Diverged => Some("has diverged from its ensemble"),
        Trust::Recovering => Some("may have lost writes that it has acknowledged"),
        Trust::Complete | Trust::Empty => {
            data.first_mismatch.map(|_| "has a tree that differs from the digests in its log")
        }
    }
}

/// The problem of a member without any transaction, and the remedy.
pub(super) fn lack_of_data(data: &Contents) -> (&'static str, &'static str) {
    if data.epochs.has_damaged_files() {
        let advice = "mount its log or run `zoo-server repair` on it first, because those files may reach furthest";
        ("this member has set damaged files aside or has lost its log", advice)
    } else {
        let advice = "choose another survivor, or run `zoo-server backup restore`; to start with an empty tree, move \
                      zoo-1 out of dataDir and dataLogDir";
        ("this member has no data", advice)
    }
}

/// What the operator compares on all survivors, as text with the next command, and as JSON.
pub(super) fn choice(config: &Config, args: &ConfigArgs, data: &Contents) -> (String, Value) {
    let (id, last) = (config.my_id.unwrap_or_default(), data.tree.view().zxid());
    let epoch = data.epochs.current.max(last.epoch()).0;
    let time = data.time.map_or_else(|| "time unknown".to_owned(), utc);
    let state = doubt(data).map_or_else(|| "intact".to_owned(), |doubt| format!("IN DOUBT: it {doubt}"));
    let archive = config.archive.as_ref().map(|store| (store, end_of(store)));
    let end = archive.as_ref().map(|(_, end)| end.as_ref());
    let json = json!({
        "id": id, "epoch": epoch, "zxid": last.to_string(), "time": data.time.map(utc), "doubt": doubt(data),
        "archive_end": end.and_then(|end| end.ok()?.map(stamp_json)),
        "archive_error": end.and_then(|end| end.err().map(ToString::to_string)),
    });
    let advice = advice(config, args, data, archive.map(|(store, end)| reach_of(store, end, last)));
    (format!("server {id}   epoch {epoch}   last {last}   {time}   {state}\n\n{advice}"), json)
}

/// How to go on from this member. `reach` compares it with the archive.
fn advice(config: &Config, args: &ConfigArgs, data: &Contents, reach: Option<String>) -> String {
    let (id, last) = (config.my_id.unwrap_or_default(), data.tree.view().zxid());
    if last == Zxid::ZERO {
        let (problem, advice) = lack_of_data(data);
        return format!("You cannot continue from here, because {problem}: {advice}.\n");
    }
    if data.epochs.lineage.is_newly_restored() && config.quorum.is_some() {
        let join = format!("{} --member-list LIST --join {last}", command(args));
        return format!("This member begins a new timeline. To let another member join it, run there:\n  {join}\n");
    }
    let mut text = String::new();
    text += "Compare this line on all survivors. Choose an intact one with the highest epoch, and then the highest last zxid.\n";
    text += "Writes that only the lost servers have will be lost.\n";
    text.extend(reach);
    if config.archive.is_some() {
        text +=
            "If this is a copy for tests, remove zoo.backup.store first. Its data would become the newest backup.\n";
    }
    let flag = if doubt(data).is_some() { " --even-in-doubt" } else { "" };
    let (how, list) = match config.quorum {
        Some(_) => (
            "from this server, add the ids of the other survivors to --member-list, and",
            format!(" --member-list {id}"),
        ),
        None => ("standalone with this data,", String::new()),
    };
    text += "--accept gives up every write that only the lost servers have.\n";
    let _ = writeln!(text, "To continue {how} run:\n  {}{list} --accept {last}{flag}", command(args));
    text
}

/// The end of the archive's last timeline.
fn end_of(location: &Location) -> Result<Option<Stamp>, ArchiveError> {
    let store = location.open();
    archive::timelines(&*store)?.last().map(|number| Ok(Timeline::read(&*store, *number)?.end())).transpose()
}

/// Compares the archive's `end` with a survivor whose data ends at `last`.
fn reach_of(location: &Location, end: Result<Option<Stamp>, ArchiveError>, last: Zxid) -> String {
    match end {
        Ok(Some(end)) if end.zxid > last => format!(
            "The archive reaches FURTHER, to {}. Unless another survivor does too, use `zoo-server backup restore {location} \
             ZOO_CFG` instead.\n",
            stamp_text(end)
        ),
        Ok(Some(end)) => format!("The archive reaches {}, which is not further than this server.\n", stamp_text(end)),
        Ok(None) => "The archive has no data.\n".to_owned(),
        Err(error) => format!("The archive may reach further, but cannot be read: {error}\n"),
    }
}

/// The steps after `--accept`. `first` is the first zxid of the new timeline.
pub(super) fn after_accept(args: &RecoverArgs, members: Option<&NewMembers>, first: Zxid) -> String {
    let mut text = format!("The new timeline begins at {first}. The old files are kept as *.replaced.\n");
    let others = members.map(NewMembers::others).unwrap_or_default();
    if others.is_empty() {
        return text
            + "Start this server. Before an old member joins it, run `zoo-server discard` on that member. \"Recover from \
               a lost quorum\" in the guide has the steps.\n";
    }
    let list = args.members.as_ref().map(|list| format!(" --member-list {}", quoted(list))).unwrap_or_default();
    let _ = writeln!(
        text,
        "Run this command on the other members ({}), with their own zoo.cfg. Then start ALL members.\n  \
         {}{list} --join {first}",
        others.join(", "),
        command(&args.config)
    );
    text
}

/// The command without its options. The values of `-D` are left out, because they may be secret.
fn command(args: &ConfigArgs) -> String {
    let settings: String = args.settings.iter().map(|(key, _)| format!(" -D {key}=...")).collect();
    format!("zoo-server recover {}{settings}", quoted(&args.file.display().to_string()))
}

/// A word, quoted for a shell if necessary.
fn quoted(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-,=:".contains(&byte);
    if word.bytes().all(is_plain) { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}
