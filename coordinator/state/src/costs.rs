//! The prices of stores, and their traffic by day and task. No safety decision rests on either.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::check_batch;
use tresor_proto::v1;
use tresor_vocabulary::costs::{BilledTraffic, Money, Prices};
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::values::TrafficTask;

use crate::State;
use crate::entry::Time;

const DAY: i64 = 24 * 3600 * 1000;
/// The days of traffic that the log keeps, and the period of a budget.
pub const MONTH_DAYS: u64 = 30;
/// Dead data are assumed to stay for so many months unless their pack is repacked. That is half of a usual year's retention.
const MONTHS_SAVED: f64 = 6.0;
/// A move reads whole frames, and so about twice the live bytes.
const READS_OF_MOVE: f64 = 2.0;
/// Repacking waits for no price once so many tenths of a quota are used.
const QUOTA_TENTHS: u64 = 9;

/// What a user has said about a store's bill.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StorePricing {
    pub prices: Prices,
    /// For verify and garbage collection, in 30 days.
    pub maintenance_budget: Option<Money>,
}

/// By the store's URL.
pub(crate) type VaultPricing = BTreeMap<String, StorePricing>;

/// By the store's URL, and then by the word of a [`TrafficTask`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VaultTraffic(pub BTreeMap<String, BTreeMap<String, BilledTraffic>>);

impl VaultTraffic {
    pub fn add(&mut self, url: &str, task: TrafficTask, traffic: BilledTraffic) {
        *self
            .0
            .entry(url.to_owned())
            .or_default()
            .entry(task.into())
            .or_default() += traffic;
    }

    pub fn get(&self, url: &str, task: TrafficTask) -> BilledTraffic {
        let tasks = self.0.get(url);
        tasks
            .and_then(|tasks| tasks.get(task.word()))
            .copied()
            .unwrap_or_default()
    }
}

/// The number of a day, in UTC.
pub fn day_of(time: Time) -> u64 {
    u64::try_from(time.0 / DAY).unwrap_or(0)
}

#[doc(hidden)]
impl State {
    pub fn pricing(&self, vault: VaultId, url: &str) -> Option<StorePricing> {
        self.prices.get(&vault)?.get(url).copied()
    }

    pub(crate) fn set_prices(
        &mut self,
        vault: VaultId,
        store: u16,
        pricing: Option<StorePricing>,
    ) -> Result<Reply, Refusal> {
        self.lasting_vault(vault)?;
        let url = self.store_url(vault, store)?.to_owned();
        let mut row = self.prices.remove(&vault).unwrap_or_default();
        row.retain(|known, _| *known != url && self.urls_of(vault).any(|present| present == known));
        row.extend(pricing.map(|pricing| (url, pricing)));
        if !row.is_empty() {
            self.prices.insert(vault, row);
        }
        self.catalogue_falls_behind(vault);
        Ok(Reply::Done)
    }

    /// The days with traffic among the last 30, oldest first.
    pub fn traffic(&self, vault: VaultId) -> impl Iterator<Item = (u64, &VaultTraffic)> {
        let today = day_of(self.clock.now);
        let days = (vault, (today + 1).saturating_sub(MONTH_DAYS))..=(vault, today);
        self.traffic.range(days).map(|((_, day), traffic)| (*day, &traffic.0))
    }

    /// Adds to today's traffic. Ignores stores that the vault does not have, which bounds the row.
    pub(crate) fn note_traffic(&mut self, vault: VaultId, reported: &VaultTraffic) -> Result<Reply, Refusal> {
        check_batch("stores", &Vec::from_iter(reported.0.keys()))?;
        self.readable_vault(vault)?;
        let today = day_of(self.clock.now);
        let mut row = self.traffic.remove(&(vault, today)).unwrap_or_default();
        for url in self.urls_of(vault) {
            for task in TrafficTask::ALL {
                let traffic = reported.get(url, task);
                if traffic != BilledTraffic::default() {
                    row.add(url, task, traffic);
                }
            }
        }
        self.traffic.insert((vault, today), row);
        self.keep_traffic_of(vault, |day| day <= today && day + MONTH_DAYS > today);
        Ok(Reply::Done)
    }

    pub(crate) fn forget_costs(&mut self, vault: VaultId) {
        self.prices.remove(&vault);
        self.keep_traffic_of(vault, |_| false);
    }

    fn keep_traffic_of(&mut self, vault: VaultId, is_kept: impl Fn(u64) -> bool) {
        let days = self.traffic.range((vault, 0)..=(vault, u64::MAX)).map(|(key, _)| *key);
        for key in Vec::from_iter(days.filter(|(_, day)| !is_kept(*day))) {
            self.traffic.remove(&key);
        }
    }

    /// What verify and garbage collection have cost in a store in the last 30 days.
    pub fn maintenance_spent(&self, vault: VaultId, url: &str) -> f64 {
        let mut traffic = BilledTraffic::default();
        for (_, day) in self.traffic(vault) {
            let tasks = TrafficTask::ALL.into_iter().filter(|task| task.is_maintenance());
            tasks.for_each(|task| traffic += day.get(url, task));
        }
        self.pricing(vault, url)
            .map_or(0.0, |pricing| pricing.prices.of_traffic(traffic))
    }

    /// The limits for a scheduled run's repacking. `None` if no store has prices, or the vault is near its quota.
    ///
    /// Moving a pack's live share `x` pays if the dead rest would cost more to keep: `(1 - x) * saved > x * spent`.
    pub fn repack_limits(&self, vault: VaultId) -> Option<v1::RepackLimits> {
        let priced = self
            .urls_of(vault)
            .filter_map(|url| Some((url, self.pricing(vault, url)?)));
        let priced = Vec::from_iter(priced);
        let is_near_quota = self
            .quota(vault)
            .is_some_and(|(quota, used)| used / QUOTA_TENTHS >= quota / 10);
        if priced.is_empty() || is_near_quota {
            return None;
        }
        let main = self.store_url(vault, self.main_store(vault)).ok()?;
        let replicas = self.urls_of(vault).count().saturating_sub(1) as f64;
        let (mut saved, mut spent, mut bytes) = (0.0, 0.0, u64::MAX);
        for (url, pricing) in priced {
            // Each store reads the new copy before it deletes the old one. The main store also serves the move, and each replica.
            let reads = 1.0 + if url == main { READS_OF_MOVE + replicas } else { 0.0 };
            let of_byte = pricing.prices.of_download(1) * reads;
            saved += pricing.prices.of_storage(1) * MONTHS_SAVED;
            spent += of_byte;
            if let Some(budget) = pricing.maintenance_budget.filter(|_| of_byte > 0.0) {
                let left = (budget.units() - self.maintenance_spent(vault, url)).max(0.0);
                bytes = bytes.min((left / of_byte) as u64);
            }
        }
        let live_share = if spent > 0.0 { saved / (saved + spent) } else { 1.0 };
        Some(v1::RepackLimits {
            live_share: (live_share * 1000.0) as u32,
            bytes,
        })
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::observations::Observation;
    use crate::tagged::Tagged;
    use crate::testing::{MAIN, Story};

    fn price(story: &mut Story, prices: &str, budget: Option<&str>) {
        let pricing = StorePricing {
            prices: prices.parse().unwrap(),
            maintenance_budget: budget.map(|budget| budget.parse().unwrap()),
        };
        story.does(Command::SetPrices {
            vault: MAIN,
            store: 0,
            pricing: Some(Tagged(pricing)),
        });
    }

    fn download(story: &mut Story, task: TrafficTask, gigabytes: u64) {
        let (mut traffic, url) = (VaultTraffic::default(), story.state.store_url(MAIN, 0).unwrap());
        let downloaded = BilledTraffic {
            downloaded: gigabytes * 1_000_000_000,
            ..BilledTraffic::default()
        };
        traffic.add(url, task, downloaded);
        traffic.add("s3://unknown", task, downloaded);
        story.does(Command::Observe(Observation::Traffic(MAIN, Tagged(traffic))));
    }

    #[test]
    fn repacking_pays_for_emptier_packs_the_more_a_download_costs() {
        let mut story = Story::new();
        assert_eq!(story.state.repack_limits(MAIN), None);
        for (prices, share) in [
            ("storage=0.023,download=0.09", 338),
            ("storage=0.023", 1000),
            ("storage=0,download=1", 0),
        ] {
            price(&mut story, prices, None);
            let limits = story.state.repack_limits(MAIN).unwrap();
            assert_eq!((limits.live_share, limits.bytes), (share, u64::MAX), "{prices}");
        }
    }

    #[test]
    fn maintenance_uses_the_budget_up_for_thirty_days() {
        let mut story = Story::new();
        price(&mut story, "storage=0.02,download=0.1", Some("3"));
        let gigabytes = |story: &Story| (story.state.repack_limits(MAIN).unwrap().bytes as f64 / 1e9).round();
        download(&mut story, TrafficTask::Restore, 1000);
        assert_eq!(gigabytes(&story), 10.0);
        download(&mut story, TrafficTask::GarbageCollection, 15);
        assert_eq!(gigabytes(&story), 5.0);
        story.now = story.now.plus(DAY);
        download(&mut story, TrafficTask::Verify, 100);
        assert_eq!(gigabytes(&story), 0.0);

        story.now = story.now.plus(30 * DAY);
        download(&mut story, TrafficTask::Backup, 1);
        assert_eq!(gigabytes(&story), 10.0);
        assert_eq!(
            Vec::from_iter(story.state.traffic.values().map(|day| day.0.0.len())),
            [1]
        );
    }
}
