//! Models which peers a server can reach. A server can open a connection only to a peer whose address it knows. If it
//! does not know the address, it can send votes to that peer only over an existing connection. In runs with real
//! configuration files ([`crate::folder`]), the production [`PeerView`] holds the known addresses.

use zoo_core::ids::ServerId;
use zoo_core::quorum::Configurations;
use zoo_runtime::server::PeerView;
use zoo_runtime::server::options::EnsembleOptions;

use crate::network::server_id;
use crate::world::World;

pub struct Addresses {
    view: PeerView,
    /// The configurations that the replica uses.
    used: Configurations,
}

impl Addresses {
    pub fn new(options: &EnsembleOptions) -> Self {
        Self { view: PeerView::new(&options.peers), used: options.replica.configurations.clone() }
    }

    pub fn configure(&mut self, server: usize, configurations: &Configurations) {
        self.view.configure(server_id(server), configurations.clone());
        self.used = configurations.clone();
    }
}

impl World {
    /// Returns whether `server` knows the address of `other`, and so can connect to it. The run fails if `other` is a
    /// voter and its address is unknown.
    pub fn knows_address(&mut self, server: usize, other: ServerId) -> bool {
        let Some(addresses) = self.process(server).and_then(|process| process.addresses.as_ref()) else { return true };
        let is_known = addresses.view.member(other).is_some();
        if !is_known && addresses.used.is_participant(other) {
            self.check(Err(format!("server {server} must reach the voter {other:?}, and has no address for it")));
        }
        is_known
    }
}
