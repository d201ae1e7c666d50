//! A value that a reload replaces for all its holders.

use std::sync::{Arc, PoisonError, RwLock};

/// Clones share the value. Each connection reads it once, so it keeps the keys that it began with.
#[derive(Clone)]
pub(super) struct Current<T>(Arc<RwLock<T>>);

impl<T: Clone> Current<T> {
    pub(super) fn new(value: T) -> Self {
        Self(Arc::new(RwLock::new(value)))
    }

    pub(super) fn get(&self) -> T {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn set(&self, value: T) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = value;
    }
}
