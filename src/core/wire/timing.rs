//! What our servers tell each other of their timeouts, so that these may differ. See "Time" in the protocol guide.

use std::time::Duration;

use bytes::Bytes;

use super::jute::{Put, Reader};

/// A learner's times, at the end of its greeting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timing {
    /// Its `tickTime`.
    pub tick: Duration,
    /// For this long, some member may still serve on a lease from a term in which the learner took part.
    pub earlier_hold: Duration,
}

impl Timing {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_millis(out, self.tick);
        put_millis(out, self.earlier_hold);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Self { tick: millis(reader)?, earlier_hold: millis(reader)? })
    }
}

/// The data of TERMS: the times of a leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Terms {
    /// No lease of its term is longer.
    pub lease: Duration,
    /// How long it keeps the sessions of a member after that member's last lease began.
    pub hold: Duration,
}

impl Terms {
    /// Encodes the packet data.
    pub fn to_bytes(self) -> Bytes {
        let mut out = Vec::new();
        put_millis(&mut out, self.lease);
        put_millis(&mut out, self.hold);
        out.into()
    }

    /// Returns `None` if the data is too short, or a time is negative.
    pub fn decode(data: &[u8]) -> Option<Self> {
        let reader = &mut Reader::new(data);
        Some(Self { lease: millis(reader)?, hold: millis(reader)? })
    }
}

/// Rounds up. The maximum is 24 days.
fn put_millis(out: &mut Vec<u8>, time: Duration) {
    out.put_i32(i32::try_from(time.as_micros().div_ceil(1000)).unwrap_or(i32::MAX));
}

fn millis(reader: &mut Reader<'_>) -> Option<Duration> {
    Some(Duration::from_millis(reader.i32().ok()?.try_into().ok()?))
}
