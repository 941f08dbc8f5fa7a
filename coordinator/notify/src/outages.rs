//! Detects outages of workers, coordinators and stores. Pure, apart from remembering when each began.

use std::collections::BTreeMap;

use tresor_coordinator_leader::backup_copies::LATE_MS;
use tresor_coordinator_leader::capabilities::Capabilities;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_state::State;
use tresor_coordinator_state::channels::{MessageEntry, NotifiedKind, ReportKey};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_view::{convert, verdict};
use tresor_vocabulary::human;
use tresor_vocabulary::ids::MemberId;
use tresor_vocabulary::values::WorkerState;

use super::decide::sentence;

#[derive(Debug, Clone, Default)]
pub struct Outages(pub(super) BTreeMap<ReportKey, MessageEntry>);

impl Outages {
    /// Recomputes the outages. Each keeps the time at which this leader first saw it, so a restart that takes seconds sends no message.
    pub fn refresh(&mut self, state: &State, presence: &Presence, silent: &[MemberId], (now, now_ms): (Time, u64)) {
        let before = std::mem::take(&mut self.0);
        let mut add = |of: ReportKey, note: MessageEntry| {
            let since = before.get(&of).map_or(note.since, |known| known.since);
            self.0.insert(of, MessageEntry { since, ..note });
        };
        let note = |thing, name: &str, why: &str, hint: &str| MessageEntry {
            thing,
            name: sentence(name),
            since: now,
            why: sentence(why),
            hint: sentence(hint),
            ..MessageEntry::default()
        };
        for (id, row) in state.workers().iter().filter(|(_, row)| !row.removed) {
            if convert::state_of_worker(state, presence, *id, row, now_ms) == WorkerState::Silent {
                let why = "it sends no heartbeat, so the disks on its host are not backed up";
                add(
                    ReportKey::Worker(*id),
                    note(NotifiedKind::Worker, &row.name, why, "start it, or remove it"),
                );
            }
        }
        for (id, row) in state
            .members()
            .iter()
            .filter(|(id, row)| !row.removed && silent.contains(id))
        {
            let why = "it does not answer, and the cluster stops without a majority";
            add(
                ReportKey::Coordinator(*id),
                note(NotifiedKind::Coordinator, &row.name, why, "start it, or replace it"),
            );
        }
        // An older coordinator could not apply the entry.
        let is_upgraded = presence.behind(Capabilities::ALL).next().is_none();
        for (id, _) in state.machines().iter().filter(|_| is_upgraded) {
            let missing = tresor_coordinator_view::keys::missing_in_point(state, *id)
                .and_then(|missing| missing.strip_prefix(human::TPM));
            if let Some((cure, item)) = missing.and_then(|cure| Some((cure, state.items().get(id)?))) {
                let why = "its newest point lacks the secret of its TPM, so no other host can read the TPM's state";
                let found = note(NotifiedKind::Item, &item.spec.name, why, cure.trim_start_matches(": "));
                add(
                    ReportKey::Secret(*id),
                    MessageEntry {
                        vault: convert::vault_name(state, item.spec.vault),
                        ..found
                    },
                );
            }
        }
        for found in tresor_coordinator_view::intruder::warnings(state, now)
            .into_iter()
            .filter(|found| found.is_urgent)
        {
            add(found.key, shortened(found.note));
        }
        let late = state
            .pending_copies(now)
            .filter(|(_, pending)| now.since(pending.since) >= LATE_MS);
        for (id, item) in late.filter_map(|(id, _)| Some((id, state.items().get(&id)?))) {
            let found = note(
                NotifiedKind::Item,
                &item.spec.name,
                "its backup copy is more than a day late",
                "`tresor job list` shows why its copies fail or wait",
            );
            add(
                ReportKey::BackupCopy(id),
                MessageEntry {
                    vault: convert::vault_name(state, item.spec.vault),
                    ..found
                },
            );
        }
        for (id, vault) in state.vaults().iter() {
            if let Some(warning) = tresor_coordinator_view::keys::warnings(state, presence, *id).first() {
                let found = note(NotifiedKind::Vault, &vault.spec.name, &warning.why, &warning.cure);
                add(
                    ReportKey::Key(*id),
                    MessageEntry {
                        vault: vault.spec.name.clone(),
                        ..found
                    },
                );
            }
            for danger in verdict::dangers(state, *id) {
                let found = MessageEntry {
                    vault: vault.spec.name.clone(),
                    since: danger.since.unwrap_or(now),
                    ..note(
                        NotifiedKind::Store,
                        danger.url,
                        &format!("it {}", danger.what),
                        &danger.cure,
                    )
                };
                add(ReportKey::Store(*id, danger.store), found);
            }
        }
    }
}

pub(super) fn shortened(note: MessageEntry) -> MessageEntry {
    MessageEntry {
        name: sentence(&note.name),
        why: sentence(&note.why),
        hint: sentence(&note.hint),
        ..note
    }
}

/// The note that a reported outage has ended. None if the worker, coordinator or store was removed.
pub(super) fn ended(state: &State, of: ReportKey, since: Time) -> Option<MessageEntry> {
    let (thing, name, vault) = match of {
        ReportKey::Worker(id) => (
            NotifiedKind::Worker,
            &*state.workers().get(&id).filter(|row| !row.removed)?.name,
            "",
        ),
        ReportKey::Coordinator(id) => (
            NotifiedKind::Coordinator,
            &*state.members().get(&id).filter(|row| !row.removed)?.name,
            "",
        ),
        ReportKey::Store(id, number) | ReportKey::Locks(id, number) => {
            let (_, url) = state.stores_of(id).into_iter().find(|(known, _)| *known == number)?;
            (NotifiedKind::Store, url, &*state.vaults().get(&id)?.spec.name)
        }
        ReportKey::Key(id) => {
            let name = &*state.vaults().get(&id)?.spec.name;
            (NotifiedKind::Vault, name, name)
        }
        ReportKey::Secret(id) | ReportKey::BackupCopy(id) => {
            let spec = &state.items().get(&id).filter(|row| row.protected)?.spec;
            (
                NotifiedKind::Item,
                &*spec.name,
                &*state.vaults().get(&spec.vault)?.spec.name,
            )
        }
        _ => return None,
    };
    Some(MessageEntry {
        thing,
        name: sentence(name),
        vault: vault.to_owned(),
        since,
        why: String::from("it works again"),
        ..MessageEntry::default()
    })
}
