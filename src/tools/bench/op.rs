//! The operations that are measured separately.

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub(super) enum Op {
    /// getData.
    Get,
    /// Replaces a znode's data with `setData`.
    Set,
    /// Creates a znode.
    Create,
    /// Deletes a znode.
    Delete,
    /// Reads a znode's stat with `exists`.
    Exists,
    /// A `getChildren2` request.
    Children,
    /// A `multi` request.
    Multi,
    /// Opening a session, measured from the start of the TCP connection until the server grants the session.
    Connect,
    /// Closes a session with `closeSession`.
    Close,
    /// A session's lifecycle: connect, create an ephemeral znode, close.
    Session,
    /// A `getData` request that sets a watch.
    Watch,
    /// The time from sending a setData until a watcher receives the event.
    Event,
    /// The time from entering the queue until the lock is held.
    Lock,
    /// The time from a leader's resignation until the next one knows that it leads.
    Election,
}

impl Op {
    pub(super) const ALL: [Self; 14] = [
        Self::Get,
        Self::Set,
        Self::Create,
        Self::Delete,
        Self::Exists,
        Self::Children,
        Self::Multi,
        Self::Connect,
        Self::Close,
        Self::Session,
        Self::Watch,
        Self::Event,
        Self::Lock,
        Self::Election,
    ];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Set => "set",
            Self::Create => "create",
            Self::Delete => "delete",
            Self::Exists => "exists",
            Self::Children => "children",
            Self::Multi => "multi",
            Self::Connect => "connect",
            Self::Close => "close",
            Self::Session => "session",
            Self::Watch => "watch",
            Self::Event => "event",
            Self::Lock => "lock",
            Self::Election => "election",
        }
    }
}
