//! One line of the history, as text and as JSON.

use std::fmt;

use serde_json::{Value, json};
use zoo_core::ids::{SessionId, Zxid};
use zoo_core::time::WallTime;
use zoo_core::tree::View;
use zoo_core::wire::acl::AclList;
use zoo_runtime::admin::wire::merged;

use super::lifetimes::Action;
use crate::cli::backup::common::utc;
use crate::cli::describe::{self, AclJson, DataJson};
use crate::common::output::Output;

/// A state that `backup extract` can select.
#[derive(Clone, Copy)]
pub(super) struct State {
    /// `None` for the timeline that is being read.
    pub(super) timeline: Option<u32>,
    pub(super) zxid: Zxid,
}

/// What all lines about changes have.
pub(super) struct Line<'a> {
    pub(super) time: WallTime,
    pub(super) action: Action,
    pub(super) path: &'a str,
    pub(super) before: State,
}

impl Line<'_> {
    /// In the text, `rest` follows the path. The JSON gets the fields of `details` instead.
    pub(super) fn print(self, output: Output, rest: &str, details: impl FnOnce() -> Value) {
        let Self { time, action: Action { session, verb, cause }, path, before: State { timeline, zxid } } = self;
        let (time, session) = (utc(time), (session != SessionId::NONE).then(|| session.to_string()));
        if output.json {
            let common = json!({
                "item": "change", "time": time, "session": session, "op": verb, "path": path, "cause": cause,
                "before": { "timeline": timeline, "zxid": zxid.to_string() },
            });
            return output.json(&merged(common, &details()));
        }
        let who = session.map_or_else(|| "no session".to_owned(), |session| format!("session {session}"));
        let timeline = timeline.map(|number| format!("--timeline {number} ")).unwrap_or_default();
        let (path, cause) = (path.escape_debug(), cause.text());
        output.text(&format!("{time}  {who}  {verb} {path}{rest}{cause}  before it: {timeline}--to-zxid {zxid}\n"));
    }
}

/// The part of a znode that a change affects.
pub(super) enum Content {
    Absent,
    Data(Option<Vec<u8>>),
    Acl(AclList<'static>),
}

impl Content {
    pub(super) fn of(view: &View, verb: &str, path: &str) -> Self {
        match view.znode(path) {
            None => Self::Absent,
            Some(znode) if verb == "setAcl" => Self::Acl(view.acl(znode.acl_id()).list.clone()),
            Some(znode) => Self::Data(znode.data().map(<[u8]>::to_vec)),
        }
    }

    /// The fields are those of `log dump --json --values`.
    pub(super) fn to_json(&self) -> Value {
        match self {
            Self::Absent => Value::Null,
            Self::Acl(list) => json!({ "acl": AclJson(list) }),
            Self::Data(bytes) => json!(DataJson(bytes.as_deref())),
        }
    }
}

impl fmt::Display for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Absent => f.write_str("absent"),
            Self::Acl(list) => write!(f, "\"{}\"", describe::acl_text(list)),
            Self::Data(None) => f.write_str("null"),
            Self::Data(Some(bytes)) => match str::from_utf8(bytes) {
                Ok(text) => write!(f, "{text:?}"),
                Err(_) => write!(f, "\"{}\"", bytes.escape_ascii()),
            },
        }
    }
}
