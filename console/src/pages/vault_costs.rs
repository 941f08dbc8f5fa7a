//! The traffic and the prices of a vault's stores, on its page.

use tresor_proto::v1;
use tresor_vocabulary::costs::cost_text;
use tresor_vocabulary::human;

use crate::ask::RequestContext;
use crate::labels::{count, url};
use crate::reply::{PageError, Reply};

pub(super) struct StoreCosts {
    pub(super) url: String,
    pub(super) prices: String,
    pub(super) budget: String,
    /// The period of the traffic.
    pub(super) days: String,
    pub(super) tasks: Vec<TaskRow>,
    /// Sentences about the forecast and the budget; none without prices.
    pub(super) notes: Vec<String>,
}

pub(super) struct TaskRow {
    pub(super) task: String,
    pub(super) downloaded: String,
    pub(super) uploaded: String,
    pub(super) requests: String,
    /// Next month's downloads, and their cost if the store has prices.
    pub(super) forecast: String,
}

impl From<&v1::StoreCosts> for StoreCosts {
    fn from(store: &v1::StoreCosts) -> Self {
        let has_prices = !store.prices.is_empty();
        let forecast = |task: &v1::TaskTraffic| {
            let downloads = human::size(task.forecast_bytes_downloaded);
            match has_prices {
                true => format!("downloads {downloads}, costs {}", cost_text(task.forecast_cost)),
                false => format!("downloads {downloads}"),
            }
        };
        let row = |task: &v1::TaskTraffic| TaskRow {
            task: task.task.clone(),
            downloaded: human::size(task.bytes_downloaded),
            uploaded: human::size(task.bytes_uploaded),
            requests: count(task.requests),
            forecast: forecast(task),
        };
        let mut notes = Vec::new();
        if has_prices {
            let (total, storage) = (cost_text(store.total_cost), cost_text(store.storage_cost));
            notes.push(format!(
                "The next 30 days will cost about {total}, of which storage takes {storage}."
            ));
        }
        if !store.maintenance_budget.is_empty() {
            let (spent, budget) = (cost_text(store.maintenance_spent), &store.maintenance_budget);
            notes.push(format!("Maintenance has cost {spent} of its budget of {budget}."));
        }
        Self {
            url: store.url.clone(),
            prices: store.prices.clone(),
            budget: store.maintenance_budget.clone(),
            days: human::many(store.days as usize, "day"),
            tasks: store.tasks.iter().map(row).collect(),
            notes,
        }
    }
}

/// An empty field removes its setting.
pub(crate) async fn set_prices(ask: RequestContext) -> Result<Reply, PageError> {
    let or_off = |field: &str| tresor_proto::some(ask.text(field)).unwrap_or_else(|| String::from("off"));
    let request = v1::SetPricesRequest {
        idempotency_key: ask.key()?,
        vault: ask.text("name"),
        store: ask.text("store"),
        prices: or_off("prices"),
        maintenance_budget: or_off("budget"),
    };
    let vault = ask.api.set_prices(request).await?;
    Ok(Reply::Go(url("/vault", &[("name", &vault.name)])))
}
