//! Decides which packs a new list condemns, which it deletes, and which are compacted first. Pure.
//!
//! Deleting a pack takes two steps. One list condemns it, so that no index points new backups to it. A later list deletes it, if both are true:
//! 1. ◆ No session is open that began before the condemnation ([`may_go`]).
//! 2. ◆ This run marked nothing in it, or all marked pieces were moved.
//!
//! The other rules only save space and money. Live data in a condemned pack must be copied, so a list condemns no more than the next run can move.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;

use tresor_vocabulary::ids::SessionId;
use tresor_vocabulary::rule::{Rule, holds};

use super::marked::NEEDED;
use super::{List, PackNeeds, PackStatus, VaultListing, may_go};
use crate::bounds::PACK_TARGET;
use crate::error::{ErrorContext, FormatError, Result};
use crate::ids::{ClusterId, ListId, PackId};
use crate::vault::{Vault, names};

/// Packs below this length are compacted into full ones, because restores need a request for each pack.
const SMALL: u64 = 16 << 20;
/// Small packs are condemned at least this many at a time, unless the moved data fills a pack. Otherwise each run would move the last one again.
const SMALL_TOGETHER: usize = 4;
/// Packs with a smaller live share, in thousandths, are compacted, which improves restore locality. A higher value would copy much to free little.
const NEEDED_MIN: u64 = 700;

/// Where downloads are costly, only packs below this length are compacted for their length alone.
const TINY: u64 = 1 << 20;

/// Limits the repacking that only saves space or requests. ◆ Damaged packs, and those with forgotten data, wait for no price.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepackLimits {
    /// Repacking pays below this live share, in thousandths.
    pub live_share: u32,
    /// The live bytes that the budget allows to move.
    pub bytes: u64,
}

impl RepackLimits {
    /// For stores without prices.
    pub const NONE: Self = Self {
        live_share: 1000,
        bytes: u64::MAX,
    };

    /// Why a pack of this length and live share is worth repacking, if it is.
    fn reason(self, length: u64, share: u64) -> Option<CondemnReason> {
        let pays_below = NEEDED_MIN.min(self.live_share.into());
        let is_cheap = pays_below == NEEDED_MIN;
        match () {
            // Even a nearly empty small pack waits for others, because it wastes little.
            () if length < SMALL && (is_cheap || length < TINY || share < pays_below) => Some(CondemnReason::Small),
            () if share < pays_below => Some(CondemnReason::PartlyNeeded),
            () => None,
        }
    }
}

/// The inputs for planning a pack list.
pub struct PlanInput<'a> {
    /// The id of the new list.
    pub id: ListId,
    /// The store's listing, taken after Begin.
    pub names: &'a VaultListing,
    /// The previous list, and the index in this cluster's log at which it took effect, or was taken over.
    pub before: Option<(&'a List, u64)>,
    /// Writing sessions that were open at Begin.
    pub open: &'a BTreeSet<SessionId>,
    /// The log index of the newest condemnation whose grace period has passed.
    pub ripe: u64,
    /// Whether all live data of a pack was moved.
    pub moved: &'a dyn Fn(PackId) -> bool,
    /// Bytes that the next run can move.
    pub moves_max: u64,
    /// Whether a pack must stay where it is: it is too young to be condemned, or a locked point or an unfinished backup needs it.
    pub young: &'a dyn Fn(PackId) -> bool,
    /// Whether there is known damage in a pack.
    pub damaged: &'a dyn Fn(PackId) -> bool,
}

/// Totals of the packs that were condemned together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CondemnedTotals {
    /// The log index of the condemnation. 0: this list condemns them.
    pub at: u64,
    /// Number of packs.
    pub packs: u64,
    /// Their length in the store.
    pub bytes: u64,
}

/// The totals of a pack list.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListNumbers {
    /// Bytes of all packs but the gone ones.
    pub stored: u64,
    /// Estimated live bytes among them. Packs of open sessions count in full.
    pub needed: u64,
    /// Condemned packs, the oldest condemnation first.
    pub struck: Vec<CondemnedTotals>,
    /// Bytes of the packs that this list deletes.
    pub gone: u64,
    /// The oldest log entry whose forgotten points still have data of their own in the store. 0: there is none.
    pub forgotten: u64,
}

/// A list that is to be checked against the store.
#[derive(Debug)]
pub struct PlannedList {
    list: List,
    said: ListNumbers,
    /// Live packs that the store's listing lacked.
    absent: BTreeSet<PackId>,
}

impl PlannedList {
    /// Checks that the store has every live pack, and returns the list.
    ///
    /// ◆ A delayed upload may have added a pack after the listing. If the pack is still missing, it is lost, and this fails. Then nothing may be
    /// deleted, because another pack may have the only remaining copy.
    pub async fn checked(self, vault: &Vault) -> Result<(List, ListNumbers)> {
        for pack in self.absent {
            let length = vault.backend.length(&names::pack(pack)).await;
            length.doing(|| format!("find pack {pack}, which points need"))?;
        }
        Ok((self.list, self.said))
    }
}

/// The marks of a pack over all layers.
#[derive(Debug, Default)]
struct PackMarks {
    needed: Option<PackNeeds>,
    /// The oldest log entry whose forgotten points had data in the pack that no live point needs.
    forgotten: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PackVerdict {
    /// Its session had not ended, so the list omits it.
    Open,
    Good,
    /// This list condemns it.
    Struck,
    /// An earlier list has condemned it. That list has the log index, so that a verdict takes only one byte.
    Waiting,
    Gone,
}

/// Why a pack with live data is condemned, in order of priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CondemnReason {
    /// Moving the intact pieces out lets the damaged pack be deleted.
    Damaged,
    Forgotten,
    PartlyNeeded,
    Small,
}

/// A pack with live data that could be condemned. Every pack of a vault may be one, so the fields are small.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    reason: CondemnReason,
    /// Its live share, in thousandths.
    share: u16,
    /// Its index in the listing.
    number: u32,
    needed: u32,
}

/// Plans a list from this run's marks, sorted by pack and layer. The caller still fills [`List::moves`] and [`List::points`].
///
/// Fails if points need a pack that an earlier list deleted. Then the marks are wrong, or data is lost.
pub fn plan_list(input: &PlanInput<'_>, needs: impl Iterator<Item = Result<(u64, PackNeeds)>>) -> Result<PlannedList> {
    plan_list_within(input, RepackLimits::NONE, needs)
}

/// As [`plan_list`], for stores with prices.
#[doc(hidden)]
pub fn plan_list_within(
    input: &PlanInput<'_>,
    limits: RepackLimits,
    needs: impl Iterator<Item = Result<(u64, PackNeeds)>>,
) -> Result<PlannedList> {
    let mut list = List::new(input.id);
    list.open.clone_from(input.open);
    list.former = former(input);
    let (mut said, mut absent) = (ListNumbers::default(), BTreeSet::new());
    let mut forgotten = forgotten_before(input);
    let (mut fates, mut candidates) = (Vec::with_capacity(input.names.packs.len()), Vec::new());
    // The live data of packs that are already condemned counts against the move budget, too.
    let mut left = input.moves_max;
    let mut needs = needs.peekable();
    let mut next = next_pack(&mut needs)?;
    for (number, (pack, length)) in input.names.packs.iter().enumerate() {
        while let Some((other, found)) = next.take_if(|(other, _)| *other < pack) {
            if is_missed(input, &list, other, &found) {
                absent.insert(other);
            }
            next = next_pack(&mut needs)?;
        }
        let found = match next.take_if(|(other, _)| *other == pack) {
            Some((_, found)) => {
                next = next_pack(&mut needs)?;
                found
            }
            None => PackMarks::default(),
        };
        let length = u64::from(length);
        let needed = found.needed.as_ref().map(|needs| needs.bytes().clamp(1, length.max(1)));
        if let Some(entry) = found.forgotten {
            let oldest = forgotten.entry(pack).or_insert(entry);
            *oldest = entry.min(*oldest);
        }
        let fate = fate(input, &list, pack, needed)?;
        match fate {
            PackVerdict::Waiting if !(input.young)(pack) => {
                left = left.saturating_sub(needed.unwrap_or(0));
            }
            PackVerdict::Good if !(input.young)(pack) => {
                let needed = needed.expect("a pack that nobody needs is struck");
                let share = needed.saturating_mul(1000) / length.max(1);
                let reason = match () {
                    () if (input.damaged)(pack) => Some(CondemnReason::Damaged),
                    () if forgotten.contains_key(&pack) => Some(CondemnReason::Forgotten),
                    () => limits.reason(length, share),
                };
                candidates.extend(reason.map(|reason| Candidate {
                    reason,
                    share: share as u16,
                    number: number as u32,
                    needed: needed as u32,
                }));
            }
            _ => {}
        }
        match fate {
            PackVerdict::Gone => said.gone += length,
            _ => said.stored += length,
        }
        said.needed += match fate {
            PackVerdict::Open => length,
            PackVerdict::Gone => 0,
            PackVerdict::Good | PackVerdict::Struck | PackVerdict::Waiting => needed.unwrap_or(0),
        };
        fates.push(fate);
    }
    while let Some((other, found)) = next.take() {
        if is_missed(input, &list, other, &found) {
            absent.insert(other);
        }
        next = next_pack(&mut needs)?;
    }
    for number in choose(candidates, left, limits.bytes.saturating_sub(input.moves_max - left)) {
        fates[number] = PackVerdict::Struck;
    }
    let mut struck: BTreeMap<u64, CondemnedTotals> = BTreeMap::new();
    for ((pack, length), fate) in input.names.packs.iter().zip(fates) {
        let standing = match fate {
            PackVerdict::Open => continue,
            PackVerdict::Good => PackStatus::Good,
            PackVerdict::Struck => PackStatus::Struck { at: 0 },
            PackVerdict::Waiting => {
                let at = input
                    .before
                    .and_then(|(before, counted)| before.struck_at(pack, counted, input.id.cluster));
                PackStatus::Struck {
                    at: at.expect("the earlier list has condemned it"),
                }
            }
            PackVerdict::Gone => PackStatus::Gone,
        };
        list.add(pack, standing);
        if let Some(entry) = forgotten.get(&pack) {
            list.add_forgotten(pack, *entry);
        }
        if let PackStatus::Struck { at } = standing {
            let numbers = struck.entry(at).or_insert(CondemnedTotals { at, packs: 0, bytes: 0 });
            numbers.packs += 1;
            numbers.bytes += u64::from(length);
        }
    }
    said.struck = struck.into_values().collect();
    // The newest condemnation has the number 0, and sorts last.
    said.struck.sort_by_key(|struck| struck.at.wrapping_sub(1));
    said.forgotten = list.oldest_forgotten().unwrap_or(0);
    Ok(PlannedList { list, said, absent })
}

/// Chooses the condemned packs that this run empties, the emptiest first, since they free the most per byte copied. `needs` are this run's marks.
///
/// `before` is the previous list, and `counted` the index in this cluster's log at which it took effect, or was taken over.
pub fn plan_moves(
    id: ListId,
    before: &List,
    counted: u64,
    open: &BTreeSet<SessionId>,
    ripe: u64,
    needs: impl Iterator<Item = Result<(u64, PackNeeds)>>,
    moves_max: u64,
) -> Result<BTreeSet<PackId>> {
    let mut waiting = Vec::new();
    for needs in needs {
        let (layer, needs) = needs?;
        let struck = before.struck_at(needs.pack, counted, id.cluster);
        if layer == NEEDED && struck.is_some_and(|at| may_go(at, ripe, open)) {
            waiting.push((needs.bytes().max(1), needs.pack));
        }
    }
    waiting.sort_unstable();
    let (mut left, mut chosen) = (moves_max, BTreeSet::new());
    for (bytes, pack) in waiting {
        if left == 0 {
            break;
        }
        left = left.saturating_sub(bytes);
        chosen.insert(pack);
    }
    Ok(chosen)
}

/// Clusters that held the vault before this one.
fn former(input: &PlanInput<'_>) -> BTreeSet<ClusterId> {
    let ours = input.id.cluster;
    let claims = &input.names.claims;
    let number = claims
        .iter()
        .filter(|claim| claim.cluster == ours)
        .map(|claim| claim.number)
        .max();
    let lower = claims.iter().filter(|claim| Some(claim.number) < number);
    let mut former: BTreeSet<ClusterId> = lower.map(|claim| claim.cluster).collect();
    if let Some((before, _)) = input.before {
        former.extend(&before.former);
        former.insert(before.id.cluster);
    }
    former.remove(&ours);
    former
}

/// Packs with data that only forgotten points needed. They come from the previous list, because the manifests may be deleted by now.
fn forgotten_before(input: &PlanInput<'_>) -> BTreeMap<PackId, u64> {
    let mut forgotten = BTreeMap::new();
    if let Some((before, _)) = input.before {
        for (entry, pack) in before.forgotten() {
            // The oldest entries come first.
            forgotten.entry(pack).or_insert(entry);
        }
    }
    forgotten
}

/// Combines the marks of all layers for the next pack.
fn next_pack<I>(needs: &mut Peekable<I>) -> Result<Option<(PackId, PackMarks)>>
where
    I: Iterator<Item = Result<(u64, PackNeeds)>>,
{
    let mut of: Option<(PackId, PackMarks)> = None;
    let is_next = |next: &Result<(u64, PackNeeds)>, of: &Option<(PackId, PackMarks)>| match (next, of) {
        (Ok((_, needs)), Some((pack, _))) => needs.pack == *pack,
        _ => true,
    };
    while let Some(next) = needs.next_if(|next| is_next(next, &of)) {
        let (layer, needs) = next?;
        let (_, found) = of.get_or_insert_with(|| (needs.pack, PackMarks::default()));
        // The live layer comes first, and then the oldest log entry.
        let is_alone = || found.needed.as_ref().is_none_or(|needed| needs.exceed(needed));
        if layer == NEEDED {
            found.needed = Some(needs);
        } else if found.forgotten.is_none() && is_alone() {
            found.forgotten = Some(layer);
        }
    }
    Ok(of)
}

/// Whether a pack that the listing lacks should be in the store.
fn is_missed(input: &PlanInput<'_>, list: &List, pack: PackId, found: &PackMarks) -> bool {
    found.needed.is_some() && list.had_ended(pack.writer) && !(input.damaged)(pack) && are_marks_new()
}

/// False if a test disables one of these rules, so that marks refer to deleted packs. The test must then see data loss, not a failed check.
fn are_marks_new() -> bool {
    holds(Rule::Follow) && holds(Rule::Still)
}

/// Decides a pack's status, before `choose` condemns packs with live data.
fn fate(input: &PlanInput<'_>, list: &List, pack: PackId, needed: Option<u64>) -> Result<PackVerdict> {
    if !list.had_ended(pack.writer) {
        return Ok(PackVerdict::Open);
    }
    if let Some((before, counted)) = input.before {
        if before.standing(pack) == PackStatus::Gone {
            // ◆ The pack may be deleted at any moment, so its live data can no longer be saved.
            if needed.is_some() && !(input.damaged)(pack) && are_marks_new() {
                let why = FormatError::Malformed("list of packs", "points need a pack that it let go");
                return Err(why).doing(|| format!("plan what becomes of pack {pack}"));
            }
            return Ok(PackVerdict::Gone);
        }
        if let Some(at) = before.struck_at(pack, counted, input.id.cluster) {
            let is_spared = needed.is_some() && !(input.moved)(pack) && holds(Rule::Mark);
            return Ok(match may_go(at, input.ripe, input.open) && !is_spared {
                true => PackVerdict::Gone,
                false if at == 0 => PackVerdict::Struck,
                false => PackVerdict::Waiting,
            });
        }
    }
    Ok(match needed.is_none() && !(input.young)(pack) {
        true => PackVerdict::Struck,
        false => PackVerdict::Good,
    })
}

/// Chooses packs with live data to condemn, until the move budget `left` is used up. Returns their indexes in the listing.
/// Packs that only save space must also fit into the `affordable` bytes.
fn choose(mut candidates: Vec<Candidate>, mut left: u64, affordable: u64) -> Vec<usize> {
    candidates.sort_unstable();
    let first_small = candidates.partition_point(|candidate| candidate.reason < CondemnReason::Small);
    // Take small packs in the order of writing, so that neighbours are compacted together.
    candidates[first_small..].sort_unstable_by_key(|candidate| candidate.number);
    let (mut chosen, mut moved) = (Vec::new(), 0);
    for candidate in &candidates {
        let is_optional = candidate.reason >= CondemnReason::PartlyNeeded;
        if left == 0 || is_optional && moved + u64::from(candidate.needed) > affordable {
            break;
        }
        left = left.saturating_sub(candidate.needed.into());
        moved += u64::from(candidate.needed);
        chosen.push(candidate.number as usize);
    }
    if chosen.len() < first_small + SMALL_TOGETHER && moved < PACK_TARGET as u64 {
        chosen.truncate(first_small);
    }
    chosen
}

#[cfg(test)]
mod tests;
