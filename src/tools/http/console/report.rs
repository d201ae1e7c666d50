//! A member's report of its own status. It is parsed from the JSON of `/console/api/member` or from the output of
//! `srvr`.
//!
//! Both formats are input from another machine and cannot be trusted. So every field is optional or bounded.

use serde_json::{Value, json};
use zoo_core::ids::{ServerId, Zxid};
use zoo_core::quorum::MEMBERS_MAX;
use zoo_runtime::admin::diagnosis::Diagnosis;
use zoo_runtime::admin::srvr::{NOT_SERVING, Srvr};

/// Maximum number of characters of a string in a member's report. Longer strings are truncated.
const TEXT_CHARS_MAX: usize = 80;

const WARNINGS_MAX: usize = 4;

/// A disk counts as nearly full if its free space is below both of these limits: the disk's size divided by
/// `DISK_FREE_PART`, and [`DISK_FREE_ENOUGH`] bytes.
const DISK_FREE_PART: u64 = 10;
const DISK_FREE_ENOUGH: u64 = 10 << 30;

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

    /// Parses a role that a member can report about itself.
    fn parse(name: &str) -> Option<Self> {
        use Role::{Follower, Leader, Looking, Observer, ReadOnly, Standalone, Syncing};
        let roles = [Standalone, Leader, Follower, Observer, Syncing, Looking, ReadOnly];
        roles.into_iter().find(|role| role.name() == name)
    }
}

/// The available bytes and the size of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Space {
    pub(super) free: u64,
    pub(super) total: u64,
}

impl Space {
    pub(super) fn is_low(self) -> bool {
        self.free < (self.total / DISK_FREE_PART).min(DISK_FREE_ENOUGH)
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
/// `version`, `zxid`, `connections` and `znodes`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) role: Role,
    pub(super) version: Option<String>,
    pub(super) zxid: Option<Zxid>,
    pub(super) connections: Option<u64>,
    pub(super) znodes: Option<u64>,
    pub(super) id: Option<ServerId>,
    pub(super) epoch: Option<u64>,
    pub(super) elections: Option<u64>,
    pub(super) uptime_ms: Option<u64>,
    /// The name of the I/O backend.
    pub(super) io: Option<String>,
    pub(super) disk: Option<Space>,
    /// Whether a log sync was slow recently.
    pub(super) is_disk_slow: bool,
    /// The member's other problems, each worded as a clause that can be inserted into a sentence.
    pub(super) warnings: Vec<String>,
    /// The member's trust state, and why it waits.
    pub(super) diagnosis: Option<Diagnosis>,
    /// The leader's learners. Only a leader's report has this list.
    pub(super) learners: Option<Vec<Learner>>,
}

impl Report {
    pub(super) fn to_json(&self) -> Value {
        let learner = |one: &Learner| json!({ "id": one.id.0, "role": one.role.name(), "lag": one.lag });
        let mut object = json!({
            "id": self.id.map(|id| id.0),
            "role": self.role.name(),
            "version": self.version,
            // Send the zxid as a string, because it can be too large for a JavaScript number.
            "zxid": self.zxid.map(|zxid| zxid.to_string()),
            "epoch": self.epoch,
            "connections": self.connections,
            "znodes": self.znodes,
            "elections": self.elections,
            "uptimeMs": self.uptime_ms,
            "io": self.io,
            "disk": self.disk.map(|disk| json!({ "free": disk.free, "total": disk.total })),
            "isDiskLow": self.disk.is_some_and(Space::is_low),
            "isDiskSlow": self.is_disk_slow,
            "warnings": self.warnings,
            "learners": self.learners.as_ref().map(|all| all.iter().map(learner).collect::<Vec<_>>()),
        });
        Diagnosis::add_to_json(self.diagnosis.as_ref(), &mut object);
        object
    }

    pub(super) fn from_json(value: &Value) -> Option<Self> {
        let learner = |one: &Value| {
            let role = Role::parse(one["role"].as_str()?)?;
            Some(Learner { id: ServerId(one["id"].as_i64()?), role, lag: one["lag"].as_u64() })
        };
        let warnings = value["warnings"].as_array().into_iter().flatten();
        let disk = value["disk"]["free"].as_u64().zip(value["disk"]["total"].as_u64());
        Some(Self {
            role: Role::parse(value["role"].as_str()?)?,
            version: value["version"].as_str().map(short),
            zxid: value["zxid"].as_str().and_then(parse_hex).map(Zxid),
            connections: value["connections"].as_u64(),
            znodes: value["znodes"].as_u64(),
            id: value["id"].as_i64().map(ServerId),
            epoch: value["epoch"].as_u64(),
            elections: value["elections"].as_u64(),
            uptime_ms: value["uptimeMs"].as_u64(),
            io: value["io"].as_str().map(short),
            disk: disk.map(|(free, total)| Space { free, total }),
            is_disk_slow: value["isDiskSlow"] == true,
            warnings: warnings.filter_map(Value::as_str).map(short).take(WARNINGS_MAX).collect(),
            diagnosis: Diagnosis::from_json(value),
            learners: value["learners"]
                .as_array()
                .map(|all| all.iter().take(MEMBERS_MAX).filter_map(learner).collect()),
        })
    }

    /// Parses the output of `srvr`. Returns `None` for any other text, such as the message that the command is not
    /// whitelisted.
    pub(super) fn from_srvr(text: &str) -> Option<Self> {
        if text.contains(NOT_SERVING) {
            return Some(Self { role: Role::Looking, ..Self::default() });
        }
        let Srvr { mode, version, zxid, connections, znodes } = Srvr::parse(text)?;
        Some(Self {
            role: Role::parse(mode)?,
            version: version.map(product),
            zxid,
            connections,
            znodes,
            ..Self::default()
        })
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
