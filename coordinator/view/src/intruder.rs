//! Object locks, approvals and suspect changes, as messages and warnings. Pure.

use tresor_coordinator_state::State;
use tresor_coordinator_state::channels::{MessageEntry, NotifiedKind, ReportKey};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::locks::StoreLocks;
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, PointId, VaultId};
use tresor_vocabulary::values::{ApprovalState, LockMode};
use tresor_vocabulary::{human, shell};

use crate::convert;
use crate::error::shown;
use crate::fields::span_text;

fn time(time: Time) -> String {
    human::time(time.timestamp())
}

pub fn store_locks((store, url, row): (u16, &str, &StoreLocks)) -> v1::StoreLocks {
    let mode = row.policy.map_or("", |policy| {
        if policy.is_governance {
            LockMode::Governance.word()
        } else {
            LockMode::Compliance.word()
        }
    });
    let period_seconds = row.policy.map_or(0, |policy| policy.period);
    let locks = format!("locks for {} ({mode})", span_text(period_seconds * 1000));
    let promise = match (row.policy, row.floor()) {
        (None, _) => String::from("sets no locks"),
        (_, None) => format!("{locks}, but promises nothing before its first round"),
        (_, Some(floor)) => format!("{locks}, and its points are immutable until {}", time(floor)),
    };
    v1::StoreLocks {
        store: store.into(),
        url: url.to_owned(),
        period_seconds,
        mode: mode.to_owned(),
        floor: row.floor().map(time).unwrap_or_default(),
        bytes_retained: row.last.bytes_retained,
        summary: format!(
            "store {} {promise}; it retains {} of deleted objects",
            human::url(url),
            human::size(row.last.bytes_retained)
        ),
        pending: false,
    }
}

/// The locks of a vault's stores, including those that wait for a probe.
pub(crate) fn vault_locks(state: &State, vault: VaultId) -> Vec<v1::StoreLocks> {
    let of_store = |(store, url): (u16, &str)| {
        if let Some(policy) = state.pending_lock(vault, url).filter(|_| !state.is_standby(vault)) {
            let row = StoreLocks {
                policy: Some(policy),
                ..StoreLocks::default()
            };
            let summary = format!("store {} resumes its locks when a probe has passed", human::url(url));
            return Some(v1::StoreLocks {
                summary,
                pending: true,
                ..store_locks((store, url, &row))
            });
        }
        let shown = store_locks((store, url, state.store_locks(vault, store)?));
        Some(match state.failed_proof(vault, url) {
            Some(_) => v1::StoreLocks {
                floor: String::new(),
                summary: format!(
                    "store {} promises nothing, because a proof of its locks has failed",
                    human::url(url)
                ),
                ..shown
            },
            None => shown,
        })
    };
    state.stores_of(vault).into_iter().filter_map(of_store).collect()
}

/// Explains an item's suspect change with its numbers, and names the last clean point.
pub fn suspect(state: &State, item: ItemId) -> Option<String> {
    let suspect = state.suspect(item)?;
    let clean = state
        .points()
        .get(&suspect.clean)
        .map_or(String::from("was lost"), |row| {
            format!("is {} of {}", suspect.clean, time(row.time))
        });
    Some(format!(
        "Ransomware may have encrypted {}: random bytes have replaced {} of its {}, and {} are usual. The last clean point {clean}",
        convert::item_name(state, item),
        human::size(suspect.sample.scrambled),
        human::size(suspect.sample.data),
        human::size(suspect.usual)
    ))
}

/// As [`suspect`], if the point follows the last clean one.
pub fn suspect_point(state: &State, point: PointId) -> Option<String> {
    let item = state.points().get(&point)?.item;
    let clean = state.suspect(item)?.clean;
    suspect(state, item).filter(|_| state.rank(point) > state.rank(clean))
}

pub fn approvals(state: &State, now: Time) -> v1::Approvals {
    let Some(row) = state.approvals() else {
        return v1::Approvals {
            summary: String::from("Destructive commands need no approval."),
            ..Default::default()
        };
    };
    let name = |token: &_| {
        state.token_name(*token)
            + if state.is_admin(*token) {
                ""
            } else {
                " (no longer valid)"
            }
    };
    let mut people = Vec::from_iter(row.rule.people.iter().map(name));
    people.sort();
    let second = (!people.is_empty()).then(|| format!("a second person ({})", people.join(", ")));
    let ways = Vec::from_iter(
        second
            .into_iter()
            .chain(row.rule.delay.map(|delay| format!("a delay of {}", span_text(delay)))),
    );
    let mut summary = format!("Destructive commands need {}.", ways.join(", or "));
    if state.has_inherited_rule() {
        let vaults = Vec::from_iter(
            state
                .vaults_with_inherited_rule()
                .map(|vault| convert::vault_name(state, vault)),
        );
        summary += &format!(
            " The rule is inherited, and guards only the points of these vaults: {}.",
            vaults.join(", ")
        );
    }
    if row.suspended_until > now && row.rule.delay.is_some() {
        summary += &format!(
            " An admin token was revoked, so the delay approves nothing before {}.",
            time(row.suspended_until)
        );
    }
    let requests = row.open(now).map(|(id, request)| v1::ApprovalRequest {
        id: *id,
        what: request.what.clone(),
        by: match (request.by, row.person(request.by)) {
            (None, _) => String::from("the home's user"),
            (Some(by), Some(person)) if by == person => state.token_name(by),
            (Some(by), Some(person)) => format!("{} (made by {})", state.token_name(by), state.token_name(person)),
            (Some(by), None) => format!("{} (token {by})", state.token_name(by)),
        },
        created: time(request.since),
        state: String::from(if row.passes_from(request).is_some_and(|from| from <= now) {
            ApprovalState::Approved
        } else {
            ApprovalState::Waiting
        }),
        approved_by: request.approvals.keys().map(name).collect(),
        passes_from: row.passes_from(request).map(time).unwrap_or_default(),
    });
    v1::Approvals {
        required: true,
        people,
        delay_seconds: row.rule.delay.unwrap_or(0) / 1000,
        summary,
        requests: requests.collect(),
    }
}

/// The cause and the cure of a store's most urgent problem.
fn lock_problem(vault: &str, (store, url, row): (u16, &str, &StoreLocks), now: Time) -> Option<(String, String)> {
    let (url, last) = (human::url(url), &row.last);
    let behind = row.is_behind(now).then(|| match row.floor() {
        Some(floor) => format!(
            "The locks in store {url} have fallen behind, and protect only until {}",
            time(floor)
        ),
        None => format!("The first round of locks in store {url} has not ended"),
    });
    if last.foreign > 0 {
        let why = format!(
            "Somebody else has deleted or overwritten {} in store {url}, such as {}",
            human::many(last.foreign as usize, "object"),
            last.first_foreign
        );
        let why = Vec::from_iter([why].into_iter().chain(behind)).join(". ");
        return Some((
            why,
            format!(
                "Replace the store's credentials, then run: tresor vault store verify {vault} {store} --level locks"
            ),
        ));
    }
    // The catalogue of an earlier version may not have brought the policy.
    let orphaned = (row.since.0 == 0 && last.header_until > now).then(|| {
        (
            format!(
                "Store {url} has locks until {}, but nothing extends them",
                time(last.header_until)
            ),
            format!("Name a period, or off: tresor vault store set {vault} {store} --lock 30d"),
        )
    });
    behind
        .map(|why| (why, String::from("The last job says why: tresor job list --kind locks")))
        .or(orphaned)
}

/// The cause and the cure of a withdrawn promise: a failed proof, or locks that no store has taken over.
fn withdrawn_promise(
    state: &State,
    (name, vault): (&str, VaultId),
    (store, url): (u16, &str),
) -> Option<(String, String)> {
    if let Some(failed) = state.failed_proof(vault, url) {
        let why = format!(
            "A proof found that store {} does not lock all that its points need: {}",
            human::url(url),
            shown(&failed.object)
        );
        return Some((
            why,
            format!(
                "Nothing there counts as immutable. After the next round of locks, run: tresor vault verify {name} --level locks"
            ),
        ));
    }
    let (former, _) = state.pending_locks(vault).next().filter(|_| !state.is_standby(vault))?;
    let stores = state.stores_of(vault);
    let has_locks = state.locks_of(vault).any(|(.., row)| row.policy.is_some())
        || stores.iter().any(|(_, url)| state.pending_lock(vault, url).is_some());
    (!has_locks && stores.first()?.0 == store).then(|| {
        (
            format!(
                "Vault {name} was locked in store {}, and none of its present stores has locks",
                human::url(former)
            ),
            format!("Name a period, or off: tresor vault store set {name} {store} --lock 30d"),
        )
    })
}

/// What a vault's new owner must know about the protections that it has inherited.
pub(crate) fn protection_warnings(state: &State, (name, vault): (&str, VaultId)) -> Vec<String> {
    let stores = state.stores_of(vault).into_iter();
    let locks = stores.filter_map(|store| withdrawn_promise(state, (name, vault), store));
    let rule = state.protections(vault).and_then(|row| row.inherited_delay).map(|delay| {
        format!("Vault {name} keeps its two-person rule, so removing its points needs a delay of {}. For details, run: tresor approval list", span_text(delay))
    });
    let missed = crate::integrity::unaccounted(state, vault)
        .map(|(what, cure)| (format!("The store of vault {name} {what}"), cure));
    locks
        .chain(missed)
        .map(|(why, cure)| format!("{why}. {cure}"))
        .chain(rule)
        .collect()
}

/// A problem for `status`. If it is not urgent, only the digest sends it.
pub struct Warning {
    pub key: ReportKey,
    pub vault: Option<VaultId>,
    pub note: MessageEntry,
    pub is_urgent: bool,
}

pub fn warnings(state: &State, now: Time) -> Vec<Warning> {
    let mut all = Vec::new();
    let mut add = |key, vault: Option<VaultId>, (thing, name), (why, hint), is_urgent| {
        let name_of_vault = vault.map(|vault| convert::vault_name(state, vault)).unwrap_or_default();
        all.push(Warning {
            key,
            vault,
            note: MessageEntry {
                thing,
                name,
                vault: name_of_vault,
                since: now,
                why,
                hint,
                ..Default::default()
            },
            is_urgent,
        });
    };
    for (name, vault) in state.vaults_by_name() {
        for (store, url) in state.stores_of(vault) {
            let is_pending = state.pending_lock(vault, url).is_some();
            let row = state
                .store_locks(vault, store)
                .filter(|row| !is_pending || row.last.foreign > 0);
            let of_rounds = row.and_then(|row| lock_problem(name, (store, url, row), now));
            // Tampering comes first.
            let withdrawn = withdrawn_promise(state, (name, vault), (store, url))
                .filter(|_| row.is_none_or(|row| row.last.foreign == 0));
            if let Some(problem) = withdrawn.or(of_rounds) {
                add(
                    ReportKey::Locks(vault, store),
                    Some(vault),
                    (NotifiedKind::Store, url.to_owned()),
                    problem,
                    true,
                );
            }
        }
    }
    for request in approvals(state, now)
        .requests
        .into_iter()
        .filter(|request| request.state() == Some(ApprovalState::Waiting) || request.approved_by.is_empty())
    {
        let delay = if request.passes_from.is_empty() {
            String::new()
        } else {
            format!("It passes from {}, unless somebody rejects it. ", request.passes_from)
        };
        let texts = (
            format!("Request {} of {} asks to {}", request.id, request.by, request.what),
            format!("{delay}To decide, open Approvals on the console's cluster page, or run: tresor approval list"),
        );
        add(
            ReportKey::Request(request.id),
            None,
            (NotifiedKind::Request, request.id.to_string()),
            texts,
            true,
        );
    }
    let is_wave = state
        .suspects()
        .filter(|(_, suspect)| now.since(suspect.at) < 24 * 3600 * 1000)
        .count()
        >= 3;
    for (item, found) in state.suspects() {
        let name = convert::item_name(state, item);
        let texts = (
            suspect(state, item).unwrap_or_default(),
            format!("If the change is yours, run: tresor item accept {}", shell::word(&name)),
        );
        let (vault, is_large) = (
            state.items().get(&item).map(|row| row.spec.vault),
            found.sample.scrambled > found.sample.data / 10,
        );
        add(
            ReportKey::Suspect(item),
            vault,
            (NotifiedKind::Item, name),
            texts,
            is_wave || is_large,
        );
    }
    all
}
