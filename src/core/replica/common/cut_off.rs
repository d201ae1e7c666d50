//! The connections that have sent a write which the leader does not know.

use std::collections::BTreeMap;

use crate::replica::message::ConnectionId;

/// More writes of such a connection may arrive before its shard closes it. They must not be applied without the one
/// that was dropped. There is at most one entry for each slot of a shard.
#[derive(Default)]
pub(super) struct CutOff(BTreeMap<(u8, u32), ConnectionId>);

impl CutOff {
    pub(super) fn insert(&mut self, connection: ConnectionId) {
        self.0.insert((connection.shard, connection.slot), connection);
    }

    pub(super) fn contains(&self, connection: ConnectionId) -> bool {
        self.0.get(&(connection.shard, connection.slot)) == Some(&connection)
    }
}
