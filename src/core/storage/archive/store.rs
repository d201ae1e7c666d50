//! The only I/O interface of the archive: a set of named objects that are written once.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use thiserror::Error;

/// A request to the store has failed. A write may still have taken effect.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("cannot {operation} {name}: {cause}")]
pub struct StoreError {
    /// "list", "read", "write" or "remove".
    pub operation: &'static str,
    /// The object or folder.
    pub name: String,
    /// Why it has failed.
    pub cause: Cause,
}

/// Why a request to the store has failed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Cause {
    /// The object exists, but a storage class such as Glacier has it. Only the operator can bring it back.
    #[error("it is in an offline tier")]
    Offline,
    /// The words of the system or the service.
    #[error("{0}")]
    Other(String),
}

/// An item in a folder of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The name within the folder.
    pub name: String,
    /// The length of an object in bytes, or `None` for a folder.
    pub len: Option<u64>,
}

/// The outcome of [`Store::read_start`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectStart {
    /// The object's first bytes.
    pub bytes: Bytes,
    /// The length of the whole object.
    pub object_len: u64,
}

/// The outcome of [`Store::create`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Created {
    /// The object is durable.
    New,
    /// The name is taken, and its object is unchanged. The caller's own earlier attempt may have written it.
    Exists,
}

/// A place for an archive. Names are paths with `/`, relative to the archive. All calls block.
///
/// An object exists whole or not at all, and every call sees the effects of the calls that ended before it.
pub trait Store: fmt::Debug + Send + Sync {
    /// The items directly in `folder`, in any order. `""` is the archive itself. A missing folder is empty.
    fn list(&self, folder: &str) -> Result<Vec<Entry>, StoreError>;
    /// The first `len_max` bytes of an object and its length, or `None` if it does not exist.
    fn read_start(&self, name: &str, len_max: usize) -> Result<Option<ObjectStart>, StoreError>;
    /// Like [`Store::read_start`], without the length.
    fn read(&self, name: &str, len_max: usize) -> Result<Option<Bytes>, StoreError> {
        Ok(self.read_start(name, len_max)?.map(|start| start.bytes))
    }
    /// Reads several whole objects. A store with a long round trip reads them at the same time.
    fn read_all(&self, names: &[String]) -> Vec<Result<Option<Bytes>, StoreError>> {
        names.iter().map(|name| self.read(name, usize::MAX)).collect()
    }
    /// Whether a name is taken, although its object may be offline. It reads the whole object, so that should be short.
    fn has(&self, name: &str) -> Result<bool, StoreError> {
        match self.read(name, usize::MAX) {
            Err(StoreError { cause: Cause::Offline, .. }) => Ok(true),
            found => found.map(|object| object.is_some()),
        }
    }
    /// Writes an object unless its name is taken.
    fn create(&self, name: &str, bytes: Bytes) -> Result<Created, StoreError>;
    /// Writes an empty object, whose name says everything, unless it exists.
    fn mark(&self, name: &str) -> Result<(), StoreError> {
        // A read is cheaper than a refused write, and also works in a full store.
        if !self.has(name)? {
            self.create(name, Bytes::new())?;
        }
        Ok(())
    }
    /// Removes objects in this order. A missing object is no error.
    fn remove(&self, names: &[String]) -> Result<(), StoreError>;
}

/// A store in memory, for tests and the simulator. Clones share their objects.
#[derive(Clone, Debug, Default)]
pub struct MemoryStore(Arc<Mutex<BTreeMap<String, Bytes>>>);

impl MemoryStore {
    /// The objects by name. The caller may damage them.
    pub fn objects(&self) -> MutexGuard<'_, BTreeMap<String, Bytes>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A store with the same objects that shares no later change.
    #[must_use]
    pub fn copy(&self) -> Self {
        Self(Arc::new(Mutex::new(self.objects().clone())))
    }
}

impl Store for MemoryStore {
    fn list(&self, folder: &str) -> Result<Vec<Entry>, StoreError> {
        let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        let entry = |(name, bytes): (&String, &Bytes)| {
            let name = name.strip_prefix(&prefix)?;
            Some(match name.split_once('/') {
                Some((folder, _)) => Entry { name: folder.to_owned(), len: None },
                None => Entry { name: name.to_owned(), len: Some(bytes.len() as u64) },
            })
        };
        let mut entries: Vec<_> = self.objects().iter().filter_map(entry).collect();
        entries.dedup();
        Ok(entries)
    }

    fn read_start(&self, name: &str, len_max: usize) -> Result<Option<ObjectStart>, StoreError> {
        let start = |object: &Bytes| ObjectStart {
            bytes: object.slice(..len_max.min(object.len())),
            object_len: object.len() as u64,
        };
        Ok(self.objects().get(name).map(start))
    }

    fn create(&self, name: &str, bytes: Bytes) -> Result<Created, StoreError> {
        let mut objects = self.objects();
        if objects.contains_key(name) {
            return Ok(Created::Exists);
        }
        objects.insert(name.to_owned(), bytes);
        Ok(Created::New)
    }

    fn remove(&self, names: &[String]) -> Result<(), StoreError> {
        self.objects().retain(|name, _| !names.contains(name));
        Ok(())
    }
}
