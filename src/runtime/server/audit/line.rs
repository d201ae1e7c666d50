//! Formats a record as one line.
//!
//! Clients choose their user names, paths and ACL ids. Apache writes these verbatim, so a client can use a tab to forge
//! a field, or a newline to forge a line. This module escapes such characters.

use std::fmt::Write as _;

use zoo_core::ids::SessionId;
use zoo_core::pipeline::{CONFIG_PATH, auth};
use zoo_core::text::is_unsafe;
use zoo_core::wire::acl::{AclList, Perms};
use zoo_core::wire::create_mode::CreateMode;

use super::schema::{Actor, Operation, Outcome, Record};
use crate::admin::iso_time;

/// The maximum number of special characters that are escaped in one value. Any further ones are written as `?`. This
/// limits the length of a line, because an escape sequence takes up to six characters.
const ESCAPES_MAX: usize = 32;

/// The letters of the permissions, in Apache's order.
const PERMISSIONS: [(Perms, char); 5] =
    [(Perms::CREATE, 'c'), (Perms::DELETE, 'd'), (Perms::READ, 'r'), (Perms::WRITE, 'w'), (Perms::ADMIN, 'a')];

/// The format of the audit log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// Time and level, then Apache's `key=value` fields, separated by tabs.
    Text,
    /// One JSON object per line, with the same fields as the text format, and the zxid of a change.
    Json,
}

impl Format {
    /// Appends a record and a newline. `server_user` is the user name that is logged for operations of the server
    /// itself.
    pub(super) fn append(self, record: &Record, server_user: &str, out: &mut String) {
        let Record { time, actor, operation, outcome, zxid } = record;
        let (time, level) = (iso_time(*time), if *outcome == Outcome::Failure { "ERROR" } else { "INFO" });
        let _ = match self {
            Self::Text => write!(out, "{time} {level} audit:"),
            Self::Json => write!(out, r#"{{"timestamp":"{time}","level":"{level}","target":"audit""#),
        };
        let (session, user, address) = match actor {
            Actor::Client(client) => {
                (Some(client.session).filter(|&session| session != SessionId::NONE), &*client.users, client.address)
            }
            Actor::SessionEnd(session) => (Some(*session), server_user, None),
            Actor::Server => (None, server_user, None),
        };
        let is_reconfigured = matches!((operation, outcome), (Operation::Reconfig, Outcome::Success));
        let mode = if let Operation::Create { mode, .. } = operation { *mode } else { None };
        let count = if let Operation::Dropped(count) = operation { Some(count.to_string()) } else { None };
        let ended = if let Operation::Admin(_, ended) = operation { ended.map(|id| id.to_string()) } else { None };
        let (session, acl) = (session.map(|session| session.to_string()), operation.acl().map(acl_text));
        let address = address.map(|address| auth::ip_identity(address).id);
        let zxid = zxid.filter(|_| self == Self::Json).map(|zxid| zxid.to_string());
        let fields = [
            ("session", session.as_deref()),
            ("user", Some(user)),
            ("ip", address.as_deref()),
            ("operation", Some(operation.name())),
            ("znode", if is_reconfigured { Some(CONFIG_PATH) } else { operation.path() }),
            ("znode_type", mode.map(CreateMode::name)),
            ("acl", acl.as_deref()),
            ("ended_session", ended.as_deref()),
            ("count", count.as_deref()),
            ("result", Some(outcome.name())),
            ("zxid", zxid.as_deref()),
        ];
        self.append_fields(fields.into_iter().filter_map(|(key, value)| Some((key, value?))), out);
    }

    fn append_fields<'f>(self, fields: impl Iterator<Item = (&'f str, &'f str)>, out: &mut String) {
        for (index, (key, value)) in fields.enumerate() {
            match self {
                Self::Text => out.extend([if index == 0 { " " } else { "\t" }, key, "="]),
                Self::Json => out.extend([",\"", key, "\":\""]),
            }
            self.append_escaped(value, out);
            if self == Self::Json {
                out.push('"');
            }
        }
        out.push_str(if self == Self::Json { "}\n" } else { "\n" });
    }

    /// Appends `value` with its special characters escaped. The JSON format also escapes quotes and backslashes. The
    /// text format does not, so that ordinary values look the same as in Apache's log.
    fn append_escaped(self, value: &str, out: &mut String) {
        if value.bytes().all(|byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\')) {
            return out.push_str(value);
        }
        let mut escapes = 0;
        for letter in value.chars() {
            // A tab separates the fields, and U+FFFD replaces invalid UTF-8.
            let is_special = is_unsafe(letter) || matches!(letter, '\t' | '\u{fffd}');
            escapes += usize::from(is_special);
            match letter {
                '"' | '\\' if self == Self::Json => out.extend(['\\', letter]),
                _ if !is_special => out.push(letter),
                _ if escapes > ESCAPES_MAX => out.push('?'),
                '\t' => out.push_str("\\t"),
                '\n' => out.push_str("\\n"),
                _ => {
                    let _ = write!(out, "\\u{:04x}", u32::from(letter));
                }
            }
        }
    }
}

/// Formats an ACL for the audit log. As in Apache's `ZKUtil.aclToString`, there is no separator between the entries.
fn acl_text(acl: &AclList<'_>) -> String {
    let mut text = String::new();
    for entry in acl.iter() {
        let (id, user) = (&*entry.id.id, entry.id.id.split_once(':').map(|(user, _)| user));
        let id = match &*entry.id.scheme {
            "world" | "ip" | "x509" => id,
            "sasl" => user.unwrap_or(id),
            // The hash allows guessing the password, and people write the password there by mistake.
            "digest" => &auth::masked_digest(id),
            // zkCli's users write `auth:USER:PASSWORD`, although the server ignores that id.
            _ => user.unwrap_or_default(),
        };
        text.extend([&*entry.id.scheme, ":", id, ":"]);
        text.extend(PERMISSIONS.iter().filter(|(perms, _)| entry.perms.intersects(*perms)).map(|(_, letter)| letter));
    }
    text
}
