//! Assigns each file to the snapshot directory or the log directory.

use super::epochs::is_epoch_file;
use super::import_header;

/// Whether a file belongs in `dataDir`: snapshots, epoch files, and the `origin` file, which records the last import or
/// export of Apache's data. All other files belong in `dataLogDir`, which defaults to the same directory.
pub fn is_beside_snapshots(name: &str) -> bool {
    name.starts_with("snapshot.") || name.starts_with(import_header::NAME) || is_epoch_file(name)
}
