//! Asks servers for their health, through a client port or an admin port. The servers may also be Apache ZooKeeper
//! servers.

use std::io::{self, ErrorKind};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use zoo_core::ids::{ServerId, Zxid};
use zoo_core::quorum::Membership;
use zoo_core::replica::message::ServingState;
use zoo_runtime::admin::health::{Health, State};
use zoo_runtime::admin::srvr::{NOT_SERVING, Srvr, field};
use zoo_runtime::admin::verdict::{self, Finding, Port};
use zoo_runtime::client::{self, HostPort};
use zoo_runtime::tls::Connector;

const TIMED_OUT: &str = "no response in time";

/// What one address reported.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) address: HostPort,
    /// The kind of port and the server's health, or the reason why the address gave no report.
    pub(super) report: Result<(Port, Health), String>,
}

impl Answer {
    pub(super) fn health(&self) -> Option<&Health> {
        self.report.as_ref().ok().map(|(_, health)| health)
    }

    pub(super) fn to_server(&self) -> verdict::Server {
        let finding =
            self.report.clone().map_or(Finding::Unreachable, |(port, health)| Finding::Reported(port, health.into()));
        verdict::Server { name: self.address.to_string(), finding, ..verdict::Server::default() }
    }
}

/// Asks all addresses in parallel, and returns within `timeout`.
pub(super) fn all(addresses: Vec<HostPort>, tls: Option<&Connector>, timeout: Duration) -> Vec<Answer> {
    let deadline = Instant::now() + timeout;
    let start = |address: HostPort| {
        let (sender, receiver) = mpsc::channel();
        let server = Server { address: address.clone(), tls: tls.cloned(), timeout };
        // Never join this thread, because it may run past the deadline. The socket timeout does not limit a name
        // lookup, or a response that trickles in slowly.
        let started = thread::Builder::new().spawn(move || sender.send(server.ask()).is_ok());
        (address, started.map(|_| receiver))
    };
    let started: Vec<_> = addresses.into_iter().map(start).collect();
    let finish = |(address, receiver): (HostPort, io::Result<mpsc::Receiver<_>>)| {
        let left = deadline.saturating_duration_since(Instant::now());
        let report = receiver
            .map_err(|error| format!("cannot start a thread: {error}"))
            .and_then(|receiver| receiver.recv_timeout(left).unwrap_or_else(|_| Err(TIMED_OUT.to_owned())));
        Answer { address, report }
    };
    started.into_iter().map(finish).collect()
}

struct Server {
    address: HostPort,
    tls: Option<Connector>,
    timeout: Duration,
}

impl Server {
    fn ask(&self) -> Result<(Port, Health), String> {
        // The port may be a client port or an HTTP port. Try `srvr` first, because an HTTP request to a client port
        // makes Apache log a warning. Every client port allows `srvr`. An HTTP server rejects it at once, because of
        // the trailing newline.
        let response = self.send("srvr\r\n")?;
        if response.starts_with("HTTP/") {
            return Ok((Port::Admin, self.ask_admin_port()?));
        }
        let mut health = Health::from_srvr(&response).ok_or_else(|| self.unexpected(&response))?;
        let is_ours = Srvr::parse(&response).and_then(|srvr| srvr.version).is_some_and(|it| it.contains("zoo-server"));
        if is_ours {
            health.io = field(&self.send("envi").unwrap_or_default(), "zoo.io=").map(str::to_owned);
        }
        if health.role.is_some_and(|role| role != ServingState::Standalone) {
            // Ignore failures of `conf` and `mntr`: the server's whitelist may not allow these commands.
            add_conf(&mut health, &self.send("conf").unwrap_or_default());
        }
        if is_ours || health.role != Some(ServingState::Standalone) {
            add_mntr(&mut health, &self.send("mntr").unwrap_or_default());
        }
        Ok((Port::Client, health))
    }

    fn ask_admin_port(&self) -> Result<Health, String> {
        if let Ok(health) = serde_json::from_value(self.get("/health/ready")?) {
            return Ok(health);
        }
        // No health report came back, so this may be Apache's admin server, which has no health endpoints. Get the
        // information from its admin commands instead.
        let mut health = parse_server_stats(&self.get("/commands/server_stats")?)
            .ok_or("this HTTP server is not a ZooKeeper admin server")?;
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

    /// Sends a GET request, and returns the response body as JSON, or null if it is not JSON. The request uses
    /// HTTP/1.0, so that the body is not chunked and simply ends when the connection closes.
    fn get(&self, path: &str) -> Result<Value, String> {
        let response = self.send(&format!("GET {path} HTTP/1.0\r\nHost: {}\r\n\r\n", self.address))?;
        Ok(response.split_once("\r\n\r\n").and_then(|(_, body)| serde_json::from_str(body).ok()).unwrap_or_default())
    }

    fn send(&self, request: &str) -> Result<String, String> {
        client::exchange(&self.address, request.as_bytes(), self.tls.as_ref(), self.timeout).map_err(
            |error| match error.kind() {
                ErrorKind::WouldBlock | ErrorKind::TimedOut => TIMED_OUT.to_owned(),
                ErrorKind::ConnectionRefused => "connection refused".to_owned(),
                ErrorKind::ConnectionReset => self.unexpected(""),
                _ => error.to_string(),
            },
        )
    }

    fn unexpected(&self, response: &str) -> String {
        let problem = if response.is_empty() { "connection closed without a response" } else { "unexpected response" };
        let hint = if self.tls.is_none() { "; if the port requires TLS, use --tls or --cacert" } else { "" };
        format!("{problem}{hint}")
    }
}

fn add_conf(health: &mut Health, text: &str) {
    health.id = field(text, "serverId=").and_then(|id| id.parse().ok()).map(ServerId);
    let membership = text.split_once("membership: \n").and_then(|(_, lines)| Membership::parse_text(lines).ok());
    health.voters = membership.map(|membership| membership.participants().count() as u64);
}

fn add_mntr(health: &mut Health, text: &str) {
    if health.role == Some(ServingState::Leading) {
        health.synced_voters = synced_voters(field(text, "zk_synced_followers\t").and_then(|n| n.parse().ok()));
    }
    health.add_mntr(text);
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
