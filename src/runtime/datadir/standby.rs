//! The folder of a stopped server that `backup restore --follow` restores again and again.
//!
//! Each state is installed in a subfolder, and its files then replace the old ones. So the folder has a complete restore
//! except during those few renames, for which the record keeps the server from starting.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use zoo_core::ids::Zxid;
use zoo_core::storage::intent::{Intent, Stage};
use zoo_core::storage::startup::is_data;
use zoo_core::storage::timeline::{Plan, State};

use super::error::{Error, cannot_be};
use super::layout::{Layout, names};
use super::lock::{DataDir, Rules};
use super::timeline::Restoring;
use super::{archived, record};
use crate::os::fs::files::{self, NewFile};
use crate::os::process;

/// The subfolder of each `zoo-1` in which the next state is written.
const NEXT: &str = "next";
/// The file in `dataDir` with the [`Position`], as two hexadecimal numbers.
const POSITION: &str = "zoo-1.standby";

/// A state in an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The id of its timeline.
    pub timeline_id: u64,
    /// Its last transaction.
    pub last: Zxid,
}

/// The locked folder of a standby.
pub struct Standby<'a> {
    restoring: Restoring<'a>,
    position: Option<Position>,
}

impl DataDir {
    /// Locks a folder that is empty, or that was a standby's and has not been started since.
    ///
    /// # Errors
    /// If it is in use, or has other data.
    pub fn standby(&self) -> Result<Standby<'_>, Error> {
        let restoring = self.begin_restore()?;
        let position = match restoring.earlier {
            None | Some(Stage::Reading) => None,
            Some(Stage::Done { .. }) => {
                Some(read_position(&self.layout).ok_or_else(|| Error::NotEmpty(self.layout.snapshots.clone()))?)
            }
            Some(_) => read_position(&self.layout),
        };
        Ok(Standby { restoring, position })
    }

    /// Removes what a standby has left. Usually there is nothing.
    pub(super) fn end_standby(&self) {
        if fs::remove_file(self.layout.beside(POSITION)).is_ok() {
            self.layout.own().into_iter().for_each(|folder| drop(fs::remove_dir_all(folder.join(NEXT))));
        }
    }
}

impl Standby<'_> {
    /// The state that the folder has, or was about to get.
    pub const fn position(&self) -> Option<Position> {
        self.position
    }

    /// Gives up. A folder that was empty before, and has got no state, is left as it was found.
    ///
    /// # Errors
    /// If `dataDir` is not writable.
    pub fn abandon(self) -> Result<(), Error> {
        if self.position.is_some() { Ok(()) } else { self.restoring.abandon() }
    }

    /// Gives the folder what a restore of `state` would, and returns the first zxid of the new timeline.
    ///
    /// # Errors
    /// If the disk is full or fails. A full disk leaves the old state.
    pub fn replace(&mut self, state: State, position: Position) -> Result<Zxid, Error> {
        let dir = self.restoring.locked.dir;
        let layout = &dir.layout;
        let next = DataDir {
            layout: Layout { snapshots: layout.snapshots.join(NEXT), log: layout.log.join(NEXT) },
            rules: Rules { creates_folders: true, ..dir.rules },
            ..dir.clone()
        };
        let plan = Plan { origin: state.origin(), log_id: process::random() };
        remove_folders(&next.layout)?;
        let installed = next.lock().and_then(|locked| locked.read()?.0.install(plan, state));
        let first = installed.inspect_err(|_| drop(remove_folders(&next.layout)))?;
        save_position(layout, position).map_err(cannot_be("written", layout.parents()[0]))?;
        self.position = Some(position);
        archived::note(&layout.snapshots, position.timeline_id).map_err(cannot_be("written", layout.parents()[0]))?;
        // Removing a large file takes long, unless it is open.
        let old: Vec<_> = layout.own().into_iter().flat_map(open_files).collect();
        record::save(layout, Intent::Restore(Stage::Begun(plan)), None)?;
        for folder in layout.own().into_iter().take(if layout.is_split() { 2 } else { 1 }) {
            take_files(folder).map_err(cannot_be("written", folder))?;
        }
        layout.orphaned_markers().iter().try_for_each(|marker| record::remove_marker(marker))?;
        record::save(layout, Intent::Restore(Stage::Done { source: plan.origin.0, first }), None)?;
        drop(old);
        remove_folders(&next.layout).map(|()| first)
    }
}

fn open_files(folder: &Path) -> Vec<fs::File> {
    let data = names(folder).unwrap_or_default().into_iter().filter(|name| is_data(name));
    data.flat_map(|name| fs::File::open(folder.join(name))).collect()
}

/// Replaces the data in `folder` with that in its subfolder, durably.
fn take_files(folder: &Path) -> io::Result<()> {
    let next = folder.join(NEXT);
    for name in names(folder)?.iter().filter(|name| is_data(name)) {
        fs::remove_file(folder.join(name))?;
    }
    for name in names(&next)?.iter().filter(|name| is_data(name)) {
        fs::rename(next.join(name), folder.join(name))?;
    }
    files::sync_parent(&next)
}

fn remove_folders(layout: &Layout) -> Result<(), Error> {
    layout.own().into_iter().try_for_each(|folder| match fs::remove_dir_all(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(cannot_be("removed", folder)),
    })
}

fn read_position(layout: &Layout) -> Option<Position> {
    let text = fs::read_to_string(layout.beside(POSITION)).ok()?;
    let (timeline_id, last) = text.trim_end().split_once(' ')?;
    let timeline_id = u64::from_str_radix(timeline_id, 16).ok()?;
    Some(Position { timeline_id, last: Zxid(i64::from_str_radix(last, 16).ok()?) })
}

fn save_position(layout: &Layout, Position { timeline_id, last }: Position) -> io::Result<()> {
    let mut new = NewFile::create(layout.beside(POSITION).with_added_extension("new"))?;
    writeln!(new.file(), "{timeline_id:016x} {:x}", last.0)?;
    new.commit(POSITION)
}
