//! `tresor point …`.

mod cluster;
mod diff;
mod named;
mod output;
mod read;

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::PointVerb;
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Answer;

use crate::output::note_more;
use output::{PointOutput, table};

pub use named::named_point;

pub async fn run(app: &App, verb: PointVerb) -> Result<Answer, CliError> {
    if let Some(cluster) = app.cluster()? {
        return Box::pin(cluster::run(app, &cluster, verb)).await;
    }
    match verb {
        PointVerb::List(args) => Box::pin(read::list(app, &args)).await,
        PointVerb::Show { point } => Box::pin(read::show(app, &point)).await,
        PointVerb::Diff(args) => Box::pin(diff::run(app, &args)).await,
        // No node can change this point: the command names a store, or the vault does not exist.
        PointVerb::Hold { .. }
        | PointVerb::Lock { .. }
        | PointVerb::Copy(_)
        | PointVerb::Release(_)
        | PointVerb::Remove(_)
        | PointVerb::Undelete(_) => {
            app.refuse_store(&app.settings.vault.value)?;
            if app.settings.home.value.exists() {
                let home = app.home("point")?;
                home.vault(&app.vault_name(&home, None)?)?;
            }
            Err(app.none_chosen("point hold"))
        }
    }
}

#[derive(Serialize)]
struct Points {
    points: Vec<PointOutput>,
    /// Number of unreadable manifests.
    #[serde(skip_serializing_if = "Option::is_none")]
    damaged: Option<usize>,
    more: bool,
}

fn listed(app: &App, points: Vec<PointOutput>, damaged: Option<usize>, more: bool) -> Answer {
    note_more(app, more, points.len());
    let shown = Points { points, damaged, more };
    app.screen.answer(&shown, || table(&shown.points))
}
