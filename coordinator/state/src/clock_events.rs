//! The history of the clock's trust, on which expiry and the correction of dates depend.
//!
//! Each event is also an entry of the audit trail. But the trail drops its oldest entries, and a busy cluster fills it within days.
//! ◆ If "believe clock" dropped out, points would lose their extra undelete period. So since log version 16, events have rows of their own.
//! Raising the log to that version copies the events that the trail still has. Earlier log versions read the trail.

use serde::{Deserialize, Serialize};
use tresor_proto::stored_texts::AuditFacts;
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::values::AuditAction;

use super::State;
use super::entry::{Actor, Time};
use super::observations::OBSERVATIONS_FORM;
use super::rows::AuditRecord;

/// The most events on record. A home whose clock is doubted every day needs this many in 13 years.
const EVENTS_MAX: usize = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClockEvent {
    /// The number of its audit entry.
    pub(crate) seq: u64,
    pub(crate) time: Time,
    pub(crate) kind: ClockEventKind,
}

/// The order of the variants is part of the rows' format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ClockEventKind {
    /// A step of the clock stopped expiry.
    Stopped,
    /// The cluster was off before the step in the directly preceding audit entry.
    Rested,
    TurnedBack,
    /// The cluster was recovered after a loss.
    Refounded,
    /// A person trusts the clock again.
    Confirmed,
    /// The leader trusts the clock again.
    Believed,
    /// The dates of this vault's points were compared with their manifests.
    Compared(VaultId),
}

impl ClockEvent {
    fn of(seq: u64, entry: &AuditRecord) -> Option<Self> {
        let facts = AuditFacts::of(&entry.action, &entry.object, &entry.outcome);
        let kind = match facts.action()? {
            AuditAction::StopExpiry => ClockEventKind::Stopped,
            AuditAction::Rest if entry.actor == Actor::Cluster => ClockEventKind::Rested,
            AuditAction::TurnClockBack => ClockEventKind::TurnedBack,
            AuditAction::FoundClusterAgain => ClockEventKind::Refounded,
            AuditAction::ConfirmClock if facts.is_done => ClockEventKind::Confirmed,
            AuditAction::BelieveClock if facts.is_done => ClockEventKind::Believed,
            AuditAction::CompareDates => ClockEventKind::Compared(facts.vault_id()?),
            _ => return None,
        };
        Some(Self {
            seq,
            time: entry.time,
            kind,
        })
    }

    /// Whether the event made the clock trusted again.
    pub(crate) fn settles(&self) -> bool {
        matches!(self.kind, ClockEventKind::Confirmed | ClockEventKind::Believed)
    }
}

impl State {
    /// The events, oldest first.
    pub(crate) fn clock_events(&self) -> Box<dyn DoubleEndedIterator<Item = ClockEvent> + '_> {
        match self.clock.form >= OBSERVATIONS_FORM {
            true => Box::new(self.clock_events.values().copied()),
            false => Box::new(self.clock_events_in_trail()),
        }
    }

    fn clock_events_in_trail(&self) -> impl DoubleEndedIterator<Item = ClockEvent> + '_ {
        self.audit.iter().filter_map(|(seq, entry)| ClockEvent::of(*seq, entry))
    }

    /// Records the event of a new audit entry, if it is one.
    pub(crate) fn note_clock_event(&mut self, seq: u64, entry: &AuditRecord) {
        if self.clock.form >= OBSERVATIONS_FORM
            && let Some(event) = ClockEvent::of(seq, entry)
        {
            self.keep_clock_event(event);
        }
    }

    /// Copies the events of the trail into their own rows, when the log reaches the version that has them.
    pub(crate) fn adopt_clock_events(&mut self) {
        for event in Vec::from_iter(self.clock_events_in_trail()) {
            self.keep_clock_event(event);
        }
    }

    fn keep_clock_event(&mut self, event: ClockEvent) {
        if matches!(event.kind, ClockEventKind::Compared(_)) {
            // Only a vault's newest comparison counts.
            self.clock_events.retain(|_, known| known.kind != event.kind);
        }
        self.clock_events.insert(event.seq, event);
        if self.clock_events.len() > EVENTS_MAX
            && let Some((&oldest, _)) = self.clock_events.first()
        {
            self.clock_events.remove(&oldest);
        }
    }
}
