//! The protection, recovery, capacity and audit reports. Pure.
//!
//! `protection`, `capacity` and `audit` aggregate rows as they arrive, so memory depends on items and days, not on points, jobs or entries.
//! Each yields a value for `--json`, and a [`page::Page`] of key figures, charts and tables, which `text`, `csv` and `html` render.

pub mod audit;
pub mod capacity;
mod chart;
pub mod csv;
pub mod html;
pub mod page;
pub mod protection;
pub mod recovery;
#[cfg(test)]
mod testing;
pub mod text;
pub mod window;

use serde::Serialize;

use window::Window;

/// The metadata that all reports share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Head {
    /// `protection`, `recovery`, `capacity` or `audit`.
    pub report: &'static str,
    /// The creation time, in RFC 3339.
    pub made: String,
    /// The cluster or home that supplied the data.
    pub source: String,
    /// The time that the report covers.
    pub window: Window,
    /// The vault filter, if any.
    pub vault: Option<String>,
    /// The policy filter, if any.
    pub policy: Option<String>,
    /// The label filters, as `KEY=VALUE`.
    pub labels: Vec<String>,
    /// Caveats for reading the numbers.
    pub notes: Vec<String>,
}

impl Head {
    fn is_of_some(&self) -> bool {
        self.vault.is_some() || self.policy.is_some() || !self.labels.is_empty()
    }

    /// One line with source, window and filters.
    fn about(&self) -> String {
        let mut text = format!(
            "{}, {} to {}, made {}",
            self.source, self.window.since, self.window.until, self.made
        );
        let filters = [("vault", &self.vault), ("policy", &self.policy)];
        for (what, name) in filters {
            if let Some(name) = name {
                text.push_str(&format!(", {what} {name}"));
            }
        }
        if !self.labels.is_empty() {
            text.push_str(&format!(", label {}", self.labels.join(", ")));
        }
        text
    }
}

fn percent(part: u64, whole: u64) -> Option<f64> {
    (whole > 0).then(|| part as f64 * 100.0 / whole as f64)
}

/// Unknown values are shown as unknown, and never as zero.
const UNKNOWN: &str = "unknown";
