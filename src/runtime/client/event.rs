//! Events that tell the application about changes to the connection's state and to watched znodes.

use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use zoo_core::ids::Zxid;
use zoo_core::wire::watch_event::EventType;

/// A notification for the [listener](super::Builder::listener).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The client has entered this state. [`ConnectionState::Connecting`] means that the connection was lost.
    Connection(ConnectionState),
    /// A watch has fired or was removed.
    Watch(WatchEvent),
}

/// A change of a watched znode.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct WatchEvent {
    /// The type of the change. [`EventType::None`] tells a persistent watch of a reconnect.
    pub kind: EventType,
    /// The znode's path, relative to the chroot.
    pub path: String,
    /// The transaction that made the change. `None` if the event reports the removal of a watch. Also `None` if the
    /// server sends no zxid, for example when the change happened while the client was disconnected.
    pub zxid: Option<Zxid>,
}

/// The state of the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConnectionState {
    /// The client is trying to connect to a server.
    Connecting,
    /// Connected to a server that is standalone or part of a quorum.
    Connected,
    /// Connected to a server that has no quorum and therefore serves only reads.
    ConnectedReadOnly,
    /// The session expired while the client was disconnected. This state is final.
    Expired,
    /// The server rejected the credentials. This state is final.
    AuthFailed,
    /// Closed by the client. This state is final.
    Closed,
}

impl ConnectionState {
    /// Whether the client still accepts requests: it is either connected or trying to connect.
    pub const fn is_alive(self) -> bool {
        matches!(self, Self::Connecting | Self::Connected | Self::ConnectedReadOnly)
    }

    /// Whether the client has a connection now.
    pub const fn is_connected(self) -> bool {
        matches!(self, Self::Connected | Self::ConnectedReadOnly)
    }
}

/// Receives the events of one watch. It is also a blocking iterator over them.
///
/// A watch survives reconnects. It ends when it is removed, when the session ends, or after its event if it is a
/// one-shot watch. Events queue up without a limit until they are received. Dropping this handle discards them, but the
/// server keeps the watch until [`Client::remove_watches`](super::Client::remove_watches).
///
/// A [persistent watch](super::Client::watch) also gets an event for each reconnect.
#[derive(Debug)]
pub struct Watch(flume::Receiver<WatchEvent>);

impl Watch {
    pub(super) fn channel() -> (flume::Sender<WatchEvent>, Self) {
        let (sender, receiver) = flume::unbounded();
        (sender, Self(receiver))
    }

    /// Blocks until the next event. Returns `None` if the watch has ended.
    pub fn recv(&self) -> Option<WatchEvent> {
        self.0.recv().ok()
    }

    /// Blocks for at most `timeout`. [`RecvTimeoutError::Disconnected`] means that the watch has ended.
    pub fn recv_timeout(&self, timeout: Duration) -> Result<WatchEvent, RecvTimeoutError> {
        self.0.recv_timeout(timeout).map_err(|error| match error {
            flume::RecvTimeoutError::Timeout => RecvTimeoutError::Timeout,
            flume::RecvTimeoutError::Disconnected => RecvTimeoutError::Disconnected,
        })
    }
}

impl Iterator for Watch {
    type Item = WatchEvent;

    fn next(&mut self) -> Option<WatchEvent> {
        self.recv()
    }
}
