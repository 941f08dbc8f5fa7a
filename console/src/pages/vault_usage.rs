//! The charts of a vault's page, and their sentences.

use tresor_proto::v1;
use tresor_vocabulary::human;

use crate::draw;
use crate::labels::many;

/// The forecast uses this many whole days.
const RECENT_DAYS: usize = 7;

#[derive(Default)]
pub(super) struct Usage {
    /// None without a quota.
    pub(super) quota: Option<Chart>,
    /// None without remembered backups.
    pub(super) growth: Option<Chart>,
}

pub(super) struct Chart {
    pub(super) svg: String,
    pub(super) text: String,
}

impl Usage {
    pub(super) fn of(vault: &v1::Vault, days: &[v1::GrowthDay]) -> Self {
        let usual = usual_day(days);
        let total = days.iter().map(|day| day.bytes).fold(0, u64::saturating_add);
        let rate = usual.map(|bytes| format!(" A usual day adds {}.", human::size(bytes)));
        Self {
            quota: (vault.quota > 0).then(|| Chart {
                svg: draw::quota(vault.quota_used, vault.quota),
                text: quota_text(vault, usual),
            }),
            growth: (total > 0).then(|| Chart {
                svg: draw::growth(days),
                text: format!(
                    "Backups added {} in {}.{}",
                    human::size(total),
                    many(days.len() as u64, "day"),
                    rate.unwrap_or_default()
                ),
            }),
        }
    }
}

/// The median of the recent days. The first day may have the first backups, and today has not ended.
fn usual_day(days: &[v1::GrowthDay]) -> Option<u64> {
    let [_, whole @ .., _] = days else { return None };
    let mut recent = Vec::from_iter(whole.iter().rev().take(RECENT_DAYS).map(|day| day.bytes));
    recent.sort_unstable();
    recent.get(recent.len() / 2).copied().filter(|bytes| *bytes > 0)
}

fn quota_text(vault: &v1::Vault, usual_day: Option<u64>) -> String {
    let outlook = match (vault.quota.saturating_sub(vault.quota_used), usual_day) {
        (0, _) => String::from(" No backup can start."),
        (free, Some(bytes)) => format!(
            " Without garbage collection, the rest lasts about {}.",
            many(free.div_ceil(bytes), "day")
        ),
        (_, None) => String::new(),
    };
    format!(
        "{} of {} are used.{outlook}",
        human::size(vault.quota_used),
        human::size(vault.quota)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forecast_ignores_the_first_backups_and_today() {
        let days = [50, 2, 3, 3, 0].map(|gib| v1::GrowthDay {
            day: "2026-12-20".into(),
            bytes: gib << 30,
        });
        let vault = v1::Vault {
            quota: 100 << 30,
            quota_used: 85 << 30,
            ..Default::default()
        };
        let Usage {
            quota: Some(quota),
            growth: Some(growth),
        } = Usage::of(&vault, &days)
        else {
            panic!("it has both charts");
        };
        assert!(quota.text.ends_with("lasts about 5 days."), "{}", quota.text);
        assert!(quota.svg.contains("f-warn\" width=\"85%"), "{}", quota.svg);
        assert_eq!(
            growth.text,
            "Backups added 58.0 GiB in 5 days. A usual day adds 3.0 GiB."
        );
        assert_eq!(growth.svg.matches("<rect").count(), 5);
    }
}
