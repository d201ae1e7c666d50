//! Chooses the remedy for one server from what all servers report.
//!
//! A member without a leader cannot tell a lost quorum from its own isolation. Its own remedy is for a lost quorum, and can
//! lose writes beside a working one.

use std::collections::BTreeSet;

use zoo_core::ids::ServerId;
use zoo_core::replica::message::ServingState;
use zoo_core::wire::trust::Trust;

use super::Ensemble;
use super::server::{Finding, Server};
use crate::admin::diagnosis::{START_OR_INITIALIZE, Wait};
use crate::admin::health::{Health, State, Warning};

const JOIN_QUORUM: &str = "The other members have a leader, so leave them as they are. If this member does not join them, \
    read its log and the leader's. Check the network between their election and quorum ports, and compare their files \
    myid, their member lists and their settings for TLS and SASL.";

const CONNECT_VOTERS: &str = "Enough voters are running, so keep all data as it is. If they do not begin to serve, read their \
    logs. Check the network between their election and quorum ports, and compare their files myid, their member lists and \
    their settings for TLS and SASL.";

const ASK_OTHERS: &str = "Change nothing before you know the state of the other members, because they may have a leader. If \
    they do not answer here, ask them from another machine. If they are lost for good, see \"Recover from a lost quorum\" \
    in the guide.";

const START_SERVER: &str =
    "If the server is down, start it. If it runs, check its address and the network to it, and whether it is frozen.";

const STOP_STANDALONE: &str = "This server is standalone, so the writes of its clients do not reach the ensemble. If it should \
    be a member, stop it now, and check the server.N lines of its zoo.cfg.";

const NAME_OTHERS: &str = "If the server is down, start it. If it is a member of an ensemble, the others may still serve: \
    name all members with --server.";

impl Ensemble<'_> {
    /// What to do about the state of `server`. `None` if nothing is needed, or if the remedy of a warning says it.
    pub(super) fn remedy<'a>(&self, server: &'a Server) -> Option<&'a str> {
        if server.finding == Finding::Unreachable {
            return Some(if self.servers.len() == 1 && !self.is_alone { NAME_OTHERS } else { START_SERVER });
        }
        let health = server.health()?;
        let is_member = |other: &Server| other.role().is_some_and(|role| role != ServingState::Standalone);
        if health.role == Some(ServingState::Standalone) && self.servers.iter().any(is_member) {
            return Some(STOP_STANDALONE);
        }
        let Some(own) = health.explanation().filter(|_| health.state != State::Diverged) else {
            return health.remedy();
        };
        let is_cause = |warning| matches!(warning, &Warning::DiskFull | &Warning::CredentialsRejected);
        let needs_only_votes = own.wait == Wait::Election || own.remedy == START_OR_INITIALIZE;
        let advice = if self.has_quorum() {
            JOIN_QUORUM
        } else if self.may_serve_elsewhere() {
            ASK_OTHERS
        } else if needs_only_votes && (self.are_running(&health.diagnosis.as_ref()?.waits_for) || self.could_elect()) {
            CONNECT_VOTERS
        } else {
            return Some(&own.remedy);
        };
        Some(advice).filter(|_| !health.warnings.iter().any(is_cause))
    }

    /// Whether a server is in a quorum that has confirmed it lately. It may have a fault all the same.
    fn has_quorum(&self) -> bool {
        let mut reports = self.servers.iter().filter_map(Server::health);
        reports.any(|health| health.role.is_some() && health.voters.is_some() && health.state != State::LeaseOverdue)
    }

    /// Whether a majority of the voters has answered, with votes that count.
    fn could_elect(&self) -> bool {
        let counts = |health: &&Health| health.diagnosis.as_ref().is_some_and(|it| it.trust == Trust::Complete);
        let voters = self.servers.iter().filter(|server| server.is_voter).filter_map(Server::health);
        let ids: BTreeSet<_> = voters.filter(counts).map(|health| health.id).collect();
        self.voters().is_some_and(|voters| ids.len() as u64 > voters / 2)
    }

    /// Whether all these members have answered.
    fn are_running(&self, ids: &[ServerId]) -> bool {
        let answers = |id| self.servers.iter().filter_map(Server::health).any(|health| health.id == Some(id));
        ids.iter().copied().all(answers)
    }
}
