//! This module interrupts reconfigurations at each of their steps. It also defines the initial configurations of a run,
//! which cover two special cases. In the first, the ensemble starts with a few members and grows. In the second, the
//! data was wiped but the old configuration files were kept.
//!
//! A starting server knows its ensemble only from its files (see [`crate::files`]). In runs with
//! [`Plan::cuts_reconfigurations`], processes often crash while a configuration is proposed, saved, acknowledged,
//! committed or activated.

use std::sync::Arc;

use zoo_core::ids::{Epoch, Zxid};
use zoo_core::quorum::Membership;
use zoo_core::replica::message::ServingState;

use crate::files::Configurations;
use crate::ledger::Ledger;
use crate::network::server_id;
use crate::plan::Plan;
use crate::random::Random;
use crate::server::Crash;
use crate::world::World;

/// The configuration that the ensemble begins with.
pub fn first_membership(plan: &Plan) -> Membership {
    membership(plan, 0..plan.founders, plan.old_files)
}

/// The configuration that the operator wrote for a server. A joining server lists the existing members and itself.
pub fn own_membership(plan: &Plan, server: usize) -> Membership {
    if server < plan.founders {
        first_membership(plan)
    } else {
        membership(plan, (0..plan.founders).chain([server]), None)
    }
}

fn membership(plan: &Plan, servers: impl Iterator<Item = usize>, version: Option<Zxid>) -> Membership {
    member_list(servers, |server| server < plan.participants, version.unwrap_or(Zxid::ZERO))
}

/// A configuration of these servers. One that the operator writes has the version 0.
pub fn member_list(servers: impl Iterator<Item = usize>, votes: impl Fn(usize) -> bool, version: Zxid) -> Membership {
    let mut text = String::new();
    for server in servers {
        let role = if votes(server) { "participant" } else { "observer" };
        text += &format!("server.{}=h{server}:2888:3888:{role}\n", server_id(server).0);
    }
    text += &format!("version={:x}", version.0);
    Membership::parse_text(&text).expect("a valid membership")
}

/// A random version for configuration files that were kept when the server's data was wiped.
pub fn old_version(random: &mut Random) -> Zxid {
    Zxid::new(Epoch(1 + random.below(6) as u32), random.below(9) as u32)
}

impl World {
    /// The configurations that a server would use if it started now.
    pub fn files(&self, server: usize) -> Configurations {
        match &self.servers[server].configurations {
            None => (Arc::new(own_membership(&self.plan, server)), None),
            // Ignore a leftover `.next` file whose version is not newer than the committed one.
            Some((committed, next)) => {
                (committed.clone(), next.clone().filter(|next| next.version > committed.version))
            }
        }
    }

    /// Called when a server's configurations change. Sometimes schedules a crash of that server a few steps later. Some
    /// or all of the other servers may crash too.
    pub fn maybe_crash_in_reconfiguration(&mut self, server: usize) {
        let is_spared = self.plan.grows_from_one && self.servers[server].serving_state() != Some(ServingState::Leading);
        if !self.plan.cuts_reconfigurations || !self.is_faulty || is_spared || !self.cuts.one_in(3) {
            return;
        }
        let crash = if self.cuts.one_in(2) { Crash::Kill } else { Crash::PowerCut };
        let strikes_all = self.cuts.one_in(3);
        for victim in 0..self.servers.len() {
            if victim == server || !self.plan.grows_from_one && (strikes_all || self.cuts.one_in(4)) {
                let steps = self.cuts.below(40) as u32;
                self.servers[victim].crash_after = Some((steps, crash));
            }
        }
        self.trace(|| format!("fault: {crash:?} in the reconfiguration of {server}, of all: {strikes_all}"));
    }

    /// Called when a server has saved its committed and proposed configurations. If the proposed configuration promotes
    /// an observer, this function may make every machine lose power within its next few steps. The machines stay down
    /// until the simulator heals a quorum.
    pub fn maybe_stop_at_promotion(&mut self, server: usize) {
        if !self.plan.stops_at_promotion || !self.is_faulty {
            return;
        }
        let (committed, Some(next)) = self.files(server) else { return };
        let is_promoted =
            |id| committed.members.contains_key(&id) && !committed.is_participant(id) && next.is_participant(id);
        let has_saved = |other: &usize| self.files(*other).1.is_some_and(|own| own.version == next.version);
        // Once a quorum has saved the proposal, every later quorum includes a server that knows it.
        let is_binding = Ledger::is_quorum(&committed, (0..self.servers.len()).filter(has_saved));
        if is_binding && (0..self.servers.len()).map(server_id).any(is_promoted) {
            self.trace(|| format!("fault: all machines stop in the promotion that {server} has saved"));
            for own in &mut self.servers {
                own.is_kept_down = true;
                let steps = self.cuts.below(4) as u32;
                own.crash_after.get_or_insert((steps, Crash::PowerCut));
            }
        }
    }

    /// Chooses a minimal set of servers that must be able to make progress without the others. The set contains a
    /// quorum of the committed configuration. It also contains a quorum of every configuration that one of its servers
    /// has in its files.
    pub fn sufficient_servers(&self) -> Vec<usize> {
        let mut random = Random::new(self.plan.seed ^ 0x5aff);
        let mut servers: Vec<usize> = (0..self.servers.len()).collect();
        let mut candidates = servers.clone();
        while !candidates.is_empty() {
            let is_voter = |server: &usize| self.ledger.configuration().is_participant(server_id(*server));
            // With `stops_at_promotion`, try to remove voters from the set first. The remaining quorum then depends on
            // the observer that is being promoted.
            let voter = candidates.iter().position(is_voter).filter(|_| self.plan.stops_at_promotion);
            let candidate = candidates.remove(voter.unwrap_or_else(|| random.index(candidates.len())));
            let others: Vec<usize> = servers.iter().copied().filter(|server| *server != candidate).collect();
            let healthy: Vec<usize> = others.iter().copied().filter(|server| self.has_history(*server)).collect();
            if self.is_enough(&others) && self.is_enough(&healthy) {
                servers = others;
            }
        }
        servers
    }

    /// Whether these servers can make progress without the others.
    pub fn is_enough(&self, servers: &[usize]) -> bool {
        let is_quorum = |membership: &Membership| Ledger::is_quorum(membership, servers.iter().copied());
        is_quorum(self.ledger.configuration())
            && servers.iter().all(|server| {
                let (committed, next) = self.files(*server);
                is_quorum(&committed) && next.is_none_or(|next| is_quorum(&next))
            })
    }

    /// Whether all these servers have committed or discarded the proposed configuration.
    pub fn has_settled(&self, servers: &[usize]) -> bool {
        let newest = self.ledger.configuration();
        let agreed = self.files(servers[0]).0;
        // A leader gives the operator's configuration a version when it starts. If it crashes before it saves that
        // version, an earlier leader's version of the same members may prevail (seed 674225).
        let is_renamed = !Membership::is_reconfiguration(newest.version) && agreed.version > 0;
        (*agreed == *newest || is_renamed && agreed.same_members(newest))
            && servers.iter().all(|server| self.files(*server) == (agreed.clone(), None))
    }
}
