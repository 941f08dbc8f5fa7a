//! Reads the objects of findings again. One wrong answer, one short listing and an outage are no damage.

use std::collections::BTreeSet;

use tresor_vocabulary::level::Level;

use super::examine::Depth;
use super::finding::DamageSite;
use super::scan::check_pack;
use super::{Finding, FindingKind, Options, Progress, Report, Target, run, small};
use crate::backend::{BackendError, uncached};
use crate::error::{Error, ErrorContext, Result};
use crate::ids::PackId;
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

/// As [`run`], but verifies once more if a second read contradicts a finding, or shows more damage in its pack.
/// Fails if the store does not answer that read, or if it contradicts a new finding of the second verify, too.
pub async fn run_confirmed(target: &Target, level: Level, options: &Options, progress: &Progress) -> Result<Report> {
    let report = run(target, level, options, progress).await?;
    if !report.is_complete {
        return Ok(report);
    }
    let reread = Box::pin(read_again(target, &report.findings)).await?;
    if reread.is_contradicted {
        tracing::warn!("the store has contradicted itself; verifying it again");
    } else if reread.more_damaged.is_empty() || level.reads() {
        return Ok(report);
    }
    let (known, more_damaged) = (target.is_suspect.clone(), reread.more_damaged);
    let is_suspect = move |pack| more_damaged.contains(&pack) || known.as_ref().is_some_and(|known| known(pack));
    let afresh = Target {
        resumes_in: None,
        ..target.clone().with_suspect_packs(is_suspect)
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
    if second.is_complete && Box::pin(read_again(target, &unconfirmed)).await?.is_contradicted {
        return Err(BackendError::unavailable("verify", "the store", "its answers contradict each other").into());
    }
    Ok(second)
}

/// What a second read of the findings' objects has shown.
#[derive(Default)]
struct Reread {
    is_contradicted: bool,
    /// ◆ Packs with damage that their findings lack. A walk of the recipes reads single frames, but a bad sector may span several.
    more_damaged: BTreeSet<PackId>,
}

async fn read_again(target: &Target, findings: &[Finding]) -> Result<Reread> {
    let mut reread = Reread::default();
    for finding in findings {
        // An intact object may still be the wrong one.
        if matches!(finding.kind, FindingKind::Dangling | FindingKind::Unsupported) {
            continue;
        }
        let (state, spots) = inspect(target, &finding.object).await?;
        reread.is_contradicted |= state == ObjectState::Intact;
        let is_wholly_lost = finding.spots.iter().any(|spot| matches!(spot, DamageSite::Pack(_)));
        let new = spots
            .iter()
            .filter(|spot| !is_wholly_lost && !finding.spots.contains(spot));
        let packs = new.filter_map(DamageSite::pack);
        reread.more_damaged.extend(packs.filter(|pack| !target.suspects(*pack)));
    }
    Ok(reread)
}

/// Reads and checks the object of a finding. An outage or a refusal is an error.
pub async fn read_object(target: &Target, name: &str) -> Result<ObjectState> {
    Ok(inspect(target, name).await?.0)
}

/// As [`read_object`]. Also returns the damaged parts of a pack.
async fn inspect(target: &Target, name: &str) -> Result<(ObjectState, Vec<DamageSite>)> {
    let error = match Box::pin(uncached(damage_in(target, name))).await {
        Ok(spots) if spots.is_empty() => return Ok((ObjectState::Intact, spots)),
        Ok(spots) => return Ok((ObjectState::Corrupt, spots)),
        Err(error) => error,
    };
    let state = match FindingKind::of(&error) {
        Some(FindingKind::Missing) => ObjectState::Missing,
        Some(FindingKind::Unreadable) if is_of_key(&error) => ObjectState::Corrupt,
        Some(FindingKind::Unreadable) | None => return Err(error).doing(|| format!("read {name}")),
        Some(_) => ObjectState::Corrupt,
    };
    Ok((state, Vec::new()))
}

async fn damage_in(target: &Target, name: &str) -> Result<Vec<DamageSite>> {
    if let Some(pack) = names::parse_pack(name) {
        let verdict = check_pack(target, pack, target.backend.length(name).await?, Depth::Checks, None).await?;
        return Ok(Vec::from_iter(verdict.faults.into_iter().map(|fault| fault.spot)));
    }
    let is_intact = is_intact(target, name).await?;
    Ok(Vec::from_iter(
        (!is_intact).then(|| DamageSite::Object(name.to_owned())),
    ))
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
    match (name, &target.vault) {
        (names::KEYS, _) => return crate::vault::create::has_objects(store, names::KEYS).await,
        (names::LISTS, Some(vault)) => drop(ExpectedAbsences::read(vault).await?),
        (names::LISTS, None) => return Ok(false),
        (_, Some(vault)) => small::open(vault, name, &store.read(name, small::LENGTH_MAX).await?)?,
        (_, None) => small::check(target.id, name, &store.read(name, small::LENGTH_MAX).await?)?,
    }
    Ok(true)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::pack::PackShape;
    use crate::seal::FrameKind;
    use crate::sweep::test_vault::TestVault;

    #[tokio::test]
    async fn a_verify_that_meets_one_corrupt_frame_finds_the_others_of_its_pack() {
        let stage = TestVault::new();
        let pack = stage.back_up(1, &[1], None).await.attachments[0].hint.pack;
        let mut bytes = stage.store.objects()[&names::pack(pack)].to_vec();
        let mut frames = PackShape::check(stage.vault.id, pack, &bytes).unwrap().frames;
        frames.retain(|(_, frame)| frame.kind != FrameKind::Footer);
        for (offset, frame) in &frames {
            bytes[*offset as usize + frame.length() - 1] ^= 1;
        }
        stage.store.replace(&names::pack(pack), bytes);
        let target = Target::opened(Arc::clone(&stage.vault), None);
        let (options, progress) = (Options::default(), Progress::default());
        let report = run_confirmed(&target, Level::Recipes, &options, &progress)
            .await
            .unwrap();
        let corrupt = Vec::from_iter(frames.iter().map(|(offset, _)| (pack, Some(*offset))));
        assert_eq!(report.marks.damage, corrupt);
    }
}
