//! Verifies a vault or one of its points, for a lease.

use std::collections::BTreeMap;
use std::sync::Arc;

use tresor_proto::damage::Damage;
use tresor_proto::v1;
use tresor_storage::Error;
use tresor_storage::backend::BackendError;
use tresor_storage::vault::names;
use tresor_storage::verify::{self, DamageSite, Finding, FindingKind, Options, Report, Scope, Target};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::counts::{Counts, Requests};
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::level::Level;
use tresor_worker_pipeline::damage;
use tresor_worker_pipeline::error::WorkerError;

use super::inspection::{Inspected, Inspection, reading_of};
use super::{AttemptSuccess, JobProfile, Mode};
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::{Findings, LeaseVault, LoggedPoint, Outcome, VerifyWork};
use crate::agent::progress::Stage;
use crate::agent::vaults::JobVault;

/// Findings that the log records as text.
const FINDINGS_NAMED: usize = 20;
/// Findings that a waiting client receives in detail, at a few hundred bytes each.
const FINDINGS_DETAILED: usize = 1000;
/// Maximum length of a finding's line, in characters.
const LINE_MAX: usize = 500;
/// Damaged points that are reported: as many as fit in one log entry.
const HARMED_MAX: usize = 10_000;

pub(super) const PROFILE: JobProfile = JobProfile::new("verify", Mode::Fenced);

pub(super) async fn run(job: &Job, work: &VerifyWork) -> Result<AttemptSuccess, JobError> {
    let level = Level::of(&work.level)
        .ok_or_else(|| JobError::Lease(format!("this version knows no verify level {:?}", work.level)))?;
    let vault = job.open_vault().await?;
    let inspected = match work.point {
        Some(point) => {
            let options = options(job, work, point).await?;
            job.enter(Stage::Verifying);
            let (target, progress) = (
                Target::opened(Arc::clone(&vault.vault), None),
                job.activity.count_verify(),
            );
            let mut report = job
                .unless_stopped(Box::pin(verify::run_confirmed(&target, level, &options, &progress)))
                .await?;
            check(&report)?;
            excuse_evicted(&job.lease.vault, &mut report);
            if vault.vault.copies().is_some() && !vault.vault.damage_met().is_empty() {
                let note =
                    "a store has a corrupt copy of these data; a verify of the whole vault repairs it from the others";
                report.notes.push(note.to_owned());
            }
            let reading = job.integrity().map(|_| reading_of(&report));
            Inspected {
                report,
                reading,
                repaired: 0,
            }
        }
        None => {
            let inspection = Inspection::of_vault(job, &vault);
            let options = expect(Scope::Vault, &inspection.expected_points().await?);
            Box::pin(inspection.run(Some(level), &options)).await?
        }
    };
    mark(job, &vault, &inspected.report).await;
    Ok(inspected.done(vault.meter().requests(), work.point.is_none()))
}

/// Lets a verify of recipes also read the packs with known damage, so that it names their points.
///
/// ◆ The log schedules this level after a job's report. Without these reads, the verify would clear the suspicion and leave the points unmarked.
pub(super) fn rereading(target: Target, level: Level, known: &Damage) -> Target {
    if level != Level::Recipes || known.is_empty() {
        return target;
    }
    let known = known.clone();
    target.with_suspect_packs(move |pack| damage::is_in(&known, pack))
}

/// The finding that no store has the pack list in effect. Only the log knows which list that is.
pub(super) async fn missing_list(vault: &JobVault) -> Result<Option<Finding>, Error> {
    let Some(object) = vault.lists.newest.map(|list| names::list(list.id)) else {
        return Ok(None);
    };
    match vault.vault.backend.length(&object).await {
        Err(BackendError::NotFound(..)) => Ok(Some(Finding {
            kind: FindingKind::Missing,
            what: String::from(
                "the pack list is gone; no point needs it, and `tresor vault sweep --now` writes a new one",
            ),
            spots: vec![DamageSite::Object(object.clone())],
            harms: Vec::new(),
            object,
        })),
        _ => Ok(None),
    }
}

/// Prepares the verify of a whole store. Reports its lifecycle rules, and has the verify find its archived packs. Directories have neither.
pub(super) async fn surveyed(job: &Job, target: Target, url: &str) -> Result<Target, JobError> {
    let target = target.with_root_check().with_divider(Some(job.asking().divider()));
    let surveying = async {
        job.reports().survey(url).await;
        if url.starts_with("file:") {
            return Ok::<_, Error>(target);
        }
        let is_suspected = !job.lease.vault.damage.is_empty();
        Ok(target.with_archive_probe(is_suspected))
    };
    job.unless_stopped(surveying).await
}

/// Evicted packs are missing, although the newest pack list still names them. That is an error only if a point needs them.
pub(super) fn excuse_evicted(vault: &LeaseVault, report: &mut Report) {
    let is_evicted = |pack| damage::is_in(&vault.evicted, pack);
    report
        .findings
        .retain(|finding| !finding.harms.is_empty() || !names::parse_pack(&finding.object).is_some_and(is_evicted));
}

/// Fails if the verify was interrupted, or if it met unsupported objects and no damage.
pub(super) fn check(report: &Report) -> Result<(), JobError> {
    if !report.is_complete {
        return Err(WorkerError::Interrupted.into());
    }
    if report.has_unsupported() && !report.has_damage() {
        let what = report
            .findings
            .first()
            .map_or_else(String::new, |finding| finding.object.clone());
        return Err(JobError::Newer(what));
    }
    Ok(())
}

pub(super) fn done(vault: &JobVault, report: &Report, is_of_vault: bool) -> AttemptSuccess {
    done_after(vault.meter().requests(), report, is_of_vault)
}

/// Like [`done`], with the given request counts.
pub(super) fn done_after(requests: Requests, report: &Report, is_of_vault: bool) -> AttemptSuccess {
    let counts = Counts {
        bytes_read: report.checked.bytes,
        requests,
        ..Counts::default()
    };
    AttemptSuccess::Report {
        outcome: Outcome::Findings(findings(report, is_of_vault)),
        counts,
        report: Some(details(report)),
    }
}

/// The report for whoever waits for the job.
pub(super) fn details(report: &Report) -> v1::Report {
    v1::Report {
        verify: Some(verify_report(report, FINDINGS_DETAILED, HARMED_MAX)),
        ..v1::Report::default()
    }
}

async fn options(job: &Job, work: &VerifyWork, point: PointId) -> Result<Options, JobError> {
    let logged = match work.expected {
        Some((item, manifest)) => vec![LoggedPoint {
            point,
            item,
            manifest,
            hidden_at: None,
            given_up: None,
        }],
        None => {
            job.ask("look for the point", || {
                job.coordinator.points(job.lease.id, Some(point))
            })
            .await?
        }
    };
    Ok(expect(Scope::Point(point), &logged))
}

/// Soft-deleted points are expected too, because they can be undeleted until garbage collection.
pub(super) fn expect(scope: Scope, logged: &[LoggedPoint]) -> Options {
    Options {
        scope,
        expected: logged.iter().map(|logged| (logged.item, logged.point)).collect(),
        manifests: logged
            .iter()
            .map(|logged| (logged.point, logged.manifest))
            .collect::<BTreeMap<_, _>>(),
        is_copy: false,
    }
}

/// Marks lost data in the index, so that the next backup stores it again. The findings are reported even if this fails.
async fn mark(job: &Job, vault: &JobVault, report: &Report) {
    let Some(claim) = job.lease.vault.claim.filter(|_| !report.marks.is_empty()) else {
        return;
    };
    let marked = async {
        let index = job.index_for_marks(vault, claim).await?;
        report.marks.apply(index.as_ref()).await.map_err(Error::from)?;
        Ok::<_, JobError>(())
    };
    if let Err(error) = job.unless_stopped(marked).await {
        tracing::warn!(error = chain(&error), "could not note the lost data in the index");
    }
}

/// Builds the detailed report, with at most `findings_max` findings and `harmed_max` damaged points.
pub fn verify_report(report: &Report, findings_max: usize, harmed_max: usize) -> v1::VerifyReport {
    let id = |point: &PointId| point.0.to_vec().into();
    let checked = report.checked;
    let finding = |finding: &Finding| v1::FindingReport {
        kind: finding.kind.word().to_owned(),
        object: finding.object.clone(),
        what: finding.what.clone(),
        points: finding.harms.iter().map(id).collect(),
    };
    let named = report.findings.len().min(findings_max);
    let harmed = report.harmed();
    v1::VerifyReport {
        level: report.level.word().to_owned(),
        objects: checked.packs + checked.small,
        bytes: checked.bytes,
        frames: checked.frames,
        pieces: checked.pieces,
        disks: checked.disks,
        chunks: checked.chunks,
        findings: report.findings[..named].iter().map(finding).collect(),
        findings_more: report.findings_more + (report.findings.len() - named) as u64,
        points_harmed: harmed.iter().take(harmed_max).map(id).collect(),
        points_known: report.harms_known,
        notes: report.notes.clone(),
        repaired: 0,
    }
}

/// The result for the log. The verify of one point says nothing about packs that this point does not need.
fn findings(report: &Report, is_of_vault: bool) -> Findings {
    let named = report.findings.iter().filter(|finding| finding.kind.is_damage());
    let mut harmed: Vec<_> = report.harmed().into_iter().collect();
    let mut what: Vec<String> = named
        .clone()
        .take(FINDINGS_NAMED)
        .map(|finding| format!("{}: {}: {}", finding.kind.word(), finding.object, finding.what))
        .map(|line| line.chars().filter(|c| !c.is_control()).take(LINE_MAX).collect())
        .collect();
    if harmed.len() > HARMED_MAX {
        what.push(format!("{} more points are damaged", harmed.len() - HARMED_MAX));
        harmed.truncate(HARMED_MAX);
    }
    Findings {
        harmed,
        count: named.count() as u64 + report.findings_more,
        what,
        damage: damage::found(&report.marks),
        damage_is_all: is_of_vault && report.names_all_damage(),
        reading: None,
    }
}
