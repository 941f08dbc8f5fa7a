//! Lays out the protection report: summary, key figures, charts and tables.

use tresor_vocabulary::human;
use tresor_vocabulary::values::JobState;

use super::{DayRow, ItemRow, Outcomes, Protection, RPO_STEPS, STATES, rank};
use crate::report::page::{Cell, Days, Grid, Page, Section, Series, Tone};

/// Formats a duration in one unit: `7 h`, `3 d`.
fn span(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds} s"),
        _ => human::age(i64::try_from(seconds).unwrap_or(i64::MAX)),
    }
}

fn share(percent: f64) -> String {
    format!("{percent:.1} %")
}

impl Protection {
    fn answer(&self) -> (String, Tone) {
        let totals = &self.totals;
        let mut parts = Vec::new();
        for (count, words) in [
            (totals.harmed, "with a damaged newest point"),
            (totals.failing, "failing"),
            (totals.never, "never backed up"),
            (totals.late, "late"),
            (totals.needs_drill, "without a drill that passed in time"),
            (totals.at_risk, "at risk"),
            (totals.no_schedule, "without a schedule"),
        ] {
            if count > 0 {
                parts.push(format!("{} {words}", human::count(count)));
            }
        }
        let unread = self.vaults_unread.len();
        if unread > 0 {
            parts.push(format!("{} could not be read", human::many(unread, "vault")));
        }
        let of = match totals.protected {
            0 if self.head.is_of_some() => String::from("No protected item fits --vault, --policy and --label"),
            0 => String::from("Nothing is protected"),
            protected => format!(
                "{} of {} protected items are as safe as their policies require",
                human::count(totals.ok),
                human::count(protected)
            ),
        };
        let must = totals.failing
            + totals.never
            + totals.late
            + totals.needs_drill
            + totals.at_risk
            + totals.harmed
            + (unread + self.vaults_unsafe.len()) as u64
            > 0;
        let tone = match must {
            true => Tone::Bad,
            false if self.is_well() => Tone::Good,
            false => Tone::Warn,
        };
        // Damage and stores in danger come first.
        let vaults: String = self
            .vaults_unsafe
            .iter()
            .flat_map(|verdict| [verdict.as_str(), ". "])
            .collect();
        match parts.is_empty() {
            true => (format!("{vaults}{of}."), tone),
            false => (format!("{vaults}{of}; {}.", parts.join(", ")), tone),
        }
    }

    fn exclusions(&self) -> Option<String> {
        let items = self.items.iter().filter(|item| !item.excluded_disks.is_empty());
        let named = Vec::from_iter(items.map(|item| format!("{} ({})", item.item, item.excluded_disks.join(", "))));
        (!named.is_empty()).then(|| format!("These items exclude disks from their backups: {}.", named.join(", ")))
    }

    /// Lays out the report for rendering.
    pub fn page(&self) -> Page {
        let totals = &self.totals;
        let bad = |count: u64, tone| Cell::count(count).meant(if count > 0 { tone } else { Tone::Plain });
        Page {
            title: "Protection report",
            answer: self.answer(),
            about: self.head.about(),
            notes: self.head.notes.iter().cloned().chain(self.exclusions()).collect(),
            facts: vec![
                ("items", Cell::count(totals.items)),
                ("ok", Cell::count(totals.ok)),
                ("damaged", bad(totals.damaged, Tone::Bad)),
                ("late", bad(totals.late, Tone::Warn)),
                ("failing", bad(totals.failing, Tone::Bad)),
                ("never backed up", bad(totals.never, Tone::Bad)),
                ("no schedule", bad(totals.no_schedule, Tone::Warn)),
                ("unprotected", Cell::count(totals.unprotected)),
                ("recovery points", Cell::count(totals.points)),
                ("backups done", Cell::count(totals.jobs.done)),
                ("backups failed", bad(totals.jobs.failed, Tone::Warn)),
                ("success rate", Cell::of(totals.success_percent, share)),
                ("worst RPO", Cell::of(totals.rpo_worst_seconds, span)),
            ],
            sections: self.sections(),
        }
    }

    fn sections(&self) -> Vec<Section> {
        let series = |name: &str, class, of: fn(&Outcomes) -> u64| Series {
            name: name.to_owned(),
            class,
            values: self.days.iter().map(|day| of(&day.jobs)).collect(),
        };
        let count = |state: &str| self.items.iter().filter(|item| item.state == state).count() as u64;
        let states: Vec<_> = STATES
            .iter()
            .map(|(state, class, _)| ((*state).to_owned(), count(state), *class))
            .collect();
        let mut rpo: Vec<_> = RPO_STEPS
            .iter()
            .zip(&self.rpo)
            .map(|((_, name), row)| ((*name).to_owned(), row.items, "one"))
            .collect();
        rpo.push((String::from("unknown"), self.items_without_rpo, "dim"));
        vec![
            Section::Days(Days {
                title: "Backups by the day on which they ended",
                days: self.days.iter().map(|day| day.day.clone()).collect(),
                series: vec![
                    series("done", "good", |jobs| jobs.done),
                    series("failed", "bad", |jobs| jobs.failed),
                    series("cancelled", "five", |jobs| jobs.cancelled),
                ],
                read: human::count,
                binary: false,
            }),
            Section::Numbers(self.days_grid()),
            Section::bars("Items by state", states.clone(), human::count),
            numbers("states", "Items by state", "state, >items", &states),
            Section::bars("Items by achieved RPO", rpo.clone(), human::count),
            numbers("rpo", "Items by RPO", "rpo, >items", &rpo),
            Section::Grid(self.items_grid()),
        ]
    }

    fn days_grid(&self) -> Grid {
        let row = |day: &DayRow| {
            let Outcomes {
                done,
                failed,
                cancelled,
            } = day.jobs;
            let counts = [done, failed, cancelled].map(Cell::count);
            [Cell::text(&day.day)].into_iter().chain(counts).collect()
        };
        let columns = "day, >done, >failed, >cancelled";
        Grid::new("days", "Backups by day", columns, self.days.iter().map(row))
    }

    fn items_grid(&self) -> Grid {
        let columns = "item, vault, policy, state, >newest, consistency, next due, >late by, last backup, >points, >success, >rpo, last error";
        Grid {
            note: Some(String::from(
                "RPO is the longest time in the window without a newer recovery point, including the time up to its end. Items that are no longer protected have none. Success counts backups that ended in the window and were not cancelled.",
            )),
            ..Grid::new("items", "Items", columns, self.items.iter().map(item_cells))
        }
    }
}

fn item_cells(item: &ItemRow) -> Vec<Cell> {
    let none = |text: &Option<String>, word: &str| match text {
        Some(text) => Cell::text(text),
        None => Cell {
            text: word.to_owned(),
            raw: String::new(),
            tone: Tone::Dim,
        },
    };
    let or_none = |seconds: Option<u64>| match seconds {
        Some(seconds) => Cell::of(Some(seconds), span),
        None => none(&None, "–"),
    };
    let tone = STATES.get(rank(&item.state)).map_or(Tone::Plain, |(.., tone)| *tone);
    let consistency = match &item.consistency {
        Some(word) if item.harmed => Cell::text(format!("{word}, damaged")).meant(Tone::Bad),
        word => none(word, "–"),
    };
    let outcome = match item.last_outcome.as_deref() {
        Some(word) if JobState::of(word) == Some(JobState::Failed) => Cell::text(word).meant(Tone::Bad),
        Some(word) => Cell::text(word),
        None => none(&None, "unknown"),
    };
    let newest = match item.newest_age_seconds {
        Some(seconds) => Cell {
            text: span(seconds),
            raw: item.newest_time.clone().unwrap_or_default(),
            tone: Tone::Plain,
        },
        None => none(&None, "none"),
    };
    vec![
        Cell::text(&item.item),
        Cell::text(&item.vault),
        none(&item.policy, "none"),
        Cell::text(&item.state).meant(tone),
        newest,
        consistency,
        match &item.next_due {
            Some(due) => Cell::time_in(due, &item.zone),
            None => none(&None, "–"),
        },
        or_none(item.late_by_seconds).meant(if item.late_by_seconds.is_some() {
            Tone::Warn
        } else {
            Tone::Dim
        }),
        outcome,
        Cell::count(item.points),
        Cell::of(
            item.success_percent.map(|percent| (percent * 10.0).round() / 10.0),
            share,
        ),
        match item.is_protected() {
            true => Cell::of(item.rpo_seconds, span),
            false => none(&None, "–"),
        },
        none(&item.last_error, ""),
    ]
}

/// The data table of a chart by name.
fn numbers(
    name: &'static str,
    heading: &'static str,
    columns: &'static str,
    rows: &[(String, u64, &'static str)],
) -> Section {
    let row = |(name, value, _): &(String, u64, &'static str)| vec![Cell::text(name), Cell::count(*value)];
    Section::Numbers(Grid::new(name, heading, columns, rows.iter().map(row)))
}
