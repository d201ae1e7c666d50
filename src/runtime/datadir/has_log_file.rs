//! Keeps the file that tells later starts that a log must exist. If that log is in another folder, the file also says how far
//! it was durable, so that an older copy of it cannot pass for the whole.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use zoo_core::storage::disk::{BLOCK_LEN, Birth};
use zoo_core::storage::engine::LogCore;
use zoo_core::storage::startup::{HAS_LOG, Witness};
use zoo_core::time::Instant;

use super::layout::Layout;
use crate::os::clock;
use crate::os::fs::disk::file_stat;
use crate::os::fs::files;

/// The shortest time between two updates.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// The file is created at the first durable write, and again whenever another program removes it.
pub(super) struct HasLogFile {
    path: PathBuf,
    state: State,
    /// Whether the log is in another folder.
    is_witness: bool,
    /// What the file says, without its birth.
    written: Option<Witness>,
    next_update: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// Nothing was written since the start, so the log may not exist yet.
    Unneeded,
    Created,
    /// The last attempt failed. Further failures are not logged.
    Failed,
}

/// When the file is updated.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Occasion {
    /// The log may end earlier than the file says, so the update must be durable.
    Start,
    /// An update that a power failure undoes only leaves an earlier truth.
    Tick,
    /// The log will not grow, so what the file says holds for every copy.
    Stop,
}

/// What the file proves about the log.
pub(super) fn read(layout: &Layout) -> Option<Witness> {
    let file = File::open(layout.snapshots.join(HAS_LOG)).ok().filter(|_| layout.is_split())?;
    let mut bytes = [0; BLOCK_LEN];
    file.read_exact_at(&mut bytes, 0).ok()?;
    Witness::read(&bytes, birth_of(&file, &layout.snapshots).ok()?)
}

/// What tells the file from its copies. A hard link is the same file, but in another folder.
fn birth_of(file: &File, folder: &Path) -> io::Result<Birth> {
    let own = file_stat(&file.metadata()?).birth;
    let place = file_stat(&fs::metadata(folder)?).birth;
    Ok(Birth { inode: own.inode ^ place.inode.rotate_left(32), time: own.time.max(place.time) })
}

/// Makes the file say nothing about the end of the log. If that fails, the next start only asks the operator again.
pub(super) fn forget(layout: &Layout) {
    if read(layout).is_some() {
        let _ = files::replace(&layout.snapshots.join(HAS_LOG), &[], 0o644, || Ok(()));
    }
}

impl HasLogFile {
    pub(super) fn begin(layout: &Layout, log: &LogCore) -> Self {
        let path = layout.snapshots.join(HAS_LOG);
        let state = if path.exists() { State::Created } else { State::Unneeded };
        let mut this = Self { path, state, is_witness: layout.is_split(), written: None, next_update: clock::now() };
        this.update(log, Occasion::Start);
        this
    }

    /// Call this before a write is reported as durable.
    pub(super) fn on_durable(&mut self) {
        if self.state == State::Unneeded {
            self.note(files::create_empty(&self.path));
        }
    }

    pub(super) fn on_tick(&mut self, log: &LogCore) {
        if self.state != State::Unneeded && !self.path.exists() {
            self.written = None;
            self.note(files::create_empty(&self.path));
        }
        if self.written != Some(log.witness()) && clock::now() >= self.next_update {
            self.next_update = clock::now() + UPDATE_INTERVAL;
            self.update(log, Occasion::Tick);
        }
    }

    pub(super) fn on_closed(&mut self, log: &LogCore) {
        self.update(log, Occasion::Stop);
    }

    fn update(&mut self, log: &LogCore, occasion: Occasion) {
        if self.is_witness && self.state != State::Unneeded {
            let result = self.write(log.witness(), occasion);
            self.written = result.is_ok().then(|| log.witness());
            self.note(result);
        }
    }

    fn write(&self, mut witness: Witness, occasion: Occasion) -> io::Result<()> {
        // A backup that was made with hard links must not change.
        if file_stat(&fs::metadata(&self.path)?).is_linked {
            files::replace(&self.path, &[], 0o644, || Ok(()))?;
        }
        let file = OpenOptions::new().write(true).open(&self.path)?;
        witness.0.birth = if occasion == Occasion::Stop {
            Birth::default()
        } else {
            birth_of(&file, self.path.parent().expect("the file is in a folder"))?
        };
        file.write_all_at(witness.encode().bytes(), 0)?;
        if occasion == Occasion::Tick { Ok(()) } else { file.sync_data() }
    }

    fn note(&mut self, result: io::Result<()>) {
        // If the whole folder is gone, the log core reports that and recreates it.
        if let Err(error) = &result
            && error.kind() != ErrorKind::NotFound
            && self.state != State::Failed
        {
            tracing::warn!(
                target: "storage",
                file = %self.path.display(), %error,
                "cannot write a marker file in dataDir; if dataLogDir is ever lost or unmounted, this server may \
                 start without its transaction log and not notice. Fix the error before the next restart"
            );
        }
        self.state = if result.is_ok() { State::Created } else { State::Failed };
    }
}
