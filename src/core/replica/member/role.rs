//! A member's roles, and the allowed transitions between them.

use super::following::Following;
use super::leading::Leading;
use super::looking::Looking;
use crate::replica::message::ServingState;

/// A member's current role, with the state that is dropped when the role ends.
pub(crate) enum Role {
    /// The member waits for its pending storage writes before it starts an election. It has this role after startup,
    /// and after it leaves any other role.
    Settling,
    /// In an election.
    Looking(Looking),
    /// Elected as leader.
    Leading(Box<Leading>),
    /// Follower or observer.
    Following(Box<Following>),
}

impl Role {
    /// Changes the role, and returns the previous one. All role changes go through this function.
    ///
    /// # Panics
    /// If the transition from the current role to `next` is not allowed.
    pub(super) fn enter(&mut self, next: Self) -> Self {
        let is_allowed = match self {
            Self::Settling => matches!(next, Self::Looking(_)),
            Self::Looking(_) => !matches!(next, Self::Looking(_)),
            Self::Leading(_) | Self::Following(_) => matches!(next, Self::Settling),
        };
        let (from, to) = (self.name(), next.name());
        assert!(is_allowed, "a member cannot change from {from} to {to}");
        tracing::debug!(target: "ensemble", from, to, "role changed");
        std::mem::replace(self, next)
    }

    const fn name(&self) -> &'static str {
        match self {
            Self::Settling => "settling",
            Self::Looking(_) => "looking",
            Self::Leading(_) => "leading",
            Self::Following(_) => "following",
        }
    }

    /// Whether the member leads or follows, even if it serves no clients yet.
    pub(super) const fn has_leader(&self) -> bool {
        matches!(self, Self::Leading(_) | Self::Following(_))
    }

    pub(super) fn waits_for_log_space(&self) -> bool {
        match self {
            Self::Settling | Self::Looking(_) => false,
            Self::Leading(leading) => leading.waits_for_log_space(),
            Self::Following(following) => following.waits_for_log_space(),
        }
    }

    /// The role as clients see it.
    pub(super) fn serving_state(&self) -> ServingState {
        match self {
            Self::Looking(looking) if looking.is_read_only() => ServingState::ReadOnly,
            Self::Settling | Self::Looking(_) => ServingState::Looking,
            Self::Leading(leading) => leading.serving_state(),
            Self::Following(following) => following.serving_state(),
        }
    }
}
