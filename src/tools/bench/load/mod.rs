//! What a benchmark does: groups of znodes, and the weights of the tasks on each group. A workload of the command line
//! is such a load too.

mod crew;
mod file;

use std::collections::BTreeMap;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

pub(super) use self::crew::{Crew, Role};
use super::digits::DIGITS;
use super::keys::Distribution;
use super::values::Kind;

pub(super) const CONNECTIONS_MAX: u32 = 1_000_000;
pub(super) const ZNODES_MAX: u32 = 100_000_000;
pub(super) const BYTES_MAX: u32 = 64 << 20;
pub(super) const MULTI_OPS_MAX: u32 = 10_000;
pub(super) const DEPTH_MAX: u32 = 64;
pub(super) const PATH_BYTES_MAX: u32 = 4096;
pub(super) const WATCHES_MAX: u32 = 1_000_000;
const GROUPS_MAX: usize = 100;
const MULTI_BYTES_MAX: u64 = 1 << 30;

/// The guide describes each field, under "Load files".
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Load {
    /// Requests per second, unless the command line decides. Without it, the load runs as fast as it can.
    #[serde(deserialize_with = "rate")]
    pub(super) rate: Option<f64>,
    #[serde(deserialize_with = "within::<_, 1, CONNECTIONS_MAX>")]
    pub(super) connections: u32,
    #[serde(deserialize_with = "within::<_, 1, CONNECTIONS_MAX>")]
    pub(super) outstanding: u32,
    /// The names in a path, below the root.
    #[serde(deserialize_with = "within::<_, 1, DEPTH_MAX>")]
    pub(super) depth: u32,
    /// Shorter paths are padded to this length.
    #[serde(deserialize_with = "within::<_, 0, PATH_BYTES_MAX>")]
    pub(super) path_bytes: u32,
    pub(super) distribution: Distribution,
    pub(super) znodes: Vec<Group>,
}

/// Znodes with equal sizes.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Group {
    #[serde(deserialize_with = "within::<_, 0, ZNODES_MAX>")]
    pub(super) count: u32,
    #[serde(deserialize_with = "within::<_, 0, BYTES_MAX>")]
    pub(super) bytes: u32,
    pub(super) values: Kind,
    /// The children of each znode, and the length of their names.
    #[serde(deserialize_with = "within::<_, 0, ZNODES_MAX>")]
    pub(super) list_length: u32,
    #[serde(deserialize_with = "within::<_, { DIGITS as u32 }, PATH_BYTES_MAX>")]
    pub(super) name_bytes: u32,
    #[serde(deserialize_with = "within::<_, 1, MULTI_OPS_MAX>")]
    pub(super) multi_ops: u32,
    /// The watchers, contenders or short sessions of a task that has connections of its own.
    #[serde(deserialize_with = "within::<_, 1, CONNECTIONS_MAX>")]
    pub(super) clients: u32,
    pub(super) weights: BTreeMap<Task, Weight>,
}

/// What a request of the schedule does. Each has a workload of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Task {
    Get,
    Exists,
    Children,
    Set,
    Multi,
    Create,
    Delete,
    Ephemeral,
    Watch,
    Lock,
    Election,
    Session,
    Connect,
}

/// How often a task occurs, relative to all others of the load.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(try_from = "f64")]
pub(super) struct Weight(pub(super) f64);

impl TryFrom<f64> for Weight {
    type Error = &'static str;

    fn try_from(weight: f64) -> Result<Self, Self::Error> {
        if (0.0..=1e15).contains(&weight) { Ok(Self(weight)) } else { Err("expected a weight of 0 or more") }
    }
}

fn within<'de, D: Deserializer<'de>, const MIN: u32, const MAX: u32>(input: D) -> Result<u32, D::Error> {
    let number = u32::deserialize(input).ok().filter(|number| (MIN..=MAX).contains(number));
    number.ok_or_else(|| D::Error::custom(format!("expected a whole number from {MIN} to {MAX}")))
}

fn rate<'de, D: Deserializer<'de>>(input: D) -> Result<Option<f64>, D::Error> {
    let rate = f64::deserialize(input).ok().filter(|rate| (1e-3..=1e9).contains(rate));
    rate.map(Some).ok_or_else(|| D::Error::custom("expected requests per second, from 0.001 to 1000000000"))
}

impl Default for Load {
    fn default() -> Self {
        Self {
            rate: None,
            connections: 32,
            outstanding: 32,
            depth: 1,
            path_bytes: 0,
            distribution: Distribution::Uniform,
            znodes: Vec::new(),
        }
    }
}

impl Default for Group {
    fn default() -> Self {
        Self {
            count: 1000,
            bytes: 100,
            values: Kind::Opaque,
            list_length: 0,
            name_bytes: 10,
            multi_ops: 10,
            clients: 8,
            weights: BTreeMap::new(),
        }
    }
}

impl Task {
    /// Whether it works on the znodes of its group. The others create their own.
    pub(super) const fn uses_znodes(self) -> bool {
        matches!(self, Self::Get | Self::Exists | Self::Children | Self::Set | Self::Multi | Self::Watch)
    }
}

impl Group {
    pub(super) fn weight(&self, task: Task) -> f64 {
        self.weights.get(&task).map_or(0.0, |weight| weight.0)
    }

    /// The bytes of data in its longest request.
    pub(super) fn request_bytes(&self, overhead: u64) -> u64 {
        let writes = if self.weight(Task::Multi) > 0.0 { self.multi_ops } else { 1 };
        u64::from(writes) * (u64::from(self.bytes) + overhead)
    }

    fn problem(&self) -> Option<String> {
        let count = u64::from(self.count);
        if count == 0 && self.weights.iter().any(|(task, weight)| task.uses_znodes() && weight.0 > 0.0) {
            Some("these weights need znodes, but count is 0".to_owned())
        } else if count * u64::from(self.list_length) > ZNODES_MAX.into() {
            Some(format!("the znodes would have more than {ZNODES_MAX} children in all"))
        } else if self.request_bytes(0) > MULTI_BYTES_MAX {
            Some("a multi would have more than 1 GiB".to_owned())
        } else if self.weight(Task::Watch) > 0.0 && count * u64::from(self.clients) > WATCHES_MAX.into() {
            Some(format!("each client watches each znode, which makes more than {WATCHES_MAX} watches"))
        } else {
            None
        }
    }
}

/// Why a load cannot run, although each of its numbers is within its range.
#[derive(Debug)]
pub(super) struct Invalid {
    /// The group that shows it best.
    pub(super) group: usize,
    pub(super) problem: String,
}

impl Load {
    /// Each task that occurs, with the index of its group and its weight.
    pub(super) fn tasks(&self) -> impl Iterator<Item = (usize, Task, f64)> {
        let groups = self.znodes.iter().enumerate();
        let all =
            groups.flat_map(|(index, group)| group.weights.iter().map(move |(task, weight)| (index, *task, weight.0)));
        all.filter(|(.., weight)| *weight > 0.0)
    }

    /// The weight of a task in all groups.
    pub(super) fn weight(&self, task: Task) -> f64 {
        self.znodes.iter().map(|group| group.weight(task)).sum()
    }

    /// Whether `delete` is the only task. It then deletes the znodes of its group, which are created again and again.
    fn only_deletes(&self) -> bool {
        matches!(self.tasks().collect::<Vec<_>>()[..], [(index, Task::Delete, _)] if self.znodes[index].count > 0)
    }

    pub(super) fn check(&self) -> Result<(), Invalid> {
        let invalid = |group, problem: &str| Err(Invalid { group, problem: problem.to_owned() });
        if self.znodes.len() > GROUPS_MAX {
            return invalid(GROUPS_MAX, &format!("a load has at most {GROUPS_MAX} groups of znodes"));
        }
        if let Some((index, problem)) =
            self.znodes.iter().enumerate().find_map(|(at, group)| Some((at, group.problem()?)))
        {
            return invalid(index, &problem);
        }
        if self.tasks().next().is_none() {
            return invalid(
                0,
                "nothing to do: the load needs [[znodes]] with weights, such as weights = { get = 9, set = 1 }",
            );
        }
        // The margin is for the rounding of the sums.
        let deletes_too_much =
            self.weight(Task::Delete) > self.weight(Task::Create) * 1.000_001 && !self.only_deletes();
        match self.tasks().find(|(_, task, _)| *task == Task::Delete) {
            Some((index, ..)) if deletes_too_much => {
                invalid(index, "delete removes what create has made, so its weights must not exceed those of create")
            }
            _ => Ok(()),
        }
    }
}
