//! The audit report: who did what?

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::Serialize;
use tresor_proto::stored_texts::AuditFacts;
use tresor_proto::{some, v1};
use tresor_vocabulary::human;
use tresor_vocabulary::ids::hex;
use tresor_vocabulary::values::{AuditAction, AuditCategory};

use super::Head;
use super::page::{Cell, Days, Grid, Page, Section, Series, Tone};
use super::window::{Window, read};

/// Actors and actions per chart.
const TOP: usize = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    /// Also an action that this version does not know.
    Change,
    Restore,
    Access,
    Removal,
    Look,
    Refused,
}

impl Kind {
    const ALL: [Self; 6] = [
        Self::Change,
        Self::Restore,
        Self::Access,
        Self::Removal,
        Self::Look,
        Self::Refused,
    ];

    fn word(self) -> &'static str {
        match self {
            Self::Change => "changes",
            Self::Restore => "restores",
            Self::Access => "access",
            Self::Removal => "removals",
            Self::Look => "looks",
            Self::Refused => "refused",
        }
    }

    fn class(self) -> &'static str {
        match self {
            Self::Change => "one",
            Self::Restore => "three",
            Self::Access => "four",
            Self::Removal => "two",
            Self::Look => "five",
            Self::Refused => "bad",
        }
    }

    fn of(entry: AuditFacts<'_>) -> Self {
        match entry.action().map(AuditAction::category) {
            _ if !entry.is_done => Self::Refused,
            Some(AuditCategory::Restore) => Self::Restore,
            Some(AuditCategory::Access) => Self::Access,
            Some(AuditCategory::Removal) => Self::Removal,
            Some(AuditCategory::Look) => Self::Look,
            Some(AuditCategory::Change) | None => Self::Change,
        }
    }
}

#[derive(Debug, Serialize)]
struct EntryRow {
    seq: u64,
    time: String,
    kind: Kind,
    actor: String,
    action: String,
    object: Option<String>,
    outcome: String,
    hash: String,
}

/// Entries by kind.
type Counts = BTreeMap<&'static str, u64>;

#[derive(Debug, Serialize)]
struct NamedCounts {
    name: String,
    #[serde(flatten)]
    of: EntryCounts,
}

/// Entries of one actor, or of one action.
#[derive(Debug, Default, Serialize)]
struct EntryCounts {
    entries: u64,
    refused: u64,
    restores: u64,
    last: String,
}

#[derive(Debug, Serialize)]
struct DayRow {
    day: String,
    #[serde(flatten)]
    kinds: Counts,
}

/// The result of verifying the hash chain.
#[derive(Debug, Clone, Serialize)]
pub struct Chain {
    whole: bool,
    first: u64,
    last: u64,
    head: String,
    broken: Option<String>,
}

impl From<v1::VerifyAuditResponse> for Chain {
    fn from(verified: v1::VerifyAuditResponse) -> Self {
        Self {
            whole: verified.whole,
            first: verified.first,
            last: verified.last,
            head: hex(&verified.head),
            broken: some(verified.broken),
        }
    }
}

#[derive(Debug, Serialize)]
struct Totals {
    entries: u64,
    #[serde(flatten)]
    kinds: Counts,
    actors: u64,
}

/// The audit report. Its serialised form is the `--json` output.
#[derive(Debug, Serialize)]
pub struct Audit {
    #[serde(flatten)]
    pub(crate) head: Head,
    chain: Chain,
    totals: Totals,
    days: Vec<DayRow>,
    actors: Vec<NamedCounts>,
    actions: Vec<NamedCounts>,
    /// Newest first.
    entries: Vec<EntryRow>,
    /// Entries of the window that are not listed.
    left_out: u64,
}

/// Aggregates audit entries, which must arrive newest first.
pub struct Fold {
    window: Window,
    most: usize,
    days: Vec<Counts>,
    actors: BTreeMap<String, EntryCounts>,
    actions: BTreeMap<String, EntryCounts>,
    kinds: Counts,
    entries: Vec<EntryRow>,
    seen: u64,
    /// The time of the oldest entry so far.
    oldest: Option<Timestamp>,
}

impl Fold {
    /// Starts a report that lists at most `most` entries.
    pub fn new(window: Window, most: usize) -> Self {
        Self {
            days: vec![Counts::new(); window.days().len()],
            window,
            most,
            actors: BTreeMap::new(),
            actions: BTreeMap::new(),
            kinds: Kind::ALL.map(|kind| (kind.word(), 0)).into(),
            entries: Vec::new(),
            seen: 0,
            oldest: None,
        }
    }

    /// Adds an entry. Returns whether older ones may still be in the window.
    pub fn entry(&mut self, entry: v1::AuditEntry) -> bool {
        let Some(time) = read(&entry.time) else { return true };
        self.oldest = Some(time);
        if time < self.window.since {
            return false;
        }
        let Some(day) = self.window.day(time) else { return true };
        let facts = AuditFacts::from(&entry);
        let (kind, action, object) = (Kind::of(facts), facts.word.to_owned(), facts.object.to_owned());
        self.seen += 1;
        *self.kinds.entry(kind.word()).or_insert(0) += 1;
        *self.days[day].entry(kind.word()).or_insert(0) += 1;
        let (actors, actions) = (&mut self.actors, &mut self.actions);
        for (names, name) in [(actors, &entry.actor), (actions, &action)] {
            let of = names.entry(name.clone()).or_default();
            of.entries += 1;
            of.refused += u64::from(kind == Kind::Refused);
            of.restores += u64::from(kind == Kind::Restore);
            if of.last < entry.time {
                entry.time.clone_into(&mut of.last);
            }
        }
        if self.entries.len() < self.most {
            self.entries.push(EntryRow {
                seq: entry.seq,
                time: entry.time,
                kind,
                actor: entry.actor,
                action,
                object: some(object),
                outcome: entry.outcome,
                hash: hex(&entry.hash),
            });
        }
        true
    }

    /// A note if entries of the window may have been deleted. Without it, those days would look idle.
    fn forgotten(&self, chain: &Chain) -> Option<String> {
        let oldest = match self.oldest {
            Some(oldest) if oldest < self.window.since => return None,
            Some(oldest) => human::time(oldest),
            None => self.window.until.to_string(),
        };
        (chain.first > 0).then(|| {
            format!(
                "Entries before number {} are deleted. So the report may lack entries from before {oldest}.",
                human::count(chain.first)
            )
        })
    }

    /// Builds the report.
    pub fn finish(self, chain: Chain, mut head: Head) -> Audit {
        head.notes.extend(self.forgotten(&chain));
        let named = |all: BTreeMap<String, EntryCounts>| {
            let mut rows: Vec<NamedCounts> = all.into_iter().map(|(name, of)| NamedCounts { name, of }).collect();
            rows.sort_by(|a, b| b.of.entries.cmp(&a.of.entries).then_with(|| a.name.cmp(&b.name)));
            rows
        };
        let days = self.window.days().into_iter().zip(self.days);
        Audit {
            head,
            chain,
            totals: Totals {
                entries: self.seen,
                kinds: self.kinds,
                actors: self.actors.len() as u64,
            },
            days: days.map(|(day, kinds)| DayRow { day, kinds }).collect(),
            actors: named(self.actors),
            actions: named(self.actions),
            left_out: self.seen - self.entries.len() as u64,
            entries: self.entries,
        }
    }
}

impl Audit {
    /// Whether the hash chain is intact.
    pub fn is_whole(&self) -> bool {
        self.chain.whole
    }

    fn answer(&self) -> (String, Tone) {
        let Chain { first, last, .. } = self.chain;
        match &self.chain.broken {
            None if self.chain.whole => (
                format!("The audit trail is complete from entry {first} to entry {last}."),
                Tone::Good,
            ),
            why => (
                format!(
                    "THE AUDIT TRAIL IS BROKEN (entries {first} to {last}): {}",
                    why.as_deref().unwrap_or("no reason is given")
                ),
                Tone::Bad,
            ),
        }
    }

    /// Lays out the report for rendering.
    pub fn page(&self) -> Page {
        let mut facts = vec![
            ("entries", Cell::count(self.totals.entries)),
            ("actors", Cell::count(self.totals.actors)),
        ];
        for kind in Kind::ALL {
            let count = self.totals.kinds.get(kind.word()).copied().unwrap_or(0);
            let tone = if kind == Kind::Refused && count > 0 {
                Tone::Warn
            } else {
                Tone::Plain
            };
            facts.push((kind.word(), Cell::count(count).meant(tone)));
        }
        Page {
            title: "Audit report",
            answer: self.answer(),
            about: self.head.about(),
            notes: self.notes(),
            facts,
            sections: self.sections(),
        }
    }

    fn notes(&self) -> Vec<String> {
        let mut notes = vec![
            format!(
                "Hash of the newest entry when the chain was checked: {}",
                self.chain.head
            ),
            String::from(
                "Access covers tokens, sign-ins, approvals, keys, and hosts that joined or were removed. Every call presents its token, so a login makes no entry. Refused means that the cluster refused a change. The metric tresor_coordinator_requests_denied_total counts calls without a valid token or role.",
            ),
            String::from("Removals by `cluster` come from retention policies."),
        ];
        notes.extend(self.head.notes.iter().cloned());
        notes
    }

    fn sections(&self) -> Vec<Section> {
        let of = |day: &DayRow, kind: Kind| day.kinds.get(kind.word()).copied().unwrap_or(0);
        let series = Kind::ALL.map(|kind| Series {
            name: kind.word().to_owned(),
            class: kind.class(),
            values: self.days.iter().map(|day| of(day, kind)).collect(),
        });
        let row = |day: &DayRow| {
            let counts = Kind::ALL.map(|kind| Cell::count(of(day, kind)));
            [Cell::text(&day.day)].into_iter().chain(counts).collect()
        };
        let bars = |title, all: &[NamedCounts], class| {
            let rows = all.iter().take(TOP);
            let rows = rows.map(|named| (named.name.clone(), named.of.entries, class));
            Section::bars(title, rows.collect(), human::count)
        };
        let columns = "day, >changes, >restores, >access, >removals, >looks, >refused";
        vec![
            Section::Days(Days {
                title: "Entries by day, by kind",
                days: self.days.iter().map(|day| day.day.clone()).collect(),
                series: series.into(),
                read: human::count,
                binary: false,
            }),
            Section::Numbers(Grid::new("days", "Entries by day", columns, self.days.iter().map(row))),
            bars("Entries by actor", &self.actors, "one"),
            Section::Numbers(named_grid(
                "actors",
                "Actors",
                "actor, >entries, >restores, >refused, last",
                &self.actors,
            )),
            bars("Entries by action", &self.actions, "three"),
            Section::Numbers(named_grid(
                "actions",
                "Actions",
                "action, >entries, >restores, >refused, last",
                &self.actions,
            )),
            Section::Grid(self.entries_grid()),
        ]
    }

    fn entries_grid(&self) -> Grid {
        let row = |entry: &EntryRow| {
            let outcome = Cell::text(&entry.outcome);
            vec![
                Cell::text(entry.seq.to_string()),
                Cell::text(&entry.time),
                Cell::text(&entry.actor),
                Cell::text(&entry.action),
                match entry.kind {
                    Kind::Refused => outcome.meant(Tone::Bad),
                    _ => outcome,
                },
                Cell::text(entry.object.as_deref().unwrap_or_default()),
            ]
        };
        let columns = "seq, time, actor, action, outcome, object";
        Grid {
            left_out: self.left_out,
            ..Grid::new(
                "entries",
                "Entries, newest first",
                columns,
                self.entries.iter().map(row),
            )
        }
    }
}

fn named_grid(name: &'static str, heading: &'static str, columns: &'static str, all: &[NamedCounts]) -> Grid {
    let row = |named: &NamedCounts| {
        vec![
            Cell::text(&named.name),
            Cell::count(named.of.entries),
            Cell::count(named.of.restores),
            Cell::count(named.of.refused),
            Cell::text(&named.of.last),
        ]
    };
    Grid::new(name, heading, columns, all.iter().map(row))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::super::testing::{assert_rows_fit, head, window};
    use super::*;

    fn entry(seq: u64, actor: &str, action: &str, outcome: &str, time: &str) -> v1::AuditEntry {
        v1::AuditEntry {
            seq,
            time: time.to_owned(),
            actor: actor.to_owned(),
            action: action.to_owned(),
            object: format!("object {seq}"),
            outcome: outcome.to_owned(),
            hash: vec![1; 32].into(),
        }
    }

    fn chain(whole: bool) -> Chain {
        Chain::from(v1::VerifyAuditResponse {
            whole,
            first: 1,
            last: 9,
            head: vec![0xab; 32].into(),
            broken: if whole {
                String::new()
            } else {
                String::from("entry 4 is another")
            },
        })
    }

    fn report(most: usize) -> Audit {
        let mut fold = Fold::new(window(), most);
        let note = v1::AuditEntry {
            object: String::from("list audit: entries with \"a: b\""),
            ..entry(8, "alice", "note", "done", "2026-11-22T09:00:00Z")
        };
        for entry in [
            note,
            entry(7, "alice", "start restore", "done: 4", "2026-11-22T08:00:00Z"),
            entry(6, "bob", "protect item", "refused: exists", "2026-11-21T08:00:00Z"),
            entry(5, "cluster", "remove points", "done: 3", "2026-11-20T08:00:00Z"),
            entry(4, "alice", "create token", "done", "2026-11-19T08:00:00Z"),
            entry(3, "alice", "protect item", "done", "2026-11-18T08:00:00Z"),
        ] {
            assert!(fold.entry(entry));
        }
        let before = entry(2, "alice", "protect item", "done", "2026-11-01T08:00:00Z");
        assert!(!fold.entry(before), "all that comes is older than the window");
        fold.finish(chain(true), head("audit"))
    }

    #[test]
    fn entries_are_counted_by_what_they_are() {
        let report = report(usize::MAX);
        for kind in Kind::ALL {
            assert_eq!(report.totals.kinds[kind.word()], 1, "{kind:?}");
        }
        assert_eq!((report.totals.entries, report.totals.actors), (6, 3));
        let looked = &report.entries[0];
        assert_eq!(
            (looked.action.as_str(), looked.object.as_deref()),
            ("list audit", Some("entries with \"a: b\""))
        );
        let alice = &report.actors[0];
        assert_eq!(
            (alice.name.as_str(), alice.of.entries, alice.of.restores),
            ("alice", 4, 1)
        );
    }

    #[test]
    fn totals_are_the_sums_of_days_actors_and_actions() {
        let report = report(2);
        let total = report.totals.entries;
        assert_eq!(
            report.days.iter().flat_map(|day| day.kinds.values()).sum::<u64>(),
            total
        );
        assert_eq!(report.totals.kinds.values().sum::<u64>(), total);
        for named in [&report.actors, &report.actions] {
            assert_eq!(named.iter().map(|named| named.of.entries).sum::<u64>(), total);
        }
        assert_eq!(
            report.entries.len() as u64 + report.left_out,
            total,
            "what is not listed is counted"
        );
        assert_rows_fit(&report.page());
    }

    #[test]
    fn days_of_which_entries_are_forgotten_are_not_taken_for_quiet_ones() {
        let notes = |first: u64, times: &[&str]| {
            let mut fold = Fold::new(window(), 1);
            for (seq, time) in (10..).zip(times) {
                fold.entry(entry(seq, "alice", "protect item", "done", time));
            }
            fold.finish(Chain { first, ..chain(true) }, head("audit")).head.notes
        };
        let within = "2026-11-20T08:00:00Z";
        assert_eq!(
            notes(4711, &[within]),
            [
                "Entries before number 4 711 are deleted. So the report may lack entries from before 2026-11-20T08:00:00Z."
            ]
        );
        assert_eq!(notes(4711, &[]).len(), 1, "all of the window may be forgotten");
        assert_eq!(notes(0, &[within]), [""; 0], "nothing is forgotten");
        assert_eq!(notes(4711, &[within, "2026-11-01T08:00:00Z"]), [""; 0]);
    }

    #[test]
    fn a_broken_trail_is_the_first_thing_told() {
        let fold = Fold::new(window(), 1);
        let report = fold.finish(chain(false), head("audit"));
        assert!(!report.is_whole());
        assert_eq!(
            report.page().answer,
            (
                String::from("THE AUDIT TRAIL IS BROKEN (entries 1 to 9): entry 4 is another"),
                Tone::Bad
            )
        );
    }

    #[test]
    fn the_text_of_a_small_report() {
        let report = report(4);
        insta::assert_snapshot!(super::super::text::draw(&report.page(), 50));
        insta::assert_snapshot!(
            "audit-csv",
            super::super::csv::draw(report.page().grids().last().unwrap())
        );
    }

    #[test]
    fn deletions_for_good_count_as_removals_and_reads_of_data_as_restores() {
        for (action, object, kind) in [
            ("forget points", "", Kind::Removal),
            ("data of points deleted", "", Kind::Removal),
            ("serve point", "", Kind::Restore),
            ("note", "read files: /etc", Kind::Restore),
            ("note", "export key: vault main", Kind::Access),
            ("allow group", "", Kind::Access),
            ("an action of a later version", "", Kind::Change),
        ] {
            assert_eq!(
                Kind::of(AuditFacts::of(action, object, "done: 1")),
                kind,
                "{action} {object}"
            );
        }
    }
}
