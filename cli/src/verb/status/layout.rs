//! The text of `tresor status`, which has the same parts for a home and a cluster.

use jiff::Timestamp;
use tresor_vocabulary::human;

use super::cluster::{self, ROWS_SHOWN, StatusOutput};
use crate::verb::vault::output::{VaultRow, table};

pub(super) struct StatusText<'a> {
    /// The home or the cluster, and its verdict.
    pub(super) headline: String,
    pub(super) members: String,
    /// Whether file-level restore works, or how to install it.
    pub(super) files: Option<String>,
    pub(super) vaults: Vec<VaultRow>,
    /// What the coordinators or the home's node report.
    pub(super) report: Option<&'a StatusOutput>,
    pub(super) warnings: &'a [String],
}

impl StatusText<'_> {
    pub(super) fn render(&self, now: Timestamp) -> String {
        let mut text = format!("{}\n{}\n", human::plain(&self.headline), self.members);
        text.extend(self.files.iter().map(|files| format!("file-level restore: {files}\n")));
        if !self.vaults.is_empty() {
            let (shown, more) = self.vaults.split_at(self.vaults.len().min(ROWS_SHOWN));
            text.push_str(&format!("\n{}\n", table(shown)));
            text.extend((!more.is_empty()).then(|| format!("and {} more: tresor vault list\n", more.len())));
        }
        if let Some(report) = self.report {
            for vault in &report.vaults {
                let notes = vault
                    .locks
                    .iter()
                    .map(|store| store.summary.clone())
                    .chain(vault.space_next(now));
                text.extend(notes.map(|note| format!("vault {}: {note}\n", human::plain(vault.name()))));
            }
            text.push_str(&cluster::attention(report, now));
        }
        text.push('\n');
        text.extend(
            self.warnings
                .iter()
                .map(|warning| format!("warning: {}\n", human::plain(warning))),
        );
        text.trim_end().to_owned()
    }
}
