//! The recovery report, and the evidence of drills as every client shows it.

use serde::Serialize;
use tresor_proto::drill::{DATA_CHECK, DrillResult};
use tresor_proto::{some, v1};
use tresor_vocabulary::human;
use tresor_vocabulary::values::DrillState;

use super::Head;
use super::page::{Cell, Grid, Page, Section, Tone};
use super::window::read;

/// The states of an item's drills, worst first.
const STATES: [(&str, Tone); 5] = [
    ("failed", Tone::Bad),
    ("overdue", Tone::Bad),
    ("unproven", Tone::Warn),
    ("passed", Tone::Good),
    ("exempt", Tone::Dim),
];

#[derive(Debug, Clone, Serialize)]
struct CheckRow {
    check: String,
    result: String,
}

/// The record of one drill.
#[derive(Debug, Clone, Serialize)]
pub struct DrillRow {
    job: u64,
    time: String,
    point: String,
    point_time: String,
    manifest: String,
    worker: String,
    /// `passed`, `failed` or `unproven`.
    pub result: String,
    reason: Option<String>,
    checks: Vec<CheckRow>,
    recovery_ms: u64,
    /// The point's age at the drill.
    rpo_seconds: Option<i64>,
    screenshot: Option<String>,
    screenshot_hash: Option<String>,
    hash: String,
}

impl From<v1::Drill> for DrillRow {
    fn from(drill: v1::Drill) -> Self {
        let report = drill.report.unwrap_or_default();
        let times = read(&drill.time).zip(read(&drill.point_time));
        Self {
            job: drill.job,
            time: drill.time,
            point: drill.point,
            point_time: drill.point_time,
            manifest: drill.manifest,
            worker: drill.worker,
            result: report.result,
            reason: some(report.reason),
            checks: report
                .checks
                .into_iter()
                .map(|v1::CheckResult { check, result }| CheckRow { check, result })
                .collect(),
            recovery_ms: report.recovery_ms,
            rpo_seconds: times.map(|(drill, point)| drill.duration_since(point).as_secs()),
            screenshot: some(report.screenshot),
            screenshot_hash: some(report.screenshot_hash),
            hash: drill.hash,
        }
    }
}

impl DrillRow {
    /// Whether the drill found the point damaged.
    pub fn has_damage(&self) -> bool {
        self.checks
            .iter()
            .any(|check| check.check == DATA_CHECK && DrillResult::of(&check.result) == DrillResult::Failed)
    }

    /// The result, with its reason or the time to recover.
    pub fn summary(&self) -> String {
        match &self.reason {
            Some(reason) => format!("{}: {reason}", self.result),
            None => format!("{}, recovered in {}", self.result, human::elapsed(self.recovery_ms)),
        }
    }

    /// `data, agent, port:22 (failed)`
    fn checks_text(&self) -> String {
        let checks = self.checks.iter().map(|check| match DrillResult::of(&check.result) {
            DrillResult::Passed => check.check.clone(),
            _ => format!("{} ({})", check.check, check.result),
        });
        checks.collect::<Vec<_>>().join(", ")
    }

    /// Labels and values, with times in `zone`. A value may be empty.
    pub fn details(&self, zone: &str) -> Vec<(&'static str, String)> {
        vec![
            (
                "point",
                format!("{} of {}", self.point, human::in_zone(&self.point_time, zone)),
            ),
            ("checks", self.checks_text()),
            ("job", format!("{} on {}", self.job, self.worker)),
            ("screenshot", self.screenshot.clone().unwrap_or_default()),
            ("record", self.hash.clone()),
        ]
    }
}

/// What drills say about one item.
#[derive(Debug, Clone, Serialize)]
pub struct DrillsRow {
    state: String,
    why: Option<String>,
    deadline: Option<String>,
    checks: Vec<String>,
    timeout: Option<String>,
    last: Option<DrillRow>,
    last_pass: Option<DrillRow>,
}

impl From<v1::ItemDrills> for DrillsRow {
    fn from(drills: v1::ItemDrills) -> Self {
        let own = drills.checks.unwrap_or_default();
        Self {
            state: drills.state,
            why: some(drills.why),
            deadline: some(drills.deadline),
            checks: own.checks,
            timeout: some(own.timeout),
            last: drills.last.map(DrillRow::from),
            last_pass: drills.last_pass.map(DrillRow::from),
        }
    }
}

impl DrillsRow {
    /// Labels and values, with times in `zone`. A value may be empty.
    pub fn details(&self, zone: &str) -> Vec<(&'static str, String)> {
        let why = self.why.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
        let mut details = vec![
            ("drills", format!("{}{why}", self.state)),
            (
                "must pass by",
                self.deadline
                    .as_ref()
                    .map(|time| human::in_zone(time, zone))
                    .unwrap_or_default(),
            ),
            ("own checks", self.checks.join(", ")),
            ("own timeout", self.timeout.clone().unwrap_or_default()),
        ];
        if let Some(last) = self.last.as_ref().filter(|last| last.reason.is_some()) {
            let result = if self.why.is_some() {
                last.result.clone()
            } else {
                last.summary()
            };
            details.push(("last drill", format!("job {} on {}, {result}", last.job, last.worker)));
            details.push(("its screenshot", last.screenshot.clone().unwrap_or_default()));
        }
        if let Some(pass) = &self.last_pass {
            details.push(("last pass", human::in_zone(&pass.time, zone)));
            details.push(("time to recover", human::elapsed(pass.recovery_ms)));
            details.extend(pass.details(zone));
        }
        details
    }
}

#[derive(Debug, Serialize)]
struct ItemRow {
    item: String,
    item_id: String,
    vault: String,
    policy: Option<String>,
    #[serde(flatten)]
    drills: DrillsRow,
}

/// The last passed drill of each protected item.
#[derive(Debug, Serialize)]
pub struct Recovery {
    #[serde(flatten)]
    head: Head,
    items: Vec<ItemRow>,
}

impl Recovery {
    /// A report without items.
    pub fn new(head: Head) -> Self {
        Self {
            head,
            items: Vec::new(),
        }
    }

    /// Adds an item, if it is protected.
    pub fn item(&mut self, item: v1::Item) {
        let (spec, window) = (item.spec.unwrap_or_default(), self.head.window);
        let mut drills = DrillsRow::from(item.drills.unwrap_or_default());
        let passed = drills.last_pass.as_ref().and_then(|pass| read(&pass.time));
        let why = match DrillState::of(&drills.state) {
            None if drills.state.is_empty() => Some("it was never drilled, and has no scheduled drills"),
            Some(DrillState::Passed) if passed.is_none_or(|time| !(window.since..window.until).contains(&time)) => {
                Some("its last pass is outside the time of this report")
            }
            _ => None,
        };
        if let Some(why) = why {
            (drills.state, drills.why) = (DrillState::Unproven.into(), Some(why.to_owned()));
        }
        if item.protected {
            self.items.push(ItemRow {
                item: spec.name,
                item_id: item.id,
                vault: spec.vault,
                policy: some(spec.policy),
                drills,
            });
        }
    }

    fn count(&self, state: &str) -> u64 {
        self.items.iter().filter(|item| item.drills.state == state).count() as u64
    }

    /// Whether an item is proven, and all others are proven or exempt.
    pub fn is_well(&self) -> bool {
        self.count("passed") > 0 && self.count("passed") + self.count("exempt") == self.items.len() as u64
    }

    /// Lays out the report for rendering.
    pub fn page(&self) -> Page {
        let tone = match self.count("failed") + self.count("overdue") {
            0 if self.is_well() => Tone::Good,
            0 => Tone::Warn,
            _ => Tone::Bad,
        };
        let answer = format!(
            "Drills prove the recovery of {} of {}.",
            human::count(self.count("passed")),
            human::many(self.items.len(), "protected item")
        );
        let counts = STATES.map(|(state, tone)| {
            let count = self.count(state);
            (
                state,
                Cell::count(count).meant(if count > 0 { tone } else { Tone::Plain }),
            )
        });
        let passes = || {
            self.items
                .iter()
                .filter_map(|item| Some((item, item.drills.last_pass.as_ref()?)))
        };
        let longest = Cell::of(passes().map(|(_, pass)| pass.recovery_ms).max(), human::elapsed);
        let mut items: Vec<&ItemRow> = self.items.iter().collect();
        items.sort_by_key(|item| STATES.iter().position(|(state, _)| *state == item.drills.state));
        let columns = "item, vault, state, last pass, point, point time, >time to recover, checks, record, why";
        Page {
            title: "Recovery report",
            answer: (answer, tone),
            about: self.head.about(),
            notes: self.head.notes.clone(),
            facts: counts
                .into_iter()
                .chain([("longest time to recover", longest)])
                .collect(),
            sections: vec![Section::Grid(Grid::new(
                "items",
                "Items",
                columns,
                items.into_iter().map(row),
            ))],
        }
    }
}

/// The start of an id or hash, which is enough to find it.
fn abbreviated(hex: &str) -> Cell {
    Cell::of(Some(hex), |hex| hex.chars().take(12).collect())
}

fn row(item: &ItemRow) -> Vec<Cell> {
    let drills = &item.drills;
    let tone = STATES
        .iter()
        .find(|(state, _)| *state == drills.state)
        .map_or(Tone::Bad, |(_, tone)| *tone);
    let of_pass = |cell: fn(&DrillRow) -> Cell| drills.last_pass.as_ref().map_or_else(|| Cell::text(""), cell);
    vec![
        Cell::text(&item.item),
        Cell::text(&item.vault),
        Cell::text(&drills.state).meant(tone),
        of_pass(|pass| Cell::time(&pass.time)),
        of_pass(|pass| abbreviated(&pass.point)),
        of_pass(|pass| Cell::time(&pass.point_time)),
        of_pass(|pass| {
            Cell::of(Some(pass.recovery_ms as f64 / 1000.0), |_| {
                human::elapsed(pass.recovery_ms)
            })
        }),
        of_pass(|pass| Cell::text(pass.checks_text())),
        of_pass(|pass| abbreviated(&pass.hash)),
        Cell::text(drills.why.clone().unwrap_or_default()),
    ]
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::report::csv;
    use crate::report::window::Window;

    #[test]
    fn only_a_pass_within_the_window_proves_an_item() {
        let window = Window::new(None, None, None, "2026-12-01T00:00:00Z".parse().unwrap()).unwrap();
        let mut report = Recovery::new(Head {
            report: "recovery",
            made: String::new(),
            source: String::new(),
            window,
            vault: None,
            policy: None,
            labels: Vec::new(),
            notes: Vec::new(),
        });
        let mut add = |state: &str, time: &str| {
            let last_pass = Some(v1::Drill {
                time: time.to_owned(),
                hash: "f".repeat(64),
                ..Default::default()
            });
            report.item(v1::Item {
                protected: true,
                drills: Some(v1::ItemDrills {
                    state: state.to_owned(),
                    last_pass,
                    ..Default::default()
                }),
                ..Default::default()
            });
            report.is_well()
        };
        assert!(!add("exempt", ""));
        assert!(add("passed", "2026-11-30T00:00:00Z"));
        assert!(!add("passed", "2026-01-01T00:00:00Z"));
        assert!(!add("failed", "2026-11-30T00:00:00Z"));
        let table = csv::draw(report.page().grids().last().unwrap());
        let states: Vec<_> = table.lines().filter_map(|line| line.split(',').nth(2)).collect();
        assert_eq!(states, ["state", "failed", "unproven", "passed", "exempt"]);
        assert!(table.contains(&"f".repeat(64)));
    }
}
