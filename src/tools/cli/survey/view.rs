//! Asks a server where its admin port and the other members are.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;
use zoo_core::ids::ServerId;
use zoo_core::quorum::{Member, Membership};
use zoo_runtime::admin::health::{Health, State};
use zoo_runtime::admin::srvr::Srvr;
use zoo_runtime::admin::verdict::Miss;
use zoo_runtime::client::{Builder, ConnectString, HostPort};

use crate::common::connect::Credentials;
use crate::common::election;
use crate::http::ask::{self, Asker, Manner, OwnPorts, Product, Target, is_member, parse_membership};

pub(super) const NOT_CURRENT: &str = "this is not a current zoo-server";

/// What one member knows about its ensemble.
pub(super) struct View {
    pub(super) id: Option<ServerId>,
    pub(super) membership: Membership,
    pub(super) targets: BTreeMap<ServerId, Target>,
}

/// One port, and the operator's credentials.
pub(super) struct Server {
    pub(super) address: HostPort,
    pub(super) asker: Asker,
    pub(super) credentials: Credentials,
}

impl Server {
    pub(super) fn new(address: HostPort, credentials: Credentials, timeout: Duration) -> Self {
        Self { address, asker: Asker { tls: credentials.tls.clone(), timeout, manner: Manner::Once }, credentials }
    }

    /// Asks this client port where its admin port is, and that port for the server's health.
    pub(super) async fn find_admin_port(self) -> Result<(HostPort, Health), String> {
        let (Self { address, asker, .. }, text) = (&self, |miss: Miss| miss.to_string());
        // Apache logs a warning for a command that it does not know.
        let srvr = asker.send(address, "srvr").await.map_err(text)?;
        if let Some(Product::Apache(_)) = Srvr::parse(&srvr).and_then(|srvr| srvr.version).map(Product::of) {
            return Err("this is Apache's server, which lacks the command".to_owned());
        }
        let mut told = asker.admp(address).await.map_err(|miss| match miss {
            Miss::Closed | Miss::Stranger => NOT_CURRENT.to_owned(),
            other => text(other),
        })?;
        told.remove("health");
        let told = Value::Object(told);
        let bound: Option<SocketAddr> = told["address"].as_str().and_then(|address| address.parse().ok());
        let bound = bound.ok_or("it has no admin port; see admin.enableServer and admin.serverPort")?;
        let mut addresses = vec![bound];
        if bound.ip().is_unspecified() {
            addresses = ask::resolve(address).await.map_err(text)?;
            addresses.sort();
        }
        // A certificate has the name. Otherwise an address is better, because the admin port may not know that name.
        let name = asker.tls.is_some().then(|| address.host.clone());
        let mut problem = None;
        for host in Vec::from_iter(name.into_iter().chain(addresses.iter().map(|address| address.ip().to_string()))) {
            let admin = HostPort { host, port: bound.port() };
            // With mapped ports, or on our own loopback, this can be a stranger. It must get no password and no command.
            match asker.get(&admin, "/admp").await {
                Ok(own) if own == told => {
                    let report = asker.ask_admin_port(&admin).await.map_err(text)?;
                    return Ok((admin, report.health));
                }
                other => problem = problem.or_else(|| other.err().map(text)),
            }
        }
        let problem = problem.as_deref().unwrap_or("another server answers there");
        Err(format!("cannot reach its admin port {bound} from here: {problem}"))
    }

    /// Asks this admin port for the ensemble's configuration.
    pub(super) async fn view_of_admin_port(self, health: &Health) -> Option<View> {
        let view = self.asker.get(&self.address, "/console/api/members").await.ok()?;
        let Some(membership) = view["membership"].as_str() else {
            // Apache's admin server does not show the members' client ports.
            return self.client_port().await?.view(health).await;
        };
        let membership = Membership::parse_text(membership).ok()?;
        // The list has the admin port first, unless it is unknown. The kind of a port shows when it is asked.
        let target = |id: &ServerId| {
            let mut ports = view["ports"][id.0.to_string()].as_array().into_iter().flatten().rev();
            let mut next = || parse_hosts(ports.next()?.as_str()?).ok()?.pop();
            (*id, Target { client: next(), admin: next() })
        };
        Some(View { id: health.id, targets: membership.members.keys().map(target).collect(), membership })
    }

    /// Asks this admin port for its server's client port without TLS.
    pub(super) async fn client_port(self) -> Option<Self> {
        let configuration = self.asker.get(&self.address, "/commands/configuration").await.ok()?;
        let address = HostPort { port: configuration["client_port"].as_u64()?.try_into().ok()?, ..self.address };
        Some(Self::new(address, self.credentials.for_plaintext(), self.asker.timeout))
    }

    /// A client of this port that tries once. `status` must report an outage, and not wait for its end.
    pub(super) fn session(&self) -> Builder {
        let builder = self.credentials.client(&self.address.to_string()).connect_timeout(Duration::ZERO);
        election::patient(builder, || Duration::ZERO)
    }

    /// Asks this client port for the ensemble's configuration.
    pub(super) async fn view(self, health: &Health) -> Option<View> {
        is_member(health).then_some(())?;
        let (own, has_tls) = (OwnPorts { client: Some(self.address.port), admin: None }, self.asker.tls.is_some());
        let by_conf = async {
            let id = health.id?;
            Some((Some(id), parse_membership(&self.asker.send(&self.address, "conf").await.ok()?)?))
        };
        let (id, membership) = match by_conf.await {
            Some(found) => found,
            None if health.state == State::LeaseOverdue => return None,
            None => ask::on_thread(move || self.read_configuration()).await??,
        };
        let target = |member: &Member| {
            let secure = member.secure_client.clone().filter(|_| has_tls);
            let member = Member { client: secure.or_else(|| member.client.clone()), ..member.clone() };
            (member.id, Target::of(&member, &membership, own, None))
        };
        Some(View { id, targets: membership.members.values().map(target).collect(), membership })
    }

    /// By default, a client port shows the configuration only to a session. The first byte of that session's id is the last
    /// byte of the server's id.
    fn read_configuration(&self) -> Option<(Option<ServerId>, Membership)> {
        let client = self.session().request_timeout(self.asker.timeout).connect().ok()?;
        let (configuration, byte) = (client.config(), (client.session_id().0 >> 56) as u8);
        client.close();
        let membership = Membership::parse_text(str::from_utf8(&configuration.ok()?.0?).ok()?).ok()?;
        let ids: Vec<_> = membership.members.keys().copied().filter(|id| id.0 as u8 == byte).collect();
        Some((ids.first().copied().filter(|_| ids.len() == 1), membership))
    }
}

/// Parses a list of addresses, and drops repeated ones.
pub(super) fn parse_hosts(list: &str) -> Result<Vec<HostPort>, String> {
    if list.contains("://") {
        return Err("expected HOST:PORT, not a URL; use --tls for HTTPS, and --auth for a login".to_owned());
    }
    let mut hosts = Vec::new();
    for host in ConnectString::parse(list).map_err(|error| error.kind().to_string())?.hosts {
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    Ok(hosts)
}
