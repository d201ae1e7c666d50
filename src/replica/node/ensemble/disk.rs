//! A member's storage operations other than appends: saving epochs, truncating the log and installing snapshots. They
//! complete in request order, and the member relies on one only after it completes.

use std::hash::BuildHasher;

use super::{Ensemble, Role, StorageWork};
use crate::ids::Zxid;
use crate::pipeline::CONFIG_PATH;
use crate::replica::event::{Action, Now, Reloaded};
use crate::replica::node::Replica;
use crate::storage::core::Command;
use crate::storage::epochs::{EpochChange, Epochs};
use crate::storage::image::ImageSource;
use crate::tree::Version;

impl Ensemble {
    /// The epochs after all pending saves complete.
    pub(super) fn epochs_to_be(&self) -> Epochs {
        let asked = self.storage.iter().rev().find_map(|work| match work {
            StorageWork::Save { epochs, .. } => Some(*epochs),
            _ => None,
        });
        asked.unwrap_or(self.epochs)
    }
}

impl Replica {
    pub(super) fn save_epochs(&mut self, change: EpochChange) {
        let ensemble = self.ensemble.as_deref_mut().expect("only members have epochs");
        let before = ensemble.epochs_to_be();
        let epochs = before.changed(change);
        assert!(
            epochs.accepted >= before.accepted && epochs.current >= before.current && epochs.accepted >= epochs.current,
            "epochs must not decrease, and currentEpoch must not exceed acceptedEpoch: {before:?}, then {epochs:?}"
        );
        ensemble.storage.push_back(StorageWork::Save { role: ensemble.role_number, epochs });
        self.actions.push_back(Action::Log(Command::SaveEpochs(change)));
    }

    pub(super) fn truncate(&mut self, to: Zxid) {
        let ensemble = self.ensemble.as_deref_mut().expect("only members truncate");
        if to < ensemble.log_end {
            tracing::warn!(
                target: "ensemble",
                from = %ensemble.log_end, %to, "truncating the log: the leader does not have its last records"
            );
        }
        ensemble.storage.push_back(StorageWork::Truncate { role: ensemble.role_number, to });
        self.actions.push_back(Action::Log(Command::Truncate { to }));
    }

    /// Installs the leader's snapshot: in memory at once, and on disk when [`Command::Install`] completes. A server that
    /// stops in between recovers its old state. `is_foreign` means that the snapshot contains none of the local data.
    pub(super) fn install(&mut self, now: Now, zxid: Zxid, state: Reloaded, is_foreign: bool) {
        let version = self.replace_state(now, zxid, state, true);
        self.pipeline.begin_fuzzy();
        self.publish_head();
        let ensemble = self.ensemble.as_deref_mut().expect("only members are sent a state");
        ensemble.history.reset(zxid);
        tracing::info!(target: "ensemble", %zxid, "installing snapshot from leader");
        ensemble.storage.push_back(StorageWork::Install { role: ensemble.role_number, zxid });
        let sessions = self.pipeline.sessions().iter().collect();
        let source = Box::new(ImageSource::new(version, sessions).over_another_history(is_foreign));
        // Each process has its own random seed, and no two of its installations begin at the same instant.
        let log_id = foldhash::quality::FixedState::with_seed(self.options.seed).hash_one((zxid.0, now.instant.0));
        self.actions.push_back(Action::Log(Command::Install { source, log_id }));
    }

    /// The storage silently cancels a running snapshot when it truncates or installs.
    fn forget_snapshot(&mut self) {
        self.snapshot_waiting = None;
        self.snapshot_running = false;
    }

    /// Writes the active configuration to `/zookeeper/config`, as Apache does (`initConfigInZKDatabase`). Leaves the
    /// znode unchanged if a transaction has already written the same text.
    pub(super) fn show_config(&mut self, now: Now) {
        let ensemble = self.ensemble.as_deref().expect("only members have a configuration to show");
        let (text, version) = (ensemble.options.membership.to_text(), ensemble.options.membership.version);
        let shown = self.pipeline.view().znode(CONFIG_PATH);
        if shown.and_then(|znode| znode.data()) != Some(text.as_bytes()) {
            self.pipeline.set_config(now.wall, &text, version, &mut Vec::new());
        }
    }

    /// Returns the version to save. It keeps the configuration written by the last reconfiguration, even if that is not
    /// active yet. If this server cannot save its configuration files, it finds the configuration there on restart.
    fn replace_state(&mut self, now: Now, zxid: Zxid, state: Reloaded, is_leaders: bool) -> Version {
        self.pipeline.install(state.tree, state.sessions, zxid, now.instant);
        let received = self.pipeline.cut();
        let recovered = self.recovered_configuration(is_leaders);
        self.show_config(now);
        if let Some(newer) = recovered {
            self.see(now, Some(newer));
        }
        self.trigger.reset();
        self.forget_snapshot();
        let ensemble = self.ensemble.as_deref_mut().expect("only members replace their state");
        ensemble.log_end = zxid;
        ensemble.log_durable = zxid;
        received
    }

    /// Removes the oldest pending storage operation.
    fn take_work(&mut self) -> StorageWork {
        let ensemble = self.ensemble.as_deref_mut().expect("only members ask the storage for more than appending");
        ensemble.storage.pop_front().expect("the storage answers what it was asked for")
    }

    /// Whether the server is still in the role that requested an operation.
    fn is_present(&self, role: u64) -> bool {
        self.ensemble.as_deref().is_some_and(|ensemble| ensemble.role_number == role && !ensemble.is_looking())
    }

    pub(in crate::replica) fn handle_epochs_saved(&mut self, now: Now) {
        let StorageWork::Save { role, epochs } = self.take_work() else {
            panic!("unexpected EpochsSaved from the storage")
        };
        let is_present = self.is_present(role);
        let ensemble = self.ensemble.as_deref_mut().expect("it was there just now");
        ensemble.epochs = epochs;
        match &mut ensemble.role {
            Role::Leading(leading) if is_present => {
                leading.zab.epochs_saved(now.instant, epochs.accepted, epochs.current);
            }
            Role::Following(following) if is_present => {
                if following.is_serving && !epochs.in_doubt {
                    following.zab.history_is_proven();
                }
                following.zab.epochs_saved(now.instant, epochs.accepted, epochs.current);
            }
            _ => {}
        }
    }

    pub(in crate::replica) fn handle_epochs_failed(&mut self, now: Now) {
        let StorageWork::Save { role, .. } = self.take_work() else {
            panic!("unexpected EpochsFailed from the storage")
        };
        if self.is_present(role) {
            self.abstain(now);
            self.stand_down(now, "no disk space to save the epoch");
        }
    }

    pub(in crate::replica) fn handle_truncated(&mut self, now: Now, state: Reloaded) {
        let StorageWork::Truncate { role, to } = self.take_work() else {
            panic!("unexpected Truncated from the storage")
        };
        let zxid = state.tree.view().zxid();
        assert!(zxid <= to, "the storage was told to truncate to {to} but ends at {zxid}");
        let is_present = self.is_present(role);
        self.replace_state(now, zxid, state, false);
        self.room_begins_anew();
        let ensemble = self.ensemble.as_deref_mut().expect("it was there just now");
        ensemble.history.truncate(zxid);
        if ensemble.history.last_record() != zxid {
            // After a failed snapshot installation, the history belongs to that snapshot and does not match the log.
            ensemble.history.reset(zxid);
        }
        if is_present && let Role::Following(following) = &mut ensemble.role {
            following.zab.truncated(now.instant, zxid);
        }
    }

    pub(in crate::replica) fn handle_truncate_impossible(&mut self, now: Now) {
        let StorageWork::Truncate { role, .. } = self.take_work() else {
            panic!("unexpected TruncateImpossible from the storage")
        };
        self.forget_snapshot();
        if self.is_present(role) {
            self.come_back_for_the_state(now, "the log does not reach back to the leader's truncation point");
        }
    }

    pub(in crate::replica) fn handle_installed(&mut self, now: Now, zxid: Zxid) {
        let StorageWork::Install { role, zxid: asked } = self.take_work() else {
            panic!("unexpected Installed from the storage")
        };
        assert_eq!(asked, zxid, "the storage installed the wrong snapshot");
        self.room_begins_anew();
        let is_present = self.is_present(role);
        let ensemble = self.ensemble.as_deref_mut().expect("it was there just now");
        if is_present && let Role::Following(following) = &mut ensemble.role {
            following.zab.snapshot_installed(now.instant, zxid);
        }
    }

    /// The leader's snapshot is in memory but could not be saved, so reload the state from disk.
    pub(in crate::replica) fn handle_install_failed(&mut self, now: Now, zxid: Zxid) {
        let StorageWork::Install { role, zxid: asked } = self.take_work() else {
            panic!("unexpected InstallFailed from the storage")
        };
        assert_eq!(asked, zxid, "the storage reported a failure for the wrong snapshot");
        if self.is_present(role) {
            // Otherwise one leader after another would win with this server's vote and time out waiting for it (seed
            // 757670 of the simulator).
            self.abstain(now);
            self.stand_down(now, "no disk space for the leader's snapshot");
        }
        self.truncate(Zxid::MAX);
    }

    /// Resets the space accounting, because the log restarts its counters.
    fn room_begins_anew(&mut self) {
        self.log_given = 0;
        self.log_admit_through = 0;
    }
}
