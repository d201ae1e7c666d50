//! Slows down commits for a voter that cannot catch up because clients write too fast.
//!
//! Clients can write as fast as the ensemble's disks allow. A joining voter's disk is usually no faster, so that voter
//! would never catch up. Until it does, the ensemble tolerates one failure fewer.
//!
//! The leader measures a catch-up in *rounds*. In each round, it sends the records that were committed during the
//! previous round. Normally, each round is much smaller than the previous one. If a round does not shrink by half, the
//! leader halves the rate at which it commits. To clients, this looks like a slower disk.
//!
//! Four rules limit the harm that a very slow or hostile learner can do:
//! - Only a voter can slow down commits. An observer or a server outside the configuration cannot.
//! - The rate never falls below half of the highest rate that was measured during the catch-up.
//! - The rate never falls below two pieces of the history per second, which is 8 MiB/s.
//! - The leader returns to full speed if the voter falls further behind despite the slower commits.

use std::time::Duration;

use super::link::Handshake;
use super::{Leader, LeaderAction, LinkId};
use crate::ids::Zxid;
use crate::time::Instant;
use crate::zab::History;

/// The lowest commit rate, in pieces ([`History::piece_bytes`]) per second.
const PIECES_PER_SECOND_MIN: u64 = 2;

/// Timers fire late. Later commits may make up for this much lost time.
const SLACK: Duration = Duration::from_millis(10);

/// The current round of one learner's catch-up.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    began: Instant,
    /// The round ends when the record with this zxid has been sent.
    through: Zxid,
    /// The value of [`Leader::committed_bytes`] when the round began.
    committed_bytes: u64,
    /// The size of the records that this round sends, in bytes. `None` in the first round, which sends the snapshot or
    /// the DIFF.
    bytes: Option<u64>,
    /// The highest commit rate of all earlier rounds, in bytes per second.
    peak_rate: u64,
}

/// A limit on the commit rate.
#[derive(Clone, Copy, Debug)]
pub(super) struct Throttle {
    /// The link of the voter that is catching up.
    link: LinkId,
    bytes_per_second: u64,
    /// How far the voter was behind when the limit was set, in bytes. The limit ends if a later round gets larger.
    behind_bytes: u64,
    /// The next batch may commit at this time.
    resumes_at: Instant,
}

impl Leader {
    /// The total size of the records that have been committed in this term.
    const fn committed_bytes(&self) -> u64 {
        self.proposed_bytes - self.outstanding_bytes as u64
    }

    /// Returns the first round of a catch-up that begins now.
    pub(super) fn first_round(&self, history: &History) -> Round {
        let (through, committed_bytes) = (history.last_record(), self.committed_bytes());
        Round { began: self.now, through, committed_bytes, bytes: None, peak_rate: 0 }
    }

    /// Starts the next round for the learner on link `id`, if the current round has been sent. Limits the commit rate
    /// if the learner gains too slowly.
    pub(super) fn advance_round(&mut self, id: LinkId, history: &History) {
        let next = self.first_round(history);
        let Some(link) = self.links.get_mut(&id) else { return };
        let Some(ended) = link.round.filter(|round| link.taken >= round.through) else { return };
        let behind_bytes = next.committed_bytes - ended.committed_bytes;
        let micros = next.began.since(ended.began).as_micros().max(1);
        let rate = u64::try_from(u128::from(behind_bytes) * 1_000_000 / micros).unwrap_or(u64::MAX);
        // A batch commits all at once, so a small round can show a rate that clients do not sustain.
        let piece_bytes = history.piece_bytes() as u64;
        let is_large = behind_bytes > piece_bytes;
        let peak_rate = if is_large { ended.peak_rate.max(rate) } else { ended.peak_rate };
        link.round = Some(Round { bytes: Some(behind_bytes), peak_rate, ..next });

        // If clients write more than twice as fast as the learner receives, half the rate would not help.
        let gains_slowly = ended.bytes.is_some_and(|sent| sent / 2 < behind_bytes && behind_bytes < 2 * sent);
        let bytes_per_second = (peak_rate / 2).max(PIECES_PER_SECOND_MIN * piece_bytes);
        let (server, is_voter) = (link.server, self.options.is_participant(link.server));
        if is_voter && is_large && gains_slowly && bytes_per_second < rate && self.throttle.is_none() {
            self.throttle = Some(Throttle { link: id, bytes_per_second, behind_bytes, resumes_at: self.now });
            self.act(LeaderAction::Throttled { server, bytes_per_second });
        }
    }

    /// Returns how many of the acknowledged batches may commit now.
    pub(super) fn batches_allowed(&mut self) -> usize {
        let Some(throttle) = self.throttle else { return usize::MAX };
        let joining = self.links.get(&throttle.link).filter(|link| link.stage < Handshake::Serving);
        let helps = |round: Round| self.committed_bytes() - round.committed_bytes <= throttle.behind_bytes;
        if joining.and_then(|link| link.round).is_some_and(helps) {
            return usize::from(throttle.resumes_at <= self.now);
        }
        self.throttle = None;
        self.act(LeaderAction::Unthrottled);
        usize::MAX
    }

    /// Delays the next commit, after a commit of `bytes`. Does nothing if the commit rate is not limited.
    pub(super) fn charge_commit(&mut self, bytes: usize) {
        if let Some(throttle) = &mut self.throttle {
            let cost = Duration::from_micros(bytes as u64 * 1_000_000 / throttle.bytes_per_second);
            throttle.resumes_at = throttle.resumes_at.max(self.now - SLACK) + cost;
        }
    }

    /// The time at which delayed commits continue. `None` if no commit is being delayed.
    pub(super) fn commits_resume_at(&self) -> Option<Instant> {
        self.throttle.map(|throttle| throttle.resumes_at).filter(|at| self.now < *at && !self.outstanding.is_empty())
    }
}
