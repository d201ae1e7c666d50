//! Loads the state in a single snapshot file, of this server or of Apache's.

use zoo_core::ids::Zxid;
use zoo_core::storage::snapshot::SnapshotReader;
use zoo_core::storage::{StorageError, apache, later, recovery};
use zoo_core::tree::Tree;
use zoo_runtime::os::fs::read_only::ReadOnlyFolder;

use crate::common::folder::{SnapshotFile, Target};
use crate::common::logging::print_error;
use crate::common::past::{progress, recovery_options, tree_options};
use crate::store::Location;

/// A snapshot, and the folder that holds it.
pub(super) struct Snapshot(SnapshotFile, ReadOnlyFolder);

impl Snapshot {
    /// `None` unless `location` is a file with the name of a snapshot.
    pub(super) fn at(location: &Location) -> Option<Self> {
        let Location::Folder(path) = location else { return None };
        let target = path.is_file().then(|| Target::new(path))?.ok()?;
        let mut folder = ReadOnlyFolder::uncached(&target.folder);
        Some(Self(target.snapshots(&mut folder).ok()?.pop()?, folder))
    }

    pub(super) fn load(self) -> Result<Tree, StorageError> {
        let Self(file, mut folder) = self;
        let (tree, is_fuzzy) = match file {
            SnapshotFile::Own(zxid) => {
                later::refuse(&mut folder)?;
                let (tree, _) = recovery::load(&mut folder, zxid, &recovery_options(tree_options()), &mut progress())?;
                (tree, SnapshotReader::is_fuzzy(&mut folder, zxid)?)
            }
            SnapshotFile::Apache(zxid, name) => {
                let (zxids, limits) = ((zxid, Zxid::ZERO), apache::Limits::default());
                let read = apache::with_file(&mut folder, &name, |bytes| {
                    apache::read_snapshot(bytes, &name, zxids, tree_options(), limits, &mut |_| {})
                })?;
                (read.tree, read.newest > zxid)
            }
        };
        if is_fuzzy {
            print_error(
                "zoo-server: warning: the tree changed while this snapshot was written, so it has some later writes",
            );
        }
        Ok(tree)
    }
}
