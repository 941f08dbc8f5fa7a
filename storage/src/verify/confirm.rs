//! Reads the objects of findings again. One wrong answer, one short listing and an outage are no damage.

use tresor_vocabulary::level::Level;

use super::examine::Depth;
use super::scan::check_pack;
use super::{Finding, FindingKind, Options, Progress, Report, Target, run, small};
use crate::backend::{BackendError, uncached};
use crate::error::{Error, ErrorContext, Result};
use crate::sweep::ExpectedAbsences;
use crate::vault::names;

/// What a store has under a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectState {
    /// The object passes its checks.
    Intact,
    /// The store says that it has no such object, or has archived it.
    Missing,
    /// The object fails a check.
    Corrupt,
}

/// As [`run`], but verifies once more if a second read contradicts a finding.
/// Fails if the store does not answer that read, or if it contradicts a new finding of the second verify, too.
pub async fn run_confirmed(target: &Target, level: Level, options: &Options, progress: &Progress) -> Result<Report> {
    let report = run(target, level, options, progress).await?;
    if !report.is_complete || !Box::pin(is_contradicted(target, &report.findings)).await? {
        return Ok(report);
    }
    tracing::warn!("the store has contradicted itself; verifying it again");
    let afresh = Target {
        resumes_in: None,
        ..target.clone()
    };
    let second = run(&afresh, level, options, progress).await?;
    let is_one_store = target.vault.as_ref().is_none_or(|vault| vault.copies().is_none());
    let is_confirmed = |finding: &Finding| {
        let is_same = |earlier: &Finding| earlier.object == finding.object && earlier.kind == finding.kind;
        match finding.kind {
            // An outage and a short listing are no damage, however often they return.
            FindingKind::Unreadable => false,
            FindingKind::Missing if is_one_store && !finding.object.ends_with('/') => false,
            _ => report.findings.iter().any(is_same),
        }
    };
    let unconfirmed = Vec::from_iter(second.findings.iter().filter(|finding| !is_confirmed(finding)).cloned());
    if second.is_complete && Box::pin(is_contradicted(target, &unconfirmed)).await? {
        return Err(BackendError::unavailable("verify", "the store", "its answers contradict each other").into());
    }
    Ok(second)
}

async fn is_contradicted(target: &Target, findings: &[Finding]) -> Result<bool> {
    for finding in findings {
        // An intact object may still be the wrong one.
        let is_of_bytes = !matches!(finding.kind, FindingKind::Dangling | FindingKind::Unsupported);
        if is_of_bytes && read_object(target, &finding.object).await? == ObjectState::Intact {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Reads and checks the object of a finding. An outage or a refusal is an error.
pub async fn read_object(target: &Target, name: &str) -> Result<ObjectState> {
    match Box::pin(uncached(is_intact(target, name))).await {
        Ok(true) => Ok(ObjectState::Intact),
        Ok(false) => Ok(ObjectState::Corrupt),
        Err(error) => match FindingKind::of(&error) {
            Some(FindingKind::Missing) => Ok(ObjectState::Missing),
            Some(FindingKind::Unreadable) if is_of_key(&error) => Ok(ObjectState::Corrupt),
            Some(FindingKind::Unreadable) | None => Err(error).doing(|| format!("read {name}")),
            Some(_) => Ok(ObjectState::Corrupt),
        },
    }
}

/// A flipped bit in an object's header names a key that does not exist.
fn is_of_key(error: &Error) -> bool {
    match error {
        Error::While(_, cause) => is_of_key(cause),
        error => matches!(error, Error::Key(_)),
    }
}

async fn is_intact(target: &Target, name: &str) -> Result<bool> {
    let store = target.backend.as_ref();
    if let Some(pack) = names::parse_pack(name) {
        let verdict = check_pack(target, pack, store.length(name).await?, Depth::Checks, None).await?;
        return Ok(verdict.faults.is_empty());
    }
    match (name, &target.vault) {
        (names::KEYS, _) => return crate::vault::create::has_objects(store, names::KEYS).await,
        (names::LISTS, Some(vault)) => drop(ExpectedAbsences::read(vault).await?),
        (names::LISTS, None) => return Ok(false),
        (_, Some(vault)) => small::open(vault, name, &store.read(name, small::LENGTH_MAX).await?)?,
        (_, None) => small::check(target.id, name, &store.read(name, small::LENGTH_MAX).await?)?,
    }
    Ok(true)
}
