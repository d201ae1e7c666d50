//! The work of a *primary*, the server that creates transactions: a standalone server or a leader.
//!
//! Both kinds of primary use the functions in this module. The [`Primary`] trait covers the behavior that differs
//! between them.

mod close_queue;
mod ending;
mod requests;
mod upkeep;

pub(super) use close_queue::{Asker, Endings};
pub(super) use ending::{continue_endings, defer_end};
pub(super) use requests::{can_handle_now, handle_connect, handle_write, has_room_for_write};
pub(super) use upkeep::{change_key, maintain};

use super::core::Core;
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
    fn prepare_to_append(&mut self, core: &mut Core) -> Result<bool, Self::Stop>;

    /// The sessions being closed.
    fn endings(&mut self) -> &mut Endings;

    /// Checks whether the server should start or stop using the key from which session passwords are derived. If so,
    /// creates the transaction that makes this change.
    fn update_key(&mut self, core: &mut Core) -> Result<(), Self::Stop>;

    /// Whether a session may be closed in several transactions.
    fn can_end_in_steps(&self) -> bool {
        true
    }

    /// Called for each record that is added to the open batch.
    fn on_record(&mut self, _zxid: Zxid, _record: &[u8]) {}

    /// Called when a local client's `sync` joins the open batch.
    fn on_sync(&mut self, _core: &mut Core) {}

    /// Called when a session is resumed on a local connection, before the response is queued.
    fn on_resumed(&mut self, _core: &mut Core, _session: SessionId, _at: ConnectionId, _previous: Option<Owner>) {}

    /// Called after a session was closed, and after each step of a close that takes several transactions.
    fn on_ending(&mut self, _core: &mut Core, _session: SessionId) {}
}

/// Lets the pipeline create a transaction, and adds its record to the open batch. The pipeline also writes the encoded
/// response to that batch. The caller must either address this response to a client or discard it.
fn transact(
    primary: &mut impl Primary,
    core: &mut Core,
    make: impl FnOnce(&mut Pipeline, &mut Sink<'_>) -> Done,
) -> Done {
    let done = core.with_sink(make);
    if done.logged {
        add_record(primary, core, done.zxid);
    }
    done
}

/// Like [`transact`], but discards the response. Use it when no client of this server waits for the transaction's
/// result.
pub(super) fn transact_unanswered(
    primary: &mut impl Primary,
    core: &mut Core,
    make: impl FnOnce(&mut Pipeline, &mut Sink<'_>) -> Done,
) -> Done {
    let frame_start = core.open().frames_len();
    let done = transact(primary, core, make);
    core.open_mut().discard_frame(frame_start);
    done
}

fn add_record(primary: &mut impl Primary, core: &mut Core, zxid: Zxid) {
    primary.on_record(zxid, core.open().new_record());
    core.add_record(zxid);
}

/// Whether the log has space for a record that creates a session. Such a record may use the log space that is reserved
/// for sessions.
fn has_room_for_session(core: &Core) -> bool {
    core.has_room_for(core.pipeline().create_len_bound(), 0)
}
