//! Warns of managers that do not answer, and of tags that have no effect.

use tresor_coordinator_leader::managers::tags;

use super::ClusterView;
use super::attention::NAMED_MAX;
use super::warnings::Warnings;

pub(super) fn warn(seen: ClusterView<'_>, said: &mut Warnings) {
    let managers = &seen.presence.machines().managers;
    if managers.is_empty() {
        return;
    }
    for (provider, listing) in managers.iter().filter(|(_, listing)| !listing.error.is_empty()) {
        said.push(format!(
            "Provider {provider} cannot ask its manager: {}. Backups go on, but new machines stay unprotected.",
            listing.error
        ));
    }
    let rules = seen.state.rules_in_order();
    let machines = managers.values().flat_map(|listing| listing.machines());
    let mut problems =
        machines.filter_map(|(id, machine)| Some((machine, tags::problem(seen.state, &rules, id, machine)?)));
    for (machine, problem) in problems.by_ref().take(NAMED_MAX) {
        said.push(format!("Machine {}: {problem}.", machine.seen.name));
    }
    if let more @ 1.. = problems.count() {
        said.push(format!(
            "More tags have no effect: {more}. `tresor item discover` shows them."
        ));
    }
}
