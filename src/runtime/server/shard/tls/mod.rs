//! The TLS handshakes of clients.

mod handshake;
mod stalled;

pub(super) use stalled::StalledHandshakes;
