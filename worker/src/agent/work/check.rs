//! Checks that one store alone can restore the points, before another replica is removed.
//!
//! ◆ The log knows only what was written. Since then the store may have been emptied, thinned out by an expiry rule, or unmounted.
//! This reads header, keys, claim and manifests from that store alone, and follows every recipe to its packs. It writes nothing.
//! Before another store is given up, it reads all packs. If the user waives that, it reads only those with known damage.

use std::sync::Arc;

use futures::TryStreamExt as _;
use tresor_proto::damage::Damage;
use tresor_proto::v1::report_store_request::Finding;
use tresor_storage::backend::{Backend, BackendError, ListedObject, uncached};
use tresor_storage::bounds::PACK_MAX;
use tresor_storage::ids::PackId;
use tresor_storage::keys::Unlock;
use tresor_storage::pack::PackShape;
use tresor_storage::vault::claim::check_standing;
use tresor_storage::vault::create::open_header;
use tresor_storage::vault::names;
use tresor_storage::vault::revisions::open_keys;
use tresor_storage::verify::{self, FindingKind, Options, Report, Scope, Target};
use tresor_storage::{Error, ErrorContext as _};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::{VaultId, hex};
use tresor_vocabulary::level::Level;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_pipeline::control::stores::is_there;
use tresor_worker_pipeline::damage::{found, is_in, of_packs};
use tresor_worker_pipeline::error::WorkerError;

use super::store::refuse_empty_folder;
use super::{AttemptSuccess, verify as verifying};
use crate::agent::damage_reports;
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::Work;
use crate::agent::port::store::{LeaseStoreState, VaultStore};
use crate::agent::progress::Stage;
use crate::agent::vaults::JobVault;

/// The report names the points that the store cannot restore.
///
/// ◆ The log marks no point for corruption in one of several stores. So a second pass reads the packs with known damage, and names their points.
/// The log gets only the first pass's findings: it answers them with a resync, which would take a usable store out of service.
pub(super) async fn run(job: &Job, store: &VaultStore) -> Result<AttemptSuccess, JobError> {
    refuse_empty_folder(job, store).await?;
    let vault = job.open_vault().await?;
    let for_log = examine(job, &vault, store, PacksToRead::Within(Damage::default())).await?;
    let known = vault.damage.with(&store.damage);
    // ◆ A resync reads no pack unless the log knows of its damage.
    report_new_corruption(job, store, &known, &for_log).await?;
    let stores = job.lease.vault.stores.iter();
    let suspects = stores.fold(known.clone(), |all, other| all.with(&other.damage));
    let reads_all = job.integrity().is_some_and(|told| told.reads_survivor);
    if suspects.is_empty() && !reads_all {
        return Ok(verifying::done(&vault, &for_log, false));
    }
    let packs = if reads_all {
        PacksToRead::All
    } else {
        PacksToRead::Within(suspects)
    };
    let for_caller = Box::pin(examine(job, &vault, store, packs)).await?;
    report_new_corruption(job, store, &known, &for_caller).await?;
    let mut success = verifying::done(&vault, &for_log, false);
    if let AttemptSuccess::Report { report, .. } = &mut success {
        *report = Some(verifying::details(&for_caller));
    }
    Ok(success)
}

/// The packs that exist and are damaged, even if only in a footer. No copy job would replicate them.
fn corrupt_packs(report: &Report) -> Damage {
    use FindingKind::{Corrupt, Dangling, Foreign, Truncated};
    let corrupt = report
        .findings
        .iter()
        .filter(|finding| matches!(finding.kind, Corrupt | Dangling | Foreign | Truncated));
    of_packs(corrupt.filter_map(|finding| names::parse_pack(&finding.object)))
}

/// ◆ The log may know this corruption only from the leaving store, and forgets that store's damage. Later backups would then inherit it.
/// Returns whether there was any.
async fn report_new_corruption(
    job: &Job,
    store: &VaultStore,
    known: &Damage,
    report: &Report,
) -> Result<bool, JobError> {
    let damage = found(&report.marks);
    let corrupt = corrupt_packs(report);
    let spans = damage.spans().iter().copied();
    let new: Damage = spans
        .filter(|span| corrupt.has(span.first) && !known.has(span.first))
        .collect();
    if new.is_empty() {
        return Ok(false);
    }
    let told = damage_reports::report(job, &job.lease.vault, store.number, &new).await;
    told.map_err(|error| JobError::of_call("report corrupt data", error))?;
    Ok(true)
}

/// Evidence that this attempt has checked a store which needs nothing from the leaving one. Only [`refuse_last_copy`] makes one.
pub(super) struct SurvivorProof<'a> {
    leaving: &'a VaultStore,
}

impl SurvivorProof<'_> {
    pub(super) fn leaving_url(&self) -> &str {
        &self.leaving.url
    }
}

/// ◆ Fails unless some other store needs nothing from the store that will be emptied. Hours may have passed since the removal was checked.
pub(super) async fn refuse_last_copy<'a>(job: &Job, leaving: &'a VaultStore) -> Result<SurvivorProof<'a>, JobError> {
    let last_copy = |why: String| JobError::LastCopy {
        url: leaving.url.clone(),
        why,
    };
    let place = job.vaults.opened(&leaving.url, false).await?.backend;
    let mut why = String::from("no other store is whole");
    let stores = job.lease.vault.stores.iter();
    for other in stores.filter(|other| other.standing == LeaseStoreState::Counts) {
        let lacking = async {
            let vault = job.open_vault().await?;
            // A released log cannot record a waiver, so no bucket is billed for these reads there.
            let packs = match job
                .integrity()
                .map_or(other.url.starts_with("file:"), |told| told.reads_survivor)
            {
                true => PacksToRead::All,
                false => PacksToRead::Within(Damage::default()),
            };
            let report = examine(job, &vault, other, packs).await?;
            let known = vault.damage.with(&other.damage);
            if report_new_corruption(job, other, &known, &report).await? {
                let why = String::from("it has corrupt data, which a removed store may have intact");
                job.reports().offer(&other.url, Finding::Suspicion(why)).await;
            }
            let pair = StorePair {
                vault: vault.vault.id,
                staying: backend_of(&vault, other)?.as_ref(),
                leaving: place.as_ref(),
                damage: known.with(&corrupt_packs(&report)),
            };
            job.unless_stopped(pair.first_lacking(&report)).await
        };
        why = match Box::pin(lacking).await {
            Ok(None) => return Ok(SurvivorProof { leaving }),
            Ok(Some(object)) => format!("store {} lacks {object}", other.url),
            Err(error @ JobError::Worker(WorkerError::Interrupted)) => return Err(error),
            Err(error) => format!("could not check store {}: {}", other.url, chain(&error)),
        };
    }
    Err(last_copy(why))
}

/// A store that stays, and the store that will be emptied.
struct StorePair<'a> {
    vault: VaultId,
    staying: &'a dyn Backend,
    leaving: &'a dyn Backend,
    /// Known damage in the staying store.
    ///
    /// ◆ It says nothing about the leaving store. The log does not count a drained or removed store, so it calls a pack lost that is intact there.
    damage: Damage,
}

impl StorePair<'_> {
    /// Describes an object that the staying store needs from the leaving one. `report` is the verify of the staying store.
    async fn first_lacking(&self, report: &Report) -> Result<Option<String>, Error> {
        if report.findings_more > 0 {
            return Ok(Some(format!("more than {} objects", report.findings.len())));
        }
        for finding in report.findings.iter().filter(|finding| !finding.harms.is_empty()) {
            let pack = names::parse_pack(&finding.object);
            let known = pack.filter(|pack| is_in(&self.damage, *pack));
            if known.is_some() && !holds(Rule::LastCopy) {
                continue;
            }
            // The pack's data may have been moved. Then the other store lacks the object that redirects to the new location.
            for name in std::iter::once(finding.object.clone()).chain(pack.map(names::moved)) {
                // Both stores may have the same damage, which the comparison decides.
                let needs_comparison = known.is_some() && is_there(self.staying, &name).await?;
                if !needs_comparison && self.leaving_has(&name).await? {
                    return Ok(Some(name));
                }
            }
            // ◆ The listing below may omit a pack that points need.
            if let Some(pack) = known
                && self.leaving_has(&finding.object).await?
                && self
                    .may_repair(pack)
                    .await
                    .doing(|| format!("compare {}", finding.object))?
            {
                return Ok(Some(format!("an intact copy of {}", finding.object)));
            }
        }
        let repairable = self.first_repairable().await?;
        Ok(repairable.map(|name| format!("an intact copy of {name}")))
    }

    /// ◆ One 404 proves no absence, so a listing must agree.
    async fn leaving_has(&self, name: &str) -> Result<bool, Error> {
        if is_there(self.leaving, name).await? {
            return Ok(true);
        }
        let Some(slash) = name.rfind('/') else {
            return is_there(self.leaving, name).await;
        };
        let is_meant = |object: ListedObject| std::future::ready(object.name == name);
        let listed = self.leaving.list(&name[..=slash]).try_any(is_meant).await;
        listed.doing(|| format!("look for {name}"))
    }

    /// Compares both copies of each pack with known damage. After a waiver the verify reads no chunks, and misses most of that damage.
    async fn first_repairable(&self) -> Result<Option<String>, Error> {
        if self.damage.is_empty() {
            return Ok(None);
        }
        let mut listing = self.leaving.list(names::PACKS);
        while let Some(object) = listing.try_next().await.doing(|| format!("list {}", names::PACKS))? {
            if let Some(pack) = names::parse_pack(&object.name)
                && is_in(&self.damage, pack)
                && self
                    .may_repair(pack)
                    .await
                    .doing(|| format!("compare {}", object.name))?
            {
                return Ok(Some(object.name));
            }
        }
        Ok(None)
    }

    /// Whether the staying copy is damaged, and the leaving copy differs. Even a damaged copy may have the frames that the other lacks.
    async fn may_repair(&self, pack: PackId) -> Result<bool, BackendError> {
        if !holds(Rule::LastCopy) {
            return Ok(false);
        }
        let name = names::pack(pack);
        let staying = match uncached(self.staying.read(&name, PACK_MAX)).await {
            // The verify has reported each missing pack that a point needs.
            Err(BackendError::NotFound(..)) => return Ok(false),
            Err(BackendError::Unreadable(..)) => return Ok(true),
            read => read?,
        };
        let (vault, bytes) = (self.vault, staying.clone());
        let checked = tresor_runtime::spawn_blocking(move || PackShape::check(vault, pack, &bytes)).await;
        let is_intact = matches!(checked, Ok(Ok(_)));
        Ok(!is_intact && self.leaving.read(&name, PACK_MAX).await? != staying)
    }
}

fn backend_of<'a>(vault: &'a JobVault, store: &VaultStore) -> Result<&'a Arc<dyn Backend>, JobError> {
    let member = vault.vault.copies().and_then(|copies| copies.member(store.number));
    let member = member.ok_or_else(|| JobError::Lease(format!("the vault has no store {}", store.number)))?;
    Ok(&member.backend)
}

enum PacksToRead {
    All,
    Within(Damage),
}

/// Verifies the store's recipes, and the checksums of `packs`.
async fn examine(job: &Job, vault: &JobVault, store: &VaultStore, packs: PacksToRead) -> Result<Report, JobError> {
    let shared = backend_of(vault, store)?;
    let backend = shared.as_ref();
    let (_, hash) = job.unless_stopped(open_header(backend, &store.url)).await?;
    if hash != vault.header_hash {
        return Err(JobError::Header {
            url: store.url.clone(),
            expected: hex(&vault.header_hash),
            found: hex(&hash),
        });
    }
    let unlock = Unlock::Slot(vault.keys.secret().clone());
    job.unless_stopped(open_keys(backend, vault.vault.id, &hash, &unlock))
        .await?;
    job.unless_stopped(check_standing(backend, vault.vault.id, job.claim()?))
        .await?;

    let logged = job
        .ask("list the points", || job.coordinator.points(job.lease.id, None))
        .await?;
    let options = Options {
        is_copy: true,
        ..verifying::expect(Scope::Vault, &logged)
    };
    job.enter(Stage::Verifying);
    let there = Arc::new(vault.vault.in_store(Arc::clone(shared)));
    let target = Target::opened(there, None);
    let (target, level) = match packs {
        PacksToRead::All => (target, Level::All),
        PacksToRead::Within(damage) => (verifying::rereading(target, Level::Recipes, &damage), Level::Recipes),
    };
    let target = verifying::surveyed(job, target, &store.url).await?;
    // ◆ Batches read the job's own store. A job that empties a store examines the others.
    let is_own = matches!(job.lease.work, Work::Store(work) if work.store == store.number);
    let target = if is_own { target } else { target.with_divider(None) };
    let progress = job.activity.count_verify();
    let verifying = Box::pin(verify::run_confirmed(&target, level, &options, &progress));
    let report = job.unless_stopped(verifying).await?;
    verifying::check(&report)?;
    Ok(report)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_storage::backend::Memory;
    use tresor_storage::backend::faulty::{CallKind, Fault, Faulty, Rule};
    use tresor_storage::ids::{ClusterId, PartId, Writer};
    use tresor_storage::verify::Progress;
    use tresor_vocabulary::ids::{PointId, SessionId};

    use super::*;

    #[tokio::test]
    async fn one_wrong_answer_does_not_hide_the_leaving_copy_of_a_needed_pack() {
        let (vault, pack) = (
            VaultId([1; 16]),
            PackId::new(Writer::new(ClusterId(1), SessionId(2), PartId(0)), 0),
        );
        let (name, empty) = (names::pack(pack), Target::keyless(Arc::new(Memory::new()), vault));
        let mut report = verify::run(&empty, Level::Names, &Options::default(), &Progress::default())
            .await
            .unwrap();
        for (kind, wrong_answer) in [
            (FindingKind::Corrupt, Rule::always(Fault::Short).on(CallKind::List)),
            (
                FindingKind::Missing,
                Rule::call(0, Fault::NotFound).on(CallKind::Length),
            ),
        ] {
            let (staying, leaving) = (Memory::new(), Faulty::new(Memory::new(), 0).rule(wrong_answer));
            leaving.create(&name, &["intact".into()]).await.unwrap();
            let mut damage = Damage::default();
            if kind == FindingKind::Corrupt {
                staying.create(&name, &["corrupt".into()]).await.unwrap();
                damage = of_packs([pack]);
            }
            report.findings = vec![verify::Finding {
                kind,
                object: name.clone(),
                what: String::new(),
                spots: Vec::new(),
                harms: vec![PointId([3; 16])],
            }];
            let pair = StorePair {
                vault,
                staying: &staying,
                leaving: &leaving,
                damage,
            };
            assert!(pair.first_lacking(&report).await.unwrap().is_some(), "{kind:?}");
        }
    }
}
