//! The state of a standalone server, and how it handles events.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;

use super::commit_delay::CommitDelay;
use crate::ids::{SessionId, Zxid};
use crate::replica::common::{ClientRequest, Common, SubmitOptions, clients};
use crate::replica::event::Event;
use crate::replica::message::ConnectionId;
use crate::replica::primary::{self, CloseQueue, Primary};
use crate::storage::engine::{Report, Room};
use crate::time::Instant;
use crate::wire::session_key::KeyUse;
use crate::zab::KeyPlan;

/// What a standalone server has in addition to the [`Common`].
#[derive(Default)]
pub(crate) struct Standalone {
    commit_delay: CommitDelay,
    /// Requests that wait for log space, in arrival order. Each is stored with the buffer that holds its body. Requests
    /// that a shard sent together share that buffer.
    stalled: VecDeque<(Arc<Vec<u8>>, ClientRequest)>,
    close_queue: CloseQueue,
    /// The sessions that an operator ends, until their connections are closed.
    ending: Vec<SessionId>,
}

impl Standalone {
    /// Handles a report from the log core. Ignores other events, which concern only ensemble members.
    pub(crate) fn handle(&mut self, common: &mut Common, event: Event) {
        match event {
            Event::Log(Report::Durable { through, .. }) => self.handle_durable(common, through),
            Event::Log(Report::Room(room)) => self.handle_room(common, room),
            _ => {}
        }
    }

    fn handle_durable(&mut self, common: &mut Common, through: Zxid) {
        let now = common.now().instant;
        common.set_log_durable(through);
        common.commit(through, |_, created_at, submitted_at| {
            self.commit_delay.record_commit(created_at.count(), now.since(submitted_at))
        });
        common.publish_ready(None);
    }

    fn handle_room(&mut self, common: &mut Common, room: Room) {
        common.note_room(room, true);
        self.close_queue.retry();
        while let Some((bodies, request)) =
            self.stalled.pop_front_if(|(bodies, request)| !primary::must_wait(common, bodies, request))
        {
            self.process(common, &bodies, &request);
        }
        common.refuse_writes_if_full(!self.stalled.is_empty());
    }

    /// Processes a request, or queues it until the log has space.
    pub(crate) fn handle_request(&mut self, common: &mut Common, bodies: &Arc<Vec<u8>>, request: ClientRequest) {
        if self.stalled.is_empty() && !primary::must_wait(common, bodies, &request) {
            self.process(common, bodies, &request);
        } else {
            self.stalled.push_back((bodies.clone(), request));
        }
    }

    fn process(&mut self, common: &mut Common, bodies: &[u8], request: &ClientRequest) {
        let Ok(_) = self.prepare_to_append(common);
        match request {
            ClientRequest::Connect(connect) => {
                if clients::close_if_ahead(common, connect, Zxid::ZERO) {
                    return;
                }
                if connect.session != SessionId::NONE && connect.password.is_some() {
                    // If session password keys are disabled on this server, the password check ignores a key that is
                    // still active in the tree. Deactivate that key first, so that the tree and the check agree.
                    let Ok(()) = self.update_key(common);
                }
                primary::handle_connect(self, common, connect);
            }
            ClientRequest::Write(write) => {
                let Ok(()) = primary::handle_write(self, common, bodies, write);
            }
        }
    }

    pub(crate) fn touch(&self, common: &mut Common, connection: ConnectionId, session: SessionId, at: Instant) {
        // The session may be closing, and the `closeSession` response may still be waiting for the disk. Keep the
        // connection open while it waits for that response.
        clients::touch(common, connection, session, at, || self.close_queue.is_waiting(session, connection));
    }

    pub(crate) fn end_session(&mut self, common: &mut Common, session: SessionId) {
        self.ending.extend(primary::begin_end(common, session).then_some(session));
    }

    pub(crate) fn tick(&mut self, common: &mut Common) {
        clients::expire_local_sessions(common);
        let Ok(()) = primary::maintain(self, common);
    }

    /// Ends an event loop turn. Hands the open batch to the log if no batch is in flight and no more writes are
    /// expected soon.
    pub(crate) fn end_turn(&mut self, common: &mut Common) {
        for session in self.ending.extract_if(.., |session| !common.is_evicting(*session)) {
            primary::finish_end(&mut self.close_queue, session);
        }
        let Ok(()) = primary::process_close_queue(self, common);
        if common.queue().is_empty()
            && !self.commit_delay.should_delay(common.open().records(), common.now().instant)
            && !common.open().is_empty()
        {
            self.submit_batch(common);
        }
        common.publish_ready(None);
    }

    pub(crate) fn offer_snapshot(&mut self, common: &mut Common) {
        // The tree already contains the open batch, which would otherwise wait for an acknowledgment from the log.
        if common.open().last().is_some() {
            self.submit_batch(common);
        }
        common.offer_snapshot();
    }

    fn submit_batch(&mut self, common: &mut Common) {
        self.commit_delay.cancel();
        common.submit_batch(SubmitOptions::new(true));
    }

    pub(crate) fn timer(&self) -> Option<Instant> {
        self.commit_delay.deadline()
    }

    pub(crate) fn is_drained(&self, common: &Common) -> bool {
        self.stalled.is_empty() && self.close_queue.is_drained(common.pipeline().sessions())
    }
}

impl Primary for Standalone {
    /// A standalone server never gives up its role.
    type Stop = Infallible;

    fn prepare_to_append(&mut self, common: &mut Common) -> Result<bool, Infallible> {
        if common.open().is_full() {
            self.submit_batch(common);
        }
        Ok(true)
    }

    fn close_queue(&mut self) -> &mut CloseQueue {
        &mut self.close_queue
    }

    fn update_key(&mut self, common: &mut Common) -> Result<(), Infallible> {
        // If session password keys are now disabled on this server, withdraw a key that is still active in the tree.
        // Otherwise the server could start using that key again after a restart.
        if common.pipeline().key_use() == KeyUse::Unable && common.pipeline().view().uses_session_key() {
            primary::change_key(self, common, KeyPlan::Withdraw)?;
        }
        Ok(())
    }
}
