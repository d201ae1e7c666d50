//! The operator, as in the fault model of the protocol guide.
//!
//! In an *intervention*, the operator stops all servers, changes their data or their member list, and starts them at
//! different times. Some servers may then start a second timeline before the others return. The clients are replaced,
//! because they may have seen a state that no longer exists. `ledger::timeline` checks the outcome.
//!
//! The operator also discards the data of members that have diverged, and ends a *standoff*, in which the members
//! disagree about the history and no side can elect a leader.

use std::sync::Arc;

use zoo_core::ids::{Epoch, Zxid};
use zoo_core::storage::sim_disk::SimDisk;
use zoo_core::wire::trust::Trust;

use crate::client::inherited_registers;
use crate::cuts::member_list;
use crate::ledger::DiskState;
use crate::linear;
use crate::network::server_id;
use crate::plan::{Intervention, Plan, Sabotage, WIPED_FOR};
use crate::server::{Crash, Process, SHUTDOWN_MAX};
use crate::start::Markers;
use crate::world::{Due, Mend, World};

/// How far the wall clocks advance during an intervention.
const INTERVENTION_MS: i64 = 3_600_000;

/// A copy of a server's data, as a snapshot of its device would take it, and what the simulator knows about it.
#[derive(Clone)]
pub struct Volume {
    device: SimDisk,
    markers: Markers,
    content: DiskState,
    trust: Trust,
    current_epoch: Epoch,
    accepted_epoch: Epoch,
}

/// Interventions.
impl World {
    pub fn volume(&mut self, server: usize) -> Volume {
        let own = &self.servers[server];
        Volume {
            device: own.device.crash_image(self.random.next_u64()),
            markers: own.markers,
            content: self.ledger.disk_states[server].clone(),
            trust: own.trust,
            current_epoch: own.current_epoch,
            accepted_epoch: own.accepted_epoch,
        }
    }

    fn volumes(&mut self) -> Vec<Volume> {
        (0..self.servers.len()).map(|server| self.volume(server)).collect()
    }

    /// Copies the data of all servers.
    pub fn back_up(&mut self) {
        let volumes = self.volumes();
        self.trace(|| format!("backup {}", self.backups.len()));
        self.backups.push(volumes);
    }

    /// Gives a stopped server a copy of `volume`.
    pub fn attach(&mut self, server: usize, volume: &Volume) {
        let Volume { device, markers, content, trust, current_epoch, accepted_epoch } = volume.clone();
        self.trace(|| format!("server {server} gets a volume: {trust:?}, {current_epoch:?}, {}", content.last()));
        let own = &mut self.servers[server];
        own.device = device.crash_image(0);
        own.markers = markers;
        own.trust = trust;
        own.current_epoch = current_epoch;
        own.accepted_epoch = accepted_epoch;
        self.ledger.disk_states[server] = content;
        self.stats.attached += 1;
    }

    /// Runs another ensemble of the same size through `terms` leaders, and returns its volumes.
    pub fn foreign_volumes(&mut self, terms: u64) -> Vec<Volume> {
        let plan = Plan { volume: self.plan.volume, ..Plan::calm(self.plan.participants, self.plan.observers) };
        let mut other = Self::new(Plan { seed: self.random.next_u64(), segment_len: self.plan.segment_len, ..plan });
        for _ in 0..terms {
            other.run_until(WIPED_FOR, |other| other.leader().is_some());
            let long = other.random.below(1_000_000);
            other.run_until(long, |_| false);
            other.leader().into_iter().for_each(|leader| other.crash(leader, Crash::Kill));
        }
        self.check(other.violation.take().map_or(Ok(()), |violation| Err(format!("another ensemble: {violation}"))));
        self.snapshot_len = self.snapshot_len.max(other.snapshot_len);
        self.ledger.note_foreign(&other.ledger);
        other.volumes()
    }

    /// Writes a member list for all servers, in which `voters` vote and the others observe.
    pub fn edit_members(&mut self, voters: &[usize]) {
        self.trace(|| format!("the operator makes {voters:?} the voters"));
        let list = Arc::new(member_list(0..self.servers.len(), |server| voters.contains(&server), Zxid::ZERO));
        self.ledger.note_edit(&list);
        let spared = usize::from(self.sabotages(Sabotage::IgnoredEdit));
        self.servers[spared..].iter_mut().for_each(|own| own.configurations = Some((list.clone(), None)));
        self.stats.edited += 1;
    }

    /// Stops all servers, and calls `change`. The servers stay down. Those that `is_clean` selects shut down cleanly.
    pub fn while_stopped(&mut self, is_clean: impl Fn(usize) -> bool, change: impl FnOnce(&mut Self)) {
        for server in 0..self.servers.len() {
            self.servers[server].is_kept_down = true;
            if is_clean(server) { self.stop(server) } else { self.crash(server, Crash::Kill) }
        }
        self.run_until(SHUTDOWN_MAX, |world| world.servers.iter().all(|server| server.process.is_none()));
        (0..self.servers.len()).for_each(|server| self.crash(server, Crash::Kill));
        (0..self.doubles.len()).for_each(|double| self.double_hangs_up(double));
        self.judge_clients();
        self.clients = self.clients.iter().map(|client| client.successor(&mut self.random)).collect();
        change(self);
        // The work takes longer than the clocks differ (A6).
        self.servers.iter_mut().for_each(|server| server.clock.wall_shift_ms += INTERVENTION_MS);
        if self.ledger.is_edited() {
            // Votes carry the earlier member list, and no two lists may be in use at once (A3).
            self.network.old_votes.clear();
        }
        self.leaders.clear();
        self.ledger.reopen_timeline();
    }

    /// Performs a random intervention of this kind.
    pub fn intervene(&mut self, intervention: Intervention) {
        self.trace(|| format!("intervention: {intervention:?}"));
        let count = self.servers.len();
        let killed = self.random.below(1 << count) & self.random.below(1 << count);
        let chosen = self.random.between(1, 1 << count);
        let chosen: Vec<usize> = (0..count).filter(|server| chosen >> server & 1 == 1).collect();
        self.while_stopped(|server| killed >> server & 1 == 0, |world| world.change(intervention, &chosen));
        // The changed servers often meet first, so that they can start a timeline of their own.
        let are_first = !self.random.one_in(3);
        for server in 0..count {
            let is_late = if are_first { !chosen.contains(&server) } else { self.random.one_in(3) };
            let own = &mut self.servers[server];
            own.back_at = own.back_at.max(self.now + if is_late { self.random.below(5_000_000) } else { 0 });
            own.is_kept_down = false;
            self.start_later(server);
        }
    }

    fn change(&mut self, intervention: Intervention, chosen: &[usize]) {
        let count = self.servers.len();
        let volumes = match intervention {
            Intervention::Edit => {
                let others = (0..count).filter(|server| !chosen.contains(server));
                let voters: Vec<usize> = chosen.iter().copied().chain(others).take(chosen.len().max(2)).collect();
                return self.edit_members(&voters);
            }
            Intervention::Foreign => {
                let terms = self.random.between(1, 6);
                self.foreign_volumes(terms)
            }
            Intervention::Clone if self.random.one_in(2) => self.volumes(),
            Intervention::Clone | Intervention::Restore => self.backups[self.random.index(self.backups.len())].clone(),
        };
        let donor = self.random.index(count);
        let is_cloned = intervention == Intervention::Clone || self.random.one_in(4);
        for server in chosen {
            self.attach(*server, &volumes[if is_cloned { donor } else { *server }]);
        }
        if self.random.one_in(4) {
            let server = self.random.index(count);
            self.wipe(server);
        }
    }

    /// Ends the clients' connections, and checks that what they were told in this timeline is linearizable.
    pub fn judge_clients(&mut self) {
        // Requests still in flight have an unknown outcome.
        (0..self.clients.len()).for_each(|client| self.client_hangs_up(client));
        let mut history = std::mem::take(&mut self.history);
        if let Some(inherited) = self.ledger.timeline.inherited() {
            history.extend(inherited_registers(&self.ledger.model, inherited));
        }
        match linear::judge(&history) {
            Ok(judged) => {
                self.stats.linear += judged.calls;
                self.stats.undecided += judged.undecided;
            }
            Err(violation) => self.check(Err(violation)),
        }
    }
}

/// Members that disagree.
impl World {
    /// Notes a running server's trust state. If the server has diverged, checks that it had a reason, and schedules the
    /// operator's remedy.
    pub fn note_trust(&mut self, server: usize) {
        let own = &mut self.servers[server];
        own.has_served |= own.is_serving();
        let Some(trust) = own.process.as_ref().and_then(Process::saved_trust) else { return };
        let before = std::mem::replace(&mut own.trust, trust);
        if trust != Trust::Diverged {
            return;
        }
        if !std::mem::replace(&mut own.is_discard_due, true) {
            let delay = self.random.between(100_000, 5_000_000);
            self.at(delay, Due::Mend(Mend::Discard { server }));
        }
        if before != Trust::Diverged {
            self.trace(|| format!("server {server} has diverged"));
            self.stats.diverged += 1;
            if !self.ledger.may_diverge(server, self.servers[server].current_epoch) {
                self.check(Err(format!("server {server} diverges from a leader that has all of its data")));
            }
        }
    }

    pub fn discard_if_diverged(&mut self, server: usize) {
        let own = &mut self.servers[server];
        own.is_discard_due = false;
        if own.trust == Trust::Diverged && own.process.is_some() && !own.is_kept_down {
            self.discard(server);
        }
    }

    pub fn discard(&mut self, server: usize) {
        self.away(server, WIPED_FOR);
        self.wipe(server);
        self.ledger.note_loss();
    }

    /// The groups of servers that agree about the history. Once the timeline is decided, only its own group may lead.
    fn sides(&self) -> Vec<Vec<usize>> {
        let servers = || (0..self.servers.len()).filter(|server| self.servers[*server].trust != Trust::Diverged);
        if self.ledger.timeline.is_decided() {
            // A standalone server's records are in no timeline yet, but they keep nobody from following it.
            let is_in = |server: &usize| {
                self.ledger.timeline.inherited().is_none()
                    || !self.ledger.may_diverge(*server, self.servers[*server].current_epoch)
            };
            return vec![servers().filter(is_in).collect()];
        }
        let position = |server: usize| {
            let last = self.ledger.disk_states[server].last();
            (self.servers[server].current_epoch.max(last.epoch()), last)
        };
        let side_of = |candidate| {
            let follows =
                |own: &usize| position(*own) <= position(candidate) && self.ledger.may_follow(*own, candidate);
            servers().filter(follows).collect()
        };
        servers().filter(|server| self.is_voter(*server)).map(side_of).collect()
    }

    pub fn is_voter(&self, server: usize) -> bool {
        self.ledger.configuration().is_participant(server_id(server))
    }

    /// Whether these servers of one side must elect a leader (L1). This is the rule of "Who counts" in the protocol
    /// guide, for majorities.
    fn suffice(&self, servers: &[usize]) -> bool {
        let all = self.ledger.configuration().participants().count();
        let voters = || servers.iter().copied().filter(|server| self.is_voter(*server));
        let (answering, complete) = (voters().count(), voters().filter(|server| self.has_history(*server)).count());
        answering == all || 2 * answering > all && 2 * complete >= all
    }

    /// Whether the ensemble must elect a leader if all servers run.
    pub fn can_elect(&self) -> bool {
        self.sides().iter().any(|side| self.suffice(side))
    }

    /// Chooses as many of `voters` as the others can do without, beginning with `first`.
    pub fn spare_voters(&mut self, voters: &[usize], first: Option<usize>) -> Vec<usize> {
        if !self.ledger.timeline.is_decided() {
            return Vec::new();
        }
        let mut side = self.sides().remove(0);
        let start = first.and_then(|first| voters.iter().position(|server| *server == first));
        let start = start.unwrap_or_else(|| self.random.index(voters.len()));
        let mut spare = Vec::new();
        for server in voters[start..].iter().chain(&voters[..start]) {
            let others: Vec<usize> = side.iter().copied().filter(|other| other != server).collect();
            if others.len() < side.len() && self.suffice(&others) {
                side = others;
                spare.push(*server);
            }
        }
        spare
    }

    /// If no side can elect a leader, keeps the data of the largest side, and discards the rest.
    pub fn end_standoff(&mut self) {
        if self.can_elect() {
            return;
        }
        let side = self.sides().into_iter().max_by_key(Vec::len).unwrap_or_default();
        self.trace(|| format!("standoff: the operator keeps the data of {side:?}"));
        self.stats.standoffs += 1;
        (0..self.servers.len()).filter(|server| !side.contains(server)).for_each(|server| self.discard(server));
    }
}
