//! Disks that flip bits, at any time and on any number of servers, and what members and the operator do about that.
//!
//! A member sets its damaged files aside, as the real server does. If it has not caught up after a while, the operator
//! repairs it. The operator always has what that takes, because the simulator remembers each flip.

use zoo_core::ids::{Epoch, Zxid};
use zoo_core::storage::damaged::{SUFFIX, is_damaged};
use zoo_core::storage::log::format::SECTOR_LEN;
use zoo_core::storage::log::segment_sequence;
use zoo_core::storage::salvage::{self, RepairOptions, Source};
use zoo_core::storage::sim_disk::SimDisk;
use zoo_core::storage::snapshot::snapshot_zxid;
use zoo_core::storage::startup::Refusal;
use zoo_core::wire::trust::Trust;

use crate::ledger::DiskState;
use crate::server::Crash;
use crate::world::{Due, Mend, World};

/// The time after which the operator looks at a damaged member is at least this long.
const REPAIR_AFTER: u64 = 6_000_000;

/// What has happened to a server's disk.
#[derive(Default)]
pub struct Rot {
    /// The flips in the files that the server uses. The server may have removed or overwritten some since.
    flips: Vec<Flip>,
    /// The files that it has last set aside: what they held, and their flips.
    aside: Option<(DiskState, Vec<Flip>)>,
    /// Whether a failure of the disk has interrupted the setting aside.
    is_interrupted: bool,
    /// How many files were aside when it last started after that.
    files_aside: usize,
}

struct Flip {
    name: String,
    offset: usize,
    mask: u8,
    /// The sector after the flip, to recognize it.
    sector: Vec<u8>,
}

impl Rot {
    /// Whether a file may be damaged.
    pub const fn is_rotten(&self) -> bool {
        !self.flips.is_empty() || self.is_interrupted
    }
}

fn sector_at(bytes: &[u8], offset: usize) -> Option<&[u8]> {
    bytes.chunks(SECTOR_LEN).nth(offset / SECTOR_LEN)
}

fn count_damaged(device: &SimDisk) -> usize {
    device.files().keys().filter(|name| is_damaged(name)).count()
}

/// Undoes the flips that still exist, in the files whose names have got this suffix.
fn undo(device: &SimDisk, flips: &[Flip], suffix: &str) {
    for Flip { name, offset, mask, sector } in flips.iter().rev() {
        // A snapshot may have been installed since.
        for name in [name.as_str(), name.trim_end_matches(".install")].map(|name| format!("{name}{suffix}")) {
            if device.files().get(&name).and_then(|bytes| sector_at(bytes, *offset)) == Some(sector) {
                device.rot(&name, *offset, *mask);
            }
        }
    }
}

impl Source for DiskState {
    fn name(&self) -> &str {
        "the ledger"
    }

    fn read(&mut self, after: Zxid, take: &mut dyn FnMut(Zxid, &[u8]) -> bool) -> Result<(), String> {
        self.records.iter().filter(|record| record.zxid > after).all(|record| take(record.zxid, &record.bytes));
        Ok(())
    }
}

impl World {
    /// Flips a random bit in a file of a server, which may be running.
    pub fn rot(&mut self, server: usize) {
        let mut files = self.servers[server].device.files();
        files.retain(|name, bytes| !is_damaged(name) && !name.ends_with(".tmp") && bytes.iter().any(|byte| *byte != 0));
        if files.is_empty() {
            return;
        }
        let (name, bytes) = files.iter().nth(self.random.index(files.len())).expect("the index is in range");
        // Corrupt the data rather than the trailing zeros.
        let used = bytes.iter().rposition(|byte| *byte != 0).expect("the file has data") + 1;
        let (offset, mask) = (self.random.index(used), 1 << self.random.below(8));
        self.flip(server, name, offset, mask);
    }

    /// Damages the first record of a server's last segment.
    pub fn rot_log(&mut self, server: usize) {
        let files = self.servers[server].device.files();
        let last = files.iter().rfind(|(name, bytes)| segment_sequence(name).is_some() && bytes[0] != 0);
        self.flip(server, last.expect("the server has a log").0, 4096 + SECTOR_LEN + 20, 1);
    }

    /// Damages the first records of a server's newest snapshot.
    pub fn rot_snapshot(&mut self, server: usize) {
        let files = self.servers[server].device.files();
        let newest = files.keys().rfind(|name| snapshot_zxid(name).is_some());
        self.flip(server, newest.expect("the server has a snapshot"), 4096 + 100, 1);
    }

    fn flip(&mut self, server: usize, name: &str, offset: usize, mask: u8) {
        let own = &mut self.servers[server];
        let mut sector = sector_at(&own.device.files()[name], offset).expect("the offset is in the file").to_vec();
        sector[offset % SECTOR_LEN] ^= mask;
        // A sector of zeros in the last frame is the one damage that looks like a torn write.
        if own.rot.is_interrupted || sector.iter().all(|byte| *byte == 0) {
            return;
        }
        own.device.rot(name, offset, mask);
        own.rot.flips.push(Flip { name: name.to_owned(), offset, mask, sector });
        self.trace(|| format!("{name} of server {server} rots at {offset}"));
    }

    /// Performs the step that sets the files aside because of this `defect`.
    pub fn set_damage_aside(&mut self, server: usize, disk: &mut SimDisk, defect: Refusal) -> Result<(), Refusal> {
        let own = &mut self.servers[server];
        if !own.rot.is_rotten() {
            return Err(defect);
        }
        if !own.rot.is_interrupted {
            let damaged = (self.ledger.disk_states[server].clone(), std::mem::take(&mut own.rot.flips));
            // A member that waits only because it has lost its log has set nothing aside yet.
            let is_first = count_damaged(disk) == 0;
            let saved = salvage::saved_epochs(disk).map_err(Refusal::Unreadable)?;
            if saved.is_some_and(|saved| is_first || !saved.has_damaged_files()) {
                own.rot.aside = Some(damaged);
            }
            own.trust = Trust::Recovering;
            own.current_epoch = Epoch(0);
            own.log_copy = None;
            own.rot.is_interrupted = true;
            self.ledger.disk_states[server].lose();
            self.stats.damaged += 1;
            self.trace(|| format!("server {server} sets its files aside: {defect}"));
            self.repair_later(server);
        }
        salvage::set_aside(disk, true).map_err(Refusal::Unreadable)
    }

    /// Call this when recovery has succeeded.
    pub fn note_recovery(&mut self, server: usize) {
        let own = &mut self.servers[server];
        if std::mem::take(&mut own.rot.is_interrupted) {
            own.rot.files_aside = count_damaged(&own.device);
        }
    }

    /// The operator gives a server that does not start sound copies of its files. Returns whether any was damaged.
    pub fn replace_damaged_files(&mut self, server: usize) -> bool {
        let own = &mut self.servers[server];
        let flips = std::mem::take(&mut own.rot.flips);
        undo(&own.device, &flips, "");
        !flips.is_empty()
    }

    fn repair_later(&mut self, server: usize) {
        let delay = self.random.between(REPAIR_AFTER, 3 * REPAIR_AFTER);
        self.at(delay, Due::Mend(Mend::Repair { server }));
    }

    /// Whether a server has set files aside, and has not joined a leader since.
    pub fn needs_repair(&self, server: usize) -> bool {
        let saved = salvage::saved_epochs(&mut self.servers[server].device.clone());
        saved.ok().flatten().is_some_and(|saved| saved.has_damaged_files() && saved.current == Epoch(0))
    }

    /// A member that has lost its log, and knows of records that no running voter has. It counts for no candidate.
    pub fn awaiting_lost_log(&self) -> Option<usize> {
        let running = || (0..self.servers.len()).filter(|server| self.servers[*server].process.is_some());
        let end = |server: usize| {
            Zxid::new(self.servers[server].current_epoch, 0).max(self.ledger.disk_states[server].last())
        };
        let reached = running().filter(|server| self.is_voter(*server)).map(end).max()?;
        running().find(|server| {
            let device = &self.servers[*server].device;
            let saved = salvage::saved_epochs(&mut device.clone()).ok().flatten();
            count_damaged(device) == 0 && saved.is_some_and(|saved| saved.damaged_through > reached)
        })
    }

    /// The operator stops a member that still waits, and runs `zoo-server repair`.
    pub fn repair(&mut self, server: usize) {
        // Damaged epochs hide whether the member waits. The operator replaces them when it does not start.
        let has_damaged_epochs = matches!(salvage::saved_epochs(&mut self.servers[server].device.clone()), Ok(None));
        if self.servers[server].rot.is_interrupted || has_damaged_epochs {
            return self.repair_later(server);
        }
        // It has given them up, because a leader's data did not fit beside them.
        if count_damaged(&self.servers[server].device) < self.servers[server].rot.files_aside {
            return;
        }
        if self.needs_repair(server) {
            self.crash(server, Crash::Kill);
        }
        // The kill may have let a save of the epochs through.
        if !self.needs_repair(server) {
            return;
        }
        let (recovery, log) = (self.recovery_options(), self.storage_options());
        let log_ids = [self.random.next_u64(), self.random.next_u64()];
        let options = RepairOptions { recovery, log, accepts_loss: false, log_ids };
        self.replace_damaged_files(server);
        let own = &mut self.servers[server];
        let (content, flips) = own.rot.aside.take().expect("the simulator has seen the damage");
        // The disk is neither full nor failing while the operator works on it.
        own.device = own.device.restart();
        let mut sources: [Box<dyn Source>; 1] = [Box::new(content.clone())];
        let mut repair = |options| salvage::repair(&mut own.device.clone(), &mut sources, options, &mut |_| {});
        // The ledger checks at the next start that nothing durable is lost, whatever the operator has accepted.
        let last_resort = RepairOptions { accepts_loss: true, ..options.clone() };
        let repaired = repair(&options).or_else(|_| {
            undo(&own.device, &flips, SUFFIX);
            repair(&last_resort)
        });
        self.trace(|| format!("the operator repairs server {server}: {repaired:?}"));
        self.check(repaired.map(drop).map_err(|error| format!("server {server} cannot be repaired: {error}")));
        self.ledger.disk_states[server] = content;
        self.servers[server].markers.forget_witness();
        self.stats.repaired += 1;
    }
}
