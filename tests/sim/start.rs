//! A server's start. The simulator gathers the facts and performs the steps, as `src/runtime/datadir` does, and
//! `startup::plan` decides. There is no folder of Apache's and no unfinished command here.

use zoo_core::ids::Zxid;
use zoo_core::pipeline;
use zoo_core::quorum::Configurations;
use zoo_core::replica::{Replica, Setup};
use zoo_core::storage::StorageError;
use zoo_core::storage::disk::{Birth, Disk};
use zoo_core::storage::engine::LogCore;
use zoo_core::storage::log::{LogIndex, Marker};
use zoo_core::storage::recovery::Recovered;
use zoo_core::storage::sim_disk::SimDisk;
use zoo_core::storage::startup::{self, Apache, HAS_LOG, Policy, Refusal, Role, Standing, Step, Survey, Witness};
use zoo_core::storage::{is_beside_snapshots, salvage};
use zoo_core::wire::trust::Trust;

use crate::apache::RECORD_LEN_MAX;
use crate::ensemble;
use crate::ledger::Logged;
use crate::network::server_id;
use crate::plan::Sabotage;
use crate::random::Random;
use crate::world::World;

/// The files beside a server's data. They are lost and copied with `dataDir`.
#[derive(Clone, Copy, Default)]
pub struct Markers {
    pub has_log: bool,
    witness: Option<Witness>,
    /// Whether the operator has created `initialize` for the next start.
    pub has_initialize: bool,
    /// No file, but what the operator knows: the log was lost or replaced, and the server has not started since.
    pub has_lost_log: bool,
}

impl Markers {
    pub fn note_running(&mut self, Witness(marker): Witness) {
        self.note_stopped(Witness(Marker { birth: Birth { inode: 1, time: 1 }, ..marker }));
    }

    pub const fn forget_witness(&mut self) {
        self.witness = None;
    }

    pub fn note_stopped(&mut self, witness: Witness) {
        self.witness = self.has_log.then_some(witness);
    }
}

impl World {
    pub fn recover(&mut self, server: usize, disk: &mut SimDisk) -> Result<(LogCore, Replica), Refusal> {
        let (mut recovered, standing) = self.follow_plan(server, disk)?;
        self.note_recovery(server);
        let (base, records) = self.records_of(server, disk, &mut recovered).map_err(Refusal::Unreadable)?;
        let log_id = self.random.next_u64();
        // `open` syncs the recovered records. Until it succeeds, they do not count as durable (seed 316441).
        let core = LogCore::open(disk, self.storage_options(), &recovered.log, log_id).map_err(Refusal::Unreadable)?;
        let verdict = self.ledger.recovered(server, base, records);
        self.check(verdict);
        self.misremember(&mut recovered);
        let own = &mut self.servers[server];
        own.markers.note_running(core.witness());
        own.markers.has_lost_log = false;
        // Session ids begin at the start time, so no two starts may have the same one (A5).
        while !own.start_times.insert(own.clock.now(self.now).wall.0) {
            own.clock.wall_shift_ms += 1;
        }
        let now = own.clock.now(self.now);
        if self.plan.is_ensemble() {
            own.current_epoch = recovered.epochs.current;
            own.accepted_epoch = recovered.epochs.accepted;
        }
        let is_trusted = self.sabotages(Sabotage::TrustedDamage) && recovered.epochs.has_damaged_files();
        let standing = if is_trusted { Standing::Vouched } else { standing };
        Ok((core, self.setup(server, log_id).start(recovered, standing, now)))
    }

    /// The operator deals with a start that has failed, and tries again.
    pub fn refused_to_start(&mut self, server: usize, refusal: &Refusal) {
        self.trace(|| format!("server {server} does not start: {refusal}"));
        let is_explained = match refusal {
            Refusal::Unreadable(StorageError::Disk(_)) => true,
            Refusal::LogLost | Refusal::Loss(_) if self.servers[server].markers.has_lost_log => {
                self.servers[server].markers.has_initialize = true;
                true
            }
            _ => self.replace_damaged_files(server),
        };
        if !is_explained {
            self.check(Err(format!("server {server} does not start: {refusal}")));
        }
        self.start_later(server);
    }

    fn follow_plan(&mut self, server: usize, disk: &mut SimDisk) -> Result<(Recovered, Standing), Refusal> {
        let members = self.plan.is_ensemble().then(|| self.files(server).0);
        let role = members.as_ref().map_or(Role::Standalone, |members| Role::of(server_id(server), members));
        let policy = Policy { role, members: members.as_deref(), may_start_empty: true, has_archive: false };
        let mut survey = self.survey(server, disk).map_err(Refusal::Unreadable)?;
        let options = self.recovery_options();
        let mut data = None;
        loop {
            for step in startup::plan(&survey, &policy)? {
                let performed = match step {
                    Step::NoteLostLog => salvage::note_lost_log(disk),
                    Step::Load(standing) => {
                        survey.load(disk, standing, &options, &mut |_| {}).map(|found| data = found)
                    }
                    Step::NoteLoss(loss) => {
                        salvage::note_loss(disk, data.as_mut().expect("the data is loaded"), loss.bound())
                    }
                    // The operator is quicker, and brings sound copies of the epochs.
                    Step::OutwaitPromises => return Err(survey.defect().expect("the epochs are damaged")),
                    Step::SetDamageAside => {
                        self.set_damage_aside(server, disk, survey.defect().expect("the files are damaged"))?;
                        Ok(())
                    }
                    Step::Serve(standing) => return Ok((data.expect("the data is loaded"), standing)),
                    _ => panic!("no fact here leads to {step:?}"),
                };
                performed.map_err(Refusal::Unreadable)?;
            }
        }
    }

    fn survey(&mut self, server: usize, disk: &mut SimDisk) -> Result<Survey, StorageError> {
        let names = disk.list()?.into_iter().map(|file| file.name);
        let (mut snapshot_files, log_files): (Vec<_>, Vec<_>) = names.partition(|name| is_beside_snapshots(name));
        let epochs = salvage::saved_epochs(disk).ok().flatten();
        let active = self.files(server).0;
        let own = &mut self.servers[server];
        snapshot_files.extend(own.markers.has_log.then(|| HAS_LOG.to_owned()));
        // The operator accepts that an edit can lose writes, but vouches only for data that has lost none.
        let accepts_edit = !own.rot.is_rotten()
            && !own.markers.has_lost_log
            && self.ledger.is_edited()
            && epochs
                .as_ref()
                .is_some_and(|it| it.trust == Trust::Complete && it.voters.replaced_by(&active).is_some());
        let has_initialize = std::mem::take(&mut own.markers.has_initialize) || accepts_edit;
        let witness = own.markers.witness;
        Ok(Survey {
            snapshot_files,
            log_files,
            has_initialize,
            epochs,
            witness,
            apache: Apache::Settled,
            ..Survey::default()
        })
    }

    /// The records that the log has, and the zxid before them.
    fn records_of(
        &self,
        server: usize,
        disk: &mut SimDisk,
        recovered: &mut Recovered,
    ) -> Result<(Zxid, Vec<Logged>), StorageError> {
        let index = LogIndex::read(disk)?;
        let mut base = index.reaches_back_to().or(recovered.snapshot).unwrap_or(Zxid::ZERO);
        if let Some(snapshot) = recovered.snapshot.filter(|_| self.servers[server].rot.is_rotten()) {
            // The log before the snapshot may be damaged.
            base = snapshot;
            recovered.history.retain(|(zxid, _)| *zxid > base);
        }
        let mut records = Vec::new();
        let mut replay = index.replay(base)?;
        while let Some(sub_batch) = replay.next_piece(disk)? {
            records.extend(sub_batch.records().map(|record| Logged::new(record.zxid, record.payload)));
        }
        // The log continues after the snapshot, and its old records are discarded.
        let is_behind = recovered.log.repairs.behind_snapshot.is_some();
        Ok(if is_behind { (recovered.tree.view().zxid(), Vec::new()) } else { (base, records) })
    }

    fn setup(&mut self, server: usize, log_id: u64) -> Setup {
        let tick = self.plan.tick_ms as i32;
        let pipeline = pipeline::Options {
            // A double (a second handle of a client's session) may request a shorter timeout than a normal client does.
            session_timeout_min_ms: if self.plan.doubles > 0 { 1 } else { 2 * tick },
            session_timeout_max_ms: 20 * tick,
            txn_bytes_max: RECORD_LEN_MAX - 4096,
            epoch_txns_max: self.plan.epoch_txns_max,
            close_step_ephemerals: self.plan.close_step_ephemerals,
            reconfig_enabled: true,
            auth: pipeline::auth::Options { skip_acl: self.plan.reconfigures, ..Default::default() },
            ..pipeline::Options::default()
        };
        let ensemble = self.plan.is_ensemble().then(|| {
            let (committed, proposed) = self.files(server);
            let mut ensemble = ensemble::options(&self.plan, server);
            ensemble.configurations = Configurations::new(committed, proposed);
            ensemble
        });
        let seed = self.random.next_u64();
        Setup {
            options: self.replica_options(seed),
            pipeline,
            server_id: server_id(if ensemble.is_some() { server } else { 0 }),
            ensemble,
            tick_ms: self.plan.tick_ms,
            session_key: self
                .uses_session_keys(server)
                .then(|| (u128::from(log_id) * 0x1_0000_0001_0001).to_be_bytes()),
        }
    }

    /// Whether the process that is about to start derives session passwords from keys. In some runs, about half of the
    /// processes use no keys. This simulates servers that are switched to Apache ZooKeeper and back.
    fn uses_session_keys(&self, server: usize) -> bool {
        let seed = self.plan.seed ^ 0x5e55;
        let is_mixed = Random::new(seed).one_in(4);
        let process = u64::from(self.servers[server].life) << 8 | server as u64;
        let is_apache = is_mixed && Random::new(seed ^ (process << 16)).one_in(2);
        !is_apache
    }
}
