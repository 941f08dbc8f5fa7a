//! Keeps a key change at one site from locking the other site out of its vault.

use tresor_cli_base::app::App;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::CliError;
use tresor_proto::v1;
use tresor_vocabulary::human;
use tresor_vocabulary::key_manager::is_standby_slot;
use tresor_vocabulary::values::{KeyGrant, SlotKind};

/// Whether the other site of a recovery plan may open the vault with this slot. This site has the secrets of the slots in `held`.
pub(super) fn is_of_other_site(slot: &v1::KeySlot, slots: &[v1::KeySlot], held: &[&str]) -> bool {
    let is_held = held.contains(&slot.slot.as_str());
    if !held.is_empty() && held.iter().all(|name| is_standby_slot(name)) {
        // This site was the standby before a failover, so the first primary has one of the other slots.
        !is_held
            && slot.grant() == Some(KeyGrant::Full)
            && matches!(slot.kind(), Some(SlotKind::File | SlotKind::Manager))
    } else if slots.iter().any(|slot| is_standby_slot(&slot.slot)) {
        is_standby_slot(&slot.slot)
    } else {
        // Earlier versions paired the sites with one secret.
        is_held
    }
}

/// Asks before the secret of the other site's slot ends. A vault without a recovery plan has no other site.
pub(super) async fn confirm_lockout(
    app: &App,
    cluster: &Cluster,
    vault: &str,
    slot: &str,
    yes: bool,
) -> Result<(), CliError> {
    let plans = cluster.list_recovery_plans(Default::default()).await?.plans;
    let Some(plan) = plans.iter().find(|plan| plan.vault_id == vault) else {
        return Ok(());
    };
    let (site, slot) = (human::plain(&plan.other_site), human::plain(slot));
    let effect = format!(
        "site {site} may open the vault with key slot {slot}, and then cannot fail over before `tresor vault key import` gives it a new key"
    );
    if yes {
        app.screen.say(&format!("warning: {effect}"));
    }
    confirm(&app.screen, yes, &format!("{effect}. Go on?"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The slots whose end needs a confirmation.
    fn guarded(names: &[&str], held: &[&str]) -> Vec<String> {
        let slot = |name: &&str| v1::KeySlot {
            slot: (*name).to_owned(),
            kind: String::from(if *name == "kit" { SlotKind::Kit } else { SlotKind::File }),
            grant: KeyGrant::Full.into(),
            ..Default::default()
        };
        let slots = Vec::from_iter(names.iter().map(slot));
        let guarded = slots.iter().filter(|slot| is_of_other_site(slot, &slots, held));
        guarded.map(|slot| slot.slot.clone()).collect()
    }

    #[test]
    fn only_the_slot_of_the_other_site_needs_a_confirmation() {
        assert_eq!(guarded(&["cluster", "kit"], &["cluster"]), ["cluster"]);
        assert_eq!(guarded(&["cluster", "kit", "standby-2"], &["cluster"]), ["standby-2"]);
        assert_eq!(guarded(&["cluster", "standby"], &["cluster", "standby"]), ["standby"]);
        assert_eq!(guarded(&["cluster", "kit", "standby"], &["standby"]), ["cluster"]);
    }
}
