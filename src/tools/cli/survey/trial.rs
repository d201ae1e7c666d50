//! Finds out whether Apache's members are still in touch with their quorum.
//!
//! Our members report an overdue lease soon after they lose it. Apache's claim to serve for `syncLimit` ticks.

use tokio::time::timeout;
use zoo_runtime::admin::health::State;
use zoo_runtime::admin::verdict::Port;
use zoo_runtime::client::sasl::Sasl;

use super::view::Server;
use super::{Asked, Survey};
use crate::http::ask::{self, is_member};

/// The steps of one trial: two to find the client port, two sessions, and the end of the last one.
const STEPS_MAX: u32 = 5;

impl Survey {
    /// Opens a session on each of Apache's serving members, from this answer on. One that lets it wait has an overdue lease.
    pub(in crate::cli) fn try_sessions(&mut self, first: usize) {
        let needs_trial = |asked: &Asked| {
            asked.health().is_some_and(|it| it.diagnosis.is_none() && is_member(it) && it.state.accepts_writes())
        };
        let tried = Vec::from_iter((first..self.asked.len()).filter(|&index| needs_trial(&self.asked[index])));
        let jobs = tried.iter().map(|&index| {
            let asked = &self.asked[index];
            stalls(self.server(&asked.address), asked.port() == Some(Port::Admin))
        });
        let results = self.in_parallel(self.timeout.saturating_mul(STEPS_MAX), jobs);
        for (index, result) in tried.into_iter().zip(results) {
            let asked = &mut self.asked[index];
            if let (Ok(true), Ok(report)) = (result, &mut asked.answer) {
                (report.health.state, asked.has_stalled) = (State::LeaseOverdue, true);
            }
        }
    }
}

/// Whether the server lets a session wait. An obstacle on the way there says nothing about its quorum.
async fn stalls(mut server: Server, is_admin_port: bool) -> bool {
    if is_admin_port {
        let Some(client_port) = server.client_port().await else { return false };
        if client_port.asker.send(&client_port.address, "srvr").await.is_err() {
            return false;
        }
        server = client_port;
    }
    if !lets_session_wait(&server).await {
        return false;
    }
    // It may be the KDC that does not answer.
    !matches!(server.credentials.sasl.take(), Some((Sasl::Ticket { .. }, _))) || lets_session_wait(&server).await
}

async fn lets_session_wait(server: &Server) -> bool {
    let builder = server.session();
    // A new session is a write. With local sessions it is not, but `sync` still goes to the leader.
    let open = ask::on_thread(move || builder.connect().inspect(|client| drop(client.sync("/"))));
    let Ok(client) = timeout(server.asker.timeout, open).await else { return true };
    // Closing it blocks.
    ask::on_thread(move || drop(client)).await;
    false
}
