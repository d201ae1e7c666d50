//! Injects faults into the servers, and heals them.
//!
//! Data is lost only within the promise of property S2: one voter keeps each committed transaction, and the empty voters
//! are too few to form a quorum. [`crate::operator`] goes beyond that. Damage has no such limit ([`crate::rot`]).
//!
//! In addition, a server stays down for a while after it loses its disk. A leader may still rely on an answer that the
//! server gave before the loss, so the server waits until that is no longer possible.

use std::collections::{BTreeMap, BTreeSet};

use zoo_core::ids::{Epoch, Zxid};
use zoo_core::storage::is_beside_snapshots;
use zoo_core::storage::sim_disk::SimDisk;
use zoo_core::storage::snapshot::format::snapshot_zxid;
use zoo_core::wire::trust::Trust;

use crate::ledger::DiskState;
use crate::network::Machine;
use crate::plan::{Fault, Handicap, Loss, Sickness, WIPED_FOR, Wipe};
use crate::rot::Rot;
use crate::server::{Crash, Server};
use crate::start::Markers;
use crate::world::{Due, Mend, World};

/// The zxids of the snapshots on a disk.
pub fn snapshots(device: &SimDisk) -> BTreeSet<Zxid> {
    device.files().keys().filter_map(|name| snapshot_zxid(name)).collect()
}

/// The zxid of the newest snapshot on a disk, or zero if there is none.
fn newest_snapshot(device: &SimDisk) -> Zxid {
    snapshots(device).pop_last().unwrap_or(Zxid::ZERO)
}

impl World {
    /// Injects the next fault.
    pub fn inject_fault(&mut self) {
        if !self.is_faulty {
            return;
        }
        let next = self.random.below(2 * self.plan.fault_every);
        self.at(next, Due::Fault);
        if self.plan.faults.is_empty() {
            return;
        }
        let fault = self.plan.faults[self.random.index(self.plan.faults.len())];
        let victim = self.random.index(self.servers.len());
        // Other faults should often meet a leader change or a stall in progress.
        if self.plan.faults.contains(&Fault::LeaderChange) && self.random.one_in(3) {
            self.change_leader(victim);
        }
        if self.plan.faults.contains(&Fault::Stall) && self.random.one_in(3) {
            self.stall(victim);
        }
        self.trace(|| format!("fault: {fault:?}, victim {victim}"));
        self.stats.faults += 1;
        match fault {
            Fault::Stop => self.stop(victim),
            Fault::Kill => self.crash(victim, Crash::Kill),
            Fault::PowerCut => self.crash(victim, Crash::PowerCut),
            Fault::CrashAtStep => {
                let crash = if self.random.one_in(2) { Crash::Kill } else { Crash::PowerCut };
                let steps = self.random.below(60) as u32;
                self.servers[victim].crash_after = Some((steps, crash));
            }
            Fault::PowerCutOfAll => {
                (0..self.servers.len()).for_each(|server| self.crash(server, Crash::PowerCut));
            }
            Fault::Pause => {
                let tick = self.plan.tick();
                let long = if self.random.one_in(2) { tick } else { 30 * tick };
                let until = self.now + self.random.below(long);
                self.pause_until(victim, until);
            }
            Fault::Partition => {
                let group: Vec<bool> = self.servers.iter().map(|_| self.random.one_in(2)).collect();
                let long = self.random.between(100_000, 5_000_000);
                for from in 0..group.len() {
                    for to in 0..group.len() {
                        if group[from] != group[to] {
                            self.block(from, to, long);
                        }
                    }
                }
            }
            Fault::OneWay => {
                let other = self.random.index(self.servers.len() + self.clients.len());
                let long = self.random.between(100_000, 5_000_000);
                let (from, to) = if self.random.one_in(2) { (victim, other) } else { (other, victim) };
                if from != to {
                    self.block(from, to, long);
                }
            }
            Fault::CutStream => {
                let streams: Vec<u64> = self.network.streams.keys().copied().collect();
                if !streams.is_empty() {
                    let stream = streams[self.random.index(streams.len())];
                    self.cut(stream);
                }
            }
            Fault::ClosedPort => {
                self.network.closed_ports.insert(victim);
                let long = self.random.between(1_000_000, 8_000_000);
                self.at(long, Due::Mend(Mend::OpenPort { server: victim }));
            }
            Fault::OldVotes => {
                let count = self.random.index(self.votes_received(victim) + 1);
                self.repeat_votes(victim, count);
            }
            Fault::SlowDisk => {
                self.servers[victim].disk_slowness = 1 << self.random.below(9);
                let long = self.random.between(100_000, 4_000_000);
                self.at(long, Due::Mend(Mend::FastDisk { server: victim }));
            }
            Fault::FailedDisk => {
                let nth = 1 + self.random.below(20);
                if self.random.one_in(2) {
                    self.servers[victim].device.fail_sync(nth);
                } else {
                    self.servers[victim].device.fail_write(nth);
                }
            }
            Fault::FullDisk => {
                self.servers[victim].was_crowded = true;
                let device = &self.servers[victim].device;
                device.set_capacity(Some(device.used() + self.random.below(64 << 10)));
                let long = self.random.between(200_000, 4_000_000);
                self.at(long, Due::Mend(Mend::EmptyDisk { server: victim }));
            }
            Fault::Rot if self.plan.is_ensemble() => {
                let is_widespread = self.random.one_in(4);
                for server in (0..self.servers.len()).filter(|server| is_widespread || *server == victim) {
                    self.rot(server);
                    if !self.random.one_in(3) {
                        self.crash(server, Crash::PowerCut);
                    }
                }
            }
            Fault::Rot => {}
            Fault::LeaderChange => self.change_leader(victim),
            Fault::Sick => {
                let victim = self.leader().filter(|_| self.random.one_in(2)).unwrap_or(victim);
                let (sickness, long) = (Sickness::choose(&mut self.random), self.random.below(6_000_000));
                self.sicken(victim, sickness, long);
            }
            Fault::Stall => self.stall(victim),
            Fault::LostLeader => {
                self.reset_uplink(victim);
                if self.random.one_in(2) {
                    let long = self.random.below(3_000_000);
                    self.sicken(victim, Sickness::CutOff, long);
                }
            }
            Fault::WallJump => {
                self.servers[victim].clock.wall_shift_ms += self.random.below(120_000) as i64 - 60_000;
            }
        }
    }

    pub fn block(&mut self, from: Machine, to: Machine, long: u64) {
        self.network.blocked.insert((from, to));
        self.at(long, Due::Mend(Mend::Unblock { from, to }));
    }

    pub fn mend(&mut self, mend: Mend) {
        match mend {
            Mend::Unblock { from, to } if self.is_faulty => _ = self.network.blocked.remove(&(from, to)),
            Mend::OpenPort { server } if self.is_faulty => _ = self.network.closed_ports.remove(&server),
            Mend::Kill { server, life } if self.servers[server].life == life => self.crash(server, Crash::Kill),
            Mend::Repair { server } => self.repair(server),
            Mend::Neighbor => self.move_neighbor(),
            Mend::Backup => self.back_up(),
            Mend::Discard { server } => self.discard_if_diverged(server),
            Mend::Away { server, long } if self.is_faulty => self.away(server, long),
            Mend::Wipe(wipe) if self.is_faulty => self.lose_disk(&wipe),
            Mend::CopyLog { server } => self.copy_log(server),
            Mend::Unblock { .. } | Mend::OpenPort { .. } | Mend::Kill { .. } | Mend::Away { .. } | Mend::Wipe(_) => {}
            Mend::FastDisk { server } => self.servers[server].disk_slowness = 1,
            Mend::EmptyDisk { server } if self.is_faulty => self.servers[server].device.set_capacity(None),
            Mend::EmptyDisk { .. } => {}
        }
    }

    /// Cuts a machine's power for at least `long` microseconds, even if faults are healed meanwhile.
    pub fn away(&mut self, server: usize, long: u64) {
        let own = &mut self.servers[server];
        own.back_at = own.back_at.max(self.now + long);
        self.crash(server, Crash::PowerCut);
    }

    /// Takes a server's log or its whole disk, as far as property S2 promises that no write is lost.
    fn lose_disk(&mut self, wipe: &Wipe) {
        let majority = self.plan.participants / 2 + 1;
        let others = || (0..self.plan.participants).filter(|other| *other != wipe.server);
        // A corrupted file may be set aside at the next start.
        let with_victim = |is_bad: fn(&Server) -> bool| {
            1 + others().filter(|other| self.servers[*other].rot.is_rotten() || is_bad(&self.servers[*other])).count()
        };
        let are_most = with_victim(|server| server.trust != Trust::Complete) >= majority;
        // A server that has installed its first snapshot only in memory is empty again after a crash.
        let is_empty = |server: &Server| server.trust <= Trust::Empty && server.current_epoch == Epoch(0);
        let may_be_empty = with_victim(is_empty) < majority;
        // Only its current epoch shows a server without a log that it once had data.
        let has_epoch = self.servers[wipe.server].current_epoch > Epoch(0);
        if are_most && !others().any(|other| self.keeps_everything(other)) || !may_be_empty && !has_epoch {
            return;
        }
        self.away(wipe.absent, wipe.absent_for);
        self.away(wipe.server, WIPED_FOR);
        let keeps_snapshots = match wipe.loss {
            Loss::Disk => false,
            Loss::EndOfLog => self.restore_log(wipe.server),
            Loss::Log => self.remove_log(wipe.server),
        };
        if !keeps_snapshots && may_be_empty {
            self.wipe(wipe.server);
        }
        self.stats.most_wiped += u64::from(are_most && (keeps_snapshots || may_be_empty));
    }

    /// Whether a server has every record that may be committed, and the epoch in which that happened.
    fn keeps_everything(&self, server: usize) -> bool {
        let (own, disk_states) = (&self.servers[server], &self.ledger.disk_states);
        let acknowledged = disk_states.iter().flat_map(DiskState::last_acknowledged);
        let mut records = acknowledged.chain(self.ledger.entries.last().map(|entry| &entry.logged));
        self.has_history(server)
            && self.servers.iter().all(|other| other.current_epoch <= own.current_epoch)
            && records.all(|record| disk_states[server].holds(record))
    }

    /// Makes a backup of a server's log.
    fn copy_log(&mut self, server: usize) {
        let (disk_state, own) = (&self.ledger.disk_states[server], &mut self.servers[server]);
        let is_settled = disk_state.truncating.is_none() && disk_state.installing.is_none();
        if own.is_serving() && is_settled && !own.rot.is_rotten() {
            let mut files = own.device.files();
            files.retain(|name, _| !is_beside_snapshots(name));
            own.log_copy = Some((disk_state.last(), files));
        }
    }

    /// Replaces the log of a stopped server with its backup, if the backup is older than the newest snapshot. The
    /// server then starts from that snapshot. It may lack writes that it has acknowledged.
    fn restore_log(&mut self, server: usize) -> bool {
        let own = &mut self.servers[server];
        let Some((last, files)) = own.log_copy.take() else { return false };
        let zxid = newest_snapshot(&own.device);
        if zxid <= last || own.rot.is_rotten() {
            return false;
        }
        self.replace_log(server, files);
        self.trace(|| format!("the log of server {server} ends with {last}, before its snapshot of {zxid}"));
        true
    }

    /// Removes the log of a stopped server, and returns whether it did. The log stays if a file is corrupted, or if the
    /// server was about to truncate or replace the log.
    fn remove_log(&mut self, server: usize) -> bool {
        let disk_state = &self.ledger.disk_states[server];
        let is_corrupted = self.servers[server].rot.is_rotten() || self.needs_repair(server);
        if disk_state.truncating.is_some() || disk_state.installing.is_some() || is_corrupted {
            return false;
        }
        self.replace_log(server, BTreeMap::new());
        self.trace(|| format!("the log of server {server} is lost"));
        true
    }

    /// Replaces a server's log with `files`. The log in `files` ends before the zxid of the server's newest snapshot.
    fn replace_log(&mut self, server: usize, mut files: BTreeMap<String, Vec<u8>>) {
        let own = &mut self.servers[server];
        self.ledger.disk_states[server].fall_back(newest_snapshot(&own.device));
        files.extend(own.device.files().into_iter().filter(|(name, _)| is_beside_snapshots(name)));
        own.device = SimDisk::with_files(files);
        own.markers.has_lost_log = true;
        own.trust = if own.current_epoch > Epoch(0) { Trust::Recovering } else { Trust::Empty };
        self.stats.restored += 1;
    }

    /// Whether a server has a history that lets it vote, now or after its next start.
    pub fn has_history(&self, server: usize) -> bool {
        let own = &self.servers[server];
        // A server with a corrupted file does not count: its next start may set all its data aside.
        let disk_state = &self.ledger.disk_states[server];
        // While a server replaces an empty log with a snapshot, it has no log file. A crash then looks like a lost log.
        let may_lack_log = disk_state.durable == Zxid::ZERO && disk_state.installing.is_some();
        own.has_served && own.trust == Trust::Complete && !own.rot.is_rotten() && !may_lack_log
    }

    /// Replaces a server's disk with an empty one.
    pub fn wipe(&mut self, server: usize) {
        self.trace(|| format!("server {server} is wiped"));
        let own = &mut self.servers[server];
        own.trust = Trust::Empty;
        own.current_epoch = Epoch(0);
        own.accepted_epoch = Epoch(0);
        own.log_copy = None;
        own.markers = Markers::default();
        (own.device, own.rot) = (SimDisk::new(self.random.next_u64()), Rot::default());
        self.ledger.disk_states[server].lose();
        self.stats.wiped += 1;
    }

    /// Whether all servers use the same configuration, and no other is proposed.
    pub fn is_agreed(&self) -> bool {
        let has_records = |server| {
            let (committed, next) = self.files(server);
            committed.version != 0 && committed.version == self.ledger.configuration().version && next.is_none()
        };
        !self.plan.reconfigures || (0..self.servers.len()).all(has_records)
    }

    /// Stops injecting faults and heals the servers in `servers`. All other servers stay down.
    pub fn heal(&mut self, servers: &[usize]) {
        self.is_faulty = false;
        self.network.blocked.clear();
        self.network.closed_ports.clear();
        for server in 0..self.servers.len() {
            let is_healed = servers.contains(&server);
            let own = &mut self.servers[server];
            own.crash_after = None;
            own.is_kept_down = !is_healed;
            (own.disk_slowness, own.disk_hangs_until) = (1, 0);
            own.device.set_capacity(None);
            own.left_by_neighbor = [u64::MAX; 2];
            own.device.fail_write(u64::MAX / 2);
            own.device.fail_sync(u64::MAX / 2);
            self.pause_until(server, self.now);
            if is_healed {
                self.start_later(server);
            } else {
                self.crash(server, Crash::PowerCut);
            }
        }
    }

    /// Gives a server a fault that lasts until the next call to `heal`. It can still reach `peer`.
    pub fn hinder(&mut self, server: usize, handicap: Handicap, peer: usize) {
        self.trace(|| format!("server {server} keeps a fault: {handicap:?}"));
        self.servers[server].was_crowded |= handicap == Handicap::FullDisk;
        let device = &self.servers[server].device;
        match handicap {
            Handicap::FullDisk => device.set_capacity(Some(device.used())),
            Handicap::ClosedPort => _ = self.network.closed_ports.insert(server),
            Handicap::OnePeer => {
                for other in (0..self.servers.len()).filter(|other| *other != peer) {
                    self.network.blocked.extend([(server, other), (other, server)]);
                }
            }
        }
    }
}
