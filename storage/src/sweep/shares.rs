//! Divides the condemned packs among move jobs, so that each job reads only the marks of its own packs.
//!
//! A mark job writes each share's marks once more, as a further section of its step results. Earlier versions ignore those sections.
//!
//! ◆ A pack whose marks are incomplete would be deleted with live data. So a section begins with the packs for which it is complete.
//! A move job that expects other packs, or finds no section, reads all marks of that mark job instead.

use std::path::Path;

use futures::TryStreamExt as _;

use super::marked::{NEEDED, needs_bytes};
use super::step_result::read_section;
use super::{KEPT_MAX, MarkSet, PAPER_TARGET, StepResult, StepResultWriter, read_papers};
use crate::error::Result;
use crate::ids::{ListId, PackId};
use crate::vault::Vault;

/// The most shares: four for each of the most move jobs.
const SHARES_MAX: usize = 256;

/// Locations of the move order that wait in memory, over all shares: 10 MB.
const PLACES_BUFFERED: usize = 1 << 18;

/// The packs that a run may empty, in equal shares. Adjacent packs stay together, as a session wrote them.
#[derive(Debug)]
pub struct MoveShares {
    packs: Vec<PackId>,
    share_packs: usize,
}

impl MoveShares {
    /// `None` if the packs fill no two shares of `packs_min`. Small shares would only turn small packs into other small ones.
    pub fn of(packs: impl Iterator<Item = PackId>, packs_min: usize) -> Option<Self> {
        let mut packs = Vec::from_iter(packs.take(SHARES_MAX * KEPT_MAX));
        packs.sort_unstable();
        let shares = (packs.len() / packs_min).min(SHARES_MAX);
        (shares > 1).then(|| Self {
            share_packs: packs.len().div_ceil(shares),
            packs,
        })
    }

    /// Each share with the number of its section.
    fn sections(&self) -> impl Iterator<Item = (u32, &[PackId])> {
        (1..).zip(self.packs.chunks(self.share_packs))
    }

    fn share_of(&self, pack: PackId) -> Option<usize> {
        self.packs.binary_search(&pack).ok().map(|at| at / self.share_packs)
    }

    /// Writes the sections of a mark job. The move order goes only there, so `marked` loses it.
    pub async fn put(&self, vault: &Vault, attempt: ListId, marked: &mut MarkSet) -> Result<()> {
        let mut writers = Vec::new();
        for (section, packs) in self.sections() {
            let mut writer = StepResultWriter::new(vault, attempt).in_section(section);
            writer.put(&StepResult::Kept(packs.iter().copied().collect())).await?;
            writers.push(writer);
        }
        self.put_needs(&mut writers, marked).await?;
        self.put_order(&mut writers, marked).await?;
        marked.forget_order();
        for writer in writers {
            writer.finish().await?;
        }
        Ok(())
    }

    async fn put_needs(&self, writers: &mut [StepResultWriter<'_>], marked: &MarkSet) -> Result<()> {
        let needs_of = |packs| StepResult::Needs {
            forgotten: NEEDED,
            packs,
        };
        let (mut current, mut buffered, mut bytes) = (0, Vec::new(), 0);
        for needs in marked.needs() {
            // Reading the marks of other packs must not hold this thread for long.
            tokio::task::coop::consume_budget().await;
            let (layer, needs) = needs?;
            let Some(share) = self.share_of(needs.pack).filter(|_| layer == NEEDED) else {
                continue;
            };
            if !buffered.is_empty() && (share != current || bytes >= PAPER_TARGET) {
                writers[current].put(&needs_of(std::mem::take(&mut buffered))).await?;
                bytes = 0;
            }
            (current, bytes) = (share, bytes + needs_bytes(&needs));
            buffered.push(needs);
        }
        if !buffered.is_empty() {
            writers[current].put(&needs_of(buffered)).await?;
        }
        Ok(())
    }

    async fn put_order(&self, writers: &mut [StepResultWriter<'_>], marked: &MarkSet) -> Result<()> {
        let mut buffers = vec![Vec::new(); writers.len()];
        for at in marked.order() {
            let at = at?;
            let Some(share) = self.share_of(at.pack) else { continue };
            buffers[share].push(at);
            if buffers[share].len() * writers.len() >= PLACES_BUFFERED {
                writers[share]
                    .put(&StepResult::Order(std::mem::take(&mut buffers[share])))
                    .await?;
            }
        }
        for (writer, places) in writers.iter_mut().zip(buffers) {
            if !places.is_empty() {
                writer.put(&StepResult::Order(places)).await?;
            }
        }
        Ok(())
    }

    /// Reads the marks of move job `number` of `jobs`. They name no other job's packs.
    pub async fn read(
        &self,
        vault: &Vault,
        marks: &[ListId],
        (number, jobs): (u32, u32),
        (spill, memory): (&Path, usize),
    ) -> Result<MarkSet> {
        let is_own = |share: usize| share % jobs.max(1) as usize == number as usize;
        let own = Vec::from_iter(self.sections().filter(|(section, _)| is_own(*section as usize - 1)));
        let mut marked = MarkSet::new(spill, memory);
        for attempt in marks {
            if take_sections(vault, *attempt, &own, &mut marked).await? {
                continue;
            }
            let mut papers = read_papers(vault, *attempt);
            while let Some(mut paper) = papers.try_next().await? {
                match &mut paper {
                    StepResult::Needs { packs, .. } => {
                        packs.retain(|needs| self.share_of(needs.pack).is_some_and(is_own));
                    }
                    StepResult::Order(places) => places.retain(|at| self.share_of(at.pack).is_some_and(is_own)),
                    _ => continue,
                }
                marked.join(*attempt, paper).await?;
            }
        }
        Ok(marked)
    }
}

/// Returns whether the attempt has written exactly these sections.
async fn take_sections(
    vault: &Vault,
    attempt: ListId,
    sections: &[(u32, &[PackId])],
    marked: &mut MarkSet,
) -> Result<bool> {
    for (section, packs) in sections {
        let mut papers = read_section(vault, attempt, *section);
        match papers.try_next().await {
            Ok(Some(StepResult::Kept(named))) if named.iter().eq(*packs) => {}
            Err(error) if !error.is_missing() && !error.is_unseen() => return Err(error),
            _ => return Ok(false),
        }
        while let Some(paper) = papers.try_next().await? {
            marked.join(attempt, paper).await?;
        }
    }
    Ok(true)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::sweep::PackNeeds;
    use crate::sweep::test_vault::{CLUSTER, TestVault};
    use tresor_vocabulary::ids::SessionId;

    const ATTEMPT: ListId = ListId {
        cluster: CLUSTER,
        begin: 50,
        session: SessionId(51),
    };

    fn needs(marked: &MarkSet) -> Vec<PackNeeds> {
        marked.needs().map(|needs| needs.unwrap().1).collect()
    }

    /// The marks of eight packs, as a mark job writes them that expects `shared` of these packs to move.
    async fn written(shared: usize) -> (TestVault, Vec<PackNeeds>) {
        let stage = TestVault::new();
        let mut marker = stage.marker(stage.options());
        for value in 1..=8 {
            marker
                .item(&[stage.back_up(value.into(), &[value], None).await])
                .await
                .unwrap();
        }
        let mut marked = marker.finish();
        let all = needs(&marked);
        if let Some(shares) = MoveShares::of(all.iter().map(|needs| needs.pack).take(shared), 2) {
            shares.put(&stage.vault, ATTEMPT, &mut marked).await.unwrap();
        }
        let mut writer = StepResultWriter::new(&stage.vault, ATTEMPT);
        for paper in marked.papers() {
            writer.put(&paper.unwrap()).await.unwrap();
        }
        writer.finish().await.unwrap();
        (stage, all)
    }

    async fn read_by(jobs: u32, stage: &TestVault, all: &[PackNeeds]) -> Vec<PackNeeds> {
        let shares = MoveShares::of(all.iter().map(|needs| needs.pack), 2).unwrap();
        let mut found = Vec::new();
        for number in 0..jobs {
            let marked = shares.read(&stage.vault, &[ATTEMPT], (number, jobs), (Path::new(""), usize::MAX));
            found.extend(needs(&marked.await.unwrap()));
        }
        found.sort_by_key(|needs| needs.pack);
        found
    }

    #[tokio::test]
    async fn each_pack_goes_to_one_job_and_more_jobs_read_no_more() {
        let (stage, all) = written(8).await;
        let gets = || tresor_vocabulary::counts::Requests::from(stage.counters.snapshot()).get;
        for jobs in [1, 3, 64] {
            let before = gets();
            assert_eq!(read_by(jobs, &stage, &all).await, all);
            assert_eq!(gets() - before, 4 * 3, "a head, the packs and the marks of each share");
        }
    }

    #[tokio::test]
    async fn marks_without_sections_or_with_other_shares_are_read_whole() {
        for shared in [0, 5, 6] {
            let (stage, all) = written(shared).await;
            assert_eq!(read_by(3, &stage, &all).await, all);
        }
    }

    #[tokio::test]
    async fn few_packs_are_not_divided() {
        let (_, all) = written(0).await;
        assert!(MoveShares::of(all.iter().map(|needs| needs.pack), 5).is_none());
    }
}
