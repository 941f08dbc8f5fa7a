//! Creates a vault, or claims an existing one, for a lease.
//!
//! **To create a vault**, the worker uses the id and secret from the lease, so an interrupted attempt can be repeated. A retry finds a vault
//! with that id that our key opens, without points, and with an earlier attempt's claim. The first attempt skips these checks to save round trips.
//! **To take a vault over**, the worker writes a claim above all others, with a new cluster id, and only then reads the vault.
//! Earlier writers write their objects first and check the claims afterwards. So one side always sees the other.
//!
//! A claim that never reaches the log must not stay, because it would needlessly lock out the vault's owner. So a failed attempt withdraws its
//! own claim. Like a restore, the attempt stops when its lease expires by its own clock ([`crate::agent::lease`]).

use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt as _;
use jiff::Timestamp;
use tresor_proto::damage::Damage;
use tresor_proto::v1::report_store_request::Finding;
use tresor_storage::backend::OpenStore;
use tresor_storage::catalogue::Catalogue;
use tresor_storage::chunk::Profile;
use tresor_storage::ids::{ClusterId, ListId};
use tresor_storage::keys::{StretchedPassphrase, Unlock};
use tresor_storage::sweep::List;
use tresor_storage::vault::claim::{self, Claimant, ListedClaim, SETTLING, check_standing};
use tresor_storage::vault::create::{CreatedVault, NewVault, PreparedVault, has_objects, open_header};
use tresor_storage::vault::header::Redundancy;
use tresor_storage::vault::revisions::delete_strays;
use tresor_storage::vault::spares::Spare;
use tresor_storage::vault::{Vault, VaultError, names};
use tresor_storage::{Error, ErrorContext as _, FormatError};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::SessionId;
use tresor_worker_maintenance::sweep::{
    ManifestProbe, doubt_of_former, given_up_by_former, list_of_former, points_of_former,
};
use tresor_worker_pipeline::control::catalogue::{self, read_newest, read_newest_whole};
use tresor_worker_pipeline::damage;
use tresor_worker_pipeline::error::cause;
use tresor_worker_pipeline::home::{PROGRAM, now};

use super::critical_objects::write_spare;
use super::{AttemptSuccess, JobProfile, Mode};
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::{AdoptedPoint, Claimed, FirstSlot, Outcome};
use crate::agent::progress::Stage;
use crate::agent::vaults::{JobVault, Meter};

/// The name of the key slot whose secret a cluster keeps.
const CLUSTER_SLOT: &str = "cluster";
/// The name of the key slot whose secret is in a home's key file.
const HOME_SLOT: &str = "home";
/// The name of the key slot of the key manager given when the vault is created.
const MANAGED_SLOT: &str = "key-manager";
/// The name of the key slot for the passphrase given when the vault is created.
const PASSPHRASE_SLOT: &str = "passphrase";
/// Points per call: a few hundred kilobytes, in one log entry.
pub(super) const BATCH: usize = 500;
/// How long the first request to a store may fail.
const PROBE: Duration = Duration::from_secs(5);
/// Timeout for withdrawing a claim, because the failed attempt must still be reported.
const WITHDRAWING: Duration = Duration::from_secs(60);

pub(super) const PROFILE: JobProfile = JobProfile::new("claim", Mode::NeedsLease);

pub(super) async fn run(job: &Job, make: Option<&FirstSlot>, term: u64) -> Result<AttemptSuccess, JobError> {
    let done = Box::pin(claim(job, make, term)).await?;
    Box::pin(job.reports().survey(&job.lease.vault.url)).await;
    Ok(done)
}

/// Fails within seconds if a store keeps failing, because a person waits. Any answer of the store will do, and a slow one gets its time.
async fn probe(job: &Job, store: &OpenStore) -> Result<(), JobError> {
    let _ = job
        .activity
        .other_meter
        .set(Meter::begin(vec![Arc::clone(&store.counters)]));
    let mut answer = std::pin::pin!(store.backend.length(names::HEADER));
    while tokio::time::timeout(PROBE, &mut answer).await.is_err() {
        if let Some(why) = job.activity.retried_error() {
            let url = store.url.clone();
            return Err(JobError::Unreachable { url, why });
        }
    }
    Ok(())
}

async fn claim(job: &Job, make: Option<&FirstSlot>, term: u64) -> Result<AttemptSuccess, JobError> {
    job.enter(Stage::Claiming);
    let (id, url) = (job.lease.id.job, &job.lease.vault.url);
    let opening = job.vaults.opened_for(id, url, make.is_some());
    let store = job.unless_stopped(opening).await?;
    job.unless_stopped(probe(job, &store)).await?;
    if let Some(slot) = make.filter(|_| job.lease.attempt <= 1) {
        match Box::pin(job.unless_stopped(make_vault(job, &store, slot))).await {
            Ok(made) => {
                write_spare(job, store.backend.as_ref(), &made.keys.revision, made.keys.hash).await;
                return Ok(done(of_making(made.claim, made.header_hash)));
            }
            Err(error) if matches!(vault_error(&error), Some(VaultError::VaultExists { .. })) => {}
            Err(error) => return Err(error),
        }
    }
    let missing = match job
        .unless_stopped(open_header(store.backend.as_ref(), &store.url))
        .await
    {
        Ok(_) => None,
        Err(error) if matches!(vault_error(&error), Some(VaultError::NoVault { .. })) => Some(make.ok_or(error)?),
        // The spare may still open the vault.
        Err(error) if make.is_none() && Spare::may_help(error.kind()) => None,
        Err(error) => return Err(error),
    };
    if let Some(slot) = missing {
        // `VaultExists` means that an earlier attempt was faster, or that the vault has another id.
        let made = Box::pin(job.unless_stopped(make_vault(job, &store, slot))).await;
        if let Err(error) = made
            && !matches!(vault_error(&error), Some(VaultError::VaultExists { .. }))
        {
            return Err(error);
        }
    }
    let vault = job.open_vault().await?;
    // Fail on a read-only key.
    vault.vault.cutter()?;
    job.enter(Stage::Claiming);
    if make.is_some() {
        delete_strays(vault.vault.backend.as_ref(), &vault.keys).await;
        let claim = job.unless_stopped(claim_of_making(&vault)).await?;
        return Ok(done(of_making(claim, vault.header_hash)));
    }
    let others: Vec<String> = job.lease.vault.stores.iter().map(|store| store.url.clone()).collect();
    Box::pin(job.unless_stopped(super::standby::check_term(job, &vault, &others, term))).await?;
    take_over(job, &vault).await
}

pub(in crate::agent) fn vault_error(error: &JobError) -> Option<&VaultError> {
    match error {
        JobError::Worker(tresor_worker_pipeline::error::WorkerError::Storage(error)) => match cause(error) {
            Error::Vault(error) => Some(error),
            _ => None,
        },
        _ => None,
    }
}

fn done(claimed: Claimed) -> AttemptSuccess {
    AttemptSuccess::Report {
        outcome: Outcome::Claimed(claimed),
        counts: Counts::default(),
        report: None,
    }
}

/// The outcome for a newly created vault.
fn of_making(claim: ListedClaim, header: [u8; 32]) -> Claimed {
    Claimed {
        claim,
        header,
        points_unreadable: 0,
        damage: Damage::default(),
        list: None,
        stores: Vec::new(),
    }
}

async fn make_vault(job: &Job, store: &OpenStore, slot: &FirstSlot) -> Result<CreatedVault, JobError> {
    let lease = &job.lease.vault;
    let profile: Profile = match lease.profile.as_str() {
        "" => Profile::default(),
        name => name.parse()?,
    };
    let mut prepared = PreparedVault::new(
        NewVault {
            url: store.url.clone(),
            region: lease.region.clone(),
            profile: profile.name().to_owned(),
            redundancy: Redundancy::Local,
            holder: job.host.clone(),
            now: now(),
            program: PROGRAM.to_owned(),
            settle: SETTLING,
        },
        lease.id,
    );
    let key = lease.key.clone();
    match *slot {
        FirstSlot::Managed(ref managed) => prepared.add_slot(MANAGED_SLOT, Unlock::Managed(key, managed.clone())),
        FirstSlot::Cluster => prepared.add_slot(CLUSTER_SLOT, Unlock::File(key)),
        FirstSlot::Home => prepared.add_slot(HOME_SLOT, Unlock::File(key)),
        FirstSlot::Passphrase { salt, cost } => {
            prepared.add_slot(
                PASSPHRASE_SLOT,
                Unlock::Stretched(StretchedPassphrase { key, salt, cost }),
            );
        }
    }
    let made = Box::pin(prepared.publish(store.backend.as_ref())).await?;
    // In standalone mode, the command warns the user itself.
    if !made.abilities.deletes && matches!(slot, FirstSlot::Cluster | FirstSlot::Managed(_)) {
        tracing::warn!(vault = %lease.id, "the store does not delete objects, so Tresor cannot run garbage collection there");
    }
    Ok(made)
}

/// The claim with which this or an earlier attempt created the vault. Nobody can write under it before the log knows it.
/// So any existing point comes from another writer, and an operator must decide.
async fn claim_of_making(vault: &JobVault) -> Result<ListedClaim, JobError> {
    let backend = vault.vault.backend.as_ref();
    if has_objects(backend, names::POINTS).await? {
        return Err(JobError::NotAsMade {
            url: vault.url.clone(),
            what: String::from("it already contains points"),
        });
    }
    match claim::holder(backend, vault.vault.id).await? {
        // A new vault's header names the cluster that created it.
        Some((listed, Some(_))) if listed.cluster == vault.header.first_cluster => Ok(listed),
        // This claim comes from no attempt to create the vault.
        Some((_, Some(_))) => Err(JobError::NotAsMade {
            url: vault.url.clone(),
            what: String::from("somebody else has taken it over"),
        }),
        Some((listed, None)) => Err(FormatError::Malformed("claim of the vault", "cannot be read"))
            .doing(|| format!("read {}", listed.object_name()))
            .map_err(JobError::from),
        None => Err(VaultError::ClaimGone(String::from("of the making")).into()),
    }
}

/// Who claims, and how long a store needs to list a new claim.
pub(super) fn claimant(job: &Job, vault: &JobVault) -> (Claimant, Duration) {
    let create_only = vault.header.stores.iter().all(|store| store.abilities.create_only);
    let settle = if create_only { Duration::ZERO } else { SETTLING };
    let claimant = Claimant {
        vault: vault.vault.id,
        holder: job.host.clone(),
        now: now(),
        program: PROGRAM.to_owned(),
    };
    (claimant, settle)
}

async fn take_over(job: &Job, vault: &JobVault) -> Result<AttemptSuccess, JobError> {
    let backend = vault.vault.backend.as_ref();
    let (claimant, settle) = claimant(job, vault);
    // Remember the claim before writing it, so that the worker also withdraws a claim whose write got no response.
    let cluster = *job.own_claim.get_or_init(ClusterId::random);
    let claiming = async {
        Ok::<_, JobError>(match Box::pin(number_of_lost_claim(job, vault)).await? {
            Some(lost) => claim::claim_for_site(backend, &claimant, (lost, cluster), false, settle).await?,
            None => claim::take_over(backend, &claimant, cluster, settle).await?,
        })
    };
    let claim = Box::pin(job.unless_stopped(claiming)).await?;
    // ◆ From now on the log trusts only the main store, so only its content counts. Another store may have more points, or delete by a newer
    // pack list. That store is resynced later, and its points are adopted then.
    let main = Vault::in_main(&vault.vault);
    let newest = job.unless_stopped(read_newest_whole(&main)).await?;
    let catalogue = &newest.catalogue;
    let list = job.unless_stopped(list_of_former(&main, catalogue)).await?;
    let points_unreadable = adopt(job, &main, catalogue, list.as_ref()).await?;
    if let Some(list) = &list {
        give_up(job, &main, list).await?;
    }
    inherit(job, catalogue).await?;
    Box::pin(super::accounting::report(job, &main, &newest, list.as_ref())).await?;
    report_doubt(job, catalogue, list.as_ref()).await;
    job.unless_stopped(check_standing(backend, vault.vault.id, claim))
        .await?;
    Ok(done(Claimed {
        claim,
        header: vault.header_hash,
        points_unreadable,
        // Do not rely on anything that the former owner found damaged.
        damage: damage::of_catalogue(catalogue),
        list: list_in_effect(catalogue, list.as_ref()),
        stores: newest.catalogue.stores,
    }))
}

/// The highest claim in the vault's other stores, if this store has lost a claim. A catalogue without its cluster's claim shows that loss.
///
/// The new claim must outrank it. Otherwise the former owner's claim in a replica could fence the new owner.
async fn number_of_lost_claim(job: &Job, vault: &JobVault) -> Result<Option<u64>, JobError> {
    let main = Vault::in_main(&vault.vault);
    let claims = claim::list_claims(main.backend.as_ref()).await?.listed;
    let has_claim = |cluster: ClusterId| claims.iter().any(|claim| claim.cluster == cluster);
    if catalogue::list(&main).await?.iter().all(|id| has_claim(id.cluster)) {
        return Ok(None);
    }
    let stores = read_newest(&main).await?.catalogue.stores;
    let urls = Vec::from_iter(stores.into_iter().map(|store| store.url));
    let answers = super::standby::survey(job, vault, &urls).await;
    Ok(answers.iter().map(|(store, _)| store.claim).max())
}

/// Reports the vault's points to the coordinator. Returns the number of unreadable ones.
async fn adopt(job: &Job, vault: &Vault, catalogue: &Catalogue, list: Option<&List>) -> Result<u64, JobError> {
    let mut unreadable = 0;
    let mut found: Vec<(AdoptedPoint, SessionId)> = Vec::new();
    let mut reads = Box::pin(points_of_former(vault, catalogue, list));
    while let Some(read) = job.unless_stopped(reads.try_next()).await? {
        match read {
            ManifestProbe::Point(point, writer) => {
                // An item's points stay together, because their order depends on all of them.
                if found.len() >= BATCH && found.last().is_some_and(|(last, _)| last.item != point.item) {
                    report_points(job, catalogue, std::mem::take(&mut found)).await?;
                }
                found.push((*point, writer.session));
            }
            ManifestProbe::Unreadable => unreadable += 1,
            ManifestProbe::Gone => {}
        }
    }
    report_points(job, catalogue, found).await?;
    Ok(unreadable)
}

async fn report_points(
    job: &Job,
    catalogue: &Catalogue,
    mut found: Vec<(AdoptedPoint, SessionId)>,
) -> Result<(), JobError> {
    // ◆ A failover holds each point that ties with the one it starts from, even if it arrives later. So ties stay in a vault with a recovery plan.
    if catalogue.site_record.is_empty() {
        break_ties(&mut found);
    }
    let points = Vec::from_iter(found.into_iter().map(|(point, _)| point));
    for points in points.chunks(BATCH) {
        let adopted = job
            .ask("hand over the points of the vault", || {
                job.coordinator.adopt_points(job.lease.id, points)
            })
            .await?;
        tracing::debug!(adopted, read = points.len(), "reported the points of the vault");
    }
    Ok(())
}

/// Gives an item's points of the same second distinct milliseconds, in the order of their sessions.
///
/// Manifests have whole seconds, and the log breaks ties by random ids. Restores and retention would then take an older point for the newest.
fn break_ties(found: &mut [(AdoptedPoint, SessionId)]) {
    found.sort_by_cached_key(|(point, session)| (point.item, point.time.clone(), *session));
    let seconds = found.chunk_by_mut(|(a, _), (b, _)| (a.item, &a.time) == (b.item, &b.time));
    for tied in seconds.filter(|points| points.len() > 1) {
        // No point keeps the whole second, so that this time still selects the newest of them.
        for (millisecond, (point, _)) in (1..).zip(tied) {
            let time = point.time.parse::<Timestamp>();
            if let Ok(time) = time.and_then(|time| time.checked_add(Duration::from_millis(millisecond))) {
                point.time = time.to_string();
            }
        }
    }
}

/// ◆ Reports the former owner's protections. Call this after the adoption of its points, and before the claim is reported.
pub(super) async fn inherit(job: &Job, catalogue: &Catalogue) -> Result<(), JobError> {
    let Catalogue {
        protections,
        cluster_state,
        ..
    } = catalogue;
    let former_state = if protections.is_empty() {
        cluster_state.clone()
    } else {
        Default::default()
    };
    if protections.is_empty() && former_state.is_empty() {
        return Ok(());
    }
    job.ask("hand over the protections of the vault", || {
        job.coordinator.inherit(job.lease.id, protections, &former_state)
    })
    .await
}

/// ◆ A list that is missing stays in effect, so the index answers with no pack. Without any list, it would answer with deleted ones.
pub(super) fn list_in_effect(catalogue: &Catalogue, read: Option<&List>) -> Option<ListId> {
    read.map(|list| list.id).or(catalogue.list)
}

/// Has the store verified if the former owner's catalogue gives a reason.
pub(super) async fn report_doubt(job: &Job, catalogue: &Catalogue, list: Option<&List>) {
    if let Some(why) = doubt_of_former(catalogue, list) {
        job.reports()
            .offer(&job.lease.vault.url, Finding::Suspicion(why.to_owned()))
            .await;
    }
}

/// Drops the points from the log that the former owner gave up.
async fn give_up(job: &Job, vault: &Vault, list: &List) -> Result<(), JobError> {
    let logged = job
        .ask("list the points", || job.coordinator.points(job.lease.id, None))
        .await?;
    let given_up = job.unless_stopped(given_up_by_former(vault, list, logged)).await?;
    for some in given_up.chunks(BATCH) {
        job.ask("report points that were given up", || {
            job.coordinator.drop_points(job.lease.id, some)
        })
        .await?;
    }
    Ok(())
}

/// Withdraws this attempt's claim, if it wrote one. An attempt that ends late must not fence the vault's current owner.
pub(crate) async fn withdraw_claim(job: &Job) {
    let Some(&cluster) = job.own_claim.get() else { return };
    let withdrawing = async {
        let store = job.vaults.opened(&job.lease.vault.url, false).await?;
        claim::withdraw(store.backend.as_ref(), cluster).await?;
        Ok::<_, JobError>(())
    };
    match tokio::time::timeout(WITHDRAWING, withdrawing).await {
        Ok(Ok(())) => tracing::info!(%cluster, "removed the claim of a failed attempt"),
        Ok(Err(error)) => tracing::error!(
            %cluster,
            error = chain(&error),
            "could not remove the claim of a failed attempt; it stops the present writer of the vault"
        ),
        Err(_) => tracing::error!(
            %cluster,
            "could not remove the claim of a failed attempt in time; it stops the present writer of the vault"
        ),
    }
}
