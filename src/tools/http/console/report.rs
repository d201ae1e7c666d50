//! A member's report of its own status. It is parsed from the JSON of `/console/api/member` or from the output of
//! `srvr`.
//!
//! Both formats are input from another machine and cannot be trusted. So every field is optional or bounded.

use serde_json::{Value, json};
use zoo_core::ids::{ServerId, Zxid};
use zoo_core::quorum::MEMBERS_MAX;
use zoo_runtime::admin::health::{self, Health, State};
use zoo_runtime::admin::srvr::Srvr;

/// Maximum number of characters of a string in a member's report. Longer strings are truncated.
const TEXT_CHARS_MAX: usize = 80;

/// The state of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Role {
    Standalone,
    Leader,
    Follower,
    Observer,
    /// Connected to the leader, but not up to date yet.
    Syncing,
    /// Running without a leader.
    Looking,
    /// Like `Looking`, but serving reads.
    ReadOnly,
    /// Not connected to the leader, for an unknown reason.
    Disconnected,
    /// The member accepts connections but does not answer.
    Unresponsive,
    /// The member does not accept connections.
    Down,
    /// The console has no way to ask the member for its state.
    #[default]
    Unknown,
}

impl Role {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Standalone => "standalone",
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Observer => "observer",
            Self::Syncing => "syncing",
            Self::Looking => "looking",
            Self::ReadOnly => "read-only",
            Self::Disconnected => "disconnected",
            Self::Unresponsive => "unresponsive",
            Self::Down => "down",
            Self::Unknown => "unknown",
        }
    }

    /// Whether the member has a leader and is up to date.
    pub(super) const fn is_in_service(self) -> bool {
        matches!(self, Self::Leader | Self::Follower | Self::Observer)
    }

    /// The role of a member that has reported this health.
    const fn of(health: &Health) -> Self {
        match (health.role, health.state) {
            (Some(health::Role::Standalone), _) => Self::Standalone,
            (Some(health::Role::Leader), _) => Self::Leader,
            (Some(health::Role::Follower), _) => Self::Follower,
            (Some(health::Role::Observer), _) => Self::Observer,
            (None, State::Synchronizing) => Self::Syncing,
            (None, State::ReadOnly) => Self::ReadOnly,
            (None, _) => Self::Looking,
        }
    }

    /// Parses a role that a leader can report about a learner.
    fn parse(name: &str) -> Option<Self> {
        [Self::Follower, Self::Observer, Self::Syncing].into_iter().find(|role| role.name() == name)
    }
}

/// A learner as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Learner {
    pub(super) id: ServerId,
    pub(super) role: Role,
    /// The number of proposals that the learner has not acknowledged. `None` for an observer, which acknowledges
    /// nothing.
    pub(super) lag: Option<u64>,
}

/// The status that a member reports about itself. A report that is parsed from `srvr` output fills only `role`,
/// `health`, `version` and `znodes`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) role: Role,
    /// `None` if the member has reported nothing, and `role` is inferred.
    pub(super) health: Option<Health>,
    pub(super) version: Option<String>,
    pub(super) znodes: Option<u64>,
    pub(super) epoch: Option<u64>,
    pub(super) elections: Option<u64>,
    pub(super) uptime_ms: Option<u64>,
    /// The leader's learners. Only a leader's report has this list.
    pub(super) learners: Option<Vec<Learner>>,
}

impl Report {
    pub(super) fn new(health: Health) -> Self {
        Self { role: Role::of(&health), health: Some(health), ..Self::default() }
    }

    pub(super) fn id(&self) -> Option<ServerId> {
        self.health.as_ref()?.id
    }

    pub(super) fn zxid(&self) -> Option<Zxid> {
        self.health.as_ref()?.zxid
    }

    /// The body of the health probes, with the console's role and further keys.
    pub(super) fn to_json(&self) -> Value {
        let learner = |one: &Learner| json!({ "id": one.id.0, "role": one.role.name(), "lag": one.lag });
        let mut object = self.health.as_ref().map_or_else(|| json!({}), Health::to_json);
        object["role"] = json!(self.role.name());
        object["version"] = json!(self.version);
        object["znodes"] = json!(self.znodes);
        object["epoch"] = json!(self.epoch);
        object["elections"] = json!(self.elections);
        object["uptimeMs"] = json!(self.uptime_ms);
        object["learners"] = json!(self.learners.as_ref().map(|all| all.iter().map(learner).collect::<Vec<_>>()));
        object
    }

    pub(super) fn from_json(value: &Value) -> Option<Self> {
        let learner = |one: &Value| {
            let role = Role::parse(one["role"].as_str()?)?;
            Some(Learner { id: ServerId(one["id"].as_i64()?), role, lag: one["lag"].as_u64() })
        };
        Some(Self {
            version: value["version"].as_str().map(short),
            znodes: value["znodes"].as_u64(),
            epoch: value["epoch"].as_u64(),
            elections: value["elections"].as_u64(),
            uptime_ms: value["uptimeMs"].as_u64(),
            learners: value["learners"]
                .as_array()
                .map(|all| all.iter().take(MEMBERS_MAX).filter_map(learner).collect()),
            ..Self::new(Health::from_json(value)?)
        })
    }

    /// Parses the output of `srvr`. Returns `None` for any other text, such as the message that the command is not
    /// whitelisted.
    pub(super) fn from_srvr(text: &str) -> Option<Self> {
        let srvr = Srvr::parse(text);
        let (version, znodes) = (srvr.and_then(|srvr| srvr.version).map(product), srvr.and_then(|srvr| srvr.znodes));
        Some(Self { version, znodes, ..Self::new(Health::from_srvr(text)?) })
    }
}

/// Parses a zxid or session id such as `0x1f`.
pub(super) fn parse_hex(text: &str) -> Option<i64> {
    u64::from_str_radix(text.strip_prefix("0x")?, 16).ok().map(u64::cast_signed)
}

/// Extracts the product name and version from the version line that `srvr` prints. Both Apache and zoo-server start
/// that line with a ZooKeeper version number. So zoo-server is recognized by the text `-zoo-server-` after that number.
fn product(line: &str) -> String {
    let full = line.split_once(',').map_or(line, |(full, _)| full);
    short(&match full.split_once("-zoo-server-") {
        Some((_, own)) => format!("zoo-server {own}"),
        None => format!("ZooKeeper {}", full.split_once('-').map_or(full, |(release, _)| release)),
    })
}

fn short(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}
