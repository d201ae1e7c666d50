//! What has really been committed, and the safety properties that the steps have violated. No member can read this.

use super::record::{Log, Record, Term, Terms};

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Violation {
    /// S1 and S2.
    SecondTimeline,
    /// S3.
    DroppedKnownRecord,
    /// S4.
    DifferentRecords,
    /// S5.
    DroppedForOtherEpoch,
    /// S6.
    WrongQuorum,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Ledger {
    /// The latest established term and its committed history, until a second timeline is allowed.
    timeline: Option<(Term, Log)>,
    /// Whether the guide allows a second timeline, because of what the operator has done.
    may_fork: bool,
    has_wipe: bool,
    /// The committed records of all timelines, in ascending order.
    committed: Log,
    established: Terms,
    /// Whether a leader has activated the new configuration.
    is_reconfigured: bool,
    violations: u8,
}

impl Ledger {
    pub(super) const fn may_fork(&self) -> bool {
        self.may_fork
    }

    pub(super) fn allow_fork(&mut self) {
        (self.may_fork, self.timeline) = (true, None);
    }

    pub(super) const fn has_wipe(&self) -> bool {
        self.has_wipe
    }

    pub(super) const fn note_wipe(&mut self) {
        self.has_wipe = true;
    }

    /// Starts another ensemble.
    pub(super) fn start_again(&mut self) {
        self.timeline = None;
    }

    pub(super) fn committed(&self) -> &[Record] {
        &self.committed
    }

    /// The committed history, unless a second timeline is allowed.
    pub(super) fn history(&self) -> Option<&[Record]> {
        self.timeline.as_ref().map(|(_, history)| history.as_slice())
    }

    pub(super) const fn established(&self) -> Terms {
        self.established
    }

    pub(super) const fn is_reconfigured(&self) -> bool {
        self.is_reconfigured
    }

    pub(super) const fn note_activation(&mut self) {
        self.is_reconfigured = true;
    }

    /// Whether a commit by the leader of `term` would add to the timeline. A deposed leader can only repeat a part of it.
    pub(super) fn is_latest(&self, term: Term) -> bool {
        !self.may_fork && self.timeline.as_ref().is_none_or(|(latest, _)| latest.epoch() <= term.epoch())
    }

    /// Notes that the leader of `term` is established, and has committed `history`.
    pub(super) fn note_commit(&mut self, term: Term, history: &[Record]) {
        let is_continued = self.timeline.as_ref().is_none_or(|(latest, known)| {
            let is_second_leader = latest.epoch() == term.epoch() && *latest != term;
            !is_second_leader && if term < *latest { known.starts_with(history) } else { history.starts_with(known) }
        });
        self.check(is_continued, Violation::SecondTimeline);
        if self.is_latest(term) {
            self.timeline = Some((term, Log::from(history)));
        }
        self.established = self.established.with(term);
        for record in history {
            if let Err(at) = self.committed.binary_search(record) {
                self.committed.insert(at, *record);
            }
        }
    }

    pub(super) const fn check(&mut self, holds: bool, otherwise: Violation) {
        self.violations |= (!holds as u8) << otherwise as u8;
    }

    pub(super) const fn has(&self, violation: Violation) -> bool {
        self.violations >> violation as u8 & 1 == 1
    }

    pub(super) const fn is_violated(&self) -> bool {
        self.violations != 0
    }
}
