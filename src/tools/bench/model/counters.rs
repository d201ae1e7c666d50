//! What the members have counted since their start, added up.

use zoo_runtime::client::HostPort;
use zoo_runtime::tls::Connector;

use super::sizes::Mean;
use crate::bench::mntr::Mntr;

#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) members: usize,
    pub(super) gets: f64,
    pub(super) lists: f64,
    /// With the other reads whose responses are small.
    pub(super) exists: f64,
    pub(super) has_multi_reads: bool,
    /// Whether a member is so old that it counts only the reads which succeed.
    pub(super) lacks_failed_reads: bool,
    /// The bytes of path, data or names, and stat, of each read.
    pub(super) read_bytes: Mean,
    /// The requests that have made a transaction.
    pub(super) updates: f64,
    pub(super) events: f64,
    /// The changes that have caused events, on the member with the most.
    pub(super) watched_changes: f64,
    pub(super) watches: f64,
    pub(super) connections: f64,
    pub(super) znodes: f64,
    /// That of the member that has run longest.
    pub(super) seconds: f64,
}

impl Counters {
    pub(super) fn ask(hosts: &[HostPort], tls: Option<&Connector>) -> Result<Self, String> {
        let mut counters = Self::default();
        for host in hosts {
            let mntr = Mntr::ask(host, tls).map_err(|problem| format!("{host}: {problem}"))?;
            if mntr.get("cnt_updatelatency").is_none() {
                return Err(format!(
                    "{host} does not count its requests: it must serve, and be ZooKeeper 3.6 or later"
                ));
            }
            counters.add(&mntr);
        }
        Ok(counters)
    }

    pub(super) fn add(&mut self, mntr: &Mntr) {
        let sum = |keys: &[&str]| keys.iter().filter_map(|key| mntr.get(key)).sum::<f64>();
        let sum_between = |start, end| mntr.between(start, end).map(|(_, number)| number).sum::<f64>();
        let reads =
            Mean { count: sum_between("cnt_", "_read_per_namespace"), sum: sum_between("sum_", "_read_per_namespace") };
        if mntr.get("op_count_get_data").is_some() {
            self.gets += sum(&["op_count_get_data", "op_count_multi_read"]);
            self.has_multi_reads |= sum(&["op_count_multi_read"]) > 0.0;
            self.lists += sum(&["op_count_get_children"]);
            self.exists += sum(&["op_count_exists", "op_count_get_acl", "op_count_sync"]);
        } else {
            let gets = sum(&["response_packet_cache_hits", "response_packet_cache_misses"]);
            let lists = sum(&["response_packet_get_children_cache_hits", "response_packet_get_children_cache_misses"]);
            self.gets += gets;
            // The others are `exists`, or a `getChildren` without a stat.
            let others = (reads.count - gets - lists).max(0.0);
            self.lists += lists + others / 2.0;
            self.exists += others / 2.0;
            self.lacks_failed_reads = true;
        }
        self.members += 1;
        self.read_bytes = [self.read_bytes, reads].into_iter().sum();
        self.updates += sum(&["cnt_updatelatency"]);
        self.events += sum_between("sum_node_", "_watch_count");
        self.watched_changes = self.watched_changes.max(sum_between("cnt_node_", "_watch_count"));
        self.watches += sum(&["watch_count"]);
        // One of them has asked for these counters.
        self.connections += (sum(&["num_alive_connections"]) - 1.0).max(0.0);
        self.znodes = self.znodes.max(sum(&["znode_count"]));
        self.seconds = self.seconds.max(sum(&["uptime"]) / 1e3);
    }
}
