//! Finds out whether members are still in touch with their quorum.
//!
//! Apache's members claim to serve for `syncLimit` ticks after they lose it. Ours report an overdue lease after a few
//! seconds, which is too late only for the question whether another member may stop.

use std::thread;
use std::time::Duration;

use tokio::time::timeout;
use zoo_runtime::admin::health::State;
use zoo_runtime::admin::verdict::Port;
use zoo_runtime::client::sasl::Sasl;

use super::view::Server;
use super::{Asked, Survey};
use crate::http::ask::{self, is_member};

/// The steps of one trial: two to find the client port, two sessions, and the end of the last one.
const STEPS_MAX: u32 = 5;

/// With the default tick, a member reports an overdue lease within this time after it was cut off.
const OVERDUE_AFTER: Duration = Duration::from_secs(5);

/// Which members get a trial.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::cli) enum Tried {
    Apache,
    All,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Trial {
    /// A `sync` has gone through the leader.
    Passed,
    Stalled,
    /// An obstacle on the way says nothing about the quorum.
    Impossible,
}

impl Survey {
    /// Opens a session on each of these serving members, from this answer on. One that lets it wait has an overdue lease.
    pub(in crate::cli) fn try_sessions(&mut self, first: usize, tried: Tried) {
        let is_ours = |asked: &Asked| asked.health().is_some_and(|it| it.diagnosis.is_some());
        let needs_trial = |asked: &Asked| {
            let serves = asked.health().is_some_and(|it| is_member(it) && it.state.accepts_writes());
            serves && (tried == Tried::All || !is_ours(asked))
        };
        let indexes = Vec::from_iter((first..self.asked.len()).filter(|&index| needs_trial(&self.asked[index])));
        let jobs = indexes.iter().map(|&index| {
            let asked = &self.asked[index];
            try_member(self.server(&asked.address), asked.port() == Some(Port::Admin))
        });
        let results = self.in_parallel(self.timeout.saturating_mul(STEPS_MAX), jobs);
        let mut is_unproved = false;
        for (index, result) in indexes.into_iter().zip(results) {
            let asked = &mut self.asked[index];
            let trial = result.unwrap_or(Trial::Impossible);
            is_unproved |= trial == Trial::Impossible && is_ours(asked);
            if let (Trial::Stalled, Ok(report)) = (trial, &mut asked.answer) {
                report.health.state = State::LeaseOverdue;
                asked.has_stalled = true;
            }
        }
        if is_unproved {
            // By then, a member that was cut off at the start says so itself, when its report is refreshed.
            thread::sleep(OVERDUE_AFTER.saturating_sub(self.begun.elapsed()));
        }
    }
}

async fn try_member(mut server: Server, is_admin_port: bool) -> Trial {
    if is_admin_port {
        let Some(client_port) = server.client_port().await else { return Trial::Impossible };
        if client_port.asker.send(&client_port.address, "srvr").await.is_err() {
            return Trial::Impossible;
        }
        server = client_port;
    }
    let trial = try_session(&server).await;
    // It may be the KDC that does not answer.
    let has_kerberos = matches!(server.credentials.sasl.take(), Some((Sasl::Ticket { .. }, _)));
    if trial == Trial::Stalled && has_kerberos { try_session(&server).await } else { trial }
}

async fn try_session(server: &Server) -> Trial {
    let builder = server.session();
    // A new session is a write. With local sessions it is not, but `sync` still goes to the leader.
    let open = ask::on_thread(move || builder.connect().map(|client| (client.sync("/").is_ok(), client)));
    let Ok(opened) = timeout(server.asker.timeout, open).await else { return Trial::Stalled };
    let has_synced = matches!(opened, Some(Ok((true, _))));
    // Closing it blocks.
    ask::on_thread(move || drop(opened)).await;
    if has_synced { Trial::Passed } else { Trial::Impossible }
}
