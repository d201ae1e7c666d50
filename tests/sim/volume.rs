//! In half of the runs, each server has a volume of a few snapshots, so its own files fill it gradually. Some of these
//! runs have a second volume for the snapshots, a limit that the file system does not show, an archive that is away, or
//! a neighbor that takes and frees space.
//!
//! When the faults end, the volumes get the smallest size of "Sizing". The usual checks then show that no write is lost,
//! and that every member serves and accepts writes again. A volume of that size must never fill by itself.
//! [`World::must_serve_while_full`] checks reads and sessions.

use zoo_core::storage::disk::BLOCK_LEN;
use zoo_core::storage::sim_disk::{Shown, Volumes};

use crate::client::{Order, Values};
use crate::random::Random;
use crate::run::{PROGRESS_WITHIN, PROGRESS_WRITES_FULL, must_progress};
use crate::server::Server;
use crate::world::{Due, LATENESS_MAX, Mend, World};

/// The smallest volume of "Sizing" has this many snapshots, and as many shortest segments.
const DOCUMENTED: u64 = 8;

/// What the volume of the snapshots has besides, for the epochs and for whole blocks.
const SMALL_FILES: u64 = 8 * BLOCK_LEN as u64;

/// More sessions than the reserve of a simulated log has blocks.
const READERS: usize = 40;

/// The volumes of a run.
#[derive(Clone, Copy, Debug)]
pub struct VolumePlan {
    /// While there are faults, a volume has room for this many snapshots, besides the segments.
    pub snapshots: u64,
    /// Whether half of the snapshots' space is a volume for `dataDir` alone.
    pub is_apart: bool,
    pub shown: Shown,
    pub has_neighbor: bool,
    /// Whether the archive, if the run has one, is away as long as there are faults.
    pub lacks_store: bool,
    pub values: Values,
    /// Whether the run ends with [`World::must_serve_while_full`].
    pub ends_full: bool,
}

impl VolumePlan {
    pub const PLAIN: Self = Self {
        snapshots: DOCUMENTED,
        is_apart: false,
        shown: Shown::Truth,
        has_neighbor: false,
        lacks_store: false,
        values: Values::Short,
        ends_full: false,
    };

    pub fn choose(random: &mut Random) -> Self {
        let plan = Self {
            snapshots: random.between(3, 12),
            is_apart: random.one_in(4),
            shown: [Shown::Truth, Shown::Truth, Shown::Truth, Shown::Plenty, Shown::Nothing][random.index(5)],
            has_neighbor: random.one_in(3),
            lacks_store: random.one_in(2),
            values: [Values::Short, Values::LongSets, Values::Long][random.index(3)],
            ends_full: random.one_in(3),
        };
        if plan.values == Values::LongSets && plan.snapshots.is_multiple_of(2) {
            return Self { values: Values::LongAcls, ..plan };
        }
        plan
    }
}

impl World {
    /// The size of the log's volume, and of that for snapshots. They grow with the largest tree of the run.
    fn volume_sizes(&self, plan: VolumePlan) -> [u64; 2] {
        let count = if self.is_faulty { plan.snapshots } else { DOCUMENTED };
        let (snapshots, segments) = (count * self.snapshot_len, DOCUMENTED * self.storage_options().segment_len_min());
        if plan.is_apart { [snapshots / 2 + segments, snapshots / 2 + SMALL_FILES] } else { [snapshots + segments, 0] }
    }

    /// Gives a server's disk the present size of its volumes.
    pub fn fit_volume(&mut self, server: usize) {
        let Some(plan) = self.plan.volume else { return };
        if let Some(process) = &self.servers[server].process {
            let tree = process.replica.published_version();
            let len = 4 * BLOCK_LEN as u64 + tree.approximate_data_size() + 80 * tree.node_count() as u64;
            self.snapshot_len = self.snapshot_len.max(len + tree.approximate_acl_size());
        }
        let (sizes, own) = (self.volume_sizes(plan), &self.servers[server]);
        let [log, snapshots] = [0, 1].map(|volume| sizes[volume].min(own.left_by_neighbor[volume]));
        own.device.set_volumes(Volumes { log, snapshots: plan.is_apart.then_some(snapshots), shown: plan.shown });
    }

    /// A neighbor takes all free space of a server's volume, except for `left` bytes.
    pub fn crowd(&mut self, server: usize, volume: usize, left: u64) {
        self.trace(|| format!("a neighbor leaves server {server} only {left} bytes on volume {volume}"));
        let own = &mut self.servers[server];
        own.was_crowded = true;
        own.left_by_neighbor[volume] = own.device.used_by_volume()[volume] + left;
        self.fit_volume(server);
    }

    /// A neighbor takes or frees some space.
    pub fn move_neighbor(&mut self) {
        if !self.is_faulty {
            return;
        }
        let (server, volume) = (self.random.index(self.servers.len()), usize::from(self.random.one_in(4)));
        let most = self.snapshot_len + self.storage_options().segment_len_min();
        let (bytes, delay) = (self.random.below(most), self.random.below(600_000));
        let left = &mut self.servers[server].left_by_neighbor[volume];
        match self.random.below(8) {
            0 | 1 => self.crowd(server, volume, bytes),
            2 | 3 => *left = u64::MAX,
            _ => *left = left.saturating_add(bytes),
        }
        self.at(delay, Due::Mend(Mend::Neighbor));
    }

    /// Neighbors fill the volumes of `full` while the clients write. New clients must then get a session and an answer,
    /// also after the reserve of the logs is used up.
    /// All servers must serve when this begins.
    pub fn must_serve_while_full(&mut self, full: &[usize]) {
        // Late packets would let sessions expire, and the small reserve of a simulated log takes only a few.
        let usual = (self.plan.think, self.plan.slow_per_mille);
        self.plan.slow_per_mille = 0;
        self.run_until(LATENESS_MAX, |_| false);
        self.plan.think = 5_000;
        self.clients.iter_mut().for_each(|client| client.is_retired = false);
        for &server in full {
            let left = self.random.below(self.snapshot_len);
            (0..2).for_each(|volume| self.crowd(server, volume, left));
        }
        let refuses = |server: &Server| {
            let condition = server.process.as_ref().map(|process| process.replica.condition());
            server.is_serving() && condition.is_some_and(|it| it.is_quorum_full || it.is_log_exhausted)
        };
        // The neighbors also take what the servers give up.
        for _ in 0..20 {
            if self.run_until(100_000, |world| world.servers.iter().any(refuses)) {
                self.stats.refusing += 1;
                break;
            }
            full.iter().for_each(|&server| self.crowd(server, 0, 0));
        }
        self.run_until(200_000, |_| false);
        self.plan.think = usual.0;
        for reader in 0..READERS {
            self.client_hangs_up(0);
            self.clients[0] = self.clients[0].successor(&mut self.random);
            let (before, client) = (self.clients[0].requests_done, &mut self.clients[0]);
            (client.is_retired, client.order) = (true, Some(Order::List));
            if !self.run_until(PROGRESS_WITHIN, |world| world.clients[0].requests_done > before) {
                let states: Vec<_> = self.servers.iter().map(Server::serving_state).collect();
                self.check(Err(format!(
                    "reader {reader} is not served while the disks of {full:?} are full: {states:?}"
                )));
            }
        }
        self.clients[0].is_retired = false;
        self.plan.slow_per_mille = usual.1;
        self.heal(&(0..self.servers.len()).collect::<Vec<_>>());
        must_progress(self, "after the neighbors have left", PROGRESS_WRITES_FULL / 4, |_| true);
    }

    /// Call this when a server refuses writes for lack of space. Its own files must not cause that.
    pub fn judge_refusal(&mut self, server: usize) {
        if self.plan.volume.is_some_and(|it| it.snapshots >= DOCUMENTED) && !self.servers[server].was_crowded {
            self.check(Err(format!("server {server} has filled a volume of the documented size")));
        }
    }

    /// Checks that no disk stays full. The servers must agree and be quiet.
    pub fn must_have_room(&mut self) {
        let is_full = |server: &Server| server.process.as_ref().is_some_and(|process| process.is_full);
        if !self.run_until(PROGRESS_WITHIN, |world| !world.servers.iter().any(is_full)) {
            let full = self.servers.iter().position(is_full);
            self.check(Err(format!("the volume of server {full:?} has the documented size, and stays full")));
        }
    }
}
