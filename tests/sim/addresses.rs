//! Models which peers a server can reach. A server can open a connection only to a peer whose address it knows. If it
//! does not know the address, it can send votes to that peer only over an existing connection. In runs with real
//! configuration files ([`crate::folder`]), the production [`PeerView`] holds the known addresses.

use std::sync::Arc;

use zoo_core::ids::ServerId;
use zoo_core::quorum::Membership;
use zoo_runtime::server::PeerView;
use zoo_runtime::server::options::EnsembleOptions;

use crate::files::Configurations;
use crate::network::server_id;
use crate::world::World;

pub struct Addresses {
    view: PeerView,
    /// The configurations that the replica uses.
    used: Configurations,
}

impl Addresses {
    pub fn new(options: &EnsembleOptions) -> Self {
        let used = (options.replica.membership.clone(), options.replica.last_seen.clone());
        Self { view: PeerView::new(&options.peers), used }
    }

    pub fn configure(&mut self, server: usize, (committed, last_seen): &Configurations) {
        self.view.configure(server_id(server), committed.clone(), last_seen.clone());
        self.used = (committed.clone(), last_seen.clone());
    }

    fn is_voter(&self, id: ServerId) -> bool {
        let (committed, last_seen) = &self.used;
        last_seen.iter().chain([committed]).any(|membership: &Arc<Membership>| membership.is_participant(id))
    }
}

impl World {
    /// Returns whether `server` knows the address of `other`, and so can connect to it. The run fails if `other` is a
    /// voter and its address is unknown.
    pub fn knows_address(&mut self, server: usize, other: ServerId) -> bool {
        let Some(addresses) = self.process(server).and_then(|process| process.addresses.as_ref()) else { return true };
        let is_known = addresses.view.member(other).is_some();
        if !is_known && addresses.is_voter(other) {
            self.check(Err(format!("server {server} must reach the voter {other:?}, and has no address for it")));
        }
        is_known
    }
}
