//! `tresor node start`, `tresor node take-over`.

use std::collections::BTreeSet;

use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::NodeStartArgs;
use tresor_cli_base::embedded::{Host, MADE, NodeDirectory, NodeHandle, NodeOptions, become_node, found};
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Answer;
use tresor_coordinator::node::driver::Upkeep;
use tresor_vocabulary::human;

use super::failed;
use crate::verb::bootstrap;

pub(crate) async fn take_over(app: &App) -> Result<Answer, CliError> {
    let home = app.home("node take-over")?;
    let place = NodeDirectory::of(home.root());
    let is_made = place.coordinator().is_made();
    if !is_made.map_err(|error| failed("could not open the node of this home", error))? {
        return Err(CliError::usage_hint(
            "this home has no node",
            "`tresor backup` works, and makes one",
        ));
    }
    let is_moved = place.made_elsewhere()?.is_some();
    let vaults = match is_moved {
        true => Box::pin(bootstrap::take_over(app, &home, &place)).await?,
        false => Vec::new(),
    };
    let root = home.root().display().to_string();
    let name = human::plain(&root);
    Ok(app
        .screen
        .answer(&json!({"home": root, "vaults": vaults}), || match is_moved {
            true => format!(
                "home {name} now works here, and has claimed these vaults again: {}",
                human::plain(&vaults.join(", "))
            ),
            false => format!("home {name} was not moved, so there is nothing to do"),
        }))
}

pub(crate) async fn run(app: &App, args: NodeStartArgs) -> Result<Answer, CliError> {
    let home = app.home("node start")?;
    let place = NodeDirectory::of(home.root());
    let (_signals, cancel) = app.signals()?;
    let lock = tokio::select! {
        lock = become_node(&place, &app.screen) => lock?,
        () = cancel.cancelled() => return Err(CliError::Interrupted),
    };
    if found(&place).await? {
        app.screen.note(MADE);
    }
    place.check()?;
    let serving = NodeOptions {
        upkeep: Upkeep::All,
        works: true,
        http: args.http,
        item_metrics: args.item_metrics,
    };
    let mut host = Box::pin(Host::start(&app.settings, &place, lock, serving, &BTreeSet::new())).await?;
    let seat = NodeHandle::new(&app.settings, &app.screen, &place, "node start", true, host.access());
    app.enter(seat);
    let cluster = app.need_cluster("node start")?;
    // The node retries vaults whose stores are offline, and serves the others meanwhile.
    let left = tokio::select! {
        left = bootstrap::adopt_all(app, &home, &cluster) => left,
        () = cancel.cancelled() => Ok(Vec::new()),
    };
    let left = left.unwrap_or_else(|error| {
        app.screen.say(&format!("warning: {}", error.chain()));
        Vec::new()
    });
    app.screen
        .note(&format!("the node of home {} runs", home.root().display()));
    let ended = tokio::select! {
        error = host.ended() => Some(error),
        () = cancel.cancelled() => None,
        () = bootstrap::keep_adopting(app, &home, &cluster, left) => None,
    };
    if let Some(error) = ended {
        return Err(error);
    }
    // A stopping node makes no more requests, and needs no key.
    drop((app.leave_node(), cluster));
    host.leave(&app.screen, true, &BTreeSet::new()).await?;
    Ok(app
        .screen
        .answer(&json!({"stopped": true}), || String::from("the node has stopped")))
}
