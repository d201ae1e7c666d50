//! Watch notifications from the server to a client.

use super::error_code::ErrorCode;
use super::header::{ReplyHeader, Xid};
use super::jute::{DecodeError, Put, Reader, put_frame};
use crate::ids::Zxid;

/// The type of a watch event (Apache's `Watcher.Event.EventType`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(i8)] // One byte in memory keeps `tree::Change` at 32 bytes. On the wire the type takes four bytes.
#[non_exhaustive]
pub enum EventType {
    /// Only the connection's state changed.
    None = -1,
    /// A znode was created.
    NodeCreated = 1,
    /// A znode was deleted.
    NodeDeleted = 2,
    /// A znode's data was set.
    NodeDataChanged = 3,
    /// A child of the znode was created or deleted.
    NodeChildrenChanged = 4,
    /// A data watch was removed at the client's request.
    DataWatchRemoved = 5,
    /// A child watch was removed at the client's request.
    ChildWatchRemoved = 6,
    /// A persistent watch was removed at the client's request.
    PersistentWatchRemoved = 7,
}

impl EventType {
    /// Decodes the number on the wire.
    #[doc(hidden)]
    pub const fn from_number(number: i32) -> Option<Self> {
        Some(match number {
            -1 => Self::None,
            1 => Self::NodeCreated,
            2 => Self::NodeDeleted,
            3 => Self::NodeDataChanged,
            4 => Self::NodeChildrenChanged,
            5 => Self::DataWatchRemoved,
            6 => Self::ChildWatchRemoved,
            7 => Self::PersistentWatchRemoved,
            _ => return None,
        })
    }
}

/// The connection's state that an event carries (Apache's `Watcher.Event.KeeperState`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(i32)]
pub enum KeeperState {
    /// Connected to a server with a quorum.
    SyncConnected = 3,
    /// The session is closed.
    Closed = 7,
}

/// An event as clients read it (`WatcherEvent`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WatcherEvent<'a> {
    /// The numeric value of an [`EventType`].
    pub event: i32,
    /// The numeric value of a [`KeeperState`].
    pub state: i32,
    /// The path of the affected znode.
    pub path: &'a str,
}

impl WatcherEvent<'_> {
    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_i32(self.event);
        out.put_i32(self.state);
        out.put_ustring(self.path);
    }
}

/// Appends a complete notification frame for `event` at `path`, caused by the transaction `zxid`.
pub fn put_event_frame(out: &mut Vec<u8>, event: EventType, path: &str, zxid: Zxid) {
    put_frame(out, |out| {
        ReplyHeader { xid: Xid::NOTIFICATION, zxid, err: ErrorCode::OK }.encode(out);
        WatcherEvent { event: event as i32, state: KeeperState::SyncConnected as i32, path }.encode(out);
    });
}

/// Decodes the event that follows a reply header. Returns its type, state and path.
pub fn decode_event(reader: &mut Reader<'_>) -> Result<(i32, i32, String), DecodeError> {
    Ok((reader.i32()?, reader.i32()?, reader.ustring()?.into_owned()))
}
