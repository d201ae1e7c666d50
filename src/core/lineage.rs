//! The identity of a history, and the one rule that compares two histories. The protocol guide explains both.
//!
//! Only one leader proposes records with a given epoch id. So two histories that have the same id for an epoch are
//! equal up to the shorter one's last record of that epoch.

use std::sync::Arc;

use crate::ids::{Epoch, HistoryId, Zxid};
use crate::wire::jute::{Put, Reader};
use crate::wire::quorum::StateSummary;

/// The most epochs that a lineage keeps. They fit into the block of an epoch file.
const TERMS_MAX: usize = 200;

/// The id of an epoch whose leader gave it none.
const NO_ID: u64 = 0;

/// One epoch of a history.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Term {
    epoch: Epoch,
    id: u64,
    /// The counter of the epoch's last record. In a saved lineage, the log may differ: see [`Lineage::up_to`].
    records: u32,
}

/// The last epochs of a history, oldest first. Nothing is known about the time before the first. From then on, every
/// established epoch is listed. The default value knows nothing.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Lineage {
    origin: HistoryId,
    terms: Arc<[Term]>,
}

/// How a learner's history relates to a leader's.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Relation {
    /// The leader has all of the learner's records, except for an uncommitted tail.
    Shared,
    /// The ids prove nothing, because an Apache server has led. The zxids show no conflict.
    Unknown,
    /// Like `Unknown`, but equal zxids may well name different records. Only a snapshot is safe.
    Unverified,
    /// Like `Unverified`, but only the learner has an id for its last record. The leader may be the foreign one.
    Unlisted,
    /// The learner has already followed a successor of this leader.
    Outdated,
    /// The leader lacks something that the learner knows to be committed.
    Diverged,
}

impl Relation {
    /// Whether a learner that follows must not keep its log.
    pub const fn needs_snapshot(self) -> bool {
        matches!(self, Self::Unverified | Self::Unlisted)
    }
}

impl Lineage {
    /// The lineage of a history of which only the `end` is known.
    pub fn unknown(end: Zxid) -> Self {
        Self::beginning(HistoryId::UNKNOWN, end)
    }

    /// The lineage of a history that begins with the state at `end`. The origin also serves as the id of that state.
    pub fn beginning(origin: HistoryId, end: Zxid) -> Self {
        Self { origin, terms: [Term { epoch: end.epoch(), id: origin.0, records: end.counter() }].into() }
    }

    /// How the history began, if that is known.
    pub const fn origin(&self) -> HistoryId {
        self.origin
    }

    /// Whether a restore or `recover` has created this history, and it has met no leader since.
    pub fn is_newly_restored(&self) -> bool {
        self.origin.is_restored() && self.terms.len() == 1
    }

    fn term(&self, epoch: Epoch) -> Option<&Term> {
        self.terms.iter().find(|term| term.epoch == epoch)
    }

    /// The id of `epoch`, if its leader gave it one.
    pub fn id(&self, epoch: Epoch) -> Option<u64> {
        self.term(epoch).map(|term| term.id).filter(|id| *id != NO_ID)
    }

    fn covers(&self, epoch: Epoch) -> bool {
        self.terms.first().is_some_and(|first| first.epoch <= epoch)
    }

    /// Whether this history provably passes through `zxid`. A learner that has the same id for that epoch, and ends at
    /// `zxid`, then has a prefix of this history. A learner with another id or none notices that in [`Self::compare`].
    pub fn contains(&self, zxid: Zxid) -> bool {
        zxid > Zxid::ZERO
            && self.term(zxid.epoch()).is_some_and(|term| term.id != NO_ID && zxid.counter() <= term.records)
    }

    /// Whether `id` is that of one of the epochs, or the origin.
    pub fn lists(&self, id: u64) -> bool {
        id != NO_ID && (id == self.origin.0 || self.terms.iter().any(|term| term.id == id))
    }

    /// Whether the committed record `zxid`, whose epoch has the id `id`, belongs to this history. `None` if the lineage
    /// cannot tell. The last epoch must be established, and may still grow. Another id proves nothing, because archives
    /// of earlier builds have the origin in its place.
    pub fn includes(&self, zxid: Zxid, id: u64) -> Option<bool> {
        let (first, last) = self.terms.first().zip(self.terms.last())?;
        let is_closed = zxid.epoch() < last.epoch;
        match self.term(zxid.epoch()) {
            Some(term) if term.id == NO_ID => None,
            Some(term) if is_closed && term.records < zxid.counter() => Some(false),
            Some(term) => (term.id == id).then_some(true),
            None => {
                let begins_with_restore = self.origin.is_restored() && first.id == self.origin.0;
                (is_closed && (self.covers(zxid.epoch()) || begins_with_restore)).then_some(false)
            }
        }
    }

    /// The lineage of the history that ends at `position`. A learner saves its leader's lineage before it has the
    /// records, and does not save it again for each record. So only the log shows where the history ends.
    #[must_use]
    pub fn up_to(&self, position: StateSummary) -> Self {
        let (end, last) = (position.end(), position.last);
        if !self.covers(end.epoch()) || self.covers(last.epoch()) && self.term(last.epoch()).is_none() {
            return Self::unknown(end);
        }
        let terms = self.terms.iter().filter(|term| term.epoch <= end.epoch()).map(|&term| match term.epoch {
            epoch if epoch < last.epoch() => term,
            epoch => Term { records: if epoch == last.epoch() { last.counter() } else { 0 }, ..term },
        });
        Self { origin: self.origin, terms: terms.collect() }
    }

    /// The lineage of a leader that continues the history at `position` in `epoch`. `random` becomes the epoch's id.
    #[must_use]
    pub fn continued(&self, position: StateSummary, epoch: Epoch, random: u64) -> Self {
        let Self { origin, terms } = self.up_to(position);
        let is_new = position.end() == Zxid::ZERO && !origin.is_restored();
        let origin = if is_new { HistoryId::random(random) } else { origin };
        let kept = terms.iter().copied().skip((terms.len() + 1).saturating_sub(TERMS_MAX));
        Self { origin, terms: kept.chain([Term { epoch, id: random | 1, records: 0 }]).collect() }
    }

    /// Compares a learner's history with a leader's. `self` is the learner's saved lineage, and `committed` is the last
    /// zxid that it has shown to clients. The last epoch in `leaders` is the one that the leader leads.
    pub fn compare(&self, position: StateSummary, committed: Zxid, leaders: &Self) -> Relation {
        let Some(&Term { epoch, .. }) = leaders.terms.last() else { return Relation::Diverged };
        let (mut own, end, last) = (self.up_to(position), position.end(), position.last);
        if self.is_newly_restored() && leaders.origin.repeats(self.origin) {
            // This member has missed a restore of its file, but has the state with which the leader's history began.
            own = Self::beginning(leaders.origin, end);
        }
        let is_same = |epoch| own.id(epoch).is_some() && own.id(epoch) == leaders.id(epoch);
        let is_first_leader = leaders.origin.is_restored() && leaders.terms.len() == 2;
        let is_restore = self.is_newly_restored() || is_first_leader && last.epoch() != epoch;
        let has_other_origin = own.origin.contradicts(leaders.origin) || is_restore && own.origin != leaders.origin;
        // A leader never loses its own proposals, so it must have those of its epoch, too.
        let required = if last.epoch() == epoch { last } else { own.known_committed(last, committed) };
        let is_required_lacking = match leaders.term(required.epoch()) {
            Some(term) => {
                let has_other_id = term.id != NO_ID && own.id(term.epoch).is_some_and(|id| id != term.id);
                has_other_id || term.records < required.counter()
            }
            None => required > Zxid::ZERO && leaders.covers(required.epoch()),
        };
        if end.epoch() > epoch {
            if is_same(epoch) { Relation::Outdated } else { Relation::Diverged }
        } else if last == Zxid::ZERO && !self.is_newly_restored() {
            Relation::Shared
        } else if has_other_origin || is_required_lacking {
            Relation::Diverged
        } else if is_same(end.epoch()) || is_same(last.epoch()) {
            Relation::Shared
        } else if leaders.id(last.epoch()).is_some() || last.epoch() == Epoch(0) {
            Relation::Unverified
        } else if own.id(last.epoch()).is_some() && leaders.id(epoch).is_some() {
            Relation::Unlisted
        } else {
            Relation::Unknown
        }
    }

    /// The last zxid that is known to be committed in a history that ends with `last`. `shown` is the last zxid that
    /// its member has shown to clients.
    pub fn known_committed(&self, last: Zxid, shown: Zxid) -> Zxid {
        if shown >= last {
            return last;
        }
        // Apache's leader names the start of its epoch in a snapshot even before that epoch is established.
        let is_established = last.counter() > 0 || self.id(last.epoch()).is_some();
        if is_established { shown.max(Zxid::new(last.epoch(), 0)) } else { Zxid::ZERO }
    }

    /// The current epoch that a learner saves together with the lineage of a leader whose history is `Shared`. It is
    /// lower than before only if the leader lacks the learner's current epoch. That leader has passed discovery, so the
    /// epoch can never be established.
    pub fn last_shared_epoch(&self, position: StateSummary, leaders: &Self) -> Epoch {
        let own = self.up_to(position);
        let shared = own.terms.iter().rfind(|term| term.id != NO_ID && leaders.id(term.epoch) == Some(term.id));
        shared.map_or(Epoch(0), |term| term.epoch)
    }

    /// Appends the lineage: the origin, the number of epochs, and for each its number, its id and its record count.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_i64(self.origin.0.cast_signed());
        out.put_i32(self.terms.len() as i32);
        for term in &*self.terms {
            out.put_i64(Zxid::new(term.epoch, term.records).0);
            out.put_i64(term.id.cast_signed());
        }
    }

    /// Reads what `encode` wrote. Returns `None` if the bytes are invalid.
    pub fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let origin = HistoryId(reader.i64().ok()?.cast_unsigned());
        let count = usize::try_from(reader.i32().ok()?).ok().filter(|count| *count <= TERMS_MAX)?;
        let terms = (0..count).map(|_| {
            let (end, id) = (Zxid(reader.i64().ok()?), reader.i64().ok()?.cast_unsigned());
            (end >= Zxid::ZERO).then_some(Term { epoch: end.epoch(), id, records: end.counter() })
        });
        let terms: Arc<[Term]> = terms.collect::<Option<_>>()?;
        terms.is_sorted_by(|one, next| one.epoch < next.epoch).then_some(Self { origin, terms })
    }

    /// The position of the leader that has sent this lineage, without its own epoch, which may not be established.
    pub fn leaders_position(&self) -> StateSummary {
        let last = self.terms.iter().rfind(|term| term.records > 0);
        StateSummary {
            current: self.terms.iter().rev().nth(1).map_or(Epoch(0), |term| term.epoch),
            last: last.map_or(Zxid::ZERO, |term| Zxid::new(term.epoch, term.records)),
        }
    }

    /// The epoch and the record count of the last epoch, as a zxid.
    pub fn end(&self) -> Option<Zxid> {
        self.terms.last().map(|term| Zxid::new(term.epoch, term.records))
    }
}

#[cfg(test)]
mod tests;
