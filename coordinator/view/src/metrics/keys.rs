//! Metrics of key access.

use tresor_coordinator_leader::Presence;
use tresor_coordinator_state::State;

use super::page::{Page, fact};
use crate::keys;

pub fn show_keys(page: &Page, state: &State, presence: &Presence) {
    let vaults = || state.vaults_by_name();
    page.gauges(
        "tresor_coordinator_vault_key_access_ok",
        "0 if a coordinator cannot unwrap a key of the vault, or backups wait for a second key.",
        ["vault"],
        vaults().map(|(name, id)| ([name], fact(keys::warnings(state, presence, id).is_empty()))),
    );
    page.gauges(
        "tresor_coordinator_vault_key_locked",
        "1 if no key manager lends the key of the vault, so that its jobs wait.",
        ["vault"],
        vaults().map(|(name, id)| ([name], fact(state.managed_keys(id).is_some_and(|keys| keys.is_locked)))),
    );
}
