//! Warnings about a target that do not stop the restore.

use std::sync::{Arc, Mutex};

use tresor_worker_host::blocking::lock;

/// The warnings about one target. Clones share the list.
#[derive(Debug, Clone, Default)]
pub(super) struct Warnings(Arc<Mutex<Vec<String>>>);

impl Warnings {
    /// Adds a warning, and also logs it at once.
    pub(super) fn add(&self, text: String) {
        tracing::warn!("{text}");
        lock(&self.0).push(text);
    }

    pub(super) fn all(&self) -> Vec<String> {
        lock(&self.0).clone()
    }
}
