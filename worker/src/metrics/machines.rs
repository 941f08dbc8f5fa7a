//! Metrics of this host's VMs. Every label value is exported from the start, so that a rate does not miss the first event.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tresor_worker_hypervisor::live::consistency::HOLDS;
use tresor_worker_hypervisor::live::plan::FullReadReason;
use tresor_worker_hypervisor::live::scratch_space::EarlyEndReason;

use super::page::{Page, float, seconds};

/// The label for a disk that was read incrementally.
pub(crate) const CHANGES: &str = "changes";

/// Counters for a fixed set of label values.
#[derive(Debug)]
pub(crate) struct LabelCounters(BTreeMap<&'static str, AtomicU64>);

impl LabelCounters {
    fn of(words: impl IntoIterator<Item = &'static str>) -> Self {
        Self(words.into_iter().map(|word| (word, AtomicU64::new(0))).collect())
    }

    pub(crate) fn add(&self, word: &str) {
        if let Some(count) = self.0.get(word) {
            count.fetch_add(1, Relaxed);
        }
    }

    /// Sets each counter to the number of times that its label occurs in `words`.
    pub(crate) fn set<'a>(&self, words: impl Iterator<Item = &'a str>) {
        let words: Vec<&str> = words.collect();
        for (word, count) in &self.0 {
            count.store(words.iter().filter(|one| *one == word).count() as u64, Relaxed);
        }
    }

    fn rows(&self) -> impl Iterator<Item = ([&str; 1], f64)> {
        self.0.iter().map(|(word, count)| ([*word], float(count.load(Relaxed))))
    }
}

#[derive(Debug)]
pub(crate) struct Machines {
    /// The hypervisor's VMs, by state.
    pub(crate) seen: LabelCounters,
    /// Disks read: incrementally, or by the reason for a full read.
    pub(crate) disks: LabelCounters,
    /// Backups begun, by the outcome of quiescing.
    pub(crate) holds: LabelCounters,
    held_micros: AtomicU64,
    /// Jobs that ended before everything was read.
    pub(crate) early: LabelCounters,
    /// VMs that paused because of a failed write.
    pub(crate) paused: LabelCounters,
    wrong_records: AtomicU64,
}

impl Default for Machines {
    fn default() -> Self {
        Self {
            seen: LabelCounters::of(["running", "paused", "off"]),
            disks: LabelCounters::of(
                FullReadReason::ALL
                    .map(FullReadReason::word)
                    .into_iter()
                    .chain([CHANGES]),
            ),
            holds: LabelCounters::of(HOLDS),
            held_micros: AtomicU64::default(),
            early: LabelCounters::of(EarlyEndReason::WORDS),
            paused: LabelCounters::of(["resumed", "left"]),
            wrong_records: AtomicU64::default(),
        }
    }
}

impl Machines {
    pub(crate) fn add_held(&self, time: Duration) {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        self.held_micros.fetch_add(micros, Relaxed);
    }

    pub(crate) fn note_wrong_record(&self) {
        self.wrong_records.fetch_add(1, Relaxed);
    }

    pub(super) fn show(&self, page: &Page) {
        page.gauges(
            "tresor_worker_machines",
            "VMs on this worker's host, by state.",
            ["state"],
            self.seen.rows(),
        );
        page.counts(
            "tresor_worker_machine_disks_total",
            "Disks of VMs that backups have read: by their changes, or in full, with the reason.",
            ["read"],
            self.disks.rows(),
        );
        page.counts(
            "tresor_worker_machine_holds_total",
            "Backups of running VMs, by how the guest was held: held; early (it went on before the backup had begun); failed; stuck (it was not thawed in order); free (the item asks for no freeze).",
            ["outcome"],
            self.holds.rows(),
        );
        page.count(
            "tresor_worker_machine_held_seconds_total",
            "Seconds for which backups held guests.",
            seconds(self.held_micros.load(Relaxed)),
        );
        page.counts(
            "tresor_worker_machine_jobs_ended_early_total",
            "Backup jobs of running VMs that ended before all data was read, by reason.",
            ["why"],
            self.early.rows(),
        );
        page.counts(
            "tresor_worker_machines_paused_total",
            "VMs that had paused during a backup because a write failed: resumed, or left as they were.",
            ["outcome"],
            self.paused.rows(),
        );
        page.count(
            "tresor_worker_change_records_wrong_total",
            "Dirty bitmaps that missed a change. Backups then read all disks of the VM.",
            float(self.wrong_records.load(Relaxed)),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_word_is_shown_before_it_is_counted() {
        let machines = Machines::default();
        machines.disks.add(FullReadReason::First.word());
        machines.seen.set(["running", "off", "running"].into_iter());
        let page = Page::default();
        machines.show(&page);
        let text = page.text();
        for line in [
            r#"tresor_worker_machine_disks_total{read="first"} 1"#,
            r#"tresor_worker_machine_disks_total{read="changes"} 0"#,
            r#"tresor_worker_machines{state="running"} 2"#,
            r#"tresor_worker_machines{state="paused"} 0"#,
            r#"tresor_worker_machine_jobs_ended_early_total{why="scratch_short"} 0"#,
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
    }
}
