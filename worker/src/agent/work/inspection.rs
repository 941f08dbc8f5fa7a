//! Verifies one store, repairs it, and describes the result for the damage table. A vault's only store is no special case.
//!
//! ◆ This takes the path of a disaster: the store alone, without the chunk index or the page cache. A repair counts once it was read back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tresor_proto::damage::{Damage, Span};
use tresor_proto::v1::StoreReading;
use tresor_storage::backend::Backend;
use tresor_storage::copy::Sources;
use tresor_storage::vault::claim::check_standing;
use tresor_storage::vault::spares::Spare;
use tresor_storage::vault::{Vault, names};
use tresor_storage::verify::{
    self, DamageSite, Finding, FindingKind, ObjectState, Options, Report, ScrubShare, Target, plan_marks, read_object,
};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::counts::Requests;
use tresor_vocabulary::level::Level;
use tresor_worker_pipeline::damage::{found, is_in, of_packs, pack_of};

use super::critical_objects::{CriticalObjects, write_spare};
use super::derived_objects::{self, is_derived};
use super::store_repair::{StoreRepairer, check_other_copies};
use super::{AttemptSuccess, accounting, verify as verifying};
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::store::VaultStore;
use crate::agent::port::{LoggedPoint, Outcome};
use crate::agent::progress::Stage;
use crate::agent::vaults::JobVault;

/// The damaged objects that a report names: more than the damage table does.
const OBJECTS_NAMED: usize = 1000;

pub(super) struct Inspection<'a> {
    job: &'a Job,
    vault: &'a JobVault,
    url: &'a str,
    /// The vault in this store alone.
    there: Arc<Vault>,
    /// The sources for repairs.
    others: Vec<Arc<dyn Backend>>,
    /// The ranges that the log has for this store.
    recorded: Damage,
}

pub(super) struct Inspected {
    pub(super) report: Report,
    pub(super) reading: Option<StoreReading>,
    /// The objects that were repaired from other stores.
    pub(super) repaired: u64,
}

impl Inspected {
    pub(super) fn done(self, requests: Requests, is_of_vault: bool) -> AttemptSuccess {
        let mut success = verifying::done_after(requests, &self.report, is_of_vault);
        if let AttemptSuccess::Report {
            outcome: Outcome::Findings(findings),
            report: Some(details),
            ..
        } = &mut success
            && let Some(verify) = &mut details.verify
        {
            (findings.reading, verify.repaired) = (self.reading.map(Box::new), self.repaired);
        }
        success
    }
}

impl<'a> Inspection<'a> {
    /// A job that was queued before the vault got its replicas reads from all of them.
    pub(super) fn of_vault(job: &'a Job, vault: &'a JobVault) -> Self {
        let there = if job.lease.vault.stores.len() > 1 {
            Arc::clone(&vault.vault)
        } else {
            Vault::in_main(&vault.vault)
        };
        Self {
            job,
            vault,
            url: &job.lease.vault.url,
            there,
            others: Vec::new(),
            recorded: recorded(job).unwrap_or_else(|| Damage::clone(&vault.damage)),
        }
    }

    pub(super) fn of_replica(job: &'a Job, vault: &'a JobVault, store: &'a VaultStore) -> Result<Self, JobError> {
        let members = vault.vault.copies().map(|copies| copies.members()).unwrap_or_default();
        let (own, others): (Vec<_>, Vec<_>) = members.iter().partition(|member| member.number == store.number);
        let own = own
            .first()
            .ok_or_else(|| JobError::Lease(format!("the vault has no store {}", store.number)))?;
        Ok(Self {
            job,
            vault,
            url: &store.url,
            there: Arc::new(vault.vault.in_store(Arc::clone(&own.backend))),
            others: others.iter().map(|other| Arc::clone(&other.backend)).collect(),
            recorded: recorded(job).unwrap_or_else(|| vault.damage.with(&store.damage)),
        })
    }

    /// Call this before [`Self::run`] lists the store, so that a point created meanwhile is not expected.
    pub(super) async fn expected_points(&self) -> Result<Vec<LoggedPoint>, JobError> {
        let job = self.job;
        job.unless_stopped(Box::pin(accounting::find_missing(job, &self.there)))
            .await?;
        job.ask("list the points", || job.coordinator.points(job.lease.id, None))
            .await
    }

    /// Without a level, this only tests the point in `options`.
    pub(super) async fn run(&self, level: Option<Level>, options: &Options) -> Result<Inspected, JobError> {
        self.job.enter(Stage::Verifying);
        let mut target = Target::opened(Arc::clone(&self.there), None);
        if let Some(level) = level {
            let ends = self.recorded.spans().iter().flat_map(|span| [span.first, span.last]);
            target = verifying::rereading(target, level, &self.recorded)
                .watching(ends.map(pack_of).collect())
                .with_scrub(scrub_share(self.job));
            target = verifying::surveyed(self.job, target, self.url)
                .await?
                .resumable(self.url);
        }
        self.job
            .unless_stopped(Box::pin(self.inspect(
                &target,
                level.unwrap_or(Level::Recipes),
                options,
            )))
            .await
    }

    async fn inspect(&self, target: &Target, level: Level, options: &Options) -> Result<Inspected, JobError> {
        let (job, critical) = (self.job, CriticalObjects::of(self.vault));
        // This verify finds for itself what the opening of the vault has worked around.
        self.vault.vault.take_loss();
        let lost_list = match self.others.is_empty() {
            true => verifying::missing_list(self.vault).await?,
            false => None,
        };
        let mut report = verify::run_confirmed(target, level, options, &job.activity.count_verify()).await?;
        critical.check(self.there.backend.as_ref(), &mut report).await?;
        verifying::check(&report)?;
        verifying::excuse_evicted(&job.lease.vault, &mut report);
        report.findings.extend(lost_list);
        let examined_objects = self.reread_objects(target, &mut report).await?;
        let repaired = Box::pin(self.repair_from_others(target, options, &critical, &mut report)).await?;
        let Some(told) = job.integrity() else {
            return Ok(Inspected {
                report,
                reading: None,
                repaired,
            });
        };
        if let Err(error) = Box::pin(self.repair_alone(told.keeps_versions, &mut report)).await {
            tracing::warn!(error = chain(&error), "could not rebuild damaged objects");
        }
        let mut reading = StoreReading {
            examined: self.examined(&report).to_bytes().into(),
            examined_objects,
            absent: of_packs(report.absent.iter().copied()).to_bytes().into(),
            scrubbed: told.scrub.is_some(),
            ..reading_of(&report)
        };
        // An older pack list stays while a catalogue names it. Nothing can cure its damage, so it gets only a note.
        let in_effect = self.vault.lists.newest.map(|list| list.id);
        reading
            .corrupt_objects
            .retain(|name| names::parse_list(name).is_none_or(|list| Some(list) == in_effect));
        // ◆ Garbage collection keeps a duplicate only while the log knows that the original is lost.
        let named = found(&report.marks);
        report.replaced.retain(|pack| !is_in(&named, *pack));
        report
            .marks
            .damage
            .extend(report.replaced.iter().map(|pack| (*pack, None)));
        reading.missing = missing_packs(&report)
            .with(&of_packs(report.replaced.iter().copied()))
            .to_bytes()
            .into();
        for Finding { object, what, .. } in report.findings.extract_if(.., |finding| is_derived(finding)) {
            reading.harmless -= 1;
            if report.notes.len() < OBJECTS_NAMED {
                report
                    .notes
                    .push(format!("no restore needs {object}, which is damaged: {what}"));
            }
        }
        Ok(Inspected {
            report,
            reading: Some(reading),
            repaired,
        })
    }

    /// Reads the objects that the damage table names. Returns those whose state the findings now show.
    async fn reread_objects(&self, target: &Target, report: &mut Report) -> Result<Vec<String>, JobError> {
        let told = self
            .job
            .integrity()
            .filter(|_| report.level.resolves() && report.findings_more == 0);
        let mut examined = told.map(|told| told.recorded_objects.clone()).unwrap_or_default();
        if report.level == Level::All {
            return Ok(examined);
        }
        examined.retain(|name| names::is_known(name) || [names::KEYS, names::LISTS].contains(&name.as_str()));
        for name in &examined {
            if report.findings.iter().all(|finding| finding.object != *name)
                && read_object(target, name).await? == ObjectState::Corrupt
            {
                report.findings.push(Finding {
                    kind: FindingKind::Corrupt,
                    object: name.clone(),
                    what: String::from("it is still damaged"),
                    spots: vec![DamageSite::Object(name.clone())],
                    harms: Vec::new(),
                });
            }
        }
        Ok(examined)
    }

    /// Takes the repaired objects out of the report, and returns their number.
    async fn repair_from_others(
        &self,
        target: &Target,
        options: &Options,
        critical: &CriticalObjects,
        report: &mut Report,
    ) -> Result<u64, JobError> {
        if self.others.is_empty() {
            return Ok(0);
        }
        let packs_of = |findings: &[Finding]| {
            BTreeSet::from_iter(findings.iter().filter_map(|finding| names::parse_pack(&finding.object)))
        };
        let (damaged, missing) = (packs_of(&report.findings), missing_packs(report));
        let repairer = StoreRepairer {
            sources: Sources {
                vault: self.there.id,
                stores: &self.others,
            },
            target: self.there.backend.as_ref(),
            hashes: &options.manifests,
            critical,
        };
        // These findings name a folder. The repair of one of its objects settles them.
        let (folders, objects): (Vec<_>, Vec<_>) = std::mem::take(&mut report.findings)
            .into_iter()
            .partition(|finding| finding.object.ends_with('/'));
        let repaired;
        (report.findings, repaired) = repairer.mend(objects).await?;
        for finding in folders {
            if read_object(target, &finding.object).await? != ObjectState::Intact {
                report.findings.push(finding);
            }
        }
        let left = packs_of(&report.findings);
        let mended = &damaged - &left;
        // ◆ No copy job replicates a pack with any damage. If its entry shrank, the log would ask for that repair for ever.
        report.examined = &(&report.examined | &mended) - &left;
        report.replaced = &report.replaced - &mended;
        report.marks = verify::Marks {
            damage_beyond: report.marks.damage_beyond,
            ..plan_marks(&report.findings, &BTreeMap::new(), &BTreeSet::new())
        };
        // The damage table has the other copies of the remaining damage read.
        let mut suspects = if self.job.integrity().is_some() {
            mended
        } else {
            damaged
        };
        suspects.retain(|pack| !is_in(&missing, *pack));
        check_other_copies(&self.vault.vault, &self.others, &suspects).await;
        Ok(repaired)
    }

    /// Repairs header and keys from their spare or the spare from them, and rebuilds derived objects.
    async fn repair_alone(&self, keeps_versions: bool, report: &mut Report) -> Result<(), JobError> {
        let (store, keys) = (self.there.backend.as_ref(), &self.vault.keys);
        let Some(claim) = self.job.lease.vault.claim.filter(|_| self.there.copies().is_none()) else {
            return Ok(());
        };
        // ◆ Only the vault's owner writes.
        if let Err(error) = check_standing(store, self.there.id, claim).await {
            report
                .notes
                .push(format!("no job can write to this store: {}", chain(&error)));
            return Ok(());
        }
        let is_critical =
            |finding: &Finding| finding.object == names::HEADER || finding.object.starts_with(names::KEYS);
        if report.findings.iter().any(is_critical)
            && let Some(spare) = Spare::of(store, &keys.revision, keys.hash).await?
        {
            for name in spare.repair(store).await? {
                report.findings.retain(|finding| !name.starts_with(&finding.object));
                report.notes.push(format!("repaired {name} from its spare"));
            }
        }
        write_spare(self.job, store, &keys.revision, keys.hash).await;
        if report.level.resolves() && !keeps_versions {
            let mut rebuilt = BTreeSet::from_iter(derived_objects::rebuild(&self.there, &report.findings).await?);
            rebuilt.extend(derived_objects::delete_corrupt_redirects(&self.there, report).await?);
            report.findings.retain(|finding| !rebuilt.contains(&finding.object));
            report.notes.extend(
                rebuilt
                    .iter()
                    .take(OBJECTS_NAMED)
                    .map(|name| format!("replaced the damaged {name}")),
            );
        }
        Ok(())
    }

    /// A merged range needs a verify that has read all packs between its ends, too.
    fn examined(&self, report: &Report) -> Damage {
        let is_examined = |span: &Span| {
            let (first, last) = (pack_of(span.first), pack_of(span.last));
            report.examined.contains(&first)
                && report.examined.contains(&last)
                && (first == last || report.level.resolves() && report.findings_more == 0)
        };
        self.recorded.spans().iter().copied().filter(is_examined).collect()
    }
}

fn recorded(job: &Job) -> Option<Damage> {
    Damage::from_bytes(&job.integrity()?.recorded).ok()
}

pub(super) fn scrub_share(job: &Job) -> Option<ScrubShare> {
    job.integrity()?.scrub.map(|share| ScrubShare {
        from: share.from_ms,
        until: share.until_ms,
        pack_period: share.pack_period_ms,
        object_period: share.object_period_ms,
    })
}

fn missing_packs(report: &Report) -> Damage {
    let missing = report
        .findings
        .iter()
        .filter(|finding| finding.kind == FindingKind::Missing);
    of_packs(missing.filter_map(|finding| names::parse_pack(&finding.object)))
}

/// The causes of a report's findings, and how many of them affect no point.
pub(super) fn reading_of(report: &Report) -> StoreReading {
    let mut reading = StoreReading {
        missing: missing_packs(report).to_bytes().into(),
        ..StoreReading::default()
    };
    for finding in report.findings.iter().filter(|finding| finding.kind.is_damage()) {
        let is_pack = names::parse_pack(&finding.object).is_some();
        reading.harmless += u64::from(is_derived(finding) || is_pack && report.harms_known && finding.harms.is_empty());
        let objects = match finding.kind {
            FindingKind::Missing => &mut reading.missing_objects,
            _ => &mut reading.corrupt_objects,
        };
        if !is_pack && objects.len() < OBJECTS_NAMED {
            objects.push(finding.object.clone());
        }
    }
    reading
}
