//! `tresor vault seed`.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::VaultSeedArgs;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::named_points;
use tresor_cli_base::screen::Answer;
use tresor_storage::backend::OpenStore;
use tresor_storage::copy::seed;
use tresor_storage::sweep::read_list;
use tresor_storage::vault::names;
use tresor_storage::verify::{self, Options, Progress, Target};
use tresor_vocabulary::human;
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::level::Level;
use tresor_worker::control::catalogue::read_newest_whole;
use tresor_worker::home::{HomeError, Stores as _, VaultSelector, open_for_reading};

#[derive(Serialize)]
struct SeededOutput {
    vault: String,
    /// The number of copied objects; `bytes` is their total size.
    objects: u64,
    bytes: u64,
    /// Objects that the target already had.
    there: u64,
    /// Damaged source objects, which were skipped.
    damaged: Vec<String>,
    /// Objects and points that the vault names, and the target lacks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String>,
}

pub(super) async fn run(app: &App, args: &VaultSeedArgs) -> Result<Answer, CliError> {
    let open = |url: &str, create| app.stores.open(url, create).map_err(HomeError::from);
    let (from, to) = (open(&args.from, false)?, open(&args.to, true)?);
    let (_signals, cancel) = app.signals()?;
    let progress = Arc::new(Progress::default());
    let watch = app.screen.watch_verify("copying", Arc::clone(&progress));
    let copying = Box::pin(seed(&from.backend, to.backend.as_ref(), &progress));
    let copied = tokio::select! {
        copied = copying => copied,
        () = cancel.cancelled() => return Err(CliError::Interrupted),
    };
    drop(watch);
    let copied = copied.doing(|| format!("could not copy the vault to {}", human::url(&to.url)))?;
    let missing = tokio::select! {
        missing = Box::pin(find_missing(app, &to, copied.vault)) => missing,
        () = cancel.cancelled() => return Err(CliError::Interrupted),
    };
    let mut missing = missing.doing(|| String::from("could not check the copy"))?;
    missing.retain(|name| !copied.damaged.contains(name));
    let shown = SeededOutput {
        vault: copied.vault.to_string(),
        objects: copied.objects,
        bytes: copied.bytes,
        there: copied.there,
        damaged: copied.damaged,
        missing,
    };
    let has_damage = !shown.damaged.is_empty() || !shown.missing.is_empty();
    let answer = app.screen.answer(&shown, || text(&shown, &human::url(&to.url)));
    Ok(answer.with_code_if(has_damage, Code::Damage))
}

/// ◆ The source's listings may have omitted names. With a key, the recipes, the catalogue and the pack list show that.
async fn find_missing(app: &App, copy: &OpenStore, id: VaultId) -> Result<Vec<String>, CliError> {
    let home = app
        .settings
        .home
        .value
        .exists()
        .then(|| app.home("vault seed").ok())
        .flatten();
    let (mut target, mut level, mut missing) =
        (Target::keyless(Arc::clone(&copy.backend), id), Level::Names, Vec::new());
    if app.has_explicit_key() || home.as_ref().is_some_and(|home| home.has_key(id)) {
        let open = open_for_reading(home.as_ref(), VaultSelector::Url(&copy.url), &app.secrets, &app.stores).await?;
        let catalogue = read_newest_whole(&open.vault).await?.catalogue;
        let mut named = BTreeSet::from_iter(catalogue.held.keys().copied());
        if let Some(list) = catalogue.list {
            match read_list(&open.vault, list).await {
                Err(error) if error.is_lost() => missing.push(names::list(list)),
                read => named.extend(read?.points),
            }
        }
        let points = app.points(&open).await?;
        named.extend(named_points::missing(&points));
        for point in points.points {
            named.remove(&point.manifest.point);
        }
        missing.extend(named.iter().map(|point| format!("point {point}")));
        (target, level) = (Target::opened(open.vault, None), Level::Recipes);
    } else {
        app.screen
            .note("without a key, only gaps in names show what the copy lacks; --recovery-kit checks all points");
    }
    let options = Options {
        is_copy: true,
        ..Options::default()
    };
    let report = verify::run_confirmed(&target, level, &options, &Progress::default()).await?;
    // An index rebuild does without a segment, and no restore reads one.
    let needed = report
        .findings
        .into_iter()
        .filter(|finding| finding.kind.is_damage() && !finding.object.starts_with(names::INDEX));
    missing.extend(needed.map(|finding| finding.object));
    Ok(missing)
}

fn text(shown: &SeededOutput, to: &str) -> String {
    let copied = format!(
        "copied {} with {} to {to}; {} were there already",
        human::many(shown.objects as usize, "object"),
        human::size(shown.bytes),
        human::count(shown.there)
    );
    let copied = match shown.missing.first() {
        None => copied,
        Some(first) => format!(
            "{copied}; the copy lacks {}, such as {first}",
            human::many(shown.missing.len(), "object")
        ),
    };
    match shown.damaged.len() {
        0 => copied,
        count => format!("{copied}; left out {}", human::many(count, "damaged object")),
    }
}
