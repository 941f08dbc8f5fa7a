//! Verifies a vault: is everything there and undamaged, and can every recovery point be read?
//!
//! | level | reads | needs | finds |
//! |---|---|---|---|
//! | `names` | lists; with keys, index segments | nothing | objects that are missing; with keys, packs of another length than listed |
//! | `checks` | every byte | nothing | the above; truncated, flipped and swapped bytes, by lengths and checksums |
//! | `contents` | every byte | `K_data` | the above; any other mismatch with an id or location: every frame is decrypted, every chunk id recomputed |
//! | `recipes` | lists, manifests, recipes, footers | `K_meta` | what `names` finds; missing chunks that recipes need. Chunks are not read |
//! | `all` | every byte | `K_data` | everything that the others find |
//!
//! The caller adds what only it can know: [`Options::expected`] names the points that must exist.
//!
//! Damage is a [`Finding`], never an error. With keys, each finding names the recovery points that it affects. For that, the
//! recipes are walked once, if any pack has damage. Unknown versions are findings of their own kind, and not damage. A harmless
//! anomaly becomes a note. Give [`Report::marks`] to the index, so that the next backup stores lost data again.
//!
//! A gap in the numbers of a writer's packs is damage in two cases. Either the writer made a recovery point, because
//! then it had waited for all packs. Or more packs are missing than it sent at once. Otherwise the writer was
//! interrupted, and a note says so. If a writer's last packs are missing, only an index segment or a recipe shows it.
//!
//! Garbage collection deletes packs, even during a verify. The newest pack list tells which packs are missing for that reason.
//!
//! Read `finding`, `names`, `examine` (pure), then `scan`, `recipes`, `marks`. `screening` divides the verify of a large vault.

mod confirm;
mod examine;
mod finding;
mod lengths;
mod marks;
mod names;
mod progress;
mod recipes;
mod scan;
mod screening;
mod scrub;
pub(crate) mod small;
mod target;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use tresor_vocabulary::ids::{ItemId, PointId};

use crate::backend::uncached;
use crate::error::Result;
use crate::ids::PackId;
use crate::keys::KeyError;
use crate::survey::{ProbedPacks, archived_among};
use crate::vault::names as object_names;

pub use finding::{DamageSite, FINDINGS_MAX, Finding, FindingKind};
pub use marks::{LOST_MAX, Marks, plan_marks};
pub use progress::{Phase, Progress, ProgressSnapshot};

#[doc(hidden)]
pub use confirm::{ObjectState, read_object, run_confirmed};
use recipes::{RecipeWalkResult, Walk};
use scan::Scan;
#[doc(hidden)]
pub use screening::run_batch;
#[doc(hidden)]
pub use scrub::ScrubShare;
pub use target::Target;

#[doc(hidden)]
pub use crate::released::verify::*;
// A released version had this path.
#[doc(hidden)]
pub use tresor_vocabulary::level::Level;

/// The part of a vault to verify.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Scope {
    /// The whole vault.
    #[default]
    Vault,
    /// One pack; recipes are resolved as far as they lead into it.
    Pack(PackId),
    /// The points of an item and the packs that they need. Needs keys.
    Item(ItemId),
    /// One point and the packs that it needs. Needs keys.
    Point(PointId),
}

/// The options of a verify.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The part of the vault to verify.
    pub scope: Scope,
    /// Points that must exist, according to the caller.
    pub expected: Vec<(ItemId, PointId)>,
    /// The BLAKE3 hashes of manifests, if the caller knows them. A manifest that is read and has another hash is a finding.
    pub manifests: BTreeMap<PointId, [u8; 32]>,
    /// The store is a replica that copy jobs fill. They copy only needed data, so it lacks packs of interrupted sessions.
    pub is_copy: bool,
}

/// Counts of the objects and bytes that a verify checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct VerifyTotals {
    /// Packs read.
    pub packs: u64,
    /// Frames with correct checksums.
    pub frames: u64,
    /// Chunks and recipe nodes whose ids were recomputed.
    pub pieces: u64,
    /// Manifests, index segments, key revisions and other small objects.
    pub small: u64,
    /// Disks whose recipes were walked.
    pub disks: u64,
    /// Chunk references in recipes, counted once per lookup.
    pub chunks: u64,
    /// Bytes of objects read whole.
    pub bytes: u64,
}

/// The result of a verify.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The level that was run.
    pub level: Level,
    /// One finding per object and kind, ordered by object.
    pub findings: Vec<Finding>,
    /// The number of findings dropped beyond [`FINDINGS_MAX`] spots.
    pub findings_more: u64,
    /// Harmless anomalies.
    pub notes: Vec<String>,
    /// How much was checked.
    pub checked: VerifyTotals,
    /// Whether every finding names all affected points. This needs keys and a complete run.
    pub harms_known: bool,
    /// Whether the verify ran to its end without being stopped.
    pub is_complete: bool,
    /// Damage to record in the index.
    pub marks: Marks,
    /// The watched packs whose damage `marks` has completely. Each was read, or garbage collection has deleted it and no recipe needs it.
    #[doc(hidden)]
    pub examined: BTreeSet<PackId>,
    /// The examined packs that the store does not have.
    #[doc(hidden)]
    pub absent: BTreeSet<PackId>,
    /// Packs in which recipes expect pieces that only duplicates have.
    #[doc(hidden)]
    pub replaced: BTreeSet<PackId>,
}

impl Report {
    /// Whether anything is damaged.
    pub fn has_damage(&self) -> bool {
        self.findings_more > 0 || self.findings.iter().any(|finding| finding.kind.is_damage())
    }

    /// Whether something was written by a newer version.
    pub fn has_unsupported(&self) -> bool {
        self.findings
            .iter()
            .any(|finding| finding.kind == FindingKind::Unsupported)
    }

    /// Whether [`Self::marks`] name all damage in the checked objects: everything was read, and no finding was dropped.
    /// Then everything that they do not name is good.
    pub fn names_all_damage(&self) -> bool {
        let is_unread = |finding: &Finding| matches!(finding.kind, FindingKind::Unreadable | FindingKind::Unsupported);
        self.level == Level::All
            && self.is_complete
            && self.findings_more == 0
            && !self.marks.is_cut
            && !self.findings.iter().any(is_unread)
    }

    /// All damaged points.
    pub fn harmed(&self) -> BTreeSet<PointId> {
        self.findings
            .iter()
            .filter(|finding| finding.kind.is_damage())
            .flat_map(|finding| finding.harms.iter().copied())
            .collect()
    }
}

/// Verifies a vault. Read-only; holds at most a few packs in memory. Cancel safe; [`Progress::stop`] keeps the findings so far.
///
/// # Errors
/// [`Kind::Denied`](tresor_vocabulary::failure::Kind::Denied) if the level needs missing keys, and other errors that
/// are not damage, such as a missing permission or an unreachable store.
pub async fn run(target: &Target, level: Level, options: &Options, progress: &Progress) -> Result<Report> {
    // Boxed, so that this crate compiles it, and not each crate that awaits it.
    #[inline(never)]
    fn boxed<'a>(
        target: &'a Target,
        level: Level,
        options: &'a Options,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Report>> {
        Box::pin(uncached(run_all_phases(target, level, options, progress)))
    }
    boxed(target, level, options, progress).await
}

async fn run_all_phases(target: &Target, level: Level, options: &Options, progress: &Progress) -> Result<Report> {
    let is_narrow = matches!(options.scope, Scope::Item(_) | Scope::Point(_));
    if target.vault.is_none() && (level.needs_keys() || is_narrow) {
        let why = if is_narrow {
            "only recipes tell which packs a point needs".to_owned()
        } else {
            format!("level {level} opens objects")
        };
        return Err(KeyError::None(target.id.to_string(), why).into());
    }
    let mut scan = Scan::new(target, &options.manifests, progress);
    progress.begin(Phase::Names, 0, 0);
    list(&mut scan, level, options).await?;
    let mut points = chosen_points(&scan, options.scope);
    for (item, point) in &options.expected {
        let is_chosen = match options.scope {
            Scope::Item(only) => only == *item,
            Scope::Point(only) => only == *point,
            _ => true,
        };
        if is_chosen && !points.get(item).is_some_and(|points| points.contains(point)) {
            let spot = DamageSite::Object(object_names::point(*item, *point));
            scan.missing(spot.clone(), "the point was made and not removed");
            scan.drafts.harm(&spot, *point);
        }
    }
    let mut references = BTreeSet::new();
    let mut is_walked = false;

    if is_narrow {
        let found = walk(&mut scan, &points, level.resolves(), None, true).await?;
        let reached = found.reached.clone().unwrap_or_default();
        take(&mut scan, found, &mut references);
        for pack in reached {
            scan.find(DamageSite::Pack(pack), "a recipe needs it").await?;
        }
    }
    if level.reads() && !progress.is_stopped() {
        let small = match options.scope {
            Scope::Vault => unscreened_small(&mut scan),
            Scope::Pack(_) => Vec::new(),
            Scope::Item(_) | Scope::Point(_) => {
                let lengths = scan.names.points();
                let chosen = points
                    .iter()
                    .flat_map(|(item, points)| points.iter().map(move |point| (*item, *point)));
                chosen
                    .map(|(item, point)| (object_names::point(item, point), lengths[&item][&point]))
                    .collect()
            }
        };
        scan.check_small(small, level).await?;
        let (packs, bytes) = scan.screened_packs();
        scan.checked.packs += packs;
        scan.checked.bytes += bytes;
        let rest = scan
            .names
            .packs()
            .filter(|(pack, _)| !scan.names.screened.has_pack(*pack))
            .collect();
        scan.check_packs(rest, level).await?;
    } else if !progress.is_stopped() {
        read_selected(&mut scan).await?;
        if let Some(share) = target.scrub.filter(|_| !level.resolves() && !progress.is_stopped()) {
            // ◆ Backups and garbage collection read recipes from a cache, so only this shows that they rot.
            let due = points_to_scrub(&mut scan, share, &points).await?;
            let found = Box::pin(walk(&mut scan, &due, false, None, false)).await?;
            take(&mut scan, found, &mut references);
        }
    }
    let checks_roots = target.checks_roots && options.scope == Scope::Vault;
    let resolves_now = match level.resolves() {
        true => !is_narrow,
        false => checks_roots && scan.lacks_a_root(&points).await?,
    };
    if target.vault.is_some() && !progress.is_stopped() && (resolves_now || !scan.drafts.damaged().is_empty()) {
        let only = match options.scope {
            Scope::Pack(pack) => Some(pack),
            _ => None,
        };
        let intact = scan.screen_recipes(resolves_now).await?;
        points.retain(|item, _| !intact.contains(item));
        let found = walk(&mut scan, &points, resolves_now, only, false).await?;
        take(&mut scan, found, &mut references);
        is_walked = true;
    }
    finish(scan, level, &references, is_walked).await
}

/// Reads the scrub's share and the suspect packs.
async fn read_selected(scan: &mut Scan<'_>) -> Result<()> {
    let target = scan.target;
    if let Some(share) = target.scrub {
        let mut small = Vec::from_iter(scan.names.small().clone());
        small.retain(|(name, _)| share.has_object(name));
        scan.check_small(small, Level::Checks).await?;
        let packs = scan
            .names
            .packs()
            .filter(|(pack, _)| share.has_pack(*pack) && !target.suspects(*pack))
            .collect();
        scan.check_packs(packs, Level::Checks).await?;
    }
    if target.is_suspect.is_some() {
        // ◆ A frame with a correct checksum may still have the wrong contents.
        let has_data_keys = target.vault.as_ref().is_some_and(|vault| vault.keyring.cut.is_some());
        let suspects = scan.names.packs().filter(|(pack, _)| target.suspects(*pack)).collect();
        scan.check_packs(suspects, if has_data_keys { Level::Contents } else { Level::Checks })
            .await?;
    }
    Ok(())
}

/// The points whose recipes are in the scrub's share.
async fn points_to_scrub(
    scan: &mut Scan<'_>,
    share: ScrubShare,
    points: &BTreeMap<ItemId, Vec<PointId>>,
) -> Result<BTreeMap<ItemId, Vec<PointId>>> {
    let target = scan.target;
    let mut due = BTreeMap::new();
    let Some(vault) = &target.vault else {
        return Ok(due);
    };
    for (item, points) in points {
        if share.has_recipes_of(*item) {
            due.insert(*item, points.clone());
        } else if share.has_newest_recipes_of(*item) && !scan.progress.is_stopped() {
            let newest = scan.manifests(vault, *item, points).await?.pop();
            due.extend(newest.map(|manifest| (*item, vec![manifest.point])));
        }
    }
    Ok(due)
}

/// ◆ Only a walk of the recipes shows a wrong reference, or that a point needs a pack which no pack list has.
fn examined_packs(scan: &Scan<'_>, level: Level) -> BTreeSet<PackId> {
    let is_examined = |pack: &PackId| match scan.names.pack_length(*pack) {
        Some(_) => level.reads() || scan.target.suspects(*pack),
        None => scan.absences.as_ref().is_some_and(|absences| absences.explain(*pack)) && !scan.replaced.contains(pack),
    };
    let is_complete = level.resolves() && scan.drafts.dropped() == 0 && !scan.progress.is_stopped();
    scan.target
        .watched
        .iter()
        .copied()
        .filter(|pack| is_complete && is_examined(pack))
        .collect()
}

async fn probed_packs(target: &Target, names: &names::Names) -> ProbedPacks {
    match target.archive_probe {
        Some(is_suspected) => archived_among(target.backend.as_ref(), &|| Box::new(names.packs()), is_suspected).await,
        None => ProbedPacks {
            archived: target.archived.clone(),
            ..ProbedPacks::default()
        },
    }
}

async fn list(scan: &mut Scan<'_>, level: Level, options: &Options) -> Result<()> {
    scan.names.is_copy = options.is_copy;
    match options.scope {
        Scope::Vault => {
            use object_names::{CATALOGUE, CLUSTER, HEADER, INDEX, KEYS, LISTS, MOVED, PACKS, POINTS};
            // List segments and points before packs, so that packs of a running backup do not appear to be missing.
            // Pack lists come afterwards, because they say which packs were deleted.
            scan.list(&[POINTS, INDEX, PACKS, KEYS, CLUSTER, CATALOGUE, MOVED, LISTS])
                .await?;
            scan.find(DamageSite::Object(HEADER.to_owned()), "the vault needs it to cut disks")
                .await?;
            if !scan.progress.is_stopped() {
                scan.read_lists().await?;
                let (target, packs) = (scan.target, scan.names.pack_count());
                scan.divider = target
                    .divider
                    .as_ref()
                    .filter(|divider| target.vault.is_some() && packs >= divider.packs_min);
                scan.screen_segments(level).await?;
                scan.read_segments().await?;
                scan.judge_names().await?;
                scan.find_good_packs().await?;
                let probed = probed_packs(scan.target, &scan.names).await;
                for pack in probed.unreadable {
                    scan.corrupt(DamageSite::Pack(pack), "the store's disk cannot read its header");
                }
                for pack in &probed.archived {
                    scan.missing(
                        DamageSite::Pack(*pack),
                        "it is archived, and has to be restored before anybody can read it",
                    );
                }
            }
        }
        Scope::Pack(pack) => {
            let folder = format!("{}{}/", object_names::INDEX, pack.writer);
            scan.list(&[&folder, object_names::LISTS]).await?;
            if scan.target.vault.is_some() {
                scan.list(&[object_names::POINTS, object_names::MOVED]).await?;
            }
            scan.read_lists().await?;
            scan.find(DamageSite::Pack(pack), "it was asked for").await?;
        }
        Scope::Item(item) => {
            let points = format!("{}{item}/", object_names::POINTS);
            scan.list(&[&points, object_names::INDEX, object_names::MOVED, object_names::LISTS])
                .await?;
            scan.read_lists().await?;
        }
        Scope::Point(_) => {
            use object_names::{INDEX, LISTS, MOVED, POINTS};
            scan.list(&[POINTS, INDEX, MOVED, LISTS]).await?;
            scan.read_lists().await?;
        }
    }
    Ok(())
}

fn chosen_points(scan: &Scan<'_>, scope: Scope) -> BTreeMap<ItemId, Vec<PointId>> {
    let is_chosen = |item: ItemId, point: PointId| match scope {
        Scope::Vault | Scope::Pack(_) => true,
        Scope::Item(only) => only == item,
        Scope::Point(only) => only == point,
    };
    let chosen = scan.names.points().iter().map(|(item, points)| {
        let points: Vec<PointId> = points
            .keys()
            .copied()
            .filter(|point| is_chosen(*item, *point))
            .collect();
        (*item, points)
    });
    chosen.filter(|(_, points)| !points.is_empty()).collect()
}

/// The small objects that are left to check. The screened ones count as checked.
fn unscreened_small(scan: &mut Scan<'_>) -> Vec<(String, u64)> {
    let (names, checked) = (&scan.names, &mut scan.checked);
    let mut rest = Vec::from_iter(names.small().clone());
    let mut sort = |name: String, length: u64, is_screened: bool| match is_screened {
        true => (checked.small, checked.bytes) = (checked.small + 1, checked.bytes + length),
        false => rest.push((name, length)),
    };
    for (item, points) in names.points() {
        for (point, length) in points {
            sort(
                object_names::point(*item, *point),
                *length,
                names.screened.has_manifests(*item),
            );
        }
    }
    for (id, length) in names.segments() {
        sort(object_names::index_segment(id), length, names.screened.has_segment(id));
    }
    rest
}

async fn walk(
    scan: &mut Scan<'_>,
    points: &BTreeMap<ItemId, Vec<PointId>>,
    resolves: bool,
    only: Option<PackId>,
    collects: bool,
) -> Result<RecipeWalkResult> {
    let (target, progress) = (scan.target, scan.progress);
    let Some(vault) = &target.vault else {
        return Ok(RecipeWalkResult::default());
    };
    progress.begin(if resolves { Phase::Recipes } else { Phase::Harm }, 0, 0);
    // Take the names out: the walk borrows their pack lengths while `scan` records unreadable manifests.
    let names = std::mem::take(&mut scan.names);
    let mut walk = Walk::new(
        Arc::clone(vault),
        target.index.clone(),
        &names,
        progress,
        scan.drafts.damaged(),
    );
    (walk.resolves, walk.only) = (resolves, only);
    walk.found.reached = collects.then(BTreeSet::new);
    for (item, points) in points {
        if progress.is_stopped() {
            break;
        }
        let manifests = scan.manifests(vault, *item, points).await?;
        let disks = manifests.iter().flat_map(|manifest| &manifest.disks);
        progress.add_total(disks.clone().count() as u64, disks.map(|disk| disk.root.size).sum());
        walk.item(&manifests).await?;
    }
    let mut found = walk.found;
    scan.names = names;
    leave_out_deleted(scan, points, &mut found).await?;
    Ok(found)
}

/// Drops missing-data findings that affect only points deleted during the verify, because their packs may be gone by now.
async fn leave_out_deleted(
    scan: &Scan<'_>,
    points: &BTreeMap<ItemId, Vec<PointId>>,
    found: &mut RecipeWalkResult,
) -> Result<()> {
    let harmed: BTreeSet<PointId> = found.harms.values().flatten().copied().collect();
    let mut deleted = BTreeSet::new();
    for (item, points) in points {
        for point in points.iter().filter(|point| harmed.contains(point)) {
            if scan.is_deleted(&object_names::point(*item, *point)).await? {
                deleted.insert(*point);
            }
        }
    }
    for points in found.harms.values_mut() {
        points.retain(|point| !deleted.contains(point));
    }
    let harms = &found.harms;
    found.faults.retain(|fault| {
        let is_of_deleted = harms.get(&fault.spot).is_some_and(BTreeSet::is_empty);
        !(is_of_deleted && fault.kind == FindingKind::Missing)
    });
    Ok(())
}

fn take(
    scan: &mut Scan<'_>,
    found: RecipeWalkResult,
    references: &mut BTreeSet<(crate::ids::ChunkId, crate::ids::Location)>,
) {
    for fault in found.faults {
        scan.add(fault);
    }
    for (spot, points) in &found.harms {
        for point in points {
            scan.drafts.harm(spot, *point);
        }
    }
    scan.checked.disks += found.disks;
    scan.checked.chunks += found.chunks;
    if found.moved > 0 {
        scan.notes.push(format!(
            "{} chunks have other places than recipes say, because they were stored again",
            found.moved
        ));
    }
    references.extend(found.references);
    scan.replaced.extend(found.replaced);
}

async fn finish(
    scan: Scan<'_>,
    level: Level,
    references: &BTreeSet<(crate::ids::ChunkId, crate::ids::Location)>,
    is_walked: bool,
) -> Result<Report> {
    let is_complete = !scan.progress.is_stopped();
    let damaged: BTreeSet<PackId> = scan.drafts.damaged_packs();
    let footers = match &scan.target.vault {
        Some(vault) => scan.footers(vault, &damaged).await,
        None => BTreeMap::new(),
    };
    let has_keys = scan.target.vault.is_some();
    let mut examined = examined_packs(&scan, level);
    let mut absent = examined.clone();
    absent.retain(|pack| scan.names.pack_length(*pack).is_none());
    let mut notes = scan.notes;
    if scan.packs_let_go > 0 {
        notes.push(format!(
            "{} packs were deleted meanwhile by garbage collection",
            scan.packs_let_go
        ));
    }
    let loses_pieces = !scan.drafts.damaged().is_empty();
    let findings_more = scan.drafts.dropped();
    let damage_beyond = scan.drafts.dropped_in();
    let findings = scan.drafts.finish();
    let unread = findings
        .iter()
        .filter(|finding| matches!(finding.kind, FindingKind::Unreadable | FindingKind::Unsupported));
    for pack in unread.filter_map(|finding| object_names::parse_pack(&finding.object)) {
        examined.remove(&pack);
    }
    let mut marks = if has_keys {
        Marks {
            damage_beyond,
            ..plan_marks(&findings, &footers, references)
        }
    } else {
        Marks::default()
    };
    marks.is_cut |= findings_more > 0 || references.len() > LOST_MAX;
    let (own, screened) = (scan.checked, scan.names.screened.totals);
    Ok(Report {
        level,
        findings_more,
        notes,
        checked: VerifyTotals {
            frames: own.frames + screened.frames,
            pieces: own.pieces + screened.pieces,
            disks: own.disks + screened.disks,
            chunks: own.chunks + screened.chunks,
            ..own
        },
        harms_known: has_keys && is_complete && (is_walked || !loses_pieces),
        is_complete,
        marks,
        findings,
        examined,
        absent,
        replaced: scan.replaced,
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::backend::Backend as _;
    use crate::sweep::test_vault::History;

    /// What is found in a vault that has neither header nor key revisions.
    async fn findings(target: Target, level: Level, scope: Scope) -> Vec<Finding> {
        let options = Options {
            scope,
            ..Options::default()
        };
        let report = run(&target, level, &options, &Progress::default()).await.unwrap();
        let mut findings = report.findings;
        findings.retain(|finding| ![object_names::HEADER, object_names::KEYS].contains(&finding.object.as_str()));
        findings
    }

    #[tokio::test]
    async fn a_verify_reports_a_corrupt_duplicate_that_it_has_tried() {
        let mut history = History::new();
        let mut packs = Vec::new();
        for _ in 0..2 {
            history.stage.index = Arc::default();
            history.back_up(&[1], false).await;
            let (point, _) = history.points.last().unwrap();
            packs.push(point.attachments[0].hint.pack);
        }
        let stage = &history.stage;
        stage.store.delete(&object_names::pack(packs[0])).await.unwrap();
        let name = object_names::pack(packs[1]);
        let mut bytes = stage.store.objects()[&name].to_vec();
        let shape = crate::pack::PackShape::check(stage.vault.id, packs[1], &bytes).unwrap();
        let (offset, frame) = &shape.frames[0];
        bytes[*offset as usize + frame.length() - 1] ^= 1;
        stage.store.replace(&name, bytes);
        let leaf = stage.tree(&history.points[1].0).leaf(0).await.unwrap().unwrap();
        let part = leaf.chunks().next().unwrap();
        let lost = crate::ids::Location {
            pack: packs[0],
            ..part.hint
        };
        let reader = crate::vault::VaultReader::new(Arc::clone(&stage.vault).for_verify(), None);
        assert!(reader.chunk(part.id, lost).await.is_err());
        let met = stage.vault.damage_met();
        assert_eq!(
            Vec::from_iter(met.iter().map(|site| (site.pack, site.frame))),
            [(packs[1], Some(*offset))]
        );
    }

    #[tokio::test]
    async fn what_cycles_let_go_is_no_damage_and_what_is_lost_is() {
        let mut history = History::new();
        for last in 4..10 {
            history.back_up(&[1, 2, 3, last], last > 4).await;
        }
        // All these small packs are deleted, and the others still need data from the first one.
        history.forget(0).await;
        for _ in 0..3 {
            history.cycle().await;
        }
        let stage = &history.stage;
        let moved = stage
            .store
            .objects()
            .into_keys()
            .find_map(|name| object_names::parse_moved(&name));
        let moved = moved.unwrap();
        assert!(!stage.store.objects().contains_key(&object_names::pack(moved)));
        let opened = || Target::opened(Arc::clone(&stage.vault), None);
        let keyless = || Target::keyless(Arc::clone(&stage.vault.backend), stage.vault.id);
        let (newest, _) = history.points.last().unwrap();
        let scopes = [
            Scope::Vault,
            Scope::Item(stage.item),
            Scope::Point(newest.point),
            Scope::Pack(moved),
        ];
        for scope in scopes {
            for level in [Level::Names, Level::Checks, Level::Contents, Level::Recipes, Level::All] {
                assert_eq!(findings(opened(), level, scope).await, [], "{level} of {scope:?}");
            }
        }
        for level in [Level::Names, Level::Checks] {
            assert_eq!(
                findings(keyless(), level, Scope::Vault).await,
                [],
                "{level} without keys"
            );
        }
        let Some(needed) = newest.disks[0].root.child else {
            panic!("the disk has data")
        };
        let needed = stage.reader().moves().resolve(needed.hint).await.unwrap();
        stage.store.delete(&object_names::pack(needed.pack)).await.unwrap();
        let lost = findings(opened(), Level::Recipes, Scope::Vault).await;
        assert!(
            lost.iter().any(|finding| finding.harms.contains(&newest.point)),
            "{lost:?}"
        );
    }
}
