//! `tresor vault recovery-kit`.

use std::collections::BTreeSet;

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::VaultKitArgs;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1;
use tresor_storage::keys::{Change, Key, NewKeySlot, RecoveryKit, create_secret};
use tresor_vocabulary::ids::{VaultId, hex, random_bytes};
use tresor_vocabulary::values::SlotAction;
use tresor_worker::home::now;

use super::key::change;
use super::key_slots;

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
    let adding = Box::pin(change(app, &vault, &unlock, &add, format!("add key slot {slot}"), None));
    let adding = async { adding.await.doing(|| format!("could not add key slot {slot}")) };
    issue(app, args, &kit, adding).await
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
    let add = key_slots::slot_change(SlotAction::Add, &kit.slot, Some(kit.unlock()))?;
    issue(app, args, &kit, key_slots::change(app, cluster, &vault, add)).await
}

/// ◆ A slot without its kit would count as the vault's second key, and a kit without its slot opens nothing.
/// So a draft is durable before the slot, and the kit gets its name afterwards.
async fn issue<T>(
    app: &App,
    args: &VaultKitArgs,
    kit: &RecoveryKit,
    adding: impl Future<Output = Result<T, CliError>>,
) -> Result<Answer, CliError> {
    let suffix = format!("unconfirmed-{}", hex(&random_bytes::<4>()));
    let draft = args.out.as_ref().map(|path| path.with_extension(suffix));
    draft.iter().try_for_each(|path| create_secret(path, &kit.to_text()))?;
    let answer = adding.await.and_then(|_| output(app, args, kit));
    let warn = |cure: &str| {
        app.screen.say(&format!(
            "warning: if `tresor vault key list` shows {}, {cure}",
            kit.slot
        ));
    };
    match (draft, &answer) {
        (Some(path), Ok(_)) => std::fs::remove_file(&path).map_err(|error| CliError::File("remove", path, error))?,
        (Some(path), Err(_)) => warn(&format!("its kit is {}; otherwise delete that file", path.display())),
        (None, Err(_)) => warn("remove that slot, because nobody has its kit"),
        (None, Ok(_)) => {}
    }
    answer
}

fn stores_of(vault: &v1::Vault) -> impl Iterator<Item = String> {
    let stay = vault.stores.iter().filter(|store| store.stays());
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
    Ok(())
}

fn output(app: &App, args: &VaultKitArgs, kit: &RecoveryKit) -> Result<Answer, CliError> {
    let (name, slot) = (&kit.vault_name, &kit.slot);
    let text = kit.to_text();
    if let Some(path) = &args.out {
        create_secret(path, &text)?;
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
