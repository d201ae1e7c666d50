//! Asks another server for its health, through a client port or an admin port. It may also be Apache's server.
//!
//! The console and all commands ask this way. They only collect the answers, and `admin::verdict` judges them.
//!
//! | file | purpose |
//! |---|---|
//! | this file | the questions, and how to read the responses |
//! | `connection` | sends one of them |
//! | `target` | at which addresses a member may answer |

mod connection;
mod target;

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Map, Value};
use tokio::runtime::{Builder, Runtime};
use zoo_core::ids::{ServerId, Zxid};
use zoo_core::quorum::{HostPort, Membership};
use zoo_core::replica::message::ServingState;
use zoo_runtime::admin::health::{Health, State};
use zoo_runtime::admin::srvr::{NOT_SERVING, Srvr, field};
use zoo_runtime::admin::verdict::{Answer, Details, Miss, Port, Report};
use zoo_runtime::tls::Connector;

pub(crate) use self::connection::{Call, Status, on_thread, resolve};
pub(crate) use self::target::{OwnPorts, Target};

/// A longer version in another server's response is cut.
const VERSION_CHARS_MAX: usize = 80;

/// How often the same server is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Manner {
    /// A command finds out all that it can.
    Once,
    /// The console asks every other second, so it sends nothing that Apache's server would log as a warning.
    Polling,
}

/// How to ask.
#[derive(Clone, Debug)]
pub(crate) struct Asker {
    pub(crate) tls: Option<Connector>,
    /// For each connection.
    pub(crate) timeout: Duration,
    pub(crate) manner: Manner,
}

/// The runtime on which a command asks.
pub(crate) fn runtime() -> Result<Runtime, String> {
    Builder::new_current_thread().enable_all().build().map_err(|error| format!("cannot use the network: {error}"))
}

impl Asker {
    /// Asks a port of either kind.
    pub(crate) async fn ask(&self, address: &HostPort) -> Answer {
        // Try `srvr` first, because an HTTP request to a client port makes Apache log a warning. Every client port allows
        // `srvr`. An HTTP server rejects it at once, because of the trailing newline.
        let srvr = self.send(address, "srvr\r\n").await?;
        if srvr.starts_with("HTTP/") {
            return self.ask_admin_port(address).await;
        }
        let Some(mut health) = Health::from_srvr(&srvr) else {
            return Err(self.unexpected(address, if srvr.is_empty() { Miss::Closed } else { Miss::Stranger }).await);
        };
        let (product, znodes) = Srvr::parse(&srvr).map_or((None, None), |it| (it.version.map(Product::of), it.znodes));
        let own = match product {
            // `srvr` does not show the whole health, so our own server must not be judged by it.
            Some(Product::Ours(_)) => Some(self.own_health(address).await?),
            None if self.manner == Manner::Once => self.own_health(address).await.ok(),
            _ => None,
        };
        if own.is_none() && self.manner == Manner::Once {
            self.add_ensemble(address, &mut health).await;
        }
        let details = Details { version: product.map(Product::text), znodes, ..Details::default() };
        Ok(Box::new(Report { port: Port::Client, health: own.unwrap_or(health), details }))
    }

    /// The response to our own command `admp`, which works whatever the whitelist allows.
    pub(crate) async fn admp(&self, address: &HostPort) -> Result<Map<String, Value>, Miss> {
        let response = self.send(address, "admp").await?;
        serde_json::from_str(&response).map_err(|_| if response.is_empty() { Miss::Closed } else { Miss::Stranger })
    }

    async fn own_health(&self, address: &HostPort) -> Result<Health, Miss> {
        let told = self.admp(address).await?.remove("health").unwrap_or_default();
        let health = Health::deserialize(told).map_err(|_| Miss::Stranger)?;
        Ok(Health { connections: health.connections.map(|count| count.saturating_sub(1)), ..health })
    }

    /// Adds what Apache's client port tells about the ensemble, if its whitelist allows `conf` and `mntr`.
    async fn add_ensemble(&self, address: &HostPort, health: &mut Health) {
        if is_member(health) {
            let conf = self.send(address, "conf").await.unwrap_or_default();
            health.id = field(&conf, "serverId=").and_then(|id| id.parse().ok()).map(ServerId);
            health.voters = parse_membership(&conf).map(|membership| membership.participants().count() as u64);
        }
        if health.role == Some(ServingState::Leading) {
            let mntr = self.send(address, "mntr").await.unwrap_or_default();
            health.synced_voters = synced_voters(field(&mntr, "zk_synced_followers\t").and_then(|n| n.parse().ok()));
        }
    }

    /// Asks a port that is known to be an admin port.
    pub(crate) async fn ask_admin_port(&self, address: &HostPort) -> Answer {
        let mut told = match self.manner {
            Manner::Polling => self.get(address, "/console/api/member").await?,
            Manner::Once => Value::Null,
        };
        // The console's report adds the details, but a server that is starting has none.
        if told["state"].is_null() {
            told = self.get(address, "/health/ready").await?;
        }
        let health = match Health::deserialize(&told) {
            Ok(health) => health,
            Err(_) if self.manner == Manner::Polling => return Err(Miss::Stranger),
            Err(_) => self.ask_commands(address).await?,
        };
        Ok(Box::new(Report { port: Port::Admin, health, details: Details::deserialize(&told).unwrap_or_default() }))
    }

    /// Apache's admin server has no health checks, but its commands tell nearly as much.
    async fn ask_commands(&self, address: &HostPort) -> Result<Health, Miss> {
        let stats = self.get(address, "/commands/server_stats").await?;
        let mut health = parse_server_stats(&stats).ok_or(Miss::Stranger)?;
        if is_member(&health) {
            let configuration = self.get(address, "/commands/configuration").await.unwrap_or_default();
            let view = self.get(address, "/commands/voting_view").await.unwrap_or_default();
            health.id = configuration["server_id"].as_i64().map(ServerId);
            health.voters = view["current_config"].as_object().map(|voters| voters.len() as u64);
        }
        if health.role == Some(ServingState::Leading) {
            let monitor = self.get(address, "/commands/monitor").await.unwrap_or_default();
            health.synced_voters = synced_voters(monitor["synced_followers"].as_f64());
        }
        Ok(health)
    }
}

/// Which server has sent a line `Zookeeper version`, with its version.
#[derive(Clone, Copy)]
pub(crate) enum Product<'a> {
    Ours(&'a str),
    Apache(&'a str),
}

impl<'a> Product<'a> {
    /// Both begin that line with a version of ZooKeeper.
    pub(crate) fn of(line: &'a str) -> Self {
        let full = line.split_once(',').map_or(line, |(full, _)| full);
        match full.split_once("-zoo-server-") {
            Some((_, own)) => Self::Ours(own),
            None => Self::Apache(full.split_once('-').map_or(full, |(release, _)| release)),
        }
    }

    fn text(self) -> String {
        let (name, version) = match self {
            Self::Ours(version) => ("zoo-server ", version),
            Self::Apache(version) => ("ZooKeeper ", version),
        };
        name.chars().chain(version.chars()).take(VERSION_CHARS_MAX).collect()
    }
}

/// Whether the server has a role in an ensemble.
pub(crate) fn is_member(health: &Health) -> bool {
    health.role.is_some_and(|role| role != ServingState::Standalone)
}

/// The list of members in a response to `conf`.
pub(crate) fn parse_membership(conf: &str) -> Option<Membership> {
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
    use zoo_runtime::admin::version::{VERSION, full_version};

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

    #[test]
    fn srvr_distinguishes_this_server_from_apache() {
        assert_eq!(Product::of(&full_version()).text(), format!("zoo-server {VERSION}"));
        assert_eq!(Product::of("3.8.0-5a02a05, built on 2022-02-25 08:49 UTC").text(), "ZooKeeper 3.8.0");
    }
}
