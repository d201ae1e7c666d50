//! `zoo-server snapshot dump|verify`: prints a snapshot, or checks that snapshots are intact.

use std::io::{self, Write};
use std::process::ExitCode;

use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::{Value, json};
use zoo_core::storage::dump::SnapshotItem;
use zoo_core::storage::image::ImageRecord;
use zoo_core::storage::snapshot::SnapshotInfo;
use zoo_core::tree::StatPersisted;
use zoo_core::wire::session_key::SessionKey;

use super::args::{InspectArgs, SnapshotCommand, SnapshotDumpArgs};
use super::describe::{self, AclJson, Data, StatJson};
use super::log::{Problem, finish, print_json, print_line};
use crate::common::folder::Target;

/// The number by which a znode refers to the open ACL (`world:anyone`). Snapshots do not store that ACL itself.
const OPEN_LIST: u32 = u32::MAX;

pub(super) fn run(command: &SnapshotCommand) -> ExitCode {
    let mut out = io::BufWriter::new(io::stdout().lock());
    let result = match command {
        SnapshotCommand::Dump(args) => dump(args, &mut out),
        SnapshotCommand::Verify(args) => verify(args, &mut out),
    };
    finish(result, &mut out)
}

pub(super) fn dump(args: &SnapshotDumpArgs, out: &mut impl Write) -> Result<bool, Problem> {
    let target = Target::new(&args.inspect.path)?;
    let mut disk = target.open()?;
    let data = if args.values { Data::Whole } else { Data::Length };
    // All snapshots are versions of the same tree, so dump only the newest unless a file is given.
    let snapshots = target.snapshots(&mut disk)?;
    let snapshot = snapshots.last().expect("there is at least one snapshot");
    let file = snapshot.name();
    let mut written = Ok(());
    let whole = snapshot
        .scan(&mut disk, &mut |item| {
            if written.is_ok() && !matches!(item, SnapshotItem::Frame { .. }) {
                written = if args.inspect.json {
                    print_item_json(out, &file, &item, data)
                } else {
                    print_line(out, item_text(&file, &item, data))
                };
            }
        })
        .map_err(|error| error.to_string())?;
    written?;
    Ok(whole)
}

fn info_text(info: &SnapshotInfo) -> String {
    format!(
        "tree at {}, {} znodes, {} sessions, {} ACLs, digest {:x}",
        info.zxid, info.znodes, info.sessions, info.acls, info.digest
    )
}

fn item_text(file: &str, item: &SnapshotItem<'_>, data: Data) -> String {
    match item {
        SnapshotItem::Header { info, log_id: 0 } => format!("{file}: {}", info_text(info)),
        SnapshotItem::Header { info, log_id } => format!("{file}: log {log_id:016x}, {}", info_text(info)),
        SnapshotItem::Frame { offset, records } => format!("frame at {offset}: {records} records"),
        SnapshotItem::Record(ImageRecord::Session { session, timeout_ms }) => {
            format!("session {session} timeout {timeout_ms} ms")
        }
        SnapshotItem::Record(ImageRecord::List { number, list }) if SessionKey::is_in_list(list) => {
            format!("list {number} session password key")
        }
        SnapshotItem::Record(ImageRecord::List { number, list }) => {
            format!("list {number} {}", describe::acl_text(list))
        }
        SnapshotItem::Record(ImageRecord::Znode { path, data: bytes, list, stat }) => {
            let list = if *list == OPEN_LIST { "open".to_owned() } else { list.to_string() };
            format!("znode {path:?} {} list {list} {}", describe::data_text(*bytes, data), describe::stat_text(stat))
        }
        SnapshotItem::Whole { len } => format!("{file}: intact, {len} bytes"),
        SnapshotItem::Damaged { offset, what } => format!("{file}: DAMAGED at {offset}: {what}"),
    }
}

fn info_json(file: &str, info: &SnapshotInfo) -> Value {
    json!({
        "item": "snapshot",
        "file": file,
        "zxid": info.zxid.to_string(),
        "znodes": info.znodes,
        "sessions": info.sessions,
        "lists": info.acls,
        "digest": format!("{:x}", info.digest),
        "digest_version": info.digest_version,
    })
}

struct ZnodeJson<'a> {
    path: &'a str,
    bytes: Option<&'a [u8]>,
    list: u32,
    stat: &'a StatPersisted,
    data: Data,
}

impl Serialize for ZnodeJson<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let mut map = out.serialize_map(None)?;
        describe::put_data(&mut map, self.bytes, self.data)?;
        map.serialize_entry("item", "znode")?;
        match self.list {
            OPEN_LIST => map.serialize_entry("list", "open")?,
            number => map.serialize_entry("list", &number)?,
        }
        map.serialize_entry("path", self.path)?;
        map.serialize_entry("stat", &StatJson(self.stat))?;
        map.end()
    }
}

fn print_item_json(out: &mut impl Write, file: &str, item: &SnapshotItem<'_>, data: Data) -> io::Result<()> {
    let object = match item {
        SnapshotItem::Header { info, log_id } => {
            let mut value = info_json(file, info);
            value["log_id"] = json!(format!("{log_id:016x}"));
            value
        }
        SnapshotItem::Frame { offset, records } => {
            json!({ "item": "frame", "file": file, "offset": offset, "records": records })
        }
        SnapshotItem::Record(ImageRecord::Session { session, timeout_ms }) => {
            json!({ "item": "session", "session": session.to_string(), "timeout_ms": timeout_ms })
        }
        SnapshotItem::Record(ImageRecord::List { number, list }) if SessionKey::is_in_list(list) => {
            json!({ "item": "session_key", "list": number })
        }
        SnapshotItem::Record(ImageRecord::List { number, list }) => {
            json!({ "item": "list", "list": number, "acl": AclJson(list) })
        }
        SnapshotItem::Record(ImageRecord::Znode { path, data: bytes, list, stat }) => {
            return print_json(out, &ZnodeJson { path, bytes: *bytes, list: *list, stat, data });
        }
        SnapshotItem::Whole { len } => json!({ "item": "whole", "file": file, "len": len }),
        SnapshotItem::Damaged { offset, what } => {
            json!({ "item": "damaged", "file": file, "offset": offset, "what": what })
        }
    };
    print_json(out, &object)
}

pub(super) fn verify(args: &InspectArgs, out: &mut impl Write) -> Result<bool, Problem> {
    let target = Target::new(&args.path)?;
    let mut disk = target.open()?;
    let mut all_whole = true;
    for snapshot in target.snapshots(&mut disk)? {
        let file = snapshot.name();
        let (mut header, mut len, mut damage) = (None, None, None);
        let whole = snapshot
            .scan(&mut disk, &mut |item| match item {
                SnapshotItem::Header { info, .. } => header = Some(info),
                SnapshotItem::Whole { len: bytes } => len = Some(bytes),
                SnapshotItem::Damaged { offset, what } => damage = Some((offset, what)),
                SnapshotItem::Frame { .. } | SnapshotItem::Record(_) => {}
            })
            .map_err(|error| error.to_string())?;
        all_whole &= whole;
        if args.json {
            let mut value =
                header.map_or_else(|| json!({ "item": "snapshot", "file": file }), |info| info_json(&file, &info));
            value["whole"] = json!(whole);
            value["len"] = json!(len);
            value["damaged"] = json!(damage.map(|(offset, what)| json!({ "offset": offset, "what": what })));
            print_line(out, value)?;
            continue;
        }
        let info = header.map(|info| format!(": {}", info_text(&info))).unwrap_or_default();
        match damage {
            None if whole => writeln!(out, "{file}{info}, intact")?,
            None => writeln!(out, "{file}{info}, INCOMPLETE")?,
            Some((offset, what)) => print_line(out, format_args!("{file}{info}, DAMAGED at {offset}: {what}"))?,
        }
    }
    Ok(all_whole)
}
