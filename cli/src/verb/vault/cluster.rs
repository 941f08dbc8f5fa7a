//! `tresor vault …` in a cluster. The cluster has the keys, and its workers use the stores.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{VaultCreateArgs, VaultRemoveArgs, VaultVerb, VaultVerifyArgs};
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{self, CreateVaultRequest, ListVaultsRequest, StartVerifyRequest};
use tresor_vocabulary::human::{self, Table};
use tresor_vocabulary::values::Verdict;
use tresor_worker::home::MAIN;

use super::locks::LocksOutput;
use super::space::SpaceOutput;
use super::store_shown::{self, StoreOutput};
use super::stores::{self, StoreAddition, further, join_all};
use super::verify_output::{Verified, verify_all};
use super::{key_slots, sweep};
use crate::verb::job::{Finished, finish, wait_done};
use crate::verb::output::some;
use crate::verb::point::named_point;
use crate::verb::status::VerdictOutput;

#[derive(Debug, Serialize)]
pub(crate) struct VaultOutput {
    vault: String,
    id: String,
    url: String,
    region: Option<String>,
    profile: String,
    /// `vault show` names each format that the cluster knows. Other commands name only format 2.
    #[serde(skip_serializing_if = "Option::is_none")]
    format: Option<u32>,
    state: String,
    claim: u64,
    items: u64,
    points: u64,
    bytes_stored: u64,
    catalogue_at: Option<String>,
    /// None before the first garbage collection run.
    space: Option<SpaceOutput>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    backlogs: Vec<v1::Backlog>,
    /// All stores, if the vault has several.
    stores: Vec<StoreOutput>,
    /// The write quorum: how many stores must hold a complete backup.
    least: u32,
    /// None if the coordinators have an earlier version.
    verdict: Option<VerdictOutput>,
    /// When the whole vault was last verified, at any level.
    verified_at: Option<String>,
    /// URLs of the stores that have object versioning enabled.
    versioned: Vec<String>,
    /// Absent until a key manager or a key command is used. Empty: key access is OK.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_warnings: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) locks: Vec<LocksOutput>,
    #[serde(skip_serializing_if = "Option::is_none")]
    quota: Option<QuotaOutput>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    storage_classes: BTreeMap<String, String>,
}

#[derive(Debug, Serialize)]
struct QuotaOutput {
    bytes: u64,
    used: u64,
}

#[derive(Serialize)]
struct Removed {
    vault: String,
    data_deleted: bool,
}

impl From<v1::Vault> for VaultOutput {
    fn from(vault: v1::Vault) -> Self {
        Self {
            format: key_slots::listing(&vault).upgraded.then_some(2),
            vault: vault.name,
            id: vault.id,
            url: human::url(&vault.url),
            region: some(vault.region),
            profile: vault.profile,
            state: vault.state,
            claim: vault.claim,
            items: vault.items,
            points: vault.points,
            bytes_stored: vault.bytes_stored,
            catalogue_at: some(vault.catalogue_at),
            backlogs: vault.backlogs,
            space: vault
                .sweep
                .map(|sweep| SpaceOutput::from(sweep).in_stores(&vault.versioned)),
            verdict: vault.verdict.map(VerdictOutput::from),
            verified_at: some(vault.verified_at),
            versioned: vault.versioned,
            stores: StoreOutput::all(vault.stores),
            least: vault.least,
            storage_classes: vault.storage_classes,
            quota: (vault.quota > 0).then_some(QuotaOutput {
                bytes: vault.quota,
                used: vault.quota_used,
            }),
            locks: LocksOutput::all(vault.locks),
            key_warnings: vault.keys.map(|keys| keys.warnings),
        }
    }
}

pub(super) async fn run(app: &App, cluster: &Cluster, verb: VaultVerb) -> Result<Answer, CliError> {
    match verb {
        VaultVerb::Create(args) => create(app, cluster, args).await,
        VaultVerb::TakeOver { name } => take_over(app, cluster, name.as_deref()).await,
        VaultVerb::Standby { name, region } => Box::pin(super::standby::run(app, cluster, &name, region)).await,
        VaultVerb::ExportKey {
            name,
            file,
            confirm_within,
        } => super::standby::export_key(app, cluster, &name, &file, confirm_within).await,
        VaultVerb::List => list(app, cluster).await,
        VaultVerb::Show { name } => {
            let vault = get(app, cluster, name.as_deref()).await?;
            let format = super::upgrade::known_format(&vault);
            if format.is_none() && vault.claim > 1 {
                app.screen
                    .note("the cluster has not read this vault's format yet; `tresor vault key list` reads it");
            }
            let shown = VaultOutput { format, ..vault.into() };
            Ok(app.screen.answer(&shown, || shown.text(app.now)))
        }
        VaultVerb::Quota { name, bytes } => {
            let vault = cluster
                .set_quota(v1::SetQuotaRequest {
                    vault: name.clone(),
                    bytes,
                    ..Default::default()
                })
                .await;
            let shown = VaultOutput::from(vault.doing(|| format!("could not set the quota of vault {name}"))?);
            Ok(app.screen.answer(&shown, || shown.text(app.now)))
        }
        VaultVerb::Remove(args) => remove(app, cluster, args).await,
        VaultVerb::Verify(args) => run_verify(app, cluster, args).await,
        VaultVerb::Sweep(args) => Box::pin(sweep::run(app, cluster, args)).await,
        VaultVerb::Store(verb) => Box::pin(stores::run(app, cluster, verb)).await,
        VaultVerb::FailOver(args) => Box::pin(stores::fail_over(app, cluster, args)).await,
        VaultVerb::Seed(_) => Err(app.not_in_cluster("vault seed")),
        VaultVerb::Rebuild { .. } => Err(app.not_in_cluster("vault rebuild")),
        VaultVerb::RecoveryKit(args) => Box::pin(super::kit::in_cluster(app, cluster, &args)).await,
        VaultVerb::Upgrade(args) => Box::pin(super::upgrade::in_cluster(app, cluster, &args)).await,
        VaultVerb::Key(verb) => Box::pin(key_slots::run(app, cluster, verb)).await,
    }
}

pub(super) async fn get(app: &App, cluster: &Cluster, name: Option<&str>) -> Result<v1::Vault, CliError> {
    let name = match app.cluster_vault(name) {
        name if name.is_empty() => meant(cluster).await?,
        name => name,
    };
    let vault = cluster.get_vault(&name).await;
    vault.doing(|| format!("could not show vault {name}"))
}

/// As [`get`], but also in standalone mode, where the home resolves vault names.
pub(super) async fn of_either(app: &App, cluster: &Cluster, name: Option<&str>) -> Result<v1::Vault, CliError> {
    if !cluster.is_of_home() {
        return get(app, cluster, name).await;
    }
    let name = app.vault_name(&app.home("vault")?, name)?;
    let vault = cluster.get_vault(&name).await;
    vault.doing(|| format!("could not find vault {}", human::plain(&name)))
}

/// The default vault: `main`, or the only one.
async fn meant(cluster: &Cluster) -> Result<String, CliError> {
    let listed = cluster.vaults(ListVaultsRequest::default(), None).await;
    let mut names: Vec<String> = listed
        .doing(|| String::from("could not list vaults"))?
        .rows
        .into_iter()
        .map(|vault| vault.name)
        .collect();
    if names.iter().any(|name| name == MAIN) {
        return Ok(MAIN.to_owned());
    }
    if names.len() == 1 {
        return Ok(names.remove(0));
    }
    Err(CliError::usage_hint(
        format!("the cluster has {}; name one", human::many(names.len(), "vault")),
        "`tresor vault list` lists them",
    ))
}

fn store(app: &App, name: &str) -> Result<String, CliError> {
    let url = app.store().ok_or_else(|| {
        CliError::usage_hint(
            format!("vault {name} of a cluster needs a store that its workers reach"),
            "use --store URL",
        )
    })?;
    Ok(url.to_owned())
}

async fn create(app: &App, cluster: &Cluster, args: VaultCreateArgs) -> Result<Answer, CliError> {
    if args.passphrase {
        return Err(app.not_in_cluster("--passphrase"));
    }
    let further = further(app, &args)?;
    let request = CreateVaultRequest {
        url: store(app, &args.name)?,
        region: args.region_of(0),
        name: args.name,
        profile: args.profile.name().to_owned(),
        managed: key_slots::for_new_vault(app),
        ..Default::default()
    };
    make(app, cluster, request, further, Some(args.format), "make").await
}

async fn take_over(app: &App, cluster: &Cluster, name: Option<&str>) -> Result<Answer, CliError> {
    let name = match app.cluster_vault(name) {
        name if name.is_empty() => app.settings.vault.value.clone(),
        name => name,
    };
    let url = store(app, &name)?;
    let (key_file, managed) = Box::pin(key_slots::existing_key(app, &url, false)).await?;
    let request = CreateVaultRequest {
        name,
        url,
        take_over: true,
        key_file,
        managed,
        ..Default::default()
    };
    make(app, cluster, request, Vec::new(), None, "take over").await
}

async fn make(
    app: &App,
    cluster: &Cluster,
    request: CreateVaultRequest,
    further: Vec<StoreAddition>,
    format: Option<u32>,
    verb: &str,
) -> Result<Answer, CliError> {
    let name = human::plain(&request.name);
    let made = async {
        let job = cluster.create_vault(request).await?;
        Box::pin(wait_done(app, cluster, job)).await
    };
    made.await.doing(|| format!("could not {verb} vault {name}"))?;
    join_all(app, cluster, &name, further).await?;

    let vault = Box::pin(key_slots::settled(app, cluster, &name)).await?;
    for warning in super::lifecycle::warnings(&vault)
        .into_iter()
        .chain(key_slots::warnings(&vault))
        .chain(vault.protection_warnings.clone())
    {
        app.screen.say(&format!("warning: {warning}"));
    }
    let vault = match format {
        Some(2) => super::upgrade::new_in_cluster(app, cluster, &vault).await?,
        _ => vault,
    };
    let shown = VaultOutput::from(vault);
    Ok(app.screen.answer(&shown, || {
if let Some(manager) = app.secrets.key_manager().filter(|_| app.secrets.key_file().is_none()) { return format!("the cluster now has vault {name} at {}; key manager {manager} opens it", shown.url); }
        format!(
            "the cluster now has vault {name} at {}; keep a copy of a coordinator's file cluster.key elsewhere, because the vault and `tresor cluster backup FILE` open only with it",
            shown.url
        )
    }))
}

async fn list(app: &App, cluster: &Cluster) -> Result<Answer, CliError> {
    let listed = cluster
        .vaults(ListVaultsRequest::default(), None)
        .await
        .doing(|| String::from("could not list vaults"))?;
    let vaults = listed.rows.into_iter().map(VaultOutput::from);
    Ok(app.screen.rows("vaults", vaults, |vaults| match vaults {
        [] => String::from("no vaults; `tresor vault create NAME --store URL` makes one"),
        vaults => table(vaults),
    }))
}

async fn remove(app: &App, cluster: &Cluster, args: VaultRemoveArgs) -> Result<Answer, CliError> {
    if args.delete_data {
        return Err(app.not_in_cluster("--delete-data"));
    }
    let removed = cluster.remove_vault(&args.name).await;
    removed.doing(|| format!("could not remove vault {}", args.name))?;
    let shown = Removed {
        vault: args.name,
        data_deleted: false,
    };
    Ok(app.screen.answer(&shown, || {
        format!(
            "removed vault {} from the cluster; its data stays, and `tresor vault take-over` brings it back",
            human::plain(&shown.vault)
        )
    }))
}

async fn run_verify(app: &App, cluster: &Cluster, args: VaultVerifyArgs) -> Result<Answer, CliError> {
    if args.pack.is_some() {
        return Err(app.not_in_cluster("--pack"));
    }
    let Some(level) = args.level else {
        return Box::pin(super::locks::verify(
            app,
            cluster,
            args.name.as_deref(),
            None,
            args.point.as_deref(),
            args.detach.detach,
        ))
        .await;
    };
    let vault = app.cluster_vault(args.name.as_deref());
    let doing = || match vault.as_str() {
        // The cluster chooses the vault if the user named none.
        "" => String::from("could not verify the vault"),
        vault => format!("could not verify vault {vault}"),
    };
    if args.point.is_none()
        && !args.detach.detach
        && let Ok(vault) = of_either(app, cluster, args.name.as_deref()).await
        && !vault.stores.is_empty()
    {
        return Box::pin(verify_all(app, cluster, vault, level)).await;
    }
    let point = match &args.point {
        Some(point) => named_point(app, cluster, point).await.doing(doing)?,
        None => String::new(),
    };
    let request = StartVerifyRequest {
        vault: vault.clone(),
        point,
        level: level.word().to_owned(),
        ..Default::default()
    };
    let job = cluster.start_verify(request).await.doing(doing)?;
    let finished = Box::pin(finish(app, cluster, job, args.detach.detach)).await;
    let job = match finished.doing(doing)? {
        Finished::Detached(answer) => return Ok(answer),
        Finished::Done(job) => job,
    };
    Ok(Verified::new(app, cluster, *job).answer(app))
}

impl VaultOutput {
    /// Describes the vault's next garbage collection step. None if there is none.
    pub(crate) fn space_next(&self, now: Timestamp) -> Option<String> {
        let next = self.space.as_ref()?.next_text(&self.vault, now);
        (!next.is_empty()).then_some(next)
    }

    /// Whether no problem with the vault's stores or data is known.
    pub(crate) fn is_safe(&self) -> bool {
        self.verdict
            .as_ref()
            .is_none_or(|verdict| verdict.state() == Some(Verdict::Safe))
    }

    pub(crate) fn key_access(&self) -> Option<String> {
        self.key_warnings.as_deref().map(tresor_vocabulary::human::key_access)
    }

    pub(crate) fn name(&self) -> &str {
        &self.vault
    }

    pub(crate) fn has_id(&self, id: &str) -> bool {
        self.id == id
    }

    fn text(&self, now: Timestamp) -> String {
        let mut pairs = vec![
            ("vault", format!("{} ({})", self.vault, self.id)),
            ("state", self.state.clone()),
            ("store", self.url.clone()),
            ("region", self.region.clone().unwrap_or_default()),
            ("profile", super::show::profile_text(&self.profile, self.format)),
            ("claim", self.claim.to_string()),
            (
                "holds",
                format!(
                    "{} of {}, {} stored",
                    human::many(self.points as usize, "point"),
                    human::many(self.items as usize, "item"),
                    human::size(self.bytes_stored)
                ),
            ),
            (
                "catalogue",
                self.catalogue_at.clone().unwrap_or_else(|| String::from("none yet")),
            ),
        ];
        // A limited role sees only the name and state of a vault that it shares.
        if self.url.is_empty() {
            pairs.truncate(2);
        }
        pairs.extend(
            self.verdict
                .as_ref()
                .map(|verdict| ("data", human::plain(&verdict.summary))),
        );
        pairs.extend(self.key_access().map(|access| ("key access", access)));
        pairs.push(("storage class", super::storage_class::text(&self.storage_classes)));
        pairs.extend(self.quota.iter().map(|quota| {
            (
                "quota",
                format!("{} of {} used", human::size(quota.used), human::size(quota.bytes)),
            )
        }));
        pairs.extend(self.locks.iter().map(|store| ("locks", store.summary.clone())));
        pairs.extend(self.verified_at.clone().map(|at| ("verified", at)));
        pairs.extend(super::lifecycle::versions_stay(&self.versioned).map(|stay| ("deletions", stay)));
        pairs.extend(self.space.iter().flat_map(|space| space.pairs(&self.vault, now)));
        pairs.extend(
            self.backlogs
                .iter()
                .map(|left| ("backlog", human::backlog(&left.task, left.bytes, left.seconds_left))),
        );
        let text = human::pairs(&pairs);
        match self.stores.as_slice() {
            [] => text,
            stores => format!("{text}\n\n{}", store_shown::table(stores, now)),
        }
    }
}

fn table(vaults: &[VaultOutput]) -> String {
    let mut table = Table::new(&[
        "vault",
        "state",
        "store",
        ">items",
        ">points",
        ">stored",
        ">to free",
        "catalogue",
    ]);
    for vault in vaults {
        // A limited caller gets neither the store nor the figures of a shared vault.
        let known = |text: String| if vault.url.is_empty() { String::new() } else { text };
        table.row([
            vault.vault.clone(),
            vault.state.clone(),
            vault.url.clone(),
            human::count(vault.items),
            known(human::count(vault.points)),
            known(human::size(vault.bytes_stored)),
            known(human::size(vault.space.as_ref().map_or(0, SpaceOutput::bytes_to_free))),
            vault.catalogue_at.clone().unwrap_or_default(),
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_vault_of_a_cluster() {
        let shown = VaultOutput::from(v1::Vault {
            id: "ab".repeat(16),
            name: String::from("main"),
            url: String::from("s3://user:hunter2@backups/main"),
            region: String::from("eu"),
            profile: String::from("grain-32k"),
            state: String::from("ready"),
            claim: 3,
            items: 812,
            points: 40_213,
            catalogue_at: String::new(),
            bytes_stored: 7 << 40,
            sweep: Some(v1::Sweep {
                listed_at: String::from("2026-03-10T02:00:00Z"),
                stored: 6 << 40,
                needed: 5 << 40,
                freed: 1 << 40,
                waits: vec![v1::SweepWait {
                    bytes: 12 << 30,
                    goes_at: String::from("2026-03-11T02:00:00Z"),
                    ..Default::default()
                }],
                ..Default::default()
            }),
            ..Default::default()
        });
        let now = "2026-03-10T12:00:00Z".parse().expect("a time");
        insta::assert_snapshot!(shown.text(now), @"
        vault      main (abababababababababababababababab)
        state      ready
        store      s3://backups/main
        region     eu
        profile    grain-32k
        claim      3
        holds      40 213 points of 812 items, 7.0 TiB stored
        catalogue  none yet
        space      recovery points need 5.0 TiB of 6.0 TiB; 1.0 TiB freed so far
        next       12.0 GiB will be freed in 14 h
        ");
        insta::assert_snapshot!(table(&[shown]), @"
        VAULT  STATE  STORE              ITEMS  POINTS   STORED   TO FREE  CATALOGUE
        main   ready  s3://backups/main    812  40 213  7.0 TiB  12.0 GiB
        ");
    }
}
