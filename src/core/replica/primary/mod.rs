//! The work of a *primary*, the server that creates transactions: a standalone server or a leader.
//!
//! Both kinds of primary use the functions in this module. The [`Primary`] trait covers the behavior that differs
//! between them.

mod admission;
mod close_queue;
mod maintenance;
mod requests;
mod session_close;

pub(super) use admission::{Admission, Arrival, admit, is_refused, must_wait};
pub(super) use close_queue::{CloseQueue, CloseRequester};
pub(super) use maintenance::{change_key, maintain};
pub(super) use requests::{handle_connect, handle_write};
pub(super) use session_close::{begin_end, defer_close, finish_end, process_close_queue};

use super::common::Common;
use super::message::ConnectionId;
use crate::ids::{SessionId, Zxid};
use crate::pipeline::{Done, Pipeline, Sink};
use crate::session::Owner;

/// A server that creates transactions. The methods that have a default implementation deal with learners, so only a
/// leader overrides them.
pub(crate) trait Primary {
    /// The error that makes the server give up its role. A function that receives this error must return it at once.
    type Stop;

    /// Call this before each transaction. Submits the open batch to the log if the batch is full. Returns whether this
    /// server may create transactions now.
    fn prepare_to_append(&mut self, common: &mut Common) -> Result<bool, Self::Stop>;

    /// The sessions being closed.
    fn close_queue(&mut self) -> &mut CloseQueue;

    /// Checks whether the server should start or stop using the key from which session passwords are derived. If so,
    /// creates the transaction that makes this change.
    fn update_key(&mut self, common: &mut Common) -> Result<(), Self::Stop>;

    /// Whether a session may be closed in several transactions.
    fn supports_stepwise_close(&self) -> bool {
        true
    }

    /// Called for each record that is added to the open batch.
    fn on_record(&mut self, _zxid: Zxid, _record: &[u8]) {}

    /// Called when a local client's `sync` joins the open batch.
    fn on_sync(&mut self, _core: &mut Common) {}

    /// Called when a session is resumed on a local connection, before the response is queued.
    fn on_resumed(&mut self, _core: &mut Common, _session: SessionId, _at: ConnectionId, _previous: Option<Owner>) {}

    /// Called after a session was closed, and after each step of a close that takes several transactions.
    fn on_close_step(&mut self, _core: &mut Common, _session: SessionId) {}
}

/// Lets the pipeline create a transaction, and adds its record to the open batch. The pipeline also writes the encoded
/// response to that batch. The caller must either address this response to a client or discard it.
fn transact(
    primary: &mut impl Primary,
    common: &mut Common,
    make: impl FnOnce(&mut Pipeline, &mut Sink<'_>) -> Done,
) -> Done {
    let done = common.with_sink(make);
    if done.logged {
        add_record(primary, common, done.zxid);
    }
    done
}

/// Like [`transact`], but discards the response. Use it when no client of this server waits for the transaction's
/// result.
pub(super) fn transact_unanswered(
    primary: &mut impl Primary,
    common: &mut Common,
    make: impl FnOnce(&mut Pipeline, &mut Sink<'_>) -> Done,
) -> Done {
    let frame_start = common.open().frames_len();
    let done = transact(primary, common, make);
    common.open_mut().discard_frame(frame_start);
    done
}

#[inline(always)]
fn add_record(primary: &mut impl Primary, common: &mut Common, zxid: Zxid) {
    primary.on_record(zxid, common.open().new_record());
    common.add_record(zxid);
}

/// Whether the log has space for a record that creates a session. Such a record may use the log space that is reserved
/// for sessions.
pub(super) fn has_space_for_session(common: &Common) -> bool {
    common.has_space_for(common.pipeline().create_len_bound(), 0)
}
