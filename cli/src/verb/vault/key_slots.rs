//! `tresor vault key …` through the coordinators: in a cluster, and for a home's key managers.

use bytes::Bytes;
use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::KeyVerb;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_proto::v1;
use tresor_storage::keys::{Grant, Key, KeyFile, KeySlotKind, StretchedPassphrase, Unlock, standby_secrets};
use tresor_storage::vault::spares::read_header_and_keys;
use tresor_vocabulary::human::{self, Table};
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::key_file;
use tresor_vocabulary::key_manager::is_standby_slot;
use tresor_vocabulary::values::{JobKind, JobState, SlotAction, VaultState};
use tresor_worker::home::{self, Stores as _, UnlockSource as _, VaultSelector};

use super::key::{self, NEW_PASSPHRASE, SlotOutput};
use super::standby_key::{confirm_lockout, is_of_other_site};
use crate::verb::wait_done;

pub(super) async fn run(app: &App, cluster: &Cluster, verb: KeyVerb) -> Result<Answer, CliError> {
    let mut vault = super::cluster::of_either(app, cluster, None).await?;
    if vault.state() == Some(VaultState::BeingMade) && app.secrets.has_kit() && !matches!(verb, KeyVerb::Import) {
        vault = Box::pin(claim_with_kit(app, cluster, vault)).await?;
    }
    if matches!(verb, KeyVerb::Add(_) | KeyVerb::Rotate(_) | KeyVerb::Remove(_))
        || matches!(verb, KeyVerb::List) && listing(&vault).slots.is_empty()
    {
        vault = listed(app, cluster, vault).await?;
    }
    let slots = listing(&vault).slots;
    let find = |name: &str| {
        slots
            .iter()
            .find(|slot| slot.slot == name)
            .ok_or_else(|| key::no_slot(name))
    };
    let has_manager = app.secrets.key_manager().is_some();
    let asked = match verb {
        KeyVerb::List => return Ok(answer(app, &vault)),
        KeyVerb::Check => return Box::pin(check(app, cluster, &vault.id)).await,
        KeyVerb::Import => return Box::pin(import(app, cluster, vault)).await,
        KeyVerb::ConfirmSingle => {
            cluster.confirm_single_key(&vault.id).await?;
            return Ok(app
                .screen
                .answer(&json!({ "vault": vault.name, "single_key": true }), || {
                    format!("backups into vault {} no longer wait for a second key", vault.name)
                }));
        }
        KeyVerb::Add(args) if find(&args.slot).is_ok() => return Err(key::slot_exists(&args.slot)),
        KeyVerb::Add(args) if has_manager => {
            if args.grant != Grant::Full || args.new_key_file.is_some() || args.new_passphrase_file.is_some() {
                return Err(CliError::usage(
                    "a key manager's slot has the grant `full`, and neither a key file nor a passphrase",
                ));
            }
            slot_change(SlotAction::Add, &args.slot, None)?
        }
        KeyVerb::Add(args) => v1::SlotChange {
            grant: args.grant.word().into(),
            ..slot_change(
                SlotAction::Add,
                &args.slot,
                Some(key::new_unlock(app, id_of(&vault)?, &args)?),
            )?
        },
        KeyVerb::Rotate(args) => {
            let slot = find(&args.slot.map_or_else(|| own_slot(&vault), Ok)?)?;
            let ask = || {
                app.secrets.new_passphrase(
                    args.new_passphrase_file.as_deref(),
                    &format!("key slot {}", slot.slot),
                    NEW_PASSPHRASE,
                )
            };
            if has_manager && slot.key_manager.is_empty() {
                return Err(CliError::usage_hint(
                    format!("key slot {:?} belongs to no key manager", slot.slot),
                    "`tresor vault key add` adds a key manager",
                ));
            }
            confirm_end(app, cluster, &vault, slot, args.yes).await?;
            let new = (slot.kind == KeySlotKind::Passphrase.word()).then(ask).transpose()?;
            v1::SlotChange {
                compromised: args.compromised,
                ..slot_change(SlotAction::Rotate, &slot.slot, new.map(Unlock::Passphrase))?
            }
        }
        KeyVerb::Remove(args) => {
            let slot = find(&args.slot)?;
            confirm_end(app, cluster, &vault, slot, args.yes).await?;
            v1::SlotChange {
                compromised: args.compromised,
                ..slot_change(SlotAction::Remove, &slot.slot, None)?
            }
        }
    };
    Ok(answer(app, &Box::pin(change(app, cluster, &vault, asked)).await?))
}

pub(crate) fn id_of(vault: &v1::Vault) -> Result<VaultId, CliError> {
    vault
        .id
        .parse()
        .map_err(|_| CliError::usage("the cluster has sent an invalid vault id"))
}

pub(super) fn listing(vault: &v1::Vault) -> v1::SlotListing {
    vault.keys.clone().and_then(|keys| keys.listing).unwrap_or_default()
}

pub(super) fn warnings(vault: &v1::Vault) -> Vec<String> {
    vault.keys.clone().unwrap_or_default().warnings
}

fn access(vault: &v1::Vault) -> &[v1::KeyAccess] {
    vault.keys.as_ref().map_or(&[], |keys| &keys.access)
}

/// The one slot whose secret the cluster holds.
fn own_slot(vault: &v1::Vault) -> Result<String, CliError> {
    let mut slots = Vec::from_iter(access(vault).iter().map(|access| access.slot.as_str()));
    slots.dedup();
    // A primary site may also hold the secret that it has made for its standby.
    if slots.iter().any(|slot| !is_standby_slot(slot)) {
        slots.retain(|slot| !is_standby_slot(slot));
    }
    match slots[..] {
        [slot] => Ok(slot.to_owned()),
        _ => Err(CliError::usage_hint(
            "name the key slot to rotate",
            "`tresor vault key list` lists the slots",
        )),
    }
}

async fn confirm_end(
    app: &App,
    cluster: &Cluster,
    vault: &v1::Vault,
    slot: &v1::KeySlot,
    yes: bool,
) -> Result<(), CliError> {
    let held = Vec::from_iter(access(vault).iter().map(|access| access.slot.as_str()));
    match is_of_other_site(slot, &listing(vault).slots, &held) {
        true => confirm_lockout(app, cluster, &vault.id, &slot.slot, yes).await,
        false => Ok(()),
    }
}

/// Gives a recovered cluster the kit's secret, and waits for the claim. A key change needs that claim, and the claim needs a key.
async fn claim_with_kit(app: &App, cluster: &Cluster, vault: v1::Vault) -> Result<v1::Vault, CliError> {
    if let Some(key_file) = key_of_kit(app)? {
        let request = v1::ImportKeyRequest {
            vault: vault.id.clone(),
            key_file,
            ..Default::default()
        };
        let imported = cluster.import_key(request).await;
        imported.doing(|| format!("could not import a key of vault {}", vault.name))?;
    }
    let claims = v1::ListJobsRequest {
        vault: vault.id.clone(),
        kind: JobKind::Claim.into(),
        page_size: 1,
        ..Default::default()
    };
    if let Some(mut job) = cluster.list_jobs(claims).await?.jobs.pop() {
        if job.state() == Some(JobState::Failed) {
            job = cluster.retry_job(job.id).await?;
        }
        let claimed = Box::pin(wait_done(app, cluster, job)).await;
        claimed.doing(|| format!("could not claim vault {}", vault.name))?;
    }
    Ok(cluster.get_vault(&vault.id).await?)
}

/// The secret of `--recovery-kit`, as the text of a key file.
fn key_of_kit(app: &App) -> Result<Option<Bytes>, CliError> {
    let text = app
        .secrets
        .kit()?
        .map(|kit| key_file::write(kit.vault, kit.secret.expose()));
    Ok(text.map(|text| text.as_bytes().to_vec().into()))
}

/// Without `new`, the cluster makes the secret. A passphrase never leaves this host.
pub(super) fn slot_change(action: SlotAction, slot: &str, new: Option<Unlock>) -> Result<v1::SlotChange, CliError> {
    let mut change = v1::SlotChange {
        action: action.into(),
        slot: slot.into(),
        grant: Grant::Full.word().into(),
        ..Default::default()
    };
    let (kind, secret) = match new {
        Some(Unlock::Passphrase(text)) => {
            let (key, slot) = stretch(&text)?;
            change.passphrase = Some(slot);
            (KeySlotKind::Passphrase, key)
        }
        Some(Unlock::Kit(key)) => (KeySlotKind::Kit, key),
        Some(Unlock::File(key)) => (KeySlotKind::File, key),
        _ => return Ok(change),
    };
    Ok(v1::SlotChange {
        kind: kind.word().into(),
        secret: secret.expose().to_vec().into(),
        ..change
    })
}

/// Derives a new slot's secret from its passphrase. Blocks for about 0.2 s.
pub(crate) fn stretch(passphrase: &str) -> Result<(Key, v1::PassphraseSlot), CliError> {
    let StretchedPassphrase { key, salt, cost } = StretchedPassphrase::new(passphrase, Default::default())?;
    Ok((
        key,
        v1::PassphraseSlot {
            salt: salt.to_vec().into(),
            memory_kib: cost.memory_kib,
            passes: cost.passes,
            lanes: cost.lanes,
        },
    ))
}

/// Runs a key job, and returns the vault afterwards.
pub(super) async fn run_job(
    app: &App,
    cluster: &Cluster,
    vault: &v1::Vault,
    change: v1::SlotChange,
) -> Result<v1::Vault, CliError> {
    let key = match app.secrets.explicit(id_of(vault)?)?.pop() {
        None => None,
        Some(Unlock::Kit(key) | Unlock::File(key)) => Some(key),
        // Only the store has the salt of a passphrase.
        Some(_) => Some(
            Box::pin(home::open_for_reading(
                None,
                VaultSelector::Url(&vault.url),
                &app.secrets,
                &app.stores,
            ))
            .await?
            .keys
            .secret()
            .clone(),
        ),
    };
    let request = v1::ChangeKeySlotRequest {
        vault: vault.id.clone(),
        change: Some(change),
        key_manager: app.secrets.key_manager().map(ToString::to_string).unwrap_or_default(),
        key: key.map(|key| key.expose().to_vec().into()).unwrap_or_default(),
        ..Default::default()
    };
    if let Some(seat) = app.seat() {
        seat.work().await?;
    }
    Box::pin(wait_done(app, cluster, cluster.change_key_slot(request).await?)).await?;
    let vault = cluster.get_vault(&vault.id).await?;
    if cluster.is_of_home() {
        let managers = Vec::from_iter(
            access(&vault)
                .iter()
                .filter_map(|access| access.key_manager.parse().ok()),
        );
        app.home("vault key")?.set_key_managers(id_of(&vault)?, &managers)?;
    }
    Ok(vault)
}

/// Has a worker read the slots, unless the cluster knows them.
pub(crate) async fn listed(app: &App, cluster: &Cluster, vault: v1::Vault) -> Result<v1::Vault, CliError> {
    if vault.keys.as_ref().is_some_and(|keys| keys.listed) {
        return Ok(vault);
    }
    let read = Box::pin(run_job(app, cluster, &vault, slot_change(SlotAction::Check, "", None)?)).await;
    read.doing(|| format!("could not read the key slots of vault {}", vault.name))
}

/// A vault after a change. If it has a key manager, the cluster then knows its slots.
pub(crate) async fn settled(app: &App, cluster: &Cluster, name: &str) -> Result<v1::Vault, CliError> {
    let vault = cluster.get_vault(name).await?;
    match vault.state() == Some(VaultState::Ready) && access(&vault).iter().any(|access| !access.key_manager.is_empty())
    {
        true => listed(app, cluster, vault).await,
        false => Ok(vault),
    }
}

pub(super) async fn change(
    app: &App,
    cluster: &Cluster,
    vault: &v1::Vault,
    change: v1::SlotChange,
) -> Result<v1::Vault, CliError> {
    let (doing, removes_key) = (
        format!("could not {} key slot {}", change.action, change.slot),
        change.action() != Some(SlotAction::Add),
    );
    let now = Box::pin(run_job(app, cluster, vault, change)).await.doing(|| doing)?;
    key::warn_of_old_keys(app, &now, removes_key);

    // A cluster that is restored from the store needs the new secret. If this call fails, the leader writes it within minutes.
    let _ = cluster.put_catalogue(&now.id).await;
    Ok(now)
}

fn answer(app: &App, vault: &v1::Vault) -> Answer {
    let listing = listing(vault);
    for warning in warnings(vault) {
        app.screen.say(&format!("warning: {}", human::plain(&warning)));
    }
    if listing.old_revisions > 0 {
        app.screen
            .say("warning: the store has not deleted a former key revision, so removed keys still open older backups");
    }
    key::slots_answer(
        app,
        &vault.name,
        listing.revision,
        listing.slots.into_iter().map(SlotOutput::from).collect(),
    )
}

async fn check(app: &App, cluster: &Cluster, vault: &str) -> Result<Answer, CliError> {
    let mut vault = cluster.check_key_access(vault).await?;
    // An unwrapped secret proves nothing until it has opened the store.
    if vault.state() == Some(VaultState::Ready) && (!vault.key.is_empty() || app.has_explicit_key()) {
        vault.keys = None;
        vault = listed(app, cluster, vault).await?;
    }
    let (warnings, slots) = (warnings(&vault), listing(&vault).slots);
    let shown =
        json!({ "vault": vault.name, "ok": warnings.is_empty(), "access": access(&vault), "warnings": warnings });
    let mut answer = app.screen.answer(&shown, || {
        let mut table = Table::new(&["slot", "key", "coordinator", "access"]);
        for row in access(&vault) {
            let key = if row.key_manager.is_empty() {
                "platform key"
            } else {
                &row.key_manager
            };
            table.row([&row.slot, key, &row.coordinator, &row.state].map(String::from));
        }
        for slot in slots
            .iter()
            .filter(|slot| access(&vault).iter().all(|row| row.slot != slot.slot))
        {
            table.row([&slot.slot, &slot.kind, "", "held elsewhere"].map(String::from));
        }
        format!(
            "{}\n\nkey access: {}",
            table.render().trim_end(),
            human::plain(&tresor_vocabulary::human::key_access(&warnings))
        )
    });
    answer.code = if warnings.is_empty() { Code::Done } else { Code::Failed };
    Ok(answer)
}

async fn import(app: &App, cluster: &Cluster, vault: v1::Vault) -> Result<Answer, CliError> {
    let url = app.store().unwrap_or(&vault.url);
    let (key_file, managed) = existing_key(app, url, vault.state() == Some(VaultState::Standby)).await?;
    // A standby runs no key job, and drops its old secret at once. So this command proves the new one.
    if vault.state() == Some(VaultState::Standby) {
        let open = Box::pin(home::open_for_reading(
            None,
            VaultSelector::Url(url),
            &app.secrets,
            &app.stores,
        ))
        .await?;
        open.vault.cutter()?;
    }
    let request = v1::ImportKeyRequest {
        vault: vault.id.clone(),
        key_file,
        managed,
        ..Default::default()
    };
    cluster
        .import_key(request)
        .await
        .doing(|| format!("could not import a key of vault {}", vault.name))?;
    check(app, cluster, &vault.id).await
}

pub(crate) fn for_new_vault(app: &App) -> Option<v1::ManagedSlots> {
    Some(v1::ManagedSlots {
        key_manager: app.secrets.key_manager()?.to_string(),
        ..Default::default()
    })
}

/// The key file of `--key-file` or `--recovery-kit`, or else what the coordinators need for `--key-manager`.
pub(super) async fn existing_key(
    app: &App,
    url: &str,
    is_standby: bool,
) -> Result<(Bytes, Option<v1::ManagedSlots>), CliError> {
    if let Some(key_file) = key_of_kit(app)? {
        return Ok((key_file, None));
    }
    match (app.secrets.key_file(), app.secrets.key_manager()) {
        // Send only the key, whatever else the file contains.
        (Some(path), _) => Ok((KeyFile::load(path, None)?.to_text().as_bytes().to_vec().into(), None)),
        (None, Some(_)) => Ok((Bytes::new(), Some(managed_slots(app, url, is_standby).await?))),
        (None, None) => Err(CliError::usage_hint(
            "a cluster needs a key file, a key manager or a recovery kit for that, and keeps the key",
            "use --key-file FILE, --key-manager NAME:KEY or --recovery-kit FILE; `tresor vault key add` makes a key file",
        )),
    }
}

/// Reads the wrapped secrets from a store. That needs no key. A standby gets those of its own slot first, and others get them last.
pub(crate) async fn managed_slots(app: &App, url: &str, is_standby: bool) -> Result<v1::ManagedSlots, CliError> {
    let store = app.stores.open(url, false)?.backend;
    let ((header, _), revisions) = read_header_and_keys(store.as_ref(), url).await?;
    let vault = header.vault;
    let (mut slots, of_standby) = (
        app.secrets.managed_slots(vault, &revisions),
        standby_secrets(vault, &revisions.objects),
    );
    slots.sort_by_key(|(_, secret)| of_standby.contains(secret) != is_standby);
    let first = app.secrets.key_manager().or(slots.first().map(|(manager, _)| manager));
    Ok(v1::ManagedSlots {
        key_manager: first.map(ToString::to_string).unwrap_or_default(),
        vault: vault.0.to_vec().into(),
        wrapped: slots
            .iter()
            .filter(|(manager, _)| Some(manager) == first)
            .map(|(_, secret)| secret.wrapped.clone())
            .collect(),
    })
}
