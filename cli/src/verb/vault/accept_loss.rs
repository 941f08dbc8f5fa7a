//! `tresor vault accept-loss`.

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;

use tresor_vocabulary::human;

#[derive(Serialize)]
struct Output {
    vault: String,
    points: Vec<String>,
}

pub(super) async fn run(app: &App, cluster: &Cluster, name: &str, yes: bool) -> Result<Answer, CliError> {
    let vault = super::cluster::of_either(app, cluster, Some(name)).await?;
    let name = human::plain(&vault.name);
    if !vault.unaccounted.is_empty() {
        app.screen.say(&human::plain(&vault.unaccounted));
        for point in &vault.missing_points {
            app.screen.say(&format!("  point {point}"));
        }
        confirm(
            &app.screen,
            yes,
            "This ends the holds of all that is missing, and lets garbage collection delete its data. Go on?",
        )?;
    }

    cluster
        .accept_loss(&vault.id)
        .await
        .doing(|| format!("could not accept a loss in vault {name}"))?;
    let shown = Output {
        vault: vault.name,
        points: vault.missing_points,
    };
    Ok(app.screen.answer(&shown, || {
        format!(
            "accepted the loss in vault {name}, with {}",
            human::many(shown.points.len(), "named point")
        )
    }))
}
