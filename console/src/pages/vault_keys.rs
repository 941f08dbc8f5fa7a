//! Reads, adds and removes the key slots of a vault.

use bytes::Bytes;
use tresor_proto::v1;
use tresor_vocabulary::key_manager::is_standby_slot;
use tresor_vocabulary::values::{KeyGrant, SlotAction, SlotKind};

use super::confirmation::Confirmation;
use super::recovery_kit::has_kit;
use super::vault_settings::{about, fetch_vault, settings_url};
use crate::ask::{RequestContext, key_for};
use crate::command_line::CommandLine;
use crate::pickers::KeyManagerPicker;
use crate::reply::{PageError, Reply};

/// The slots, as a job has last read them.
pub(super) fn slots(vault: &v1::Vault) -> &[v1::KeySlot] {
    vault
        .keys
        .as_ref()
        .and_then(|keys| keys.listing.as_ref())
        .map_or(&[], |listing| &listing.slots)
}

fn request(key: &Bytes, vault: &v1::Vault, (action, slot): (SlotAction, &str)) -> v1::ChangeKeySlotRequest {
    v1::ChangeKeySlotRequest {
        idempotency_key: key_for(key, action.word()),
        vault: vault.id.clone(),
        change: Some(v1::SlotChange {
            action: action.into(),
            slot: slot.to_owned(),
            grant: KeyGrant::Full.into(),
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// Runs a key job, and returns the vault afterwards.
async fn run_job(ask: &RequestContext, request: v1::ChangeKeySlotRequest) -> Result<v1::Vault, PageError> {
    let name = request.vault.clone();
    ask.api.finished(ask.api.change_key_slot(request).await?).await?;
    ask.api.get_vault(v1::GetVaultRequest { name }).await
}

/// Has a worker read the slots, unless the cluster knows them.
pub(super) async fn listed(ask: &RequestContext, key: &Bytes, vault: v1::Vault) -> Result<v1::Vault, PageError> {
    match vault.keys.as_ref().is_some_and(|keys| keys.listed) {
        true => Ok(vault),
        false => run_job(ask, request(key, &vault, (SlotAction::Check, ""))).await,
    }
}

/// A cluster that is restored from the store needs the new keys. If this call fails, the leader writes them within minutes.
async fn changed(ask: &RequestContext, vault: v1::Vault) -> Reply {
    let _ = ask.api.put_catalogue(v1::PutCatalogueRequest { vault: vault.id }).await;
    Reply::Go(settings_url(&vault.name, "keys"))
}

pub(crate) async fn list(ask: RequestContext) -> Result<Reply, PageError> {
    let (key, vault) = (ask.key()?, fetch_vault(&ask).await?);
    run_job(&ask, request(&key, &vault, (SlotAction::Check, ""))).await?;
    Ok(Reply::Go(settings_url(&vault.name, "keys")))
}

pub(crate) async fn check(ask: RequestContext) -> Result<Reply, PageError> {
    let vault = ask
        .api
        .check_key_access(v1::CheckKeyAccessRequest {
            vault: ask.text("name"),
        })
        .await?;
    Ok(Reply::Go(
        crate::labels::url("/vault", &[("name", &vault.name)]) + "#keys",
    ))
}

pub(crate) async fn add_manager(ask: RequestContext) -> Result<Reply, PageError> {
    let (key, key_manager) = (ask.key()?, KeyManagerPicker::read(&ask.fields));
    if key_manager.is_empty() {
        return Err(PageError::invalid(
            "no key manager is chosen",
            "go back, and choose one",
        ));
    }
    let vault = listed(&ask, &key, fetch_vault(&ask).await?).await?;
    let is_free = |name: &String| slots(&vault).iter().all(|slot| slot.slot != *name);
    let mut names = (1..=slots(&vault).len() + 1).map(|number| format!("key-manager-{number}"));
    let slot = names.find(is_free).expect("there are more names than slots");
    let request = v1::ChangeKeySlotRequest {
        key_manager,
        ..request(&key, &vault, (SlotAction::Add, &slot))
    };
    Ok(changed(&ask, run_job(&ask, request).await?).await)
}

pub(crate) async fn ask_removal(ask: RequestContext) -> Result<Reply, PageError> {
    let (vault, name) = (fetch_vault(&ask).await?, ask.text("slot"));
    let slot = slots(&vault).iter().find(|slot| slot.slot == name);
    let slot = slot.ok_or_else(|| PageError::Missing(format!("The vault has no key slot {name}.")))?;
    let plans = ask
        .optional("ListRecoveryPlans", ask.api.list_recovery_plans(Default::default()))
        .await
        .plans;
    let other_site = plans
        .iter()
        .find(|plan| plan.vault_id == vault.id)
        .map(|plan| &plan.other_site);
    let kits = slots(&vault)
        .iter()
        .filter(|slot| slot.kind() == Some(SlotKind::Kit))
        .count();
    let mut paragraphs = vec![String::from(
        "Its secret then no longer opens the vault. Whoever has already read the vault's keys can still read older backups.",
    )];
    if slot.kind() == Some(SlotKind::Kit) && kits == 1 || !has_kit(&vault) {
        paragraphs.push(String::from(
            "The vault then has no recovery kit. If its remaining keys are lost, nobody can read its backups.",
        ));
    }
    if let Some(site) = other_site.filter(|_| is_standby_slot(&name) || slot.kind() != Some(SlotKind::Kit)) {
        paragraphs.push(format!(
            "Site {site} may open the vault with this slot. Then it cannot fail over until it gets a new key."
        ));
    }
    let mut confirmation = Confirmation {
        title: format!("Remove key slot {name}"),
        paragraphs,
        button: String::from("Remove the key slot"),
        command: CommandLine::new("tresor vault key remove")
            .argument(&name)
            .option("vault", &vault.name)
            .to_string(),
        ..about(&vault, "/vault/keys/remove")
    };
    confirmation.fields.push(("slot", name));
    confirmation.show(ask)
}

pub(crate) async fn remove(ask: RequestContext) -> Result<Reply, PageError> {
    let (key, vault) = (ask.key()?, fetch_vault(&ask).await?);
    ask.check_typed(&vault.name)?;
    let vault = listed(&ask, &key, vault).await?;
    let request = request(&key, &vault, (SlotAction::Remove, &ask.text("slot")));
    Ok(changed(&ask, run_job(&ask, request).await?).await)
}
