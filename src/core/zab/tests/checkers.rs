//! Checks ZAB's safety invariants in the simulated ensemble, such as agreement, total order and durability. The
//! checkers see only logs and disks, not the internals of the state machines.

use std::collections::BTreeSet;

use super::cluster::{Cluster, Node};
use super::records::Txn;
use crate::ids::{Epoch, ServerId};

impl Cluster {
    /// Checks that a newly established leader's history contains all commits of earlier epochs. That whole history then
    /// counts as committed.
    ///
    /// Sometimes a slow leader becomes established later than the leader of a newer epoch. The slow leader can then
    /// commit nothing new, so its history must be a prefix of what the cluster has already committed.
    pub(super) fn check_established(&mut self, id: ServerId, epoch: Epoch) {
        let needed = self.growth.iter().filter(|(earlier, _)| *earlier < epoch).map(|(_, len)| *len).max().unwrap_or(0);
        let log = self.nodes[&id].log.clone();
        assert!(
            log.starts_with(&self.canonical[..needed]),
            "leader {} lacks committed records: its log ends at {:?}, last commit {:?}",
            id.0,
            log.last(),
            self.canonical.last()
        );
        self.committed(id, epoch, &log);
    }

    /// Checks agreement and total order. The records that a leader has committed must either extend the cluster's
    /// committed history or be a prefix of it. A prefix is possible because an old leader can receive late ACKs after
    /// its successor has committed more records.
    pub(super) fn check_leader(&mut self, id: ServerId, epoch: Epoch) {
        let tree = self.nodes[&id].log[..self.nodes[&id].applied].to_vec();
        self.committed(id, epoch, &tree);
    }

    fn committed(&mut self, id: ServerId, epoch: Epoch, history: &[Txn]) {
        if history.len() > self.canonical.len() {
            assert!(history.starts_with(&self.canonical), "server {} commits another history", id.0);
            self.marks.committed += history.len() - self.canonical.len();
            self.canonical = history.to_vec();
            self.check_durability();
        } else {
            assert!(self.canonical.starts_with(history), "server {} commits another history", id.0);
        }
        self.growth.push((epoch, history.len()));
    }

    /// Checks that a learner serves only committed transactions.
    pub(super) fn check_learner(&mut self, id: ServerId) {
        let tree = &self.nodes[&id].log[..self.nodes[&id].applied];
        let begin = tree.len().saturating_sub(8);
        assert!(
            tree.len() <= self.canonical.len() && tree[begin..] == self.canonical[begin..tree.len()],
            "server {} exposes uncommitted records: {:?} beyond {:?}",
            id.0,
            tree.last(),
            self.canonical.last()
        );
        if tree.len() <= 8 || self.random.chance(5) {
            assert!(self.canonical.starts_with(tree), "server {} shows another history", id.0);
        }
    }

    /// Checks that every committed transaction is on the disks of a quorum, and that every promise is on disk.
    pub(super) fn check_durability(&self) {
        for (id, Node { disk, .. }) in &self.nodes {
            assert!(disk.accepted >= disk.promised, "server {} has forgotten its promise of {:?}", id.0, disk.promised);
        }
        let contains = |node: &Node| node.disk.log.starts_with(&self.canonical);
        let holders: BTreeSet<_> = self.nodes.iter().filter(|(_, node)| contains(node)).map(|(id, _)| *id).collect();
        assert!(
            self.membership.contains_quorum(holders.iter().copied()),
            "only {holders:?} hold the committed records up to {:?}",
            self.canonical.last()
        );
    }

    /// Checks that a server is up to date when it answers a `sync` request. It must have applied every transaction that
    /// any server had committed before the request.
    pub(super) fn check_sync(&mut self, id: ServerId) {
        self.marks.syncs += 1;
        let node = self.node(id);
        let wanted = node.syncs.pop_front().expect("a sync is answered once");
        assert!(node.applied >= wanted, "a sync was answered at {} of {wanted}", node.applied);
    }
}
