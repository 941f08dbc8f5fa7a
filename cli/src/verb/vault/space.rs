//! Text and JSON output for a vault's garbage collection (GC): pending deletions, their deadlines, and freed space.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::Serialize;
use tresor_proto::v1;
use tresor_vocabulary::human;
use tresor_vocabulary::values::SweepStep;

use crate::verb::output::some;

/// All sizes are bytes in the store.
#[derive(Debug, Serialize)]
pub(crate) struct SpaceOutput {
    paused: bool,
    /// Data younger than this is not deleted.
    min_age: Option<String>,
    /// The active GC run.
    cycle: Option<CycleOutput>,
    /// When the fields from here to `waits` were measured. `None` until the first run has ended.
    listed_at: Option<String>,
    bytes_stored: u64,
    bytes_needed: u64,
    bytes_deleting: u64,
    waits: Vec<WaitOutput>,
    /// The number of removed points whose data is kept by a legal hold.
    held: u64,
    /// The first few of those points.
    held_points: Vec<HeldOutput>,
    /// The total since the first run.
    bytes_freed: u64,
    ended_at: Option<String>,
    /// Why the last run failed.
    error: Option<String>,
    /// The result of the last `--dry-run`.
    tried: Option<TriedOutput>,
    /// Versioned stores, in which "freed" data still takes space.
    versioned: Vec<String>,
}

#[derive(Debug, Serialize)]
struct CycleOutput {
    number: u64,
    step: String,
    begun_at: Option<String>,
    job: Option<u64>,
}

/// Condemned data that is not deleted yet.
#[derive(Debug, Serialize)]
struct WaitOutput {
    bytes: u64,
    struck_at: Option<String>,
    /// The deletion can be stopped until this time.
    goes_at: Option<String>,
    /// A job that may still use this data.
    job: Option<u64>,
}

#[derive(Debug, Serialize)]
struct HeldOutput {
    point: String,
    item: String,
    time: String,
    held: String,
}

#[derive(Debug, Serialize)]
struct TriedOutput {
    at: String,
    bytes_stored: u64,
    bytes_needed: u64,
    bytes_struck: u64,
    bytes_deleted: u64,
}

impl From<v1::Sweep> for SpaceOutput {
    fn from(sweep: v1::Sweep) -> Self {
        let job = |job: u64| (job > 0).then_some(job);
        Self {
            versioned: Vec::new(),
            paused: sweep.paused,
            min_age: some(sweep.min_age),
            cycle: some(sweep.step).map(|step| CycleOutput {
                number: sweep.cycle,
                step,
                begun_at: some(sweep.begun_at),
                job: job(sweep.job),
            }),
            listed_at: some(sweep.listed_at),
            bytes_stored: sweep.stored,
            bytes_needed: sweep.needed,
            bytes_deleting: sweep.going,
            waits: sweep
                .waits
                .into_iter()
                .map(|wait| WaitOutput {
                    bytes: wait.bytes,
                    struck_at: some(wait.struck_at),
                    goes_at: some(wait.goes_at),
                    job: job(wait.job),
                })
                .collect(),
            held: sweep.held,
            held_points: sweep.held_points.into_iter().map(HeldOutput::from).collect(),
            bytes_freed: sweep.freed,
            ended_at: some(sweep.ended_at),
            error: some(sweep.error),
            tried: sweep.tried.map(|tried| TriedOutput {
                at: tried.at,
                bytes_stored: tried.stored,
                bytes_needed: tried.needed,
                bytes_struck: tried.struck,
                bytes_deleted: tried.going,
            }),
        }
    }
}

impl From<v1::Point> for HeldOutput {
    fn from(point: v1::Point) -> Self {
        Self {
            point: point.id,
            item: point.item_name,
            time: point.time,
            held: point.held,
        }
    }
}

fn needed(needed: u64, stored: u64) -> String {
    format!(
        "recovery points need {} of {}",
        human::size(needed),
        human::size(stored)
    )
}

impl SpaceOutput {
    /// Sets the URLs of the versioned stores.
    pub(super) fn in_stores(self, versioned: &[String]) -> Self {
        let versioned = versioned.to_vec();
        Self { versioned, ..self }
    }

    fn freed_word(&self) -> &'static str {
        if self.versioned.is_empty() {
            "freed"
        } else {
            "marked as deleted"
        }
    }

    pub(super) fn freed_text(&self, bytes: u64) -> String {
        match super::lifecycle::versions_stay(&self.versioned) {
            None => format!("freed {}", human::size(bytes)),
            Some(stay) => format!("marked {} as deleted, but {stay}", human::size(bytes)),
        }
    }

    pub(super) fn bytes_to_free(&self) -> u64 {
        let waits = self.waits.iter().map(|wait| wait.bytes);
        self.bytes_deleting.saturating_add(waits.sum())
    }

    /// Describes the result of the last `--dry-run`.
    pub(super) fn tried_text(&self) -> String {
        let Some(tried) = &self.tried else {
            return String::from("nobody has tried it yet");
        };
        let can_go = match tried.bytes_struck.saturating_add(tried.bytes_deleted) {
            0 => String::from("nothing"),
            bytes => human::size(bytes),
        };
        let needed = needed(tried.bytes_needed, tried.bytes_stored);
        format!("{can_go} would be deleted; {needed}")
    }

    pub(super) fn min_age_text(&self) -> String {
        match &self.min_age {
            Some(age) => format!("data stays for at least {age}"),
            None => String::from("data of every age may be deleted"),
        }
    }

    /// How much of the store the points need, and how much was freed. Empty until a run has found data.
    pub(super) fn use_text(&self) -> String {
        if self.listed_at.is_none() || (self.bytes_stored, self.bytes_freed) == (0, 0) {
            return String::new();
        }
        let freed = match self.bytes_freed {
            0 => String::new(),
            freed => format!("; {} {} so far", human::size(freed), self.freed_word()),
        };
        format!("{}{freed}", needed(self.bytes_needed, self.bytes_stored))
    }

    /// The next GC steps, in one line. Empty if nothing is pending.
    pub(crate) fn next_text(&self, vault: &str, now: Timestamp) -> String {
        let mut parts = Vec::new();
        if self
            .cycle
            .as_ref()
            .is_some_and(|cycle| SweepStep::of(&cycle.step) != Some(SweepStep::Delete))
        {
            parts.push(String::from("garbage collection is looking for unused data"));
        }
        if self.bytes_deleting > 0 {
            parts.push(format!("{} are being deleted", human::size(self.bytes_deleting)));
        }
        let mut held: BTreeMap<u64, u64> = BTreeMap::new();
        let mut free = Vec::new();
        for wait in &self.waits {
            let goes_at = wait.goes_at.as_deref().and_then(|at| at.parse::<Timestamp>().ok());
            match wait.job {
                Some(job) => *held.entry(job).or_default() += wait.bytes,
                None => free.push((goes_at.map_or(now, |at| at.max(now)), wait.bytes)),
            }
        }
        let first = free.iter().map(|(at, _)| *at).min();
        if let Some(first) = first.filter(|_| !self.paused) {
            let sum = |is_first: bool| -> u64 {
                let those = free.iter().filter(|(at, _)| (*at == first) == is_first);
                those.map(|(_, bytes)| bytes).sum()
            };
            let when = match first.duration_since(now).as_secs() {
                ..60 => String::from("with the next garbage collection run"),
                left => format!("in {}", human::age(left)),
            };
            let later = match sum(false) {
                0 => String::new(),
                later => format!(", and {} later", human::size(later)),
            };
            parts.push(format!(
                "{} will be {} {when}{later}",
                human::size(sum(true)),
                self.freed_word()
            ));
        }
        for (job, bytes) in held {
            parts.push(format!("{} wait for job {job}", human::size(bytes)));
        }
        if self.held > 0 {
            let points = human::many(usize::try_from(self.held).unwrap_or(usize::MAX), "removed point");
            parts.push(format!("somebody holds {points}, so that data stays"));
        }
        if self.paused {
            let paused = format!("nothing is deleted until you run `tresor vault sweep {vault} --resume`");
            parts.push(paused);
        }
        parts.join("; ")
    }

    /// Label and value pairs for `vault show`, which omits empty values.
    pub(super) fn pairs(&self, vault: &str, now: Timestamp) -> [(&'static str, String); 4] {
        let held = self.held_points.iter();
        let held = held.map(|point| format!("{} of {} ({})", point.item, point.time, point.held));
        let held: Vec<String> = held.collect();
        [
            ("space", self.use_text()),
            ("next", self.next_text(vault, now)),
            ("held", human::plain(&held.join(", "))),
            ("problem", human::plain(self.error.as_deref().unwrap_or_default())),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn wait(gib: u64, goes_at: &str, job: u64) -> v1::SweepWait {
        v1::SweepWait {
            bytes: gib * GIB,
            goes_at: goes_at.to_owned(),
            job,
            ..Default::default()
        }
    }

    fn next(sweep: v1::Sweep) -> String {
        let now = "2026-03-10T12:00:00Z".parse().expect("a time");
        SpaceOutput::from(sweep).next_text("main", now)
    }

    #[test]
    fn a_line_says_what_goes_when_and_what_waits_for_whom() {
        let waits = vec![
            wait(12, "2026-03-11T08:00:00Z", 0),
            wait(1, "2026-03-12T08:00:00Z", 0),
            wait(2, "2026-03-10T08:00:00Z", 812),
            wait(1, "2026-03-11T08:00:00Z", 812),
        ];
        let sweep = v1::Sweep {
            waits,
            ..Default::default()
        };
        let line = "12.0 GiB will be freed in 20 h, and 1.0 GiB later; 3.0 GiB wait for job 812";
        assert_eq!(next(sweep.clone()), line);
        let paused = v1::Sweep { paused: true, ..sweep };
        let line = "3.0 GiB wait for job 812; nothing is deleted until you run `tresor vault sweep main --resume`";
        assert_eq!(next(paused), line);
        assert_eq!(next(v1::Sweep::default()), "");
        let held = v1::Sweep {
            held: 1,
            ..Default::default()
        };
        assert_eq!(next(held), "somebody holds 1 removed point, so that data stays");
    }

    #[test]
    fn what_could_go_already_goes_with_the_next_cycle() {
        let sweep = v1::Sweep {
            step: String::from("delete"),
            going: 5 * GIB,
            waits: vec![wait(1, "2026-03-10T08:00:00Z", 0)],
            ..Default::default()
        };
        let line = "5.0 GiB are being deleted; 1.0 GiB will be freed with the next garbage collection run";
        assert_eq!(next(sweep), line);
    }

    #[test]
    fn before_the_first_cycle_nothing_is_known_of_the_use() {
        let mut sweep = v1::Sweep::default();
        assert_eq!(SpaceOutput::from(sweep.clone()).use_text(), "");
        sweep.listed_at = String::from("2026-03-10T12:00:00Z");
        (sweep.stored, sweep.needed, sweep.freed) = (13 * GIB, 10 * GIB, 3 * GIB);
        let text = SpaceOutput::from(sweep).use_text();
        assert_eq!(text, "recovery points need 10.0 GiB of 13.0 GiB; 3.0 GiB freed so far");
    }
}
