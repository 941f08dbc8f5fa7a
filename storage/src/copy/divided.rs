//! Copies packs and index segments in batches.
//!
//! ◆ A batch reports only the objects that the target has afterwards. Its lease may know other stores and pack lists than the job's lease.
//! So only the job decides that an object is lost, or was deleted on purpose.

use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::Semaphore;

use super::{CopyOutcome, SourceLookup, Sources};
use crate::backend::Backend;
use crate::batches::messages::{CopyResult, CopyTask};
use crate::batches::{
    BATCH_PACKS_MAX, DividedWork, Divider, RunBy, Task, TaskResult, WRONG_KIND, batch_size, decode_ids, encode_ids,
    encode_list,
};
use crate::error::{FormatError, Result};
use crate::ids::PackId;
use crate::index::rebuild::PackList;
use crate::vault::names;

/// Concurrent copies. A pack takes at most 32 MiB of memory, and most index segments are small.
const PACKS_AT_ONCE: usize = 6;
const SEGMENTS_AT_ONCE: usize = 16;

/// Copies between the stores of a vault, for a job or for one of its helpers.
pub struct BatchCopier<'a> {
    pub from: Sources<'a>,
    pub to: &'a dyn Backend,
    /// Gets the length of each uploaded object.
    pub on_upload: &'a (dyn Fn(u64) + Sync),
}

impl BatchCopier<'_> {
    /// Returns the packs that the target has now, roughly in the order of their uploads.
    pub async fn packs(&self, divider: &Divider, packs: &[PackId]) -> Result<Vec<(PackId, CopyOutcome)>> {
        self.divide(divider, packs, false).await
    }

    /// Leaves out the index segments that no source has intact.
    pub async fn segments(&self, divider: &Divider, segments: &[PackId]) -> Result<()> {
        self.divide(divider, segments, true).await.map(drop)
    }

    async fn divide(
        &self,
        divider: &Divider,
        all: &[PackId],
        are_segments: bool,
    ) -> Result<Vec<(PackId, CopyOutcome)>> {
        let mut work = CopyWork {
            total: all.len(),
            rest: all,
            are_segments,
            copied: Vec::new(),
            on_upload: self.on_upload,
        };
        divider.run(&mut work, &|task| self.run(task).boxed()).await?;
        Ok(work.copied)
    }

    /// Runs one batch.
    pub async fn run(&self, task: Task) -> Result<TaskResult> {
        let Task::Copy(task) = task else {
            return Err(WRONG_KIND.into());
        };
        let (name, at_once): (fn(PackId) -> String, _) = match task.are_segments {
            true => (names::index_segment, SEGMENTS_AT_ONCE),
            false => (names::pack, PACKS_AT_ONCE),
        };
        // Otherwise all copies download together and then upload together, and each direction of the link idles half the time.
        let downloads = &Semaphore::new(at_once / 2);
        let copy = |id: PackId| async move {
            let wanted = self.from.wanted(name(id), None);
            let outcome = self.from.bring_in_turn(self.to, &wanted, Some(downloads)).await;
            outcome.map(|outcome| (id, outcome))
        };
        let mut copies = stream::iter(decode_ids(&task.objects)?)
            .map(copy)
            .buffer_unordered(at_once);
        let (mut uploaded, mut present) = (Vec::new(), Vec::new());
        while let Some((id, outcome)) = copies.try_next().await? {
            match outcome {
                CopyOutcome::Put(bytes) => {
                    (self.on_upload)(bytes);
                    uploaded.push((id, bytes));
                }
                CopyOutcome::There => present.push(id),
                CopyOutcome::Missing | CopyOutcome::Damaged => {}
            }
        }
        Ok(TaskResult::Copy(CopyResult {
            uploaded: encode_list(uploaded),
            present: encode_ids(present),
        }))
    }
}

impl Sources<'_> {
    /// As [`Self::object`], for an object that the target most likely lacks. It saves one of three requests there.
    ///
    /// One job publishes all manifests of a store, so these requests bound the speed of a divided copy.
    #[doc(hidden)]
    pub async fn new_object(&self, to: &dyn Backend, name: &str, hash: Option<[u8; 32]>) -> Result<CopyOutcome> {
        let wanted = self.wanted(name.to_owned(), hash);
        if let Ok(SourceLookup::Whole(bytes)) = self.read(&wanted).await
            && to.create(name, std::slice::from_ref(&bytes)).await.is_ok()
        {
            return wanted.read_back(to, &bytes).await;
        }
        // The usual copy checks an existing object, and reports every failure.
        self.bring(to, &wanted).await
    }
}

struct CopyWork<'a> {
    total: usize,
    rest: &'a [PackId],
    are_segments: bool,
    copied: Vec<(PackId, CopyOutcome)>,
    on_upload: &'a (dyn Fn(u64) + Sync),
}

impl DividedWork for CopyWork<'_> {
    fn next_task(&mut self, workers: usize) -> Option<Task> {
        let size = batch_size(self.total, workers, BATCH_PACKS_MAX);
        let batch = self.rest.chunks(size).next()?;
        self.rest = &self.rest[batch.len()..];
        Some(Task::Copy(CopyTask {
            objects: encode_ids(batch.iter().copied()),
            are_segments: self.are_segments,
        }))
    }

    fn accept(&mut self, result: TaskResult, by: RunBy) -> Result<(), FormatError> {
        let TaskResult::Copy(result) = result else {
            return Err(WRONG_KIND);
        };
        for (id, length) in PackList::decode(&result.uploaded)?.iter() {
            self.copied.push((id, CopyOutcome::Put(length.into())));
            if by == RunBy::Helper {
                (self.on_upload)(length.into());
            }
        }
        let present = decode_ids(&result.present)?.into_iter();
        self.copied.extend(present.map(|id| (id, CopyOutcome::There)));
        Ok(())
    }
}
