//! Finds out whether writes get through Apache's servers.
//!
//! Our members report an overdue lease soon after they lose their quorum. Apache's claim to serve for `syncLimit` ticks.

use zoo_runtime::admin::health::State;
use zoo_runtime::admin::verdict::{Miss, Port};

use super::{Asked, Survey};
use crate::http::ask::is_member;

/// The questions of one trial: for the client port, whether that answers, and for the session.
const QUESTIONS_MAX: u32 = 3;

impl Survey {
    /// Opens a session on each of Apache's serving members, from this answer on. One that lets it wait has an overdue lease.
    pub(in crate::cli) fn try_sessions(&mut self, first: usize) {
        let needs_trial = |asked: &Asked| {
            asked.health().is_some_and(|it| it.diagnosis.is_none() && is_member(it) && it.state.accepts_writes())
        };
        let tried = Vec::from_iter((first..self.asked.len()).filter(|&index| needs_trial(&self.asked[index])));
        let jobs = tried.iter().map(|&index| {
            let (mut server, port) = (self.server(&self.asked[index].address), self.asked[index].port());
            async move {
                if port == Some(Port::Admin) {
                    server = server.client_port().await?;
                    // A firewall in front of that port says nothing about writes.
                    server.asker.send(&server.address, "srvr").await.ok()?;
                }
                server.asker.try_session(&server.address).await.err()
            }
        });
        let misses = self.in_parallel(self.timeout.saturating_mul(QUESTIONS_MAX), jobs);
        let misses =
            Vec::from_iter(tried.into_iter().zip(misses).filter_map(|(index, miss)| Some((index, miss.ok()??))));
        if misses.is_empty() {
            return;
        }
        // The answers are old by now, and the members may have noticed the fault.
        self.ask_again();
        for (index, _) in misses.into_iter().filter(|(_, miss)| *miss == Miss::Silent) {
            if let Ok(report) = &mut self.asked[index].answer
                && report.health.state.accepts_writes()
            {
                report.health.state = State::LeaseOverdue;
            }
        }
    }

    /// Replaces the reports of the servers that have claimed to accept writes.
    fn ask_again(&mut self) {
        let serves = |asked: &Asked| asked.health().is_some_and(|health| health.state.accepts_writes());
        let port = |asked: &Asked| asked.admin_port().unwrap_or(&asked.address).clone();
        let answers = self.ask_each(&Vec::from_iter(self.asked.iter().filter(|it| serves(it)).map(port)));
        for (asked, answer) in self.asked.iter_mut().filter(|it| serves(it)).zip(answers) {
            match (&mut asked.answer, answer) {
                (Ok(report), Ok(newer)) => report.health = newer.health,
                (old, newer) => *old = newer,
            }
        }
    }
}
