//! The charts of a vault's page, and their sentences.

use tresor_proto::v1;
use tresor_vocabulary::human;

use crate::draw;
use crate::labels::many;

/// The forecast uses this many whole days.
const RECENT_DAYS: usize = 7;
const FORECAST_DAYS: u64 = 30;

#[derive(Default)]
pub(super) struct Usage {
    /// None without a quota.
    pub(super) quota: Option<Chart>,
    /// None without remembered backups.
    pub(super) growth: Option<Chart>,
    /// The facts about deduplication and compression. None without remembered backups, and with an older cluster.
    pub(super) savings: Option<Vec<(&'static str, String)>>,
}

pub(super) struct Chart {
    pub(super) svg: String,
    pub(super) text: String,
}

impl Usage {
    pub(super) fn of(vault: &v1::Vault, growth: &v1::VaultGrowth) -> Self {
        let days = &growth.days;
        let usual = usual_day(days);
        let total = days.iter().map(|day| day.bytes).fold(0, u64::saturating_add);
        let rate = usual.map(|bytes| {
            let month = human::size(bytes.saturating_mul(FORECAST_DAYS));
            format!(
                " A usual day adds {}. The next {FORECAST_DAYS} days would add {month}, before garbage collection.",
                human::size(bytes)
            )
        });
        Self {
            savings: savings(growth, total),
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

/// The ratios are those of the capacity report.
fn savings(growth: &v1::VaultGrowth, stored: u64) -> Option<Vec<(&'static str, String)>> {
    let (read, new) = (growth.bytes_read, growth.bytes_new);
    let ratio = |of: u64, by: u64| format!("{:.2} ×", of as f64 / by as f64);
    let size = human::size;
    (read > 0 && new > 0 && stored > 0).then(|| {
        vec![
            (
                "Deduplication",
                format!("{}: {} were new of {} read", ratio(read, new), size(new), size(read)),
            ),
            (
                "Compression",
                format!("{}: they took {} in the store", ratio(new, stored), size(stored)),
            ),
        ]
    })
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
            savings: Some(savings),
        } = Usage::of(
            &vault,
            &v1::VaultGrowth {
                days: days.to_vec(),
                bytes_read: 464 << 30,
                bytes_new: 116 << 30,
            },
        )
        else {
            panic!("it has both charts");
        };
        assert!(quota.text.ends_with("lasts about 5 days."), "{}", quota.text);
        assert!(quota.svg.contains("f-warn\" width=\"85%"), "{}", quota.svg);
        assert_eq!(
            growth.text,
            "Backups added 58.0 GiB in 5 days. A usual day adds 3.0 GiB. The next 30 days would add 90.0 GiB, before garbage collection."
        );
        assert!(savings[0].1.starts_with("4.00 ×") && savings[1].1.starts_with("2.00 ×"));
        assert_eq!(growth.svg.matches("<rect").count(), 5);
    }
}
