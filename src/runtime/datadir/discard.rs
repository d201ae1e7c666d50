//! Sets a server's data aside. A member then takes the leader's data.
//!
//! A start that finds the record completes the work. So the server never runs on a part of its old data, and an operator
//! who cannot keep the server stopped can create the file `discard` instead.

use std::path::Path;

use zoo_core::ids::Epoch;
use zoo_core::storage::intent::{Intent, Stage};
use zoo_core::storage::timeline;

use super::error::{Error, cannot_be};
use super::layout::{INITIALIZE, USED, has_data};
use super::lock::{Locked, set_aside};
use super::record;
use crate::os::fs::files;

const SUFFIX: &str = "discarded";

impl Locked<'_> {
    /// Sets the data aside, and calls `report` with the old and the new path of everything that it has moved. With
    /// `joins`, the member then waits for the timeline that begins in that epoch.
    ///
    /// # Errors
    /// If the file system fails. The member then does not start until a discard has succeeded.
    pub fn discard(&mut self, joins: Option<Epoch>, report: &mut dyn FnMut(&Path, &Path)) -> Result<(), Error> {
        let layout = &self.dir.layout;
        // An interrupted run may have seen a higher promise in the data that it has moved.
        let joins = match self.dir.intent()? {
            Some(Intent::Discard { joins: earlier }) => earlier.max(joins),
            _ => joins,
        };
        record::save(layout, Intent::Discard { joins }, None)?;
        layout.unguard()?;
        // The next start would import `version-2`, install a staged restore, or vote at once because of `initialize`.
        let records = record::find(layout)?.into_iter();
        let staged = records.filter(|(_, it)| matches!(it, Intent::Restore(Stage::Staged(_) | Stage::Copied(_))));
        let markers = staged.map(|(path, _)| path).chain([INITIALIZE, USED].map(|name| layout.beside(name)));
        for path in markers.filter(|path| path.exists()).chain(layout.apache().into_iter().filter(|it| has_data(it))) {
            report(&path, &set_aside(&path, SUFFIX)?);
            files::sync_parent(&path).map_err(cannot_be("synced", &path))?;
        }
        record::end(layout)?;
        self.set_own_aside(SUFFIX, report)?;
        if let Some(epoch) = joins {
            timeline::save_joining(&mut *self.open_folder()?.disk, epoch)?;
        }
        record::remove(layout, |_, _| true)
    }
}
