//! Samples of key changes.

use super::*;
use crate::key_slots::{KeyChange, SlotSecret};

impl Dice {
    pub(in super::super) fn key_change(&mut self) -> KeyChange {
        let secrets = self.some(|dice| SlotSecret {
            id: dice.bytes(),
            manager: dice.text(),
            wrapped: vec![1],
            pending_since: dice.maybe(Self::time),
        });
        match self.below(3) {
            0 => KeyChange::Import(secrets),
            1 => KeyChange::AllowSingle,
            _ => KeyChange::Lock(self.one_in(2)),
        }
    }
}
