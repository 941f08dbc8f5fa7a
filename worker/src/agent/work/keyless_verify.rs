//! Verifies a store of a vault whose key is not available to this worker now. Checksums need no key.
//!
//! This repairs nothing. The log schedules copy jobs for that as soon as somebody lends the key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tresor_proto::v1::StoreReading;
use tresor_storage::vault::names;
use tresor_storage::verify::{self, Finding, Options, Scope, Target, plan_marks};
use tresor_vocabulary::level::Level;

use super::inspection::{Inspected, reading_of, scrub_share};
use super::{AttemptSuccess, verify as verifying};
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::progress::Stage;

pub(super) async fn verify(job: &Job, number: u16, level: Level) -> Result<AttemptSuccess, JobError> {
    let (id, lease) = (job.lease.id.job, &job.lease.vault);
    let finding = job.vaults.find(id, lease, job.relayed());
    let (copies, meter) = job.unless_stopped(Box::pin(finding)).await?;
    let store = copies.member(number);
    let store = store.ok_or_else(|| JobError::Lease(format!("the vault has no store {number}")))?;
    let logged = job
        .ask("list the points", || job.coordinator.points(job.lease.id, None))
        .await?;
    let options = Options {
        is_copy: number != copies.main().number,
        ..verifying::expect(Scope::Vault, &logged)
    };
    job.enter(Stage::Verifying);
    let mut target = Target::keyless(Arc::clone(&store.backend), lease.id).with_scrub(scrub_share(job));
    if let Some(named) = lease.stores.iter().find(|store| store.number == number) {
        target = verifying::surveyed(job, target, &named.url).await?;
    }
    let progress = job.activity.count_verify();
    let verifying = verify::run_confirmed(&target, level, &options, &progress);
    let mut report = job.unless_stopped(Box::pin(verifying)).await?;
    verifying::check(&report)?;
    // ◆ The log schedules repairs for named packs, and a resync if none is named. Only a resync restores other missing objects.
    let is_beside = |finding: &Finding| finding.kind.is_damage() && names::parse_pack(&finding.object).is_none();
    if !report.findings.iter().any(is_beside) {
        report.marks = plan_marks(&report.findings, &BTreeMap::new(), &BTreeSet::new());
    }
    let reading = job.integrity().map(|told| StoreReading {
        scrubbed: told.scrub.is_some(),
        ..reading_of(&report)
    });
    Ok(Inspected {
        report,
        reading,
        repaired: 0,
    }
    .done(meter.requests(), true))
}
