//! Replicates a store's backlog from the log: first the packs of each row, then the manifests of its points.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use tresor_storage::copy::{CopyOutcome, DuplicateSearch, NeededPacks, Sources};
use tresor_storage::ids::PackId;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::{Vault, names};
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_lease::port::LoggedPoint;
use tresor_worker_lease::port::store::LeaseBacklogRow;
use tresor_worker_pipeline::control::manifests::read_logged;
use tresor_worker_pipeline::control::stores::is_there;
use tresor_worker_pipeline::error::WorkerError;

use super::{Copier, OBJECTS, PACKS};

/// Most rows between two progress reports.
const ROWS: usize = 64;
/// Concurrent manifests of a divided job, whose helpers wait meanwhile. This uses all requests that the source and the target allow.
const MANIFESTS_DIVIDED: usize = 64;
/// Packs between two progress reports: about 10 GB.
pub(super) const PACKS_A_STEP: usize = 320;
/// Size of the cache of packs that are known to be in the target store.
const SEEN_MAX: usize = 1 << 18;

impl Copier<'_> {
    /// ◆ Whether manifests may be published. The data of a skipped pack are where a pack list moved them.
    /// Only the row of a list at least as new brings the objects that redirect there.
    pub(super) fn may_show(&self) -> bool {
        self.reached.passed <= self.reached.level.max(self.listed) || !holds(Rule::Defer)
    }

    pub(super) async fn work_off(&mut self) -> Result<(), WorkerError> {
        let (mut waiting, mut seen) = (Vec::new(), BTreeSet::new());
        let mut after = self.reached.level;
        loop {
            let mut rows = VecDeque::from(self.engine.port.owed(after).await?);
            if rows.is_empty() {
                break;
            }
            loop {
                self.plan_workers(rows.iter().map(own_packs).sum()).await;
                let Some(step) = next_step(&mut rows, self.step_factor()) else {
                    break;
                };
                let last = step.last().map_or(after, |row| row.index);
                if step.iter().any(|row| row.is_list && !self.knows_list(row.index)) {
                    // The next lease includes this pack list. Progress so far is already reported.
                    // ◆ The coordinator also sends such a row after it has dropped this store's backlog.
                    return Ok(());
                }
                self.bring(&step, &mut seen).await?;
                (after, self.reached.done) = (last, self.reached.done.max(last));
                waiting.extend(step.into_iter().flat_map(|row| row.points));
                if self.may_show() {
                    self.show(std::mem::take(&mut waiting)).await?;
                    self.reached.level = self.reached.done;
                }
                self.report().await?;
            }
        }
        if !self.may_show() {
            // The pack list's row is done, or this store had none. The store now has all moved data.
            self.take_list().await?;
        }
        if self.may_show() {
            self.show(waiting).await?;
            // The backlog is also empty up to the pack list.
            self.reached.done = self.reached.done.max(self.listed);
            self.reached.level = self.reached.done;
        }
        Ok(())
    }

    fn knows_list(&self, counted: u64) -> bool {
        self.list.as_ref().is_some_and(|list| list.at >= counted)
    }

    /// Copies all objects of `rows` except manifests. `seen` are packs known to be in the target store.
    async fn bring(&mut self, rows: &[LeaseBacklogRow], seen: &mut BTreeSet<PackId>) -> Result<(), WorkerError> {
        if seen.len() > SEEN_MAX {
            seen.clear();
        }
        let is_new = |row: &&LeaseBacklogRow| row.index > self.reached.done;
        let (mut packs, mut segments, mut last) = (Vec::new(), Vec::new(), None);
        for row in rows.iter().filter(is_new) {
            // ◆ Also copy the packs of discarded points: later points may have inherited from them.
            if row.points.is_empty() && !row.is_list && !holds(Rule::Every) {
                continue;
            }
            for part in &row.placed.parts {
                packs.extend((0..part.packs).map(|seq| PackId::new(part.writer, seq)));
                segments.extend((0..part.segments).map(|seq| PackId::new(part.writer, seq)));
                last = part
                    .packs
                    .checked_sub(1)
                    .map(|seq| PackId::new(part.writer, seq))
                    .or(last);
            }
            // ◆ These packs may appear in no other row: the sessions that wrote them need not have committed anything.
            for run in row.placed.relies.iter().filter(|_| holds(Rule::Tell)) {
                let relied = (0..run.count).map(|more| PackId::new(run.first.writer, run.first.seq + more));
                packs.extend(relied.filter(|pack| !seen.contains(pack)));
            }
        }
        for (pack, copied) in self.copy_packs(packs).await? {
            if self.take_pack(pack, copied).await? {
                seen.insert(pack);
            }
        }
        self.copy_segments(&segments).await?;
        self.last = last.filter(|pack| seen.contains(pack)).or(self.last);
        if rows.iter().any(|row| row.is_list) {
            self.take_list().await?;
        }
        Ok(())
    }

    /// Copies packs, in any order.
    pub(super) async fn copy_packs(
        &self,
        packs: impl IntoIterator<Item = PackId>,
    ) -> Result<Vec<(PackId, CopyOutcome)>, WorkerError> {
        let (sources, target) = (self.sources(), self.target());
        let mut packs = Vec::from_iter(packs);
        let mut copied = self.copy_in_batches(&mut packs).await?;
        let copies = packs.into_iter().map(|pack| {
            let sources = &sources;
            async move {
                let copied = sources.pack(target, pack).await?;
                if let CopyOutcome::Put(bytes) = copied {
                    self.count_upload(bytes);
                }
                Ok::<_, WorkerError>((pack, copied))
            }
        });
        let copies = stream::iter(copies).buffer_unordered(PACKS);
        copied.extend(copies.try_collect::<Vec<_>>().await?);
        Ok(copied)
    }

    /// Copies small objects, in any order. Returns how many have no intact copy in any store.
    pub(super) async fn copy_objects(&self, names: Vec<String>) -> Result<usize, WorkerError> {
        self.copy_from(&self.sources(), names).await
    }

    pub(super) async fn copy_from(&self, sources: &Sources<'_>, names: Vec<String>) -> Result<usize, WorkerError> {
        let target = self.target();
        let copies = stream::iter(names).map(|name| async move { sources.object(target, &name, None).await });
        let copies = copies.buffer_unordered(OBJECTS);
        let copied: Vec<CopyOutcome> = copies.try_collect().await?;
        let lost = copied
            .iter()
            .filter(|copy| matches!(copy, CopyOutcome::Missing | CopyOutcome::Damaged));
        Ok(lost.count())
    }

    /// Publishes the manifests of points whose packs are already copied.
    pub(super) async fn show(&mut self, points: Vec<LoggedPoint>) -> Result<(), WorkerError> {
        let mut whole = Vec::with_capacity(points.len());
        let search = DuplicateSearch::new(Arc::clone(&self.there), self.lacking.clone(), &self.engine.spill);
        for logged in points {
            match !self.lacking.is_empty() && self.needs_lost(&logged, &search).await? {
                true => self.harmed.insert(logged.point),
                false => whole.push(logged),
            }
        }
        let (sources, target) = (self.sources(), self.target());
        let is_divided = self.workers > 1;
        let puts = whole.iter().map(|logged| {
            let (sources, name) = (&sources, names::point(logged.item, logged.point));
            async move {
                match is_divided {
                    true => Box::pin(sources.new_object(target, &name, Some(logged.manifest))).await,
                    false => sources.object(target, &name, Some(logged.manifest)).await,
                }
            }
        });
        let puts =
            stream::iter(puts.collect::<Vec<_>>()).buffered(if is_divided { MANIFESTS_DIVIDED } else { OBJECTS });
        let put: Vec<CopyOutcome> = puts.try_collect().await?;
        for (logged, copied) in whole.iter().zip(put) {
            if matches!(copied, CopyOutcome::Put(_) | CopyOutcome::There) {
                // An earlier check may have missed an object that has arrived since.
                self.harmed.brought(logged.point)?;
            } else if self.engine.port.counts(logged.point).await? {
                // The point was not discarded in the meantime.
                tracing::error!(point = %logged.point, "no store has the manifest of this point whole");
                self.harmed.insert(logged.point);
            }
        }
        Ok(())
    }

    /// Whether a point needs a pack that the target lacks and that no store has intact, and duplicates do not replace that pack.
    async fn needs_lost(&self, logged: &LoggedPoint, search: &DuplicateSearch) -> Result<bool, WorkerError> {
        let vault = &self.engine.vault;
        let manifest = match read_logged(vault, logged.item, logged.point, &logged.manifest).await {
            Ok(manifest) => manifest,
            // ◆ The next read may succeed, and would publish the point unchecked. Only a discarded point may lack its manifest.
            Err(error) if error.is_lost() => return Ok(self.engine.port.counts(logged.point).await?),
            Err(error) => return Err(error.into()),
        };
        match self.needed(vault).by(&manifest).await {
            Ok(needed) if !needed.iter().any(|pack| self.lacking.contains(pack)) => Ok(false),
            Ok(_) => Ok(!Box::pin(self.restores_from_duplicates(&manifest, search)).await?),
            Err(error) if error.is_lost() => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    /// Whether the target alone restores a point whose hints lead into lost packs.
    ///
    /// ◆ The point's row does not name the packs of the duplicates. So the target may lack one of them, or be about to delete it.
    async fn restores_from_duplicates(&self, point: &Manifest, search: &DuplicateSearch) -> Result<bool, WorkerError> {
        let Some(packs) = search.packs_for(point).await? else {
            return Ok(false);
        };
        for pack in packs {
            if self.is_explained(pack) || !is_there(self.target(), &names::pack(pack)).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(super) fn needed(&self, vault: &Arc<Vault>) -> NeededPacks {
        NeededPacks::new(Arc::clone(vault), &self.engine.spill)
    }
}

fn own_packs(row: &LeaseBacklogRow) -> usize {
    row.placed.parts.iter().map(|part| part.packs as usize).sum()
}

/// Takes the rows of the next step, which is `factor` times as large as usual. The row of a pack list ends a step.
fn next_step(rows: &mut VecDeque<LeaseBacklogRow>, factor: usize) -> Option<Vec<LeaseBacklogRow>> {
    let (mut step, mut packs) = (Vec::new(), 0);
    while let Some(row) = rows.pop_front() {
        packs += own_packs(&row);
        let is_last = row.is_list || packs >= factor * PACKS_A_STEP || step.len() + 1 >= factor * ROWS;
        step.push(row);
        if is_last {
            break;
        }
    }
    (!step.is_empty()).then_some(step)
}

#[cfg(test)]
mod tests {
    use tresor_storage::backend::{AttemptPlacement, WriterOutput};
    use tresor_storage::ids::{ClusterId, PartId, Writer};
    use tresor_vocabulary::ids::SessionId;

    use super::*;

    fn row(index: u64, packs: u32, is_list: bool) -> LeaseBacklogRow {
        let writer = Writer::new(ClusterId(7), SessionId(index), PartId(1));
        let part = WriterOutput {
            writer,
            packs,
            segments: 1,
        };
        LeaseBacklogRow {
            index,
            points: Vec::new(),
            placed: AttemptPlacement {
                parts: vec![part],
                ..AttemptPlacement::default()
            },
            is_list,
        }
    }

    #[test]
    fn steps_end_with_a_list_and_when_they_are_large() {
        let mut rows: VecDeque<LeaseBacklogRow> = (1..=70).map(|index| row(index, 1, index == 3)).collect();
        rows.push_back(row(71, 400, false));
        rows.push_back(row(72, 1, false));
        let steps = std::iter::from_fn(|| next_step(&mut rows, 1));
        let steps: Vec<(usize, u64)> = steps.map(|step| (step.len(), step[step.len() - 1].index)).collect();
        assert_eq!(steps, [(3, 3), (64, 67), (4, 71), (1, 72)]);
    }
}
