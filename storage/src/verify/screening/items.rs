//! Screens items: first their manifests, and later their recipes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use tresor_vocabulary::ids::{ItemId, PointId};

use super::divide;
use super::ranges::KeyRanges;
use crate::batches::messages::{ItemPoints, ItemsResult, ItemsTask, RecipeWalk, ScreenedItem};
use crate::batches::{DividedWork, RunBy, Task, TaskResult, WRONG_KIND, batch_size, decode_ids, encode_ids};
use crate::error::{FormatError, Result};
use crate::ids::{PackId, Writer};
use crate::manifest::Manifest;
use crate::vault::{Vault, names};
use crate::verify::finding::DamageMap;
use crate::verify::recipes::Walk;
use crate::verify::scan::{Scan, root_packs};
use crate::verify::{DamageSite, Phase, Progress, Target};

/// The most points in a batch, unless one item has more. Each takes 50 bytes of the task, and about 80 of the result.
const BATCH_POINTS_MAX: usize = 2048;
/// With more damaged packs, most items are affected, and the job walks all recipes itself.
const DAMAGED_PACKS_MAX: usize = 1024;

impl Scan<'_> {
    /// Opens all manifests. Each attempt does so again, because it has other suspect writers.
    pub(in crate::verify) async fn screen_manifests(&mut self, suspects: &BTreeSet<Writer>) -> Result<()> {
        let items = self.names.points().keys().copied().collect();
        self.screen_items(items, ItemsPhase::Manifests(suspects)).await
    }

    /// Returns the items whose recipes meet no damage.
    pub(in crate::verify) async fn screen_recipes(&mut self, resolves: bool) -> Result<BTreeSet<ItemId>> {
        let damaged = self.drafts.damaged_packs();
        let is_divided = self.divider.is_some() && damaged.len() <= DAMAGED_PACKS_MAX;
        let walk = RecipeWalk {
            resolves,
            damaged: encode_ids(damaged),
        };
        let screened = &mut self.names.screened;
        if std::mem::replace(&mut screened.walk, hash(&walk)) != screened.walk {
            (screened.walked, screened.totals.disks, screened.totals.chunks) = (KeyRanges::default(), 0, 0);
        }
        if is_divided {
            let items = self.names.points().keys().copied();
            let items = items
                .filter(|item| self.names.screened.has_manifests(*item) && !self.is_walked(*item))
                .collect();
            self.screen_items(items, ItemsPhase::Recipes(walk)).await?;
        }
        let items = self.names.points().keys().copied();
        Ok(items.filter(|item| self.is_walked(*item)).collect())
    }

    /// ◆ The walk of an earlier attempt counts only if this attempt has found the item's roots, too.
    fn is_walked(&self, item: ItemId) -> bool {
        self.names.screened.has_manifests(item) && self.names.screened.walked.contains(&item.0)
    }

    async fn screen_items(&mut self, items: VecDeque<ItemId>, phase: ItemsPhase<'_>) -> Result<()> {
        let Some(divider) = self.divider else { return Ok(()) };
        let (target, progress) = (self.target, self.progress);
        let points: usize = items.iter().map(|item| self.names.points()[item].len()).sum();
        // The sizes of the disks are unknown yet, so each point stands for an equal part of the vault.
        let point_bytes = self.names.pack_totals(|_| true).1 / points.max(1) as u64;
        if matches!(phase, ItemsPhase::Recipes(_)) {
            progress.begin(Phase::Recipes, items.len() as u64, points as u64 * point_bytes);
        }
        let mut work = ItemsWork {
            scan: self,
            items,
            points,
            point_bytes,
            phase,
        };
        divide(divider, target, progress, &mut work).await
    }

    pub(super) fn accept_walked(&mut self, result: &ItemsResult) -> Result<(), FormatError> {
        if result.walk.is_empty() || result.walk != self.names.screened.walk {
            return Ok(());
        }
        for found in &result.intact {
            let item = item_id(&found.item)?;
            let mut later = self.names.points().range((Bound::Excluded(item), Bound::Unbounded));
            let next = later.next().map(|(next, _)| next.0);
            let screened = &mut self.names.screened;
            screened.walked.insert(item.0, next);
            screened.totals.disks += found.disks;
            screened.totals.chunks += found.chunks;
        }
        Ok(())
    }

    fn accept_manifests(&mut self, result: &ItemsResult, suspects: &BTreeSet<Writer>) -> Result<(), FormatError> {
        for found in &result.intact {
            let lacks_root = decode_ids(&found.roots)?.into_iter().any(|pack| self.lacks(pack));
            let is_suspect = decode_ids(&found.writers)?
                .iter()
                .any(|pack| suspects.contains(&pack.writer));
            if !lacks_root && !is_suspect {
                self.names.screened.manifests.insert(item_id(&found.item)?);
            }
        }
        Ok(())
    }
}

enum ItemsPhase<'a> {
    /// The job reads the manifests of these suspect writers itself.
    Manifests(&'a BTreeSet<Writer>),
    Recipes(RecipeWalk),
}

struct ItemsWork<'a, 's> {
    scan: &'a mut Scan<'s>,
    items: VecDeque<ItemId>,
    /// The points of all items of this phase.
    points: usize,
    point_bytes: u64,
    phase: ItemsPhase<'a>,
}

impl DividedWork for ItemsWork<'_, '_> {
    fn next_task(&mut self, workers: usize) -> Option<Task> {
        let size = batch_size(self.points, workers, BATCH_POINTS_MAX);
        let (mut items, mut count) = (Vec::new(), 0);
        while let Some(item) = self.items.front().filter(|_| !self.scan.progress.is_stopped()) {
            let points = self.scan.names.points()[item].keys();
            count += points.len();
            if count > size && !items.is_empty() {
                break;
            }
            let with_hash = |point: &PointId| {
                let hash = self.scan.manifests.get(point).into_iter().flatten();
                Bytes::from_iter(point.0.iter().chain(hash).copied())
            };
            items.push(ItemPoints {
                item: item.0.to_vec().into(),
                points: points.map(with_hash).collect(),
            });
            self.items.pop_front();
        }
        let walk = match &self.phase {
            ItemsPhase::Manifests(_) => None,
            ItemsPhase::Recipes(walk) => Some(walk.clone()),
        };
        (!items.is_empty()).then_some(Task::Items(ItemsTask { items, walk }))
    }

    fn accept(&mut self, result: TaskResult, _: RunBy) -> Result<(), FormatError> {
        let TaskResult::Items(result) = result else {
            return Err(WRONG_KIND);
        };
        if let ItemsPhase::Manifests(suspects) = self.phase {
            return self.scan.accept_manifests(&result, suspects);
        }
        for found in &result.intact {
            let points = self
                .scan
                .names
                .points()
                .get(&item_id(&found.item)?)
                .map_or(0, BTreeMap::len);
            self.scan.progress.skip(1, points as u64 * self.point_bytes);
        }
        self.scan.accept_walked(&result)
    }

    fn checkpoint(&self) -> Option<Bytes> {
        Some(
            self.scan
                .names
                .screened
                .to_checkpoint(self.scan.target.resumes_in.as_ref()?),
        )
    }
}

fn hash(walk: &RecipeWalk) -> Bytes {
    Bytes::copy_from_slice(blake3::hash(&walk.encode_to_vec()).as_bytes())
}

fn item_id(bytes: &[u8]) -> Result<ItemId, FormatError> {
    FormatError::array("batch", bytes, "an item's id has 16 bytes").map(ItemId)
}

/// Runs one batch. It asks no index, so an item that needs the index is left to the job.
pub(super) async fn run(target: &Target, vault: &Arc<Vault>, task: &ItemsTask) -> Result<ItemsResult> {
    let (mut items, mut hashes) = (BTreeMap::<ItemId, Vec<PointId>>::new(), BTreeMap::new());
    for item in &task.items {
        for point in &item.points {
            let (point, hash) = point.split_first_chunk().ok_or(WRONG_KIND)?;
            items.entry(item_id(&item.item)?).or_default().push(PointId(*point));
            hashes.extend(hash.first_chunk().map(|hash| (PointId(*point), *hash)));
        }
    }
    let progress = Progress::default();
    let (mut scan, mut damaged) = (Scan::new(target, &hashes, &progress), DamageMap::default());
    if let Some(walk) = &task.walk {
        scan.list(&[names::MOVED]).await?;
        for pack in decode_ids(&walk.damaged)? {
            damaged.add(&DamageSite::Pack(pack));
        }
    }
    let names = std::mem::take(&mut scan.names);
    let mut walk = Walk::new(Arc::clone(vault), None, &names, &progress, damaged);
    walk.resolves = task.walk.as_ref().is_some_and(|walk| walk.resolves);
    let mut intact = Vec::new();
    for (item, points) in items {
        let manifests = scan.manifests(vault, item, &points).await?;
        let screened = match task.walk {
            _ if manifests.len() < points.len() => None,
            None => Some(of_manifests(&manifests)),
            Some(_) => of_recipes(&mut walk, &manifests).await?,
        };
        let item = item.0.to_vec().into();
        intact.extend(screened.map(|screened| ScreenedItem { item, ..screened }));
    }
    Ok(ItemsResult {
        intact,
        walk: task.walk.as_ref().map(hash).unwrap_or_default(),
    })
}

fn of_manifests(manifests: &[Manifest]) -> ScreenedItem {
    ScreenedItem {
        roots: encode_ids(manifests.iter().flat_map(root_packs)),
        writers: encode_ids(manifests.iter().map(|manifest| PackId::new(manifest.writer, 0))),
        ..ScreenedItem::default()
    }
}

async fn of_recipes(walk: &mut Walk<'_>, manifests: &[Manifest]) -> Result<Option<ScreenedItem>> {
    walk.item(manifests).await?;
    let found = std::mem::take(&mut walk.found);
    Ok(
        (found.faults.is_empty() && found.harms.is_empty() && found.replaced.is_empty()).then(|| ScreenedItem {
            disks: found.disks,
            chunks: found.chunks,
            ..ScreenedItem::default()
        }),
    )
}
