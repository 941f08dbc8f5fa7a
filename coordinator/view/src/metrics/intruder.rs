//! Metrics of object locks, quotas, approvals and the ransomware signal.

use tresor_coordinator_state::State;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::locks::StoreLocks;

use super::page::{Page, fact};

pub fn show_intruder(page: &Page, state: &State, now: Time) {
    let sum = |name, help, value: &dyn Fn(&StoreLocks) -> f64| {
        let of = |vault| state.locks_of(vault).fold(0.0, |sum, (.., row)| sum + value(row));
        page.gauges(
            name,
            help,
            ["vault"],
            state.vaults_by_name().map(|(name, id)| ([name], of(id))),
        );
    };
    sum(
        "tresor_coordinator_vault_locks_behind",
        "Locked stores whose points are immutable for less than the lock period.",
        &|row| fact(row.is_behind(now)),
    );
    sum(
        "tresor_coordinator_vault_objects_tampered",
        "Needed objects that somebody else has deleted or overwritten.",
        &|row| row.last.foreign as f64,
    );
    sum(
        "tresor_coordinator_vault_retained_bytes",
        "Deleted objects whose versions remain in the stores.",
        &|row| row.last.bytes_retained as f64,
    );
    let floor = |vault| {
        state
            .locks_of(vault)
            .filter_map(|(_, url, _)| state.promised_floor(vault, url))
            .min()
            .map_or(0, |floor| floor.since(now) / 1000)
    };
    page.gauges(
        "tresor_coordinator_vault_immutable_seconds",
        "How long the points in the vault's locked stores stay immutable; 0 without locks.",
        ["vault"],
        state.vaults_by_name().map(|(name, id)| ([name], floor(id) as f64)),
    );
    let used = |id| state.quota(id).map_or(0.0, |(quota, used)| used as f64 / quota as f64);
    page.gauges(
        "tresor_coordinator_vault_quota_used_ratio",
        "How much of the vault's quota is used; 0 without a quota. From 1 on, backups fail.",
        ["vault"],
        state.vaults_by_name().map(|(name, id)| ([name], used(id))),
    );
    page.gauge(
        "tresor_coordinator_items_suspect",
        "Items with a change that may be ransomware.",
        state.suspects().count() as f64,
    );
    let requests = state.approvals().map_or(0, |row| row.open(now).count());
    page.gauge(
        "tresor_coordinator_approval_requests",
        "Open requests of the two-person rule.",
        requests as f64,
    );
}
