//! `tresor vault show`.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1;
use tresor_storage::vault::claim::holder;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::{VaultId, hex};

use super::key::{self, SlotOutput};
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
    /// The vault's current stores, if it has several.
    copies: Vec<store_shown::StoreOutput>,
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
    let shown = VaultOutput {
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
        copies: store_shown::StoreOutput::all(managed.stores),
    };
    Ok(app.screen.answer(&shown, || text(&shown, app.now)))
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

fn text(shown: &VaultOutput, now: Timestamp) -> String {
    let held = match &shown.holder {
        None => String::from("nobody"),
        Some(HolderOutput {
            host: Some(host),
            since: Some(since),
            ..
        }) => format!("{} since {since}", human::plain(host)),
        Some(holder) => format!("claim {} of {}", holder.number, holder.cluster),
    };
    let removed = if shown.points_removed > 0 {
        format!(" ({} removed)", shown.points_removed)
    } else {
        String::new()
    };
    let lines = [
        ("vault", format!("{} ({})", shown.vault, shown.id)),
        ("store", shown.url.clone()),
        (
            "made",
            format!("{} by {}", shown.created_at, human::plain(&shown.created_by)),
        ),
        ("profile", profile_text(&shown.profile, Some(shown.format))),
        ("redundancy", shown.redundancy.to_owned()),
        ("written by", held),
        (
            "holds",
            format!(
                "{} of {}{removed}",
                human::many(shown.points, "point"),
                human::many(shown.items, "item")
            ),
        ),
        (
            "keys",
            format!(
                "revision {} of {}, opened with slot {:?}",
                shown.keys.revision, shown.keys.created_at, shown.keys.opened_with
            ),
        ),
    ];
    let space = shown.space.iter().flat_map(|space| space.pairs(&shown.vault, now));
    let space = space.filter(|(_, value)| !value.is_empty());
    let backlogs = shown
        .backlogs
        .iter()
        .map(|left| ("backlog", human::backlog(&left.task, left.bytes, left.seconds_left)));
    let mut text = String::new();
    for (name, value) in lines.into_iter().chain(space).chain(backlogs) {
        text.push_str(&format!("{name:<12}{value}\n"));
    }
    for ignored in &shown.keys.ignored {
        text.push_str(&format!("{:<12}{}\n", "ignored", human::plain(ignored)));
    }
    if !shown.copies.is_empty() {
        text.push_str(&format!("\n{}\n", store_shown::table(&shown.copies, now)));
    }
    format!("{text}\n{}", key::table(&shown.keys.slots))
}

pub(super) fn profile_text(profile: &str, format: Option<u32>) -> String {
    format.map_or_else(|| profile.to_owned(), |format| format!("{profile}, format {format}"))
}
