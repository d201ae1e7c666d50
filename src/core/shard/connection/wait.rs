//! Why a connection's next request does not run.

/// What a connection waits for before it executes its next request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Wait {
    /// More bytes from the client.
    Input,
    /// The replica's answer to the handshake.
    Session,
    /// The responses to its own earlier requests.
    Responses,
    /// The client, which has too many unread responses.
    Client,
    /// The host's verdict on a login.
    Login,
    /// Its time slice in the queue of deferred work.
    Slice,
    /// The last slice of its own long read.
    LongRead,
    /// Something that all connections of the shard share.
    For(Resource),
}

/// What connections wait for in a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Resource {
    /// A place among the few long reads that a shard builds at a time.
    LongRead,
    /// Space among the `multi` requests that the replica has not answered.
    Multi,
    /// Space among all requests that wait for the replica.
    Space,
    /// Space in the client's fair share.
    Share,
    /// The time at which the client's limit allows another request.
    Rate,
    /// A valid lease.
    Lease,
    /// The newest version of the tree that any shard had when the request arrived.
    Version,
    /// The end of this turn. No request may run while a batch is only partly published.
    TurnEnd,
}

impl Resource {
    /// In the order in which their queues are served. Those that a request uses up come first.
    pub(crate) const ALL: [Self; 8] =
        [Self::LongRead, Self::Multi, Self::Space, Self::Share, Self::Rate, Self::Lease, Self::Version, Self::TurnEnd];

    /// Whether each client has its own, so that a connection may pass those of other clients in the queue.
    pub(crate) const fn is_per_client(self) -> bool {
        matches!(self, Self::Share | Self::Rate)
    }
}
