//! A recovery plan must accept each excluded disk of its VMs, because the data of that disk does not move. Pure.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use serde::Deserialize;
use tresor_coordinator_state::State;
use tresor_coordinator_state::site::Plan;
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::ids::ItemId;

/// Released logs have the struct of a plan, so this setting is only in its text.
#[derive(Default, Deserialize)]
struct PlanText {
    /// The accepted patterns, by the name of their item.
    #[serde(default)]
    excluded_disks: BTreeMap<String, Vec<String>>,
}

/// One sentence for each pattern of these items that the plan does not accept.
pub fn unaccepted(state: &State, plan: &Plan, items: impl IntoIterator<Item = ItemId>) -> Vec<(ItemId, String)> {
    let text = LazyCell::new(|| toml::from_str::<PlanText>(&plan.text).unwrap_or_default());
    let mut found = Vec::new();
    for id in items {
        let patterns = state.exclusions_to_accept(id);
        for pattern in &patterns {
            let name = state.items().get(&id).map_or("", |item| &item.spec.name);
            let accepted = text
                .excluded_disks
                .get(name)
                .map(|texts| DiskPattern::parse_known(texts));
            if !pattern.is_portable() {
                found.push((id, format!("{name} excludes {pattern}, but its paths differ at the other site; exclude the disk by target or serial")));
            } else if !accepted.unwrap_or_default().contains(pattern) {
                let setting = format!("excluded_disks.{name:?} = {:?}", DiskPattern::texts(&patterns));
                found.push((
                    id,
                    format!(
                        "{name} would get an empty disk for its excluded {pattern}; accept that in the plan: {setting}"
                    ),
                ));
            }
        }
    }
    found
}
