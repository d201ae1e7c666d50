//! The retention periods that a timeline's servers have recorded in the archive.
//!
//! A copy of a server can continue the original's timeline, and cannot always know that it is a copy. So no server prunes
//! by its own `zoo.backup.keep` alone. Each records its value, and the longest one applies. Only `backup prune --keep`
//! shortens it.
//!
//! A period is the name of an empty object, so servers never overwrite each other's.

use std::fmt;
use std::time::Duration;

use super::store::{Store, StoreError};
use super::timeline::Timeline;

/// How far back a restore must reach. Longer periods compare as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Period {
    /// This many milliseconds.
    Millis(u64),
    /// Nothing is removed.
    Forever,
}

impl Period {
    /// `None` stands for `forever`.
    pub fn of(keep: Option<Duration>) -> Self {
        keep.and_then(|keep| u64::try_from(keep.as_millis()).ok()).map_or(Self::Forever, Self::Millis)
    }

    pub(super) fn object(self, timeline: u32) -> String {
        match self {
            Self::Millis(millis) => format!("{timeline}/keep/{millis}"),
            Self::Forever => format!("{timeline}/keep/forever"),
        }
    }

    fn parse(name: &str) -> Option<Self> {
        if name == "forever" { Some(Self::Forever) } else { name.parse().ok().map(Self::Millis) }
    }
}

/// As in `zoo.backup.keep`.
impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Millis(millis) = *self else { return f.write_str("forever") };
        let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s")];
        let (len, unit) = units.into_iter().find(|(len, _)| millis.is_multiple_of(*len)).unwrap_or((1, "ms"));
        write!(f, "{}{unit}", millis / len)
    }
}

impl Timeline {
    pub(super) fn periods(&self, store: &dyn Store) -> Result<Vec<Period>, StoreError> {
        let entries = store.list(&format!("{}/keep", self.number))?;
        Ok(entries.iter().filter_map(|entry| Period::parse(&entry.name)).collect())
    }

    /// The longest recorded period. `None` if only `backup create` or an earlier build has written this timeline.
    ///
    /// # Errors
    /// If the store fails.
    pub fn period(&self, store: &dyn Store) -> Result<Option<Period>, StoreError> {
        Ok(self.periods(store)?.into_iter().max())
    }

    pub(super) fn record_period(&self, store: &dyn Store, period: Period) -> Result<(), StoreError> {
        store.mark(&period.object(self.number))
    }

    /// Replaces the longer periods with `period`. A server that still has a longer one records it again.
    ///
    /// # Errors
    /// If the store fails. At least `period` then still applies.
    pub fn shorten_period(&self, store: &dyn Store, period: Period) -> Result<(), StoreError> {
        self.record_period(store, period)?;
        let longer = self.periods(store)?.into_iter().filter(|other| *other > period);
        store.remove(&longer.map(|other| other.object(self.number)).collect::<Vec<_>>())
    }
}
