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
    }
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
    // The log of a cluster that has taken the vault over has no policy.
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
        for store in state.locks_of(vault) {
            if let Some(problem) = lock_problem(name, store, now) {
                add(
                    ReportKey::Locks(vault, store.0),
                    Some(vault),
                    (NotifiedKind::Store, store.1.to_owned()),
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
