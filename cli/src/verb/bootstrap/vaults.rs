//! Makes the node manage the vaults of its home.
//!
//! The node creates the vaults of its home (`adding`). It takes over unknown ones: an earlier version created them without a node, or the
//! node was lost. Each step depends only on the current state of node and home, so any later command can resume after an interruption.
//! It takes over an unknown vault, waits for a claim in progress, and copies the node's claim into the home.
//!
//! If only a passphrase opens a vault, a user's command must open it and lend the node the key while it runs.
//! Later jobs in that vault wait for the next such command.
//!
//! Several commands may do this concurrently, each continuing the others' work. A command that loses a race reads the state again.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tresor_cli_base::app::App;
use tresor_cli_base::cluster::{Cluster, ClusterError};
use tresor_cli_base::embedded::KeyLoan;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_proto::v1::{self, CreateVaultRequest, ListJobsRequest, ListVaultsRequest};
use tresor_storage::keys::{Key, KeyFile};
use tresor_storage::vault::claim;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::values::{JobKind, JobState, StoreState, VaultState};
use tresor_worker::control::ControlError;
use tresor_worker::home::entry::folder_url;
use tresor_worker::home::{self, Home, Stores as _, VaultEntry, VaultSelector};

use crate::verb::vault::key_slots;
use crate::verb::{has_ended, wait_done};

/// How many jobs of a vault to search for the one that claims it.
pub(super) const JOBS_MAX: usize = 100;
/// How long to wait for another command of this home that saves the same claim. Saving it writes two files.
const BUSY_PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(30);
/// Delay before `tresor node start` first retries the vaults that it could not adopt at startup.
const AGAIN_FIRST: Duration = Duration::from_secs(15);
/// Maximum delay between those retries. A store may be offline for days, and the audit trail records each one.
const AGAIN_LONGEST: Duration = Duration::from_secs(15 * 60);

/// How long a command waits for the catalogue of a vault whose key it lends. Without the key nobody can write it later.
const CATALOGUE_PATIENCE: Duration = Duration::from_secs(60);

/// Makes the node take over a vault of the home with all its points, unless it manages the vault already.
///
/// The vault has the same name in the home and at the node.
pub(crate) async fn adopt(app: &App, home: &Home, cluster: &Cluster, name: &str) -> Result<(), CliError> {
    let entry = home.vault(name)?;
    let adopting = Box::pin(adopt_one(app, home, cluster, &entry)).await;
    adopting.doing(|| format!("could not let the node manage vault {}", human::plain(name)))
}

/// Lends the node a vault's key until this command ends, unless the home or `tresor node start` provides it. Fails on a read-only key.
pub(crate) async fn lend(app: &App, home: &Home, cluster: &Cluster, name: &str) -> Result<(), CliError> {
    let entry = home.vault(name)?;
    let Some(seat) = app.seat().filter(|seat| !seat.lent().contains(&entry.id)) else {
        return Ok(());
    };
    let known = known(cluster, &entry).await?;
    if known
        .as_ref()
        .is_some_and(|vault| vault.state() == Some(VaultState::BeingDeleted))
    {
        // The vault's keys may already be deleted.
        return Ok(());
    }
    if is_managed(app, home, entry.id) && known.as_ref().is_none_or(|vault| vault.keys.is_some()) {
        return match known {
            Some(vault) => Box::pin(unlock(app, cluster, vault)).await,
            None => Ok(()),
        };
    }
    let has_it = match known.as_ref().map(|vault| vault.key.as_str()) {
        // A key that another command lends disappears when that command ends.
        Some("lent") => !app.is_node_brief(),
        Some("") => false,
        _ => home.has_key(entry.id),
    };
    if has_it {
        return Ok(());
    }
    let opening = home::open_for_reading(Some(home), VaultSelector::Named(&entry.name), &app.secrets, &app.stores);
    let vault = Box::pin(opening)
        .await
        .doing(|| format!("could not open vault {}", human::plain(name)))?;
    vault.vault.cutter()?;
    seat.lend(cluster, KeyLoan::new(entry.id, vault.keys.secret().clone()))
        .await
}

/// Whether the node asks a key manager itself. A command lends no such key, because that loan would outlast a revocation.
pub(super) fn is_managed(app: &App, home: &Home, vault: VaultId) -> bool {
    !home.has_key(vault) && !app.has_explicit_key() && !home.key_managers(vault).is_empty()
}

/// Has the node ask the vault's key managers, and finish an interrupted key change.
async fn unlock(app: &App, cluster: &Cluster, mut vault: v1::Vault) -> Result<(), CliError> {
    if vault.key.is_empty() {
        vault = cluster.check_key_access(&vault.id).await?;
    }
    let failure = vault
        .keys
        .iter()
        .flat_map(|keys| &keys.access)
        .find(|access| vault.key.is_empty() && !access.why.is_empty());
    match failure {
        Some(access) => Err(tresor_storage::keys::KeyError::Manager(access.why.clone()).into()),
        None => key_slots::settled(app, cluster, &vault.id).await.map(drop),
    }
}

/// Lends the node the new key of a passphrase-only vault, because the `old` key no longer opens it.
/// A `tresor node start` that lends the old key then uses the new one until it exits.
pub(crate) async fn lend_anew(app: &App, vault: VaultId, old: &Key, new: &Key) {
    let (Some(seat), Some(cluster)) = (app.seat(), app.node_of_home()) else {
        return;
    };
    let key = KeyLoan {
        replaces: Some(old.clone()),
        ..KeyLoan::new(vault, new.clone())
    };
    match seat.lend(&cluster, key).await {
        Ok(()) if app.is_node_brief() => {}
        Ok(()) => app.screen.note(
            "the running node works with the new passphrase; write it also into the file that `tresor node start` reads",
        ),
        // The key change is complete. The vault's jobs wait for the next command that lends the key.
        Err(error) => tracing::warn!(%vault, error = error.chain(), "could not lend the node the new key"),
    }
}

/// Finishes an interrupted change of the home's key file. A failure is only logged; opening the vault later reports the error.
pub(super) async fn settle_key(app: &App, home: &Home, entry: &VaultEntry) {
    if let Err(error) = Box::pin(home::settle_key(home, entry, &app.stores)).await {
        let error = CliError::from(error).chain();
        tracing::warn!(
            vault = entry.name,
            error,
            "could not check the new key file of the home"
        );
    }
}

/// As [`lend`], for all vaults that this command can open without a prompt. Its passphrase may open only some of them.
pub(super) async fn lend_all(app: &App, home: &Home, cluster: &Cluster) -> Result<(), CliError> {
    for entry in home.vaults()? {
        if (app.secrets.is_at_hand() || is_managed(app, home, entry.id))
            && let Err(error) = Box::pin(lend(app, home, cluster, &entry.name)).await
        {
            tracing::info!(
                vault = entry.name,
                error = error.chain(),
                "did not lend the node the key"
            );
        }
    }
    Ok(())
}

/// Rejects a read-only or wrong key on the command line. The node has another key, but the user asked for this one.
pub(super) async fn check_key(app: &App, home: &Home, name: &str) -> Result<(), CliError> {
    let id = home.vault(name)?.id;
    let is_lent = app.seat().is_some_and(|seat| seat.lent().contains(&id));
    if app.has_explicit_key() && !is_lent {
        let vault = app.open_for_reading("node", Some(name)).await?;
        vault.vault.cutter()?;
    }
    Ok(())
}

/// Makes the node write the catalogues of vaults whose keys this command lends, because that is impossible later.
/// Users with only the store and the key learn from the catalogue which points are held or removed.
/// After a command that `protects`, the vaults with a new protection follow, because a takeover would lose it.
pub(crate) async fn put_catalogues(app: &App, protects: bool) {
    let (Some(seat), Some(cluster)) = (app.seat(), app.node_of_home()) else {
        return;
    };
    let mut vaults = BTreeSet::from_iter(seat.lent().iter().map(ToString::to_string));
    if protects && let Ok(listed) = cluster.vaults(Default::default(), None).await {
        let unwritten = listed
            .rows
            .into_iter()
            .filter(|vault| vault.has_unwritten_protection && !vault.key.is_empty());
        vaults.extend(unwritten.map(|vault| vault.id));
    }
    for vault in vaults {
        let putting = async {
            // The first job may have started before this command's last change.
            for _ in 0..2 {
                let Some(job) = cluster.put_catalogue(&vault).await?.job else {
                    break;
                };
                seat.work().await?;
                Box::pin(wait_done(app, &cluster, job)).await?;
            }
            Ok::<_, CliError>(())
        };
        let why = match tokio::time::timeout(CATALOGUE_PATIENCE, Box::pin(putting)).await {
            Ok(Ok(())) => continue,
            Ok(Err(error)) => error.chain(),
            Err(_) => String::from("the store is slow"),
        };
        app.screen.say(&format!(
            "warning: could not write the newest catalogue of the vault ({why}); the next command that writes to the vault will try again"
        ));
    }
}

/// As [`adopt`], for all vaults of the home. Prints a warning for each vault that fails, and goes on. Returns those vaults with the reasons.
pub(crate) async fn adopt_all(app: &App, home: &Home, cluster: &Cluster) -> Result<Vec<(String, String)>, CliError> {
    let left = adopt_each(app, home, cluster).await?;
    for (_, why) in &left {
        app.screen.say(&format!("warning: {why}"));
    }
    Ok(left)
}

async fn adopt_each(app: &App, home: &Home, cluster: &Cluster) -> Result<Vec<(String, String)>, CliError> {
    let mut left = Vec::new();
    for entry in home.vaults()? {
        // Do not ask for a passphrase that this command does not need.
        if !home.has_key(entry.id) && !app.secrets.is_at_hand() && !is_managed(app, home, entry.id) {
            continue;
        }
        let having = async {
            adopt(app, home, cluster, &entry.name).await?;
            lend(app, home, cluster, &entry.name).await
        };
        match Box::pin(having).await {
            Err(CliError::Interrupted) => return Err(CliError::Interrupted),
            Err(error) => left.push((entry.name, error.chain())),
            Ok(()) => {}
        }
    }
    Ok(left)
}

/// Retries adopting the remaining vaults until this future is dropped. A store may come back, or another home may release a vault.
/// Also finishes interrupted changes of key files.
pub(crate) async fn keep_adopting(app: &App, home: &Home, cluster: &Cluster, mut left: Vec<(String, String)>) {
    let mut pause = AGAIN_FIRST;
    loop {
        sleep(pause).await;
        pause = (pause * 2).min(AGAIN_LONGEST);
        // Somebody may have killed `tresor vault key rotate`. Then scheduled backups need the new key file.
        for entry in home.vaults().unwrap_or_default() {
            settle_key(app, home, &entry).await;
        }
        if left.is_empty() {
            continue;
        }
        let now = match adopt_each(app, home, cluster).await {
            Ok(now) => now,
            Err(error) => {
                tracing::warn!(error = error.chain(), "could not read the list of vaults of this home");
                continue;
            }
        };
        // Print each reason only once.
        for (_, why) in now.iter().filter(|vault| !left.contains(vault)) {
            app.screen.say(&format!("warning: {why}"));
        }
        left = now;
    }
}

/// Records a vault's current stores in the home. The home reads the vault from them when the node or one store is offline.
pub(crate) fn follow_stores(app: &App, cluster: &Cluster, vault: &v1::Vault) {
    if !cluster.is_of_home() {
        return;
    }
    let noted = app.home("vault").and_then(|home| {
        let entry = home
            .vaults()?
            .into_iter()
            .find(|entry| entry.id.to_string() == vault.id);
        entry.map_or(Ok(()), |entry| follow(&home, &entry, vault))
    });
    if let Err(error) = noted {
        // The next command records them.
        tracing::info!(
            vault = vault.name,
            error = error.chain(),
            "did not note the stores of the vault"
        );
    }
}

/// Whether the home's store is the one at `known`, moved together with the home. The node learns this when it claims the vault again.
pub(super) fn has_moved(home: &Home, entry: &VaultEntry, known: &str) -> Result<bool, CliError> {
    let root = folder_url(home.root())?;
    let within = entry.url.strip_prefix(&root).filter(|within| within.starts_with('/'));
    Ok(entry.url != known && within.is_some_and(|within| known.ends_with(within)))
}

fn follow(home: &Home, entry: &VaultEntry, vault: &v1::Vault) -> Result<(), CliError> {
    let others = vault
        .stores
        .iter()
        .filter(|store| store.url != vault.url)
        // A store that is in sync may get its first point before the next command records it.
        .filter(|store| store.points > 0 || store.state() == Some(StoreState::Whole));
    let now = VaultEntry {
        url: vault.url.clone(),
        others: others.map(|store| store.url.clone()).collect(),
        ..entry.clone()
    };
    match now == *entry {
        true => Ok(()),
        false => Ok(home.note_stores(&now)?),
    }
}

/// Whether the node can answer queries about the vault `meant`. If it does not manage that vault yet, the command must read the manifests.
pub(super) async fn is_to_be_asked(
    app: &App,
    home: &Home,
    cluster: &Cluster,
    meant: Option<String>,
) -> Result<bool, CliError> {
    let Some(meant) = meant else { return Ok(true) };
    let known = list(cluster).await?;
    let is_ready = |entry: &VaultEntry| {
        let id = entry.id.to_string();
        known
            .iter()
            .any(|vault| vault.id == id && matches!(vault.state(), Some(VaultState::Ready | VaultState::Standby)))
    };
    let mut is_asked = true;
    // Skip vaults without a key file: the user must name them and supply the key.
    let is_open = |entry: &&VaultEntry| !is_ready(entry) && home.has_key(entry.id);
    for entry in home.vaults()?.iter().filter(is_open) {
        let is_meant = entry.name == meant;
        is_asked &= !is_meant;
        let name = human::plain(&entry.name);
        let how = match is_meant {
            true => String::from("reading it without the node"),
            false => format!("--vault {name} shows its points"),
        };
        app.screen
            .note(&format!("the node does not manage vault {name} yet; {how}"));
    }
    Ok(is_asked)
}

pub(super) async fn list(cluster: &Cluster) -> Result<Vec<v1::Vault>, CliError> {
    let listed = cluster.vaults(ListVaultsRequest::default(), None).await;
    Ok(listed
        .doing(|| String::from("could not list the vaults of the node"))?
        .rows)
}

async fn known(cluster: &Cluster, entry: &VaultEntry) -> Result<Option<v1::Vault>, CliError> {
    let id = entry.id.to_string();
    Ok(list(cluster).await?.into_iter().find(|vault| vault.id == id))
}

async fn adopt_one(app: &App, home: &Home, cluster: &Cluster, entry: &VaultEntry) -> Result<(), CliError> {
    settle_key(app, home, entry).await;
    let known_before = known(cluster, entry).await?;
    if let Some(vault) = known_before
        .as_ref()
        .filter(|vault| vault.state() == Some(VaultState::Ready))
    {
        if vault.stores.is_empty() && has_moved(home, entry, &vault.url)? {
            return keep(app, home, entry, vault.claim).await;
        }
        // Another store may have replaced the one that the home knows, while no command was waiting for that.
        follow_stores(app, cluster, vault);
        return keep(app, home, &home.vault(&entry.name)?, vault.claim).await;
    }
    if known_before
        .as_ref()
        .is_some_and(|vault| matches!(vault.state(), Some(VaultState::BeingDeleted | VaultState::Standby)))
    {
        // The node rejects every operation on this vault, and says why.
        return Ok(());
    }
    if let Some(seat) = app.seat() {
        seat.work().await?;
    }
    Box::pin(lend(app, home, cluster, &entry.name)).await?;
    let job = match known_before {
        Some(vault) => claiming(cluster, &vault).await?,
        None => match begin(app, home, cluster, entry).await {
            Ok(job) => job,
            // Another command of this home may have started the job at the same moment. Its claim counts for us, too.
            Err(error) => match known(cluster, entry).await? {
                Some(vault) => claiming(cluster, &vault).await?,
                None => return Err(error),
            },
        },
    };
    Box::pin(wait_done(app, cluster, job)).await?;
    let vault = cluster.get_vault(&entry.name).await?;
    keep(app, home, entry, vault.claim).await?;
    app.screen
        .note(&format!("the node now manages vault {}", human::plain(&entry.name)));
    Ok(())
}

async fn begin(app: &App, home: &Home, cluster: &Cluster, entry: &VaultEntry) -> Result<v1::Job, CliError> {
    if !home.has_key(entry.id) {
        // An older version of the program may be writing under the home's claim. Taking the vault over now would make its backup fail at the end.
        when_free(BUSY_PATIENCE, || home.check_idle(entry.id)).await?;
    }
    // If somebody has taken the vault over from this home, do not take it back here. `tresor vault take-over` does that.
    home::check_writable(home, &entry.name, &app.stores).await?;
    Ok(cluster.create_vault(request(app, home, entry).await?).await?)
}

/// Asks the node to take a vault over, with the home's key file or with the key that this command lends.
pub(super) async fn request(app: &App, home: &Home, entry: &VaultEntry) -> Result<CreateVaultRequest, CliError> {
    let request = CreateVaultRequest {
        name: entry.name.clone(),
        url: entry.url.clone(),
        take_over: true,
        ..Default::default()
    };
    if is_managed(app, home, entry.id) {
        return Ok(CreateVaultRequest {
            managed: Some(key_slots::managed_slots(app, &entry.url, false).await?),
            ..request
        });
    }
    if !home.has_key(entry.id) {
        return Ok(CreateVaultRequest {
            lent: entry.id.0.to_vec().into(),
            ..request
        });
    }
    let key_file = KeyFile::load(&home.key_path(entry.id), Some(entry.id))?.to_text();
    Ok(CreateVaultRequest {
        key_file: key_file.as_bytes().to_vec().into(),
        ..request
    })
}

/// Returns the vault's queued or running claim job. Otherwise retries the last one.
async fn claiming(cluster: &Cluster, vault: &v1::Vault) -> Result<v1::Job, CliError> {
    let asked = ListJobsRequest {
        vault: vault.name.clone(),
        ..Default::default()
    };
    let jobs = cluster.jobs(asked, Some(JOBS_MAX)).await?.rows;
    let claims = jobs.into_iter().filter(|job| job.kind() == Some(JobKind::Claim));
    let Some(last) = claims.max_by_key(|job| job.id) else {
        return Err(CliError::usage_hint(
            "the node began to make this vault long ago, and the record of that job is gone",
            format!(
                "run `tresor vault remove {}`, which keeps the data, then `tresor vault take-over {} --store {}`",
                vault.name, vault.name, vault.url
            ),
        ));
    };
    // A job that is done has finished since the vault was listed.
    if !has_ended(&last) || last.state() == Some(JobState::Done) {
        return Ok(last);
    }
    match cluster.retry_job(last.id).await {
        // Another command has started it again.
        Err(ClusterError::Refused(_)) => Ok(cluster.get_job(last.id).await?),
        retried => Ok(retried?),
    }
}

/// Saves the node's claim as the home's own. Both belong to one user on one host, and the node's state is authoritative.
async fn keep(app: &App, home: &Home, entry: &VaultEntry, number: u64) -> Result<(), CliError> {
    match home::kept_claim(home, entry.id)? {
        Some(kept) if kept.number == number => Ok(()),
        _ => save_claim(app, home, entry, number).await,
    }
}

/// Saves the node's claim of that number as the home's own, whatever claim the home had.
pub(super) async fn save_claim(app: &App, home: &Home, entry: &VaultEntry, number: u64) -> Result<(), CliError> {
    let store = app.stores.open(&entry.url, false)?;
    match claim::holder(store.backend.as_ref(), entry.id).await? {
        Some((listed, _)) if listed.number == number => {
            Ok(when_free(BUSY_PATIENCE, || home::enter_claim(home, entry.id, listed)).await?)
        }
        // Somebody has taken the vault over since, so that claim is not ours.
        _ => Ok(()),
    }
}

/// Runs `act`, which needs a lock of this home. Retries for up to `patience` while another command holds the lock.
pub(super) async fn when_free<T>(
    patience: Duration,
    mut act: impl FnMut() -> Result<T, ControlError>,
) -> Result<T, ControlError> {
    let began = Instant::now();
    loop {
        match act() {
            Err(ControlError::Busy { .. }) if began.elapsed() < patience => sleep(PAUSE).await,
            done => return done,
        }
    }
}
