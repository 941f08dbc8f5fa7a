//! `tresor vault show`.

use std::collections::BTreeSet;

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1;
use tresor_storage::vault::claim::holder;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::{VaultId, hex};

use super::costs::CostsOutput;
use super::key::{self, SlotOutput};
use super::output::ScrubOutput;
use super::space::SpaceOutput;
use super::store_shown;

#[derive(Serialize)]
struct StoreOutput {
    url: String,
    region: String,
    create_only: bool,
    lists_fresh: bool,
    ranged_reads: bool,
    deletes: bool,
}

#[derive(Serialize)]
struct HolderOutput {
    number: u64,
    cluster: String,
    /// None if the claim's text is unreadable.
    host: Option<String>,
    since: Option<String>,
}

#[derive(Serialize)]
struct KeysOutput {
    revision: u32,
    created_at: String,
    opened_with: String,
    slots: Vec<SlotOutput>,
    /// Objects in `keys/` that are ignored.
    ignored: Vec<String>,
}

#[derive(Serialize)]
struct VaultOutput {
    vault: String,
    id: String,
    url: String,
    header_hash: String,
    profile: String,
    format: u32,
    redundancy: &'static str,
    created_at: String,
    created_by: String,
    stores: Vec<StoreOutput>,
    holder: Option<HolderOutput>,
    keys: KeysOutput,
    items: usize,
    points: usize,
    points_removed: usize,
    damaged_manifests: usize,
    /// None if the home's node does not know it.
    space: Option<SpaceOutput>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    backlogs: Vec<tresor_proto::v1::Backlog>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    scrubs: Vec<ScrubOutput>,
    /// The vault's current stores, if it has several.
    copies: Vec<store_shown::StoreOutput>,
    #[serde(flatten)]
    costs: CostsOutput,
}

pub(super) async fn run(app: &App, name: Option<&str>) -> Result<Answer, CliError> {
    let vault = app.open_for_reading("vault show", name).await?;
    let points = app.points(&vault).await?;
    let held = holder(vault.vault.backend.as_ref(), vault.vault.id)
        .await
        .doing(|| String::from("could not read the claims"))?;
    let held = held.map(|(listed, claim)| {
        let (host, since) = claim.map(|claim| (claim.holder, claim.claimed_at)).unzip();
        HolderOutput {
            number: listed.number,
            cluster: listed.cluster.to_string(),
            host,
            since,
        }
    });
    let visible: Vec<_> = points.visible().collect();
    let items: BTreeSet<_> = visible.iter().map(|point| point.manifest.item).collect();
    let header = &vault.header;
    let stores = header.stores.iter().map(|store| StoreOutput {
        url: store.url.clone(),
        region: store.region.clone(),
        create_only: store.abilities.create_only,
        lists_fresh: store.abilities.lists_fresh,
        ranged_reads: store.abilities.ranged_reads,
        deletes: store.abilities.deletes,
    });
    let managed = managed(app, vault.vault.id).await.unwrap_or_default();
    let mut page = super::output::VaultOutput::from(v1::Vault {
        name: vault.name.clone(),
        id: vault.vault.id.to_string(),
        url: vault.url.clone(),
        profile: header.profile.clone(),
        claim: held.as_ref().map_or(0, |holder| holder.number),
        items: items.len() as u64,
        points: visible.len() as u64,
        ..managed.clone()
    });
    let shown = VaultOutput {
        costs: CostsOutput::of(&managed),
        vault: vault.name.clone(),
        id: vault.vault.id.to_string(),
        url: vault.url.clone(),
        header_hash: hex(&vault.header_hash),
        profile: header.profile.clone(),
        format: if vault.keys.keyring.is_upgraded { 2 } else { 1 },
        redundancy: header.redundancy.word(),
        created_at: header.created_at.clone(),
        created_by: header.created_by.clone(),
        stores: stores.collect(),
        holder: held,
        keys: KeysOutput {
            revision: vault.keys.revision.number(),
            created_at: vault.keys.revision.created_at().to_owned(),
            opened_with: vault.keys.slot.clone(),
            slots: SlotOutput::of(&vault.keys),
            ignored: vault
                .keys
                .ignored
                .iter()
                .map(|ignored| format!("{}: {}", ignored.name, ignored.why))
                .collect(),
        },
        items: items.len(),
        points: visible.len(),
        points_removed: points.points.len() - visible.len(),
        damaged_manifests: points.damaged_total,
        space: managed
            .sweep
            .map(|sweep| SpaceOutput::from(sweep).in_stores(&managed.versioned)),
        backlogs: managed.backlogs,
        scrubs: managed.scrubs.into_iter().map(ScrubOutput::from).collect(),
        copies: store_shown::StoreOutput::all(managed.stores),
    };
    page.format = Some(shown.format);
    Ok(app.screen.answer(&shown, || {
        format!(
            "{}\n\n{}",
            page.text_with(store_facts(&shown), app.now),
            key::table(&shown.keys.slots)
        )
    }))
}

async fn managed(app: &App, vault: VaultId) -> Option<v1::Vault> {
    match app.node_of_home()?.get_vault(&vault.to_string()).await {
        Ok(vault) => Some(vault),
        Err(error) => {
            tracing::info!(%vault, %error, "the node does not report the vault's garbage collection and stores");
            None
        }
    }
}

fn store_facts(shown: &VaultOutput) -> Vec<(&'static str, String)> {
    let held = match &shown.holder {
        None => String::from("nobody"),
        Some(HolderOutput {
            host: Some(host),
            since: Some(since),
            ..
        }) => format!("{} since {since}", human::plain(host)),
        Some(holder) => format!("claim {} of {}", holder.number, holder.cluster),
    };
    let KeysOutput {
        revision,
        created_at,
        opened_with,
        ignored,
        ..
    } = &shown.keys;
    let mut facts = vec![
        ("made", format!("{} by {}", shown.created_at, shown.created_by)),
        ("redundancy", shown.redundancy.to_owned()),
        ("written by", held),
        (
            "keys",
            format!("revision {revision} of {created_at}, opened with slot {opened_with:?}"),
        ),
    ];
    facts.extend((shown.points_removed > 0).then(|| ("removed", human::many(shown.points_removed, "point"))));
    facts.extend(ignored.iter().map(|object| ("ignored", object.clone())));
    facts
}
