//! Warnings about a target that the restore uses in spite of them.

use std::sync::{Arc, Mutex};

use crate::blocking::lock;

/// Sentences about one target. Clones are of the same ones.
#[derive(Debug, Clone, Default)]
pub(super) struct Warnings(Arc<Mutex<Vec<String>>>);

impl Warnings {
    /// Adds one, and logs it: who watches now hears of it now.
    pub(super) fn add(&self, text: String) {
        tracing::warn!("{text}");
        lock(&self.0).push(text);
    }

    pub(super) fn all(&self) -> Vec<String> {
        lock(&self.0).clone()
    }
}
