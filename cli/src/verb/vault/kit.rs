//! `tresor vault recovery-kit`.

use std::collections::BTreeSet;

use serde::Serialize;
use tresor_proto::v1;
use tresor_storage::keys::{Change, Key, NewKeySlot, RecoveryKit, create_secret};
use tresor_vocabulary::durable;
use tresor_vocabulary::ids::VaultId;
use tresor_worker::home::now;

use super::key::change;
use super::key_slots;
use crate::app::App;
use crate::args::VaultKitArgs;
use crate::cluster::Cluster;
use crate::error::{CliError, ResultContext as _};
use crate::screen::Answer;

#[derive(Serialize)]
struct CreatedKit<'a> {
    vault: &'a str,
    slot: &'a str,
    file: Option<String>,
    kit: Option<&'a str>,
}

/// Creates a recovery kit. Its key slot is written to the vault and read back before the kit is output.
pub(super) async fn run(app: &App, args: &VaultKitArgs) -> Result<Answer, CliError> {
    check_output(app, args)?;
    let home = app.home("vault recovery-kit")?;
    let name = app.vault_name(&home, args.name.as_deref())?;
    let vault = app.open_for_change(&home, &name).await?;
    let (entry, open) = (home.vault(&name)?, &vault.open);
    let mut stores = vec![entry.url];
    match entry.others.is_empty() {
        // The vault header names the store in which the vault was created.
        true => stores.extend(open.header.stores.iter().map(|store| store.url.clone())),
        false => stores.extend(entry.others),
    }
    // The home records a store only once it has points. The node knows all stores.
    if let Some(node) = app.node_of_home()
        && let Ok(known) = node.get_vault(&entry.id.to_string()).await
    {
        stores.extend(stores_of(&known));
    }
    let taken = Vec::from_iter(open.keys.revision.slots().map(|slot| slot.name));
    let kit = new_kit(app, (entry.id, &name), Some(open.header_hash), stores, &taken);
    let (unlock, slot) = (kit.unlock(), &kit.slot);
    let add = Change::Add(NewKeySlot::full(slot, unlock.clone()));
    let opened = Box::pin(change(app, &vault, &unlock, &add, format!("add key slot {slot}"), None)).await;
    opened.doing(|| format!("could not add key slot {slot}"))?;
    output(app, args, &kit)
}

/// As [`run`]. The cluster sees the kit's secret only while a worker makes the slot.
pub(super) async fn in_cluster(app: &App, cluster: &Cluster, args: &VaultKitArgs) -> Result<Answer, CliError> {
    check_output(app, args)?;
    let vault = super::cluster::get(app, cluster, args.name.as_deref()).await?;
    let vault = key_slots::listed(app, cluster, vault).await?;
    let taken = Vec::from_iter(key_slots::listing(&vault).slots.into_iter().map(|slot| slot.slot));
    let header = vault.keys.as_ref().and_then(|keys| keys.header.first_chunk().copied());
    let kit = new_kit(
        app,
        (key_slots::id_of(&vault)?, &vault.name),
        header,
        stores_of(&vault).collect(),
        &taken,
    );
    key_slots::change(
        app,
        cluster,
        &vault,
        key_slots::slot_change("add", &kit.slot, Some(kit.unlock()))?,
    )
    .await?;
    output(app, args, &kit)
}

fn stores_of(vault: &v1::Vault) -> impl Iterator<Item = String> {
    let stay = vault.stores.iter().filter(|store| store.state != "being deleted");
    std::iter::once(&vault.url).chain(stay.map(|store| &store.url)).cloned()
}

fn new_kit(
    app: &App,
    (vault, name): (VaultId, &str),
    header_hash: Option<[u8; 32]>,
    mut stores: Vec<String>,
    taken: &[String],
) -> RecoveryKit {
    let mut named = BTreeSet::new();
    stores.retain(|url| named.insert(url.clone()));
    let mut slots = (1..=taken.len() + 1).map(|number| format!("recovery-kit-{number}"));
    RecoveryKit {
        vault,
        vault_name: name.to_owned(),
        slot: slots
            .find(|slot| !taken.contains(slot))
            .expect("there are more names than slots"),
        header_hash,
        endpoints: stores.iter().filter_map(|url| app.stores.reached_by(url)).collect(),
        stores,
        made_at: now(),
        secret: Key::random(),
    }
}

fn check_output(app: &App, args: &VaultKitArgs) -> Result<(), CliError> {
    if args.out.is_none() && !args.stdout && !app.screen.is_terminal() {
        return Err(CliError::usage_hint(
            "a recovery kit is a secret, and standard output is not a terminal",
            "use --out FILE, or --stdout",
        ));
    }
    if let Some(path) = args.out.as_ref().filter(|path| std::fs::symlink_metadata(path).is_ok()) {
        return Err(CliError::usage(format!("{} exists", path.display())));
    }
    // ◆ A slot whose kit was never written would count as the vault's second key.
    if let Some(path) = &args.out {
        let writable = rustix::fs::access(durable::folder_of(path), rustix::fs::Access::WRITE_OK);
        writable.map_err(|error| CliError::File("create", path.clone(), error.into()))?;
    }
    Ok(())
}

fn output(app: &App, args: &VaultKitArgs, kit: &RecoveryKit) -> Result<Answer, CliError> {
    let (name, slot) = (&kit.vault_name, &kit.slot);
    let text = kit.to_text();
    if let Some(path) = &args.out {
        create_secret(path, &text)
            .doing(|| format!("made key slot {slot}, but lost its kit; remove the slot and try again"))?;
        let shown = CreatedKit {
            vault: name,
            slot,
            file: Some(path.display().to_string()),
            kit: None,
        };
        return Ok(app.screen.answer(&shown, || {
            format!("wrote the recovery kit of vault {name} to {}", path.display())
        }));
    }
    let shown = CreatedKit {
        vault: name,
        slot,
        file: None,
        kit: Some(&text),
    };
    Ok(app.screen.answer(&shown, || text.to_string()))
}
