//! Maintains a vault's stores before and after a backup when each command runs the node itself. No process does so between commands.

use tresor_cli_base::app::App;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::error::CliError;
use tresor_cli_base::exit::Failure;
use tresor_proto::v1;
use tresor_vocabulary::human;
use tresor_vocabulary::values::{StoreRole, StoreState};

use super::gc_run::{Action, SweepWatcher, failure};
use super::replication_wait::{ReplicationGoal, wait};
use super::sweep::{is_interrupted, meant, verify_due};
use crate::verb::bootstrap::follow_stores;

/// Prepares a backup: completes an earlier command's fail-over, and resyncs the stores that the write quorum needs.
/// Fails if the quorum cannot be met, or with [`CliError::Interrupted`].
pub(crate) async fn make_ready(app: &App, cluster: &Cluster) -> Result<(), CliError> {
    let meant = match app.is_node_brief() {
        true => meant(app, cluster).await?,
        false => None,
    };
    // ◆ An earlier job may have hit data loss in the only store. A verify identifies the lost packs, so that this backup relies on none.
    let is_suspect =
        |vault: &v1::Vault| vault.stores.is_empty() && vault.verdict.as_ref().is_some_and(|verdict| !verdict.is_safe());
    if meant.as_ref().is_some_and(is_suspect) && is_interrupted(app, "verify the vault", verify_due(app, cluster)).await
    {
        return Err(CliError::Interrupted);
    }
    let Some(vault) = meant.filter(|vault| !vault.stores.is_empty()) else {
        return Ok(());
    };
    if !vault.turning.is_empty() {
        app.screen
            .note("completing the fail-over that an earlier command has begun");
        match Box::pin(wait_turned(app, cluster, &vault)).await {
            Err(CliError::Interrupted) => return Err(CliError::Interrupted),
            Err(error) => app.screen.say(&format!("warning: {}", error.chain())),
            Ok(_) => {}
        }
    }
    if too_few(&vault).is_none() {
        return Ok(());
    }
    // A store may be back online, and then only need a resync.
    Box::pin(wait(app, cluster, &vault, ReplicationGoal::Answered)).await?;
    let now = Box::pin(wait(app, cluster, &vault, ReplicationGoal::AllWhole)).await?;
    match too_few(&now) {
        Some(why) => Err(failure(why)),
        None => Ok(()),
    }
}

/// Why the write quorum cannot be met now. None if it can.
fn too_few(vault: &v1::Vault) -> Option<String> {
    if vault.least < 2 {
        // With a quorum of one, the backup itself finds out whether the store is reachable.
        return None;
    }
    let takes = |store: &&v1::Store| {
        let is_written = store.role() == Some(StoreRole::Direct) || store.url == vault.url;
        is_written
            && store.state() == Some(StoreState::Whole)
            && store.away_since.is_empty()
            && store.behind_points == 0
    };
    let count = vault.stores.iter().filter(takes).count();
    let (name, least) = (human::plain(&vault.name), vault.least);
    (count < least as usize).then(|| {
        format!(
            "each backup of vault {name} has to be in {least} stores, and {count} can take one now; `tresor vault store list {name}` says why, and `tresor vault store set {name} --least 1` accepts fewer"
        )
    })
}

/// Waits until the fail-over's target stores have become the synchronous (`direct`) ones. After an error, backups continue as before.
pub(super) async fn wait_turned(app: &App, cluster: &Cluster, vault: &v1::Vault) -> Result<v1::Vault, CliError> {
    let waited = Box::pin(wait(app, cluster, vault, ReplicationGoal::Turned)).await;
    if app.is_node_brief() && !matches!(waited, Ok(_) | Err(CliError::Interrupted)) {
        // Let the node notice the failed copy and end the fail-over, or the next backup would wait for it. The first error is the one to report.
        let _ = SweepWatcher::new(app, cluster, vault).ask(Action::Due, "").await;
    }
    let now = waited?;
    let is_meant = |store: &&v1::Store| vault.turning.contains(&store.number);
    let has_turned = |store: &v1::Store| (store.role() == Some(StoreRole::Direct)) == is_meant(&store);
    if now.stores.iter().all(has_turned) {
        return Ok(now);
    }
    let errors = now.stores.iter().filter(is_meant).map(|store| store.error.as_str());
    let why = errors.filter(|error| !error.is_empty()).collect::<Vec<_>>().join("; ");
    Err(failure(human::plain(&format!(
        "the other stores could not be filled, so backups go on as before: {why}"
    ))))
}

/// After a failed backup, fails over if the vault's main store is unreachable. Returns true if it did, so that the backup can be retried.
/// The only error is [`CliError::Interrupted`].
pub(crate) async fn has_other_main(app: &App, cluster: &Cluster, failed: &CliError) -> Result<bool, CliError> {
    if !app.is_node_brief() || !matches!(failed.failure(), Failure::Vault(_)) {
        return Ok(false);
    }
    let asking = async {
        let before = meant(app, cluster).await?.filter(|vault| !vault.stores.is_empty());
        let Some(before) = before else { return Ok(false) };
        Box::pin(wait(app, cluster, &before, ReplicationGoal::Led(&before.url))).await?;
        // The node chooses another store on the first `Action::Due` request after the last attempt.
        SweepWatcher::new(app, cluster, &before).ask(Action::Due, "").await?;
        let now = cluster.get_vault(&before.id).await?;
        if now.url == before.url {
            return Ok(false);
        }
        let urls = [&before.url, &now.url].map(|url| human::url(url));
        app.screen.note(&format!(
            "store {} does not answer, so the backup goes to {}",
            urls[0], urls[1]
        ));
        follow_stores(app, cluster, &now);
        Ok::<_, CliError>(true)
    };
    match Box::pin(asking).await {
        Err(error) if !matches!(error, CliError::Interrupted) => {
            tracing::info!(
                error = error.chain(),
                "could not find out whether the main store answers"
            );
            Ok(false)
        }
        asked => asked,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_refused_before_it_reads_if_too_few_stores_could_have_it() {
        let store = |number, role: &str, behind_points| v1::Store {
            number,
            role: role.to_owned(),
            state: String::from("whole"),
            behind_points,
            ..Default::default()
        };
        let vault = |second| v1::Vault {
            name: String::from("main"),
            url: String::from("file:///first"),
            stores: vec![store(0, "direct", 0), second],
            least: 2,
            ..Default::default()
        };
        assert_eq!(too_few(&vault(store(1, "direct", 0))), None);
        let away = v1::Store {
            away_since: String::from("2026-03-10T12:00:00Z"),
            ..store(1, "direct", 0)
        };
        for second in [away, store(1, "direct", 1), store(1, "follows", 0)] {
            let why = too_few(&vault(second)).expect("one store is too few");
            assert!(why.contains("in 2 stores, and 1 can take one now"), "{why}");
        }
    }
}
