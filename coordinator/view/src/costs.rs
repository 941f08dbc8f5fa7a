//! Shows the traffic of stores with next month's forecast, and resolves requests that set their prices.

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::costs::{MONTH_DAYS, StorePricing, day_of};
use tresor_coordinator_state::tagged::Tagged;
use tresor_proto::v1;
use tresor_vocabulary::costs::BilledTraffic;
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::values::TrafficTask;

use crate::error::{RequestError, found};
use crate::resolve;

/// The value that removes a setting.
pub const OFF: &str = "off";
/// Without prices, packs are repacked below this live share, in thousandths.
const LIVE_SHARE_USUAL: u32 = 700;

/// The command that gives a store the prices and the budget of a request.
pub fn set_prices(state: &State, request: &v1::SetPricesRequest) -> Result<Command, RequestError> {
    let vault = resolve::vault(state, &request.vault)?;
    let store = resolve::store(state, vault, &request.store)?;
    let url = found(state.store_url(vault, store).ok(), "store", &request.store)?;
    let present = state.pricing(vault, url);
    let prices = match request.prices.trim() {
        "" => present.map(|present| present.prices),
        OFF => None,
        text => Some(
            text.parse()
                .map_err(|why: String| RequestError::invalid("prices", why))?,
        ),
    };
    let maintenance_budget = match request.maintenance_budget.trim() {
        "" => present.and_then(|present| present.maintenance_budget),
        OFF => None,
        _ if prices.is_none() => return Err(RequestError::invalid("maintenance_budget", "needs the store's prices")),
        text => Some(
            text.parse()
                .map_err(|why: String| RequestError::invalid("maintenance_budget", why))?,
        ),
    };
    let pricing = prices.map(|prices| {
        Tagged(StorePricing {
            prices,
            maintenance_budget,
        })
    });
    Ok(Command::SetPrices { vault, store, pricing })
}

/// A store's prices and budget as a request has them; empty if they are not set.
pub(crate) fn pricing_texts(state: &State, vault: VaultId, url: &str) -> (String, String) {
    let pricing = state.pricing(vault, url);
    let budget = pricing.and_then(|pricing| pricing.maintenance_budget);
    (
        pricing.map(|pricing| pricing.prices.to_string()).unwrap_or_default(),
        budget.map(|budget| budget.to_string()).unwrap_or_default(),
    )
}

/// One message for each store of a vault.
pub fn of_stores(state: &State, vault: VaultId) -> Vec<v1::StoreCosts> {
    state.urls_of(vault).map(|url| of_store(state, vault, url)).collect()
}

fn of_store(state: &State, vault: VaultId, url: &str) -> v1::StoreCosts {
    let today = day_of(state.now());
    let first = state.traffic(vault).find(|(_, traffic)| traffic.0.contains_key(url));
    let first = first.map_or(today, |(day, _)| day);
    // The first day has the first backups, and today is not over. So the rate comes from the days between, if there are any.
    let typical = match today - first {
        0 | 1 => first..today + 1,
        _ => first + 1..today,
    };
    let prices = state.pricing(vault, url).unwrap_or_default().prices;
    let of_task = |task: TrafficTask| {
        let (mut past, mut usual) = (BilledTraffic::default(), BilledTraffic::default());
        for (day, traffic) in state.traffic(vault) {
            past += traffic.get(url, task);
            if typical.contains(&day) {
                usual += traffic.get(url, task);
            }
        }
        let forecast = in_a_month(usual, typical.end - typical.start);
        (past != BilledTraffic::default()).then(|| v1::TaskTraffic {
            task: task.into(),
            bytes_downloaded: past.downloaded,
            bytes_uploaded: past.uploaded,
            requests: past.reads.saturating_add(past.writes),
            forecast_bytes_downloaded: forecast.downloaded,
            forecast_bytes_uploaded: forecast.uploaded,
            forecast_requests: forecast.reads.saturating_add(forecast.writes),
            forecast_cost: prices.of_traffic(forecast),
        })
    };
    let tasks = Vec::from_iter(TrafficTask::ALL.into_iter().filter_map(of_task));
    let storage_cost = prices.of_storage(state.stored_in(vault));
    let (prices, maintenance_budget) = pricing_texts(state, vault, url);
    v1::StoreCosts {
        url: url.to_owned(),
        prices,
        maintenance_budget,
        days: (today - first + 1) as u32,
        storage_cost,
        total_cost: storage_cost + tasks.iter().map(|task| task.forecast_cost).sum::<f64>(),
        maintenance_spent: state.maintenance_spent(vault, url),
        tasks,
    }
}

fn in_a_month(traffic: BilledTraffic, days: u64) -> BilledTraffic {
    let scale = |number: u64| number.saturating_mul(MONTH_DAYS) / days;
    BilledTraffic {
        downloaded: scale(traffic.downloaded),
        uploaded: scale(traffic.uploaded),
        reads: scale(traffic.reads),
        writes: scale(traffic.writes),
    }
}

/// How prices and budgets limit a vault's repacking; empty if they do not.
pub(crate) fn repacking(state: &State, vault: VaultId) -> String {
    match state.repack_limits(vault) {
        None => String::new(),
        Some(limits) if limits.bytes == 0 => String::from("waits, because the budget for maintenance is used up"),
        Some(limits) if limits.live_share == 0 => String::from("never pays at these prices"),
        Some(limits) => format!(
            "pays for packs under {} % live",
            limits.live_share.min(LIVE_SHARE_USUAL).div_ceil(10)
        ),
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_coordinator_state::costs::VaultTraffic;
    use tresor_coordinator_state::observations::Observation;
    use tresor_coordinator_state::testing::{MAIN, Story};

    use super::*;

    fn set(story: &mut Story, prices: &str, budget: &str) -> Result<(String, String), RequestError> {
        let request = v1::SetPricesRequest {
            vault: "main".into(),
            store: "0".into(),
            prices: prices.into(),
            maintenance_budget: budget.into(),
            ..Default::default()
        };
        story.does(set_prices(&story.state, &request)?);
        let store = of_stores(&story.state, MAIN).remove(0);
        Ok((store.prices, store.maintenance_budget))
    }

    #[test]
    fn prices_and_budget_change_apart_and_a_budget_needs_prices() {
        let mut story = Story::new();
        assert!(set(&mut story, "", "5").is_err());
        assert_eq!(
            set(&mut story, "storage=1", "5").unwrap(),
            ("storage=1".into(), "5".into())
        );
        assert_eq!(
            set(&mut story, "storage=2", "").unwrap(),
            ("storage=2".into(), "5".into())
        );
        assert_eq!(set(&mut story, OFF, "").unwrap(), Default::default());
    }

    #[test]
    fn the_forecast_leaves_out_the_first_backups() {
        let mut story = Story::new();
        for uploaded in [1000, 10, 30, 1] {
            story.now = story.now.plus(24 * 3600 * 1000);
            let mut traffic = VaultTraffic::default();
            let used = BilledTraffic {
                uploaded,
                ..BilledTraffic::default()
            };
            traffic.add(story.state.store_url(MAIN, 0).unwrap(), TrafficTask::Backup, used);
            story.does(Command::Observe(Observation::Traffic(MAIN, Tagged(traffic))));
        }
        let store = of_stores(&story.state, MAIN).remove(0);
        let [backups] = &store.tasks[..] else {
            panic!("{store:?}")
        };
        assert_eq!(
            (store.days, backups.bytes_uploaded, backups.forecast_bytes_uploaded),
            (4, 1041, 600)
        );
    }
}
