//! One line of the history, as text and as JSON.

use std::fmt::{self, Display};
use std::io::Write as _;
use std::sync::Arc;

use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use zoo_core::ids::{SessionId, Zxid};
use zoo_core::time::WallTime;
use zoo_core::tree::{AclEntry, View};
use zoo_core::wire::acl::AclList;
use zoo_core::wire::create_mode::CreateMode;

use super::lifetimes::{Action, Cause};
use crate::cli::backup::common::mode_of;
use crate::cli::describe::{self, AclJson, DataJson};
use crate::common::logging::try_print_text;
use crate::common::output::Output;
use crate::common::past::utc;

/// Lines are printed together until they have this many bytes. A write for each would take most of the time.
const BUFFER_LEN: usize = 64 << 10;

/// Standard output, with a buffer. Dropping it prints the rest.
pub(super) struct Printer {
    output: Output,
    buffer: Vec<u8>,
    is_read: bool,
}

impl Printer {
    pub(super) const fn new(output: Output) -> Self {
        Self { output, buffer: Vec::new(), is_read: true }
    }

    /// Like [`Output::result`].
    pub(super) fn result(&mut self, text: impl Display, json: &impl Serialize) {
        if self.output.json {
            serde_json::to_writer(&mut self.buffer, json).expect("all keys are strings");
            self.buffer.push(b'\n');
        } else {
            write!(self.buffer, "{text}").expect("a vector takes every write");
        }
    }

    pub(super) const fn is_full(&self) -> bool {
        self.buffer.len() >= BUFFER_LEN
    }

    pub(super) fn flush_if_full(&mut self) {
        if self.is_full() {
            self.flush();
        }
    }

    /// Returns whether all lines so far were taken. After a lost one, it prints no further ones.
    pub(super) fn flush(&mut self) -> bool {
        self.is_read = self.is_read && try_print_text(str::from_utf8(&self.buffer).expect("the lines are text"));
        self.buffer.clear();
        self.is_read
    }
}

impl Drop for Printer {
    fn drop(&mut self) {
        self.flush();
    }
}

/// Serializes a value as its text.
fn as_text<S: Serializer>(value: &impl Display, out: S) -> Result<S::Ok, S::Error> {
    out.collect_str(value)
}

fn as_text_or_null<S: Serializer>(value: &Option<impl Display>, out: S) -> Result<S::Ok, S::Error> {
    match value {
        Some(value) => out.collect_str(value),
        None => out.serialize_none(),
    }
}

/// A state that `backup extract` can select.
#[derive(Clone, Copy, Serialize)]
pub(super) struct State {
    /// `None` for the timeline that is being read.
    pub(super) timeline: Option<u32>,
    #[serde(serialize_with = "as_text")]
    pub(super) zxid: Zxid,
}

/// What all lines about changes have.
pub(super) struct Line<'a> {
    pub(super) time: WallTime,
    pub(super) action: Action,
    pub(super) path: &'a str,
    pub(super) before: State,
}

#[derive(Serialize)]
struct LineJson<'a, D> {
    item: &'static str,
    time: &'a str,
    #[serde(serialize_with = "as_text_or_null")]
    session: Option<SessionId>,
    op: &'static str,
    path: &'a str,
    cause: Cause,
    before: State,
    #[serde(flatten)]
    details: D,
}

impl Line<'_> {
    /// In the text, `rest` follows the path. The JSON gets the fields of `details` instead.
    pub(super) fn print(self, printer: &mut Printer, rest: impl Display, details: impl Serialize) {
        let Self { time, action: Action { session, verb, cause }, path, before } = self;
        let time = utc(time);
        let session = Some(session).filter(|session| *session != SessionId::NONE);
        let text = fmt::from_fn(|f| {
            let who = session.map_or_else(|| "no session".to_owned(), |session| format!("session {session}"));
            let timeline = before.timeline.map(|number| format!("--timeline {number} ")).unwrap_or_default();
            let path = path.escape_debug();
            let cause = cause.text();
            let zxid = before.zxid;
            writeln!(f, "{time}  {who}  {verb} {path}{rest}{cause}  before it: {timeline}--to-zxid {zxid}")
        });
        printer
            .result(text, &LineJson { item: "change", time: &time, session, op: verb, path, cause, before, details });
    }
}

/// The details of a single change.
#[derive(Serialize)]
pub(super) struct Values<'a> {
    pub(super) old: &'a Content,
    pub(super) new: &'a Content,
    #[serde(serialize_with = "as_text_or_null")]
    pub(super) zxid: Option<Zxid>,
    /// The znode after the change, or before its deletion.
    #[serde(flatten)]
    pub(super) znode: Option<Attributes>,
}

impl Display for Values<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "  {} -> {}", self.old, self.new)?;
        self.zxid.map_or(Ok(()), |zxid| write!(f, "  zxid {zxid}"))
    }
}

/// What a copy of a znode needs besides its data.
pub(super) struct Attributes {
    acl: Arc<AclEntry>,
    mode: CreateMode,
    version: i32,
}

impl Attributes {
    pub(super) fn of(view: &View, path: &str) -> Option<Self> {
        let znode = view.znode(path)?;
        Some(Self {
            acl: Arc::clone(view.acl(znode.acl_id())),
            mode: mode_of(znode),
            version: znode.persisted().version,
        })
    }
}

impl Serialize for Attributes {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let mut map = out.serialize_map(None)?;
        map.serialize_entry("acl", &AclJson(&self.acl.list))?;
        map.serialize_entry("version", &self.version)?;
        match self.mode {
            CreateMode::Ephemeral => map.serialize_entry("mode", "ephemeral")?,
            CreateMode::Container => map.serialize_entry("mode", "container")?,
            CreateMode::Ttl(ttl_ms) => {
                map.serialize_entry("mode", "ttl")?;
                map.serialize_entry("ttl_ms", &ttl_ms)?;
            }
            _ => map.serialize_entry("mode", "persistent")?,
        }
        map.end()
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
}

/// The fields are those of `log dump --json --values`.
impl Serialize for Content {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Absent => out.serialize_none(),
            Self::Acl(list) => out.collect_map([("acl", AclJson(list))]),
            Self::Data(bytes) => DataJson(bytes.as_deref()).serialize(out),
        }
    }
}

impl Display for Content {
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
