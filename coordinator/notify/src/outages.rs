//! Detects outages of workers, coordinators and stores. Pure, apart from remembering when each began.

use std::collections::BTreeMap;

use tresor_vocabulary::ids::MemberId;

use super::decide::sentence;
use crate::lead::presence::Presence;
use crate::state::State;
use crate::state::channels::{Note, Thing, ToldOf};
use crate::state::entry::Time;
use crate::view::{convert, verdict};

#[derive(Debug, Clone, Default)]
pub struct Outages(pub(super) BTreeMap<ToldOf, Note>);

impl Outages {
    /// Recomputes the outages. Each keeps the time at which this leader first saw it, so a restart that takes seconds sends no message.
    pub fn refresh(&mut self, state: &State, presence: &Presence, silent: &[MemberId], (now, now_ms): (Time, u64)) {
        let before = std::mem::take(&mut self.0);
        let mut add = |of: ToldOf, note: Note| {
            let since = before.get(&of).map_or(note.since, |known| known.since);
            self.0.insert(of, Note { since, ..note });
        };
        let note = |thing, name: &str, why: &str, hint: &str| Note {
            thing,
            name: sentence(name),
            since: now,
            why: sentence(why),
            hint: sentence(hint),
            ..Note::default()
        };
        for (id, row) in state.workers().iter().filter(|(_, row)| !row.removed) {
            if convert::worker_state(state, presence, *id, row, now_ms) == "silent" {
                let why = "it sends no heartbeat, so the disks on its host are not backed up";
                add(
                    ToldOf::Worker(*id),
                    note(Thing::Worker, &row.name, why, "start it, or remove it"),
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
                ToldOf::Coordinator(*id),
                note(Thing::Coordinator, &row.name, why, "start it, or replace it"),
            );
        }
        for (id, vault) in state.vaults().iter() {
            for danger in verdict::dangers(state, *id) {
                let found = Note {
                    vault: vault.spec.name.clone(),
                    since: danger.since.unwrap_or(now),
                    ..note(Thing::Store, danger.url, &format!("it {}", danger.what), &danger.cure)
                };
                add(ToldOf::Store(*id, danger.store), found);
            }
        }
    }
}

/// The note that a reported outage has ended. None if the worker, coordinator or store was removed.
pub(super) fn ended(state: &State, of: ToldOf, since: Time) -> Option<Note> {
    let (thing, name, vault) = match of {
        ToldOf::Worker(id) => (
            Thing::Worker,
            &*state.workers().get(&id).filter(|row| !row.removed)?.name,
            "",
        ),
        ToldOf::Coordinator(id) => (
            Thing::Coordinator,
            &*state.members().get(&id).filter(|row| !row.removed)?.name,
            "",
        ),
        ToldOf::Store(id, number) => {
            let (_, url) = state.stores_of(id).into_iter().find(|(known, _)| *known == number)?;
            (Thing::Store, url, &*state.vaults().get(&id)?.spec.name)
        }
        _ => return None,
    };
    Some(Note {
        thing,
        name: sentence(name),
        vault: vault.to_owned(),
        since,
        why: String::from("it works again"),
        ..Note::default()
    })
}
