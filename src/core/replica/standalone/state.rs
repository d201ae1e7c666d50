//! The state of a standalone server, and how it handles events.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;

use super::gather::Gathering;
use crate::ids::{SessionId, Zxid};
use crate::replica::core::{ClientRequest, Core, Launch, clients};
use crate::replica::event::Event;
use crate::replica::message::ConnectionId;
use crate::replica::primary::{self, Endings, Primary};
use crate::storage::core::Report;
use crate::time::Instant;
use crate::wire::session_key::KeyUse;
use crate::zab::KeyPlan;

/// What a standalone server has in addition to the [`Core`].
#[derive(Default)]
pub(crate) struct Standalone {
    gathering: Gathering,
    /// Requests that wait for log space, in arrival order. Each is stored with the buffer that holds its body. Requests
    /// that a shard sent together share that buffer.
    stalled: VecDeque<(Arc<Vec<u8>>, ClientRequest)>,
    endings: Endings,
}

impl Standalone {
    /// Handles a report from the log core. Ignores other events, which concern only ensemble members.
    pub(crate) fn handle(&mut self, core: &mut Core, event: Event) {
        match event {
            Event::Log(Report::Durable { through, .. }) => self.handle_durable(core, through),
            Event::Log(Report::Room { admit_through, full }) => self.handle_room(core, admit_through, full),
            _ => {}
        }
    }

    fn handle_durable(&mut self, core: &mut Core, through: Zxid) {
        let now = core.now().instant;
        core.set_log_durable(through);
        core.commit(through, |_, made, launched| self.gathering.answer(made.count(), now.since(launched)));
        core.publish_ready(None);
    }

    fn handle_room(&mut self, core: &mut Core, admit_through: u64, is_disk_full: bool) {
        core.room_mut().update(admit_through, is_disk_full);
        self.endings.retry();
        while let Some((bodies, request)) =
            self.stalled.pop_front_if(|(bodies, request)| primary::can_handle_now(core, bodies, request))
        {
            self.process(core, &bodies, &request);
        }
        core.refuse_writes_if_full(!self.stalled.is_empty());
    }

    /// Processes a request, or queues it until the log has space.
    pub(crate) fn handle_request(&mut self, core: &mut Core, bodies: &Arc<Vec<u8>>, request: ClientRequest) {
        if self.stalled.is_empty() && primary::can_handle_now(core, bodies, &request) {
            self.process(core, bodies, &request);
        } else {
            self.stalled.push_back((bodies.clone(), request));
        }
    }

    fn process(&mut self, core: &mut Core, bodies: &[u8], request: &ClientRequest) {
        let Ok(_) = self.prepare_to_append(core);
        match request {
            ClientRequest::Connect(connect) => {
                if clients::close_if_ahead(core, connect, Zxid::ZERO) {
                    return;
                }
                if connect.session != SessionId::NONE && connect.password.is_some() {
                    // If session password keys are disabled on this server, the password check ignores a key that is
                    // still active in the tree. Deactivate that key first, so that the tree and the check agree.
                    let Ok(()) = self.update_key(core);
                }
                primary::handle_connect(self, core, connect);
            }
            ClientRequest::Write(write) => {
                let Ok(()) = primary::handle_write(self, core, bodies, write);
            }
        }
    }

    pub(crate) fn touch(&self, core: &mut Core, connection: ConnectionId, session: SessionId, at: Instant) {
        // The session may be closing, and the `closeSession` response may still be waiting for the disk. Keep the
        // connection open while it waits for that response.
        clients::touch(core, connection, session, at, || self.endings.owes(session, connection));
    }

    pub(crate) fn tick(&mut self, core: &mut Core) {
        clients::expire_local_sessions(core);
        let Ok(()) = primary::maintain(self, core);
    }

    /// Ends an event loop turn. Hands the open batch to the log if no batch is in flight and no more writes are
    /// expected soon.
    pub(crate) fn settle(&mut self, core: &mut Core) {
        let Ok(()) = primary::continue_endings(self, core);
        if core.queue().is_empty()
            && !self.gathering.holds(core.open().records(), core.now().instant)
            && !core.open().is_empty()
        {
            self.launch(core);
        }
        core.publish_ready(None);
    }

    pub(crate) fn offer_snapshot(&mut self, core: &mut Core) {
        // The tree already contains the open batch, which would otherwise wait for an acknowledgment from the log.
        if core.open().last().is_some() {
            self.launch(core);
        }
        core.offer_snapshot();
    }

    fn launch(&mut self, core: &mut Core) {
        self.gathering.release();
        core.launch(Launch::new(true));
    }

    pub(crate) fn timer(&self) -> Option<Instant> {
        self.gathering.held_until()
    }

    pub(crate) fn is_drained(&self, core: &Core) -> bool {
        self.stalled.is_empty() && self.endings.is_drained(core.pipeline().sessions())
    }
}

impl Primary for Standalone {
    /// A standalone server never gives up its role.
    type Stop = Infallible;

    fn prepare_to_append(&mut self, core: &mut Core) -> Result<bool, Infallible> {
        if core.open().is_full() {
            self.launch(core);
        }
        Ok(true)
    }

    fn endings(&mut self) -> &mut Endings {
        &mut self.endings
    }

    fn update_key(&mut self, core: &mut Core) -> Result<(), Infallible> {
        // If session password keys are now disabled on this server, withdraw a key that is still active in the tree.
        // Otherwise the server could start using that key again after a restart.
        if core.pipeline().key_use() == KeyUse::Unable && core.pipeline().view().uses_session_key() {
            primary::change_key(self, core, KeyPlan::Withdraw)?;
        }
        Ok(())
    }
}
