//! What the caller has found out about one server.

use zoo_core::ids::ServerId;
use zoo_core::replica::message::ServingState;

use crate::admin::health::{Health, LAG_MAX, Level, State};

/// The kind of port that responded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// A client port, which answers four-letter commands.
    Client,
    /// An admin port.
    Admin,
}

/// What is known about a server's health.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Finding {
    /// The server has reported its health on this kind of port.
    Reported(Port, Box<Health>),
    /// Another member implies this state. That is no evidence that writes succeed, because only the server itself
    /// knows its faults.
    Inferred(State),
    /// The server accepts connections, but does not answer.
    Silent,
    /// The server's process does not run, or its host cannot be reached.
    Down,
    /// The address that was asked gave no report.
    Unreachable,
    /// The caller has no way to ask.
    #[default]
    Unknown,
}

/// One server of an ensemble, or one address of it.
#[derive(Clone, Debug, Default)]
pub struct Server {
    /// What sentences call the server, such as "server 2", "this server" or its address.
    pub name: String,
    /// What is known about its health.
    pub finding: Finding,
    /// The server's id in the membership. This field and the following ones are set only if the membership is known.
    pub id: Option<ServerId>,
    /// The server's host in the membership.
    pub host: String,
    /// Whether the membership gives the server a vote.
    pub is_voter: bool,
    /// Whether the server's process is known to be running.
    pub is_running: bool,
    /// A lower bound on how many transactions this server lags behind the leader.
    pub lag: Option<u64>,
}

impl Server {
    /// The health that the server itself has reported.
    pub fn health(&self) -> Option<&Health> {
        match &self.finding {
            Finding::Reported(_, health) => Some(health),
            _ => None,
        }
    }

    /// The level of this server alone. `None` if nothing is known.
    pub fn level(&self) -> Option<Level> {
        let level = match &self.finding {
            Finding::Reported(_, health) => health.level(),
            Finding::Inferred(state) => Health::new(*state).level(),
            Finding::Silent | Finding::Down | Finding::Unreachable => Level::Unavailable,
            Finding::Unknown => return None,
        };
        Some(if level == Level::Healthy && self.lags() { Level::Degraded } else { level })
    }

    pub(super) fn role(&self) -> Option<ServingState> {
        self.health()?.role
    }

    pub(super) fn lags(&self) -> bool {
        self.lag.is_some_and(|lag| lag > LAG_MAX)
    }
}

/// Lists members for use in a sentence, such as "servers 2, 3 and 5" or "server 2 or 3".
pub(super) fn names<'a>(servers: impl Iterator<Item = &'a Server>, conjunction: &str) -> String {
    let ids: Vec<_> = servers.filter_map(|server| Some(server.id?.0.to_string())).collect();
    let noun = if conjunction == "or" || ids.len() == 1 { "server" } else { "servers" };
    format!("{noun} {}", listed(ids.iter().map(String::as_str), conjunction))
}

/// Joins words for use in a sentence, such as "a, b and c".
pub(super) fn listed<'a>(words: impl Iterator<Item = &'a str>, conjunction: &str) -> String {
    match &Vec::from_iter(words)[..] {
        [rest @ .., last] if !rest.is_empty() => format!("{} {conjunction} {last}", rest.join(", ")),
        only => only.concat(),
    }
}
