//! A member's roles, and the allowed transitions between them.

use std::time::Duration;

use super::following::Following;
use super::leading::Leading;
use super::looking::Looking;
use crate::replica::message::ServingState;
use crate::time::Instant;
use crate::zab::{LearnerPhase, Settings};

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

    /// Whether the member leads, or has reached the server that it is to follow.
    pub(super) fn has_leader_in_sight(&self) -> bool {
        match self {
            Self::Settling | Self::Looking(_) => false,
            Self::Leading(_) => true,
            Self::Following(following) => following.zab().phase() != LearnerPhase::Dialling,
        }
    }

    /// How long this member serves without a confirmation, if its ensemble would replace a silent leader only after
    /// `syncLimit`.
    pub(super) fn longest_silence(&self, settings: &Settings) -> Option<Duration> {
        let sync_timeout = settings.sync_timeout();
        match self {
            Self::Settling | Self::Looking(_) => None,
            Self::Leading(leading) => {
                (leading.lease().is_some() && !leading.zab().can_fail_over()).then_some(sync_timeout)
            }
            Self::Following(following) => {
                // An Apache leader that hears nothing expires all sessions, and says so to each client that tries it. It
                // steps down up to a tick after `syncLimit`, so the clients must not leave sooner.
                let notice = settings.ticks(following.zab().has_apache_leader().into());
                (following.lease() > Some(Instant(0)) && !following.zab().can_fail_over())
                    .then(|| sync_timeout + notice)
            }
        }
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
