//! `tresor vault key …` in a home. `key_slots` has all that concerns a key manager.

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{KeyAddArgs, KeyRemoveArgs, KeyRotateArgs, KeyVerb};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{self, ChangeKeysRequest, Store};
use tresor_storage::keys::{
    Change, Key, KeyFile, KeySlotInfo, KeySlotKind, NewKeySlot, OpenedKeys, PassphraseCost, Unlock,
};
use tresor_storage::vault::revisions::{draft_change, open_keys};
use tresor_vocabulary::human::{self, Table};
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::key_manager::is_standby_slot;
use tresor_worker::home::{HeldVault, Home};

use super::key_slots;
use crate::verb::bootstrap::lend_anew;
use crate::verb::wait_done;

/// The option for a file with the new passphrase of a slot.
pub(super) const NEW_PASSPHRASE: &str = "--new-passphrase-file";

#[derive(Debug, Serialize)]
pub(super) struct SlotOutput {
    pub(super) slot: String,
    pub(super) kind: String,
    pub(super) grant: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    key_manager: String,
    pub(super) created_at: String,
}

#[derive(Debug, Serialize)]
struct Slots {
    vault: String,
    revision: u32,
    slots: Vec<SlotOutput>,
}

impl SlotOutput {
    /// All slots of the current key revision.
    pub(super) fn of(keys: &OpenedKeys) -> Vec<Self> {
        let shown = |slot: KeySlotInfo| Self {
            slot: slot.name,
            kind: slot.kind.word().to_owned(),
            grant: slot.grant.word().to_owned(),
            key_manager: slot.managed.map(|managed| managed.label).unwrap_or_default(),
            created_at: slot.created_at,
        };
        keys.revision.slots().map(shown).collect()
    }
}

impl From<v1::KeySlot> for SlotOutput {
    fn from(slot: v1::KeySlot) -> Self {
        Self {
            slot: slot.slot,
            kind: slot.kind,
            grant: slot.grant,
            key_manager: slot.key_manager,
            created_at: slot.created_at,
        }
    }
}

pub(super) async fn run(app: &App, verb: KeyVerb) -> Result<Answer, CliError> {
    match verb {
        KeyVerb::List => list(app).await,
        KeyVerb::Add(args) if app.secrets.key_manager().is_none() => add(app, &args).await,
        KeyVerb::Rotate(args) => rotate(app, args).await,
        KeyVerb::Remove(args) => remove(app, args).await,
        verb => by_node(app, verb).await,
    }
}

async fn by_node(app: &App, verb: KeyVerb) -> Result<Answer, CliError> {
    let node = app.node_of_home().ok_or_else(|| app.none_chosen("vault key"))?;
    Box::pin(key_slots::run(app, &node, verb)).await
}

pub(super) fn no_slot(slot: &str) -> CliError {
    CliError::usage_hint(
        format!("there is no key slot {slot:?}"),
        "`tresor vault key list` lists the slots",
    )
}

pub(super) fn slot_exists(slot: &str) -> CliError {
    CliError::usage_hint(
        format!("there is already a key slot {slot:?}"),
        "`tresor vault key rotate` gives it a new key",
    )
}

/// Writes the key file of a new slot, or asks for its passphrase.
pub(super) fn new_unlock(app: &App, vault: VaultId, args: &KeyAddArgs) -> Result<Unlock, CliError> {
    let Some(path) = &args.new_key_file else {
        let (file, what) = (args.new_passphrase_file.as_deref(), format!("key slot {}", args.slot));
        return Ok(Unlock::Passphrase(app.secrets.new_passphrase(
            file,
            &what,
            NEW_PASSPHRASE,
        )?));
    };
    KeyFile::create(path, vault, &Key::random())?;
    Ok(KeyFile::load_durable(path, Some(vault))?.unlock())
}

/// Has the node change a vault's keys. `proof` opens a slot of the new revision, and `what` goes to the audit trail.
/// `own` is the home's new key file, if any.
///
/// The order ensures that some key always opens the vault. First the new secret is made durable, or the user has it. Then this command drafts the
/// next revision, and checks that the secret opens it. Then the node writes it, reads it back, and deletes the old one.
pub(super) async fn change(
    app: &App,
    vault: &HeldVault,
    proof: &Unlock,
    change: &Change,
    what: String,
    own: Option<&KeyFile>,
) -> Result<OpenedKeys, CliError> {
    // During a takeover, the vault may have been selected by its store URL.
    let node = app.node_of_home().ok_or_else(|| app.none_chosen("vault key"))?;
    let open = &vault.open;
    let stamp = vault.key_stamp().await?;
    let next = Box::pin(draft_change(&open.keys, &stamp, proof, change)).await?;
    let request = ChangeKeysRequest {
        vault: open.vault.id.0.to_vec().into(),
        name: next.name,
        revision: next.bytes,
        key: open.keys.secret().expose().to_vec().into(),
        what,
        key_file: own
            .map(|file| file.to_text().as_bytes().to_vec())
            .unwrap_or_default()
            .into(),
        ..Default::default()
    };
    let job = node.change_keys(request).await?;
    Box::pin(wait_done(app, &node, job)).await?;
    // The new keys are already in effect, so a failure of this call is ignored.
    let now = key_slots::settled(app, &node, &open.vault.id.to_string())
        .await
        .unwrap_or_default();
    warn_of_old_keys(app, &now, !matches!(change, Change::Add(_) | Change::Upgrade));
    let backend = open.vault.backend.as_ref();
    Ok(Box::pin(open_keys(backend, open.vault.id, &open.header_hash, proof)).await?)
}

pub(super) fn warn_of_old_keys(app: &App, now: &v1::Vault, removes_key: bool) {
    for text in now
        .stores
        .iter()
        .filter_map(|store| old_keys_text(store, app.is_node_brief()))
    {
        app.screen.say(&text);
    }
    if let Some(stay) = super::lifecycle::versions_stay(&now.versioned).filter(|_| removes_key) {
        app.screen.say(&format!(
            "warning: removed keys still open the former key revision, because {stay}"
        ));
    }
    if removes_key && now.locks.iter().any(|store| store.period_seconds > 0) {
        app.screen.say("warning: `--as-of` an earlier time needs a key of that time; keep the old key, key version or kit until the locks of that time have ended");
    }
}

/// The warning for a store that did not receive the new keys.
fn old_keys_text(store: &Store, is_node_brief: bool) -> Option<String> {
    let url = Some(human::url(&store.url)).filter(|_| !store.old_keys_since.is_empty())?;
    let later = match is_node_brief {
        true => "The next backup brings them",
        false => "It gets them when it answers again",
    };
    Some(format!(
        "warning: store {url} does not have the new keys yet, so removed keys still open it. {later}"
    ))
}

/// Gives the home a new key file. `to` makes the change that puts the new secret into a key slot.
///
/// The new file is durable under another name before the vault trusts it, and replaces the old one when the vault does. If the
/// command is interrupted in between, the next one finds both files: see [`settle_key`](tresor_worker::home::settle_key).
pub(super) async fn home_key(
    app: &App,
    home: &Home,
    vault: &HeldVault,
    to: impl FnOnce(Unlock) -> Change,
    what: String,
) -> Result<OpenedKeys, CliError> {
    let id = vault.open.vault.id;
    let new = home.new_key_path(id);
    if !new.exists() {
        KeyFile::create(&new, id, &Key::random())?;
    }
    let file = KeyFile::load_durable(&new, Some(id))?;
    let unlock = file.unlock();
    let opened = Box::pin(change(app, vault, &unlock, &to(unlock.clone()), what, Some(&file))).await?;
    KeyFile::replace(&new, &home.key_path(id))?;
    Ok(opened)
}

async fn list(app: &App) -> Result<Answer, CliError> {
    let vault = app.open_for_reading("vault key list", None).await?;
    Ok(answer(app, &vault.name, &vault.keys))
}

async fn add(app: &App, args: &KeyAddArgs) -> Result<Answer, CliError> {
    let slot = &args.slot;
    let home = app.home("vault key add")?;
    let name = app.vault_name(&home, None)?;
    let vault = app.open_for_change(&home, &name).await?;
    if vault.open.keys.revision.slots().any(|there| there.name == *slot) {
        return Err(slot_exists(slot));
    }
    let unlock = new_unlock(app, vault.open.vault.id, args)?;
    let new = NewKeySlot {
        name: slot.clone(),
        unlock: unlock.clone(),
        grant: args.grant,
        cost: PassphraseCost::default(),
    };
    let what = format!("add key slot {slot}");
    let changed = Box::pin(change(app, &vault, &unlock, &Change::Add(new), what, None)).await;
    if let (Err(_), Some(path)) = (&changed, &args.new_key_file) {
        app.screen.say(&format!(
            "warning: the new key file {} may not open the vault",
            path.display()
        ));
    }
    Ok(answer(
        app,
        &name,
        &changed.doing(|| format!("could not add key slot {slot}"))?,
    ))
}

async fn rotate(app: &App, args: KeyRotateArgs) -> Result<Answer, CliError> {
    let home = app.home("vault key rotate")?;
    let name = app.vault_name(&home, None)?;
    let vault = app.open_for_change(&home, &name).await?;
    let keys = &vault.open.keys;
    let slot = args.slot.clone().unwrap_or_else(|| keys.slot.clone());
    let there = keys.revision.slots().find(|there| there.name == slot);
    let there = there.ok_or_else(|| no_slot(&slot))?;
    let compromised = args.compromised;
    let what = format!(
        "{} key slot {slot}",
        if compromised { "replace compromised" } else { "rotate" }
    );
    let replace = |unlock| Change::Replace {
        slot: slot.clone(),
        unlock,
        cost: PassphraseCost::default(),
        compromised,
    };
    let changed = match there.kind {
        KeySlotKind::Manager => return by_node(app, KeyVerb::Rotate(args)).await,
        _ if app.secrets.key_manager().is_some() => {
            return by_node(
                app,
                KeyVerb::Rotate(KeyRotateArgs {
                    slot: Some(slot),
                    ..args
                }),
            )
            .await;
        }
        KeySlotKind::Passphrase => {
            let passphrase = app.secrets.new_passphrase(
                args.new_passphrase_file.as_deref(),
                &format!("key slot {slot}"),
                NEW_PASSPHRASE,
            )?;
            let unlock = Unlock::Passphrase(passphrase);
            let changed = Box::pin(change(app, &vault, &unlock, &replace(unlock.clone()), what, None)).await;
            let id = vault.open.vault.id;
            if let Ok(new) = &changed
                && slot == keys.slot
                && !home.has_key(id)
            {
                lend_anew(app, id, keys.secret(), new.secret()).await;
            }
            changed
        }
        // Key files are not mapped to slots. Only the slot that the home's own key file opened is known.
        KeySlotKind::File if slot == keys.slot && home.has_key(vault.open.vault.id) => {
            Box::pin(home_key(app, &home, &vault, replace, what)).await
        }
        KeySlotKind::File => {
            return Err(CliError::usage_hint(
                format!("key slot {slot:?} does not belong to this home's key file"),
                "add a slot with another key file, then remove this one",
            ));
        }
        KeySlotKind::Kit => {
            return Err(CliError::usage_hint(
                "you cannot change a recovery kit",
                "make another one with `tresor vault recovery-kit`, then remove this slot",
            ));
        }
    };
    Ok(answer(
        app,
        &name,
        &changed.doing(|| format!("could not rotate key slot {slot}"))?,
    ))
}

async fn remove(app: &App, args: KeyRemoveArgs) -> Result<Answer, CliError> {
    let slot = &args.slot;
    let home = app.home("vault key remove")?;
    let name = app.vault_name(&home, None)?;
    let vault = app.open_for_change(&home, &name).await?;
    let id = vault.open.vault.id;
    if !home.key_managers(id).is_empty() {
        // The home's key file goes aside first, because a stale one would hide the key managers. It returns if it still opens the vault.
        let (own, aside) = (home.key_path(id), home.new_key_path(id));
        if home.has_key(id) {
            KeyFile::replace(&own, &aside)?;
        }
        let removed = by_node(app, KeyVerb::Remove(args)).await;
        drop(vault);
        Box::pin(tresor_worker::home::settle_key(&home, &home.vault(&name)?, &app.stores)).await?;
        if removed.is_ok() && aside.exists() {
            KeyFile::replace(&aside, &own.with_extension("removed"))?;
        }
        return removed;
    }
    if vault.open.keys.slot == *slot {
        return Err(CliError::usage_hint(
            format!("you opened the vault with key slot {slot:?}, so you cannot remove it now"),
            "open the vault with another key: --key-file, --recovery-kit or --passphrase-file",
        ));
    }
    if !vault.open.keys.revision.slots().any(|there| there.name == *slot) {
        return Err(no_slot(slot));
    }
    if let Some(node) = app.node_of_home().filter(|_| is_standby_slot(slot)) {
        super::standby_key::confirm_lockout(app, &node, &id.to_string(), slot, args.yes).await?;
    }
    let removal = Change::Remove {
        slot: slot.clone(),
        compromised: args.compromised,
    };
    let what = format!(
        "remove {}key slot {slot}",
        if args.compromised { "compromised " } else { "" }
    );
    let changed = Box::pin(change(app, &vault, &vault.open.unlock, &removal, what, None)).await;
    Ok(answer(
        app,
        &name,
        &changed.doing(|| format!("could not remove key slot {slot}"))?,
    ))
}

fn answer(app: &App, vault: &str, keys: &OpenedKeys) -> Answer {
    slots_answer(app, vault, keys.revision.number(), SlotOutput::of(keys))
}

pub(super) fn slots_answer(app: &App, vault: &str, revision: u32, slots: Vec<SlotOutput>) -> Answer {
    let shown = Slots {
        vault: vault.to_owned(),
        revision,
        slots,
    };
    app.screen.answer(&shown, || table(&shown.slots))
}

pub(super) fn table(slots: &[SlotOutput]) -> String {
    let mut table = Table::new(&["slot", "kind", "allows", "made"]);
    for slot in slots {
        table.row([
            slot.slot.clone(),
            format!("{} {}", slot.kind, slot.key_manager).trim_end().to_owned(),
            slot.grant.clone(),
            slot.created_at.clone(),
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_that_old_keys_still_open_is_named() {
        let store = |old_keys_since: &str| Store {
            url: String::from("file:///mnt/nas"),
            old_keys_since: old_keys_since.to_owned(),
            ..Default::default()
        };
        assert_eq!(old_keys_text(&store(""), true), None);
        let text = old_keys_text(&store("2026-03-10T12:00:00Z"), true);
        assert_eq!(
            text.as_deref(),
            Some(
                "warning: store file:///mnt/nas does not have the new keys yet, so removed keys still open it. The next backup brings them"
            )
        );
    }
}
