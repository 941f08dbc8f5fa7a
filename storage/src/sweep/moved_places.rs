//! Resolves hints through the objects in `moved/` to the pieces' current locations.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::OnceCell;

use super::ExpectedAbsences;
use super::moved::{Moved, read_moved};
use crate::backend::Backend;
use crate::error::{ErrorContext, FormatError, Result};
use crate::ids::{Location, PackId};
use crate::vault::{Cache, Vault, names};

/// Cached locations, about 60 B each.
const PLACES_KEPT: usize = 1 << 18;
/// Objects that are read at the same time.
const READS: usize = 16;

/// The packs that may have an object in `moved/`.
enum Candidates {
    /// Exactly these have one.
    Listed(BTreeSet<PackId>),
    /// Those that the newest pack list no longer keeps.
    Released(ExpectedAbsences),
    /// The pack list is unreadable.
    All,
}

/// Resolves and caches the current locations of pieces from gone packs.
pub struct RelocationResolver {
    vault: Arc<Vault>,
    lists_all: bool,
    /// Loaded lazily.
    candidates: OnceCell<Candidates>,
    /// Packs that had no object when it was asked for.
    without_object: Mutex<BTreeSet<PackId>>,
    kept: Cache<PackId, Arc<Moved>>,
    main: OnceLock<Arc<Self>>,
}

impl std::fmt::Debug for RelocationResolver {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("RelocationResolver").finish_non_exhaustive()
    }
}

impl RelocationResolver {
    /// Creates a resolver. `known` are the packs that have an object in `moved/`. With `None`, they are listed on first use.
    pub fn new(vault: Arc<Vault>, known: Option<BTreeSet<PackId>>) -> Self {
        Self {
            vault,
            lists_all: true,
            candidates: OnceCell::new_with(known.map(Candidates::Listed)),
            without_object: Mutex::default(),
            kept: Cache::new(PLACES_KEPT),
            main: OnceLock::new(),
        }
    }

    /// A resolver for the pieces of a few points. It never lists `moved/`, which may have millions of objects.
    ///
    /// ◆ It misses the redirect of a pack that the newest list still keeps. A reader asks for it once it finds the pack missing.
    /// But garbage collection, and a backup around known damage, must know every redirect.
    #[doc(hidden)]
    pub fn by_pack_list(vault: Arc<Vault>) -> Self {
        Self {
            lists_all: false,
            ..Self::new(vault, None)
        }
    }

    /// The resolver of the main store alone. All users of this resolver share it, and its candidates.
    pub(crate) fn in_main(self: &Arc<Self>) -> Arc<Self> {
        let main = || Arc::new(Self::by_pack_list(Vault::in_main(&self.vault)));
        Arc::clone(self.vault.copies().map_or(self, |_| self.main.get_or_init(main)))
    }

    async fn candidates(&self) -> Result<&Candidates> {
        let load = || async {
            if self.lists_all {
                return list_moved(self.vault.backend.as_ref()).await.map(Candidates::Listed);
            }
            match Box::pin(ExpectedAbsences::read(&Vault::through_cache(&self.vault))).await {
                Ok(absences) => Ok(Candidates::Released(absences)),
                Err(error) if error.is_lost() || error.is_unseen() => Ok(Candidates::All),
                Err(error) => Err(error),
            }
        };
        self.candidates.get_or_try_init(load).await
    }

    /// Finds out which packs have moved pieces, unless that was done. Otherwise readers try each piece's old location first.
    pub async fn list(&self) {
        if let Err(error) = self.candidates().await {
            tracing::warn!(%error, "cannot list moved packs; looking for everything where it was");
        }
    }

    /// Whether the pack is known or expected to have moved pieces. Sends no request.
    pub fn has_moved(&self, pack: PackId) -> bool {
        match self.candidates.get() {
            None => false,
            Some(Candidates::Listed(packs)) => packs.contains(&pack),
            Some(_) if self.without_object().contains(&pack) => false,
            Some(Candidates::Released(absences)) => absences.explain(pack),
            Some(Candidates::All) => true,
        }
    }

    fn without_object(&self) -> MutexGuard<'_, BTreeSet<PackId>> {
        self.without_object.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The object of a pack, if there is one.
    async fn moved(&self, pack: PackId) -> Result<Option<Arc<Moved>>> {
        let read = || async { read_moved(&self.vault, pack).await.map(Arc::new) };
        match self.kept.get(pack, |moved| moved.places().len(), read).await {
            Ok(moved) => {
                self.without_object().remove(&pack);
                Ok(Some(moved))
            }
            // If an unreachable store may have the object, the error is not "missing", and is returned.
            Err(error) if error.is_missing() => {
                self.without_object().insert(pack);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// The next location of a piece whose pack is missing, or `None` if the piece was not moved.
    /// Reads the pack's object even if none was expected, because a garbage collection run may have ended since.
    pub async fn next(&self, missed: Location) -> Result<Option<Location>> {
        let moved = self.moved(missed.pack).await?;
        Ok(moved.and_then(|moved| moved.get(missed)))
    }

    /// The current location of a piece: `at` itself, if it was not moved.
    pub async fn resolve(&self, at: Location) -> Result<Location> {
        self.follow(at).await.map(|(at, _)| at)
    }

    /// The current locations of pieces, in order. If a `moved/` object is damaged or possibly in an unreachable store, its pieces keep their old
    /// locations. Reads there will then miss them.
    pub async fn resolve_all(&self, places: &[Location]) -> Result<Vec<Location>> {
        match self.fetch(places).await {
            // The loop below handles the same error for its pack.
            Err(error) if error.is_lost() || error.is_unseen() => {}
            fetched => fetched?,
        }
        let mut resolved = places.to_vec();
        // One pack after another: not all objects may fit into memory.
        let mut order: Vec<&mut Location> = resolved.iter_mut().collect();
        order.sort_by_key(|at| at.pack);
        let mut harmed = None;
        for at in order {
            if harmed == Some(at.pack) {
                continue;
            }
            match self.resolve(*at).await {
                Err(error) if error.is_lost() || error.is_unseen() => {
                    tracing::warn!(pack = %at.pack, %error, "cannot tell where pieces of a pack were moved; looking for each");
                    harmed = Some(at.pack);
                }
                now => *at = now?,
            }
        }
        Ok(resolved)
    }

    /// The current locations of pieces whose pack is missing, in order. `None` if nothing was moved out of the pack.
    /// Reads the pack's object even if none was expected, because a garbage collection run may have ended since.
    pub async fn resolve_missed(&self, pack: PackId, places: &[Location]) -> Result<Option<Vec<Location>>> {
        let Some(moved) = self.moved(pack).await? else {
            return Ok(None);
        };
        let mut resolved = Vec::with_capacity(places.len());
        for at in places {
            resolved.push(match moved.get(*at) {
                Some(next) => self.resolve(next).await?,
                None => *at,
            });
        }
        Ok(Some(resolved))
    }

    /// Concurrently prefetches the `moved/` objects for the first hop of these locations.
    pub(super) async fn fetch(&self, places: &[Location]) -> Result<()> {
        self.candidates().await?;
        let mut wanted = BTreeSet::from_iter(places.iter().map(|at| at.pack));
        wanted.retain(|pack| self.has_moved(*pack));
        let reads: Vec<_> = wanted.into_iter().map(|pack| self.moved(pack)).collect();
        let mut reads = stream::iter(reads).buffer_unordered(READS);
        while reads.try_next().await?.is_some() {}
        Ok(())
    }

    /// Returns a piece's current location, and the packs whose `moved/` objects lead there.
    pub(super) async fn follow(&self, mut at: Location) -> Result<(Location, Vec<PackId>)> {
        self.candidates().await?;
        let mut passed = Vec::new();
        while self.has_moved(at.pack)
            && let Some(next) = self.next(at).await?
        {
            passed.push(at.pack);
            // No piece ever moves back into a gone pack, so a valid chain has no loop.
            if passed.contains(&next.pack) {
                return Err(FormatError::Malformed("object in moved/", "leads in a circle").into());
            }
            at = next;
        }
        Ok((at, passed))
    }
}

/// Lists the packs that have an object in `moved/`.
pub(super) async fn list_moved(backend: &dyn Backend) -> Result<BTreeSet<PackId>> {
    let mut packs = BTreeSet::new();
    let mut list = backend.list(names::MOVED);
    while let Some(listed) = list.try_next().await.doing(|| "list moved packs".into())? {
        packs.extend(names::parse_moved(&listed.name));
    }
    Ok(packs)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_vocabulary::failure::Kind;
    use tresor_vocabulary::ids::{SessionId, VaultId};

    use super::*;
    use crate::backend::{Counters, Memory, Metered};
    use crate::chunk::Profile;
    use crate::ids::{ClusterId, ListId, PartId, Writer};
    use crate::keys::Keyring;
    use crate::sweep::{List, PackStatus, put_list, put_moved};

    const WRITER: Writer = Writer::new(ClusterId(7), SessionId(50), PartId(1));

    fn at(seq: u32, place: u32) -> Location {
        Location {
            pack: PackId::new(WRITER, seq),
            frame_offset: 96,
            frame_length: 100,
            place,
        }
    }

    /// A vault in which pieces moved from the first place to the second.
    async fn vault(moves: &[(Location, Location)]) -> (Memory, Arc<Vault>) {
        let store = Memory::new();
        let backend = Arc::new(store.clone());
        let vault = Vault::new(VaultId([1; 16]), Profile::default(), backend, Keyring::generate());
        let packs: BTreeSet<PackId> = moves.iter().map(|(old, _)| old.pack).collect();
        for pack in packs {
            let mut moved = Moved::new(pack);
            for (old, new) in moves.iter().filter(|(old, _)| old.pack == pack) {
                moved.insert(*old, *new);
            }
            put_moved(&vault, WRITER, &moved).await.unwrap();
        }
        (store, Arc::new(vault))
    }

    #[tokio::test]
    async fn places_are_followed_to_the_end_and_others_stay() {
        let (_, vault) = vault(&[(at(0, 1), at(1, 0)), (at(0, 2), at(1, 5)), (at(1, 5), at(2, 0))]).await;
        let moves = RelocationResolver::new(vault, None);
        let asked = [at(0, 2), at(0, 1), at(0, 3), at(5, 1), at(1, 5)];
        let resolved = moves.resolve_all(&asked).await.unwrap();
        assert_eq!(resolved, [at(2, 0), at(1, 0), at(0, 3), at(5, 1), at(2, 0)]);
        assert!(moves.has_moved(at(0, 0).pack) && !moves.has_moved(at(5, 0).pack));
        let (_, passed) = moves.follow(at(0, 2)).await.unwrap();
        assert_eq!(passed, [at(0, 0).pack, at(1, 0).pack]);
        assert_eq!(moves.next(at(0, 2)).await.unwrap(), Some(at(1, 5)), "one step");
    }

    #[tokio::test]
    async fn a_pack_that_goes_meanwhile_is_asked_for_only_when_it_is_missed() {
        let (store, vault) = vault(&[]).await;
        let moves = RelocationResolver::new(Arc::clone(&vault), None);
        assert_eq!(moves.resolve(at(0, 1)).await.unwrap(), at(0, 1));
        assert_eq!(moves.next(at(0, 1)).await.unwrap(), None);
        let mut moved = Moved::new(at(0, 0).pack);
        moved.insert(at(0, 1), at(1, 0));
        put_moved(&vault, WRITER, &moved).await.unwrap();
        assert_eq!(
            moves.resolve(at(0, 1)).await.unwrap(),
            at(0, 1),
            "it is still there for a while"
        );
        assert_eq!(moves.next(at(0, 1)).await.unwrap(), Some(at(1, 0)));
        let missed = moves.resolve_missed(at(0, 0).pack, &[at(0, 7), at(0, 1)]).await;
        assert_eq!(missed.unwrap(), Some(vec![at(0, 7), at(1, 0)]));
        assert_eq!(moves.resolve_missed(at(9, 0).pack, &[at(9, 0)]).await.unwrap(), None);
        store.delete(&names::moved(at(0, 0).pack)).await.unwrap();
        assert_eq!(moves.next(at(0, 1)).await.unwrap(), Some(at(1, 0)), "it is kept");
    }

    #[tokio::test]
    async fn the_pack_list_tells_which_redirects_to_read_and_nobody_lists_them() {
        let (store, plain) = vault(&[(at(0, 1), at(1, 0)), (at(9, 1), at(1, 1))]).await;
        let mut list = List::new(ListId {
            cluster: WRITER.cluster,
            begin: 60,
            session: SessionId(61),
        });
        list.add(at(1, 0).pack, PackStatus::Good);
        put_list(&plain, &list).await.unwrap();
        let counters = Arc::new(Counters::default());
        let metered = Arc::new(plain.in_store(Arc::new(Metered::new(store.clone(), Arc::clone(&counters)))));
        let asked = [at(0, 1), at(1, 7), at(5, 0), at(5, 1)];
        let expected = [at(1, 0), at(1, 7), at(5, 0), at(5, 1)];
        assert_eq!(
            RelocationResolver::by_pack_list(metered)
                .resolve_all(&asked)
                .await
                .unwrap(),
            expected
        );
        let traffic = counters.snapshot();
        assert_eq!(
            (traffic.lists, traffic.gets),
            (1, 3),
            "the pack list, a redirect, and one question for pack 5"
        );

        store.replace(&names::list(list.id), "rubbish");
        assert_eq!(
            RelocationResolver::by_pack_list(plain)
                .resolve_all(&asked)
                .await
                .unwrap(),
            expected
        );
    }

    #[tokio::test]
    async fn a_circle_and_a_damaged_object_are_damage() {
        let (store, vault) = vault(&[(at(0, 1), at(1, 0)), (at(1, 0), at(0, 1)), (at(3, 0), at(4, 0))]).await;
        store.replace(&names::moved(at(3, 0).pack), "rubbish");
        let moves = RelocationResolver::new(vault, None);
        for place in [at(0, 1), at(3, 0)] {
            assert_eq!(moves.resolve(place).await.unwrap_err().kind(), Kind::Corrupt);
        }
        let asked = [at(3, 0), at(5, 0), at(3, 1)];
        assert_eq!(
            moves.resolve_all(&asked).await.unwrap(),
            asked,
            "each is looked for by itself"
        );
    }
}
