//! `tresor vault recovery-kit`.

use std::collections::BTreeSet;

use serde::Serialize;
use tresor_storage::keys::{Change, Key, KeySlotKind, NewKeySlot, RecoveryKit, create_secret};
use tresor_worker::home::now;

use super::key::change;
use crate::app::App;
use crate::args::VaultKitArgs;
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
    if args.out.is_none() && !args.stdout && !app.screen.is_terminal() {
        return Err(CliError::usage_hint(
            "a recovery kit is a secret, and standard output is not a terminal",
            "use --out FILE, or --stdout",
        ));
    }
    if let Some(path) = args.out.as_ref().filter(|path| std::fs::symlink_metadata(path).is_ok()) {
        return Err(CliError::usage(format!("{} exists", path.display())));
    }
    let home = app.home("vault recovery-kit")?;
    let name = app.vault_name(&home, args.name.as_deref())?;
    let vault = app.open_for_change(&home, &name).await?;
    let taken: Vec<_> = vault.open.keys.revision.slots().collect();
    let free = |number: &u32| !taken.iter().any(|slot| slot.name == format!("recovery-kit-{number}"));
    let number = (1..)
        .find(free)
        .expect("a vault has fewer slots than there are numbers");
    let slot = format!("recovery-kit-{number}");
    let secret = Key::random();
    let entry = home.vault(&name)?;
    let mut stores = vec![entry.url];
    match entry.others.is_empty() {
        // The vault header names the store in which the vault was created.
        true => stores.extend(vault.open.header.stores.iter().map(|store| store.url.clone())),
        false => stores.extend(entry.others),
    }
    // The home records a store only once it has points. The node knows all stores.
    if let Some(node) = app.node_of_home()
        && let Ok(known) = node.get_vault(&vault.open.vault.id.to_string()).await
    {
        let stay = known.stores.into_iter().filter(|store| store.state != "being deleted");
        stores.extend(std::iter::once(known.url).chain(stay.map(|store| store.url)));
    }
    let mut named = BTreeSet::new();
    stores.retain(|url| named.insert(url.clone()));
    let kit = RecoveryKit {
        vault: vault.open.vault.id,
        vault_name: name.clone(),
        slot: slot.clone(),
        header_hash: Some(vault.open.header_hash),
        endpoints: stores.iter().filter_map(|url| app.stores.reached_by(url)).collect(),
        stores,
        made_at: now(),
        secret,
    };
    let unlock = kit.unlock();
    let add = Change::Add(NewKeySlot::full(&slot, unlock.clone()));
    let opened = Box::pin(change(app, &vault, &unlock, &add, format!("add key slot {slot}"), None)).await;
    let opened = opened.doing(|| format!("could not add key slot {slot}"))?;
    debug_assert!(opened.revision.slots().any(|slot| slot.kind == KeySlotKind::Kit));
    let text = kit.to_text();
    if let Some(path) = &args.out {
        create_secret(path, &text)
            .doing(|| format!("made key slot {slot}, but lost its kit; remove the slot and try again"))?;
        let shown = CreatedKit {
            vault: &name,
            slot: &slot,
            file: Some(path.display().to_string()),
            kit: None,
        };
        return Ok(app.screen.answer(&shown, || {
            format!("wrote the recovery kit of vault {name} to {}", path.display())
        }));
    }
    let shown = CreatedKit {
        vault: &name,
        slot: &slot,
        file: None,
        kit: Some(&text),
    };
    Ok(app.screen.answer(&shown, || text.to_string()))
}
