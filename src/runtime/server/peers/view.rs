//! Tracks which peers this server can connect to, and at which addresses. A peer qualifies if it is a member of the
//! committed configuration or of a proposed configuration. Both configurations can change at run time.

use std::cell::RefCell;
use std::collections::BTreeSet;

use zoo_core::ids::ServerId;
use zoo_core::quorum::{Configurations, HostPort, Member};

use super::PeerOptions;

/// The servers whose addresses this server knows, and so can connect to.
pub struct PeerView {
    known: RefCell<PeerState>,
}

struct PeerState {
    configurations: Configurations,
    /// This server's most recent entry in a configuration. It is kept after a reconfiguration removes this server, so
    /// that the server still knows its own addresses and stays reachable.
    own: Option<Member>,
}

impl PeerView {
    /// Creates a view from the membership configurations that the server loaded at startup.
    pub fn new(options: &PeerOptions) -> Self {
        let configurations = options.configurations.clone();
        Self { known: RefCell::new(PeerState { configurations, own: options.own.clone() }) }
    }

    /// Replaces the committed configuration and the proposed one.
    pub fn configure(&self, my_id: ServerId, configurations: Configurations) {
        let mut known = self.known.borrow_mut();
        if let Some(own) = configurations.committed().members.get(&my_id) {
            known.own = Some(own.clone());
        }
        known.configurations = configurations;
    }

    /// Looks up a member in the committed configuration. If it is not there, looks in the proposed configuration.
    pub fn member(&self, id: ServerId) -> Option<Member> {
        self.known.borrow().configurations.iter().find_map(|membership| membership.members.get(&id)).cloned()
    }

    /// The election addresses of server `id` in the committed configuration, then those in the proposed one. The server
    /// may already use the proposed addresses, if that configuration was committed while this server was down.
    pub(super) fn election_addresses(&self, id: ServerId) -> Vec<HostPort> {
        let known = self.known.borrow();
        let members = known.configurations.iter().filter_map(|membership| membership.members.get(&id));
        members.flat_map(|member| &member.addresses).map(|address| address.election.clone()).collect()
    }

    /// Whether server `id` is in the committed configuration or in the proposed one.
    pub fn is_member(&self, id: ServerId) -> bool {
        self.known.borrow().configurations.is_member(id)
    }

    /// The members of the committed configuration and of the proposed one. An id may appear twice.
    pub(super) fn members(&self) -> Vec<ServerId> {
        self.known.borrow().configurations.members().collect()
    }

    /// The hosts of all members of the committed configuration and of the proposed one.
    pub(super) fn hosts(&self) -> BTreeSet<String> {
        self.members().into_iter().flat_map(|id| self.election_addresses(id)).map(|address| address.host).collect()
    }

    /// This server's own entry, with its addresses.
    pub(super) fn own(&self) -> Option<Member> {
        self.known.borrow().own.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use zoo_core::quorum::Membership;

    use super::*;

    #[test]
    fn a_server_starts_with_the_addresses_of_the_proposed_configuration() {
        let members = |text: &str| Arc::new(Membership::parse_text(text).unwrap());
        let proposed = members("server.1=a:1:2\nserver.3=c:1:2\nversion=5");
        let mut options = PeerOptions::new(ServerId(1), members("server.1=a:1:2"));
        options.configurations.propose(proposed);
        let view = PeerView::new(&options);
        assert_eq!(view.member(ServerId(3)).unwrap().addresses[0].quorum.host, "c");
    }

    #[test]
    fn the_view_covers_both_configurations_and_a_removed_server_keeps_its_address() {
        let members = |text: &str| Arc::new(Membership::parse_text(text).unwrap());
        let first = members("server.1=a:1:2\nserver.2=b:1:2");
        let view = PeerView::new(&PeerOptions::new(ServerId(1), first.clone()));
        let configure = |committed, proposed| view.configure(ServerId(1), Configurations::new(committed, proposed));
        configure(first, Some(members("server.2=x:1:2\nserver.3=c:1:2\nversion=5")));
        assert_eq!(view.member(ServerId(2)).unwrap().addresses[0].quorum.host, "b", "the active config wins");
        let hosts: Vec<_> = view.election_addresses(ServerId(2)).into_iter().map(|address| address.host).collect();
        assert_eq!(hosts, ["b", "x"]);
        assert!(view.is_member(ServerId(3)) && !view.is_member(ServerId(4)));
        // A removed server keeps its address until a configuration gives it another.
        configure(members("server.2=x:1:2\nserver.3=c:1:2\nversion=5"), None);
        assert_eq!(view.own().unwrap().addresses[0].quorum.host, "a");
        assert!(!view.is_member(ServerId(1)));
        configure(members("server.1=a:1:9\nserver.2=x:1:2\nversion=6"), None);
        assert_eq!(view.own().unwrap().addresses[0].election.port, 9);
    }
}
