//! Compares a store that is new or in doubt with the others, and brings what it lacks.
//!
//! The newest point of each item comes first, so every machine soon has a point there. What only this store has goes to the main store.
//!
//! ◆ A listing may leave names out. So the store counts only after a verify has found every point of the log there, and every pack that index segments name.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use tresor_storage::backend::Backend;
use tresor_storage::copy::{Copy, Lacks, Needed, Sources, compare, mend_object};
use tresor_storage::ids::{PackId, Writer};
use tresor_storage::index::rebuild::PackList;
use tresor_storage::sweep::{Moved, Standing, read_moved};
use tresor_storage::vault::claim::check_standing;
use tresor_storage::vault::{Vault, names};
use tresor_storage::verify::{self, Finding, Options, Progress, Scope, Target};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_vocabulary::level::Level;

use super::rows::PACKS_A_STEP;
use super::{Copier, CopyError, LOOKS, OBJECTS, names_in};
use crate::control::catalogue::read_newest;
use crate::control::fenced;
use crate::control::manifests::{read, read_logged};
use crate::control::stores::is_there;
use crate::error::WorkerError;
use crate::port::LoggedPoint;
use crate::port::sweep::ItemShare;
use crate::sweep::{Found, read_found};

/// How often a verify may find something that another store has.
const ROUNDS: usize = 3;
/// Manifests that are put between two looks at the claims.
const POINTS_A_STEP: usize = 1000;
/// Points that are handed over with one call: some hundred kilobytes, one entry of the log.
const ADOPTED: usize = 500;

/// What the log says of the points of the vault.
#[derive(Default)]
struct Logged {
    points: HashMap<PointId, LoggedPoint>,
    /// The newest visible point of each item.
    newest: Vec<PointId>,
    given_up: BTreeSet<PointId>,
}

/// Brings points one by one.
struct Bringing {
    needed: Needed,
    /// Packs that are there now.
    packs: BTreeSet<PackId>,
}

impl Copier<'_> {
    /// Brings everything that the store lacks.
    pub(super) async fn compare(&mut self) -> Result<(), WorkerError> {
        if self.is_main {
            // No other store is whole, so there is nothing to compare with.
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

        // One of two copies with different lengths is cut.
        let lengths = lacks.packs.iter().map(|(pack, _)| pack);
        let cut = lengths.filter(|pack| main_lacks.packs.length(*pack).is_some());
        self.mend(cut.collect()).await?;
        // ◆ This comes before anything of `moved/`: what this store alone has is read by what led there until now.
        self.give_back(&main, &main_lacks, &logged).await?;
        // ◆ If something that leads on is missing, the old packs may have the only copy.
        self.keeps |= !self.align_moved(&main).await?;

        let there = names_in(self.target(), names::POINTS).await?;
        let there = there.iter().filter_map(|name| names::parse_point(name));
        let there: BTreeSet<PointId> = there.map(|(_, point)| point).collect();
        let mut bringing = Bringing {
            needed: self.needed(&self.engine.vault),
            packs: BTreeSet::new(),
        };
        self.bring_newest(&logged, &there, &mut bringing).await?;
        let rest = lacks.packs.iter().map(|(pack, _)| pack);
        let rest: Vec<PackId> = rest
            .filter(|pack| !bringing.packs.contains(pack) && !self.is_let_go(*pack))
            .collect();
        for some in rest.chunks(PACKS_A_STEP) {
            for (pack, copied) in self.copy_packs(some.iter().copied()).await? {
                self.take_pack(pack, copied).await?;
            }
            self.check_claim().await?;
        }
        let segments = lacks.segments.iter().map(|segment| names::index_segment(*segment));
        self.copy_objects(segments.collect()).await?;
        // ◆ The list comes after all that it moved. If the other stores burn before that, whoever takes the vault over here must not delete by this list.
        self.take_list().await?;

        let missing = logged.points.values().filter(|logged| !there.contains(&logged.point));
        let missing: Vec<LoggedPoint> = missing.cloned().collect();
        let of_main: BTreeSet<PointId> = lacks.points.iter().map(|(_, point)| *point).collect();
        let mut whole = Vec::with_capacity(missing.len());
        for logged in missing {
            // What the main store has of a point is here by now.
            if of_main.contains(&logged.point) || self.bring_point(&logged, &mut bringing).await? {
                whole.push(logged);
            }
        }
        for some in whole.chunks(POINTS_A_STEP) {
            self.show(some.to_vec()).await?;
            self.check_claim().await?;
        }
        self.prove(&logged).await?;
        if self.last.is_none() {
            self.last = self.newest_of(&compared.other_packs);
        }
        self.is_compared = true;
        self.report().await
    }

    /// The newest pack that was there, and that nobody has let go. ◆ From now on the log knows by it whether somebody sets the store back.
    fn newest_of(&self, packs: &PackList) -> Option<PackId> {
        let packs = packs.iter().map(|(pack, _)| pack);
        let packs = packs.filter(|pack| !self.lacking.contains(pack) && !self.is_explained(*pack));
        packs.max_by_key(|pack| {
            let is_ours = pack.writer.cluster == self.engine.claim.cluster;
            (is_ours, pack.writer.session, *pack)
        })
    }

    async fn logged(&self) -> Result<Logged, WorkerError> {
        let mut all = Logged::default();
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

    /// Whether the newest list lets a pack go. Then what points need of it is elsewhere, and nobody copies it.
    fn is_let_go(&self, pack: PackId) -> bool {
        let list = self.list.as_ref().filter(|_| !self.engine.keeps);
        list.is_some_and(|counted| counted.list.standing(pack) == Standing::Gone)
    }

    /// ◆ In each store, hints lead to where the main store leads them: marks follow that one alone. An earlier cycle may have moved the same pieces elsewhere.
    ///
    /// Answers whether this store has all that leads on there.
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
        let is_whole = self.bring_new_moved((main, &sources), missing.collect()).await?;
        let looks = both.map(|pack| async move {
            let right = read_moved(main, pack).await?;
            let is_same = match read_moved(&self.there, pack).await {
                Ok(here) => here == right,
                Err(error) if error.is_lost() => false,
                Err(error) => return Err(error),
            };
            Ok((!is_same).then_some(right))
        });
        let looks = stream::iter(looks.collect::<Vec<_>>()).buffer_unordered(OBJECTS);
        let wrong: Vec<Option<Moved>> = looks.try_collect().await?;
        for right in wrong.into_iter().flatten() {
            // ◆ What it leads to comes first. Otherwise the store could not restore what it shows for a while, and the others may burn just then. If some of that is lost,
            // this store may have the only copy.
            if self.bring_heirs(main, &right).await? {
                mend_object(&sources, self.target(), &names::moved(right.pack), None).await?;
            }
        }
        Ok(is_whole)
    }

    /// Brings objects of `moved/` that this store lacks. Answers whether something leads on from each old pack that it still has.
    ///
    /// ◆ As long as this store has an old pack, its points are read there. So what the object leads to comes before the object.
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
            // Several lead to the same packs. These are copied side by side here, and looked for again below.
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

    /// Puts what only this store has into the main store, as far as points need it.
    ///
    /// The log may not know such a point, because it was made again from an older backup. Then the point counts again.
    async fn give_back(&self, main: &Vault, lacks: &Lacks, logged: &Logged) -> Result<(), WorkerError> {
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
        let mut unknown = Vec::new();
        for (item, point) in lacks
            .points
            .iter()
            .filter(|(_, point)| !logged.given_up.contains(point))
        {
            let name = names::point(*item, *point);
            let (manifest, _) = match read(&self.there, &name).await {
                Ok(read) => read,
                Err(error) if error.is_lost() => continue,
                Err(error) => return Err(error.into()),
            };
            let list = self.list.as_ref().map(|counted| &counted.list);
            let counts =
                logged.points.contains_key(point) || list.is_none_or(|list| list.counts(*point, manifest.writer));
            if !counts {
                continue;
            }
            let packs = match needed.by(&manifest).await {
                Ok(packs) => packs,
                // It was never whole here, or is not any more.
                Err(error) if error.is_lost() => continue,
                Err(error) => return Err(error.into()),
            };
            let mut is_whole = true;
            for pack in packs.into_iter().filter(|pack| lacks.packs.length(*pack).is_some()) {
                writers.insert(pack.writer);
                is_whole &= matches!(ours.pack(target, pack).await?, Copy::Put(_) | Copy::There);
            }
            match is_whole {
                true => {
                    tracing::info!(%point, "the main store lacked a point, and has it now");
                    ours.object(target, &name, None).await?;
                    unknown.extend((!logged.points.contains_key(point)).then_some(name));
                }
                // Others may need the same packs.
                false => needed = self.needed(&self.there),
            }
        }
        for segment in lacks
            .segments
            .iter()
            .filter(|segment| writers.contains(&segment.writer))
        {
            ours.object(target, &names::index_segment(*segment), None).await?;
        }
        self.adopt(main, unknown).await
    }

    /// Puts what the newest list moved into the main store, if that has neither the old packs nor anything that leads on. Returns who wrote the new ones.
    ///
    /// ◆ Hints of points end at the old packs. Without this the main store would show these points, and a later cycle would not find what they need.
    async fn give_back_moved(
        &self,
        target: &dyn Backend,
        ours: &Sources<'_>,
        lacks: &Lacks,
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
                    Copy::Put(_) | Copy::There => true,
                    // It may have been moved again.
                    Copy::Missing | Copy::Damaged => is_there(self.target(), &names::moved(pack)).await?,
                };
            }
            if is_whole {
                ours.object(target, &names::moved(old), None).await?;
            }
        }
        Ok(writers)
    }

    /// Hands points over that the log does not know.
    async fn adopt(&self, main: &Vault, names: Vec<String>) -> Result<(), WorkerError> {
        if names.is_empty() {
            return Ok(());
        }
        let catalogue = read_newest(main).await?.catalogue;
        let mut found = Vec::new();
        for name in names {
            if let Found::Point(mut point, writer) = read_found(main, &catalogue, name).await? {
                point.session = Some(writer.session).filter(|_| writer.cluster == self.engine.claim.cluster);
                found.push(*point);
            }
        }
        for some in found.chunks(ADOPTED) {
            self.engine.port.adopt(some).await?;
        }
        Ok(())
    }

    /// Brings the newest point of each item.
    async fn bring_newest(
        &mut self,
        logged: &Logged,
        there: &BTreeSet<PointId>,
        bringing: &mut Bringing,
    ) -> Result<(), WorkerError> {
        for point in logged.newest.iter().filter(|point| !there.contains(*point)) {
            let logged = &logged.points[point];
            if self.bring_point(logged, bringing).await? {
                self.show(vec![logged.clone()]).await?;
            }
        }
        Ok(())
    }

    /// Brings the packs that a point needs. Answers whether the store has all of them.
    async fn bring_point(&mut self, logged: &LoggedPoint, bringing: &mut Bringing) -> Result<bool, WorkerError> {
        let vault = &self.engine.vault;
        let needed = async {
            let manifest = read_logged(vault, logged.item, logged.point, &logged.manifest).await?;
            bringing.needed.by(&manifest).await
        };
        let needed = match needed.await {
            Ok(needed) => needed,
            // Whoever proves the store says so.
            Err(error) if error.is_unseen() => return Ok(false),
            Err(error) if error.is_lost() => {
                tracing::error!(point = %logged.point, error = chain(&error), "no store has this point whole");
                self.harmed.insert(logged.point);
                return Ok(false);
            }
            Err(error) => return Err(error.into()),
        };
        let mut is_whole = true;
        for some in needed.chunks(PACKS_A_STEP) {
            for (pack, copied) in self.copy_packs(some.iter().copied()).await? {
                match self.take_pack(pack, copied).await? {
                    true => drop(bringing.packs.insert(pack)),
                    false => is_whole = false,
                }
            }
        }
        if !is_whole {
            // ◆ Other points may need the same packs, so these are named again.
            bringing.needed = self.needed(&self.engine.vault);
        }
        Ok(is_whole)
    }

    /// Verifies the names in this store alone, and brings what is missing.
    ///
    /// # Errors
    /// [`CopyError::Elsewhere`] if only stores that do not answer have some points.
    async fn prove(&mut self, logged: &Logged) -> Result<(), WorkerError> {
        let points = logged.points.values();
        let options = Options {
            scope: Scope::Vault,
            expected: points.clone().map(|logged| (logged.item, logged.point)).collect(),
            manifests: points
                .map(|logged| (logged.point, logged.manifest))
                .collect::<BTreeMap<_, _>>(),
            is_copy: true,
        };
        let target = Target::opened(Arc::clone(&self.there), None);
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

    /// Brings an object that a verify misses. Answers whether the store has it now.
    async fn bring_object(
        &mut self,
        name: &str,
        logged: &Logged,
        elsewhere: &mut Vec<PointId>,
    ) -> Result<bool, WorkerError> {
        if let Some(pack) = names::parse_pack(name) {
            let copied = self.sources().pack(self.target(), pack).await?;
            return self.take_pack(pack, copied).await;
        }
        let point = names::parse_point(name).and_then(|(_, point)| logged.points.get(&point));
        let Some(point) = point else {
            return Ok(self.copy_objects(vec![name.to_owned()]).await? == 0);
        };
        if !self.engine.port.counts(point.point).await? {
            // It was given up since.
            return Ok(true);
        }
        let point = point.clone();
        let mut bringing = Bringing {
            needed: self.needed(&self.engine.vault),
            packs: BTreeSet::new(),
        };
        let id = point.point;
        if self.bring_point(&point, &mut bringing).await? {
            self.show(vec![point]).await?;
            return Ok(!self.harmed.contains(id));
        }
        // Either no store has all that it needs, or one that does not answer has it.
        if !self.lacking.is_empty() {
            self.harmed.insert(id);
        }
        if !self.harmed.contains(id) {
            elsewhere.push(id);
        }
        Ok(false)
    }
}
