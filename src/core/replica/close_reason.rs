//! Why a client's connection ends. Every way to close one takes a reason, so none can be missing from the log.

/// Why a client's connection ends. [`Self::text`] explains the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the texts explain the variants")]
pub enum CloseReason {
    /// The client has asked for it, with `closeSession` or a four-letter command.
    Requested,
    /// The caller has logged the reason, with details that only it knows. This is not for a connection with a session,
    /// because the log may suppress the caller's line, and the session would leave no trace.
    Logged,
    ClientGone,
    ClientSilent,
    ClientAhead,
    Malformed,
    UnknownOperation,
    TlsViolation,
    TlsKeyLimit,
    TooLarge,
    ResourceLimit,
    LoginFailed,
    TooManyCredentials,
    SessionEnded,
    /// The shard confirms this one with [`ShardItem::Evicted`](super::message::ShardItem::Evicted).
    Evicted,
    SessionMoved,
    SessionLost,
    NewPassword,
    NoLeader,
    LeaderChanged,
    LeaderServesNobody,
    LeaseExpired,
    AmbiguousResponse,
    KeeperWritesEnded,
    DiskFull,
    Shed,
    PortRemoved,
    Stopping,
}

impl CloseReason {
    /// The reason as the log gives it, or `None` if it needs no line.
    pub const fn text(self) -> Option<&'static str> {
        Some(match self {
            Self::Requested | Self::Logged => return None,
            Self::ClientGone => "the client closed or reset it without closing its session",
            Self::ClientSilent => "the client was silent for too long",
            Self::ClientAhead => "the client has seen a later zxid than this server",
            Self::Malformed => "the client sent a malformed request",
            Self::UnknownOperation => "the client sent an operation that this server does not support",
            Self::TlsViolation => "the client sent an invalid TLS record or an alert",
            Self::TlsKeyLimit => "its TLS 1.2 key reached its data limit; the client can reconnect",
            Self::TooLarge => "the client's request is too large",
            Self::ResourceLimit => "the client has hit a resource limit",
            Self::LoginFailed => "the client has failed to log in",
            Self::TooManyCredentials => "the client has too many credentials",
            Self::SessionEnded => "the session has ended",
            Self::Evicted => "an operator ends its session",
            Self::SessionMoved => "the session has moved to another connection",
            Self::SessionLost => "the session has ended or moved",
            Self::NewPassword => "the session needs a password that Apache's servers accept",
            Self::NoLeader => "this server has no leader",
            Self::LeaderChanged => "the leader has changed",
            Self::LeaderServesNobody => "this server leads, and leaderServes is off",
            Self::LeaseExpired => "this server has had no contact with a quorum for syncLimit",
            Self::AmbiguousResponse => "an earlier connection of the session has used the same request id",
            Self::KeeperWritesEnded => "not every member supports ClickHouse Keeper's writes",
            Self::DiskFull => "this server's disk is full",
            Self::Shed => "an operator has run shed_connections",
            Self::PortRemoved => "a reconfiguration has removed its port",
            Self::Stopping => "this server is stopping",
        })
    }
}
