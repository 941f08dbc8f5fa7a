//! Divides a round by the prefixes of packs. The job keeps all other objects.
//!
//! ◆ The whole survey ends before any batch purges, because one foreign change anywhere forbids all purges.
//! ◆ A helper needs the job's pack list. A newer list may rest on a change that the survey did not see.

use std::ops::Range;
use std::sync::OnceLock;

use bytes::Bytes;
use futures::FutureExt as _;

use super::{Round, RoundTotals, Survey};
use crate::backend::{BackendError, History};
use crate::batches::messages::{VersionsResult, VersionsTask};
use crate::batches::{DividedWork, Divider, RunBy, Task, TaskResult, WRONG_KIND};
use crate::error::{Error, FormatError, Result};
use crate::vault::names;

/// Up to this many packs, a batch takes sixteen prefixes: one hexadecimal digit.
const ONE_DIGIT_MAX: usize = 1 << 18;
/// Two workers' readings of the store's clock may differ by this much.
const CLOCK_ERROR_SECONDS: i64 = 60;

/// A round in a store with about so many packs.
pub struct DividedRound<'a> {
    pub round: &'a Round,
    pub divider: &'a Divider,
    pub packs: usize,
}

impl DividedRound<'_> {
    /// As [`Round::survey`].
    pub async fn survey(&self) -> Result<Survey> {
        let mut survey = self.round.survey_with_header(&own_prefixes()).await?;
        let mut work = self.work(None, 0);
        self.divider
            .run(&mut work, &|task| self.round.run_task(task).boxed())
            .await?;
        for result in work.results {
            if survey.foreign == 0 {
                survey.first_foreign = result.first_foreign;
            }
            survey.foreign += result.foreign;
            survey.objects += result.objects;
            survey.bytes += result.bytes;
            survey.bytes_deleted += result.bytes_deleted;
        }
        Ok(survey)
    }

    /// As [`Round::run`]. ◆ A refusal fails the round only after all other objects have their locks.
    pub async fn run(&self, survey: &Survey, shares: u8) -> Result<RoundTotals> {
        let first_refusal = OnceLock::new();
        let refusal = &first_refusal;
        let own = self.round.run_in(&own_prefixes(), survey, shares).await;
        let mut totals = defer_refusal(own.map_err(Error::from), refusal)?.unwrap_or_default();
        let run_here = |task| async move {
            let result = defer_refusal(self.round.run_task(task).await, refusal)?;
            Ok(result.unwrap_or_else(|| TaskResult::Versions(VersionsResult::default())))
        };
        let mut work = self.work(Some(shares), survey.foreign);
        self.divider.run(&mut work, &|task| run_here(task).boxed()).await?;
        for result in work.results {
            totals.extended += result.extended;
            totals.bytes_purged += result.bytes_purged;
        }
        first_refusal.into_inner().map_or(Ok(totals), Err)
    }

    fn work(&self, shares: Option<u8>, foreign: u64) -> PrefixWork {
        let digits = if self.packs <= ONE_DIGIT_MAX { 1 } else { 2 };
        PrefixWork {
            digits,
            prefixes: 0..1 << (4 * digits),
            task: VersionsTask {
                prefix: String::new(),
                basis: self.round.basis(),
                began: self.round.began.as_second(),
                shares: shares.map(u32::from),
                foreign,
            },
            results: Vec::new(),
        }
    }
}

/// Together with `packs/`, these cover every name of a vault.
fn own_prefixes() -> Vec<&'static str> {
    let all = names::KNOWN_PREFIXES.into_iter().chain(["probe/"]);
    all.filter(|prefix| *prefix != names::PACKS).collect()
}

/// Keeps the first refusal for later. An unavailable store ends the round at once.
fn defer_refusal<T>(result: Result<T>, first: &OnceLock<Error>) -> Result<Option<T>> {
    match result {
        Ok(done) => Ok(Some(done)),
        Err(error @ Error::Backend(BackendError::Unavailable(..))) => Err(error),
        Err(error) => {
            let _ = first.set(error);
            Ok(None)
        }
    }
}

impl Round {
    /// A hash of the facts on which a job and its helpers must agree.
    fn basis(&self) -> Bytes {
        let mut hasher = blake3::Hasher::new();
        if let Some(policy) = self.policy {
            hasher
                .update(&[0, policy.is_governance.into()])
                .update(&policy.period.to_le_bytes());
        }
        if let Some(needs) = &self.needs {
            let list = needs.list.as_ref().map(|list| names::list(list.id));
            hasher
                .update(&[1, needs.is_behind.into()])
                .update(list.unwrap_or_default().as_bytes());
        }
        Bytes::copy_from_slice(hasher.finalize().as_bytes())
    }

    /// Runs a batch of another worker's round.
    #[doc(hidden)]
    pub async fn run_batch(mut self, task: Task) -> Result<TaskResult> {
        let Task::Versions(VersionsTask { began, prefix, .. }) = &task else {
            return Err(WRONG_KIND.into());
        };
        if !prefix.starts_with(names::PACKS) {
            return Err(WRONG_KIND.into());
        }
        // ◆ The same URL may lead to another bucket on this host, whose empty listing would pass for extended locks.
        if History::of(&*self.store, names::HEADER).await?.entries.is_empty() {
            return Err(BackendError::NotFound(names::HEADER.into()).into());
        }
        // The round's time counts. A later time than ours could lock objects for too long.
        let ours = self.began.as_second();
        self.began = self
            .began
            .plus_seconds((*began).clamp(0, ours + CLOCK_ERROR_SECONDS) - ours);
        self.run_task(task).await
    }

    async fn run_task(&self, task: Task) -> Result<TaskResult> {
        let Task::Versions(task) = task else {
            return Err(WRONG_KIND.into());
        };
        if task.basis != self.basis() || task.began != self.began.as_second() {
            let why = "the pack list or the lock policy has changed since the round began";
            return Err(BackendError::unavailable("lock", &task.prefix, why).into());
        }
        let prefixes = [task.prefix.as_str()];
        let Some(shares) = task.shares else {
            let (survey, _) = self.survey_in(&prefixes).await?;
            return Ok(TaskResult::Versions(VersionsResult {
                objects: survey.objects,
                bytes: survey.bytes,
                bytes_deleted: survey.bytes_deleted,
                foreign: survey.foreign,
                first_foreign: survey.first_foreign,
                ..VersionsResult::default()
            }));
        };
        let totals = self
            .run_in(&prefixes, &Survey::for_packs(task.foreign), shares as u8)
            .await?;
        Ok(TaskResult::Versions(VersionsResult {
            extended: totals.extended,
            bytes_purged: totals.bytes_purged,
            ..VersionsResult::default()
        }))
    }
}

struct PrefixWork {
    digits: usize,
    prefixes: Range<usize>,
    task: VersionsTask,
    results: Vec<VersionsResult>,
}

impl DividedWork for PrefixWork {
    fn next_task(&mut self, _: usize) -> Option<Task> {
        let (number, digits) = (self.prefixes.next()?, self.digits);
        Some(Task::Versions(VersionsTask {
            prefix: format!("{}{number:0digits$x}", names::PACKS),
            ..self.task.clone()
        }))
    }

    fn accept(&mut self, result: TaskResult, _: RunBy) -> Result<(), FormatError> {
        let TaskResult::Versions(result) = result else {
            return Err(WRONG_KIND);
        };
        self.results.push(result);
        Ok(())
    }
}
