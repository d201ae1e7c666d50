//! Counts client connections by address and port, for `maxClientCnxns`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};

/// The kind of connections that a port accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PortKind {
    /// No TLS (`clientPort`).
    Plain,
    /// TLS only (`secureClientPort`).
    Secure,
    /// Both TLS and plaintext, told apart by the connection's first byte (`client.portUnification`).
    Unified,
}

/// Connection counts by client address. Updated when a connection opens or closes, never per request.
#[derive(Debug, Default)]
pub(super) struct PerAddress {
    /// The connection count for each client address. The `bool` in the key is true for connections to
    /// `secureClientPort`, which are counted separately, as in Apache ZooKeeper.
    counts: Mutex<BTreeMap<(IpAddr, bool), u32>>,
}

impl PerAddress {
    /// Counts a new connection. Returns false if the address already has `max` connections (0: no limit).
    pub(super) fn try_add(&self, address: IpAddr, port_kind: PortKind, max: u32) -> bool {
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry((address, port_kind == PortKind::Secure)).or_insert(0);
        if max > 0 && *count >= max {
            return false;
        }
        *count += 1;
        true
    }

    pub(super) fn remove(&self, address: IpAddr, port_kind: PortKind) {
        let key = (address, port_kind == PortKind::Secure);
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = counts.get_mut(&key) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&key);
            }
        }
    }
}
