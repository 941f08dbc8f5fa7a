//! Samples of changes of keys, locks and approvals.

use super::*;
use crate::key_slots::{KeyChange, SlotSecret};

impl Dice {
    pub(in super::super) fn intruder_command(&mut self, kind: u8, vault: VaultId) -> Command {
        use crate::approvals::ApprovalChange;
        match kind {
            86 => Command::SetLock {
                vault,
                store: 0,
                policy: self.maybe(|dice| tresor_vocabulary::lock::LockPolicy {
                    period: 60,
                    is_governance: dice.one_in(2),
                }),
            },
            87 => Command::Approval(if self.one_in(2) {
                ApprovalChange::Require(None)
            } else {
                ApprovalChange::Approve(self.next())
            }),
            89 => Command::Access(match self.one_in(2) {
                true => crate::access::AccessChange::Quota(vault, self.maybe(Self::next)),
                false => crate::access::AccessChange::Provider(None),
            }),
            _ => Command::AcceptItem {
                item: ItemId(self.bytes()),
                clean: PointId(self.bytes()),
            },
        }
    }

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
