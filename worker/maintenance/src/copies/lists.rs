//! Applies garbage collection's pack lists to a replica: first copies the moved data, then deletes the dropped packs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use tresor_storage::ErrorContext as _;
use tresor_storage::backend::BackendError;
use tresor_storage::copy::{CopyOutcome, Sources};
use tresor_storage::ids::{ListId, PackId};
use tresor_storage::sweep::{List, Moved, PackStatus, VaultListing, read_list, read_moved, read_names};
use tresor_storage::vault::{Vault, names};
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_lease::port::LoggedPoint;
use tresor_worker_lease::port::store::LeaseStoreState;
use tresor_worker_lease::port::sweep::ItemShare;
use tresor_worker_pipeline::backup::writer_of;
use tresor_worker_pipeline::control::catalogue::read_newest;
use tresor_worker_pipeline::control::lists::KnownList;
use tresor_worker_pipeline::control::stores::is_there;
use tresor_worker_pipeline::control::{ControlError, manifests};
use tresor_worker_pipeline::error::WorkerError;

use super::{CommittedPackList, Copier, LOOKS, names_in};
use crate::sweep::deleting::{BATCH, DeletionTarget, RedirectContext, delete_all, lead_on, outdated, unneeded};
use crate::sweep::proof::{DeletionProof, prove};

#[async_trait]
impl DeletionTarget for Copier<'_> {
    fn here(&self) -> &Vault {
        &self.there
    }

    async fn check_claim(&self) -> Result<(), ControlError> {
        Copier::check_claim(self).await
    }
}

impl Copier<'_> {
    /// Copies the newest list, with the forwarding objects for moved data. Call it when the store has everything that precedes the list.
    ///
    /// ◆ The list is copied last. So a takeover from this store alone can rely on every list that it finds there.
    pub(super) async fn take_list(&mut self) -> Result<(), WorkerError> {
        let Some(counted) = &self.list else { return Ok(()) };
        let list = &counted.list;
        if holds(Rule::Heirs) && !self.engine.keeps {
            // ◆ If an old pack has no forwarding object, this store may have the only copy of the moved data.
            self.keeps |= !self.lead_on(list).await?;
        }
        if !self.is_main {
            let all = names_in(self.engine.vault.backend.as_ref(), names::LISTS).await?;
            let is_part = |name: &&String| names::parse_list_part(name).is_some_and(|(id, _)| id == list.id);
            self.copy_objects(all.iter().filter(is_part).cloned().collect()).await?;
            self.copy_objects(vec![names::list(list.id)]).await?;
            self.bring_catalogue().await?;
        }
        self.listed = self.listed.max(counted.at);
        Ok(())
    }

    /// Writes the forwarding objects to this store, and returns whether it has all of them now.
    /// ◆ The newest list's moves come from its step results, as the main store may not have their objects yet. Older moves come from the main store.
    async fn lead_on(&self, list: &List) -> Result<bool, WorkerError> {
        let main = Vault::in_main(&self.engine.vault);
        let mut lost = 0;
        let mut there = names_in(self.target(), names::MOVED).await?;
        if !self.is_main {
            for session in &list.moves {
                let attempt = ListId {
                    session: *session,
                    ..list.id
                };
                let papers = names_in(self.engine.vault.backend.as_ref(), &names::papers(attempt)).await?;
                self.copy_objects(papers.into_iter().collect()).await?;
            }
            let moved = names_in(main.backend.as_ref(), names::MOVED).await?;
            let sources = [Arc::clone(&main.backend)];
            let sources = Sources {
                vault: main.id,
                stores: &sources,
            };
            lost = self
                .copy_from(&sources, moved.difference(&there).cloned().collect())
                .await?;
            there.extend(moved);
        }
        let names = VaultListing {
            moved: there.iter().filter_map(|name| names::parse_moved(name)).collect(),
            ..VaultListing::default()
        };
        let leading = RedirectContext {
            papers: &self.engine.vault,
            writer: writer_of(self.engine.session),
        };
        lead_on(&self.there, &leading, list, (&names, &gone(list))).await?;
        Ok(lost == 0)
    }

    /// Copies the data moved out of a pack that no store has, for a store that may lack the newest list's moves. Returns whether nothing is lost.
    ///
    /// ◆ Any other store with this list has either the forwarding objects or the old packs. So if it has neither, no point needs the pack.
    pub(super) async fn bring_moved(&self, old: PackId, is_missing: bool) -> Result<bool, WorkerError> {
        let mut has_list = false;
        for other in &self.others {
            let from = self.there.in_store(Arc::clone(other));
            match read_moved(&from, old).await {
                Ok(moved) => {
                    let is_whole = self.bring_heirs(&from, &moved).await?;
                    self.copy_objects(vec![names::moved(old)]).await?;
                    return Ok(is_whole);
                }
                Err(error) if error.is_lost() => {}
                Err(error) => return Err(error.into()),
            }
            if let Some(newest) = self.engine.list {
                has_list |= is_there(other.as_ref(), &names::list(newest.id)).await?;
            }
        }
        let list = self.list.as_ref().map(|counted| &counted.list);
        // A store that still has the pack has not applied the unusable list, so its points may need that pack.
        let unusable = self.unusable_list.as_ref().filter(|_| is_missing);
        let is_released = list.is_some_and(|list| list.standing(old) == PackStatus::Gone)
            || unusable.is_some_and(|list| list.explains_absence(old));
        Ok(has_list && is_released)
    }

    /// Copies the target packs of a forwarding object, and follows later moves. `from` is the vault in the store that has the object.
    /// Returns whether this store has all of the data now.
    pub(super) async fn bring_heirs(&self, from: &Vault, moved: &Moved) -> Result<bool, WorkerError> {
        let mut heirs: Vec<PackId> = moved.places().map(|new| new.pack).collect();
        let (mut seen, mut is_whole) = (BTreeSet::new(), true);
        while let Some(heir) = heirs.pop() {
            if !seen.insert(heir) {
                continue;
            }
            match self.sources().pack(self.target(), heir).await? {
                CopyOutcome::Put(_) | CopyOutcome::There => continue,
                CopyOutcome::Missing | CopyOutcome::Damaged => {}
            }
            match read_moved(from, heir).await {
                Ok(later) => {
                    self.copy_objects(vec![names::moved(heir)]).await?;
                    heirs.extend(later.places().map(|new| new.pack));
                }
                Err(error) if error.is_lost() => is_whole = false,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(is_whole)
    }

    /// Copies the newest catalogue, if this store has the list that it names.
    pub(super) async fn bring_catalogue(&self) -> Result<(), WorkerError> {
        let found = read_newest(&Vault::in_main(&self.engine.vault)).await?;
        let Some(id) = found.id.filter(|_| !self.is_main) else {
            return Ok(());
        };
        if let Some(list) = found.catalogue.list {
            let name = names::list(list);
            match self.target().length(&name).await {
                Err(BackendError::NotFound(..)) => return Ok(()),
                there => there.doing(|| format!("look for {name}"))?,
            };
        }
        let parts = found
            .catalogue
            .part_numbers()
            .into_iter()
            .map(|number| id.part_name(number));
        self.copy_objects(parts.collect()).await?;
        self.copy_objects(vec![id.object_name()]).await?;
        Ok(())
    }

    /// Deletes what the newest list drops, once the store has caught up to that list.
    ///
    /// ◆ Manifests are deleted before packs, also those of points removed since. The data moved out of a pack may be gone by now, too.
    pub(super) async fn delete(&mut self) -> Result<(), WorkerError> {
        Box::pin(self.require_list()).await?;
        let Some(counted) = self.list.as_ref().filter(|_| !self.is_main && !self.keeps) else {
            return Ok(());
        };
        let (list, at) = (&counted.list, counted.at);
        let is_level = self.reached.level >= at || !holds(Rule::Level);
        if !is_level || self.reached.swept >= at {
            return Ok(());
        }
        if self.engine.list.as_ref().is_some_and(|newest| newest.id != list.id) {
            // The newest list is unreadable, so only the next one can drop its packs.
            return Ok(());
        }
        // ◆ A takeover from this store uses the list that its newest catalogue names. The main store may have no catalogue with this list yet.
        // A store that has not caught up has none either.
        self.bring_catalogue().await?;
        let is_named = read_newest(&self.there).await?.catalogue.list == Some(list.id);
        if !is_named && holds(Rule::Level) {
            return Ok(());
        }
        if holds(Rule::Manifests) {
            self.delete_given_up().await?;
        }
        // ◆ This store may have lost a redirect since it copied it. Its old pack then has the only copy of the moved data here.
        let main = Some(Vault::in_main(&self.engine.vault)).filter(|_| holds(Rule::Level) && holds(Rule::Heirs));
        // A list names the packs of all stores, so this store's packs need no listing.
        self.prove_deletion(main.as_deref(), list, list.gone().collect())
            .await?
            .delete_if_allowed(self)
            .await?;
        let place: &Self = self;

        let mut rest = place.unneeded_segments(list).await?;
        rest.extend(unneeded(&place.engine.vault, list).await?.into_iter().map(names::moved));
        rest.extend(outdated(place, list, BTreeSet::new()).await?);
        delete_all(place, &rest).await?;
        self.reached.swept = at;
        Ok(())
    }

    /// Brings the newest list if this store is past its row, but could not get it then. Fails while the list or its moves are lost.
    ///
    /// A job that merely left out the deletions would be repeated every few seconds. ◆ A report of them would make a purge look complete.
    async fn require_list(&mut self) -> Result<(), WorkerError> {
        let is_in_sync = self.engine.store.standing == LeaseStoreState::Counts;
        let is_due = |list: &KnownList| self.reached.level >= list.counted && self.reached.swept < list.counted;
        let due = self.engine.list.filter(is_due);
        let Some(due) = due.filter(|_| is_in_sync && !self.is_main && !self.keeps) else {
            return Ok(());
        };
        let is_read = self.list.as_ref().is_some_and(|counted| counted.list.id == due.id);
        if is_read && is_there(self.target(), &names::list(due.id)).await? {
            return Ok(());
        }
        // The new points count, whatever follows.
        self.report().await?;
        if !is_read {
            let list = read_list(&self.engine.vault, due.id).await?;
            self.list = Some(CommittedPackList { list, at: due.counted });
        }
        self.take_list().await
    }

    /// Deletes dropped packs in a store that is too full to catch up. Needs no upload. Returns whether any were deleted.
    ///
    /// ◆ A pack stays if a point published in this store needs it. Unpublished points may need a deleted one. So the log first learns that packs
    /// were skipped, and the store publishes no further point until it has the list's moved data.
    pub(super) async fn make_room(&mut self) -> Result<bool, WorkerError> {
        let Some(counted) = self.list.as_ref().filter(|_| !self.keeps) else {
            return Ok(false);
        };
        let (at, there) = (counted.at, read_names(&self.there).await?);
        let mut packs = crate::sweep::deleting::gone(&counted.list, &there);
        if packs.is_empty() {
            return Ok(false);
        }
        self.delete_given_up().await?;
        let mut needed = self.needed(&self.there);
        for name in names_in(self.target(), names::POINTS).await? {
            let (manifest, _) = manifests::read(&self.there, &name).await?;
            for pack in needed.by(&manifest).await? {
                packs.remove(&pack);
            }
        }
        // This store has yet to copy the main store's redirects.
        let proof = self
            .prove_deletion(None, &counted.list, packs.into_keys().collect())
            .await?;
        if proof.is_empty() {
            return Ok(false);
        }
        self.reached.passed = self.reached.passed.max(at);
        self.report().await?;
        proof.delete(self).await?;
        Ok(true)
    }

    async fn prove_deletion(
        &self,
        source: Option<&Vault>,
        list: &List,
        released: Vec<PackId>,
    ) -> Result<DeletionProof, WorkerError> {
        Box::pin(prove(&self.there, source, Some(list), &self.engine.damage, released)).await
    }

    /// Deletes the manifests of removed points. The log keeps such a point until each store has confirmed the deletion.
    pub(super) async fn delete_given_up(&self) -> Result<(), WorkerError> {
        for number in 0..LOOKS {
            let share = ItemShare { number, parts: LOOKS };
            let points = self.engine.port.points(share).await?.into_iter();
            let given_up = points.filter(|logged| logged.given_up.is_some());
            let given_up: Vec<LoggedPoint> = given_up.collect();
            for some in given_up.chunks(BATCH) {
                let name = |logged: &LoggedPoint| names::point(logged.item, logged.point);
                let kept = delete_all(self, &some.iter().map(name).collect::<Vec<_>>()).await?;
                let gone = some.iter().filter(|logged| !kept.contains(&name(logged)));
                let gone: Vec<PointId> = gone.map(|logged| logged.point).collect();
                if !gone.is_empty() {
                    self.engine.port.dropped(&gone).await?;
                }
            }
        }
        Ok(())
    }

    /// Index segments of sessions that had ended and have no pack in the list.
    async fn unneeded_segments(&self, list: &List) -> Result<Vec<String>, WorkerError> {
        let left = list.kept_writers();
        let is_unneeded = |name: &String| {
            let segment = names::parse_index_segment(name);
            segment.is_some_and(|segment| list.had_ended(segment.writer) && !left.contains(&segment.writer))
        };
        let segments = names_in(self.target(), names::INDEX).await?;
        Ok(segments.into_iter().filter(is_unneeded).collect())
    }
}

/// The packs that a list drops, with dummy lengths.
fn gone(list: &List) -> BTreeMap<PackId, u32> {
    list.gone().map(|pack| (pack, 0)).collect()
}
