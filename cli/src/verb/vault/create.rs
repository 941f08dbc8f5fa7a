//! `tresor vault create`, and the first vault of a home.

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::VaultCreateArgs;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_storage::backend::{BackendError, StoreCapabilities};
use tresor_storage::chunk::Profile;
use tresor_storage::keys::{KeyError, Unlock};
use tresor_storage::vault::VaultError;
use tresor_storage::vault::create::open_header;
use tresor_storage::vault::header::Header;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::VaultId;
use tresor_worker::control::ControlError;
use tresor_worker::home::entry::folder_url;
use tresor_worker::home::{self, Home, HomeError, MAIN, Stores as _, UnlockSource, VaultEntry, VaultSelector};
use zeroize::Zeroizing;

use super::kit_advice;
use super::stores::{further, join_all};
use crate::verb::bootstrap::{NewVault, VaultAddition};

#[derive(Serialize)]
struct Created {
    vault: String,
    id: String,
    url: String,
    profile: String,
    key: &'static str,
    warnings: Vec<String>,
}

pub(super) async fn run(app: &App, args: &VaultCreateArgs) -> Result<Answer, CliError> {
    let name = &args.name;
    let home = app.home("vault create")?;
    let further = further(app, args)?;
    let passphrase = if args.passphrase {
        Some(app.secrets.new_passphrase(
            app.secrets.passphrase_file(),
            &format!("vault {name}"),
            "--passphrase-file",
        )?)
    } else {
        None
    };
    let new = NewVault {
        profile: args.profile,
        region: args.region_of(0),
        passphrase: passphrase.clone(),
    };
    let making = Box::pin(make(app, &home, name, new));
    let made = making.await;
    note_attempt(&home, app.store().filter(|_| made.is_err()));
    let (entry, header) = made.doing(|| format!("could not make vault {name}"))?;
    let abilities = header.stores.iter().take(1).flat_map(|store| warnings(store.abilities));
    let mut warnings: Vec<String> = abilities.map(str::to_owned).collect();
    if let Some(node) = app.node_of_home() {
        join_all(app, &node, name, further).await?;
        let vault = super::key_slots::settled(app, &node, name).await?;
        warnings.extend(super::lifecycle::warnings(&vault));
        warnings.extend(super::key_slots::warnings(&vault));
    }

    let shown = Created {
        vault: entry.name,
        id: entry.id.to_string(),
        url: entry.url,
        profile: header.profile,
        key: match app.secrets.key_manager() {
            Some(_) => "key manager",
            None if args.passphrase => "passphrase",
            None => "key file",
        },
        warnings,
    };
    for warning in &shown.warnings {
        app.screen.say(&format!("warning: {warning}"));
    }
    app.screen.note(&kit_advice(&shown.vault));
    if args.format == 2 {
        let requested = RequestedUnlock(passphrase);
        let unlock: &dyn UnlockSource = if app.secrets.key_manager().is_some() {
            &app.secrets
        } else {
            &requested
        };
        Box::pin(super::upgrade::new_in_home(app, &home, name, unlock)).await?;
    }
    Ok(app.screen.answer(&shown, || {
        format!("made vault {} at {}; a {} opens it", shown.vault, shown.url, shown.key)
    }))
}

async fn make(app: &App, home: &Home, name: &str, new: NewVault) -> Result<(VaultEntry, Header), CliError> {
    let url = match app.store() {
        Some(url) => spelled(app, url)?,
        None => own_url(app, home, name)?,
    };
    let adding = Box::pin(VaultAddition::begin(app, home, name, &url)).await?;
    if home.vaults()?.iter().any(|entry| entry.name == name) {
        return Err(HomeError::NameTaken(name.to_owned()).into());
    }
    let entry = match header_at(app, &url).await? {
        None => Box::pin(adding.make(url.clone(), new)).await?,
        Some(there) => {
            let known = adding.had_begun(there.vault);
            let finished = if known && app.secrets.key_manager().is_some() {
                finish(app, home, &adding, &url, &app.secrets).await?
            } else if known {
                finish(app, home, &adding, &url, &RequestedUnlock(new.passphrase)).await?
            } else {
                None
            };
            finished.ok_or_else(|| HomeError::from(VaultError::VaultExists(url.clone(), there.vault.to_string())))?
        }
    };
    adding.enter(&entry)?;
    let header = header_at(app, &url).await?;
    Ok((entry, header.ok_or(VaultError::NoVault(url))?))
}

/// The credential for the requested vault: this passphrase, or else the home's key file.
struct RequestedUnlock(Option<Zeroizing<String>>);

impl UnlockSource for RequestedUnlock {
    fn explicit(&self, _: VaultId) -> Result<Vec<Unlock>, KeyError> {
        Ok(self.0.iter().cloned().map(Unlock::Passphrase).collect())
    }

    fn passphrase(&self, _: &str) -> Result<Vec<Zeroizing<String>>, KeyError> {
        Ok(Vec::new())
    }
}

/// Takes over the vault that an interrupted command created. None if only another key opens it, as the user's passphrase would be useless.
async fn finish(
    app: &App,
    home: &Home,
    adding: &VaultAddition<'_>,
    url: &str,
    wanted: &dyn UnlockSource,
) -> Result<Option<VaultEntry>, CliError> {
    let opening = home::open_for_reading(Some(home), VaultSelector::Url(url), wanted, &app.stores);
    match Box::pin(opening).await {
        Ok(open) => Box::pin(adding.take_over(&open)).await.map(Some),
        Err(error) if error.kind() == Kind::Denied => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The file in the home that names the store in which the last `vault create` failed.
const FAILED_STORE: &str = "failed-store";

/// Records the store in which `vault create` failed, or clears the record. This only guards against a mistake, so errors are ignored.
fn note_attempt(home: &Home, failed: Option<&str>) {
    let path = home.root().join(FAILED_STORE);
    let _ = match failed {
        Some(url) => std::fs::write(path, human::url(url)),
        None => std::fs::remove_file(path),
    };
}

/// Makes the vault `main`, if the home has no vault.
pub(crate) async fn first_vault(app: &App, home: &Home) -> Result<(), CliError> {
    // A user who wanted a bucket must not silently get backups on the local disk.
    if let Ok(url) = std::fs::read_to_string(home.root().join(FAILED_STORE)) {
        return Err(CliError::usage_hint(
            format!(
                "this home has no vault, because making one at {} has failed",
                human::plain(&url)
            ),
            "run `tresor vault create main --store URL` again; without --store it makes the vault on this disk",
        ));
    }
    let making = Box::pin(make_first(app, home)).await;
    if making.doing(|| String::from("could not make vault main"))? {
        app.screen
            .note(&format!("made vault {MAIN} in {}", home.root().display()));
        app.screen.note(&kit_advice(MAIN));
    }
    Ok(())
}

async fn make_first(app: &App, home: &Home) -> Result<bool, CliError> {
    let url = own_url(app, home, MAIN)?;
    let adding = Box::pin(VaultAddition::begin(app, home, MAIN, &url)).await?;
    // Another command may have been faster.
    if !home.vaults()?.is_empty() {
        return Ok(false);
    }
    let entry = match header_at(app, &url).await? {
        None => {
            let new = NewVault {
                profile: Profile::default(),
                region: String::new(),
                passphrase: None,
            };
            Box::pin(adding.make(url, new)).await?
        }
        // An interrupted command made it. Its key is here, so it belongs to this home.
        Some(there) if home.has_key(there.vault) => {
            let finished = finish(app, home, &adding, &url, &RequestedUnlock(None)).await?;
            finished.ok_or_else(|| HomeError::from(VaultError::VaultExists(url, there.vault.to_string())))?
        }
        Some(there) => {
            return Err(ControlError::Damaged {
                path: home.store_folder(MAIN).display().to_string(),
                why: format!(
                    "the store already contains vault {}, which has neither a name nor a key in this home",
                    there.vault
                ),
            }
            .into());
        }
    };
    adding.enter(&entry)?;
    Ok(true)
}

/// The URL of a vault's default store inside the home.
fn own_url(app: &App, home: &Home, name: &str) -> Result<String, CliError> {
    spelled(app, &folder_url(&home.store_folder(name))?)
}

/// A store's canonical URL. The node creates a missing local directory later.
pub(super) fn spelled(app: &App, url: &str) -> Result<String, CliError> {
    match app.stores.open(url, false) {
        Ok(store) => Ok(store.url),
        Err(BackendError::NoFolder(url)) => Ok(url),
        Err(error) => Err(HomeError::from(error).into()),
    }
}

/// The header of the vault at a store, if there is a vault.
async fn header_at(app: &App, url: &str) -> Result<Option<Header>, CliError> {
    let store = match app.stores.open(url, false) {
        Ok(store) => store,
        Err(BackendError::NoFolder(_)) => return Ok(None),
        Err(error) => return Err(HomeError::from(error).into()),
    };
    match open_header(store.backend.as_ref(), &store.url).await {
        Ok((header, _)) => Ok(Some(header)),
        Err(tresor_storage::Error::Vault(VaultError::NoVault(..))) => Ok(None),
        Err(error) => Err(HomeError::from(error).into()),
    }
}

/// Warnings about store capabilities that are missing but not required.
fn warnings(abilities: StoreCapabilities) -> Vec<&'static str> {
    let mut warnings = Vec::new();
    if !abilities.create_only {
        warnings.push("the store does not refuse to overwrite an object; unique names protect the data, but taking the vault over takes longer");
    }
    if !abilities.deletes {
        warnings.push("the store does not delete objects, so Tresor cannot run garbage collection there");
    }
    warnings
}
