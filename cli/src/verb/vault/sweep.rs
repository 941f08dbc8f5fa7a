//! `tresor vault sweep`, and the garbage collection run that follows a backup on a per-command node.

use jiff::Timestamp;
use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::VaultSweepArgs;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1;
use tresor_vocabulary::human;

use super::cluster::of_either;
use super::gc_run::{Action, SweepWatcher, WaitReason};
use super::space::SpaceOutput;
use super::stores::fill_due;
use crate::verb::wait_new;

#[derive(Serialize)]
struct Swept {
    vault: String,
    /// What was freed while this command ran.
    bytes_freed: u64,
    /// The old versions that this command has purged, if a store keeps versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes_purged: Option<u64>,
    space: SpaceOutput,
}

pub(super) async fn run(app: &App, cluster: &Cluster, args: VaultSweepArgs) -> Result<Answer, CliError> {
    let vault = of_either(app, cluster, args.name.as_deref()).await?;
    let watched = SweepWatcher::new(app, cluster, &vault);
    let action = action(&args);
    if action == Action::Now {
        let question = format!(
            "This deletes now what no recovery point in vault {} needs. Nobody can undo it. Go on?",
            watched.name
        );
        confirm(&app.screen, args.yes, &question)?;
    }
    let acting = Box::pin(act(app, &watched, action, args.min_age.as_deref()));
    let sweep = acting
        .await
        .doing(|| format!("could not run garbage collection in vault {}", watched.name))?;
    // This run may have been the first to detect bucket versioning.
    let now = cluster.get_vault(&vault.id).await?;
    let has_run = action == Action::Now || action == Action::Due && app.is_node_brief();
    let (bytes_purged, purged) = if has_run {
        Box::pin(super::locks::purge(app, cluster, &now)).await?
    } else {
        Default::default()
    };
    let shown = Swept {
        vault: vault.name,
        bytes_freed: watched.freed(&sweep),
        space: SpaceOutput::from(sweep).in_stores(&now.versioned),
        bytes_purged: (!purged.is_empty()).then_some(bytes_purged),
    };
    Ok(app.screen.answer(&shown, || text(&shown, action, app.now) + &purged))
}

fn action(args: &VaultSweepArgs) -> Action {
    match args {
        VaultSweepArgs { now: true, .. } => Action::Now,
        VaultSweepArgs { dry_run: true, .. } => Action::Try,
        VaultSweepArgs { pause: true, .. } => Action::Pause,
        VaultSweepArgs { resume: true, .. } => Action::Resume,
        VaultSweepArgs { min_age: Some(_), .. } => Action::Nothing,
        _ => Action::Due,
    }
}

async fn act(
    app: &App,
    vault: &SweepWatcher<'_>,
    action: Action,
    min_age: Option<&str>,
) -> Result<v1::Sweep, CliError> {
    match action {
        Action::Now | Action::Try => Box::pin(vault.run(action)).await,
        // No other process runs the due steps.
        Action::Due if app.is_node_brief() => Box::pin(vault.finish(WaitReason::Asked)).await,
        _ => Ok(vault.ask(action, min_age.unwrap_or_default()).await?),
    }
}

/// Runs post-backup maintenance on a per-command node: replication of the new point, garbage collection and verify.
/// If this command lends the key to a long-running node, it waits only for replication, because that node has no key later.
/// The backup stays valid whatever happens here. Returns whether the user interrupted the maintenance.
pub(crate) async fn do_due(app: &App) -> bool {
    let is_brief = app.is_node_brief();
    let Some(cluster) = app.node_of_home().filter(|_| is_brief || app.lends_keys()) else {
        return false;
    };
    let copying = async {
        match meant(app, &cluster).await? {
            Some(vault) => Box::pin(fill_due(app, &cluster, &vault)).await,
            None => Ok(()),
        }
    };
    let freeing = async {
        let Some(vault) = meant(app, &cluster).await? else {
            return Ok(());
        };
        let watched = SweepWatcher::new(app, &cluster, &vault);
        let sweep = watched.finish(WaitReason::ByTheWay).await?;
        match watched.freed(&sweep) {
            0 => {}
            freed => {
                let freed = SpaceOutput::from(sweep).in_stores(&vault.versioned).freed_text(freed);
                app.screen.note(&format!("vault {}: {freed}", watched.name));
            }
        }
        Ok::<_, CliError>(())
    };
    is_interrupted(app, "replicate to all stores", copying).await
        || is_brief && is_interrupted(app, "run garbage collection", freeing).await
        || is_brief && is_interrupted(app, "verify the vault", verify_due(app, &cluster)).await
}

/// Runs the daily verify, and any verify that a job has triggered.
pub(crate) async fn verify_due(app: &App, cluster: &Cluster) -> Result<(), CliError> {
    let Some(vault) = meant(app, cluster).await? else {
        return Ok(());
    };
    let jobs = SweepWatcher::new(app, cluster, &vault)
        .ask(Action::Verify, "")
        .await?
        .verify_jobs;
    for job in &jobs {
        Box::pin(wait_new(app, cluster, *job)).await?;
    }
    if !jobs.is_empty()
        && let Some(verdict) = cluster
            .get_vault(&vault.id)
            .await?
            .verdict
            .filter(|verdict| !verdict.is_safe())
    {
        let (vault, summary) = (human::plain(&vault.name), human::plain(&verdict.summary));
        app.screen
            .say(&format!("warning: vault {vault}: {summary}; `tresor status` says more"));
    }
    Ok(())
}

/// The vault that a backup uses, or `None` if the home has no vault.
pub(super) async fn meant(app: &App, cluster: &Cluster) -> Result<Option<v1::Vault>, CliError> {
    let name = app.meant_vault(cluster)?;
    match name.is_empty() {
        true => Ok(None),
        false => Ok(Some(cluster.get_vault(&name).await?)),
    }
}

pub(crate) async fn is_interrupted(app: &App, what: &str, work: impl Future<Output = Result<(), CliError>>) -> bool {
    match Box::pin(work).await {
        Ok(()) => false,
        Err(CliError::Interrupted) => true,
        Err(error) => {
            app.screen.say(&format!(
                "warning: could not {what}: {}; a later backup tries again",
                error.chain()
            ));
            false
        }
    }
}

fn text(shown: &Swept, action: Action, now: Timestamp) -> String {
    let (vault, space) = (human::plain(&shown.vault), &shown.space);
    let did = match (action, shown.bytes_freed) {
        (Action::Try, _) => return format!("vault {vault}: {}", space.tried_text()),
        (Action::Resume, _) => String::from("garbage collection is resumed"),
        (Action::Nothing, _) => space.min_age_text(),
        (_, 0) => String::new(),
        (_, freed) => space.freed_text(freed),
    };
    let parts = [did, space.next_text(&vault, now), space.use_text()];
    let parts: Vec<String> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    match parts.is_empty() {
        true => format!("vault {vault}: there is nothing to free"),
        false => format!("vault {vault}: {}", parts.join("; ")),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use tresor_cli_base::args::{Cli, VaultVerb, Verb};

    #[test]
    fn each_option_asks_for_one_thing() {
        let asked = |line: &str| match Cli::parse_from(line.split(' ')).verb {
            Verb::Vault(VaultVerb::Sweep(args)) => action(&args),
            _ => unreachable!("it is another verb"),
        };
        for (option, means) in [
            ("", Action::Due),
            (" --now", Action::Now),
            (" --dry-run", Action::Try),
            (" --pause", Action::Pause),
            (" --resume --min-age 30d", Action::Resume),
            (" --min-age 30d", Action::Nothing),
        ] {
            assert_eq!(asked(&format!("tresor vault sweep main{option}")), means, "{option}");
        }
    }

    #[test]
    fn the_answer_says_what_was_freed_and_what_comes_next() {
        let said = |action, bytes_freed, sweep| {
            let shown = Swept {
                bytes_purged: None,
                vault: String::from("main"),
                bytes_freed,
                space: SpaceOutput::from(sweep),
            };
            text(&shown, action, "2026-03-10T12:00:00Z".parse().expect("a time"))
        };
        let sweep = v1::Sweep {
            listed_at: String::from("2026-03-10T12:00:00Z"),
            stored: 3 << 30,
            needed: 2 << 30,
            ..Default::default()
        };
        insta::assert_snapshot!(said(Action::Due, 0, v1::Sweep::default()), @"vault main: there is nothing to free");
        insta::assert_snapshot!(said(Action::Now, 1 << 30, sweep.clone()), @"vault main: freed 1.0 GiB; recovery points need 2.0 GiB of 3.0 GiB");
        let paused = v1::Sweep {
            paused: true,
            ..Default::default()
        };
        insta::assert_snapshot!(said(Action::Pause, 0, paused), @"vault main: nothing is deleted until you run `tresor vault sweep main --resume`");
        let aged = v1::Sweep {
            min_age: String::from("30d"),
            ..Default::default()
        };
        insta::assert_snapshot!(said(Action::Nothing, 0, aged), @"vault main: data stays for at least 30d");
        let tried = v1::Sweep {
            tried: Some(v1::SweepTried {
                struck: 1 << 30,
                going: 1 << 30,
                stored: 3 << 30,
                needed: 2 << 30,
                ..Default::default()
            }),
            ..sweep
        };
        insta::assert_snapshot!(said(Action::Try, 0, tried), @"vault main: 2.0 GiB would be deleted; recovery points need 2.0 GiB of 3.0 GiB");
    }
}
