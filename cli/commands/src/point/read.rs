//! `tresor point list` and `show` without a node: this process reads the manifests, and needs only the store and a key.

use tresor_cli_base::app::App;
use tresor_cli_base::args::PointListArgs;
use tresor_cli_base::error::CliError;
use tresor_cli_base::resolve::find_item;
use tresor_cli_base::screen::Answer;
use tresor_storage::vault::VaultError;
use tresor_worker::home::KnownPoint;

use super::output::PointOutput;
use crate::catalogue_summary::CatalogueSummary;

pub(super) async fn list(app: &App, args: &PointListArgs) -> Result<Answer, CliError> {
    let vault = app.open_for_reading("point list", None).await?;
    let points = app.points(&vault).await?;
    let of_item: Box<dyn Fn(&KnownPoint) -> bool> = match &args.item {
        None => Box::new(|_| true),
        Some(text) => match find_item(&points.points, text)? {
            Some(item) => Box::new(move |point| point.manifest.item == item),
            // If all its points were removed, the item no longer exists. With --all the list still has its points.
            None if args.all && points.points.iter().any(|point| point.manifest.item_name == *text) => {
                Box::new(move |point| point.manifest.item_name == *text)
            }
            None => {
                return Err(VaultError::NotThere("item", text.clone()).into());
            }
        },
    };
    let chosen = points
        .points
        .iter()
        .filter(|point| (args.all || point.removed_at.is_none()) && of_item(point));
    let most = args.limit.most(app.screen.is_for_person()).unwrap_or(usize::MAX);
    let left = CatalogueSummary::read(&points.cluster_state);
    let mut chosen = chosen.map(|point| PointOutput::read(&vault.name, point, left.as_ref()));
    let shown = chosen.by_ref().take(most).collect();
    let has_more = chosen.next().is_some();
    Ok(super::listed(app, shown, Some(points.damaged_total), has_more))
}

pub(super) async fn show(app: &App, text: &str) -> Result<Answer, CliError> {
    let vault = app.open_for_reading("point show", None).await?;
    let points = app.points(&vault).await?;
    let left = CatalogueSummary::read(&points.cluster_state);
    let shown = PointOutput::read(&vault.name, app.resolve(&points, text)?, left.as_ref());
    Ok(app.screen.answer(&shown, || shown.text()))
}
