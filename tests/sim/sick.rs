//! Servers that fail without ending: a silent host, a frozen process and a disk that hangs. Nobody tells their peers.
//!
//! These faults come and go among the others. Some runs also end with one that lasts. The others must then replace a
//! sick leader in time, and all clients must make progress while the fault goes on (L4).

use zoo_core::ids::Epoch;
use zoo_core::replica::message::ServingState;

use crate::ensemble::{INIT_LIMIT, SYNC_LIMIT};
use crate::ledger::Ledger;
use crate::network::{Machine, StreamId};
use crate::plan::Sickness;
use crate::run::{PROGRESS_WITHIN, PROGRESS_WRITES, PROGRESS_WRITES_FULL, must_progress};
use crate::server::WAKE_UP_MAX;
use crate::world::{Due, World};

/// Longer than any run. Only `heal` ends such a fault.
pub const FOR_GOOD: u64 = 1 << 40;

/// How often a hanging disk operation looks whether the hang is over.
pub const HANG_POLL: u64 = 20_000;

/// The time for an election and a synchronization on a calm network. It allows for a few repeated votes and dials.
const ELECTION_MAX: u64 = 1_000_000;

impl World {
    pub fn sicken(&mut self, server: usize, sickness: Sickness, long: u64) {
        self.trace(|| format!("server {server} is sick for {long} µs: {sickness:?}"));
        let servers = self.servers.len();
        match sickness {
            Sickness::Silent => self.silence(server, servers + self.clients.len() + self.doubles.len(), long),
            Sickness::CutOff => self.silence(server, servers, long),
            Sickness::Mute => (0..servers).for_each(|other| self.block(server, other, long)),
            Sickness::Deaf => (0..servers).for_each(|other| self.block(other, server, long)),
            Sickness::Frozen => self.pause_until(server, self.now + long),
            Sickness::HungDisk => self.servers[server].disk_hangs_until = self.now + long,
        }
    }

    /// Stalls the process, the link or the disk for up to half of `syncLimit`: of the leader, of `victim`, or of all.
    pub fn stall(&mut self, victim: usize) {
        let sickness = [Sickness::Frozen, Sickness::CutOff, Sickness::HungDisk][self.random.index(3)];
        let long = self.random.below(u64::from(SYNC_LIMIT) * self.plan.tick() / 2);
        match self.random.below(4) {
            0 => (0..self.servers.len()).for_each(|server| self.sicken(server, sickness, long)),
            1 => self.sicken(victim, sickness, long),
            _ => self.sicken(self.leader().unwrap_or(victim), sickness, long),
        }
    }

    fn silence(&mut self, server: usize, machines: Machine, long: u64) {
        for other in 0..machines {
            self.block(server, other, long);
            self.block(other, server, long);
        }
    }

    /// Whether this event has to wait for a disk that hangs.
    pub fn waits_for_disk(&self, due: &Due) -> bool {
        let server = match *due {
            Due::Disk { server, .. } | Due::ReadLog { server, .. } | Due::Start { server } => server,
            Due::Log { server, .. } if self.plan.hangs_block_the_log => server,
            _ => return false,
        };
        self.now < self.servers[server].disk_hangs_until
    }

    /// A learner's connection to its leader.
    pub fn uplink(&self, server: usize) -> Option<StreamId> {
        self.servers[server].process.as_ref()?.dials.values().find_map(|stream| *stream)
    }

    /// Resets a learner's connection to its leader. The leader notices that only when it sends.
    pub fn reset_uplink(&mut self, server: usize) {
        if let Some(stream) = self.uplink(server) {
            self.at(0, Due::Closed { stream, side: 0 });
        }
    }

    /// Gives a server of a healthy ensemble the plan's lasting fault, and checks that the others go on.
    pub fn outlast(&mut self, sickness: Sickness) {
        let voters: Vec<usize> = (0..self.servers.len()).filter(|server| self.is_voter(*server)).collect();
        // The bounds are for a calm network. A late packet delays every step by more than the failover takes.
        let usual = self.plan.clone();
        self.plan.slow_per_mille = 0;
        self.plan.loses_votes = false;
        self.plan.install_time = 0;
        self.plan.link_lag = usual.link_lag.min(5_000);
        self.clients.iter_mut().for_each(|client| client.is_retired = false);
        let earlier_epoch = self.leader().map(|leader| self.servers[leader].current_epoch);
        self.run_until(u64::from(SYNC_LIMIT) * self.plan.tick(), |_| false);
        let is_healthy = |server: &usize| self.servers[*server].is_serving() && self.has_history(*server);
        let is_ready = voters.len() >= 3 && voters.iter().all(is_healthy);
        if let Some(leader) = self.leader().filter(|_| is_ready) {
            let victim = if self.random.one_in(4) { voters[self.random.index(voters.len())] } else { leader };
            self.stats.outlasted += 1;
            self.sicken(victim, sickness, FOR_GOOD);
            if victim == leader {
                self.must_replace(leader, sickness, earlier_epoch);
            }
            // That many writes use up the log space that the sick server has allocated.
            let writes = if sickness == Sickness::HungDisk { PROGRESS_WRITES_FULL } else { PROGRESS_WRITES };
            must_progress(self, &format!("while server {victim} is {sickness:?}"), writes, |_| true);
        }
        self.plan = usual;
    }

    /// Checks that the followers leave a leader that has just fallen sick, and that they get another one.
    fn must_replace(&mut self, leader: usize, sickness: Sickness, earlier_epoch: Option<Epoch>) {
        let epoch = self.servers[leader].current_epoch;
        if sickness == Sickness::HungDisk {
            // A disk that has nothing to do does not hang.
            let is_idle = |world: &Self| {
                let disk_state = &world.ledger.disk_states[leader];
                disk_state.durable >= disk_state.last() && !world.has_left(leader, epoch)
            };
            self.run_checking(PROGRESS_WITHIN, 0, |world| !is_idle(world));
        }
        // Followers leave early only after the leader's first lease has allowed that. A new leader may have granted none.
        let unleased = if earlier_epoch == Some(epoch) { 0 } else { u64::from(SYNC_LIMIT) * self.plan.tick() };
        let bound = self.time_to_leave(sickness) + unleased;
        // Without failover, a deaf leader gives up together with its followers. Its votes can then win one election.
        let may_win = sickness == Sickness::Deaf && self.plan.failover_ms == 0;
        let lost = if may_win { u64::from(INIT_LIMIT + 1) * self.plan.tick() } else { 0 };
        let is_replaced = |world: &Self| world.leader().is_some_and(|new| world.servers[new].current_epoch > epoch);
        if !self.await_departure(leader, epoch, sickness, bound) {
            self.check(Err(format!("server {leader} is {sickness:?}, and still has its followers after {bound} µs")));
        } else if !self.run_until(lost + ELECTION_MAX, is_replaced) {
            self.check(Err(format!("server {leader} is {sickness:?}, and the others elect no leader in time")));
        }
    }

    /// Returns whether the followers leave in time. A deaf leader's own proposals, such as the end of a container, are signs
    /// of life. Each restarts the `bound`, until `syncLimit` ends the term.
    fn await_departure(&mut self, leader: usize, epoch: Epoch, sickness: Sickness, bound: u64) -> bool {
        let end = self.now + bound.max(u64::from(SYNC_LIMIT + 1) * self.plan.tick());
        let proposed = |world: &Self| (sickness == Sickness::Deaf).then(|| world.ledger.disk_states[leader].last());
        loop {
            let (before, left) = (proposed(self), bound.min(end.saturating_sub(self.now)));
            if !self.run_checking(left, 1_000, |world| world.has_left(leader, epoch) || proposed(world) != before) {
                return false;
            }
            if self.has_left(leader, epoch) {
                return true;
            }
        }
    }

    /// Whether the voters that still follow in this epoch are no quorum, even with their leader.
    fn has_left(&self, leader: usize, epoch: Epoch) -> bool {
        let follows = |server: &usize| {
            let own = &self.servers[*server];
            own.serving_state() == Some(ServingState::Following) && own.current_epoch == epoch
        };
        let voters = (0..self.servers.len()).filter(follows).chain([leader]);
        !Ledger::is_quorum(self.ledger.configuration(), voters)
    }

    /// How long a sick leader may keep its followers.
    fn time_to_leave(&self, sickness: Sickness) -> u64 {
        let (tick, failover) = (self.plan.tick(), 1000 * u64::from(self.plan.failover_ms));
        let at_sync_limit = u64::from(SYNC_LIMIT + 1) * tick;
        // An idle follower probes every half tick.
        let limit = if sickness == Sickness::HungDisk || failover == 0 { at_sync_limit } else { tick / 2 + failover };
        limit + limit * self.plan.clock_rate_ppm / 1_000_000 + tick / 4 + 4 * WAKE_UP_MAX
    }
}
