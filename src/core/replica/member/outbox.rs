//! Holds back everything for other servers while the member saves a configuration (S6, S7).
//!
//! So a leader has saved a configuration before anybody learns of it. And whatever a member sends after it has received
//! a configuration proves that it has saved it.

use std::collections::VecDeque;

use super::configurations::ConfigurationStore;
use crate::replica::common::Common;
use crate::replica::event::Action;

/// The actions that wait for a save, in order.
#[derive(Default)]
pub(super) struct Outbox(VecDeque<Action>);

impl Outbox {
    /// Takes the next action that may be performed now.
    pub(super) fn poll(&mut self, common: &mut Common, configurations: &ConfigurationStore) -> Option<Action> {
        let is_holding = configurations.is_saving() && !configurations.has_failed();
        loop {
            match self.0.pop_front_if(|_| !is_holding).or_else(|| common.poll_action())? {
                action @ (Action::Log(_) | Action::Free(_) | Action::ToShard(..) | Action::Configure(_)) => {
                    return Some(action);
                }
                action if is_holding => self.0.push_back(action),
                // A failed save ends the role. Its connections must still be closed.
                action @ (Action::Listen(_) | Action::CloseLink(_) | Action::HangUp(_)) => return Some(action),
                _ if configurations.has_failed() => {}
                action => return Some(action),
            }
        }
    }
}
