//! Resyncs a new or doubted store: compares it with the others and copies what it lacks.
//!
//! The newest point of each item comes first, so every VM soon has a point there. Objects that only this store has are copied to the main store.
//!
//! ◆ A listing may omit names. So the store is in sync only after a verify has found all points of the log and all indexed packs there.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use tresor_storage::backend::Backend;
use tresor_storage::copy::{CopyOutcome, MissingObjects, NeededPacks, Sources, compare, mend_object};
use tresor_storage::ids::{PackId, Writer};
use tresor_storage::index::rebuild::PackList;
use tresor_storage::manifest::Manifest;
use tresor_storage::sweep::{Moved, PackStatus, read_moved};
use tresor_storage::vault::claim::check_standing;
use tresor_storage::vault::{Vault, names};
use tresor_storage::verify::{self, Finding, Options, Progress, Scope, Target};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_vocabulary::level::Level;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_lease::port::LoggedPoint;
use tresor_worker_lease::port::sweep::ItemShare;
use tresor_worker_pipeline::control::catalogue::read_newest_whole;
use tresor_worker_pipeline::control::fenced;
use tresor_worker_pipeline::control::manifests::{read, read_logged};
use tresor_worker_pipeline::control::stores::is_there;
use tresor_worker_pipeline::error::WorkerError;

use super::backlog::PACKS_A_STEP;
use super::{Copier, CopyError, LOOKS, OBJECTS, names_in};
use crate::sweep::{ManifestProbe, read_found};

/// Maximum rounds of verify and repair.
const ROUNDS: usize = 3;
/// How often a point is read before it counts as incomplete in this store.
const TRIES_PER_POINT: usize = 3;
/// Manifests uploaded between two checks of the claim.
const POINTS_A_STEP: usize = 1000;
/// Points adopted per call: a few hundred kilobytes in one log entry.
const ADOPTED: usize = 500;
/// The newest points go first up to this many packs: 8 TiB. Each takes about 120 bytes of memory.
const NEWEST_PACKS_MAX: usize = 1 << 18;
/// The same for the points of a divided job. Its helpers wait while it reads their recipes.
const NEWEST_POINTS_MAX: usize = 1000;
/// A divided job publishes the newest points after this many packs for each worker.
const NEWEST_PACKS_PER_WORKER: usize = 32;

/// The vault's points according to the log.
#[derive(Default)]
struct LoggedPointSet {
    points: HashMap<PointId, LoggedPoint>,
    /// The newest visible point of each item.
    newest: Vec<PointId>,
    given_up: BTreeSet<PointId>,
}

/// State for copying points one by one.
struct PointCopyState {
    needed: NeededPacks,
    /// Packs known to be in the store.
    packs: BTreeSet<PackId>,
}

/// A redirect of the resynced store, compared with the main store's.
enum Redirect {
    Same,
    LostInMain,
    /// Has the main store's.
    Differs(Moved),
}

impl Copier<'_> {
    pub(super) async fn compare(&mut self) -> Result<(), WorkerError> {
        if self.is_main {
            // No other store is in sync, so there is nothing to compare with.
            return Ok(());
        }
        let mut logged = self.logged().await?;
        let is_known = |point: PointId| logged.points.contains_key(&point) || logged.given_up.contains(&point);
        if Box::pin(self.save_branch_points(&is_known)).await? {
            logged = self.logged().await?;
        }
        let main = Vault::in_main(&self.engine.vault);
        let compared = compare(main.backend.as_ref(), self.target()).await?;
        let (main_lacks, lacks) = (compared.one_lacks, compared.other_lacks);
        let bytes = lacks.packs.iter().map(|(_, length)| u64::from(length)).sum();
        self.steering.progress.set_total(bytes);
        self.plan_workers(lacks.packs.len()).await;

        // If two copies of a pack differ in length, one is truncated.
        let lengths = lacks.packs.iter().map(|(pack, _)| pack);
        let cut = lengths.filter(|pack| main_lacks.packs.length(*pack).is_some());
        self.mend(cut.collect()).await?;
        // ◆ Do this before changing `moved/`. Data that only this store has are found through its existing forwarding objects.
        let incomplete = self.give_back(&main, &main_lacks, &logged).await?;
        if !incomplete.is_empty() {
            // ◆ The log has adopted these points as intact, and a later attempt would not look at them again.
            self.harmed.extend(&incomplete);
            self.report().await?;
        }
        // ◆ Garbage collection may write forwarding objects meanwhile. A point must not depend on one that this store does not get next.
        let needed = self.needed(&self.engine.vault);
        needed.list_redirects().await;
        let followed = names_in(self.engine.vault.backend.as_ref(), names::MOVED).await?;
        // ◆ If a forwarding object or its target is missing, the old packs may have the only copy.
        self.keeps |= !self.align_moved(&main).await?;

        self.bring_former_claims(&main).await?;

        let there = names_in(self.target(), names::POINTS).await?;
        let there = there.iter().filter_map(|name| names::parse_point(name));
        let there: BTreeSet<PointId> = there.map(|(_, point)| point).collect();
        let mut bringing = PointCopyState {
            needed,
            packs: BTreeSet::new(),
        };
        // ◆ The main store may lack forwarding objects of another store. They arrive with the pack list, so the points wait for that.
        if followed.is_subset(&names_in(self.target(), names::MOVED).await?) {
            self.bring_newest(&logged, &there, lacks.packs.len(), &mut bringing)
                .await?;
        }
        drop(followed);
        self.bring_rest(&lacks.packs, &bringing.packs).await?;
        self.copy_segments(&lacks.segments).await?;
        // ◆ Copy the list after all data that it moved. If the other stores are lost before that, a takeover here must not delete by this list.
        self.take_list().await?;

        let missing = logged.points.values().filter(|logged| !there.contains(&logged.point));
        let missing: Vec<LoggedPoint> = missing.cloned().collect();
        let of_main: BTreeSet<PointId> = lacks.points.iter().map(|(_, point)| *point).collect();
        if !missing.is_empty() {
            // ◆ The main store's listing may have omitted a pack. The index segments show that, before a point can need it here.
            self.prove(&LoggedPointSet::default()).await?;
        }
        let mut whole = Vec::with_capacity(missing.len());
        for logged in missing {
            // The packs that the main store has were copied above.
            if of_main.contains(&logged.point) || self.bring_point(&logged, &mut bringing).await? {
                whole.push(logged);
            }
        }
        for some in whole.chunks(POINTS_A_STEP) {
            self.show(some.to_vec()).await?;
            self.check_claim().await?;
        }
        // The verify has a listing of its own.
        drop((lacks, bringing, whole, of_main, there));
        self.prove(&logged).await?;
        if self.last.is_none() {
            self.last = self.newest_of(&compared.other_packs);
        }
        self.is_compared = true;
        self.report().await
    }

    /// The newest pack that was in the store and that no list has dropped. ◆ The log uses it from now on to detect a rollback of the store.
    fn newest_of(&self, packs: &PackList) -> Option<PackId> {
        let packs = packs.iter().map(|(pack, _)| pack);
        let packs = packs.filter(|pack| !self.lacking.contains(pack) && !self.is_explained(*pack));
        packs.max_by_key(|pack| {
            let is_ours = pack.writer.cluster == self.engine.claim.cluster;
            (is_ours, pack.writer.session, *pack)
        })
    }

    /// Copies the claims of the vault's former owners, because this store may become the main one.
    /// Garbage collection takes the packs of a cluster without a lower claim for those of running backups, and never frees them.
    async fn bring_former_claims(&self, main: &Vault) -> Result<(), WorkerError> {
        let mut claims = names_in(main.backend.as_ref(), names::CLUSTER).await?;
        claims.retain(|name| names::parse_claim(name).is_some_and(|(number, _)| number < self.engine.claim.number));
        self.copy_objects(claims.into_iter().collect()).await?;
        Ok(())
    }

    async fn logged(&self) -> Result<LoggedPointSet, WorkerError> {
        let mut all = LoggedPointSet::default();
        for number in 0..LOOKS {
            let share = ItemShare { number, parts: LOOKS };
            let mut items: BTreeSet<ItemId> = BTreeSet::new();
            for logged in self.engine.port.points(share).await? {
                if logged.given_up.is_some() {
                    all.given_up.insert(logged.point);
                    continue;
                }
                // The newest of each item comes first.
                if logged.hidden_at.is_none() && items.insert(logged.item) {
                    all.newest.push(logged.point);
                }
                all.points.insert(logged.point, logged);
            }
        }
        Ok(all)
    }

    /// Whether the newest list drops a pack. Its live data were then moved elsewhere, and the pack is not copied.
    fn is_let_go(&self, pack: PackId) -> bool {
        let list = self.list.as_ref().filter(|_| !self.engine.keeps);
        list.is_some_and(|counted| counted.list.standing(pack) == PackStatus::Gone)
    }

    /// Aligns this store's `moved/` with the main store's. Returns whether this store has all forwarding objects and their targets.
    /// ◆ Hints must resolve as in the main store, because marking follows only that one. An earlier run may have moved the same pieces elsewhere.
    async fn align_moved(&self, main: &Vault) -> Result<bool, WorkerError> {
        let theirs = names_in(main.backend.as_ref(), names::MOVED).await?;
        let ours = names_in(self.target(), names::MOVED).await?;
        let both = ours.intersection(&theirs).filter_map(|name| names::parse_moved(name));
        let sources = [Arc::clone(&main.backend)];
        let sources = Sources {
            vault: main.id,
            stores: &sources,
        };
        let missing = theirs.difference(&ours).filter_map(|name| names::parse_moved(name));
        let mut is_whole = self.bring_new_moved((main, &sources), missing.collect()).await?;
        let looks = both.map(|pack| async move {
            let right = match read_moved(main, pack).await {
                Ok(right) => right,
                Err(error) if error.is_lost() => return Ok(Redirect::LostInMain),
                Err(error) => return Err(error),
            };
            match read_moved(&self.there, pack).await {
                Ok(here) if here == right => Ok(Redirect::Same),
                Err(error) if !error.is_lost() => Err(error),
                _ => Ok(Redirect::Differs(right)),
            }
        });
        let mut looks = stream::iter(looks.collect::<Vec<_>>()).buffer_unordered(OBJECTS);
        let mut wrong = Vec::new();
        while let Some(redirect) = looks.try_next().await? {
            match redirect {
                Redirect::Same => {}
                // ◆ This store's redirect or old pack may be the only way to the data, so both stay.
                Redirect::LostInMain => is_whole = false,
                Redirect::Differs(right) => wrong.push(right),
            }
        }
        for right in wrong {
            // ◆ Copy the target packs first. Otherwise the store would briefly list points that it cannot restore, and the others might fail then.
            // If a target is lost, this store may have the only copy.
            if self.bring_heirs(main, &right).await? {
                mend_object(&sources, self.target(), &names::moved(right.pack), None).await?;
            }
        }
        Ok(is_whole)
    }

    /// Copies missing forwarding objects (`moved/`). Returns whether each old pack that this store still has is fully forwarded.
    ///
    /// ◆ While this store has an old pack, its points are read from that pack. So the target packs are copied before the forwarding object.
    async fn bring_new_moved(
        &self,
        (main, sources): (&Vault, &Sources<'_>),
        missing: Vec<PackId>,
    ) -> Result<bool, WorkerError> {
        let target = self.target();
        let looks = missing.into_iter().map(|old| async move {
            let is_here = is_there(target, &names::pack(old)).await?;
            Ok::<_, WorkerError>((old, is_here))
        });
        let looks = stream::iter(looks.collect::<Vec<_>>()).buffer_unordered(OBJECTS);
        let looked: Vec<(PackId, bool)> = looks.try_collect().await?;
        let (here, gone): (Vec<_>, Vec<_>) = looked.into_iter().partition(|(_, is_here)| *is_here);
        let gone = gone.into_iter().map(|(old, _)| names::moved(old));
        self.copy_from(sources, gone.collect()).await?;

        let mut is_whole = true;
        for some in here.chunks(OBJECTS) {
            let mut moved = Vec::with_capacity(some.len());
            for (old, _) in some {
                match read_moved(main, *old).await {
                    Ok(object) => moved.push(object),
                    Err(error) if error.is_lost() => is_whole = false,
                    Err(error) => return Err(error.into()),
                }
            }
            // Several objects share target packs. Copy those concurrently here; the loop below checks them again.
            let heirs = moved.iter().flat_map(|object| object.places().map(|new| new.pack));
            let heirs: BTreeSet<PackId> = heirs.collect();
            self.copy_packs(heirs).await?;
            for object in moved {
                let name = names::moved(object.pack);
                is_whole &= self.bring_heirs(main, &object).await? && self.copy_from(sources, vec![name]).await? == 0;
            }
        }
        Ok(is_whole)
    }

    /// Copies objects that only this store has to the main store, as far as points need them.
    ///
    /// A log that was rebuilt from an older backup may not know such a point. The point is then adopted.
    /// So is a damaged one, because garbage collection waits for each unknown manifest. Returns these damaged points.
    async fn give_back(
        &self,
        main: &Vault,
        lacks: &MissingObjects,
        logged: &LoggedPointSet,
    ) -> Result<Vec<PointId>, WorkerError> {
        check_standing(main.backend.as_ref(), main.id, self.engine.claim)
            .await
            .map_err(fenced)?;
        let ours = [Arc::clone(&self.there.backend)];
        let ours = Sources {
            vault: main.id,
            stores: &ours,
        };
        let target = main.backend.as_ref();
        let mut writers = self.give_back_moved(target, &ours, lacks).await?;
        let mut needed = self.needed(&self.there);
        let (mut unknown, mut incomplete) = (Vec::new(), Vec::new());
        // ◆ A former holder's copy may have reached the main store after the takeover listed it. Both stores have that point, and the log does not.
        let listed = names_in(self.target(), names::POINTS).await?;
        let listed = listed.iter().filter_map(|name| names::parse_point(name));
        let late = listed.filter(|(_, point)| !logged.points.contains_key(point) && holds(Rule::Returning));
        let only_here = BTreeSet::from_iter(lacks.points.iter().copied());
        let candidates = BTreeSet::from_iter(late.chain(only_here.iter().copied()));
        for ids @ (item, point) in candidates.iter().filter(|(_, point)| !logged.given_up.contains(point)) {
            let name = names::point(*item, *point);
            let (manifest, _) = match read(&self.there, &name).await {
                Ok(read) => read,
                Err(error) if error.is_lost() => continue,
                Err(error) => return Err(error.into()),
            };
            let list = self.list.as_ref().map(|counted| &counted.list);
            let counts =
                logged.points.contains_key(point) || list.is_none_or(|list| list.counts(*point, manifest.writer));
            if !counts || manifest.writer.cluster == self.engine.claim.cluster && !only_here.contains(ids) {
                continue;
            }
            let mut is_whole = false;
            // ◆ One wrong answer of this store must not publish the point as a damaged one.
            for _ in 0..TRIES_PER_POINT {
                is_whole = give_back_packs(&manifest, &mut needed, (&ours, target), lacks, &mut writers).await?;
                if is_whole {
                    break;
                }
                // Reset the cache, because the next try and other points may need the same packs.
                needed = self.needed(&self.there);
            }
            let is_unknown = !logged.points.contains_key(point);
            if is_whole || is_unknown {
                tracing::info!(%point, is_whole, "the main store lacked a point, and has it now");
                ours.object(target, &name, None).await?;
                unknown.extend(is_unknown.then_some(name));
                incomplete.extend((!is_whole).then_some(*point));
            }
        }
        for segment in lacks
            .segments
            .iter()
            .filter(|segment| writers.contains(&segment.writer))
        {
            ours.object(target, &names::index_segment(*segment), None).await?;
        }
        self.adopt(main, unknown).await?;
        Ok(incomplete)
    }

    /// Copies the newest list's moved data to the main store, if that has neither the old pack nor its forwarding object. Returns the packs' writers.
    ///
    /// ◆ Hints name the old packs. Without this the main store would list these points, and a later garbage collection would miss their data.
    async fn give_back_moved(
        &self,
        target: &dyn Backend,
        ours: &Sources<'_>,
        lacks: &MissingObjects,
    ) -> Result<BTreeSet<Writer>, WorkerError> {
        let mut writers = BTreeSet::new();
        let moved = lacks.others.iter().filter_map(|name| names::parse_moved(name));
        for old in moved.filter(|_| self.engine.keeps) {
            if is_there(target, &names::pack(old)).await? {
                continue;
            }
            let moved = match read_moved(&self.there, old).await {
                Ok(moved) => moved,
                Err(error) if error.is_lost() => continue,
                Err(error) => return Err(error.into()),
            };
            let packs: BTreeSet<PackId> = moved.places().map(|new| new.pack).collect();
            let mut is_whole = true;
            for pack in packs {
                writers.insert(pack.writer);
                is_whole &= match ours.pack(target, pack).await? {
                    CopyOutcome::Put(_) | CopyOutcome::There => true,
                    // It may have been moved again.
                    CopyOutcome::Missing | CopyOutcome::Damaged => is_there(self.target(), &names::moved(pack)).await?,
                };
            }
            if is_whole {
                ours.object(target, &names::moved(old), None).await?;
            }
        }
        Ok(writers)
    }

    /// Has the log adopt points that it does not know.
    async fn adopt(&self, main: &Vault, names: Vec<String>) -> Result<(), WorkerError> {
        if names.is_empty() {
            return Ok(());
        }
        let catalogue = read_newest_whole(main).await?.catalogue;
        let mut found = Vec::new();
        for name in names {
            if let ManifestProbe::Point(mut point, writer) = read_found(main, &catalogue, name).await? {
                point.session = Some(writer.session).filter(|_| writer.cluster == self.engine.claim.cluster);
                found.push(*point);
            }
        }
        for some in found.chunks(ADOPTED) {
            self.engine.port.adopt(some).await?;
        }
        Ok(())
    }

    async fn bring_newest(
        &mut self,
        logged: &LoggedPointSet,
        there: &BTreeSet<PointId>,
        missing_packs: usize,
        bringing: &mut PointCopyState,
    ) -> Result<(), WorkerError> {
        let mut points = VecDeque::from_iter(logged.newest.iter().filter(|point| !there.contains(*point)));
        let left_if_divided = points.len().saturating_sub(NEWEST_POINTS_MAX);
        while !points.is_empty() && bringing.packs.len() < NEWEST_PACKS_MAX {
            self.plan_workers(missing_packs).await;
            // Helpers need the packs of many points at once. A single worker publishes each point as soon as it can.
            let packs_min = match self.workers {
                1 => 0,
                _ if points.len() <= left_if_divided => break,
                workers => workers * NEWEST_PACKS_PER_WORKER,
            };
            let (mut group, mut packs) = (Vec::new(), Vec::new());
            while (group.is_empty() || packs.len() < packs_min)
                && let Some(point) = points.pop_front()
            {
                let logged = &logged.points[point];
                if let Some(needed) = self.needs_of(logged, bringing).await? {
                    packs.extend(needed);
                    group.push(logged.clone());
                }
            }
            // ◆ A point may need packs that were named for an earlier one of its group. So all are published, or none.
            if self.bring_packs(&packs, bringing).await? {
                self.show(group).await?;
            }
        }
        Ok(())
    }

    /// Copies the missing packs in the order of their names, except those that were `brought` for a point.
    async fn bring_rest(&mut self, missing: &PackList, brought: &BTreeSet<PackId>) -> Result<(), WorkerError> {
        let mut rest = missing.iter();
        loop {
            let packs = rest.by_ref().map(|(pack, _)| pack);
            let packs = packs.filter(|pack| !brought.contains(pack) && !self.is_let_go(*pack));
            let step = Vec::from_iter(packs.take(self.step_factor() * PACKS_A_STEP));
            if step.is_empty() {
                return Ok(());
            }
            for (pack, copied) in self.copy_packs(step).await? {
                self.take_pack(pack, copied).await?;
            }
            self.check_claim().await?;
            self.plan_workers(missing.len()).await;
        }
    }

    /// Copies the packs that a point needs. Returns whether the store has all of them.
    async fn bring_point(&mut self, logged: &LoggedPoint, bringing: &mut PointCopyState) -> Result<bool, WorkerError> {
        match self.needs_of(logged, bringing).await? {
            Some(needed) => self.bring_packs(&needed, bringing).await,
            None => Ok(false),
        }
    }

    /// The packs that a point needs, and that no earlier point needed. `None` if its recipe cannot be read.
    async fn needs_of(
        &mut self,
        logged: &LoggedPoint,
        bringing: &mut PointCopyState,
    ) -> Result<Option<Vec<PackId>>, WorkerError> {
        let vault = &self.engine.vault;
        let needed = async {
            let manifest = read_logged(vault, logged.item, logged.point, &logged.manifest).await?;
            bringing.needed.by(&manifest).await
        };
        match needed.await {
            Ok(needed) => Ok(Some(needed)),
            // `prove` reports this later.
            Err(error) if error.is_unseen() => Ok(None),
            Err(error) if error.is_lost() => {
                tracing::error!(point = %logged.point, error = chain(&error), "no store has this point whole");
                self.harmed.insert(logged.point);
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns whether the store has all of these packs.
    async fn bring_packs(&mut self, needed: &[PackId], bringing: &mut PointCopyState) -> Result<bool, WorkerError> {
        let mut is_whole = true;
        for some in needed.chunks(self.step_factor() * PACKS_A_STEP) {
            for (pack, copied) in self.copy_packs(some.iter().copied()).await? {
                match self.take_pack(pack, copied).await? {
                    true => drop(bringing.packs.insert(pack)),
                    false => is_whole = false,
                }
            }
        }
        if !is_whole {
            // ◆ Reset the cache, because other points may need the same packs.
            bringing.needed.forget_packs();
        }
        Ok(is_whole)
    }

    /// Verifies the object names in this store alone, and copies what is missing.
    /// Fails with [`CopyError::Elsewhere`] if some points are only in unreachable stores.
    async fn prove(&mut self, logged: &LoggedPointSet) -> Result<(), WorkerError> {
        let points = logged.points.values();
        let options = Options {
            scope: Scope::Vault,
            expected: points.clone().map(|logged| (logged.item, logged.point)).collect(),
            manifests: points
                .map(|logged| (logged.point, logged.manifest))
                .collect::<BTreeMap<_, _>>(),
            is_copy: true,
        };
        let target = Target::opened(Arc::clone(&self.there), None).with_divider(self.engine.port.divider());
        for round in 1.. {
            let progress = Progress::default();
            let report = Box::pin(verify::run(&target, Level::Names, &options, &progress)).await?;
            let damage: Vec<&Finding> = report
                .findings
                .iter()
                .filter(|finding| finding.kind.is_damage())
                .collect();
            let mut is_mended = false;
            let mut elsewhere = Vec::new();
            for finding in damage {
                match self.bring_object(&finding.object, logged, &mut elsewhere).await? {
                    true => is_mended = true,
                    false => self.harmed.extend(&finding.harms),
                }
            }
            if let Some(first) = elsewhere.first() {
                let count = elsewhere.len() as u64;
                return Err(CopyError::Elsewhere { count, first: *first }.into());
            }
            if !is_mended || round >= ROUNDS {
                break;
            }
        }
        Ok(())
    }

    /// Copies an object that a verify reported. Returns whether the store has it now.
    async fn bring_object(
        &mut self,
        name: &str,
        logged: &LoggedPointSet,
        elsewhere: &mut Vec<PointId>,
    ) -> Result<bool, WorkerError> {
        // Some findings name a folder.
        if !names::is_known(name) {
            return Ok(false);
        }
        if let Some(pack) = names::parse_pack(name) {
            let copied = self.sources().pack(self.target(), pack).await?;
            return self.take_pack(pack, copied).await;
        }
        let point = names::parse_point(name).and_then(|(_, point)| logged.points.get(&point));
        let Some(point) = point else {
            return Ok(self.copy_objects(vec![name.to_owned()]).await? == 0);
        };
        if !self.engine.port.counts(point.point).await? {
            // The point was removed meanwhile.
            return Ok(true);
        }
        let point = point.clone();
        let mut bringing = PointCopyState {
            needed: self.needed(&self.engine.vault),
            packs: BTreeSet::new(),
        };
        let id = point.point;
        if self.bring_point(&point, &mut bringing).await? {
            self.show(vec![point]).await?;
            return Ok(!self.harmed.contains(id));
        }
        // Either no store has all of the point's data, or only an unreachable one has.
        if !self.lacking.is_empty() {
            self.harmed.insert(id);
        }
        if !self.harmed.contains(id) {
            elsewhere.push(id);
        }
        Ok(false)
    }
}

/// Copies a point's packs to the main store, and adds the writers of those that it lacked. Returns whether it has all of them now.
async fn give_back_packs(
    manifest: &Manifest,
    needed: &mut NeededPacks,
    (ours, main): (&Sources<'_>, &dyn Backend),
    lacks: &MissingObjects,
    writers: &mut BTreeSet<Writer>,
) -> Result<bool, WorkerError> {
    let packs = match needed.by(manifest).await {
        Ok(packs) => packs,
        Err(error) if error.is_lost() => return Ok(false),
        Err(error) => return Err(error.into()),
    };
    let mut is_whole = true;
    // ◆ The replica's listing may have omitted a pack that the main store lacks. So the main store is asked for each one.
    for pack in packs {
        let copied = ours.pack(main, pack).await?;
        if matches!(copied, CopyOutcome::Put(_)) || lacks.packs.length(pack).is_some() {
            writers.insert(pack.writer);
        }
        is_whole &= matches!(copied, CopyOutcome::Put(_) | CopyOutcome::There);
    }
    Ok(is_whole)
}
