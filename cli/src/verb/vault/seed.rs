//! `tresor vault seed`.

use std::sync::Arc;

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::VaultSeedArgs;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_storage::copy::seed;
use tresor_storage::verify::Progress;
use tresor_vocabulary::human;
use tresor_worker::home::{HomeError, Stores as _};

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
    let shown = SeededOutput {
        vault: copied.vault.to_string(),
        objects: copied.objects,
        bytes: copied.bytes,
        there: copied.there,
        damaged: copied.damaged,
    };
    let has_damage = !shown.damaged.is_empty();
    let answer = app.screen.answer(&shown, || text(&shown, &human::url(&to.url)));
    Ok(answer.with_code_if(has_damage, Code::Damage))
}

fn text(shown: &SeededOutput, to: &str) -> String {
    let copied = format!(
        "copied {} with {} to {to}; {} were there already",
        human::many(shown.objects as usize, "object"),
        human::size(shown.bytes),
        human::count(shown.there)
    );
    match shown.damaged.len() {
        0 => copied,
        count => format!("{copied}; left out {}", human::many(count, "damaged object")),
    }
}
