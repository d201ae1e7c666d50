//! One server as the rules of the verdict see it: its answer, and what that means.

use zoo_core::ids::ServerId;
use zoo_core::replica::message::ServingState;

use super::seen::Seen;
use super::standing::Standing;
use crate::admin::health::{Health, LAG_MAX, Level, State};

pub(super) struct Server<'a> {
    pub(super) seen: &'a Seen,
    pub(super) standing: Standing,
    /// Why it has no report that counts.
    pub(super) note: Option<String>,
    /// Whether the list of members is known, and gives the server a vote.
    pub(super) is_voter: bool,
}

impl Server<'_> {
    pub(super) const fn id(&self) -> Option<ServerId> {
        self.seen.id
    }

    pub(super) fn name(&self) -> &str {
        &self.seen.name
    }

    /// Its id, or else its name. Two addresses may belong to one member.
    pub(super) fn identity(&self) -> Result<ServerId, &str> {
        self.id().ok_or_else(|| self.name())
    }

    /// The health that the server itself has reported.
    pub(super) fn health(&self) -> Option<&Health> {
        self.seen.report().filter(|_| self.standing == Standing::Reporting).map(|report| &report.health)
    }

    pub(super) fn role(&self) -> Option<ServingState> {
        self.health()?.role
    }

    /// Whether the server is in a quorum that has confirmed it lately. It may have a fault all the same.
    pub(super) fn is_in_quorum(&self) -> bool {
        self.role().is_some_and(|role| role != ServingState::Standalone)
            && self.health().is_some_and(|health| health.state != State::LeaseOverdue)
    }

    /// The level of this server alone. `None` if it may be healthy, but was not asked.
    pub(super) fn level(&self) -> Option<Level> {
        let level = match self.standing {
            Standing::Reporting => self.health()?.level(),
            Standing::Down | Standing::Disconnected | Standing::Joining | Standing::Misplaced => Level::Unavailable,
            Standing::Vouched(_) | Standing::Unknown => return self.lags().then_some(Level::Degraded),
        };
        Some(if level == Level::Healthy && self.lags() { Level::Degraded } else { level })
    }

    pub(super) fn is_unasked(&self) -> bool {
        matches!(self.standing, Standing::Vouched(_) | Standing::Unknown)
    }

    pub(super) fn lags(&self) -> bool {
        self.seen.lag.is_some_and(|lag| lag > LAG_MAX)
    }
}

/// Names members in a sentence: "server 2", "servers 2, 3 and 5", or "server 2 or 3".
pub(crate) fn names(ids: impl IntoIterator<Item = ServerId>, conjunction: Conjunction) -> String {
    let mut ids = Vec::from_iter(ids);
    ids.sort_unstable();
    ids.dedup();
    let noun = if conjunction == Conjunction::Or || ids.len() == 1 { "server" } else { "servers" };
    format!("{noun} {}", listed(ids.iter().map(|id| id.0), conjunction))
}

/// The word before the last item of a list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Conjunction {
    And,
    Or,
}

/// Joins words for use in a sentence, such as "a, b and c".
pub(super) fn listed(words: impl IntoIterator<Item = impl ToString>, conjunction: Conjunction) -> String {
    let word = if conjunction == Conjunction::And { "and" } else { "or" };
    match &Vec::from_iter(words.into_iter().map(|word| word.to_string()))[..] {
        [rest @ .., last] if !rest.is_empty() => format!("{} {word} {last}", rest.join(", ")),
        only => only.concat(),
    }
}
