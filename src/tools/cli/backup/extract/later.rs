//! What the log shows of the time after the target.

use std::collections::HashMap;

use zoo_core::ids::Zxid;
use zoo_core::storage::archive::{ArchiveError, Store, Timeline};
use zoo_core::tree::{View, Znode};
use zoo_core::wire::txn::{Txn, TxnRecord};
use zoo_runtime::client::Stat;

use crate::cli::backup::common::operations;
use crate::common::copy::is_within;
use crate::common::logging::print_error;
use crate::common::progress::ProgressLine;

/// The first change of an archived znode after the target. The operator chose the target to undo it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mistake {
    Deletion,
    /// A `set` or a `setAcl`.
    Update,
}

#[derive(Default)]
pub(super) struct Later<'a> {
    pub(super) mistake: Option<Mistake>,
    first_deletion: Option<Zxid>,
    /// The ACL versions at the first deletion, where they differ from the target's. A stat has no zxid for its ACL.
    aversions: HashMap<&'a str, i32>,
    /// Clients draw numbers after the target too, even during a recursive delete.
    counters: HashMap<&'a str, i32>,
}

impl<'a> Later<'a> {
    /// Reads the log from `archived` to the end of its timeline. Warns of damage, which must not prevent an extraction.
    ///
    /// # Errors
    /// If the store fails.
    pub(super) fn read(store: &dyn Store, timeline: u32, archived: &'a View, top: &str) -> Result<Self, ArchiveError> {
        let mut later = Self::default();
        match later.read_log(store, timeline, archived, top) {
            Err(error) if error.is_damage() => print_error(format_args!(
                "zoo-server: warning: sequence numbers from after the target may be given out again, because {error}"
            )),
            read => read?,
        }
        Ok(later)
    }

    fn read_log(&mut self, store: &dyn Store, number: u32, archived: &'a View, top: &str) -> Result<(), ArchiveError> {
        let (timeline, mut line) = (Timeline::read(store, number)?, ProgressLine::new());
        let spans = timeline.spans(store)?.into_iter().filter(|span| span.to.zxid > archived.zxid());
        for from in spans.filter_map(|span| span.from) {
            timeline.records(store, from.zxid.max(archived.zxid()), &mut |zxid: Zxid, payload| {
                line.show(|| format!("looking for later sequence numbers: at {zxid} of {}", timeline.end().zxid));
                self.add_record(archived, top, zxid, payload);
                true
            })?;
        }
        Ok(())
    }

    /// Notes the next record after `archived`.
    pub(super) fn add_record(&mut self, archived: &'a View, top: &str, zxid: Zxid, payload: &[u8]) {
        if let Ok(record) = TxnRecord::decode(payload) {
            operations(&record).for_each(|(_, txn)| self.add(archived, top, zxid, txn));
        }
    }

    fn add(&mut self, archived: &'a View, top: &str, zxid: Zxid, txn: &Txn<'_>) {
        let (path, mistake) = match txn {
            Txn::Create(create) => {
                let parent = &create.path[..create.path.rfind('/').unwrap_or_default().max(1).min(create.path.len())];
                let is_wanted = is_within(top, parent) || is_within(parent, top);
                if let Some(znode) = is_wanted.then(|| archived.znode(parent)).flatten() {
                    let counter = self.counters.entry(znode.path()).or_default();
                    *counter = create.parent_cversion.max(*counter);
                }
                return;
            }
            Txn::Delete { path } => (path, Mistake::Deletion),
            Txn::SetData { path, .. } | Txn::SetAcl { path, .. } => (path, Mistake::Update),
            _ => return,
        };
        let znode = is_within(top, path).then(|| archived.znode(path)).flatten();
        let Some(znode) = znode.filter(|it| !it.is_ephemeral()) else { return };
        self.mistake.get_or_insert(mistake);
        match (txn, self.first_deletion) {
            (Txn::Delete { .. }, None) => self.first_deletion = Some(zxid),
            (Txn::SetAcl { version, .. }, None) => _ = self.aversions.insert(znode.path(), *version),
            _ => {}
        }
    }

    /// Whether the znode's live data or ACL is newer than a deletion. The application has then gone on with it.
    pub(super) fn follows_deletion(&self, path: &str, then: &Stat, live: &Stat) -> bool {
        let aversion = self.aversions.get(path).copied().unwrap_or(then.aversion);
        self.first_deletion.is_some_and(|deletion| deletion < live.mzxid || live.aversion != aversion)
    }

    /// The lowest number that no sequential child at the znode's path has had, as far as the archive knows.
    pub(super) fn counter(&self, znode: &Znode) -> i32 {
        znode.persisted().cversion.max(self.counters.get(&**znode.path()).copied().unwrap_or_default())
    }
}
