//! The parts of a report, independent of how it is drawn.

pub(super) use super::chart::{Bars, Days, Series};

/// A value's severity. Colour is never the only signal: the text says it too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Tone {
    #[default]
    Plain,
    Good,
    Warn,
    Bad,
    /// Unknown or unimportant.
    Dim,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Cell {
    pub(super) text: String,
    /// The machine-readable value: bytes, seconds or RFC 3339; empty if unknown.
    pub(super) raw: String,
    pub(super) tone: Tone,
}

impl Cell {
    pub(super) fn text(text: impl Into<String>) -> Self {
        let text = text.into();
        Self {
            raw: text.clone(),
            text,
            tone: Tone::Plain,
        }
    }

    /// A value with its formatter. None shows as `unknown`.
    pub(super) fn of<T: ToString + Clone>(value: Option<T>, shown: impl FnOnce(T) -> String) -> Self {
        match value {
            Some(value) => Self {
                raw: value.to_string(),
                text: shown(value),
                tone: Tone::Plain,
            },
            None => Self {
                raw: String::new(),
                text: super::UNKNOWN.to_owned(),
                tone: Tone::Dim,
            },
        }
    }

    /// A time, displayed to the minute in UTC.
    pub(super) fn time(time: &str) -> Self {
        let shown = time
            .get(..16)
            .map_or_else(|| time.to_owned(), |minute| minute.replace('T', " "));
        Self {
            raw: time.to_owned(),
            text: shown,
            tone: Tone::Plain,
        }
    }

    /// A time, displayed to the minute in `zone` with its offset. Falls back to UTC.
    pub(super) fn time_in(time: &str, zone: &str) -> Self {
        let there = tresor_vocabulary::human::in_zone(time, zone);
        // `2026-11-23T03:00:00+01:00`
        match (there.get(..16), there.get(there.len().saturating_sub(6)..)) {
            (Some(minute), Some(offset)) if there != time => Self {
                text: format!("{} {offset}", minute.replace('T', " ")),
                ..Self::time(time)
            },
            _ => Self::time(time),
        }
    }

    pub(super) fn count(count: u64) -> Self {
        Self::of(Some(count), tresor_vocabulary::human::count)
    }

    pub(super) fn meant(self, tone: Tone) -> Self {
        Self { tone, ..self }
    }
}

/// A table of a report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grid {
    /// The name that `--table` selects.
    pub name: &'static str,
    pub(super) heading: &'static str,
    pub(super) note: Option<String>,
    /// Column headings. A leading `>` aligns the column to the right.
    pub(super) columns: Vec<&'static str>,
    /// Each row has one cell per column.
    pub(super) rows: Vec<Vec<Cell>>,
    /// The number of omitted rows.
    pub(super) left_out: u64,
}

impl Grid {
    /// A complete table without a note. `columns` are the headings, separated by `, `.
    pub(super) fn new(
        name: &'static str,
        heading: &'static str,
        columns: &'static str,
        rows: impl Iterator<Item = Vec<Cell>>,
    ) -> Self {
        Self {
            name,
            heading,
            note: None,
            columns: columns.split(", ").collect(),
            rows: rows.collect(),
            left_out: 0,
        }
    }
}

#[derive(Debug, Clone)]
pub(super) enum Section {
    Days(Days),
    Bars(Bars),
    Grid(Grid),
    /// A chart's data table, collapsed below the chart.
    Numbers(Grid),
}

impl Section {
    pub(super) fn bars(title: &'static str, rows: Vec<(String, u64, &'static str)>, read: fn(u64) -> String) -> Self {
        Self::Bars(Bars { title, rows, read })
    }
}

/// A report that is laid out for rendering.
#[derive(Debug, Clone)]
pub struct Page {
    pub(super) title: &'static str,
    /// The one-sentence summary.
    pub(super) answer: (String, Tone),
    pub(super) about: String,
    pub(super) notes: Vec<String>,
    /// Key figures: name and value.
    pub(super) facts: Vec<(&'static str, Cell)>,
    pub(super) sections: Vec<Section>,
}

impl Page {
    /// All tables, including the data tables of charts.
    pub fn grids(&self) -> impl Iterator<Item = &Grid> {
        self.sections.iter().filter_map(|section| match section {
            Section::Grid(grid) | Section::Numbers(grid) => Some(grid),
            Section::Days(_) | Section::Bars(_) => None,
        })
    }
}
