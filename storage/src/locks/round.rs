//! Extends the locks of a store, and purges the versions of objects that garbage collection has deleted.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _, future};
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::lock::{ALL_SHARES, LockPolicy, SHARES, StoreTime};
use tresor_vocabulary::rule::{Rule, holds};

use super::needs::{Deletion, Needs};
use super::{AsOf, IN_FLIGHT, PROBE, extend, original, read_intact, try_delete};
use crate::backend::{BackendError, History, Lock, Version, Versions};
use crate::ids::PackId;
use crate::sweep::read_moved;
use crate::vault::names;

/// After this many foreign changes, a survey stops comparing versions, because the extensions are urgent.
const COMPARED_MAX: u64 = 100;
const EVERYTHING: &[&str] = &[""];

/// One job's work on the versions of a store.
pub struct Round {
    /// The store.
    pub store: Arc<dyn Versions>,
    /// The vault in it.
    pub vault: VaultId,
    /// `None` if the store has versions, but no locks.
    pub policy: Option<LockPolicy>,
    /// ◆ `None` if the vault does not open. Then every lock is extended, or an intruder would disable the key and wait.
    pub needs: Option<Needs>,
    /// The store's time before `needs` was read.
    pub began: StoreTime,
}

/// What a listing of all versions shows.
#[derive(Debug, Default)]
pub struct Survey {
    /// The current objects that need locks.
    pub objects: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The bytes of deleted objects whose versions remain.
    pub bytes_deleted: u64,
    /// Needed objects that somebody else has deleted or overwritten.
    pub foreign: u64,
    /// The first of them.
    pub first_foreign: String,
    /// The lock of the vault's header.
    pub header: Option<Lock>,
    has_keys: bool,
    moved: BTreeSet<PackId>,
}

impl Survey {
    /// All that a round needs of the survey to decide about packs.
    pub(super) fn for_packs(foreign: u64) -> Self {
        Self {
            foreign,
            ..Self::default()
        }
    }
}

/// What a round has done.
#[derive(Debug, Default)]
pub struct RoundTotals {
    /// Until when the objects of the shares are locked at least.
    pub until: Option<StoreTime>,
    /// The number of extended locks.
    pub extended: u64,
    /// The bytes of purged versions.
    pub bytes_purged: u64,
}

fn is_cache(name: &str) -> bool {
    [names::SLOTS, names::CYCLES, "probe/"]
        .iter()
        .any(|folder| name.starts_with(folder))
}

/// The shares that an object is in. The few objects that describe the vault are in all of them.
fn shares_of(name: &str) -> u8 {
    match [names::PACKS, names::INDEX, names::POINTS, names::MOVED]
        .iter()
        .any(|folder| name.starts_with(folder))
    {
        true => 1 << (usize::from(blake3::hash(name.as_bytes()).as_bytes()[0]) % SHARES),
        false => ALL_SHARES,
    }
}

/// ◆ Garbage collection read a pack's moved data before it deleted the pack. They may have rotted while its versions were locked.
async fn has_damaged_survivor(needs: &Needs, name: &str) -> bool {
    let Some(pack) = names::parse_pack(name) else {
        return false;
    };
    match read_moved(&needs.vault, pack).await {
        Ok(moved) => moved.places().any(|place| (needs.is_damaged)(place.pack)),
        Err(error) => !error.is_missing(),
    }
}

impl Round {
    fn histories(&self, prefixes: &[&str]) -> BoxStream<'_, Result<History, BackendError>> {
        let is_ours =
            |history: &History| future::ready(names::is_known(&history.name) || history.name.starts_with("probe/"));
        let listings = Vec::from_iter(prefixes.iter().map(|prefix| History::list(&*self.store, prefix)));
        stream::iter(listings).flatten().try_filter(is_ours).boxed()
    }

    /// Whether somebody else has deleted or overwritten a needed object.
    async fn is_foreign(&self, history: &History, compares: bool) -> Result<bool, BackendError> {
        let (store, name) = (&*self.store, history.name.as_str());
        let Some(current) = history.current() else {
            return Ok(name == names::HEADER
                || self
                    .needs
                    .as_ref()
                    .is_some_and(|needs| needs.deletion(name, false) == Deletion::Foreign));
        };
        let is_rewritten = history.versions().count() > 1 && names::is_known(name);
        if !is_rewritten || !compares {
            return Ok(is_rewritten);
        }
        let Some(bytes) = read_intact(store, self.vault, current).await? else {
            // If no version is intact, a repaired object has rotted again. A verify reports that, and no repair could end an alarm.
            // ◆ One wrong answer must not hide an overwrite, so each version gets two reads.
            for version in Vec::from_iter(history.versions().chain(history.versions())) {
                if read_intact(store, self.vault, version).await?.is_some() {
                    return Ok(true);
                }
            }
            return Ok(false);
        };
        // A repair writes the same bytes, except for redirects and saved branch points. A verify authenticates those.
        match original(store, self.vault, history).await? {
            Some(first) if first != current && !name.starts_with(names::MOVED) && !name.starts_with(names::POINTS) => {
                Ok(store.read_version(first, 0..first.length).await? != bytes)
            }
            _ => Ok(false),
        }
    }

    /// Lists all versions. Fails if the store never had a vault.
    pub async fn survey(&self) -> Result<Survey, BackendError> {
        self.survey_with_header(EVERYTHING).await
    }

    pub(super) async fn survey_with_header(&self, prefixes: &[&str]) -> Result<Survey, BackendError> {
        let (mut survey, first) = self.survey_in(prefixes).await?;
        let header = first.ok_or_else(|| BackendError::NotFound(names::HEADER.into()))?;
        survey.header = self.store.lock_of(&header).await.ok().flatten();
        Ok(survey)
    }

    /// Also returns the first version of the vault's header, if it is under these prefixes.
    pub(super) async fn survey_in(&self, prefixes: &[&str]) -> Result<(Survey, Option<Version>), BackendError> {
        let (mut survey, mut histories, mut header) = (Survey::default(), self.histories(prefixes), None);
        while let Some(history) = histories.try_next().await? {
            match history.current() {
                Some(_) if is_cache(&history.name) => {}
                Some(current) => {
                    (survey.objects, survey.bytes) = (survey.objects + 1, survey.bytes + current.length);
                    survey.has_keys |= self.needs.as_ref().is_some_and(|needs| needs.keys == history.name);
                }
                None if history.name.starts_with(PROBE) => {}
                None => survey.bytes_deleted += history.versions().map(|version| version.length).sum::<u64>(),
            }
            survey.moved.extend(names::parse_moved(&history.name));
            if history.name == names::HEADER {
                header = history.versions().next().cloned();
            }
            // ◆ An unreadable version must not stop the extensions.
            let is_foreign = match self.is_foreign(&history, survey.foreign < COMPARED_MAX).await {
                Err(error @ BackendError::Unavailable(..)) => return Err(error),
                known => known.unwrap_or(true),
            };
            survey.foreign += u64::from(is_foreign);
            if is_foreign && survey.foreign == 1 {
                survey.first_foreign = history.name;
            }
        }
        Ok((survey, header))
    }

    async fn is_garbage(&self, survey: &Survey, history: &History) -> bool {
        // ◆ After a foreign change, the pack list may rest on a listing that the intruder has shaped.
        let Some(needs) = self.needs.as_ref().filter(|_| survey.foreign == 0) else {
            return self.needs.is_none() && history.current().is_none() && !holds(Rule::LockKeyless);
        };
        if history.current().is_some()
            || history
                .versions()
                .any(|version| version.created.as_second() > self.began.as_second())
        {
            return history.name.starts_with(PROBE);
        }
        let Some(pack) = names::parse_moved(&history.name).filter(|_| history.versions().next().is_some()) else {
            return history.versions().next().is_none()
                || needs.deletion(&history.name, survey.has_keys) == Deletion::Ours
                    && !has_damaged_survivor(needs, &history.name).await;
        };
        // No list names redirects. So one stays as long as it leads to anything.
        let past = needs
            .vault
            .in_store(Arc::new(AsOf::new(Arc::clone(&self.store), self.began)));
        let is_gone = |pack| needs.deletion_of_pack(pack) == Deletion::Ours && !survey.moved.contains(&pack);
        read_moved(&past, pack)
            .await
            .is_ok_and(|moved| moved.places().all(|place| is_gone(place.pack)))
    }

    /// ◆ Delete markers go last, or the object would reappear.
    async fn purge(&self, history: &History) -> Result<u64, BackendError> {
        let (mut bytes, mut entries) = (0, Vec::from_iter(&history.entries));
        entries.sort_by_key(|entry| entry.is_marker);
        for entry in entries {
            if !try_delete(&*self.store, entry).await? {
                break;
            }
            bytes += entry.length;
        }
        Ok(if history.current().is_none() { bytes } else { 0 })
    }

    /// ◆ Extends by version id, because the current version may be an intruder's. Later versions are locked only if they are intact.
    async fn extend(&self, history: &History, lock: Lock) -> Result<u64, BackendError> {
        let (store, versions, mut count) = (&*self.store, Vec::from_iter(history.versions()), 0);
        // ◆ Condemned packs are extended like all others, because points may still need them.
        let list = self.needs.as_ref().and_then(|needs| needs.list.as_ref());
        if !holds(Rule::LockAll)
            && list
                .zip(names::parse_pack(&history.name))
                .is_some_and(|(list, pack)| !list.is_good(pack))
        {
            return Ok(0);
        }
        for version in &versions[if holds(Rule::LockVersion) {
            0
        } else {
            versions.len().saturating_sub(1)
        }..]
        {
            if count == 0 || read_intact(store, self.vault, version).await?.is_some() {
                extend(store, version, lock).await?;
                if count > 0 {
                    self.pass_on_longer_lock(versions[0], version, lock).await;
                }
                count += 1;
            }
        }
        Ok(count)
    }

    /// Gives a repaired object the lock that a point has given its original. ◆ The bucket policy may refuse that, which must not fail the round.
    async fn pass_on_longer_lock(&self, original: &Version, repaired: &Version, of_round: Lock) {
        let store = &*self.store;
        if let Ok(Some(lock)) = store.lock_of(original).await
            && lock.until > of_round.until
            && let Err(error) = extend(store, repaired, lock).await
        {
            tracing::warn!(
                object = repaired.name,
                %error,
                "a repaired object has a shorter lock than its original; repeat `tresor point lock` for the locked points"
            );
        }
    }

    /// Extends and purges the objects of these shares. Without any share, it only purges, but in all of them.
    pub async fn run(&self, survey: &Survey, shares: u8) -> Result<RoundTotals, BackendError> {
        self.run_in(EVERYTHING, survey, shares).await
    }

    pub(super) async fn run_in(
        &self,
        prefixes: &[&str],
        survey: &Survey,
        shares: u8,
    ) -> Result<RoundTotals, BackendError> {
        let policy = self.policy.filter(|_| shares != 0);
        let now = if holds(Rule::LockDate) {
            self.began
        } else {
            self.began.plus_seconds(-30 * 86_400)
        };
        let chosen = self
            .histories(prefixes)
            .try_filter(|history| future::ready(shares == 0 || shares_of(&history.name) & shares != 0));
        let steps = chosen.map_ok(|history| async move {
            match policy.filter(|_| !is_cache(&history.name)) {
                _ if self.is_garbage(survey, &history).await => Ok((0, self.purge(&history).await?)),
                Some(policy) => Ok((self.extend(&history, Lock::at(now, policy)).await?, 0)),
                None => Ok((0, 0)),
            }
        });
        let (mut steps, mut totals, mut refusal) = (
            steps.try_buffer_unordered(IN_FLIGHT).boxed(),
            RoundTotals::default(),
            None,
        );
        while let Some(step) = steps.next().await {
            match step {
                Ok((extended, purged)) => {
                    (totals.extended, totals.bytes_purged) = (totals.extended + extended, totals.bytes_purged + purged);
                }
                Err(error @ BackendError::Unavailable(..)) => return Err(error),
                // ◆ One bad object must not cost all later ones their locks.
                Err(error) => refusal = refusal.or(Some(error)),
            }
        }
        // A put that began up to an hour before the round may have missed the listing, and has an earlier date.
        totals.until = policy.map(|policy| now.plus_seconds(policy.distance() - (policy.interval() / 24).max(1)));
        refusal.map_or(Ok(totals), Err)
    }

    /// Undoes foreign changes, and returns their number. If the later versions cannot be deleted, the original is put again.
    pub async fn repair(&self) -> Result<u64, BackendError> {
        let (store, mut histories, mut count) = (&*self.store, self.histories(EVERYTHING), 0);
        while let Some(history) = histories.try_next().await? {
            let is_needed = |needs: &Needs| {
                needs.keeps_segment(&history.name)
                    || names::parse_pack(&history.name).is_some_and(|pack| needs.misses_pack(pack))
            };
            let is_missing = history.current().is_none() && self.needs.as_ref().is_some_and(is_needed);
            if (is_missing || self.is_foreign(&history, true).await?)
                && let Some(first) = original(store, self.vault, &history).await?
                && let Some(bytes) = read_intact(store, self.vault, first).await?
            {
                // ◆ Intact versions stay, since only a key tells which one is authentic.
                for later in history
                    .entries
                    .iter()
                    .rev()
                    .take_while(|entry| *entry != first)
                    .collect::<Vec<_>>()
                {
                    if later.is_marker || read_intact(store, self.vault, later).await?.is_none() {
                        try_delete(store, later).await?;
                    }
                }
                if History::of(store, &history.name)
                    .await?
                    .current()
                    .is_none_or(|current| current.id != first.id)
                {
                    store.put_version(&history.name, bytes, self.policy).await?;
                }
                count += 1;
            }
        }
        Ok(count)
    }
}
