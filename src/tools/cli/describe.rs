//! Formats transactions, ACLs and stats as text and as JSON.

use std::borrow::Cow;
use std::fmt::{Display, Write};

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use serde::ser::{Serialize, SerializeMap, Serializer};
use zoo_core::tree::StatPersisted;
use zoo_core::wire::acl::{AclList, Perms};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::txn::{CreateKind, SubTxn, Txn, TxnRecord};
use zoo_runtime::admin::iso_time;

use crate::common::terminal;

/// Selects whether to show the data itself or only its length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Data {
    Length,
    Whole,
}

/// Formats a record with its time, session and operation.
pub(super) fn record_text(record: &TxnRecord<'_>, data: Data) -> String {
    let header = &record.header;
    let mut text = format!(
        "{}  {}  session {}  cxid {}  {}",
        header.zxid,
        iso_time(header.time),
        header.session,
        header.cxid,
        header.op
    );
    txn_text(&mut text, &record.txn, data);
    if let Some(digest) = record.digest {
        put(&mut text, format_args!("  digest {:x}", digest.tree));
    }
    text
}

fn put(text: &mut String, words: std::fmt::Arguments<'_>) {
    text.write_fmt(words).expect("writing to a String cannot fail");
}

fn txn_text(text: &mut String, txn: &Txn<'_>, data: Data) {
    match txn {
        Txn::CreateSession { timeout_ms } => put(text, format_args!("  timeout {timeout_ms} ms")),
        Txn::CloseSession { paths: None } => {}
        Txn::CloseSession { paths: Some(paths) } => {
            put(text, format_args!("  {} ephemerals", paths.len()));
            paths.iter().for_each(|path| put(text, format_args!(" {path:?}")));
        }
        Txn::Create(create) => {
            put(text, format_args!("  {:?}", create.path));
            match create.kind {
                CreateKind::Persistent => {}
                CreateKind::Ephemeral => text.push_str(" ephemeral"),
                CreateKind::Container => text.push_str(" container"),
                CreateKind::Ttl(ttl) => put(text, format_args!(" ttl {ttl} ms")),
            }
            put(text, format_args!(" {} acl {}", data_text(create.data, data), acl_text(&create.acl)));
            put(text, format_args!(" parent cversion {}", create.parent_cversion));
        }
        Txn::Delete { path } => put(text, format_args!("  {path:?}")),
        Txn::SetData { path, data: bytes, version } => {
            put(text, format_args!("  {path:?} {} version {version}", data_text(*bytes, data)));
        }
        Txn::SetAcl { path, acl, version } => {
            put(text, format_args!("  {path:?} acl {} aversion {version}", acl_text(acl)));
        }
        Txn::Check { path, version } => put(text, format_args!("  {path:?} version {version}")),
        Txn::Error { err } => put(text, format_args!("  {err}")),
        Txn::Multi(parts) => {
            for SubTxn { op, txn } in parts {
                put(text, format_args!("\n    {op}"));
                txn_text(text, txn, data);
            }
        }
    }
}

/// Formats the length of `bytes`, followed by the escaped content if `data` is `Data::Whole`. Returns `null` for null
/// data.
pub(super) fn data_text(bytes: Option<&[u8]>, data: Data) -> String {
    match (bytes, data) {
        (None, _) => "null".to_owned(),
        (Some(bytes), Data::Length) => format!("{} bytes", bytes.len()),
        (Some(bytes), Data::Whole) => format!("{} bytes \"{}\"", bytes.len(), bytes.escape_ascii()),
    }
}

/// Formats an ACL as zkCli does: comma-separated `scheme:id:perms`. A client chooses the ids, so they are escaped.
pub(super) fn acl_text(list: &AclList<'_>) -> String {
    if list.is_empty() {
        return "none".to_owned();
    }
    let entries: Vec<_> =
        list.iter().map(|acl| format!("{}:{}:{}", acl.id.scheme, acl.id.id, perms_text(acl.perms))).collect();
    terminal::one_line(&entries.join(",")).into_owned()
}

fn perms_text(perms: Perms) -> String {
    [(Perms::CREATE, 'c'), (Perms::DELETE, 'd'), (Perms::READ, 'r'), (Perms::WRITE, 'w'), (Perms::ADMIN, 'a')]
        .into_iter()
        .filter(|(perm, _)| perms.intersects(*perm))
        .map(|(_, letter)| letter)
        .collect()
}

/// Serializes a value as its text. A dump has millions of objects, so none of the types below builds a `Value`. Like a
/// `Value`, they sort their fields.
struct Text<T>(T);

impl<T: Display> Serialize for Text<T> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(&self.0)
    }
}

/// A record of a log. Ids are hexadecimal strings, times are milliseconds, and data is base64.
pub(super) struct RecordJson<'a> {
    pub(super) file: &'a str,
    pub(super) offset: u64,
    pub(super) record: &'a TxnRecord<'a>,
    pub(super) data: Data,
}

impl Serialize for RecordJson<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let (TxnRecord { header, txn, digest }, mut map) = (self.record, out.serialize_map(None)?);
        map.serialize_entry("cxid", &header.cxid)?;
        if let Some(digest) = digest {
            map.serialize_entry("digest", &format_args!("{:x}", digest.tree))?;
            map.serialize_entry("digest_version", &digest.version)?;
        }
        map.serialize_entry("file", self.file)?;
        map.serialize_entry("item", "record")?;
        map.serialize_entry("offset", &self.offset)?;
        map.serialize_entry("op", &Text(header.op))?;
        map.serialize_entry("session", &Text(header.session))?;
        map.serialize_entry("time_ms", &header.time.0)?;
        map.serialize_entry("txn", &TxnJson(txn, self.data))?;
        map.serialize_entry("zxid", &Text(header.zxid))?;
        map.end()
    }
}

struct TxnJson<'a>(&'a Txn<'a>, Data);

impl Serialize for TxnJson<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        #[derive(serde::Serialize)]
        struct Part<'a> {
            op: Text<OpCode>,
            txn: TxnJson<'a>,
        }
        let mut map = out.serialize_map(None)?;
        match self.0 {
            Txn::CreateSession { timeout_ms } => map.serialize_entry("timeout_ms", timeout_ms)?,
            Txn::CloseSession { paths } => map.serialize_entry("paths", paths)?,
            Txn::Create(create) => {
                let kind = match create.kind {
                    CreateKind::Persistent => "persistent",
                    CreateKind::Ephemeral => "ephemeral",
                    CreateKind::Container => "container",
                    CreateKind::Ttl(_) => "ttl",
                };
                map.serialize_entry("acl", &AclJson(&create.acl))?;
                put_data(&mut map, create.data, self.1)?;
                map.serialize_entry("kind", kind)?;
                map.serialize_entry("parent_cversion", &create.parent_cversion)?;
                map.serialize_entry("path", &create.path)?;
                if let CreateKind::Ttl(ttl) = create.kind {
                    map.serialize_entry("ttl_ms", &ttl)?;
                }
            }
            Txn::Delete { path } => map.serialize_entry("path", path)?,
            Txn::SetData { path, data, version } => {
                put_data(&mut map, *data, self.1)?;
                map.serialize_entry("path", path)?;
                map.serialize_entry("version", version)?;
            }
            Txn::SetAcl { path, acl, version } => {
                map.serialize_entry("acl", &AclJson(acl))?;
                map.serialize_entry("aversion", version)?;
                map.serialize_entry("path", path)?;
            }
            Txn::Check { path, version } => {
                map.serialize_entry("path", path)?;
                map.serialize_entry("version", version)?;
            }
            Txn::Error { err } => {
                map.serialize_entry("error", &err.0)?;
                map.serialize_entry("name", &Text(err))?;
            }
            Txn::Multi(parts) => {
                let parts = parts.iter().map(|part| Part { op: Text(part.op), txn: TxnJson(&part.txn, self.1) });
                map.serialize_entry("parts", &Vec::from_iter(parts))?;
            }
        }
        map.end()
    }
}

/// Adds the field `data_len`. With `Data::Whole`, also adds the bytes in Base64 as the field `data`. The added fields are
/// null if `bytes` is `None`.
pub(super) fn put_data<M: SerializeMap>(map: &mut M, bytes: Option<&[u8]>, data: Data) -> Result<(), M::Error> {
    if data == Data::Whole {
        map.serialize_entry("data", &bytes.map(|bytes| Text(Base64Display::new(bytes, &STANDARD))))?;
    }
    map.serialize_entry("data_len", &bytes.map(<[u8]>::len))
}

/// An object with only the fields of [`put_data`].
pub(super) struct DataJson<'a>(pub(super) Option<&'a [u8]>);

impl Serialize for DataJson<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let mut map = out.serialize_map(None)?;
        put_data(&mut map, self.0, Data::Whole)?;
        map.end()
    }
}

pub(super) struct AclJson<'a>(pub(super) &'a AclList<'a>);

impl Serialize for AclJson<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        #[derive(serde::Serialize)]
        struct Entry<'a> {
            id: Cow<'a, str>,
            perms: String,
            scheme: Cow<'a, str>,
        }
        let entries = self.0.iter();
        out.collect_seq(entries.map(|acl| Entry { id: acl.id.id, perms: perms_text(acl.perms), scheme: acl.id.scheme }))
    }
}

pub(super) fn stat_text(stat: &StatPersisted) -> String {
    format!(
        "czxid {} mzxid {} pzxid {} ctime {} mtime {} version {} cversion {} aversion {} owner 0x{:x}",
        stat.czxid,
        stat.mzxid,
        stat.pzxid,
        iso_time(stat.ctime),
        iso_time(stat.mtime),
        stat.version,
        stat.cversion,
        stat.aversion,
        stat.ephemeral_owner
    )
}

pub(super) struct StatJson<'a>(pub(super) &'a StatPersisted);

impl Serialize for StatJson<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let (stat, mut map) = (self.0, out.serialize_map(None)?);
        map.serialize_entry("aversion", &stat.aversion)?;
        map.serialize_entry("ctime_ms", &stat.ctime.0)?;
        map.serialize_entry("cversion", &stat.cversion)?;
        map.serialize_entry("czxid", &Text(stat.czxid))?;
        map.serialize_entry("ephemeral_owner", &format_args!("0x{:x}", stat.ephemeral_owner))?;
        map.serialize_entry("mtime_ms", &stat.mtime.0)?;
        map.serialize_entry("mzxid", &Text(stat.mzxid))?;
        map.serialize_entry("pzxid", &Text(stat.pzxid))?;
        map.serialize_entry("version", &stat.version)?;
        map.end()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use zoo_core::ids::{SessionId, Zxid};
    use zoo_core::time::WallTime;
    use zoo_core::wire::error_code::ErrorCode;
    use zoo_core::wire::txn::{CreateTxn, TxnDigest, TxnHeader};

    use super::*;

    fn record(op: OpCode, txn: Txn<'static>) -> TxnRecord<'static> {
        let header =
            TxnHeader { session: SessionId(0x1f), cxid: 2, zxid: Zxid(3), time: WallTime(1_795_358_808_123), op };
        TxnRecord { header, txn, digest: Some(TxnDigest { version: 2, tree: 0xabc }) }
    }

    fn create(kind: CreateKind) -> Txn<'static> {
        let (data, acl) = (Some(b"hi\n".as_slice()), AclList::OPEN);
        Txn::Create(CreateTxn { path: "/a b".into(), data, acl, kind, parent_cversion: 1 })
    }

    #[test]
    fn words() {
        let head = "0x3  2026-11-22T14:46:48.123Z  session 0x1f  cxid 2";
        assert_eq!(
            record_text(&record(OpCode::CREATE, create(CreateKind::Ephemeral)), Data::Whole),
            format!(
                "{head}  create  \"/a b\" ephemeral 3 bytes \"hi\\n\" acl world:anyone:cdrwa parent cversion 1  digest abc"
            )
        );
        let multi = Txn::Multi(vec![
            SubTxn { op: OpCode::CREATE, txn: create(CreateKind::Ttl(5)) },
            SubTxn { op: OpCode::ERROR, txn: Txn::Error { err: ErrorCode(-101) } },
        ]);
        let text = record_text(&record(OpCode::MULTI, multi), Data::Length);
        assert!(text.contains("multi\n    create  \"/a b\" ttl 5 ms 3 bytes acl"), "{text}");
        assert!(text.contains("\n    error  "), "{text}");
    }

    #[test]
    fn json() {
        let record_json = |record: &TxnRecord<'_>, data| json!(RecordJson { file: "log.1", offset: 9, record, data });
        let value = record_json(&record(OpCode::CREATE, create(CreateKind::Ttl(5))), Data::Whole);
        assert_eq!(
            value,
            json!({
                "zxid": "0x3", "time_ms": 1_795_358_808_123_i64, "session": "0x1f", "cxid": 2, "op": "create",
                "digest": "abc", "digest_version": 2, "item": "record", "file": "log.1", "offset": 9,
                "txn": {
                    "path": "/a b", "acl": [{ "scheme": "world", "id": "anyone", "perms": "cdrwa" }],
                    "parent_cversion": 1, "kind": "ttl", "ttl_ms": 5, "data_len": 3, "data": "aGkK",
                },
            })
        );
        let null = Txn::SetData { path: "/a".into(), data: None, version: 4 };
        let value = record_json(&record(OpCode::SET_DATA, null), Data::Length);
        assert_eq!(value["txn"], json!({ "path": "/a", "version": 4, "data_len": null }));
    }
}
