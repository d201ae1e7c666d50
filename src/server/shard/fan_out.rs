//! Passes watch events to their watchers. While a turn's output is small, each watcher gets its own copy of an event.
//! Beyond that, the events are [shared](super::deferred) between the watchers.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use crate::admin::figures::Counter;
use crate::pipeline::Hearers;
use crate::server::options::ShardOptions;
use crate::tree::Change;
use crate::watch::Watcher;
use crate::wire::watch_event::put_event_frame;

use super::connection::Stage;
use super::deferred::{Block, Deferred};
use super::{LENGTH_FIELD_LEN, State};

/// Events are copied to each watcher until the turn has produced this many bytes. Copying this much takes about 3 ms.
const COPIED_BYTES_MAX: usize = 512 << 10;

/// The size of an event's frame without its path.
const EVENT_BYTES: usize = 32;

/// The events of one batch. Call [`State::end_run`] before any other output is added to a connection.
#[derive(Default)]
pub(super) struct FanOut<'c> {
    hearers: Hearers,
    /// The block that takes the next shared event.
    block: Option<Rc<Block>>,
    run: Option<Run<'c>>,
    /// The watchers of `run`.
    watchers: Vec<Watcher>,
    /// A reusable buffer for one frame.
    frame: Vec<u8>,
}

/// Consecutive events in one block that have the same watchers and the same ACL. They are added to each watcher's
/// output as a single range.
struct Run<'c> {
    first: &'c Change,
    range: Range<usize>,
    events: usize,
}

impl State {
    /// Sends the event of `change` to the `watchers` that are allowed to see it.
    pub(super) fn tell_all<'c>(
        &mut self,
        options: &ShardOptions,
        fan_out: &mut FanOut<'c>,
        change: &'c Change,
        watchers: &[Watcher],
    ) {
        let bytes = watchers.len() * (EVENT_BYTES + change.path.len());
        if watchers.len() > 1 && self.turn.bytes + bytes > COPIED_BYTES_MAX {
            return self.share(options, fan_out, change, watchers);
        }
        self.end_run(options, fan_out);
        for watcher in watchers {
            self.tell(options, change, *watcher, &mut fan_out.hearers);
        }
    }

    fn tell(&mut self, options: &ShardOptions, change: &Change, watcher: Watcher, hearers: &mut Hearers) {
        // Nothing is sent after a connection's last response.
        let connection = self.connections.get_mut(watcher.0).filter(|connection| connection.stage != Stage::Ending);
        let Some(connection) = connection else {
            return;
        };
        if !hearers.may_hear(watcher, change, &connection.identities, &options.auth) {
            return;
        }
        let before = connection.out.len();
        put_event_frame(&mut connection.out, change.event, &change.path, change.zxid);
        let len = connection.out.len() - before;
        self.turn.bytes += len;
        self.stats.figures.add(Counter::WatchBytes, (len - LENGTH_FIELD_LEN) as u64);
        self.count_sent(watcher.0);
    }

    /// Adds an event to the current run, or starts a new run with it.
    #[inline(never)]
    fn share<'c>(
        &mut self,
        options: &ShardOptions,
        fan_out: &mut FanOut<'c>,
        change: &'c Change,
        watchers: &[Watcher],
    ) {
        fan_out.frame.clear();
        put_event_frame(&mut fan_out.frame, change.event, &change.path, change.zxid);
        let len = fan_out.frame.len();
        self.turn.bytes += len;
        let has_room = fan_out.block.as_ref().is_some_and(|block| block.has_room_for(len));
        let is_alike = |run: &Run<'_>| Arc::ptr_eq(&run.first.acl, &change.acl) && fan_out.watchers == watchers;
        if !has_room || !fan_out.run.as_ref().is_some_and(is_alike) {
            self.end_run(options, fan_out);
            watchers.clone_into(&mut fan_out.watchers);
        }
        let block = fan_out.block.take().filter(|_| has_room).unwrap_or_else(|| Block::new(len, self.load.clone()));
        let range = fan_out.block.insert(block).push(&fan_out.frame);
        let run = fan_out.run.get_or_insert_with(|| Run { first: change, range: range.clone(), events: 0 });
        run.range.end = range.end;
        run.events += 1;
    }

    /// Adds the current run, if there is one, to the output of its watchers.
    #[inline]
    pub(super) fn end_run(&mut self, options: &ShardOptions, fan_out: &mut FanOut<'_>) {
        if let Some(run) = fan_out.run.take() {
            self.defer(options, fan_out, &run);
        }
    }

    fn defer(&mut self, options: &ShardOptions, fan_out: &mut FanOut<'_>, run: &Run<'_>) {
        let block = fan_out.block.as_ref().expect("a run is in a block");
        let mut told = 0;
        for watcher in &fan_out.watchers {
            let connection = self.connections.get_mut(watcher.0).filter(|connection| connection.stage != Stage::Ending);
            if let Some(connection) = connection
                && fan_out.hearers.may_hear(*watcher, run.first, &connection.identities, &options.auth)
            {
                self.turn.bytes +=
                    Deferred::push(&mut connection.deferred, &mut connection.out, block, run.range.clone());
                connection.stats.sent += run.events as u64;
                Self::mark_dirty(connection, &mut self.dirty);
                told += 1;
            }
        }
        self.stats.packets_sent += told * run.events as u64;
        self.stats.figures.add(Counter::WatchBytes, told * (run.range.len() - run.events * LENGTH_FIELD_LEN) as u64);
    }
}
