//! How far a member's history can be trusted. The protocol guide has the table of states and transitions.

use crate::ids::{Epoch, Zxid};

/// A member's trust state. Later variants are worse, so the maximum of two states is the safe one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Trust {
    /// The member has every record that it has acknowledged.
    #[default]
    Complete,
    /// The member has no data, and has seen no sign of any. It is new, or has lost its disk.
    Empty,
    /// The member may have lost records that it has acknowledged.
    Recovering,
    /// An established leader lacks a record that the member knows to be committed.
    Diverged,
}

impl Trust {
    /// All states. The position of a state is its number on the wire.
    pub const ALL: [Self; 4] = [Self::Complete, Self::Empty, Self::Recovering, Self::Diverged];

    /// The name that operators see.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Complete => "complete",
            Self::Empty => "empty",
            Self::Recovering => "recovering",
            Self::Diverged => "diverged",
        }
    }

    /// The state of a member that has `accepted` an epoch, once it has seen a server with this `current` epoch and
    /// `last` zxid. An empty member that sees an ensemble's history must assume that it has lost a part of it.
    ///
    /// Records of epoch 0 are no such history, because a standalone server wrote them. Neither is an accepted epoch
    /// without records, because the first leader of a new ensemble may have failed.
    #[must_use]
    pub fn after_seeing(self, current: Epoch, last: Zxid, accepted: Epoch) -> Self {
        let has_records = last > Zxid::ZERO && current.max(last.epoch()) > Epoch(0);
        if self == Self::Empty && (has_records || current > accepted) { Self::Recovering } else { self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_history_of_an_ensemble_shows_an_empty_member_that_it_has_lost_data() {
        for (current, last, accepted, expected, case) in [
            (0, 0, 0, Trust::Empty, "another empty server"),
            (0, 9, 0, Trust::Empty, "a standalone server"),
            (1, 0, 1, Trust::Empty, "a failed first leader"),
            (1, 0, 0, Trust::Recovering, "an epoch that the member has not accepted"),
            (1, 9, 1, Trust::Recovering, "a standalone server that has led"),
            (0, 1 << 32 | 1, 5, Trust::Recovering, "a restored server"),
        ] {
            let seen = |trust: Trust| trust.after_seeing(Epoch(current), Zxid(last), Epoch(accepted));
            assert_eq!(seen(Trust::Empty), expected, "{case}");
            assert_eq!([Trust::Complete, Trust::Diverged].map(seen), [Trust::Complete, Trust::Diverged], "{case}");
        }
    }
}
