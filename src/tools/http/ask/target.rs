//! The addresses at which a member may answer.

use zoo_core::ids::ServerId;
use zoo_core::quorum::{HostPort, Member, Membership};
use zoo_runtime::admin::verdict::{Answer, Miss, Port};

use crate::http::options::console::Endpoint;

/// The ports of one member. Other members probably use the same ones.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnPorts {
    pub(crate) client: Option<u16>,
    pub(crate) admin: Option<u16>,
}

/// The addresses at which to ask one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) admin: Option<HostPort>,
    pub(crate) client: Option<HostPort>,
}

impl Target {
    pub(crate) fn of(member: &Member, all: &Membership, own: OwnPorts, configured: Option<&Endpoint>) -> Self {
        let election = member.addresses.first().map(|address| address.election.clone());
        let host = election.as_ref().filter(|host| !shares_host(member.id, host, all));
        // Guess that the member uses the same ports as this server, unless it shares its host with another member.
        let guess = |port: Option<u16>| Some(HostPort { host: host?.host.clone(), port: port? });
        let listed = member.client.as_ref().zip(election.as_ref()).and_then(|(client, peer)| match client {
            _ if client.is_wildcard() => Some(HostPort { host: peer.host.clone(), port: client.port }),
            // The member's client port is on its own loopback address, which cannot be reached from this machine.
            _ if client.is_loopback() && !peer.is_loopback() => None,
            _ => Some(client.clone()),
        });
        let (admin, client) = match configured {
            Some(Endpoint::Admin(address)) => (Some(address.clone()), listed),
            Some(Endpoint::Client(address)) => (None, Some(address.clone())),
            None => (guess(own.admin), listed),
        };
        Self { admin, client: client.or_else(|| guess(own.client)) }
    }

    pub(crate) const fn address(&self, port: Port) -> Option<&HostPort> {
        match port {
            Port::Admin => self.admin.as_ref(),
            Port::Client => self.client.as_ref(),
        }
    }

    /// Which of the answers at its two ports stands for member `id`.
    ///
    /// The admin port tells more. But it may be another server's, turned off, or behind a firewall. So its miss counts only if
    /// it shows that a server runs.
    pub(crate) fn choose(id: ServerId, admin: Answer, client: Answer) -> (Answer, Port) {
        let is_admin = match (&admin, &client) {
            // The client port of a server without a leader may tell no id, so a wrong one shows only on the admin port.
            (Ok(admin), Ok(client)) => {
                let is_anonymous = client.health.id.is_none() && client.health.role.is_none();
                admin.health.id.is_some_and(|told| told == id || is_anonymous)
            }
            (Ok(_), Err(_)) | (Err(Miss::NeedsTls | Miss::Tls(_)), Err(_)) | (_, Err(Miss::NoPort)) => true,
            (Err(_), _) => false,
        };
        if is_admin { (admin, Port::Admin) } else { (client, Port::Client) }
    }
}

fn shares_host(id: ServerId, host: &HostPort, all: &Membership) -> bool {
    let name = |address: &HostPort| address.host.to_ascii_lowercase().replace("localhost", "127.0.0.1");
    let mut others = all.members.values().filter(|other| other.id != id).flat_map(|other| &other.addresses);
    others.any(|other| name(&other.election) == name(host))
}
