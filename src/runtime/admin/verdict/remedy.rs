//! Chooses the remedy for one server from what all servers report.
//!
//! A member without a leader cannot tell a lost quorum from its own isolation. Its own remedy is for a lost quorum, and can
//! lose writes beside a working one.

use std::collections::BTreeSet;

use zoo_core::ids::ServerId;
use zoo_core::replica::message::ServingState;
use zoo_core::wire::trust::Trust;

use super::Ensemble;
use super::server::Conjunction::And;
use super::server::{Server, listed};
use super::standing::Standing;
use crate::admin::diagnosis::{Cause, Wait};
use crate::admin::health::{Health, State, Warning};

const JOIN_QUORUM: &str =
    "The other members have a leader, so leave them as they are. If this member does not join them";

const CONNECT_VOTERS: &str = "Enough voters are running, so keep all data as it is. If they do not begin to serve";

const COMPARE_SETTINGS: &str = "Then read the members' logs, and compare their files myid, their member lists and their settings for TLS and SASL.";

const ASK_OTHERS: &str = "Change nothing before you know the state of the other members, because they may have a leader. If \
    they do not answer here, ask them from another machine. If they are lost for good, see \"Recover from a lost quorum\" \
    in the guide.";

const START_SERVER: &str = "If the server is down, read the end of its log, and start it. If it runs, check its address and the \
    network to it, and whether it is frozen.";

const STOP_STANDALONE: &str = "This server is standalone, so the writes of its clients do not reach the ensemble. If it should \
    be a member, stop it now, and check the server.N lines of its zoo.cfg.";

const NAME_OTHERS: &str = "If the server is down, start it. If it is a member of an ensemble, the others may still serve: \
    name all members with --server.";

const READ_LOG: &str = "Read the server's log. Apache's server gives the reason only there.";

impl Ensemble<'_> {
    /// What to do about the state of `server`. `None` if nothing is needed, or if the remedy of a warning says it.
    pub(super) fn remedy(&self, server: &Server<'_>) -> Option<String> {
        let is_beside_members = self.members().is_some() || self.servers.iter().any(Server::is_in_quorum);
        let health = server.seen.report().map(|report| &report.health);
        let fixed = match (server.standing, health) {
            (Standing::Down, _) if self.servers.len() == 1 && !self.is_alone() => NAME_OTHERS,
            (Standing::Down, _) => START_SERVER,
            (Standing::Reporting | Standing::Misplaced, Some(Health { role: Some(ServingState::Standalone), .. }))
                if is_beside_members =>
            {
                STOP_STANDALONE
            }
            (Standing::Misplaced, Some(health)) => {
                let id = server.id()?.0;
                let warning =
                    health.role.map(|_| " It is in the quorum under its wrong id, so writes may stop meanwhile.");
                return Some(format!(
                    "If this server is meant to be server {id}, stop it, write {id} into its file myid, and start it.{} \
                     Otherwise correct the address of server {id}.",
                    warning.unwrap_or_default()
                ));
            }
            (Standing::Reporting, Some(health)) => return self.of_report(health),
            _ => return None,
        };
        Some(fixed.to_owned())
    }

    fn of_report(&self, health: &Health) -> Option<String> {
        let Some(own) = health.explanation().filter(|_| health.state != State::Diverged) else {
            return health.remedy().or_else(|| (health.state == State::NotServing).then_some(READ_LOG)).map(Into::into);
        };
        let waits_for = &health.diagnosis.as_ref()?.waits_for;
        let needs_only_votes = own.wait == Wait::Election || own.cause == Cause::VoteIgnored;
        let check = |begin| format!("{begin}, check {}. {COMPARE_SETTINGS}", self.ports_to_check(health));
        let advice = if self.servers.iter().any(Server::is_in_quorum) {
            check(JOIN_QUORUM)
        } else if self.may_serve_elsewhere() {
            ASK_OTHERS.to_owned()
        } else if needs_only_votes && (self.are_running(waits_for) || self.could_elect()) {
            check(CONNECT_VOTERS)
        } else {
            return Some(own.remedy.clone());
        };
        let is_cause = |warning| matches!(warning, &Warning::DiskFull | &Warning::CredentialsRejected);
        (!health.warnings.iter().any(is_cause)).then_some(advice)
    }

    /// A member needs the election ports while it lacks votes, and then the leader's quorum port.
    fn ports_to_check(&self, health: &Health) -> String {
        let members = || self.members().into_iter().flat_map(|all| all.members.values());
        if let Some(leader) = health.leader {
            let address = members().find(|it| it.id == leader).and_then(|it| it.addresses.first());
            let address = address.map(|it| format!(", {}", it.quorum)).unwrap_or_default();
            return format!("the network to the quorum port of server {}{address}", leader.0);
        }
        let needed = || members().filter(|it| it.is_participant() || Some(it.id) == health.id);
        let ports = |is_election: bool| {
            let addresses = needed().filter_map(|it| it.addresses.first());
            let ports = Vec::from_iter(addresses.map(|it| if is_election { &it.election } else { &it.quorum }));
            if ports.is_empty() { String::new() } else { format!(" {}", listed(ports, And)) }
        };
        if health.diagnosis.as_ref().is_some_and(|it| it.waits_for.is_empty()) {
            format!("the network to the quorum ports{}, and then between the election ports", ports(false))
        } else {
            format!("the network between the election ports{}, and then to the quorum ports", ports(true))
        }
    }

    /// Whether a majority of the voters has answered, with votes that count. Apache's server gives no reason to doubt its own.
    fn could_elect(&self) -> bool {
        let counts = |health: &Health| {
            health.diagnosis.as_ref().map_or(health.state == State::NotServing, |it| it.trust == Trust::Complete)
        };
        let counting = self.servers.iter().filter(|server| server.health().is_some_and(counts));
        let ids: BTreeSet<_> = counting.filter_map(Server::id).collect();
        self.members().is_some_and(|all| all.contains_quorum(ids))
    }

    /// Whether all these members have answered.
    fn are_running(&self, ids: &[ServerId]) -> bool {
        ids.iter().all(|id| self.servers.iter().any(|server| server.id() == Some(*id) && server.health().is_some()))
    }
}
