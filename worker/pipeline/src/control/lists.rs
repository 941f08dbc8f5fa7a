//! Pack lists, which say which packs are good, condemned or deletable. [`tresor_storage::sweep`] describes their content.

use std::sync::Arc;

use futures::TryStreamExt as _;
use tresor_storage::ids::{ClusterId, ListId, PackId};
use tresor_storage::index::ActivePackList;
use tresor_storage::sweep::{ExpectedAbsences, List, read_list};
use tresor_storage::vault::claim::{ListedClaim, list_claims};
use tresor_storage::vault::{Vault, names};
use tresor_storage::{ErrorContext as _, Result};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::SessionId;

use super::ControlError;

/// The log's record of a pack list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KnownList {
    pub id: ListId,
    /// The log entry that reported or adopted the list. Higher numbers are newer.
    pub number: u64,
    /// The log entry with which the list took effect, or 0 if it has not yet.
    pub counted: u64,
}

impl KnownList {
    pub async fn read(self, vault: &Vault) -> Result<Arc<ActivePackList>> {
        let list = Arc::new(read_list(vault, self.id).await?);
        let number = self.number;
        Ok(Arc::new(ActivePackList { number, list }))
    }
}

/// Reads an effective list, to decide what may be deleted. If it is damaged, falls back to the previous list.
///
/// ◆ A pack is condemned one list before it becomes deletable. So the previous list hides all packs that the damaged one releases.
/// But it lacks the newest condemnations, so no index may use it in place of the newest list.
pub async fn read_or_before(vault: &Vault, id: ListId) -> Result<List> {
    let lost = match read_list(vault, id).await {
        Err(error) if error.is_lost() => error,
        read => return read,
    };
    let Some(before) = before(vault, id).await? else {
        return Err(lost);
    };
    tracing::error!(list = %id, %before, error = chain(&lost), "cannot read a list of packs; going by the one before it");
    read_list(vault, before).await
}

/// As [`read_or_before`], but `None` if this list is lost and the store has no earlier one.
///
/// Garbage collection then marks anew. That is safe: nobody can start to delete by a list that is gone, and all packs count as good again.
pub async fn read_unless_missing(vault: &Vault, id: ListId) -> Result<Option<List>> {
    match read_or_before(vault, id).await {
        Err(error) if error.is_lost() && before(vault, id).await?.is_none() => {
            tracing::error!(list = %id, error = chain(&error), "the store has lost its pack lists");
            Ok(None)
        }
        read => read.map(Some),
    }
}

/// As [`read_or_before`], for callers that delete nothing. The store with the list and its moved data may be lost.
/// Returns `None` if there is no earlier list either.
pub async fn read_or_any_before(vault: &Vault, id: ListId) -> Result<Option<List>> {
    match read_list(vault, id).await {
        Err(error) if error.is_lost() || error.is_unseen() => {}
        read => return read.map(Some),
    }
    match before(vault, id).await? {
        Some(before) => read_list(vault, before).await.map(Some),
        None => Ok(None),
    }
}

/// Whether garbage collection explains a pack's absence from a store. `there` is the vault in this store alone.
/// If only a lost store has the newest list, this store's own lists decide, because a store deletes only by lists that it has.
pub async fn was_let_go(vault: &Vault, there: &Vault, newest: Option<KnownList>, pack: PackId) -> Result<bool> {
    let Some(newest) = newest else { return Ok(false) };
    match read_or_before(vault, newest.id).await {
        Ok(list) => Ok(list.explains_absence(pack)),
        Err(error) if error.is_lost() || error.is_unseen() => Ok(ExpectedAbsences::read(there).await?.explain(pack)),
        Err(error) => Err(error),
    }
}

/// Reads the newest list in the store, whether or not it has taken effect.
pub(crate) async fn read_newest_list(vault: &Vault) -> Result<Option<List>> {
    match newest(vault, None, |_| true).await? {
        Some(id) => read_list(vault, id).await.map(Some),
        None => Ok(None),
    }
}

/// The previous list, of the same cluster or of the vault's former holder. Lists that never took effect were deleted with the next one's packs.
async fn before(vault: &Vault, id: ListId) -> Result<Option<ListId>> {
    let is_older = |list: &ListId| list.cluster != id.cluster || list.begin < id.begin;
    newest(vault, Some(id.cluster), is_older).await
}

/// The newest list that matches `is_meant`. The search starts at `from` or the current holder, and goes back through former holders.
async fn newest(vault: &Vault, from: Option<ClusterId>, is_meant: impl Fn(&ListId) -> bool) -> Result<Option<ListId>> {
    let mut lists = Vec::new();
    let mut listing = vault.backend.list(names::LISTS);
    while let Some(object) = listing
        .try_next()
        .await
        .doing(|| String::from("list the lists of packs"))?
    {
        lists.extend(names::parse_list(&object.name).filter(&is_meant));
    }
    if lists.is_empty() {
        return Ok(None);
    }
    let claims = list_claims(vault.backend.as_ref()).await?.listed;
    let is_later = |claim: &&ListedClaim| from.is_some_and(|from| claim.cluster != from);
    let mut holders = claims.iter().skip_while(is_later);
    Ok(holders.find_map(|claim| {
        let theirs = lists.iter().filter(|list| list.cluster == claim.cluster);
        theirs.max_by_key(|list| (list.begin, list.session)).copied()
    }))
}

/// The log's record of a vault's garbage collection runs and their pack lists.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogLists {
    /// `None` means that every pack is good.
    pub newest: Option<KnownList>,
    /// The `begin` of the newest run that ended after its list took effect.
    pub ended: u64,
    /// The `begin` of the current run, or 0.
    pub cycle: u64,
    /// The `begin` of each run that has ended since without an effective list. The store may still have lists of these runs.
    pub uncounted: Vec<u64>,
}

impl LogLists {
    /// ◆ Refuses writes for a rolled-back log, which would reissue numbers. A list of this cluster that the log does not know reveals the rollback.
    ///
    /// `session` is that of the lease, and dates what the log knew.
    /// Fails with [`ControlError::OldLog`] if the next lease may know the list, and with [`ControlError::LostLog`] if none will.
    pub async fn check(&self, vault: &Vault, cluster: ClusterId, session: SessionId) -> Result<(), ControlError> {
        let mut listing = vault.backend.list(names::LISTS);
        while let Some(object) = listing
            .try_next()
            .await
            .doing(|| String::from("list the lists of packs"))?
        {
            match names::parse_list(&object.name) {
                Some(list) if list.cluster == cluster => self.check_one(list, session)?,
                // A part of a list, which is checked through its list, or a former holder's list.
                _ => {}
            }
        }
        Ok(())
    }

    fn check_one(&self, list: ListId, session: SessionId) -> Result<(), ControlError> {
        if list.begin <= self.ended || list.begin == self.cycle || self.uncounted.contains(&list.begin) {
            return Ok(());
        }
        let there = names::list(list);
        match list.begin > session.0 {
            // Its garbage collection run began after this lease was granted.
            true => Err(ControlError::OldLog { there, ours: session }),
            false => Err(ControlError::LostLog { there }),
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use bytes::Bytes;
    use tresor_storage::backend::{Backend as _, Memory};
    use tresor_storage::chunk::Profile;
    use tresor_storage::keys::Keyring;
    use tresor_storage::sweep::put_list;
    use tresor_storage::vault::claim::ListedClaim;
    use tresor_vocabulary::failure::Kind;
    use tresor_vocabulary::ids::VaultId;

    use super::*;

    const OURS: ClusterId = ClusterId(7);

    fn list(cluster: ClusterId, begin: u64) -> ListId {
        let session = SessionId(begin + 1);
        ListId {
            cluster,
            begin,
            session,
        }
    }

    fn vault(store: &Memory) -> Vault {
        let backend = Arc::new(store.clone());
        Vault::new(VaultId([1; 16]), Profile::default(), backend, Keyring::generate())
    }

    /// Checks a list under a lease with session 50. In its log, the list of run 20 took effect, run 30 ended without one, and run 40 is active.
    async fn checked(lists: &[ListId]) -> Result<(), ControlError> {
        let store = Memory::new();
        for id in lists {
            let parts = [names::list(*id), names::list_part(*id, 0)];
            for name in parts {
                store.create(&name, &[Bytes::from_static(b"any")]).await.unwrap();
            }
        }
        let vault = vault(&store);
        let known = LogLists {
            newest: None,
            ended: 20,
            cycle: 40,
            uncounted: vec![30],
        };
        known.check(&vault, OURS, SessionId(50)).await
    }

    #[tokio::test]
    async fn a_list_that_the_log_does_not_know_shows_an_older_copy_of_it() {
        let known = [10, 20, 30, 40].map(|begin| list(OURS, begin));
        checked(&known).await.unwrap();
        checked(&[list(ClusterId(3), 35)]).await.unwrap();
        for strange in [21, 39, 50] {
            let error = checked(&[list(OURS, 10), list(OURS, strange)]).await.unwrap_err();
            assert!(matches!(error, ControlError::LostLog { .. }), "{error}");
            assert_eq!(error.kind(), Kind::Fenced);
        }
        let later = checked(&[list(OURS, 51)]).await.unwrap_err();
        assert_eq!(later.kind(), Kind::Retry, "the next lease may know it: {later}");
    }

    #[tokio::test]
    async fn whoever_cannot_read_a_list_goes_by_the_one_before_and_no_further_back() {
        let store = Memory::new();
        let vault = vault(&store);
        let former = ClusterId(3);
        let lists = [list(former, 90), list(OURS, 10), list(OURS, 20)];
        for id in lists {
            put_list(&vault, &List::new(id)).await.unwrap();
        }
        for (number, cluster) in [(1, former), (2, OURS)] {
            let claim = ListedClaim { number, cluster };
            let (name, text) = (claim.object_name(), [Bytes::from_static(b"any")]);
            store.create(&name, &text).await.unwrap();
        }
        let read = async |id| read_or_before(&vault, id).await.map(|list| list.id);
        assert_eq!(read(lists[2]).await.unwrap(), lists[2]);
        store.replace(&names::list(lists[2]), "rubbish");
        assert_eq!(read(lists[2]).await.unwrap(), lists[1]);
        store.replace(&names::list(lists[1]), "rubbish");
        assert_eq!(read(lists[1]).await.unwrap(), lists[0], "of who held the vault before");
        assert!(read(lists[2]).await.is_err());
        assert!(read(list(former, 5)).await.is_err(), "it is the first one");
    }
}
