//! What a caller has seen at one address. These are facts, and nothing changes them afterwards.

use serde::{Deserialize, Serialize};
use thiserror::Error;
use zoo_core::ids::ServerId;

use crate::admin::health::Health;
use crate::admin::wire;

/// What an address has answered.
pub type Answer = Result<Box<Report>, Miss>;

/// Why an address gave no report.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Miss {
    /// Nothing listens there.
    #[error("connection refused")]
    Refused,
    /// The server may be frozen, its machine may be off, or the caller may be cut off.
    #[error("no response in time")]
    Silent,
    /// The network has reported this error. That proves as little as silence does.
    #[error("{0}")]
    NoRoute(String),
    /// The caller still waits for the answer.
    #[error("it has not answered yet")]
    Pending,
    /// The host name does not resolve.
    #[error("its name has no address here")]
    NoName,
    /// The caller knows no port of this member.
    #[error("its client port and its admin port are unknown")]
    NoPort,
    /// A server closes connections at its limits, and so does a proxy whose server is down.
    #[error("connection closed without a response; the server may have too many connections, and its log says why")]
    Closed,
    /// The caller has used plaintext on a TLS port.
    #[error("the port requires TLS; use --tls or --cacert")]
    NeedsTls,
    /// TLS has failed with this error, so something runs there.
    #[error("{0}")]
    Tls(String),
    /// Another program has answered.
    #[error("the response does not come from a ZooKeeper server")]
    Stranger,
}

impl Miss {
    /// Whether the question has gone unanswered. The other misses are a refusal, or obstacles to asking at all.
    pub const fn is_silence(&self) -> bool {
        matches!(self, Self::Silent | Self::NoRoute(_))
    }
}

/// The kind of port that responded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// A client port, which answers four-letter commands.
    Client,
    /// An admin port.
    Admin,
}

/// What a server says about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The kind of the port that was asked.
    pub port: Port,
    /// The server's health.
    pub health: Health,
    /// What else it has told.
    pub details: Details,
}

/// What the console shows beside a server's health. It comes from another machine, so every field is optional or bounded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Details {
    /// The product and its version.
    #[serde(default, deserialize_with = "wire::optional_text")]
    pub version: Option<String>,
    /// The number of znodes.
    pub znodes: Option<u64>,
    /// The epoch of the server's last leader.
    pub epoch: Option<u64>,
    /// The elections since its start.
    pub elections: Option<u64>,
    /// The time since its start.
    pub uptime_ms: Option<u64>,
    /// On a leader: its learners.
    pub learners: Option<Vec<Learner>>,
}

/// A learner as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Learner {
    /// Its id.
    pub id: ServerId,
    /// How far it has joined.
    pub role: LearnerRole,
    /// The number of proposals that a follower has not acknowledged. An observer acknowledges nothing.
    pub lag: Option<u64>,
}

/// What a learner is to its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LearnerRole {
    /// It is up to date, and votes.
    Follower,
    /// It is up to date, and has no vote.
    Observer,
    /// It is connected, but not up to date yet.
    #[serde(other)]
    Syncing,
}

/// One address, or one member that has several.
#[derive(Clone, Debug)]
pub struct Seen {
    /// What sentences call the server, such as "server 2", "this server" or its address.
    pub name: String,
    /// The member that the configuration has at this address. Otherwise the id that the server has told, if any.
    pub id: Option<ServerId>,
    /// Whether the operator has named the address. Another one may be a wrong guess.
    pub is_named: bool,
    /// What it has answered.
    pub answer: Answer,
    /// Whether the caller is a member, and has an election connection to this one.
    pub is_in_contact: bool,
    /// A lower bound on how many transactions this server lags behind the leader.
    pub lag: Option<u64>,
}

impl Seen {
    /// The report, whichever server has given it.
    pub fn report(&self) -> Option<&Report> {
        self.answer.as_deref().ok()
    }
}
