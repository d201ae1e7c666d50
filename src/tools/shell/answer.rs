//! A command's result in two forms: zkCli's text, and the fields of a JSON object (`--json`).

use std::fmt::Display;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Map, Value, json};
use zoo_core::wire::acl::Acl;
use zoo_core::wire::stat::Stat;

use super::failure::Failure;
use super::print;
use crate::common::terminal;

/// The output of one command, as text and as JSON fields. The field names are a public interface: `zoo-server shell
/// --help` lists them.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Answer {
    text: Vec<u8>,
    /// The text for a terminal.
    shown: String,
    fields: Map<String, Value>,
    exit: u8,
}

impl Answer {
    /// Sets the exit code. Any but 0 counts as a failure.
    pub(super) fn exit(self, exit: u8) -> Self {
        Self { exit, ..self }
    }

    pub(super) const fn exit_code(&self) -> u8 {
        self.exit
    }

    pub(super) fn into_fields(self) -> Map<String, Value> {
        self.fields
    }

    /// Starts an answer with a `path` field.
    pub(super) fn of(path: &str) -> Self {
        Self::default().field("path", path)
    }

    /// Adds one line to the text.
    pub(super) fn line(self, line: impl Display) -> Self {
        let line = line.to_string();
        self.add(line.as_bytes(), &terminal::one_line(&line)).raw(b"\n")
    }

    /// Adds lines that the shell has made itself.
    pub(super) fn lines(self, text: impl Display) -> Self {
        text.to_string().split('\n').fold(self, Self::line)
    }

    /// Adds a znode's data, and a line ending.
    pub(super) fn bytes(self, data: &[u8]) -> Self {
        self.raw(data).raw(b"\n")
    }

    /// Adds data without a line ending.
    pub(super) fn raw(self, data: &[u8]) -> Self {
        self.add(data, &terminal::data(data))
    }

    fn add(mut self, text: &[u8], shown: &str) -> Self {
        self.text.extend_from_slice(text);
        self.shown += shown;
        self
    }

    /// Adds a field to the JSON object.
    pub(super) fn field(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.fields.insert(name.to_owned(), value.into());
        self
    }

    /// Adds `data` to the JSON object in two fields: `data` as text (null unless it is UTF-8), and `data_base64`.
    pub(super) fn data(self, data: Option<&[u8]>) -> Self {
        let text = data.and_then(|data| std::str::from_utf8(data).ok());
        self.field("data", text).field("data_base64", data.map(|data| BASE64.encode(data)))
    }

    /// Adds a stat to the JSON object. Also adds it to the text if the user asked for the stat.
    pub(super) fn stat(self, stat: &Stat, is_asked_for: bool) -> Self {
        let answer = if is_asked_for { self.lines(print::stat(stat)) } else { self };
        let hex = |number: i64| format!("0x{number:x}");
        answer.field(
            "stat",
            json!({
                "czxid": hex(stat.czxid.0),
                "mzxid": hex(stat.mzxid.0),
                "pzxid": hex(stat.pzxid.0),
                "ctime": stat.ctime.0,
                "mtime": stat.mtime.0,
                "version": stat.version,
                "cversion": stat.cversion,
                "aversion": stat.aversion,
                "ephemeralOwner": hex(stat.ephemeral_owner.0),
                "dataLength": stat.data_length,
                "numChildren": stat.num_children,
            }),
        )
    }

    /// Adds an ACL to both forms of the answer: the text and the JSON object.
    pub(super) fn acl(self, entries: &[Acl<'_>]) -> Self {
        let answer = print::acl(entries).fold(self, Self::line);
        let entry = |entry: &Acl<'_>| {
            let perms = print::perms(entry.perms);
            json!({ "scheme": entry.id.scheme, "id": entry.id.id, "perms": perms })
        };
        answer.field("acl", entries.iter().map(entry).collect::<Vec<_>>())
    }

    /// The text, including line endings; empty if the command prints nothing.
    pub(super) fn text(&self) -> &[u8] {
        &self.text
    }

    /// Like [`Self::text`], with the control characters of names, data and ids escaped.
    pub(super) fn shown(&self) -> &str {
        &self.shown
    }

    /// Returns the JSON object, with the command's name added.
    pub(super) fn into_json(self, command: &str) -> Value {
        let mut object = self.fields;
        object.insert("command".to_owned(), command.into());
        object.into()
    }
}

/// Builds the JSON object for a failed command.
pub(super) fn failure_json(command: &str, failure: &Failure) -> Value {
    let code = failure.code;
    let name = code.and_then(zoo_core::wire::error_code::ErrorCode::name);
    let error = json!({ "message": failure.message, "code": code.map(|code| code.0), "name": name });
    json!({ "command": command, "error": error })
}

#[cfg(test)]
mod tests {
    use zoo_core::wire::error_code::ErrorCode;

    use super::*;

    #[test]
    fn answer_renders_as_text_and_as_json() {
        let stat = Stat { version: 3, ..Stat::default() };
        let answer = Answer::of("/a").bytes(b"\xff").data(Some(b"\xff")).stat(&stat, false);
        assert_eq!(answer.text(), b"\xff\n");
        let object = answer.into_json("get");
        assert_eq!(object["command"], "get");
        assert_eq!(object["path"], "/a");
        assert_eq!((&object["data"], &object["data_base64"]), (&Value::Null, &json!("/w==")));
        assert_eq!((&object["stat"]["version"], &object["stat"]["czxid"]), (&json!(3), &json!("0x0")));
        assert_eq!(Answer::default().data(Some(b"x")).into_json("get")["data"], "x");
    }

    #[test]
    fn failure_has_zookeepers_error_code_and_name() {
        let failure = zoo_runtime::client::Error::new("get", Some("/a"), ErrorCode::NO_NODE).into();
        let error = &failure_json("get", &failure)["error"];
        assert_eq!(*error, json!({ "message": "Node does not exist: /a", "code": -101, "name": "NONODE" }));
        assert_eq!(failure_json("get", &"usage".into())["error"]["code"], Value::Null);
    }
}
