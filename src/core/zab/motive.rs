//! Why a leader transfers its leadership. SUCCESSOR tells the learners.

use bytes::Bytes;

/// Why a leader transfers its leadership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Motive {
    /// It cannot go on: it stops, its disk hangs, or its epoch is nearly full.
    Need = 0,
    /// An operator has asked for it.
    Operator = 1,
    /// The successor is a preferred leader, and this leader is none.
    Preference = 2,
}

impl Motive {
    pub(super) fn encode(self) -> Bytes {
        vec![self as u8].into()
    }

    pub(super) const fn decode(data: &[u8]) -> Self {
        match data {
            [1, ..] => Self::Operator,
            [2, ..] => Self::Preference,
            _ => Self::Need,
        }
    }
}
