//! Decides whether the ensemble goes on without one of its members.

use zoo_core::ids::ServerId;
use zoo_core::quorum::Membership;
use zoo_core::replica::message::ServingState;

use super::Ensemble;
use super::seen::{Miss, Seen};
use super::server::{Conjunction, Server, names};
use super::standing::Scope;
use crate::admin::health::Warning;

/// Whether a member can be stopped. Each text is a clause in lower case that says why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CanStop {
    /// The other voters are in service, and form a quorum.
    Yes(String),
    /// They do not, or the member itself would not come back.
    No(String),
    /// It depends on members that could not be asked.
    Unknown(String),
}

impl CanStop {
    /// Judges the stop of member `id`. `seen` must include every member, with its id.
    pub fn of(seen: &[Seen], membership: &Membership, id: ServerId) -> Self {
        let ensemble = Ensemble::of(Scope::Ensemble(Some(membership)), seen);
        let servers = &ensemble.servers;
        // The leader's word counts for a voter that cannot be asked, unless a silent address may be that voter's.
        let is_complete = ensemble.synced_voters().is_some_and(|(synced, voters)| synced >= voters)
            && servers.iter().all(|server| server.id().is_some() || server.role().is_some());
        let others = || servers.iter().filter(|server| server.is_voter && server.id() != Some(id));
        // Nothing stands in for a named member. Its certificate may have expired.
        let may_be_fit = |server: &Server<'_>| {
            server.is_unasked() && !server.seen.is_named && server.seen.answer.as_ref().err() != Some(&Miss::Refused)
        };
        let is_fit = |server: &&Server<'_>| match server.health() {
            Some(health) if health.role == Some(ServingState::Standalone) => false,
            Some(health) => health.state.accepts_writes() && !health.warnings.iter().any(threatens_service),
            // A silent member may have hung a moment ago.
            None => is_complete && may_be_fit(server) && !server.seen.answer.as_ref().is_err_and(Miss::is_silence),
        };
        let is_unknown = |server: &&Server<'_>| may_be_fit(server) && !is_fit(server);
        let is_quorum = |with_unknown: bool| {
            let counted = others().filter(|server| is_fit(server) || with_unknown && is_unknown(server));
            membership.contains_quorum(counted.filter_map(Server::id))
        };
        let unfit = || others().filter(|server| !is_fit(server) && !is_unknown(server));
        let own = servers.iter().filter(|server| server.id() == Some(id)).filter_map(Server::health);
        let has = |warning| own.clone().any(|health| health.warnings.contains(&warning));
        if has(Warning::DataDamaged) {
            Self::No("its files are damaged or missing, so it may not start again".to_owned())
        } else if has(Warning::ReloadRefused) {
            Self::No("its certificate files or its JAAS file were refused, so it may not come back".to_owned())
        } else if is_quorum(false) {
            Self::Yes(format!("a quorum remains: {}", ids(others().filter(is_fit))))
        } else if is_quorum(true) {
            Self::Unknown(format!("the state of {} is unknown", ids(others().filter(is_unknown))))
        } else if unfit().next().is_some() {
            Self::No(format!("the quorum would depend on {}", ids(unfit())))
        } else {
            Self::No("the ensemble has too few voters to keep its quorum".to_owned())
        }
    }
}

fn ids<'a>(servers: impl Iterator<Item = &'a Server<'a>>) -> String {
    names(servers.filter_map(Server::id), Conjunction::And)
}

/// Whether a member with this warning may be unable to carry the writes.
const fn threatens_service(warning: &Warning) -> bool {
    matches!(warning, Warning::DiskFull | Warning::MemoryLow | Warning::CredentialsRejected | Warning::Unknown)
}
