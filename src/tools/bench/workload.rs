//! The loads that have a name on the command line.

use clap::ValueEnum;

use super::load::{Group, Load, Task, Weight};

/// The kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Workload {
    /// getData requests on the keys (the benchmark's znodes; --keys sets their number)
    Get,
    /// setData of keys
    Set,
    /// create requests, with a separate parent znode for each connection
    Create,
    /// delete requests on the --keys znodes; once all are deleted, they are recreated outside the measurement
    Delete,
    /// exists requests on the keys
    Exists,
    /// getChildren2 of keys; --children sets the number of children per key
    Children,
    /// getData and setData of keys; --write-percent sets the share of writes
    Mix,
    /// RaftKeeper's mix: 45 % getChildren2 of one znode with 100 names of 50 bytes, 45 % getData and 8 % setData of keys,
    /// 1 % create and 1 % delete
    ListMix,
    /// multi with --multi-ops setData operations; each multi counts as one operation
    Multi,
    /// Alternating create and delete of ephemeral znodes
    Ephemeral,
    /// Session lifecycle: each connection repeatedly connects, creates an ephemeral znode and closes
    Session,
    /// Repeated setData on one watched znode (--watchers sets the number of watching connections); measures the latency
    /// of each event
    Watch,
    /// Open and close sessions as fast as possible, --connections at a time
    Connect,
    /// The lock recipe: --connections contenders take one lock in turn; measures the time to get it
    Lock,
    /// The election recipe: each leader of --connections contenders closes its session at once; measures the time until
    /// the next one leads
    Election,
    /// Resembles Kafka while it creates topics; --print-load shows the details
    Kafka,
    /// Resembles Pulsar while it starts and creates namespaces
    Pulsar,
    /// Resembles SolrCloud while it starts and creates a collection
    Solr,
    /// Resembles ClickHouse while it inserts into a replicated table
    Clickhouse,
}

/// What the command line says about a workload that has no file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    pub(super) connections: u32,
    pub(super) keys: Option<u32>,
    pub(super) data: u32,
    pub(super) write_percent: u32,
    pub(super) multi_ops: u32,
    pub(super) children: u32,
    pub(super) watchers: u32,
}

impl Workload {
    /// The workload's name, as written on the command line.
    pub(super) fn name(self) -> String {
        self.to_possible_value().expect("every workload has a name").get_name().to_owned()
    }

    /// The load file of a workload that resembles an application.
    pub(super) const fn file(self) -> Option<&'static str> {
        match self {
            Self::Kafka => Some(include_str!("load/kafka.toml")),
            Self::Pulsar => Some(include_str!("load/pulsar.toml")),
            Self::Solr => Some(include_str!("load/solr.toml")),
            Self::Clickhouse => Some(include_str!("load/clickhouse.toml")),
            _ => None,
        }
    }

    /// Whether it chooses among existing znodes.
    pub(super) const fn chooses_keys(self) -> bool {
        matches!(self, Self::Get | Self::Set | Self::Exists | Self::Children | Self::Mix | Self::ListMix | Self::Multi)
    }

    /// Whether `--outstanding` applies. The other workloads send one request at a time.
    pub(super) const fn pipelines(self) -> bool {
        !matches!(self, Self::Session | Self::Watch | Self::Connect | Self::Lock | Self::Election)
    }

    pub(super) fn load(self, sizes: Sizes) -> Load {
        let keys = sizes.keys.unwrap_or(if self == Self::Delete { 100_000 } else { 1000 });
        let group = |count, weights: &[(Task, u32)]| Group {
            count,
            bytes: sizes.data,
            weights: weights.iter().map(|(task, weight)| (*task, Weight((*weight).into()))).collect(),
            ..Group::default()
        };
        let on_keys = |task| group(keys, &[(task, 100)]);
        let recipe = |task| Group { clients: sizes.connections, ..group(0, &[(task, 100)]) };
        let znodes = match self {
            Self::Get => vec![on_keys(Task::Get)],
            Self::Set => vec![on_keys(Task::Set)],
            Self::Exists => vec![on_keys(Task::Exists)],
            Self::Delete => vec![on_keys(Task::Delete)],
            Self::Children => vec![Group { list_length: sizes.children, ..on_keys(Task::Children) }],
            Self::Multi => vec![Group { multi_ops: sizes.multi_ops, ..on_keys(Task::Multi) }],
            Self::Mix => vec![group(keys, &[(Task::Get, 100 - sizes.write_percent), (Task::Set, sizes.write_percent)])],
            Self::ListMix => vec![
                group(keys, &[(Task::Get, 45), (Task::Set, 8), (Task::Create, 1), (Task::Delete, 1)]),
                Group { list_length: 100, name_bytes: 50, ..group(1, &[(Task::Children, 45)]) },
            ],
            Self::Create => vec![group(0, &[(Task::Create, 100)])],
            Self::Ephemeral => vec![group(0, &[(Task::Ephemeral, 100)])],
            Self::Watch => vec![Group { clients: sizes.watchers, ..group(1, &[(Task::Watch, 100)]) }],
            Self::Session => vec![recipe(Task::Session)],
            Self::Connect => vec![recipe(Task::Connect)],
            Self::Lock => vec![recipe(Task::Lock)],
            Self::Election => vec![recipe(Task::Election)],
            Self::Kafka | Self::Pulsar | Self::Solr | Self::Clickhouse => {
                return Load::parse(self.file().expect("these have a file")).expect("the shipped loads are valid");
            }
        };
        Load { znodes, ..Load::default() }
    }
}
