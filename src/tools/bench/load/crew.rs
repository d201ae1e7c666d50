//! Divides a load among sets of connections. Plain requests share one set. Each task that follows a recipe has its own.

use super::{Load, Task};
use crate::bench::op::Op;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::bench) enum Role {
    Requests,
    /// Deletes znodes that are created outside the measurement.
    Deletes,
    Watch,
    Lock,
    Election,
    Session,
    Connect,
}

/// Connections that have one role, and their own threads.
#[derive(Clone, Copy, Debug)]
pub(in crate::bench) struct Crew {
    pub(in crate::bench) role: Role,
    /// The index of its group. Plain requests use all groups.
    pub(in crate::bench) group: usize,
    pub(in crate::bench) connections: u32,
    /// Its part of the rate.
    pub(in crate::bench) share: f64,
    /// The operations that count toward throughput and the overall latency.
    pub(in crate::bench) headline: &'static [Op],
    /// How many of those one request of the schedule causes.
    pub(in crate::bench) operations_per_request: u32,
}

impl Role {
    pub(in crate::bench) const fn of(task: Task) -> Self {
        match task {
            Task::Watch => Self::Watch,
            Task::Lock => Self::Lock,
            Task::Election => Self::Election,
            Task::Session => Self::Session,
            Task::Connect => Self::Connect,
            Task::Get
            | Task::Exists
            | Task::Children
            | Task::Set
            | Task::Multi
            | Task::Create
            | Task::Delete
            | Task::Ephemeral => Self::Requests,
        }
    }

    /// Whether the limit of outstanding requests applies.
    pub(in crate::bench) const fn pipelines(self) -> bool {
        matches!(self, Self::Requests | Self::Deletes)
    }

    /// Whether it opens and closes its sessions itself.
    pub(in crate::bench) const fn churns(self) -> bool {
        matches!(self, Self::Election | Self::Session | Self::Connect)
    }

    /// Whether its connections share a state, and so must share a thread.
    pub(in crate::bench) const fn needs_one_thread(self) -> bool {
        matches!(self, Self::Watch | Self::Lock | Self::Election)
    }

    const fn headline(self) -> &'static [Op] {
        match self {
            Self::Requests => &[Op::Get, Op::Set, Op::Create, Op::Delete, Op::Exists, Op::Children, Op::Multi],
            Self::Deletes => &[Op::Delete],
            Self::Watch => &[Op::Set],
            Self::Lock => &[Op::Lock],
            Self::Election => &[Op::Election],
            Self::Session => &[Op::Session],
            Self::Connect => &[Op::Connect],
        }
    }
}

impl Load {
    /// The crews of a load that has passed its check. That of the plain requests comes first.
    pub(in crate::bench) fn crews(&self) -> Vec<Crew> {
        let total: f64 = self.tasks().map(|(.., weight)| weight).sum();
        let crew = |role: Role, group, connections, weight: f64| Crew {
            role,
            group,
            connections,
            share: weight / total,
            headline: role.headline(),
            operations_per_request: 1,
        };
        let (plain, recipes): (Vec<_>, Vec<_>) =
            self.tasks().partition(|(_, task, _)| Role::of(*task) == Role::Requests);
        let mut crews = Vec::new();
        if let Some((group, ..)) = plain.first() {
            let role = if self.only_deletes() { Role::Deletes } else { Role::Requests };
            crews.push(crew(role, *group, self.connections, plain.iter().map(|(.., weight)| weight).sum()));
        }
        for (group, task, weight) in recipes {
            let writers = u32::from(task == Task::Watch);
            crews.push(crew(Role::of(task), group, self.znodes[group].clients + writers, weight));
        }
        // Alone, watches are judged by their events. In a mix, those would outnumber the requests.
        if let [only @ Crew { role: Role::Watch, .. }] = &mut crews[..] {
            only.headline = &[Op::Event];
            only.operations_per_request = only.connections - 1;
        }
        crews
    }
}
