//! Makes a recovery kit in the browser.
//!
//! ◆ A slot without its kit would count as the vault's second key. So the user prints the kit first, and proves that with a part of
//! its key. Only then does the vault get the slot.

use askama::Template;
use tresor_proto::v1;
use tresor_vocabulary::ids::{hex, random_bytes, unhex};
use tresor_vocabulary::recovery_kit::{CHECK_CHARS, KitPage};
use tresor_vocabulary::values::{KeyGrant, SlotAction, SlotKind};

use super::vault_keys::slots;
use super::vault_settings::{fetch_vault, settings_url};
use super::{connections, first_steps};
use crate::ask::RequestContext;
use crate::command_line::CommandLine;
use crate::frame::{Frame, Section};
use crate::reply::{PageError, Reply, secret_page};

pub(super) fn has_kit(vault: &v1::Vault) -> bool {
    slots(vault).iter().any(|slot| slot.kind() == Some(SlotKind::Kit))
}

/// Whether the vault opens after the loss of its cluster: with a kit, or with a copy of the cluster key that holds its secret.
pub(super) fn can_be_recovered(vault: &v1::Vault) -> bool {
    has_kit(vault) || vault.key_copy_confirmed && vault.key == "kept"
}

/// A kit that may have no slot yet. The form carries it.
struct Draft {
    secret: [u8; 32],
    slot: String,
    made_at: String,
}

impl Draft {
    /// Each draft has a slot name of its own. So the vault's list of slots tells which printed pages work.
    fn new(ask: &RequestContext) -> Self {
        Self {
            secret: random_bytes(),
            slot: format!("recovery-kit-{}", hex(&random_bytes::<3>())),
            made_at: ask.now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
        }
    }

    fn read(ask: &RequestContext) -> Result<Self, PageError> {
        Ok(Self {
            secret: unhex(ask.fields.get("secret"))
                .ok_or_else(|| PageError::invalid("this form is incomplete", "load the page again"))?,
            slot: ask.text("slot"),
            made_at: ask.text("made"),
        })
    }

    async fn text(&self, ask: &RequestContext, vault: &v1::Vault) -> Result<String, PageError> {
        let replicas = vault
            .stores
            .iter()
            .filter(|store| store.stays() && store.url != vault.url);
        let stores = Vec::from_iter(
            std::iter::once(&vault.url)
                .chain(replicas.map(|store| &store.url))
                .cloned(),
        );
        let known = connections::all(ask).await;
        let endpoint = |store: &String| {
            let settings = connections::of_store(&known, store)?;
            let at = tresor_proto::some(settings.endpoint.clone()).map(|endpoint| format!(" at {endpoint}"));
            let region = tresor_proto::some(settings.region.clone()).map(|region| format!(", region {region}"));
            (at.is_some() || region.is_some())
                .then(|| format!("{store}{}{}", at.unwrap_or_default(), region.unwrap_or_default()))
        };
        let page = KitPage {
            vault: vault
                .id
                .parse()
                .map_err(|_| PageError::Bug(String::from("the cluster has sent an invalid vault id")))?,
            vault_name: &vault.name,
            slot: &self.slot,
            header_hash: vault.keys.as_ref().and_then(|keys| keys.header.first_chunk().copied()),
            endpoints: &Vec::from_iter(stores.iter().filter_map(endpoint)),
            stores: &stores,
            made_at: &self.made_at,
            secret: &self.secret,
        };
        Ok(page.to_text().to_string())
    }
}

#[derive(Template)]
#[template(path = "recovery_kit.html")]
struct Page {
    frame: Frame,
    name: String,
    text: String,
    secret: String,
    draft: Draft,
    command: CommandLine,
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let vault = fetch_vault(&ask).await?;
    // ◆ Only a refused form brings its draft along. Otherwise a link could plant a secret that its author knows.
    let draft = match ask.frame.problem {
        Some(_) => Draft::read(&ask)?,
        None => Draft::new(&ask),
    };
    secret_page(&Page {
        text: draft.text(&ask, &vault).await?,
        secret: hex(&draft.secret),
        draft,
        command: CommandLine::new("tresor vault recovery-kit")
            .argument(&vault.name)
            .option("out", "kit.txt"),
        frame: ask
            .frame
            .titled(format!("Recovery kit of {}", vault.name), Section::Vaults),
        name: vault.name,
    })
}

pub(crate) async fn save(ask: RequestContext) -> Result<Reply, PageError> {
    let (draft, vault) = (Draft::read(&ask)?, fetch_vault(&ask).await?);
    Ok(Reply::File {
        name: format!("{}-{}.txt", vault.name, draft.slot),
        kind: "text/plain; charset=utf-8",
        body: draft.text(&ask, &vault).await?.into(),
    })
}

pub(crate) async fn activate(ask: RequestContext) -> Result<Reply, PageError> {
    let (idempotency_key, draft) = (ask.key()?, Draft::read(&ask)?);
    let vault = fetch_vault(&ask).await?;
    let (text, typed) = (draft.text(&ask, &vault).await?, ask.text("proof").to_uppercase());
    // As in a typed kit, O, I and L count as digits.
    if typed.len() != CHECK_CHARS
        || !text
            .trim_end()
            .ends_with(&typed.replace('O', "0").replace(['I', 'L'], "1"))
    {
        return Err(PageError::invalid(
            "these are not the last five characters of this kit",
            "if your copy ends differently, print the kit again",
        ));
    }
    let has_slot = |vault: &v1::Vault| slots(vault).iter().any(|slot| slot.slot == draft.slot);
    if !has_slot(&vault) {
        let request = v1::ChangeKeySlotRequest {
            idempotency_key,
            vault: vault.id.clone(),
            change: Some(v1::SlotChange {
                action: SlotAction::Add.into(),
                slot: draft.slot.clone(),
                grant: KeyGrant::Full.into(),
                kind: SlotKind::Kit.into(),
                secret: draft.secret.to_vec().into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let added = async { ask.api.finished(ask.api.change_key_slot(request).await?).await };
        added
            .await
            .map_err(|error| error.after("the kit does not work yet, so keep it, and try again"))?;
    }
    first_steps::go_on(&ask, settings_url(&vault.name, "keys")).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, done_job, html, query_of, redirect, submitted};

    fn cluster() -> Cluster {
        let vault = v1::Vault {
            id: "11".repeat(16),
            name: String::from("main"),
            url: String::from("s3://here/main"),
            ..Default::default()
        };
        Cluster::new()
            .answers("GetVault", &vault)
            .answers("ChangeKeySlot", &done_job())
    }

    #[tokio::test]
    async fn the_vault_gets_the_slot_only_after_the_user_has_shown_the_kit() {
        let cluster = cluster();
        let Ok(Reply::Secret(page)) = show(cluster.ask("name=main")).await else {
            panic!("no cache may keep a kit");
        };
        let form = |proof: &str| query_of(&page).replace("proof=", &format!("proof={proof}"));
        let again = html(crate::routes::run(cluster.ask(&form("UUUUU")), true, "/vault/kit").await);
        assert_eq!(submitted(&again).get("secret"), submitted(&page).get("secret"));
        assert_eq!(cluster.asked::<v1::ChangeKeySlotRequest>("ChangeKeySlot"), []);

        let (before, _) = page.split_once("&#10;</pre>").expect("the page has the kit");
        redirect(activate(cluster.ask(&form(&before[before.len() - 5..].to_lowercase()))).await);
        let change = cluster
            .asked::<v1::ChangeKeySlotRequest>("ChangeKeySlot")
            .remove(0)
            .change
            .expect("it adds a slot");
        assert_eq!(hex(&change.secret), submitted(&page).get("secret"));
        assert!(page.contains(&format!("Key slot: {}", change.slot)));
    }

    #[tokio::test]
    async fn a_link_cannot_choose_the_secret() {
        let planted = "ab".repeat(32);
        assert!(!html(show(cluster().ask(&format!("name=main&secret={planted}"))).await).contains(&planted));
    }
}
