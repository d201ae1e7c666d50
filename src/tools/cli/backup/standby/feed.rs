//! Reads the archive for a standby, on a thread of its own. A store that hangs must not delay a takeover.

use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::thread;
use std::time::{Duration, Instant};

use zoo_core::ids::Zxid;
use zoo_core::storage::archive::{self, ArchiveError, Loaded, Store, Target, Timeline};
use zoo_core::storage::recovery;
use zoo_runtime::datadir::Position;

use crate::cli::backup::reader::{ReadError, Reader};

/// The pause after each look at the archive.
const PAUSE: Duration = Duration::from_millis(500);
/// The pause after a state could not be loaded, which may have read a whole snapshot.
const RELOAD_PAUSE: Duration = Duration::from_secs(5);
/// Records are handed over when they have this many bytes.
const BATCH_BYTES: usize = 256 << 10;

/// What the standby learns.
pub(super) enum Event {
    /// The history continues with this state, because of a gap or a restore.
    Loaded(Box<Loaded>),
    Records(Vec<(Zxid, Vec<u8>)>),
    /// The earlier events have all that the archive had at this moment, or else the error says why not.
    Looked(Instant, Result<(), ReadError>),
    /// The operator wants to take over.
    Stop,
}

pub(super) struct Feed {
    pub(super) store: Arc<dyn Store>,
    pub(super) options: recovery::Options,
    pub(super) events: SyncSender<Event>,
    /// Where the events so far end.
    pub(super) position: Position,
    /// `None` if a state must be loaded first.
    pub(super) reader: Option<Reader>,
}

impl Feed {
    /// Runs until nobody takes the events. Unparking the thread ends a pause.
    pub(super) fn run(mut self) {
        loop {
            let began = Instant::now();
            let had_reader = self.reader.is_some();
            let looked = self.look();
            if self.events.send(Event::Looked(began, looked)).is_err() {
                return;
            }
            thread::park_timeout(if had_reader || self.reader.is_some() { PAUSE } else { RELOAD_PAUSE });
        }
    }

    fn look(&mut self) -> Result<(), ReadError> {
        match self.read() {
            Err(ReadError::Gap(_) | ReadError::NewTimeline { .. }) => self.read(),
            read => read,
        }
    }

    fn read(&mut self) -> Result<(), ReadError> {
        let mut reader = self.reader.take().map_or_else(|| self.reload(), Ok)?;
        let mut batch = Vec::new();
        let mut bytes = 0;
        let read = reader.read(|zxid, payload| {
            batch.push((zxid, payload.to_vec()));
            bytes += payload.len();
            if bytes >= BATCH_BYTES {
                bytes = 0;
                _ = self.events.send(Event::Records(std::mem::take(&mut batch)));
            }
        });
        _ = self.events.send(Event::Records(batch));
        self.position.last = reader.at();
        self.reader = matches!(read, Ok(()) | Err(ReadError::Archive(ArchiveError::Store(_)))).then_some(reader);
        read
    }

    fn reload(&mut self) -> Result<Reader, ArchiveError> {
        let loaded = archive::load(&*self.store, None, Target::Newest, &self.options, &mut |_| {})?;
        check_successor(&*self.store, self.position, &loaded)?;
        let reader = Reader::after(Arc::clone(&self.store), &loaded)?;
        self.position = position_of(&loaded);
        _ = self.events.send(Event::Loaded(Box::new(loaded)));
        Ok(reader)
    }
}

pub(super) const fn position_of(loaded: &Loaded) -> Position {
    Position { timeline_id: loaded.timeline_id, last: loaded.last.zxid }
}

/// Checks that `loaded` comes after the state at `old`. The standby may have the only copy of what the archive has lost.
pub(super) fn check_successor(store: &dyn Store, old: Position, loaded: &Loaded) -> Result<(), ArchiveError> {
    if loaded.timeline_id == old.timeline_id {
        return if loaded.last.zxid >= old.last { Ok(()) } else { Err(ArchiveError::Lost(old.last)) };
    }
    for number in archive::timelines(store)?.into_iter().rev().filter(|number| *number < loaded.timeline) {
        if Timeline::read(store, number)?.id() == old.timeline_id {
            return Ok(());
        }
    }
    Err(ArchiveError::Foreign)
}
