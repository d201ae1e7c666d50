//! Describes a server's health. The description is the response body of `/health/live` and `/health/ready`. `zoo-server
//! status` shows it as one row.

use serde_json::{Value, json};
use zoo_core::ids::{ServerId, Zxid};

use super::diagnosis::{Diagnosis, Explanation};
use super::srvr::parse_zxid;

/// Whether a server serves clients, or why it does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The server is importing or recovering its data.
    Starting,
    /// The server has no leader.
    Electing,
    /// A leader was elected, and the members synchronize their data.
    Synchronizing,
    /// An established leader lacks committed writes of this member. The member stays out until an operator decides.
    Diverged,
    /// The server has no leader, and serves only read-only clients.
    ReadOnly,
    /// The server still has its role, but its leader or its quorum has stopped responding. It therefore holds back all
    /// responses to clients.
    LeaseExpired,
    /// The server is the leader, and accepts no clients because of `leaderServes=no`.
    LeaderOnly,
    /// The server serves clients.
    Serving,
    /// A disk operation has not finished, so writes and new sessions wait.
    DiskHanging,
    /// A shard thread or the replica thread is overloaded or blocked.
    Unresponsive,
    /// A shard or the replica has stopped making progress. Only this state calls for a restart.
    Stuck,
    /// The server is shutting down.
    Stopping,
    /// The server does not serve clients, and gives no reason. Only the `status` subcommand uses this state, because
    /// responses from a client port or from an Apache server contain no reason.
    NotServing,
}

impl State {
    const ALL: [Self; 13] = [
        Self::Starting,
        Self::Electing,
        Self::Synchronizing,
        Self::Diverged,
        Self::ReadOnly,
        Self::LeaseExpired,
        Self::LeaderOnly,
        Self::Serving,
        Self::DiskHanging,
        Self::Unresponsive,
        Self::Stuck,
        Self::Stopping,
        Self::NotServing,
    ];

    /// The state with this [name](Self::name).
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.name() == name)
    }

    /// The name of this state. It is stable, so scripts can rely on it.
    pub const fn name(self) -> &'static str {
        self.texts().0
    }

    /// The explanation for an operator.
    pub const fn reason(self) -> &'static str {
        self.texts().1
    }

    const fn texts(self) -> (&'static str, &'static str) {
        match self {
            Self::Starting => ("starting", "the server is loading its data"),
            Self::Electing => ("electing", "the server has no leader"),
            Self::Synchronizing => ("synchronizing", "a leader was elected and the members are synchronizing"),
            Self::Diverged => ("diverged", "the leader lacks committed writes of this server"),
            Self::ReadOnly => ("read_only", "the server has no leader and serves only read-only clients"),
            Self::LeaseExpired => ("lease_expired", "the leader or the quorum does not respond, so clients wait"),
            Self::LeaderOnly => ("leader_only", "the server leads and accepts no clients (leaderServes=no)"),
            Self::Serving => ("serving", "the server serves clients"),
            Self::DiskHanging => ("disk_hanging", "a disk operation has not finished, so writes wait"),
            Self::Unresponsive => ("unresponsive", "a server thread is overloaded or blocked"),
            Self::Stuck => ("stuck", "a server thread makes no progress; restart the server"),
            Self::Stopping => ("stopping", "the server is shutting down"),
            Self::NotServing => ("not_serving", "the server does not serve clients"),
        }
    }

    /// Whether the process should keep running.
    pub const fn is_live(self) -> bool {
        !matches!(self, Self::Stuck)
    }

    /// Whether the server serves all clients, not only read-only ones.
    pub const fn is_ready(self) -> bool {
        matches!(self, Self::Serving)
    }
}

/// A server's role, named as in the output of `srvr`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Not part of an ensemble.
    Standalone,
    /// The leader.
    Leader,
    /// A follower.
    Follower,
    /// An observer.
    Observer,
}

impl Role {
    /// The role with this [name](Self::name).
    pub fn parse(name: &str) -> Option<Self> {
        [Self::Standalone, Self::Leader, Self::Follower, Self::Observer].into_iter().find(|role| role.name() == name)
    }

    /// The name of the role, in lower case.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Standalone => "standalone",
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Observer => "observer",
        }
    }
}

/// The health of one server. A field is `None` if it is unknown or does not apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// The server's state, which shows whether it serves clients.
    pub state: State,
    /// The server's role. `None` until the server has synchronized.
    pub role: Option<Role>,
    /// The server's id in the ensemble.
    pub id: Option<ServerId>,
    /// The id of the server's leader.
    pub leader: Option<ServerId>,
    /// The last transaction that the server's clients can see.
    pub zxid: Option<Zxid>,
    /// The number of voters in the server's configuration.
    pub voters: Option<u64>,
    /// On a leader: the voters that have synchronized, including itself.
    pub synced_voters: Option<u64>,
    /// Open client connections.
    pub connections: Option<u64>,
    /// The I/O backend: `io_uring` or `epoll`.
    pub io: Option<String>,
    /// Problems that need an operator, whether or not the server is ready.
    pub warnings: Vec<String>,
    /// On a member: its trust state, and why it waits.
    pub diagnosis: Option<Diagnosis>,
}

impl Health {
    /// Creates a `Health` that has only a state. All other fields are empty.
    pub const fn new(state: State) -> Self {
        Self {
            state,
            role: None,
            id: None,
            leader: None,
            zxid: None,
            voters: None,
            synced_voters: None,
            connections: None,
            io: None,
            warnings: Vec::new(),
            diagnosis: None,
        }
    }

    /// The member's own explanation. `None` in a state that has another cause, such as a hanging disk.
    pub fn explanation(&self) -> Option<&Explanation> {
        use State::{Diverged, Electing, NotServing, ReadOnly, Synchronizing};
        let is_waiting = matches!(self.state, Electing | Synchronizing | Diverged | ReadOnly | NotServing);
        self.diagnosis.as_ref()?.explanation.as_ref().filter(|_| is_waiting)
    }

    /// The best explanation of the state for an operator.
    pub fn reason(&self) -> &str {
        self.explanation().map_or_else(|| self.state.reason(), |explanation| &explanation.reason)
    }

    /// The health as a JSON object, which has the same keys in every state.
    pub fn to_json(&self) -> Value {
        let mut object = json!({
            "live": self.state.is_live(),
            "ready": self.state.is_ready(),
            "state": self.state.name(),
            "reason": self.state.reason(),
            "role": self.role.map(Role::name),
            "id": self.id.map(|id| id.0),
            "leader": self.leader.map(|id| id.0),
            "zxid": self.zxid.map(|zxid| zxid.to_string()),
            "voters": self.voters,
            "synced_voters": self.synced_voters,
            "connections": self.connections,
            "io": self.io,
            "warnings": self.warnings,
        });
        let explanation = self.explanation().cloned();
        let diagnosis = self.diagnosis.clone().map(|diagnosis| Diagnosis { explanation, ..diagnosis });
        Diagnosis::add_to_json(diagnosis.as_ref(), &mut object);
        object
    }

    /// The reverse of [`Health::to_json`]. Returns `None` if the object has no known state.
    pub fn from_json(object: &Value) -> Option<Self> {
        let warnings = object["warnings"].as_array().into_iter().flatten();
        Some(Self {
            state: State::parse(object["state"].as_str()?)?,
            role: object["role"].as_str().and_then(Role::parse),
            id: object["id"].as_i64().map(ServerId),
            leader: object["leader"].as_i64().map(ServerId),
            zxid: object["zxid"].as_str().and_then(parse_zxid),
            voters: object["voters"].as_u64(),
            synced_voters: object["synced_voters"].as_u64(),
            connections: object["connections"].as_u64(),
            io: object["io"].as_str().map(str::to_owned),
            warnings: warnings.filter_map(Value::as_str).map(str::to_owned).collect(),
            diagnosis: Diagnosis::from_json(object),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_keeps_every_state_and_field() {
        for state in State::ALL {
            let health = Health {
                state,
                role: Some(Role::Leader),
                id: Some(ServerId(1)),
                leader: Some(ServerId(2)),
                zxid: Some(Zxid(0x3_0000_001f)),
                voters: Some(5),
                synced_voters: Some(4),
                connections: Some(6),
                io: Some("epoll".to_owned()),
                warnings: vec!["full".to_owned()],
                diagnosis: Some(Diagnosis::default()),
            };
            assert_eq!(Health::from_json(&health.to_json()), Some(health));
            assert_eq!(Health::from_json(&Health::new(state).to_json()), Some(Health::new(state)));
        }
        assert_eq!(Health::from_json(&json!(["serving"])), None);
    }

    #[test]
    fn the_guide_lists_every_state() {
        let guide = include_str!("../../guide/monitoring.md");
        State::ALL.iter().for_each(|state| assert!(guide.contains(&format!("| `{}` |", state.name())), "{state:?}"));
    }
}
