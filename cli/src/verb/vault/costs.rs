//! Sets the prices of a store, and shows its traffic.

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::StoreSetArgs;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::{some, v1};
use tresor_vocabulary::costs::cost_text;
use tresor_vocabulary::human::{self, Table};

/// Stores with neither traffic nor prices are left out.
#[derive(Debug, Default, Serialize)]
pub(super) struct CostsOutput {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    costs: Vec<v1::StoreCosts>,
    #[serde(skip_serializing_if = "Option::is_none")]
    repacking: Option<String>,
}

impl CostsOutput {
    pub(super) fn of(vault: &v1::Vault) -> Self {
        let is_shown = |store: &&v1::StoreCosts| !store.tasks.is_empty() || !store.prices.is_empty();
        Self {
            costs: vault.costs.iter().filter(is_shown).cloned().collect(),
            repacking: some(vault.repacking.clone()),
        }
    }

    /// The lines about the settings.
    pub(super) fn pairs(&self) -> Vec<(&'static str, String)> {
        let mut pairs = Vec::new();
        for store in self.costs.iter().filter(|store| !store.prices.is_empty()) {
            let url = human::url(&store.url);
            pairs.push(("prices", format!("{} in {url}", store.prices)));
            if !store.maintenance_budget.is_empty() {
                let (spent, budget) = (cost_text(store.maintenance_spent), &store.maintenance_budget);
                pairs.push(("budget", format!("maintenance has cost {spent} of {budget} in {url}")));
            }
        }
        pairs.extend(self.repacking.clone().map(|repacking| ("repacking", repacking)));
        pairs
    }

    /// A table for each store, each after an empty line.
    pub(super) fn tables(&self) -> String {
        self.costs
            .iter()
            .filter(|store| !store.tasks.is_empty())
            .map(table)
            .collect()
    }
}

fn table(store: &v1::StoreCosts) -> String {
    let has_prices = !store.prices.is_empty();
    let headings = [
        "TASK",
        ">DOWNLOADED",
        ">UPLOADED",
        ">REQUESTS",
        ">NEXT DOWNLOADS",
        ">NEXT UPLOADS",
        ">NEXT COST",
    ];
    let columns = headings.len() - usize::from(!has_prices);
    let mut table = Table::new(&headings[..columns]);
    for task in &store.tasks {
        let cells = [
            task.task.clone(),
            human::size(task.bytes_downloaded),
            human::size(task.bytes_uploaded),
            human::count(task.requests),
            human::size(task.forecast_bytes_downloaded),
            human::size(task.forecast_bytes_uploaded),
            cost_text(task.forecast_cost),
        ];
        table.line(&cells[..columns]);
    }
    if has_prices {
        for (name, cost) in [("storage", store.storage_cost), ("total", store.total_cost)] {
            let mut cells = vec![String::new(); columns];
            (cells[0], cells[columns - 1]) = (name.to_owned(), cost_text(cost));
            table.line(&cells);
        }
    }
    let days = human::many(store.days as usize, "day");
    format!(
        "\n\ntraffic of {} in {days}, and the forecast for the next 30:\n{}",
        human::url(&store.url),
        table.render()
    )
}

#[derive(Serialize)]
struct Output {
    vault: String,
    #[serde(flatten)]
    costs: CostsOutput,
}

pub(super) async fn set(app: &App, cluster: &Cluster, store: &str, args: &StoreSetArgs) -> Result<Answer, CliError> {
    let request = v1::SetPricesRequest {
        vault: args.name.clone(),
        store: store.to_owned(),
        prices: args.prices.clone().unwrap_or_default(),
        maintenance_budget: args.maintenance_budget.clone().unwrap_or_default(),
        ..Default::default()
    };
    let changed = cluster.set_prices(request).await;
    let changed = changed.doing(|| format!("could not set the prices of store {store}"))?;
    let shown = Output {
        costs: CostsOutput::of(&changed),
        vault: changed.name,
    };
    Ok(app.screen.answer(&shown, || {
        let mut pairs = shown.costs.pairs();
        if pairs.is_empty() {
            pairs.push(("prices", String::from("none")));
        }
        pairs.insert(0, ("vault", shown.vault.clone()));
        human::pairs(&pairs) + &shown.costs.tables()
    }))
}
