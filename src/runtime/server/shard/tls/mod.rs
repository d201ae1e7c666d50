//! TLS on the connections of clients.

mod handshake;
mod records;
mod stalled;

pub(super) use records::Records;
pub(super) use stalled::StalledHandshakes;
