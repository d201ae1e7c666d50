//! Audit records for the admin commands that need an administrator.

use std::net::IpAddr;
use std::sync::Arc;

use zoo_core::ids::SessionId;
use zoo_core::pipeline::auth;
use zoo_core::wire::acl::Id;

use super::clients::{REPEATED_BYTES_MAX, user_name};
use super::queue::Queue;
use super::schema::{Actor, Client, Operation, Outcome, Record};
use crate::os::clock;

/// Creates the audit records for one invocation of an admin command.
pub struct AdminRecorder {
    /// The queue of audit records, or `None` if the audit log is disabled.
    queue: Option<Arc<Queue>>,
    command: &'static str,
    ended: Option<SessionId>,
    client: Arc<Client>,
}

impl AdminRecorder {
    /// Creates the recorder for a request that came from `address` and presented `identities`.
    pub fn new(queue: Option<Arc<Queue>>, command: &'static str, address: IpAddr, identities: &[Id<'_>]) -> Self {
        let ip = auth::ip_identity(address);
        let names = identities.iter().filter(|id| id.scheme != "ip").filter_map(user_name);
        let names = names.map(|name| &name[..name.floor_char_boundary(REPEATED_BYTES_MAX)]);
        let users = names.chain([&*ip.id]).collect::<Vec<_>>().join(",");
        let client = Client { session: SessionId::NONE, address: Some(address.to_canonical()), users };
        Self { queue, command, ended: None, client: Arc::new(client) }
    }

    /// Makes the records name the session that the command ends.
    #[must_use]
    pub fn ending(self, session: SessionId) -> Self {
        Self { ended: Some(session), ..self }
    }

    /// Writes an audit record for the start of the command. `restore` needs this record, because a restore can take
    /// effect even if the process exits before recording the result.
    pub fn invoked(&self) {
        self.record(Outcome::Invoked);
    }

    /// Records the result.
    pub fn finished(&self, is_success: bool) {
        self.record(if is_success { Outcome::Success } else { Outcome::Failure });
    }

    fn record(&self, outcome: Outcome) {
        let Some(queue) = &self.queue else { return };
        let (actor, operation) = (Actor::Client(self.client.clone()), Operation::Admin(self.command, self.ended));
        queue.offer(std::iter::once(Record { time: clock::wall(), actor, operation, outcome, zxid: None }));
    }
}
