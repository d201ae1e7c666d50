//! A server's configuration files, written in the same order as in `src/tools/config/dynamic.rs`: write the proposed
//! configuration, write the committed one, remove the proposed one. A process can crash between any two steps, and a
//! folder can reject all writes for a while. Some runs also write the real files ([`crate::folder`]).

use std::sync::Arc;

use zoo_core::quorum::Membership;
use zoo_core::replica::event::Event;

use crate::ledger::Ledger;
use crate::network::server_id;
use crate::plan::Sabotage;
use crate::random::Random;
use crate::world::World;

/// Time is divided into periods of this many microseconds. In each period, a server's folder either rejects all writes
/// or accepts them.
const UNWRITABLE_PERIOD: u64 = 2_000_000;

/// The content of the files: the committed configuration, and a newer proposed one.
pub type Configurations = (Arc<Membership>, Option<Arc<Membership>>);

impl World {
    /// Whether a server's files are currently unwritable. This function uses its own random generator, so it does not
    /// change the other random numbers in a run.
    fn are_files_unwritable(&self, server: usize) -> bool {
        let window = self.now / UNWRITABLE_PERIOD;
        let mut random = Random::new(self.plan.seed ^ 0xf17e5 ^ (server as u64) << 32 ^ window << 40);
        self.is_faulty && self.plan.files_unwritable_one_in.is_some_and(|one_in| random.one_in(one_in))
    }

    /// Simulates how the log thread saves the configurations before it handles any later command. Returns false if the
    /// process crashed during the save.
    pub fn save_configurations(&mut self, server: usize, (committed, last_seen): Configurations) -> bool {
        if self.are_files_unwritable(server) {
            self.trace(|| format!("server {server} cannot save the configuration {:x}", committed.version));
            let is_hidden = self.sabotages(Sabotage::UnsavedConfiguration);
            self.send_to_replica(server, if is_hidden { Event::Configured } else { Event::ConfigureFailed });
            return true;
        }
        let first = crate::ensemble::options(&self.plan, server).configurations.committed().clone();
        let (mut saved, mut proposed) = self.servers[server].configurations.clone().unwrap_or((first, None));
        if last_seen.is_some() {
            proposed.clone_from(&last_seen);
            self.save_files(server, &saved, proposed.as_deref());
            self.servers[server].configurations = Some((saved.clone(), proposed.clone()));
            if self.step_towards_crash(server) {
                return false;
            }
        }
        if committed.version > saved.version {
            saved = committed;
            self.save_files(server, &saved, proposed.as_deref());
            proposed = proposed.filter(|proposed| proposed.version > saved.version);
            self.servers[server].configurations = Some((saved.clone(), proposed));
            if self.step_towards_crash(server) {
                return false;
            }
        }
        self.save_files(server, &saved, last_seen.as_deref());
        self.servers[server].configurations = Some((saved, last_seen));
        self.send_to_replica(server, Event::Configured);
        self.maybe_stop_at_promotion(server);
        true
    }

    /// Called when a client sees its reconfiguration succeed. Checks that a quorum of the new configuration has saved
    /// it, so that the new members could start without the old ones.
    pub fn check_saved(&mut self, version: i64) {
        let Some(membership) = self.ledger.configuration_of(version) else { return };
        let has_saved = |server: &usize| {
            let own = &self.servers[*server];
            own.configurations.as_ref().is_some_and(|(saved, _)| saved.version >= version)
        };
        let servers: Vec<usize> = (0..self.servers.len()).filter(has_saved).collect();
        if !Ledger::is_quorum(membership, servers.iter().copied()) {
            let text = membership.to_text();
            let ids: Vec<_> = servers.into_iter().map(server_id).collect();
            self.check(Err(format!("a reconfiguration is answered before it is saved, only {ids:?} have {text:?}")));
        }
    }
}
