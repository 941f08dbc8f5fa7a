//! Remembers which VMs have passed the costly checks of a standby, so that these run only after a change.
//!
//! A lost or stale file costs one more rehearsal, so nothing here is synced or fails a job.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tresor_worker_hypervisor::live::xml::Element;

use crate::{SiteHost, Vm};

/// A host also changes by itself, as when another VM takes a port.
const START_LIFETIME_SECONDS: i64 = 3600;
/// Listing a point's packs reads its whole recipe.
const DATA_LIFETIME_SECONDS: i64 = 24 * 3600;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Rehearsed {
    /// A hash of all that the checks depend on.
    key: String,
    /// When a copy of the VM last started, and when the store last had all of its data.
    started: Option<i64>,
    had_data: Option<i64>,
    /// The bytes that each disk needs if it streams.
    pub(crate) bytes: BTreeMap<String, u64>,
}

fn now() -> i64 {
    tresor_worker_host::clock::now()
        .parse()
        .map_or(0, jiff::Timestamp::as_second)
}

fn is_recent(time: Option<i64>, lifetime: i64) -> bool {
    time.is_some_and(|time| (0..lifetime).contains(&(now() - time)))
}

impl Rehearsed {
    pub(crate) fn has_started(&self) -> bool {
        is_recent(self.started, START_LIFETIME_SECONDS)
    }

    pub(crate) fn has_data(&self) -> bool {
        is_recent(self.had_data, DATA_LIFETIME_SECONDS)
    }

    pub(crate) fn note_start(&mut self) {
        self.started = Some(now());
    }

    pub(crate) fn note_data(&mut self) {
        self.had_data = Some(now());
    }
}

impl SiteHost<'_> {
    fn rehearsed_file(&self, vm: &Vm) -> PathBuf {
        self.worker.join("rehearsals").join(vm.item.to_string())
    }

    /// What is known of a VM with this definition and these disks. A request for a check and a boot of the host both void it.
    pub(crate) fn rehearsed(&self, vm: &Vm, definition: &Element, sizes: &[u64]) -> Rehearsed {
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let all = format!("{} {boot} {sizes:?} {definition}", self.work.recheck);
        let key = blake3::hash(all.as_bytes()).to_hex().to_string();
        let file = std::fs::read(self.rehearsed_file(vm)).unwrap_or_default();
        // A coordinator of an earlier version does not say when a person asks for a check.
        let known = serde_json::from_slice::<Rehearsed>(&file)
            .ok()
            .filter(|known| known.key == key && self.work.recheck != 0);
        known.unwrap_or(Rehearsed {
            key,
            ..Rehearsed::default()
        })
    }

    pub(crate) fn remember(&self, vm: &Vm, rehearsed: &Rehearsed) {
        let path = self.rehearsed_file(vm);
        let written = std::fs::create_dir_all(tresor_vocabulary::durable::folder_of(&path))
            .and_then(|()| std::fs::write(&path, serde_json::json!(rehearsed).to_string()));
        if let Err(error) = written {
            tracing::debug!(%error, "the next check repeats a rehearsal");
        }
    }
}
