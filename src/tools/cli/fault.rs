//! Fault injection for tests of whole processes.
//!
//! Only `main` knows whether the Cargo feature `fault-injection` is enabled. Switching it therefore recompiles none of the
//! inner crates, and the tests run the same code as a release.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use zoo_core::storage::archive::{Created, Entry, ObjectStart, Store, StoreError};
use zoo_runtime::os::fs::faulty::Fault;
use zoo_runtime::os::process::variables;

use super::EXIT_CONFIG;
use super::failure::Failure;

/// The environment variable with which tests inject disk faults into a server process. Its value is `write:N`,
/// `sync:N`, `full:N`, `panic:N` or `hang:N`. For example, `write:3` makes the third write and all later writes fail.
/// The value `http` leaves the disk alone, and makes HTTP requests for `/panic/...` panic. `epoch:N` ends each
/// epoch after N transactions. `store:FILE` makes each upload to the archive panic while that file exists.
const VARIABLE: &str = "ZOO_FAULT";

static FAULT: OnceLock<Fault> = OnceLock::new();
static EPOCH_TXNS_MAX: OnceLock<u32> = OnceLock::new();
static STORE_TRIGGER: OnceLock<PathBuf> = OnceLock::new();
static HAS_PANIC_PATHS: OnceLock<()> = OnceLock::new();

/// Whether the binary was built with the feature `fault-injection`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultInjection {
    /// `ZOO_FAULT` causes only a warning.
    Disabled,
    /// `ZOO_FAULT` selects a fault.
    Enabled,
}

impl FaultInjection {
    /// Reads the variable. Call this once, before [`selected`].
    pub(super) fn read_environment(self) -> Result<(), Failure> {
        let Some(text) = variables::lossy(VARIABLE) else { return Ok(()) };
        if self == Self::Disabled {
            tracing::warn!(target: "server", "ZOO_FAULT is ignored, because this build lacks the feature fault-injection");
            return Ok(());
        }
        if text == "http" {
            HAS_PANIC_PATHS.get_or_init(|| ());
            return Ok(());
        }
        if let Some(count) = text.strip_prefix("epoch:").and_then(|count| count.parse().ok()) {
            EPOCH_TXNS_MAX.get_or_init(|| count);
            return Ok(());
        }
        if let Some(file) = text.strip_prefix("store:") {
            STORE_TRIGGER.get_or_init(|| file.into());
            return Ok(());
        }
        let invalid = |problem: String| Failure::new(EXIT_CONFIG, problem, Some(&VARIABLE), Some("unset it"));
        FAULT.set(text.parse().map_err(invalid)?).expect("the variable is read once");
        tracing::warn!(target: "server", fault = &*text, "disk fault injection is enabled");
        Ok(())
    }
}

/// The fault that this process injects into its disk.
pub(super) fn selected() -> Option<Fault> {
    FAULT.get().copied()
}

/// The number of transactions after which an epoch is full, if a test has lowered it.
pub(super) fn epoch_txns_max() -> Option<u32> {
    EPOCH_TXNS_MAX.get().copied()
}

/// Whether an HTTP request can cause a panic.
pub(super) fn has_panic_paths() -> bool {
    HAS_PANIC_PATHS.get().is_some()
}

/// Adds the fault `store:FILE` to a store, if a test has selected it.
pub(super) fn inject(store: &mut Arc<dyn Store>) {
    if let Some(trigger) = STORE_TRIGGER.get() {
        *store = Arc::new(PanickingStore { store: Arc::clone(store), trigger });
    }
}

#[derive(Debug)]
struct PanickingStore {
    store: Arc<dyn Store>,
    trigger: &'static Path,
}

impl Store for PanickingStore {
    fn list(&self, folder: &str) -> Result<Vec<Entry>, StoreError> {
        self.store.list(folder)
    }

    fn read_start(&self, name: &str, len_max: usize) -> Result<Option<ObjectStart>, StoreError> {
        self.store.read_start(name, len_max)
    }

    fn create(&self, name: &str, bytes: Bytes) -> Result<Created, StoreError> {
        assert!(!self.trigger.exists(), "{VARIABLE} has injected this panic");
        self.store.create(name, bytes)
    }

    fn remove(&self, names: &[String]) -> Result<(), StoreError> {
        self.store.remove(names)
    }
}
