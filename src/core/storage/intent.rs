//! The record of an operation that changes a data directory in several steps.
//!
//! The record is a file in `dataDir`, and its name holds everything. So it cannot be torn, needs no block on a full disk,
//! and the owner of the file does not matter.

use super::timeline::Plan;
use crate::ids::{Epoch, HistoryId, Zxid};

/// An operation that has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// Apache's data replaces this server's. The next start completes the work.
    Import {
        /// The last zxid of the old data, until that data is set aside.
        replaces: Option<Zxid>,
        /// What a member must remember of the old data.
        promise: Promise,
    },
    /// A member's data is set aside. The next start completes the work.
    Discard {
        /// With `recover --join`, the epoch of the timeline for which the emptied member then waits.
        joins: Option<Epoch>,
    },
    /// A backup becomes a new timeline.
    Restore(Stage),
    /// `recover --accept` makes a survivor's own data a new timeline.
    Recover(Stage),
}

/// The part of a member's epochs that must outlive its data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Promise {
    /// The highest epoch that the member has accepted.
    pub accepted: Epoch,
    /// Whether the member may lack writes that it has acknowledged.
    pub is_in_doubt: bool,
}

/// How far a new timeline has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The command reads the archive. The operator must run it again.
    Reading,
    /// The record's file holds an uploaded snapshot. The next start completes the work.
    Staged(Plan),
    /// Like `Staged`, for a copy of a backup in Apache's folder.
    Copied(Plan),
    /// The command writes the new state. The operator must run it again.
    Begun(Plan),
    /// The timeline is complete. The record stays until the next start, so that a repeated command changes nothing.
    Done {
        /// What the command was asked for: the origin of a backup, or a survivor's last zxid.
        source: u64,
        /// The first zxid of the new timeline.
        first: Zxid,
    },
}

impl Intent {
    /// The name of the record: two words, and hexadecimal numbers. An operator creates the plain `discard` by hand.
    pub fn name(self) -> String {
        let staged = |operation: &str, stage| {
            let (word, one, other) = match stage {
                Stage::Reading => return format!("{operation}.reading"),
                Stage::Staged(plan) => ("staged", plan.origin.0, plan.log_id),
                Stage::Copied(plan) => ("copied", plan.origin.0, plan.log_id),
                Stage::Begun(plan) => ("begun", plan.origin.0, plan.log_id),
                Stage::Done { source, first } => ("done", source, first.0.cast_unsigned()),
            };
            format!("{operation}.{word}.{one:x}.{other:x}")
        };
        match self {
            Self::Import { replaces, promise: Promise { accepted, is_in_doubt } } => {
                let last = replaces.map(|last| format!(".{:x}", last.0)).unwrap_or_default();
                format!("import.begun.{:x}.{}{last}", accepted.0, u8::from(is_in_doubt))
            }
            Self::Discard { joins: None } => "discard".to_owned(),
            Self::Discard { joins: Some(epoch) } => format!("discard.begun.{:x}", epoch.0),
            Self::Restore(stage) => staged("restore", stage),
            Self::Recover(stage) => staged("recover", stage),
        }
    }

    /// The intent that has this [`name`](Self::name), if any.
    pub fn parse(name: &str) -> Option<Self> {
        let mut parts = name.split('.');
        let (operation, word) = (parts.next()?, parts.next());
        let numbers: Vec<u64> = parts.map(|digits| u64::from_str_radix(digits, 16).ok()).collect::<Option<_>>()?;
        let (epoch, zxid) = (|number: u64| Epoch(number as u32), |number: &u64| Zxid(number.cast_signed()));
        let stage = || match (word?, &numbers[..]) {
            ("reading", []) => Some(Stage::Reading),
            ("staged", &[origin, log_id]) => Some(Stage::Staged(Plan { origin: HistoryId(origin), log_id })),
            ("copied", &[origin, log_id]) => Some(Stage::Copied(Plan { origin: HistoryId(origin), log_id })),
            ("begun", &[origin, log_id]) => Some(Stage::Begun(Plan { origin: HistoryId(origin), log_id })),
            ("done", [source, first]) => Some(Stage::Done { source: *source, first: zxid(first) }),
            _ => None,
        };
        let intent = match (operation, &numbers[..]) {
            ("import", [accepted, doubt, last @ ..]) => {
                let promise = Promise { accepted: epoch(*accepted), is_in_doubt: *doubt != 0 };
                Self::Import { replaces: last.first().map(zxid), promise }
            }
            ("discard", _) => Self::Discard { joins: numbers.first().copied().map(epoch) },
            ("restore", _) => Self::Restore(stage()?),
            ("recover", _) => Self::Recover(stage()?),
            _ => return None,
        };
        (intent.name() == name).then_some(intent)
    }

    /// A crash can leave a record beside its successor. The one with the higher rank counts: either it is the newer one,
    /// or its work can be repeated.
    pub fn rank(self) -> (u8, Option<Epoch>) {
        match self {
            Self::Restore(Stage::Done { .. }) | Self::Recover(Stage::Done { .. }) => (0, None),
            Self::Import { replaces, promise } => (1 + u8::from(replaces.is_some()), Some(promise.accepted)),
            Self::Restore(Stage::Reading) => (3, None),
            Self::Restore(_) | Self::Recover(_) => (4, None),
            Self::Discard { joins } => (5, joins),
        }
    }

    /// Whether the data is unusable until this very operation is completed or replaced by a discard.
    pub fn blocks_others(self) -> bool {
        !matches!(self, Self::Import { .. } | Self::Restore(Stage::Done { .. }) | Self::Recover(Stage::Done { .. }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_stable() {
        let plan = Plan { origin: HistoryId(0xab), log_id: 0xcd };
        let promise = Promise { accepted: Epoch(17), is_in_doubt: true };
        for (name, intent) in [
            ("import.begun.0.0", Intent::Import { replaces: None, promise: Promise::default() }),
            ("import.begun.11.1.1f", Intent::Import { replaces: Some(Zxid(31)), promise }),
            ("discard", Intent::Discard { joins: None }),
            ("discard.begun.1002", Intent::Discard { joins: Some(Epoch(0x1002)) }),
            ("restore.reading", Intent::Restore(Stage::Reading)),
            ("restore.staged.ab.cd", Intent::Restore(Stage::Staged(plan))),
            ("restore.copied.ab.cd", Intent::Restore(Stage::Copied(plan))),
            ("restore.begun.ab.cd", Intent::Restore(Stage::Begun(plan))),
            ("recover.begun.ab.cd", Intent::Recover(Stage::Begun(plan))),
            ("recover.done.6.1f", Intent::Recover(Stage::Done { source: 6, first: Zxid(31) })),
        ] {
            assert_eq!((intent.name().as_str(), Intent::parse(name)), (name, Some(intent)));
        }
        for name in ["", "myid", "discard.tmp", "discard.discarded.2", "restore.upload", "restore.staged.1.2.discarded"]
        {
            assert_eq!(Intent::parse(name), None, "{name}");
        }
    }
}
