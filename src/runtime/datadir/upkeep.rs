//! What a running server does for the files beside its data. The log thread calls it.

use std::io::ErrorKind;
use std::time::Duration;

use zoo_core::ids::Zxid;
use zoo_core::storage::engine::LogCore;
use zoo_core::time::Instant;

use super::error::Error;
use super::guard::ApacheFolder;
use super::has_log_file::HasLogFile;
use super::inquiry::{Answer, Inquiry};
use super::layout::{APACHE_FOLDER, FOLDER, Layout, USED};
use super::record::remove_marker;
use crate::os::clock;

/// Far below the age at which cleanup jobs delete files.
const TOUCH_INTERVAL: Duration = Duration::from_secs(600);

/// Keeps `has-log` and the guards, and waits for the answer of a store that was away at the start.
pub(crate) struct Upkeep {
    has_log_file: HasLogFile,
    folders: Vec<ApacheFolder>,
    guards: Guards,
    next_touch: Instant,
    inquiry: Option<Inquiry>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Guards {
    /// The server has no history yet.
    Unneeded,
    Written,
    /// The last attempt failed. Further failures are not logged.
    Failed,
    /// Someone has removed one. That may be a reset, so it stays away, and the next start asks the operator.
    Removed,
}

impl Upkeep {
    /// Guards each `version-2`. `last` is `None` if this server has no history.
    ///
    /// # Errors
    /// If Apache's outdated files would stay usable. A full disk is no error, because the server must still serve reads.
    pub(super) fn begin(
        layout: &Layout,
        has_log_file: HasLogFile,
        last: Option<Zxid>,
        inquiry: Option<Inquiry>,
    ) -> Result<Self, Error> {
        let folders = layout.guarded();
        let mut upkeep = Self { has_log_file, folders, guards: Guards::Unneeded, next_touch: clock::now(), inquiry };
        let Some(last) = last else {
            // The first write tries again, and reports a failure.
            upkeep.folders.iter().for_each(|folder| drop(folder.create()));
            return Ok(upkeep);
        };
        let result = upkeep.write_guards(last);
        let is_denied =
            matches!(&result, Err(Error::File { source, .. }) if source.kind() == ErrorKind::PermissionDenied);
        if is_denied && layout.has_apache_files() {
            return result.map(|()| upkeep);
        }
        upkeep.note(result);
        Ok(upkeep)
    }

    /// Moves Apache's files out of each `version-2`. If that fails, the guard still keeps Apache from using them.
    pub(super) fn clear(&self, layout: &Layout, last: Zxid) {
        if self.guards != Guards::Failed
            && let Err(error) = self.try_clear(layout, last)
        {
            tracing::warn!(target: "import", %error, "cannot move Apache's outdated files out of {APACHE_FOLDER}");
        }
    }

    fn try_clear(&self, layout: &Layout, last: Zxid) -> Result<(), Error> {
        let is_due = layout.has_apache_files() || self.folders.iter().any(ApacheFolder::is_half_cleared);
        for folder in self.folders.iter().filter(|_| is_due) {
            if let Some(kept) = folder.clear(last)? {
                tracing::info!(
                    target: "import",
                    folder = %kept.display(),
                    "moved Apache's files out of {APACHE_FOLDER}; delete them when you no longer need them. The data is \
                     in {FOLDER} now, so a copy of {APACHE_FOLDER} is no backup"
                );
            }
        }
        let used = layout.beside(USED);
        if used.exists() { remove_marker(&used) } else { Ok(()) }
    }

    fn write_guards(&self, last: Zxid) -> Result<(), Error> {
        self.folders.iter().try_for_each(|folder| folder.guard(last))
    }

    fn note(&mut self, result: Result<(), Error>) {
        if let Err(error) = &result
            && self.guards != Guards::Failed
        {
            tracing::warn!(
                target: "storage",
                %error,
                "cannot mark {APACHE_FOLDER} as outdated, retrying; do not start Apache ZooKeeper here without `zoo-server export`"
            );
        }
        self.guards = if result.is_ok() { Guards::Written } else { Guards::Failed };
    }

    /// Call this before a write is reported as durable.
    pub(crate) fn on_durable(&mut self, last: Zxid) {
        self.has_log_file.on_durable();
        self.on_history(last);
    }

    /// Call this before a snapshot from the leader is reported as installed.
    pub(crate) fn on_history(&mut self, last: Zxid) {
        if self.guards == Guards::Unneeded && last > Zxid::ZERO {
            self.inquiry = None;
            self.note(self.write_guards(last));
        }
    }

    /// Call this when the log has closed cleanly.
    pub(crate) fn on_closed(&mut self, log: &LogCore) {
        self.has_log_file.on_closed(log);
    }

    /// Puts lost files back. Returns whether the next start would be refused.
    pub(crate) fn on_tick(&mut self, log: &LogCore) -> bool {
        self.has_log_file.on_tick(log);
        if self.guards == Guards::Unneeded {
            return false;
        }
        let markers = self.folders.iter().filter(|folder| folder.has_lost_guard()).map(ApacheFolder::marker);
        let markers: Vec<_> = markers.map(|marker| marker.display().to_string()).collect();
        if markers.is_empty() {
            if self.guards != Guards::Written || !self.folders.iter().all(ApacheFolder::is_marked) {
                self.note(self.write_guards(log.durable()));
            }
        } else if std::mem::replace(&mut self.guards, Guards::Removed) != Guards::Removed {
            tracing::error!(
                target: "storage",
                marker = markers.join(", "),
                "{APACHE_FOLDER} was removed or emptied, but the data is in {FOLDER}; the next start will refuse. To keep \
                 the data, remove the marker. To set it aside, stop this server and run `zoo-server discard ZOO_CFG`"
            );
        }
        if clock::now() >= self.next_touch {
            self.next_touch = clock::now() + TOUCH_INTERVAL;
            self.folders.iter().for_each(ApacheFolder::touch);
        }
        self.guards == Guards::Removed
    }

    /// Returns true once, when a member that waits for its store may begin an empty ensemble after all.
    pub(crate) fn may_begin_empty(&mut self) -> bool {
        let Some(answer) = self.inquiry.as_mut().and_then(|inquiry| inquiry.wait(Duration::ZERO)) else { return false };
        let inquiry = self.inquiry.take().expect("it has answered");
        match answer {
            Answer::HasArchive => warn_of_missing_data(),
            Answer::HasNone => tracing::info!(target: "backup", "the store has answered, and has no archive"),
            Answer::Waived => {
                tracing::info!(target: "backup", "found the file initialize, no longer waiting for the store");
                // Otherwise it would vouch for the data of the next start.
                if let Err(error) = remove_marker(&inquiry.initialize) {
                    tracing::warn!(target: "storage", %error, "cannot use up the file initialize; remove it");
                }
            }
        }
        answer != Answer::HasArchive
    }
}

pub(super) fn warn_of_missing_data() {
    tracing::warn!(
        target: "storage",
        "this member has no data, but its archive or {APACHE_FOLDER} shows that there was some; it serves only under a \
         leader that has data. If no member has any, see `zoo-server backup restore --help`, or create the file \
         initialize in each dataDir and restart to begin with an empty tree"
    );
}
