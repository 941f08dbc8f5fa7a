//! Pairings with a deadline. The primary removes the standby's key slot unless a report confirms it in time.

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Work;
use tresor_coordinator_state::entry::{Actor, IdempotencyKey, Time};
use tresor_coordinator_state::rows::JobState;
use tresor_coordinator_state::site::{Pairing, SiteObservation};
use tresor_coordinator_view::drills::span_within;
use tresor_proto::v1;
use tresor_vocabulary::ids::{VaultId, hex, random_bytes};
use tresor_vocabulary::values::SlotAction;

use crate::rpc::context::Services;
use crate::rpc::refused::{Answer, Refused};

const SECOND: i64 = 1000;
const DAY: i64 = 86_400 * SECOND;
/// The pause after a failed key job.
const RETRY_AFTER: i64 = 300 * SECOND;

/// A slot whose deadline has passed, and whether the vault still has it.
fn overdue(state: &State, vault: VaultId, now: Time) -> Option<(String, bool)> {
    // Only a read that was queued after the deadline has seen every report that came in time.
    let site = state.sites().get(&vault)?;
    let read = state.jobs().get(&site.read?).and_then(|job| job.attempts.first());
    let looked = if site.record.plan.is_some() { read?.started } else { now };
    let (slot, _) = state
        .site_evidence(vault)
        .deadlines()
        .find(|(_, deadline)| *deadline <= looked)?;
    let keys = state.vault_keys().get(&vault).filter(|keys| keys.is_listed)?;
    let mut recent = state
        .ended_since(now.plus(-RETRY_AFTER))
        .filter_map(|(_, id)| state.jobs().get(&id));
    let has_failed = recent
        .any(|job| job.spec.vault == vault && matches!(job.spec.work, Work::Keys(_)) && job.state == JobState::Failed);
    // ◆ The other site may be starting the VMs with this slot.
    let is_handed_over = site.is_moving() || state.check_not_fenced(vault).is_err();
    (state.open_key_job(vault).is_none() && !has_failed && !is_handed_over).then(|| {
        (
            slot.to_owned(),
            keys.listing.slots.iter().any(|listed| listed.name == slot),
        )
    })
}

impl Services {
    pub(super) fn pairing_deadline(&self, vault: VaultId, message: &v1::ExportVaultKeyRequest) -> Answer<Option<Time>> {
        let Some(span) = span_within("confirm_within", &message.confirm_within, SECOND..=90 * DAY)? else {
            return Ok(None);
        };
        self.handle
            .read(|state| match message.own_slot && state.recovery_plan(vault).is_some() {
                true => Ok(Some(self.now(state).plus(span))),
                false => Err(Refused::held(
                    "a deadline needs a recovery plan, and a key slot of the standby's own",
                    "add the standby's store, and run `tresor recovery apply` first",
                )),
            })
    }

    /// Removes one overdue slot, or notes that it is gone. The caller has the vault's turn.
    pub(crate) async fn expire_pairing(&self, vault: VaultId) -> Answer<()> {
        let due = self
            .handle
            .read(|state| overdue(state, vault, self.now(state)).filter(|_| self.check_unlocked(state, vault).is_ok()));
        let Some((slot, exists)) = due else {
            return Ok(());
        };
        if !exists {
            return self
                .observe_site(vault, SiteObservation::Pairing(slot, Some(Pairing::Expired)))
                .await;
        }
        let key: IdempotencyKey = random_bytes();
        let work = v1::KeysWork {
            name: hex(&key),
            change: Some(v1::SlotChange {
                action: SlotAction::Remove.into(),
                slot,
                ..Default::default()
            }),
            ..Default::default()
        };
        let actor = Actor::Member(self.handle.me());
        self.queue_key_job((actor, key), vault, work, None, None)
            .await
            .map(drop)
    }
}
