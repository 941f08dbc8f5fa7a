//! A vault's key slots and key access, as messages and warnings. Pure.

use tresor_coordinator_leader::Presence;
use tresor_coordinator_leader::key_access::KeyCheck;
use tresor_coordinator_state::State;
use tresor_coordinator_state::key_slots::{ListedSlot, SlotSecret};
use tresor_coordinator_state::rows::VaultState;
use tresor_coordinator_state::site::SiteTask;
use tresor_proto::{stored_texts, v1};
use tresor_vocabulary::human;
use tresor_vocabulary::ids::{ItemId, MemberId, VaultId};
use tresor_vocabulary::values::FailureCause;

use crate::fields::time_text;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyWarning {
    pub why: String,
    pub cure: String,
}

impl std::fmt::Display for KeyWarning {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}. {}", self.why.trim_end_matches('.'), self.cure)
    }
}

/// Each coordinator's name, and its last unwrap of a secret.
fn checks<'s>(
    state: &'s State,
    presence: &'s Presence,
    vault: VaultId,
    secret: &'s SlotSecret,
) -> impl Iterator<Item = (&'s str, Option<&'s KeyCheck>)> {
    let check = move |member: &MemberId| presence.key_checks.get(&(vault, secret.id, *member));
    let members = state.members().iter().filter(|(_, row)| !row.removed);
    members.map(move |(id, row)| (row.name.as_str(), check(id)))
}

/// One warning for each secret that a coordinator could not unwrap.
pub fn failures(state: &State, presence: &Presence, vault: VaultId) -> Vec<KeyWarning> {
    let Some((row, keys)) = state.vaults().get(&vault).zip(state.vault_keys().get(&vault)) else {
        return Vec::new();
    };
    let name = &row.spec.name;
    let all = keys.managed().flat_map(|secret| checks(state, presence, vault, secret));
    let longest = all.filter_map(|(_, check)| check).max_by_key(|check| check.loan_end);
    let end = longest
        .filter(|check| check.error.is_some() && !row.has_key())
        .and_then(|check| check.loan_end);
    let effect = match end {
        _ if presence.lacks_key(state, vault) => format!("Vault {name} is locked, and its jobs wait"),
        Some(end) => format!("Vault {name} locks at {}", time_text(Some(end))),
        None => format!("Vault {name} still opens"),
    };
    let failure = |secret| {
        let failed =
            checks(state, presence, vault, secret).filter_map(|(host, check)| Some((host, check?.error.as_ref()?)));
        let (hosts, errors): (Vec<_>, Vec<_>) = failed.unzip();
        let has_access = |(_, check): &(&str, Option<&KeyCheck>)| check.is_some_and(|check| check.error.is_none());
        let other = checks(state, presence, vault, secret)
            .find(has_access)
            .filter(|_| presence.lacks_key(state, vault));
        let transfer = other
            .map(|(host, _)| format!(", or try `tresor coordinator transfer --to {host}`"))
            .unwrap_or_default();
        Some(KeyWarning {
            why: format!("{effect}. On {}, {}", hosts.join(", "), errors.first()?),
            cure: format!("Restore access to the key{transfer}, then run: tresor vault key check --vault {name}"),
        })
    };
    keys.managed().filter_map(failure).collect()
}

/// The warning that backups wait for a second key.
pub fn single_key(state: &State, vault: VaultId) -> Option<KeyWarning> {
    let name = &state
        .vaults()
        .get(&vault)
        .filter(|_| state.lacks_second_key(vault))?
        .spec
        .name;
    Some(KeyWarning {
        why: format!(
            "Backups into vault {name} wait for a second key, because losing the only one would destroy them all"
        ),
        cure: format!(
            "Run `tresor vault recovery-kit {name}`, or accept the risk with: tresor vault key confirm-single --vault {name}"
        ),
    })
}

/// A standby or a restored cluster may have missed a rotation. Neither runs key jobs, so its last read of the store decides.
pub(crate) fn outdated(state: &State, vault: VaultId) -> Option<KeyWarning> {
    const JOBS_MAX: usize = 1000;
    let row = state
        .vaults()
        .get(&vault)
        .filter(|row| matches!(row.state, VaultState::Claiming | VaultState::Standby))?;
    let reads =
        state.jobs().values().rev().take(JOBS_MAX).filter(|job| {
            job.spec.vault == vault && job.spec.work.site().is_some_and(|work| work.task == SiteTask::Read)
        });
    let claim = state.open_upkeep(vault, true).and_then(|job| state.jobs().get(&job));
    let last = claim
        .into_iter()
        .chain(reads)
        .flat_map(|job| job.attempts.iter().rev())
        .find(|attempt| attempt.ended.is_some())?;
    let is_current = state
        .vault_keys()
        .get(&vault)
        .is_none_or(|keys| keys.changed < last.session.0);
    let name = &row.spec.name;
    (is_current && stored_texts::cause_in(&last.failure.as_ref()?.message) == Some(FailureCause::WrongKey)).then(|| {
        KeyWarning {
            why: format!("This cluster's key does not open vault {name}; it may have been rotated"),
            cure: format!("Name the present key file or key manager to: tresor vault key import --vault {name}"),
        }
    })
}

pub fn warnings(state: &State, presence: &Presence, vault: VaultId) -> Vec<KeyWarning> {
    failures(state, presence, vault)
        .into_iter()
        .chain(single_key(state, vault))
        .chain(outdated(state, vault))
        .collect()
}

pub fn message(state: &State, presence: &Presence, vault: VaultId) -> Option<v1::VaultKeys> {
    let none = tresor_coordinator_state::key_slots::VaultKeys::default();
    let keys = state
        .vault_keys()
        .get(&vault)
        .or_else(|| outdated(state, vault).map(|_| &none))?;
    let access = keys.current().flat_map(|secret| {
        checks(state, presence, vault, secret).map(|(coordinator, check)| v1::KeyAccess {
            slot: keys
                .listing
                .slot_of(secret)
                .map(|slot| slot.name.clone())
                .unwrap_or_default(),
            key_manager: secret.manager.clone(),
            coordinator: coordinator.to_owned(),
            state: String::from(match check {
                Some(KeyCheck { error: Some(_), .. }) => "WARNING",
                None if !secret.manager.is_empty() => "not checked",
                _ => "OK",
            }),
            why: check.and_then(|check| check.error.clone()).unwrap_or_default(),
            checked_at: time_text(check.map(|check| check.at)),
        })
    });
    let slot = |slot: ListedSlot| v1::KeySlot {
        slot: slot.name,
        kind: slot.kind,
        grant: slot.grant,
        created_at: slot.created_at,
        key_manager: slot.manager,
        ..Default::default()
    };
    let claim = state.vaults().get(&vault)?.state.claim();
    Some(v1::VaultKeys {
        listing: Some(v1::SlotListing {
            revision: keys.listing.revision,
            generation: keys.listing.generation,
            slots: keys.listing.slots.iter().cloned().map(slot).collect(),
            old_revisions: keys.listing.old_revisions,
            upgraded: keys.listing.is_upgraded,
        }),
        listed: keys.is_listed,
        access: access.collect(),
        warnings: warnings(state, presence, vault)
            .iter()
            .map(ToString::to_string)
            .collect(),
        header: claim.map(|claim| claim.header.to_vec().into()).unwrap_or_default(),
    })
}

/// The owner and cause of the first secret that the newest point of a protected VM lacks.
pub fn missing_in_point(state: &State, item: ItemId) -> Option<&str> {
    let note = state.notes().get(&state.newest_point(item)?)?;
    let missing = stored_texts::missing_secret(&note.more)?;
    state.items().get(&item)?.protected.then_some(missing)
}

/// What the VM's worker reports as missing.
fn missing_on_host<'p>(state: &State, presence: &'p Presence, item: ItemId) -> Option<&'p str> {
    let (_, seen) = presence.machines().place(state.machines().get(&item)?.spec.at.id()?)?;
    seen.missing_secret.as_deref()
}

pub fn secret_warning(state: &State, presence: &Presence, item: ItemId) -> Option<String> {
    let on_host = missing_on_host(state, presence, item).filter(|why| !why.is_empty());
    let missing = on_host.or_else(|| missing_in_point(state, item))?;
    let name = &state.items().get(&item).filter(|row| row.protected)?.spec.name;
    Some(format!(
        "Backups of {name} lack the secret of {missing}. Then back it up."
    ))
}

/// `None` if an item depends on no key manager and no secret.
pub fn item_access(state: &State, presence: &Presence, item: ItemId) -> Option<String> {
    let vault = state.items().get(&item)?.spec.vault;
    let mut all: Vec<String> = warnings(state, presence, vault)
        .iter()
        .map(ToString::to_string)
        .collect();
    all.extend(secret_warning(state, presence, item));
    let has_keys = state.managed_keys(vault).is_some() || missing_on_host(state, presence, item).is_some();
    (has_keys || !all.is_empty()).then(|| human::key_access(&all))
}
