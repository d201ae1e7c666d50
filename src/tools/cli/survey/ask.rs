//! Asks servers for their health, through a client port or an admin port. The servers may also be Apache ZooKeeper
//! servers.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Map, Value, from_value};
use zoo_core::ids::{ServerId, Zxid};
use zoo_core::quorum::Membership;
use zoo_core::replica::message::ServingState;
use zoo_runtime::admin::health::{Health, State};
use zoo_runtime::admin::srvr::{NOT_SERVING, Srvr, field};
use zoo_runtime::admin::verdict::Port;
use zoo_runtime::client::{self, HostPort};
use zoo_runtime::os::net::resolver;

use super::parse_hosts;
use crate::common::connect::Credentials;
use crate::common::election;
use crate::http::console::{OwnPorts, Target};

pub(super) const TIMED_OUT: &str = "no response in time";
pub(super) const REFUSED: &str = "connection refused";
pub(super) const NEEDS_TLS: &str = "the port requires TLS; use --tls or --cacert";

/// A TLS record with an empty ClientHello. A TLS port answers it with an alert.
const EMPTY_HELLO: &[u8] = &[0x16, 3, 1, 0, 4, 1, 0, 0, 0];
const TLS_ALERT: &str = "\x15\x03";

/// Why an address gave no report.
#[derive(Clone, Debug)]
pub(in crate::cli) enum Miss {
    /// Nothing accepts connections there, or nothing answers.
    Unreachable(String),
    /// There is no way to ask it from here, so it may be healthy.
    Unknown(String),
}

impl Miss {
    /// A state for scripts, and the reason.
    pub(in crate::cli) fn texts(&self) -> (&'static str, &str) {
        match self {
            Self::Unreachable(reason) => ("unreachable", reason),
            Self::Unknown(reason) => ("unknown", reason),
        }
    }
}

impl From<String> for Miss {
    fn from(reason: String) -> Self {
        Self::Unreachable(reason)
    }
}

impl From<Miss> for String {
    fn from(miss: Miss) -> Self {
        miss.texts().1.to_owned()
    }
}

/// What one member knows about its ensemble.
pub(super) struct View {
    pub(super) id: Option<ServerId>,
    pub(super) membership: Membership,
    /// Where to ask each member, best first.
    pub(super) ports: BTreeMap<ServerId, Vec<HostPort>>,
}

pub(super) struct Server {
    pub(super) address: HostPort,
    pub(super) credentials: Credentials,
    pub(super) timeout: Duration,
}

impl Server {
    pub(super) fn ask(&self) -> Result<(Port, Health), Miss> {
        // The port may be a client port or an HTTP port. Try `srvr` first, because an HTTP request to a client port
        // makes Apache log a warning. Every client port allows `srvr`. An HTTP server rejects it at once, because of
        // the trailing newline.
        let response = self.send("srvr\r\n")?;
        if response.starts_with("HTTP/") {
            return Ok((Port::Admin, self.ask_admin_port()?));
        }
        let mut health = Health::from_srvr(&response).ok_or_else(|| self.unexpected(&response))?;
        // One response has the whole report, whatever the whitelist allows.
        if let Some(own) =
            self.admp(&response).ok().and_then(|mut told| from_value::<Health>(told.remove("health")?).ok())
        {
            let connections = own.connections.map(|count| count.saturating_sub(1));
            return Ok((Port::Client, Health { connections, ..own }));
        }
        if health.role.is_some_and(|role| role != ServingState::Standalone) {
            // Ignore failures of `conf` and `mntr`: the server's whitelist may not allow these commands.
            add_conf(&mut health, &self.send("conf").unwrap_or_default());
        }
        if health.role == Some(ServingState::Leading) {
            let mntr = self.send("mntr").unwrap_or_default();
            health.synced_voters = synced_voters(field(&mntr, "zk_synced_followers\t").and_then(|n| n.parse().ok()));
        }
        Ok((Port::Client, health))
    }

    /// The response to our own command, from the server that has sent this response to `srvr`.
    fn admp(&self, srvr: &str) -> Result<Map<String, Value>, String> {
        // Apache logs a warning for a command that it does not know.
        if Srvr::parse(srvr).and_then(|srvr| srvr.version).is_some_and(|it| !it.contains("zoo-server")) {
            return Err("this is Apache's server, which lacks the command".to_owned());
        }
        serde_json::from_str(&self.send("admp")?).map_err(|_| "this is not a current zoo-server".to_owned())
    }

    /// Asks this client port where its admin port is, and that port for the server's health.
    pub(super) fn find_admin_port(&self) -> Result<(HostPort, Health), String> {
        let mut told = self.admp(&self.send("srvr")?)?;
        told.remove("health");
        let told = Value::Object(told);
        let bound: Option<SocketAddr> = told["address"].as_str().and_then(|address| address.parse().ok());
        let bound = bound.ok_or("it has no admin port; see admin.enableServer and admin.serverPort")?;
        let mut addresses = vec![bound];
        if bound.ip().is_unspecified() {
            addresses = resolver::lookup_blocking(&self.address.host, bound.port()).map_err(|it| it.to_string())?;
            addresses.sort();
        }
        // A certificate has the name. Otherwise an address is better, because the admin port may not know that name.
        let name = self.credentials.tls.is_some().then(|| self.address.host.clone());
        let mut problem = None;
        for host in name.into_iter().chain(addresses.iter().map(|address| address.ip().to_string())) {
            let admin = self.at(HostPort { host, port: bound.port() });
            // With mapped ports, or on our own loopback, this can be a stranger. It must get no password and no command.
            match admin.get("/admp") {
                Ok(own) if own == told => return Ok((admin.address.clone(), admin.ask_admin_port()?)),
                other => problem = problem.or_else(|| other.err().map(String::from)),
            }
        }
        let problem = problem.as_deref().unwrap_or("another server answers there");
        Err(format!("cannot reach its admin port {bound} from here: {problem}"))
    }

    /// Another port, with the same credentials.
    pub(super) fn at(&self, address: HostPort) -> Self {
        Self { address, credentials: self.credentials.clone(), timeout: self.timeout }
    }

    pub(super) fn ask_admin_port(&self) -> Result<Health, Miss> {
        if let Ok(health) = from_value(self.get("/health/ready")?) {
            return Ok(health);
        }
        // No health report came back, so this may be Apache's admin server, which has no health endpoints. Get the
        // information from its admin commands instead.
        let mut health = parse_server_stats(&self.get("/commands/server_stats")?)
            .ok_or_else(|| Miss::Unknown("this HTTP server is not a ZooKeeper admin server".to_owned()))?;
        let command = |name: &str| self.get(&format!("/commands/{name}")).unwrap_or_default();
        if health.role.is_some_and(|role| role != ServingState::Standalone) {
            health.id = command("configuration")["server_id"].as_i64().map(ServerId);
            health.voters = command("voting_view")["current_config"].as_object().map(|voters| voters.len() as u64);
        }
        if health.role == Some(ServingState::Leading) {
            health.synced_voters = synced_voters(command("monitor")["synced_followers"].as_f64());
        }
        Ok(health)
    }

    /// Asks for the ensemble's configuration. The argument is the server's report.
    pub(super) fn ensemble(&self, (port, health): (Port, Health)) -> Option<View> {
        if port == Port::Admin {
            let view = self.get("/console/api/members").ok()?;
            let Some(membership) = view["membership"].as_str() else {
                // Apache's admin server does not show the members' client ports.
                let port = self.get("/commands/configuration").ok()?["client_port"].as_u64()?.try_into().ok()?;
                let address = HostPort { port, ..self.address.clone() };
                let mut credentials = self.credentials.clone();
                credentials.tls = None;
                return Self { address, credentials, timeout: self.timeout }.ensemble((Port::Client, health));
            };
            let membership = Membership::parse_text(membership).ok()?;
            let ports = |id: &ServerId| {
                let ports = view["ports"][id.0.to_string()].as_array().into_iter().flatten().filter_map(Value::as_str);
                (*id, parse_hosts(&Vec::from_iter(ports.take(2))).unwrap_or_default())
            };
            return Some(View { id: health.id, ports: membership.members.keys().map(ports).collect(), membership });
        }
        health.role.filter(|role| *role != ServingState::Standalone)?;
        let by_conf = health.id.and_then(|id| Some((Some(id), parse_membership(&self.send("conf").ok()?)?)));
        let (id, membership) = by_conf.or_else(|| self.read_configuration())?;
        let own = OwnPorts { client: Some(self.address.port), admin: None };
        let targets = membership.members.values().map(|member| {
            let secure = member.secure_client.clone().filter(|_| self.credentials.tls.is_some());
            let member =
                zoo_core::quorum::Member { client: secure.or_else(|| member.client.clone()), ..member.clone() };
            (member.id, Target::of(&member, &membership, own, None))
        });
        Some(View { id, ports: targets.map(|(id, target)| (id, Vec::from_iter(target.client))).collect(), membership })
    }

    /// By default, a client port shows the configuration only to a session. The first byte of that session's id is the last
    /// byte of the server's id.
    fn read_configuration(&self) -> Option<(Option<ServerId>, Membership)> {
        let builder = self.credentials.client(&self.address.to_string()).connect_timeout(Duration::ZERO);
        // `status` must report an outage, and not wait for its end.
        let client = election::patient(builder, || Duration::ZERO).request_timeout(self.timeout).connect().ok()?;
        let (configuration, byte) = (client.config(), (client.session_id().0 >> 56) as u8);
        client.close();
        let membership = Membership::parse_text(str::from_utf8(&configuration.ok()?.0?).ok()?).ok()?;
        let ids: Vec<_> = membership.members.keys().copied().filter(|id| id.0 as u8 == byte).collect();
        Some((ids.first().copied().filter(|_| ids.len() == 1), membership))
    }

    fn get(&self, path: &str) -> Result<Value, Miss> {
        self.http(path, None, None)
    }

    /// Sends a `GET`, or a `POST` with a body. Returns the response body as JSON, or null if it is not JSON. The request uses
    /// HTTP/1.0, so that the body is not chunked and simply ends when the connection closes.
    pub(super) fn http(&self, path: &str, authorization: Option<&str>, body: Option<&str>) -> Result<Value, Miss> {
        let mut request = format!("{} {path} HTTP/1.0\r\nHost: {}\r\n", body.map_or("GET", |_| "POST"), self.address);
        request.extend(authorization.map(|value| format!("Authorization: {value}\r\n")));
        request +=
            &body.map_or_else(|| "\r\n".to_owned(), |body| format!("Content-Length: {}\r\n\r\n{body}", body.len()));
        let response = self.send(&request)?;
        if !response.starts_with("HTTP/") {
            return Err(self.unexpected(&response));
        }
        Ok(response.split_once("\r\n\r\n").and_then(|(_, body)| serde_json::from_str(body).ok()).unwrap_or_default())
    }

    fn send(&self, request: &str) -> Result<String, Miss> {
        use ErrorKind::{
            BrokenPipe, ConnectionRefused, ConnectionReset, InvalidData, TimedOut, UnexpectedEof, WouldBlock,
        };
        match client::exchange(&self.address, request.as_bytes(), self.credentials.tls.as_ref(), self.timeout) {
            Ok(response) => Ok(response),
            Err(error) => match error.kind() {
                ConnectionReset | BrokenPipe => Ok(String::new()),
                WouldBlock | TimedOut => Err(Miss::Unreachable(TIMED_OUT.to_owned())),
                ConnectionRefused => Err(Miss::Unreachable(REFUSED.to_owned())),
                // TLS has failed, so something runs there.
                InvalidData | UnexpectedEof => Err(Miss::Unknown(error.to_string())),
                _ => Err(Miss::Unreachable(error.to_string())),
            },
        }
    }

    /// A server also closes connections at its limits, and so does a proxy whose server is down. So this tests for TLS.
    fn unexpected(&self, response: &str) -> Miss {
        let is_alert = |response: &str| response.starts_with(TLS_ALERT);
        let wants_tls =
            || client::exchange(&self.address, EMPTY_HELLO, None, self.timeout).is_ok_and(|it| is_alert(&it));
        Miss::Unknown(String::from(match response {
            _ if self.credentials.tls.is_none() && (is_alert(response) || response.is_empty() && wants_tls()) => {
                NEEDS_TLS
            }
            "" => "connection closed without a response; the server's log may say why",
            _ => "unexpected response",
        }))
    }
}

fn add_conf(health: &mut Health, text: &str) {
    health.id = field(text, "serverId=").and_then(|id| id.parse().ok()).map(ServerId);
    health.voters = parse_membership(text).map(|membership| membership.participants().count() as u64);
}

fn parse_membership(conf: &str) -> Option<Membership> {
    Membership::parse_text(conf.split_once("membership: \n")?.1).ok()
}

fn parse_server_stats(object: &Value) -> Option<Health> {
    if object["error"].as_str().is_some_and(|error| error.contains(NOT_SERVING)) {
        return Some(Health::new(State::NotServing));
    }
    let stats = &object["server_stats"];
    Some(Health {
        zxid: stats["last_processed_zxid"].as_i64().map(Zxid),
        connections: stats["num_alive_client_connections"].as_u64(),
        ..Health::from_mode(stats["server_state"].as_str()?)?
    })
}

/// Returns the number of synced voters: the leader's synced followers plus the leader itself. `followers` is a float,
/// because Apache's server prints it that way when it uses the Prometheus provider.
fn synced_voters(followers: Option<f64>) -> Option<u64> {
    followers.map(|followers| (followers as u64).saturating_add(1))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn responses_of_apache_are_understood() {
        let srvr = "Zookeeper version: 3.8.0\nConnections: 3\nOutstanding: 0\nZxid: 0x10000001f\nMode: follower\n";
        let stats = json!({
            "server_stats": {
                "last_processed_zxid": 0x1_0000_001f_i64, "server_state": "follower", "num_alive_client_connections": 2,
            },
            "error": null,
        });
        let follower = Health {
            role: Some(ServingState::Following),
            zxid: Some(Zxid(0x1_0000_001f)),
            connections: Some(2),
            ..Health::new(State::Serving)
        };
        assert_eq!([Health::from_srvr(srvr), parse_server_stats(&stats)], [Some(follower.clone()), Some(follower)]);
        let error = "This ZooKeeper instance is not currently serving requests";
        for health in [Health::from_srvr(error), parse_server_stats(&json!({ "error": error }))] {
            assert_eq!(health, Some(Health::new(State::NotServing)));
        }
        assert_eq!([Health::from_srvr("SSH-2.0\r\n"), parse_server_stats(&Value::Null)], [None, None]);
    }
}
