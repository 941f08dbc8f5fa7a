//! `tresor cluster restore`, `recover` and `vault-key`: commands for a cluster without any coordinator.

use std::path::{Path, PathBuf};

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{ClusterRecoverArgs, ClusterRestoreArgs, ClusterVaultKeyArgs, RefoundArgs};
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::embedded::failed;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_cli_base::unlock::Secrets;
use tresor_coordinator::process::{
    Folder, RecoverySettings, SalvageError, SalvageSummary, SalvagedState, load_cluster_key, refound,
};
use tresor_storage::keys::{Key, KeyError, KeyFile, RecoveryKit, Unlock};
use tresor_storage::vault::names::parse_key_revision;
use tresor_storage::vault::revisions::Revisions;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::{VaultId, hex};
use tresor_vocabulary::key_manager::ManagedKey;
use tresor_worker::control::catalogue::read_newest_of_coordinators;
use tresor_worker::home::{self, UnlockSource, VaultSelector, host_name};
use zeroize::Zeroizing;

#[derive(Serialize)]
struct RefoundedOutput {
    cluster: String,
    cluster_id: String,
    from: String,
    vaults: Vec<String>,
    policies: u64,
    items: u64,
    points: u64,
    /// Whether the source was complete when it was written.
    is_whole: bool,
    jobs_cancelled: u64,
    coordinator: String,
    address: String,
    ca_fingerprint: String,
    token: String,
}

#[derive(Serialize)]
struct KeyWritten {
    vault_id: String,
    url: String,
    file: String,
}

/// The warning about incomplete catalogues, printed before the confirmation prompt.
const CUT: &str = "\n\
                   warning: the catalogues had no room for everything. The workers will find missing points in the vaults, but items, policies and holds may be missing. A file of `tresor cluster backup` has all of them.";
/// Most key revisions whose derived keys are tried: a daily rotation for a century.
const ROTATIONS_MAX: u32 = 40_000;

const RESTORING: &str = "could not restore the cluster";
const RECOVERING: &str = "could not recover the cluster";

/// Runs blocking disk I/O on another thread.
async fn waiting<T, E>(doing: &'static str, read: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, CliError>
where
    T: Send + 'static,
    E: std::error::Error + Send + Sync + 'static,
{
    match tokio::task::spawn_blocking(read).await {
        Ok(read) => read.map_err(|error| failed(doing, error)),
        Err(error) => Err(failed(doing, error)),
    }
}

/// Restores from a file, or from the catalogues in the vaults.
pub(super) async fn restore(app: &App, args: ClusterRestoreArgs) -> Result<Answer, CliError> {
    let remains = match args.file {
        Some(file) => {
            let key = args.cluster_key;
            waiting(RESTORING, move || SalvagedState::of_backup(&file, &key)).await?
        }
        None => {
            from_stores(
                app,
                &args.from_store,
                (&args.vault_key, &args.vault_key_manager),
                &args.cluster_key,
            )
            .await?
        }
    };
    let remains = with_kit(app, remains)?;
    let inventory = remains.inventory();
    app.screen.note(&told(&inventory));
    confirm(
        &app.screen,
        args.yes,
        "The recovered cluster takes the vaults over, and nobody else can write to them any more. Is the old cluster lost?",
    )?;
    Box::pin(begin_again(app, RESTORING, remains, args.refound)).await
}

pub(super) async fn recover(app: &App, args: ClusterRecoverArgs) -> Result<Answer, CliError> {
    if !args.accept_loss {
        return Err(CliError::usage_hint(
            "you would lose changes that only other coordinators have; use this command only if a majority of the coordinators cannot come back",
            "use --accept-loss to confirm",
        ));
    }
    let data = data_of(app, &args.refound);
    if data == args.folder {
        return Err(CliError::usage_hint(
            format!(
                "the command only reads {}, so the new coordinator needs another directory",
                data.display()
            ),
            "name it with --data DIR",
        ));
    }
    let folder = Folder::new(&args.folder);
    let remains = with_kit(
        app,
        waiting(RECOVERING, move || SalvagedState::of_folder(&folder)).await?,
    )?;
    app.screen.note(&told(&remains.inventory()));
    Box::pin(begin_again(app, RECOVERING, remains, args.refound)).await
}

/// Gives the recovered cluster the secret of `--recovery-kit`, because the vault's key manager may be lost, too.
fn with_kit(app: &App, mut remains: SalvagedState) -> Result<SalvagedState, CliError> {
    if let Some(kit) = app.secrets.kit()? {
        if !remains.has_vault(kit.vault) {
            return Err(CliError::usage(format!(
                "the recovery kit belongs to vault {}, which this cluster did not have",
                human::plain(&kit.vault_name)
            )));
        }
        let kept = remains.keep_secret(kit.vault, kit.secret.expose(), None);
        kept.map_err(|error| failed("could not keep the secret of the recovery kit", error))?;
    }
    Ok(remains)
}

fn told(inventory: &SalvageSummary) -> String {
    format!(
        "{}: vaults {}; policies {}, items {}, points {}",
        human::plain(&inventory.from),
        human::plain(&inventory.vaults.join(", ")),
        human::count(inventory.policies),
        human::count(inventory.items),
        human::count(inventory.points),
    ) + if inventory.is_whole { "" } else { CUT }
}

fn data_of(app: &App, args: &RefoundArgs) -> PathBuf {
    let default = || app.settings.home.value.join("coordinator");
    args.data.clone().unwrap_or_else(default)
}

async fn begin_again(
    app: &App,
    doing: &'static str,
    remains: SalvagedState,
    args: RefoundArgs,
) -> Result<Answer, CliError> {
    let data = data_of(app, &args);
    let inventory = remains.inventory();
    let name = args.coordinator.unwrap_or_else(host_name);
    let refounding = RecoverySettings {
        cluster: args.name,
        name: name.clone(),
        address: args.address.clone(),
    };
    let folder = Folder::new(&data);
    let founded = waiting(doing, move || refound(&folder, remains, refounding)).await?;
    let shown = RefoundedOutput {
        cluster: founded.name,
        cluster_id: hex(&founded.cluster),
        from: inventory.from,
        vaults: inventory.vaults,
        policies: inventory.policies,
        items: inventory.items,
        points: inventory.points,
        is_whole: inventory.is_whole,
        jobs_cancelled: founded.jobs,
        coordinator: name,
        address: args.address,
        ca_fingerprint: founded.fingerprint.to_string(),
        token: founded.admin.reveal().to_string(),
    };
    Ok(app.screen.answer(&shown, || text(&shown, &data)))
}

fn text(shown: &RefoundedOutput, data: &Path) -> String {
    format!(
        "recovered cluster {}. It has a new identity, all hosts have to join again, and all earlier tokens have ended.\n\
         authority   {}\n\
         token       {}\n\
         This is an administrator's token, and is shown only once. Next:\n\
         \u{20} tresor coordinator start --data {}\n\
         \u{20} tresor login {} --ca-fingerprint {}\n\
         \u{20} tresor cluster join-token create --role worker --uses N, with --trust source for hypervisors: no worker keeps its trust\n\
         \u{20} tresor worker start --join {} --token-file FILE, on every worker\n\
         The workers claim the vaults ({}) and find newer points in them. Check the result, then run: tresor cluster confirm-clock",
        human::plain(&shown.cluster),
        shown.ca_fingerprint,
        shown.token,
        data.display(),
        shown.address,
        shown.ca_fingerprint,
        shown.address,
        human::plain(&shown.vaults.join(", ")),
    )
}

/// Opens a vault with its own key file, its recovery kit, a key manager, or a key that the cluster derived for it.
struct ClusterKeys<'a> {
    cluster_key: &'a Path,
    files: Vec<KeyFile>,
    kit: Option<RecoveryKit>,
    managers: Vec<Secrets>,
}

impl UnlockSource for ClusterKeys<'_> {
    fn explicit(&self, vault: VaultId) -> Result<Vec<Unlock>, KeyError> {
        let files = self
            .files
            .iter()
            .filter(|file| file.vault == vault)
            .map(KeyFile::unlock);
        let kit = self
            .kit
            .iter()
            .filter(|kit| kit.vault == vault)
            .map(RecoveryKit::unlock);
        Ok(files.chain(kit).collect())
    }

    fn for_revisions(&self, vault: VaultId, revisions: &Revisions) -> Result<Vec<Unlock>, KeyError> {
        let mut managed = Ok(Vec::new());
        for manager in &self.managers {
            managed = manager.for_revisions(vault, revisions);
            if managed.is_ok() {
                break;
            }
        }
        let key = load_cluster_key(self.cluster_key).map_err(|error| {
            KeyError::None(
                vault.to_string(),
                failed("could not read the cluster key", error).chain(),
            )
        })?;
        // Any revision may have rotated the cluster's slot.
        let newest = revisions
            .objects
            .iter()
            .find_map(|object| parse_key_revision(&object.name))
            .map_or(0, |(number, _)| number.min(ROTATIONS_MAX));
        let rotated = (2..=newest)
            .rev()
            .map(|revision| key.rotated_vault_key(vault, revision));
        let derived = [key.vault_key(vault)]
            .into_iter()
            .chain(rotated)
            .map(|key| Unlock::File(Key::from_bytes(*key)));
        Ok(managed?.into_iter().chain(derived).collect())
    }

    fn passphrase(&self, _: &str) -> Result<Vec<Zeroizing<String>>, KeyError> {
        Ok(Vec::new())
    }
}

/// The catalogues that the cluster wrote into its vaults.
async fn from_stores(
    app: &App,
    urls: &[String],
    (key_files, managers): (&[PathBuf], &[ManagedKey]),
    cluster_key: &Path,
) -> Result<SalvagedState, CliError> {
    let mut files = Vec::with_capacity(key_files.len());
    for path in key_files {
        files.push(KeyFile::load(path, None)?);
    }
    let key = load_cluster_key(cluster_key).map_err(|error| failed(RESTORING, error))?;
    let managers = app
        .secrets
        .key_manager()
        .into_iter()
        .chain(managers)
        .map(|manager| app.secrets.with_manager(manager))
        .collect();
    let source = ClusterKeys {
        cluster_key,
        files,
        kit: app.secrets.kit()?,
        managers,
    };
    let (mut catalogues, mut secrets) = (Vec::with_capacity(urls.len()), Vec::new());
    for url in urls {
        let doing = || format!("could not read what the cluster left in {}", human::url(url));
        let opening = home::open_for_reading(None, VaultSelector::Url(url), &source, &app.stores);
        let vault = Box::pin(opening).await.doing(doing)?;
        if source.files.iter().all(|file| file.vault != vault.vault.id) {
            let managed = app
                .secrets
                .unwrapped_by(&vault.unlock)
                .map(|(manager, wrapped)| (manager.to_string(), wrapped));
            secrets.push((vault.vault.id, vault.keys.secret().clone(), managed));
        }
        match read_newest_of_coordinators(&vault.vault).await.doing(doing)? {
            Some((_, state)) => catalogues.push(state),
            None => return Err(failed(RESTORING, SalvageError::NoCatalogue)).doing(doing),
        }
    }
    let mut remains = waiting(RESTORING, move || SalvagedState::of_catalogues(&catalogues, key)).await?;
    for (vault, secret, managed) in secrets {
        remains
            .keep_secret(vault, secret.expose(), managed)
            .map_err(|error| failed(RESTORING, error))?;
    }
    Ok(remains)
}

pub(super) async fn vault_key(app: &App, args: &ClusterVaultKeyArgs) -> Result<Answer, CliError> {
    let url = app
        .store()
        .ok_or_else(|| CliError::usage_hint("name the store of the vault", "use --store URL"))?;
    let source = ClusterKeys {
        cluster_key: &args.cluster_key,
        files: Vec::new(),
        kit: app.secrets.kit()?,
        managers: Vec::new(),
    };
    let opening = home::open_for_reading(None, VaultSelector::Url(url), &source, &app.stores);
    // Make sure that the key opens the vault before writing anything.
    let vault = Box::pin(opening)
        .await
        .doing(|| format!("could not open the vault at {} with the cluster key", human::url(url)))?;
    let id = vault.header.vault;
    KeyFile::create(&args.file, id, vault.keys.secret())?;
    let shown = KeyWritten {
        vault_id: id.to_string(),
        url: human::url(&vault.url),
        file: args.file.display().to_string(),
    };
    Ok(app.screen.answer(&shown, || {
        format!(
            "{} opens vault {} at {}; use it with --key-file",
            human::plain(&shown.file),
            shown.vault_id,
            shown.url
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tresor_coordinator::state::entry::Time;

    #[test]
    fn what_is_left_is_told_without_control_characters_and_with_what_is_not_in_it() {
        let inventory = SalvageSummary {
            name: String::from("test"),
            from: String::from("catalogues of 1 vaults of cluster te\u{1b}[2Jst"),
            time: Time(0),
            vaults: vec![String::from("main")],
            policies: 1,
            items: 2,
            points: 1_003,
            is_whole: true,
        };
        let whole = told(&inventory);
        assert!(!whole.contains('\u{1b}') && whole.contains("points 1 003"), "{whole}");
        assert!(!whole.contains(CUT), "{whole}");
        let cut = told(&SalvageSummary {
            is_whole: false,
            ..inventory
        });
        assert_eq!(cut, whole + CUT);
    }
}
