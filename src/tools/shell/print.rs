//! Formats stats, times, access control lists and data the way zkCli prints them.

use std::fmt::Write;

use serde_json::{Value, json};
use zoo_core::wire::acl::{Acl, Id, Perms};
use zoo_core::wire::stat::Stat;
use zoo_runtime::admin::java_date;
use zoo_runtime::client::{ConnectionState, Event, EventType, WatchEvent};

use crate::common::secrets::{self, MASK};

/// Formats a stat with one field per line, without a trailing newline.
pub(super) fn stat(stat: &Stat) -> String {
    format!(
        "cZxid = 0x{:x}\nctime = {}\nmZxid = 0x{:x}\nmtime = {}\npZxid = 0x{:x}\ncversion = {}\ndataVersion = {}\n\
         aclVersion = {}\nephemeralOwner = 0x{:x}\ndataLength = {}\nnumChildren = {}",
        stat.czxid.0,
        java_date(stat.ctime),
        stat.mzxid.0,
        java_date(stat.mtime),
        stat.pzxid.0,
        stat.cversion,
        stat.version,
        stat.aversion,
        stat.ephemeral_owner.0,
        stat.data_length,
        stat.num_children,
    )
}

/// Formats a list as `[a, b, c]`.
pub(super) fn list(words: &[String]) -> String {
    format!("[{}]", words.join(", "))
}

/// Formats an ACL with two lines per entry.
pub(super) fn acl(entries: &[Acl<'_>]) -> impl Iterator<Item = String> {
    entries.iter().flat_map(|it| [format!("'{},'{}", it.id.scheme, it.id.id), format!(": {}", perms(it.perms))])
}

const LETTERS: [(char, Perms); 5] =
    [('c', Perms::CREATE), ('d', Perms::DELETE), ('r', Perms::READ), ('w', Perms::WRITE), ('a', Perms::ADMIN)];

/// Formats permissions with one letter each, such as `r` for read.
pub(super) fn perms(perms: Perms) -> String {
    LETTERS.iter().filter(|(_, bit)| perms.intersects(*bit)).map(|(letter, _)| letter).collect()
}

/// The reverse of [`perms`]. The error is the first unknown letter.
pub(super) fn parse_perms(letters: &str) -> Result<Perms, char> {
    letters.chars().try_fold(Perms(0), |all, letter| {
        LETTERS.iter().find(|(known, _)| *known == letter).map(|(_, bit)| Perms(all.0 | bit.0)).ok_or(letter)
    })
}

/// Parses `scheme:id:perms,...`. Malformed entries are reported in zkCli's words, and skipped. A password may have a
/// comma, so no part of an ACL with a secret is quoted.
pub(super) fn parse_acl(text: &str, mut print_error: impl FnMut(String)) -> Vec<Acl<'static>> {
    let quoted = |part: String| if secrets::is_in_acl(text) { MASK.to_owned() } else { part };
    let mut entries = Vec::new();
    for entry in text.split(',') {
        let parts = entry.split_once(':').and_then(|(scheme, rest)| rest.rsplit_once(':').map(|rest| (scheme, rest)));
        let Some((scheme, (id, letters))) = parts else {
            print_error(format!("{} does not have the form scheme:id:perm", quoted(entry.to_owned())));
            continue;
        };
        match parse_perms(letters) {
            Ok(perms) => entries.push(Acl { perms, id: Id::new(scheme.to_owned(), id.to_owned()) }),
            Err(letter) => print_error(format!("Unknown perm type: {}", quoted(letter.into()))),
        }
    }
    entries
}

/// Sixteen bytes a line, in hexadecimal and as text (the form of Netty's `prettyHexDump`, which zkCli uses).
pub(super) fn hex_dump(data: &[u8]) -> String {
    if data.is_empty() {
        return String::new();
    }
    let rule = format!("+--------+{}+----------------+", "-".repeat(49));
    let mut out = format!("         +{}+\n", "-".repeat(49));
    out.push_str("         |  0  1  2  3  4  5  6  7  8  9  a  b  c  d  e  f |\n");
    out.push_str(&rule);
    for (row, bytes) in data.chunks(16).enumerate() {
        let hex: String = bytes.iter().fold(String::new(), |mut hex, byte| {
            let _ = write!(hex, " {byte:02x}");
            hex
        });
        let text: String =
            bytes.iter().map(|byte| if (0x20..0x7f).contains(byte) { char::from(*byte) } else { '.' }).collect();
        let _ = write!(out, "\n|{:08x}|{hex:<48} |{text:<16}|", row * 16);
    }
    out.push('\n');
    out.push_str(&rule);
    out
}

/// Formats an event like Apache's `WatchedEvent`.
pub(super) fn event(event: &Event) -> String {
    let (state, kind, path) = match event {
        Event::Watch(event) => (ConnectionState::Connected, event.kind, event.path.as_str()),
        Event::Connection(state) => (*state, EventType::None, "null"),
    };
    let state = match state {
        ConnectionState::Connecting => "Disconnected",
        ConnectionState::Connected => "SyncConnected",
        ConnectionState::ConnectedReadOnly => "ConnectedReadOnly",
        ConnectionState::Expired => "Expired",
        ConnectionState::AuthFailed => "AuthFailed",
        ConnectionState::Closed => "Closed",
    };
    format!("WatchedEvent state:{state} type:{} path:{path}", event_type(kind))
}

pub(super) fn event_json(event: &WatchEvent) -> Value {
    let zxid = event.zxid.map(|zxid| format!("0x{:x}", zxid.0));
    json!({ "event": event_type(event.kind), "path": event.path, "zxid": zxid })
}

pub(super) fn event_line(event: &WatchEvent) -> String {
    format!("{} {}", event_type(event.kind), event.path)
}

/// The name of `kind` in Apache's `EventType` enum. Our variants have the same names.
fn event_type(kind: EventType) -> String {
    format!("{kind:?}")
}

/// The name of `state` in Apache's `ZooKeeper.States`. The shell shows it in the prompt.
pub(super) const fn connection_state(state: ConnectionState) -> &'static str {
    match state {
        ConnectionState::Connecting => "CONNECTING",
        ConnectionState::Connected => "CONNECTED",
        ConnectionState::ConnectedReadOnly => "CONNECTEDREADONLY",
        ConnectionState::Expired | ConnectionState::Closed => "CLOSED",
        ConnectionState::AuthFailed => "AUTH_FAILED",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acls_are_parsed_and_printed() {
        let mut complaints = Vec::new();
        let entries = parse_acl("world:anyone:cdrwa,ip:127.0.0.1:r,sasl:u:wx,bogus", |line| complaints.push(line));
        assert_eq!(Vec::from_iter(acl(&entries)), ["'world,'anyone", ": cdrwa", "'ip,'127.0.0.1", ": r"]);
        assert_eq!(complaints, ["Unknown perm type: x", "bogus does not have the form scheme:id:perm"]);
    }

    #[test]
    fn hex_dumps_use_nettys_format() {
        let expected = "         +-------------------------------------------------+
         |  0  1  2  3  4  5  6  7  8  9  a  b  c  d  e  f |
+--------+-------------------------------------------------+----------------+
|00000000| 61 20 62 0a 64 65 66 67 68 69 6a 6b 6c 6d 6e 6f |a b.defghijklmno|
|00000010| ff                                              |.               |
+--------+-------------------------------------------------+----------------+";
        assert_eq!(hex_dump(b"a b\ndefghijklmno\xff"), expected);
        assert_eq!(hex_dump(b""), "");
    }
}
