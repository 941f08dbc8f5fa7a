//! Describes the scrub, damage that affects no point, and what a takeover has missed. Pure.

use tresor_coordinator_state::State;
use tresor_coordinator_state::damage::{Cause, DamageEntry};
use tresor_coordinator_state::stores::Store;
use tresor_proto::v1;
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::values::Cure;
use tresor_vocabulary::{human, shell};

use crate::error::shown;
use crate::fields::{span_text, time_text};
use crate::status::warnings::Warnings;

pub(crate) fn scrubs(state: &State, id: VaultId) -> Vec<v1::StoreScrub> {
    let of_store = |(number, url): (u16, &str)| {
        let (scrub, read_at) = (state.store_integrity(id, number).scrub, state.store_read_at(id, number));
        let progress = match (state.scrub_period(id, number), scrub.since) {
            (0, _) => String::from("it reads no packs"),
            (_, None) => String::from("it begins with the next daily verify"),
            (period, since) => format!(
                "{:.2} % of the packs ({}) read since {}; a pass takes {}",
                f64::from(scrub.millionths()) / 10_000.0,
                human::size(scrub.bytes),
                time_text(since),
                span_text(period)
            ),
        };
        let whole = read_at.map_or_else(
            || String::from("never read whole"),
            |at| format!("last read whole at {at}"),
        );
        v1::StoreScrub {
            url: url.to_owned(),
            since: time_text(scrub.since),
            millionths: scrub.millionths(),
            bytes_read: scrub.bytes,
            read_at: time_text(read_at),
            summary: format!("store {}: {progress}; {whole}", human::url(url)),
        }
    };
    state.stores_of(id).into_iter().map(of_store).collect()
}

/// Whether a store has corrupt data whose other copies are unknown.
pub(crate) fn has_unconfirmed_damage(state: &State, id: VaultId, store: u16) -> bool {
    // Entries from released rows have no index. An upgrade alone changes no verdict.
    if state.damage_table(id).entries().iter().all(|entry| entry.index == 0) {
        return false;
    }
    let health = state.health(id);
    health
        .repairable
        .get(&store)
        .is_some_and(|damage| !damage.intersection(&health.unknown).is_empty())
}

/// Warns of the entries of damage tables that the verdict does not show.
pub(crate) fn warnings(state: &State, said: &mut Warnings) {
    for (name, id) in state.vaults_by_name() {
        if crate::verdict::is_damaged(state, id) || !state.has_damage_tables() {
            continue;
        }
        let (table, vault) = (state.damage_table(id), shell::word(name));
        // No point is damaged, so backups have stored the data of lost packs again. Nothing is left to repair or to delete.
        let lost = state.health(id).lost;
        let is_healed = |entry: &DamageEntry| {
            entry.cause == Cause::Missing && entry.objects.is_empty() && lost.covers(&entry.ranges)
        };
        for (number, url) in state.stores_of(id) {
            let is_suspected = has_unconfirmed_damage(state, id, number)
                || state
                    .condition(id, number)
                    .is_some_and(|known| !known.suspicions.is_empty());
            let entry = table
                .entries()
                .iter()
                .find(|entry| entry.store == number && entry.is_damage() && !is_healed(entry));
            if let Some(entry) = entry.filter(|_| !is_suspected) {
                said.push_with((Cure::VerifyData, name), format!(
                    "Store {} of vault {name} has damage in {}, but no point is known to be lost. Run: tresor vault verify {vault} --level all. If the damage stays, first run: tresor vault sweep {vault} --now. A pack with a destroyed header stays until its points have expired.",
                    shown(url), entry.objects.first().map_or("packs", String::as_str)));
            }
        }
    }
}

/// The sentences that precede the advice to give up damaged points, each with a space after it.
///
/// ◆ A point's mark ignores the stores that are out of sync or being deleted. They may still restore it.
pub(crate) fn caution_before_purge(state: &State, id: VaultId) -> String {
    let Some((vault, row)) = state.vaults().get(&id).zip(state.stores().get(&id)) else {
        return String::new();
    };
    let caution = |(number, store): (&u16, &Store)| {
        let url = shown(&store.url);
        if store.is_in_doubt() {
            format!("Give up no point before store {url} is in sync again, because it may have intact copies. ")
        } else if !store.stays() {
            let vault = shell::word(&vault.spec.name);
            format!(
                "Give up no point yet, because store {url} may have intact copies. \
                 Take its removal back with `tresor vault store fill {vault} {number}`, and verify again. "
            )
        } else {
            String::new()
        }
    };
    row.stores.iter().map(caution).collect()
}

/// What a takeover has missed, as the rest of a sentence that begins with the store, and the cure.
pub(crate) fn unaccounted(state: &State, id: VaultId) -> Option<(String, String)> {
    let (row, vault) = (state.unaccounted(id)?, shell::word(&state.vaults().get(&id)?.spec.name));
    let accept = format!("tresor vault accept-loss {vault}");
    if let Some(successor) = &row.successor {
        return Some((
            format!(
                "was removed from its vault, whose later points are in {}",
                shown(successor)
            ),
            format!("Recover the cluster from that store. To go on here without those points, run: {accept}"),
        ));
    }
    if row.points.is_empty() {
        return Some((
            String::from("may have lost points or holds, which its catalogue cannot name"),
            format!(
                "Nothing is deleted meanwhile. `tresor vault verify {vault}` looks for the former holds again. Check them, and then run: {accept}"
            ),
        ));
    }
    let held = row.points.iter().filter(|missing| missing.held.is_some()).count();
    let at_least = if row.is_incomplete { "at least " } else { "" };
    Some((
        format!(
            "lacks {at_least}{} of its former owner, {held} with a hold",
            human::many(row.points.len(), "point")
        ),
        format!(
            "Nothing is deleted meanwhile. `tresor vault verify {vault}` looks again. To give up what is missing, run: {accept}"
        ),
    ))
}
