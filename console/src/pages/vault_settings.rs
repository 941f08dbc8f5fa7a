//! The settings of a vault: redundancy, locks, keys and quota. It also removes a vault, and accepts a loss.

use askama::Template;
use tresor_proto::v1;
use tresor_vocabulary::human;
use tresor_vocabulary::key_manager::is_standby_slot;
use tresor_vocabulary::values::{SlotKind, StoreState};

use super::confirmation::Confirmation;
use super::vault_locks::LockChoice;
use super::vaults::{StatusBadge, sign_of};
use super::{recovery_kit, vault_keys};
use crate::ask::{Fields, RequestContext};
use crate::command_line::CommandLine;
use crate::frame::{Frame, Section};
use crate::labels::{many, url};
use crate::pickers::{KeyManagerPicker, Select};
use crate::reply::{PageError, Reply, page};

/// The units of a quota, the largest first, each with its shift.
const UNITS: [(&str, u32); 4] = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("B", 0)];

/// A quota, as a whole number and its unit.
#[derive(Template)]
#[template(path = "pickers/quota.html")]
pub(super) struct QuotaPicker {
    amount: String,
    unit: Select,
}

impl QuotaPicker {
    pub(super) fn new(bytes: u64) -> Self {
        let (unit, shift) = UNITS
            .into_iter()
            .find(|(_, shift)| bytes.trailing_zeros() >= *shift)
            .unwrap_or(UNITS[0]);
        Self {
            amount: if bytes == 0 {
                String::new()
            } else {
                (bytes >> shift).to_string()
            },
            unit: Select::new("Unit", "quota_unit", unit).names(UNITS.map(|(unit, _)| unit)),
        }
    }

    /// The bytes; 0 for no quota.
    pub(super) fn read(fields: &Fields) -> Result<u64, PageError> {
        let shift = UNITS
            .into_iter()
            .find(|(unit, _)| fields.is("quota_unit", unit))
            .map_or(0, |(_, shift)| shift);
        let bytes = match fields.text("quota").as_str() {
            "" => Some(0),
            amount => amount
                .parse::<u64>()
                .ok()
                .and_then(|amount| amount.checked_mul(1 << shift)),
        };
        bytes.ok_or_else(|| PageError::invalid("the quota must be a whole number below 16 EiB", ""))
    }
}

struct StoreRow {
    url: String,
    region: String,
    is_main: bool,
    /// None for a vault's only store.
    sign: Option<StatusBadge>,
    /// A removal or a drain can be taken back.
    is_leaving: bool,
    /// None for a directory.
    locks: Option<LockChoice>,
    lock_summary: String,
}

fn store_rows(vault: &v1::Vault) -> Vec<StoreRow> {
    let row = |url: &String, region: &String, store: Option<&v1::Store>| {
        let locks = vault.locks.iter().find(|locks| locks.url == *url);
        StoreRow {
            url: url.clone(),
            region: region.clone(),
            is_main: *url == vault.url,
            sign: store.map(sign_of),
            is_leaving: store
                .is_some_and(|store| matches!(store.state(), Some(StoreState::Drained | StoreState::BeingDeleted))),
            locks: (!url.starts_with("file:")).then(|| LockChoice::of(locks)),
            lock_summary: locks.map(|locks| locks.summary.clone()).unwrap_or_default(),
        }
    };
    match vault.stores.as_slice() {
        [] => vec![row(&vault.url, &vault.region, None)],
        stores => stores
            .iter()
            .map(|store| row(&store.url, &store.region, Some(store)))
            .collect(),
    }
}

/// The vault's redundancy, in the words of its form.
pub(super) fn redundancy(vault: &v1::Vault) -> &'static str {
    let replicas = || {
        vault
            .stores
            .iter()
            .filter(|store| store.stays() && store.url != vault.url)
    };
    match (
        replicas().next(),
        replicas().any(|store| !store.region.is_empty() && store.region != vault.region),
    ) {
        (None, _) => "Locally redundant",
        (Some(_), false) => "Several stores at one site",
        (Some(_), true) => "Geo-redundant",
    }
}

#[derive(Template)]
#[template(path = "vault_settings.html")]
struct Page {
    frame: Frame,
    vault: v1::Vault,
    stores: Vec<StoreRow>,
    has_kit: bool,
    key_manager: KeyManagerPicker,
    quota: QuotaPicker,
}

impl Page {
    /// The address of another page about this vault.
    fn address(&self, path: &str) -> String {
        url(path, &[("name", &self.vault.name)])
    }

    fn address_with(&self, path: &str, field: &str, value: &str) -> String {
        url(path, &[("name", &self.vault.name), (field, value)])
    }

    fn slots(&self) -> &[v1::KeySlot] {
        vault_keys::slots(&self.vault)
    }

    fn key_manager_command(&self) -> CommandLine {
        CommandLine::new("tresor vault key add SLOT --key-manager NAME:KEY").option("vault", &self.vault.name)
    }

    fn quota_command(&self) -> CommandLine {
        CommandLine::new("tresor vault quota")
            .argument(&self.vault.name)
            .argument("SIZE")
    }
}

fn holder<'s>(vault: &v1::Vault, slot: &'s v1::KeySlot) -> &'s str {
    let is_own = vault
        .keys
        .iter()
        .flat_map(|keys| &keys.access)
        .any(|access| access.slot == slot.slot);
    match slot.kind() {
        Some(SlotKind::Manager) => &slot.key_manager,
        Some(SlotKind::File) if is_own => "this cluster",
        Some(SlotKind::File) if is_standby_slot(&slot.slot) => "the other site",
        Some(SlotKind::File) => "a key file",
        _ => &slot.kind,
    }
}

pub(super) fn settings_url(vault: &str, part: &str) -> String {
    format!("{}#{part}", url("/vault/settings", &[("name", vault)]))
}

/// The vault of the field `name`.
pub(super) async fn fetch_vault(ask: &RequestContext) -> Result<v1::Vault, PageError> {
    ask.api.get_vault(v1::GetVaultRequest { name: ask.text("name") }).await
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let vault = fetch_vault(&ask).await?;
    page(&Page {
        stores: store_rows(&vault),
        has_kit: recovery_kit::has_kit(&vault),
        key_manager: KeyManagerPicker::fetch(&ask, "Choose one").await,
        quota: QuotaPicker::new(vault.quota),
        frame: ask.frame.titled(format!("Settings of {}", vault.name), Section::Vaults),
        vault,
    })
}

pub(crate) async fn set_quota(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::SetQuotaRequest {
        idempotency_key: ask.key()?,
        vault: ask.text("name"),
        bytes: QuotaPicker::read(&ask.fields)?,
    };
    let vault = ask.api.set_quota(request).await?;
    Ok(Reply::Go(url("/vault", &[("name", &vault.name)])))
}

/// The beginning of a page that asks about a change of this vault. The user must type its name.
pub(super) fn about(vault: &v1::Vault, action: &'static str) -> Confirmation {
    Confirmation {
        section: Section::Vaults,
        action,
        fields: vec![("name", vault.name.clone())],
        typed: vault.name.clone(),
        back: url("/vault/settings", &[("name", &vault.name)]),
        ..Confirmation::default()
    }
}

pub(crate) async fn ask_removal(ask: RequestContext) -> Result<Reply, PageError> {
    let vault = fetch_vault(&ask).await?;
    if vault.items > 0 {
        return Err(PageError::invalid(
            format!("vault {} still protects {}", vault.name, many(vault.items, "item")),
            "first unprotect them under Items, or move them to another vault",
        ));
    }
    let key = match recovery_kit::can_be_recovered(&vault) {
        true => "`tresor vault take-over` brings it back, with its recovery kit or another of its keys.",
        false => "This vault has no recovery kit. Print one first, if you may ever need these backups again.",
    };
    let confirmation = Confirmation {
        title: format!("Remove vault {}", vault.name),
        paragraphs: vec![
            format!("The cluster forgets the vault with {}.", many(vault.points, "point")),
            format!("Its data stay in {}.", human::url(&vault.url)),
            key.to_owned(),
        ],
        button: String::from("Remove the vault"),
        command: CommandLine::new("tresor vault remove")
            .argument(&vault.name)
            .to_string(),
        ..about(&vault, "/vault/remove")
    };
    confirmation.show(ask)
}

pub(crate) async fn remove(ask: RequestContext) -> Result<Reply, PageError> {
    let (idempotency_key, name) = (ask.key()?, ask.text("name"));
    if ask.frame.home.is_some() {
        return Err(PageError::invalid(
            "a home keeps the list of its vaults itself",
            "run `tresor vault remove NAME`",
        ));
    }
    ask.check_typed(&name)?;
    ask.api
        .remove_vault(v1::RemoveVaultRequest { idempotency_key, name })
        .await?;
    Ok(Reply::Go(String::from("/vaults")))
}

pub(crate) async fn ask_loss(ask: RequestContext) -> Result<Reply, PageError> {
    let vault = fetch_vault(&ask).await?;
    let confirmation = Confirmation {
        title: format!("Accept the loss in vault {}", vault.name),
        paragraphs: vec![
            format!(
                "When this cluster took the vault over, it found a gap: {}.",
                vault.unaccounted
            ),
            format!(
                "If you accept it, the cluster gives up {}, with their holds. Garbage collection then deletes their data for good.",
                many(vault.missing_points.len() as u64, "missing point")
            ),
        ],
        button: String::from("Accept the loss"),
        command: CommandLine::new("tresor vault accept-loss")
            .argument(&vault.name)
            .to_string(),
        ..about(&vault, "/vault/accept-loss")
    };
    confirmation.show(ask)
}

pub(crate) async fn accept_loss(ask: RequestContext) -> Result<Reply, PageError> {
    let (idempotency_key, vault) = (ask.key()?, ask.text("name"));
    ask.check_typed(&vault)?;
    let vault = ask
        .api
        .accept_loss(v1::AcceptLossRequest { idempotency_key, vault })
        .await?;
    Ok(Reply::Go(url("/vault", &[("name", &vault.name)])))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, KEY, assert_harmless, drawn, submitted};

    #[test]
    fn an_untouched_picker_keeps_every_quota() {
        for bytes in [0, 2 << 40, 1536 << 30, 1_000_000_000_001] {
            assert_eq!(
                QuotaPicker::read(&submitted(&QuotaPicker::new(bytes).to_string())),
                Ok(bytes)
            );
        }
        assert!(QuotaPicker::read(&Fields::parse(b"quota=99999999999&quota_unit=TiB")).is_err());
    }

    #[tokio::test]
    async fn nothing_is_given_up_without_the_typed_name() {
        let cluster = Cluster::new();
        let form = format!("{KEY}&name=main&sure=other");
        assert!(remove(cluster.ask(&form)).await.is_err() && accept_loss(cluster.ask(&form)).await.is_err());
        assert_eq!(cluster.asked::<v1::RemoveVaultRequest>("RemoveVault"), []);
        assert_eq!(cluster.asked::<v1::AcceptLossRequest>("AcceptLoss"), []);
    }

    #[test]
    fn names_stay_text() {
        assert_harmless(|name| {
            let vault = v1::Vault {
                name: name.to_owned(),
                url: name.to_owned(),
                region: name.to_owned(),
                ..Default::default()
            };
            drawn(async { show(Cluster::new().answers("GetVault", &vault).ask("")).await })
        });
    }
}
