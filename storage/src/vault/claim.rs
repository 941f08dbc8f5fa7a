//! Claims: they decide who may write to a vault.
//!
//! A claim is an object `cluster/<n>-<cluster>`. The highest `n` ranks first, and then the lowest cluster id. Before a writer acknowledges or
//! deletes anything, it uploads its object (a manifest, a pack list, a key revision), and then lists the claims. It continues only if no claim
//! outranks its own. A new owner uploads its claim first, and then lists the vault. So one of the two always sees the other, without clocks or locks.
//!
//! **The fence** keeps out older programs that do not know pack lists, because they would rely on condemned packs. They read it as the highest
//! possible claim. So they cannot write, and find no number for a claim of their own. This program excludes the fence from the ranking.
//!
//! A claim of another vault is ignored. An unfinished `vault create` may have left it. An unreadable claim counts, because doubt must stop a writer.

use std::cmp::Reverse;
use std::time::Duration;
use tresor_vocabulary::rule::{Rule, holds};

use bytes::Bytes;
use futures::TryStreamExt as _;
use prost::Message as _;
use tresor_vocabulary::ids::VaultId;

use super::{VaultError, names};
use crate::backend::{Backend, BackendError};
use crate::bounds::{CLAIM_MAX, CLAIMS_MAX, NAME_MAX, SHORT_TEXT_MAX};
use crate::error::{ErrorContext, FormatError, Result};
use crate::ids::ClusterId;
use crate::stored;

#[doc(hidden)]
pub use crate::released::vault_claim::*;

const FORMAT_VERSION: u32 = 1;
/// Maximum number of non-claim objects in `cluster/` that are reported by name. Further ones are only counted.
const IGNORED_MAX: usize = 16;
/// The fence, as older programs read it. No other claim has the number, since [`next_number`] refuses it.
const FENCE: ListedClaim = ListedClaim {
    number: u64::MAX,
    cluster: ClusterId(0),
};
/// The fence's holder text. Older programs insert it into `… took the vault over at …`.
const FENCE_HOLDER: &str = "a newer version of tresor, which frees space in it,";
/// Maximum number of listings, if listed claims disappear before they are read.
const LISTINGS_MAX: u32 = 3;
/// The wait between writing a claim and listing again, on stores without create-only writes. Their listings may lag slightly.
pub const SETTLING: Duration = Duration::from_secs(2);

/// A claim as parsed from its object name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ListedClaim {
    /// From 1; `n + 1` fences `n`.
    pub number: u64,
    /// The claiming cluster.
    pub cluster: ClusterId,
}

impl ListedClaim {
    /// The name of its object.
    pub fn object_name(self) -> String {
        names::claim(self.number, self.cluster)
    }

    /// The claim with the greatest rank wins.
    fn rank(self) -> (u64, Reverse<ClusterId>) {
        (self.number, Reverse(self.cluster))
    }
}

/// A claim, with details about its holder for messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    /// The claimed vault.
    pub vault: VaultId,
    /// Number and cluster.
    pub listed: ListedClaim,
    /// The holder's host.
    pub holder: String,
    /// When it claimed, RFC 3339, by its own clock.
    pub claimed_at: String,
    /// The program and its version.
    pub program: String,
}

/// The details that a new claim records about its holder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claimant {
    /// The vault to claim.
    pub vault: VaultId,
    /// The claimant's host.
    pub holder: String,
    /// RFC 3339, UTC.
    pub now: String,
    /// The program and its version.
    pub program: String,
}

/// The status of our claim among the claims of a vault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimStatus {
    /// Nobody claims the vault.
    Free,
    /// Our claim ranks first.
    Ours,
    /// Another claim ranks first.
    Outranked {
        /// The claim that ranks first.
        by: ListedClaim,
    },
    /// No claim outranks ours, but ours is not listed: it was deleted, or this is the wrong store.
    Gone,
}

/// The listing of `cluster/`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Claims {
    /// The claims of any vault, highest rank first.
    pub listed: Vec<ListedClaim>,
    /// Names of objects that are not claims, at most 16.
    pub ignored: Vec<String>,
    /// The total number of objects that are not claims.
    pub ignored_count: usize,
}

/// Ranks `ours` against the vault's claims.
pub fn decide(claims: &[ListedClaim], ours: Option<ListedClaim>) -> ClaimStatus {
    let first = claims.iter().copied().max_by_key(|claim| claim.rank());
    match (first, ours) {
        (None, None) => ClaimStatus::Free,
        (None, Some(_)) => ClaimStatus::Gone,
        (Some(first), Some(ours)) if first == ours => ClaimStatus::Ours,
        (Some(first), Some(ours)) if first.rank() < ours.rank() => ClaimStatus::Gone,
        (Some(by), _) => ClaimStatus::Outranked { by },
    }
}

/// The number for a claim that outranks all of these. Fails if the numbers are used up, which normal operation cannot cause.
pub(super) fn next_number(claims: &[ListedClaim]) -> Result<u64, FormatError> {
    let highest = claims.iter().map(|claim| claim.number).max().unwrap_or(0);
    let next = highest.checked_add(1).filter(|next| *next < FENCE.number);
    next.ok_or(FormatError::too_large("number of a claim", u64::MAX, u64::MAX - 1))
}

impl Claim {
    /// The object's bytes.
    pub fn encode(&self) -> Bytes {
        stored::Claim {
            format_version: FORMAT_VERSION,
            vault_id: self.vault.0.to_vec().into(),
            number: self.listed.number,
            cluster: self.listed.cluster.0,
            holder: self.holder.clone(),
            claimed_at: self.claimed_at.clone(),
            program: self.program.clone(),
        }
        .encode_to_vec()
        .into()
    }

    /// Reads the claim stored under the name of `listed`.
    pub fn decode(listed: ListedClaim, bytes: &Bytes) -> Result<Self, FormatError> {
        let malformed = |why| FormatError::Malformed("claim", why);
        FormatError::check_bound("claim (bytes)", bytes.len(), CLAIM_MAX)?;
        let stored = stored::Claim::decode(bytes.clone()).map_err(|_| malformed("it cannot be decoded"))?;
        FormatError::check_version("format version of the claim", stored.format_version, FORMAT_VERSION)?;
        let found = ListedClaim {
            number: stored.number,
            cluster: ClusterId(stored.cluster),
        };
        FormatError::check_same("name of the claim", &found.object_name(), &listed.object_name())?;
        Ok(Self {
            vault: VaultId::from_slice(&stored.vault_id).map_err(|_| malformed("vault id is not 16 bytes"))?,
            listed,
            holder: shown(&stored.holder, NAME_MAX),
            claimed_at: shown(&stored.claimed_at, SHORT_TEXT_MAX),
            program: shown(&stored.program, SHORT_TEXT_MAX),
        })
    }
}

/// Sanitises untrusted text for a message.
fn shown(text: &str, max: usize) -> String {
    text.chars().filter(|c| !c.is_control()).take(max).collect()
}

/// Lists the claims of any vault. Fails with [`VaultError::TooMany`] above the bound.
pub async fn list_claims(backend: &dyn Backend) -> Result<Claims> {
    let mut claims = Claims::default();
    let mut listing = backend.list(names::CLUSTER);
    while let Some(object) = listing
        .try_next()
        .await
        .doing(|| String::from("list the owners of the vault"))?
    {
        if claims.listed.len() + claims.ignored_count >= CLAIMS_MAX {
            return Err(VaultError::TooMany(names::CLUSTER, CLAIMS_MAX).into());
        }
        match names::parse_claim(&object.name) {
            Some((number, cluster)) if (ListedClaim { number, cluster }) == FENCE => {}
            Some((number, cluster)) => claims.listed.push(ListedClaim { number, cluster }),
            None => {
                claims.ignored_count += 1;
                if claims.ignored.len() < IGNORED_MAX {
                    claims.ignored.push(shown(&object.name, NAME_MAX));
                }
            }
        }
    }
    claims.listed.sort_by_key(|claim| Reverse(claim.rank()));
    Ok(claims)
}

/// Writes a claim. Only the next listing shows whether it ranks first. Fails with [`VaultError::Collision`] if the name has other contents.
pub async fn put_claim(backend: &dyn Backend, claim: &Claim) -> Result<()> {
    put_whole(backend, &claim.listed.object_name(), claim.encode(), CLAIM_MAX).await
}

/// Writes the fence against programs that do not know pack lists. An existing fence stays unchanged.
///
/// ◆ Call this before the first pack list is written. Check the claims afterwards, and before anything is deleted. An older program that takes
/// over writes its claim, and then lists the claims. So either it sees the fence, or its claim is seen here.
pub async fn put_fence(backend: &dyn Backend, vault: VaultId, now: &str, program: &str) -> Result<()> {
    let fence = Claim {
        vault,
        listed: FENCE,
        holder: FENCE_HOLDER.to_owned(),
        claimed_at: now.to_owned(),
        program: program.to_owned(),
    };
    let name = FENCE.object_name();
    match backend.create(&name, &[fence.encode()]).await {
        // Only the fence's name and vault matter. Deleting an earlier vault in this store also deleted that vault's fence.
        Ok(()) | Err(BackendError::Exists(..)) => Ok(()),
        Err(error) => Err(error).doing(|| format!("write {name}")),
    }
}

/// The vault's claim with the highest rank, and its text if that is readable.
pub async fn holder(backend: &dyn Backend, vault: VaultId) -> Result<Option<(ListedClaim, Option<Claim>)>> {
    first_of(backend, vault, None).await
}

/// Checks that no claim outranks ours. Call this before every acknowledgement and every delete.
/// Fails with [`VaultError::TakenOver`], which names the new holder, or with [`VaultError::ClaimGone`].
pub async fn check_standing(backend: &dyn Backend, vault: VaultId, ours: ListedClaim) -> Result<()> {
    let first = first_of(backend, vault, Some(ours)).await?;
    let counted: Vec<ListedClaim> = first.iter().map(|(listed, _)| *listed).collect();
    match (decide(&counted, Some(ours)), first) {
        (ClaimStatus::Ours, _) => Ok(()),
        (ClaimStatus::Outranked { .. }, Some((listed, claim))) => {
            let (holder, since) = in_words(listed, claim);
            Err(VaultError::TakenOver(holder, since).into())
        }
        _ => Err(VaultError::ClaimGone(ours.object_name()).into()),
    }
}

/// Checks that no claim outranks our claim, which this store does not have yet. Otherwise fails with [`VaultError::TakenOver`].
pub async fn check_below(backend: &dyn Backend, vault: VaultId, ours: ListedClaim) -> Result<()> {
    match holder(backend, vault).await? {
        Some((listed, claim)) if listed.rank() > ours.rank() => {
            let (holder, since) = in_words(listed, claim);
            Err(VaultError::TakenOver(holder, since).into())
        }
        _ => Ok(()),
    }
}

/// Claims a vault, whoever holds it. The caller must then list `points/`, `catalog/` and `keys/`. In this order, either the caller
/// sees the former holder's writes, or the former holder sees this claim. Fails with [`VaultError::TakenOver`] if a concurrent claim wins.
///
/// `cluster` must be a fresh id. So the caller can withdraw the claim even if the store did not answer.
///
/// `settle` is the wait between the write and the deciding listing: [`SETTLING`] on a store without create-only writes, else zero.
pub async fn take_over(
    backend: &dyn Backend,
    claimant: &Claimant,
    cluster: ClusterId,
    settle: Duration,
) -> Result<ListedClaim> {
    let claims = list_claims(backend).await?;
    claim_above(backend, claimant, &claims.listed, cluster, settle).await
}

/// Withdraws the claim of a cluster id under which nothing was ever written, if there is one. Then the former owner holds the vault again.
pub async fn withdraw(backend: &dyn Backend, cluster: ClusterId) -> Result<()> {
    let claims = list_claims(backend).await?;
    for claim in claims.listed.iter().filter(|claim| claim.cluster == cluster) {
        let name = claim.object_name();
        backend.delete(&name).await.doing(|| format!("withdraw claim {name}"))?;
    }
    Ok(())
}

/// Writes a claim above all listed ones, waits, and checks that it ranks first. A losing claim stays, because it fences nobody.
pub(super) async fn claim_above(
    backend: &dyn Backend,
    claimant: &Claimant,
    listed: &[ListedClaim],
    cluster: ClusterId,
    settle: Duration,
) -> Result<ListedClaim> {
    let number = next_number(listed)?;
    let ours = ListedClaim { number, cluster };
    let claim = Claim {
        vault: claimant.vault,
        listed: ours,
        holder: shown(&claimant.holder, NAME_MAX),
        claimed_at: claimant.now.clone(),
        program: claimant.program.clone(),
    };
    put_claim(backend, &claim).await?;
    if !settle.is_zero() {
        tokio::time::sleep(settle).await;
    }
    check_standing(backend, claimant.vault, ours).await?;
    Ok(ours)
}

/// Writes a small object. An existing object with the same bytes counts as success.
pub(super) async fn put_whole(backend: &dyn Backend, name: &str, bytes: Bytes, max: usize) -> Result<()> {
    match backend.create(name, std::slice::from_ref(&bytes)).await {
        Ok(()) => Ok(()),
        Err(BackendError::Exists(..)) => {
            let there = backend.read(name, max).await.doing(|| format!("compare {name}"))?;
            if there == bytes {
                Ok(())
            } else {
                Err(VaultError::Collision(name.to_owned()).into())
            }
        }
        Err(error) => Err(error).doing(|| format!("write {name}")),
    }
}

/// Finds the claim that ranks first of those of the vault. Reads claims from the top until one counts; `ours` is not read.
async fn first_of(
    backend: &dyn Backend,
    vault: VaultId,
    ours: Option<ListedClaim>,
) -> Result<Option<(ListedClaim, Option<Claim>)>> {
    let mut listings = 0;
    'list: loop {
        let claims = list_claims(backend).await?;
        listings += 1;
        for &listed in &claims.listed {
            if Some(listed) == ours {
                return Ok(Some((listed, None)));
            }
            let name = listed.object_name();
            match backend.read(&name, CLAIM_MAX).await {
                Ok(bytes) => match Claim::decode(listed, &bytes) {
                    Ok(claim) if claim.vault != vault => {}
                    Ok(claim) => return Ok(Some((listed, Some(claim)))),
                    Err(_) => return Ok(Some((listed, None))),
                },
                // The claim was withdrawn after the listing. That happens if two processes create a vault in the same store.
                Err(BackendError::NotFound(..)) if listings < LISTINGS_MAX => continue 'list,
                Err(BackendError::NotFound(..) | BackendError::TooLarge(..) | BackendError::Unreadable(..)) => {
                    return Ok(Some((listed, None)));
                }
                Err(error) => return Err(error).doing(|| format!("read {name}")),
            }
        }
        return Ok(None);
    }
}

fn in_words(listed: ListedClaim, claim: Option<Claim>) -> (String, String) {
    match claim {
        Some(claim) => (claim.holder, claim.claimed_at),
        None => (
            format!("an unknown holder ({} cannot be read)", listed.object_name()),
            String::from("an unknown time"),
        ),
    }
}

/// Claims a vault for a failover, above claim `known` and all listed ones. A retry with the same `cluster` finds its claim again.
///
/// ◆ An exclusive claim fails if anybody else has claimed since `known`, whatever the rank. Both sites may want a released vault.
/// Each writes its claim and then lists, so at least one sees the other, and at most one succeeds.
/// A failed claim stays, because a late withdrawal could remove the claim of a successful retry.
pub async fn claim_for_site(
    backend: &dyn Backend,
    claimant: &Claimant,
    (known, cluster): (u64, ClusterId),
    is_exclusive: bool,
    settle: Duration,
) -> Result<ListedClaim> {
    let list = || async {
        let listed = list_claims(backend).await?.listed;
        match listed
            .iter()
            .find(|claim| claim.number > known && claim.cluster != cluster)
        {
            Some(rival) if is_exclusive && holds(Rule::TakeBack) => Err(crate::Error::from(VaultError::TakenOver(
                String::from("the other site"),
                format!("ownership change {}", rival.number),
            ))),
            _ => Ok(listed),
        }
    };
    let mut listed = list().await?;
    if let Some(ours) = listed
        .first()
        .filter(|first| first.cluster == cluster && first.number > known)
    {
        return Ok(*ours);
    }
    listed.push(ListedClaim { number: known, cluster });
    let ours = claim_above(backend, claimant, &listed, cluster, settle).await?;
    list().await.map(|_| ours)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::Error;
    use crate::vault::test_store::TestStore;
    use proptest::prelude::*;
    use tresor_vocabulary::failure::Kind;

    const VAULT: VaultId = VaultId([1; 16]);

    fn listed(number: u64, cluster: u64) -> ListedClaim {
        ListedClaim {
            number,
            cluster: ClusterId(cluster),
        }
    }

    fn claimant(holder: &str) -> Claimant {
        Claimant {
            vault: VAULT,
            holder: holder.to_owned(),
            now: String::from("2026-11-22T05:00:00Z"),
            program: String::from("tresor 0.1.0"),
        }
    }

    #[test]
    fn the_highest_number_ranks_first_and_of_one_number_the_lowest_cluster() {
        let claims = [listed(1, 5), listed(2, 9), listed(2, 7)];
        assert_eq!(decide(&claims, Some(listed(2, 7))), ClaimStatus::Ours);
        for other in [listed(1, 5), listed(2, 9), listed(2, 8)] {
            assert_eq!(
                decide(&claims, Some(other)),
                ClaimStatus::Outranked { by: listed(2, 7) }
            );
        }
        assert_eq!(decide(&claims, None), ClaimStatus::Outranked { by: listed(2, 7) });
        assert_eq!(decide(&claims, Some(listed(3, 1))), ClaimStatus::Gone);
        assert_eq!(decide(&[], Some(listed(1, 1))), ClaimStatus::Gone);
        assert_eq!(decide(&[], None), ClaimStatus::Free);
        assert_eq!(next_number(&claims), Ok(3));
        assert_eq!(next_number(&[]), Ok(1));
        assert!(next_number(&[listed(u64::MAX, 1)]).is_err());
    }

    proptest! {
        #[test]
        fn exactly_one_of_any_claims_is_ours(claims in prop::collection::hash_set((1u64..4, 1u64..6), 1..12)) {
            let claims: Vec<ListedClaim> = claims.into_iter().map(|(n, c)| listed(n, c)).collect();
            let first = claims.iter().filter(|c| decide(&claims, Some(**c)) == ClaimStatus::Ours).count();
            prop_assert_eq!(first, 1);
        }
    }

    #[tokio::test]
    async fn a_vault_is_claimed_once_and_taken_over_by_name() {
        let store = TestStore::new();
        let first = take_over(&store, &claimant("alpha"), ClusterId::random(), Duration::ZERO)
            .await
            .unwrap();
        assert_eq!(first.number, 1);
        check_standing(&store, VAULT, first).await.unwrap();
        let (_, claim) = holder(&store, VAULT).await.unwrap().unwrap();
        assert_eq!(claim.unwrap().holder, "alpha");
        let second = take_over(&store, &claimant("beta"), ClusterId::random(), Duration::ZERO)
            .await
            .unwrap();
        assert_eq!(second.number, 2);
        let error = check_standing(&store, VAULT, first).await.unwrap_err();
        assert!(
            matches!(&error, Error::Vault(VaultError::TakenOver(holder, ..)) if holder == "beta"),
            "{error}"
        );
        check_standing(&store, VAULT, second).await.unwrap();
    }

    #[tokio::test]
    async fn the_fence_stops_who_takes_it_for_a_claim_and_nobody_else() {
        let store = TestStore::new();
        let ours = take_over(&store, &claimant("alpha"), ClusterId::random(), Duration::ZERO)
            .await
            .unwrap();
        for _ in 0..2 {
            put_fence(&store, VAULT, "2026-12-20T05:00:00Z", "tresor")
                .await
                .unwrap();
        }
        check_standing(&store, VAULT, ours).await.unwrap();
        let second = take_over(&store, &claimant("beta"), ClusterId::random(), Duration::ZERO)
            .await
            .unwrap();
        assert_eq!(second.number, 2);
        // An older program ranks all names, and reads the first.
        let all = store.names(names::CLUSTER);
        let all = all.iter().filter_map(|name| names::parse_claim(name));
        let all: Vec<_> = all.map(|(number, cluster)| ListedClaim { number, cluster }).collect();
        assert_eq!(all.len(), 3);
        assert_eq!(decide(&all, Some(second)), ClaimStatus::Outranked { by: FENCE });
        assert!(next_number(&all).is_err(), "it finds no number for a claim of its own");
        let text = store.read(&FENCE.object_name(), CLAIM_MAX).await.unwrap();
        assert_eq!(Claim::decode(FENCE, &text).unwrap().vault, VAULT);
    }

    #[tokio::test]
    async fn garbage_is_reported_and_foreign_claims_do_not_count_but_damaged_ones_do() {
        let store = TestStore::new();
        store.plant("cluster/hello", b"x");
        store.plant("cluster/0000000000000001", b"x");
        let ours = take_over(&store, &claimant("alpha"), ClusterId::random(), Duration::ZERO)
            .await
            .unwrap();
        let claims = list_claims(&store).await.unwrap();
        assert_eq!((claims.listed.len(), claims.ignored_count), (1, 2));

        let foreign = Claim {
            vault: VaultId([9; 16]),
            listed: listed(7, 1),
            holder: String::from("beta"),
            claimed_at: String::new(),
            program: String::new(),
        };
        put_claim(&store, &foreign).await.unwrap();
        check_standing(&store, VAULT, ours).await.unwrap();
        assert_eq!(
            take_over(&store, &claimant("gamma"), ClusterId::random(), Duration::ZERO)
                .await
                .unwrap()
                .number,
            8
        );

        let store = TestStore::new();
        let ours = take_over(&store, &claimant("alpha"), ClusterId::random(), Duration::ZERO)
            .await
            .unwrap();
        store.plant(&listed(2, 1).object_name(), b"\xff\xff");
        let error = check_standing(&store, VAULT, ours).await.unwrap_err();
        assert_eq!(error.kind(), Kind::Fenced);
        let store = TestStore::new();
        let ours = take_over(&store, &claimant("alpha"), ClusterId::random(), Duration::ZERO)
            .await
            .unwrap();
        store.plant(&listed(2, 1).object_name(), &vec![0; CLAIM_MAX + 1]);
        assert_eq!(
            check_standing(&store, VAULT, ours).await.unwrap_err().kind(),
            Kind::Fenced
        );
    }

    #[tokio::test]
    async fn of_two_takers_at_once_at_most_one_goes_on() {
        for round in 0..20 {
            let store = TestStore::new();
            if round % 2 == 0 {
                store.overwrite_instead_of_refusing();
            }
            let settle = Duration::from_millis(5);
            let (beta, gamma) = (claimant("beta"), claimant("gamma"));
            let (a, b) = tokio::join!(
                take_over(&store, &beta, ClusterId::random(), settle),
                take_over(&store, &gamma, ClusterId::random(), settle)
            );
            let mut standing = 0;
            for ours in [&a, &b].into_iter().flatten() {
                standing += u32::from(check_standing(&store, VAULT, *ours).await.is_ok());
            }
            assert_eq!(standing, 1, "{a:?} {b:?}");
        }
    }

    #[tokio::test]
    async fn a_claim_that_is_withdrawn_gives_the_vault_back() {
        let store = TestStore::new();
        let ours = take_over(&store, &claimant("alpha"), ClusterId::random(), Duration::ZERO)
            .await
            .unwrap();
        let cluster = ClusterId(77);
        let taken = take_over(&store, &claimant("beta"), cluster, Duration::ZERO)
            .await
            .unwrap();
        assert_eq!((taken.number, taken.cluster), (2, cluster));
        assert!(check_standing(&store, VAULT, ours).await.is_err());
        withdraw(&store, cluster).await.unwrap();
        withdraw(&store, cluster).await.unwrap();
        check_standing(&store, VAULT, ours).await.unwrap();
    }

    #[tokio::test]
    async fn a_claim_that_was_deleted_stops_its_holder() {
        let store = TestStore::new();
        let ours = take_over(&store, &claimant("alpha"), ClusterId::random(), Duration::ZERO)
            .await
            .unwrap();
        store.delete(&ours.object_name()).await.unwrap();
        let error = check_standing(&store, VAULT, ours).await.unwrap_err();
        assert!(matches!(error, Error::Vault(VaultError::ClaimGone(..))), "{error}");
    }

    #[tokio::test]
    async fn a_folder_of_endless_names_is_refused() {
        let store = TestStore::new();
        for n in 0..=CLAIMS_MAX {
            store.plant(&format!("cluster/x{n}"), b"");
        }
        assert!(matches!(
            list_claims(&store).await.unwrap_err(),
            Error::Vault(VaultError::TooMany(..))
        ));
    }

    #[test]
    fn claims_under_another_name_or_of_another_shape_are_refused() {
        let claim = Claim {
            vault: VAULT,
            listed: listed(3, 4),
            holder: String::from("alpha"),
            claimed_at: String::from("now"),
            program: String::from("tresor"),
        };
        let bytes = claim.encode();
        assert_eq!(Claim::decode(claim.listed, &bytes).unwrap(), claim);
        assert!(Claim::decode(listed(4, 4), &bytes).is_err());
        assert!(Claim::decode(claim.listed, &bytes.slice(..bytes.len() - 1)).is_err());
        let loud = Claim {
            holder: String::from("\u{1b}[31mroot"),
            ..claim
        };
        assert_eq!(Claim::decode(loud.listed, &loud.encode()).unwrap().holder, "[31mroot");
    }
}
