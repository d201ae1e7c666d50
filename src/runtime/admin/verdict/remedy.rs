//! Chooses the remedy for one server from what all servers report.
//!
//! A member without a leader cannot tell a lost quorum from its own isolation. Its own remedy is for a lost quorum, and can
//! lose writes beside a working one.

use zoo_core::ids::ServerId;

use super::Ensemble;
use super::server::Server;
use crate::admin::diagnosis::{START_OR_INITIALIZE, Wait};
use crate::admin::health::{State, Warning};

const AWAIT_CATCH_UP: &str = "Wait until this member has caught up. If this lasts, read its log and the leader's.";

const JOIN_QUORUM: &str = "The other members have a leader, so leave them as they are. If this member does not join them, \
    read its log and the leader's. Check the network between their election and quorum ports, and compare their member \
    lists and their settings for TLS and SASL.";

const CONNECT_VOTERS: &str = "The voters are running, so keep all data as it is. If they elect no leader, read their logs. \
    Check the network between their election and quorum ports, and compare their member lists and their settings for TLS \
    and SASL.";

const ASK_OTHERS: &str =
    "Change nothing before you know the state of the other members, because they may have a leader.";

impl Ensemble<'_> {
    /// What to do about the state of `server`. `None` if nothing is needed, or if the remedy of a warning says it.
    pub(super) fn remedy<'a>(&self, server: &'a Server) -> Option<&'a str> {
        let health = server.health()?;
        let Some(own) = health.explanation().filter(|_| health.state != State::Diverged) else {
            return health.remedy();
        };
        let is_cause = |warning| matches!(warning, &Warning::DiskFull | &Warning::CredentialsRejected);
        let needs_only_votes = own.wait == Wait::Election || own.remedy == START_OR_INITIALIZE;
        let advice = match health.state {
            State::Synchronizing if self.has_quorum() => AWAIT_CATCH_UP,
            _ if self.has_quorum() => JOIN_QUORUM,
            _ if self.may_serve_elsewhere() => ASK_OTHERS,
            _ if needs_only_votes && self.are_running(&health.diagnosis.as_ref()?.waits_for) => CONNECT_VOTERS,
            _ => return Some(&own.remedy),
        };
        Some(advice).filter(|_| !health.warnings.iter().any(is_cause))
    }

    /// Whether a server is in a quorum that has confirmed it lately. It may have a fault all the same.
    fn has_quorum(&self) -> bool {
        let mut reports = self.servers.iter().filter_map(Server::health);
        reports.any(|health| health.role.is_some() && health.voters.is_some() && health.state != State::LeaseOverdue)
    }

    /// Whether all these members have answered.
    fn are_running(&self, ids: &[ServerId]) -> bool {
        let answers = |id| self.servers.iter().filter_map(Server::health).any(|health| health.id == Some(id));
        ids.iter().copied().all(answers)
    }
}
