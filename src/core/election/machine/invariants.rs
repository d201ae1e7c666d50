//! The relations between the fields of an [`Election`] that hold after every call.

use super::{Election, ElectionAction, LOST};
use crate::wire::election::ServerState;

impl Election {
    /// Checks the election's state. The simulator and the unit tests call this after every event.
    ///
    /// # Panics
    /// If an invariant is broken, which is a bug.
    pub fn check_invariants(&self) {
        let my_id = self.options.my_id;
        let mut voters = self.configurations.iter().flat_map(|membership| membership.participants());
        assert!(voters.all(|voter| self.voters.contains(&voter.id)), "a voter is missing from {:?}", self.voters);
        for (place, action) in self.actions.iter().enumerate() {
            let ElectionAction::Send { to, .. } = action else { continue };
            let is_same =
                |other: &ElectionAction| matches!(other, ElectionAction::Send { to: other, .. } if other == to);
            assert!(*to != my_id, "server {} sends a vote to itself", my_id.0);
            assert!(!self.actions.range(..place).any(is_same), "two votes for server {} are queued", to.0);
        }
        match self.state {
            Some(ServerState::Looking) => self.check_round(),
            None => assert!(self.final_at.is_none(), "a server that sits out the election is about to decide it"),
            Some(state) => self.check_outcome(state),
        }
    }

    fn check_round(&self) {
        let (proposal, round) = (&self.proposal, self.round);
        assert!(proposal.election_epoch == round, "the proposal {proposal:?} is not of round {round}");
        for (voter, vote) in &self.votes {
            assert!(vote.election_epoch == round, "round {round} counts {vote:?} of server {}", voter.0);
            assert!(self.voters.contains(voter), "the vote of server {} counts, but it is no voter", voter.0);
        }
        if let Some(own) = self.votes.get(&self.options.my_id) {
            assert!(own == proposal, "this server counts its vote as {own:?}, but sends {proposal:?}");
            assert!(own.zxid != LOST, "this server counts its own vote, which only asks for the others' votes");
        }
        assert!(!self.is_early || self.final_at.is_some(), "the election is about to end early without a quorum");
        assert!(
            self.listening.is_none() || self.final_at.is_none(),
            "a server that does not vote yet is about to decide for {proposal:?}"
        );
    }

    fn check_outcome(&self, state: ServerState) {
        let winner = self.current.expect("a server that leads or follows has the vote that won");
        assert!(winner.state == state, "a server that is {state:?} reports {winner:?}");
        assert!(
            (winner.leader == self.options.my_id) == (state == ServerState::Leading),
            "a server that is {state:?} names server {} as the leader",
            winner.leader.0
        );
        assert!(
            self.votes.is_empty() && self.established.is_empty() && self.final_at.is_none() && self.listening.is_none(),
            "a server that is {state:?} still takes part in a round"
        );
    }
}
