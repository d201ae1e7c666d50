//! `zoo-server backup restore --follow`: keeps the data folder of a stopped server current.
//!
//! The tree stays in memory, and takes the archive's new records. At intervals, the folder gets what a restore of that tree
//! would give. So the server needs nothing but an ordinary start, also after this command was killed.

mod feed;

use std::collections::BTreeMap;
use std::sync::mpsc::{self, Receiver};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use serde_json::json;
use zoo_core::ids::{Epoch, Zxid};
use zoo_core::storage::archive::{ArchiveError, Loaded, Replayed, Stamp};
use zoo_core::storage::timeline::{Limits, State};
use zoo_core::wire::jute::Reader as Bytes;
use zoo_core::wire::txn::TxnHeader;
use zoo_runtime::datadir::{Position, Standby};
use zoo_runtime::os::process::signal;

use self::feed::{Event, Feed, check_successor, position_of};
use super::common::{self, TargetArgs, stamp_json};
use super::reader::{ReadError, Reader};
use crate::cli::EXIT_FAILED;
use crate::cli::advice::data_failed;
use crate::cli::configure::{ConfigArgs, configured};
use crate::cli::failure::Failure;
use crate::common::logging::print_error;
use crate::common::output::Output;
use crate::common::past::{self, stamp_text};
use crate::config::Config;
use crate::store::Location;

/// The batches that may wait while the folder is written. The reading then pauses.
const EVENTS_MAX: usize = 16;
/// A pause is at least this many times as long as the write before it, so that a large tree does not keep the disk busy.
const PAUSE_PER_WRITE: u32 = 5;
/// How long a takeover waits for a store that says nothing.
const SILENCE_MAX: Duration = Duration::from_secs(3);

pub(super) fn run(store: &Location, server: &ConfigArgs, interval: Duration) -> Result<(), Failure> {
    let (config, options) = configured(server)?;
    let data_dir = options.data_dir();
    let archive = store.open();
    let began = Instant::now();
    let folder = data_dir.standby().map_err(|error| data_failed(&error, &config))?;
    let newest = TargetArgs { to_time: None, to_zxid: None, timeline: None };
    let opened = common::load(store, &newest, options.tree, server.output).and_then(|loaded| {
        let advice = "the folder keeps its state. To follow this archive all the same, empty the folder";
        let checked = folder.position().map_or(Ok(()), |old| check_successor(&*archive, old, &loaded));
        checked.map_err(|error| Failure::new(EXIT_FAILED, error, Some(store), Some(advice)))?;
        Ok((Reader::after(archive.clone(), &loaded).map_err(|error| common::failure(store, &error))?, loaded))
    });
    let (reader, loaded) = match opened {
        Ok(opened) => opened,
        Err(failure) => return folder.abandon().map_err(|error| data_failed(&error, &config)).and(Err(failure)),
    };
    let (sender, events) = mpsc::sync_channel(EVENTS_MAX);
    let options = past::recovery_options(options.tree);
    let position = position_of(&loaded);
    let feed = Feed { store: archive, options, events: sender.clone(), position, reader: Some(reader) };
    let cannot_begin = |error| Failure::new(EXIT_FAILED, format!("cannot start a thread: {error}"), None, None);
    let _signals = signal::subscribe(move |_| _ = sender.send(Event::Stop)).map_err(cannot_begin)?;
    let feeder = thread::Builder::new().name("zoo-feed".to_owned()).spawn(|| feed.run()).map_err(cannot_begin)?;
    let latest = Latest::new(loaded, began);
    let output = server.output;
    let limits = data_dir.limits;
    let mut keeper = Keeper { store, config: &config, output, limits, folder, latest, written: None, problem: None };
    let stopped = keeper.follow(&events, interval).and_then(|()| keeper.finish(&events, feeder.thread()));
    // Freeing a large tree would delay the takeover.
    std::mem::forget(keeper.latest);
    stopped
}

/// The newest state that was read.
struct Latest {
    tree: Replayed,
    timeline: u32,
    timeline_id: u64,
    last: Stamp,
    /// The highest epoch of any timeline when the state was loaded.
    known: Epoch,
    /// When the archive last had nothing newer.
    whole_at: Instant,
}

impl Latest {
    fn new(Loaded { tree, timeline, timeline_id, last, newest, .. }: Loaded, whole_at: Instant) -> Self {
        Self { tree: Replayed::new(tree), timeline, timeline_id, last, known: newest.epoch(), whole_at }
    }

    const fn position(&self) -> Position {
        Position { timeline_id: self.timeline_id, last: self.last.zxid }
    }

    fn apply(&mut self, records: Vec<(Zxid, Vec<u8>)>) -> Result<(), ArchiveError> {
        for (zxid, payload) in records {
            self.tree.record(zxid, &payload)?;
            self.last =
                Stamp { zxid, time: TxnHeader::decode(&mut Bytes::new(&payload)).expect("it was applied").time };
        }
        self.tree.reclaim();
        past::warn_of_digests(self.tree.take_digest_mismatches());
        Ok(())
    }
}

/// The state in the folder.
#[derive(Clone, Copy)]
struct Written {
    position: Position,
    znodes: usize,
    /// The first zxid of the server's timeline.
    first: Zxid,
}

struct Keeper<'a> {
    store: &'a Location,
    config: &'a Config,
    output: Output,
    limits: Limits,
    folder: Standby<'a>,
    latest: Latest,
    written: Option<Written>,
    /// Why the last look at the archive has failed.
    problem: Option<ReadError>,
}

impl Keeper<'_> {
    /// Returns when the operator stops the command.
    fn follow(&mut self, events: &Receiver<Event>, interval: Duration) -> Result<(), Failure> {
        loop {
            let began = Instant::now();
            let written = self.write()?;
            self.report("standby", written);
            let due = Instant::now() + interval.max(began.elapsed() * PAUSE_PER_WRITE);
            while let Some(Ok(event)) = due.checked_duration_since(Instant::now()).map(|left| events.recv_timeout(left))
            {
                match event {
                    Event::Stop => return Ok(()),
                    event => self.take(event)?,
                }
            }
        }
    }

    /// Takes the rest of the archive, if that can be read.
    fn finish(&mut self, events: &Receiver<Event>, feeder: &Thread) -> Result<(), Failure> {
        let stopped = Instant::now();
        feeder.unpark();
        while let Ok(event) = events.recv_timeout(SILENCE_MAX) {
            let is_last = matches!(event, Event::Looked(began, _) if began >= stopped);
            self.take(event)?;
            if is_last {
                break;
            }
        }
        let written = self.write()?;
        self.report("restored", written);
        let next = match self.config.quorum {
            Some(_) => "Each member must print this zxid. Then start the members.",
            None => "Start the server.",
        };
        self.output.text(&format!("The new timeline begins at {}.\n{next}\n", written.first));
        if self.latest.whole_at >= stopped {
            return Ok(());
        }
        let cause = self.problem.as_ref().map_or_else(|| "the store does not answer".to_owned(), ToString::to_string);
        let problem = format!("the archive may have writes after {}, but {cause}", self.latest.last.zxid);
        let advice =
            "to accept their loss, start the server. Otherwise run this command again when the archive is back";
        Err(Failure::new(EXIT_FAILED, problem, Some(self.store), Some(advice)))
    }

    fn take(&mut self, event: Event) -> Result<(), Failure> {
        match event {
            Event::Loaded(loaded) => {
                let timeline = loaded.timeline;
                let last = stamp_text(loaded.last);
                print_error(format_args!(
                    "zoo-server: loaded timeline {timeline} anew at {last}, as after a gap or a restore"
                ));
                self.latest = Latest::new(*loaded, self.latest.whole_at);
            }
            Event::Records(records) => {
                self.latest.apply(records).map_err(|error| common::failure(self.store, &error))?
            }
            Event::Looked(began, Ok(())) => (self.latest.whole_at, self.problem) = (began, None),
            Event::Looked(_, Err(error)) => {
                if self.problem.is_none() {
                    print_error(format_args!("zoo-server: warning: the standby falls behind, because {error}"));
                }
                self.problem = Some(error);
            }
            Event::Stop => {}
        }
        Ok(())
    }

    /// Gives the folder the latest state, unless it has that.
    fn write(&mut self) -> Result<Written, Failure> {
        let position = self.latest.position();
        if let Some(written) = self.written.filter(|written| written.position == position) {
            return Ok(written);
        }
        let known = self.latest.known.max(position.last.epoch());
        let state = State::new(self.latest.tree.copy(), BTreeMap::new(), known, self.limits);
        let state = state.map_err(|error| data_failed(&error.into(), self.config))?;
        let znodes = state.view().node_count();
        let first = self.folder.replace(state, position).map_err(|error| data_failed(&error, self.config))?;
        Ok(*self.written.insert(Written { position, znodes, first }))
    }

    /// Call this right after [`Self::write`].
    fn report(&self, item: &str, Written { znodes, first, .. }: Written) {
        let Latest { timeline, last, whole_at, .. } = self.latest;
        let lag = whole_at.elapsed().as_millis() as f64 / 1000.0;
        let json = json!({
            "item": item, "timeline": timeline, "last": stamp_json(last), "znodes": znodes, "sessions": 0,
            "first_zxid": first.to_string(), "lag_seconds": lag, "problem": self.problem.as_ref().map(ToString::to_string),
        });
        let text =
            format!("{item}: {znodes} znodes as of {}, at most {lag:.1} s behind the archive\n", stamp_text(last));
        self.output.result(&text, &json);
    }
}
