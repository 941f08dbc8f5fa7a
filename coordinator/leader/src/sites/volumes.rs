//! Judges the disks of a plan that are on block devices or in Ceph. Pure.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use serde::Deserialize;
use tresor_coordinator_state::site::Plan;
use tresor_proto::stored_texts::shareable_volumes;
use tresor_vocabulary::ids::ItemId;

use super::SiteView;
use crate::rules::fits;

/// Released logs have the struct of a plan, so this setting is only in its text.
#[derive(Default, Deserialize)]
struct PlanText {
    /// Patterns for the items whose volumes may become files.
    #[serde(default)]
    disks_as_files: Vec<String>,
}

impl<'s> SiteView<'s> {
    /// One sentence for each volume that would become a file without the plan's consent, with the host that has found it.
    pub(super) fn demoted_volumes(self, plan: &Plan) -> Vec<(&'s str, String)> {
        let text = LazyCell::new(|| toml::from_str::<PlanText>(&plan.text).unwrap_or_default());
        let mut found = Vec::new();
        for (item, member) in &self.site.record.members {
            let Some(start) = self.state.start_plan(*item) else {
                continue;
            };
            let name = &member.name;
            for why in &start.demoted_volumes {
                if !text.disks_as_files.iter().any(|pattern| fits(pattern, name)) {
                    found.push((
                        start.host.as_str(),
                        format!("{name}: {why}, or accept that in the plan: disks_as_files = [{name:?}]"),
                    ));
                }
            }
        }
        found
    }

    /// ◆ The replicas on a volume that a VM of another host has. A volume has no lock across hosts, so these get no update.
    pub(super) fn replicas_in_use(self) -> BTreeMap<ItemId, String> {
        let mut volumes = BTreeMap::new();
        for (item, replica) in &self.site.replicas {
            let names = shareable_volumes(&replica.paths);
            volumes.extend(names.map(|name| (name, (*item, self.state.worker_named(&replica.host)))));
        }
        let machines = (!volumes.is_empty()).then(|| self.presence.machines().all());
        let mut found = BTreeMap::new();
        for (_, worker, vm) in machines.into_iter().flatten() {
            for disk in &vm.disk_names {
                if let Some((item, _)) = volumes
                    .get(disk.path.as_str())
                    .filter(|(_, host)| *host != Some(worker))
                {
                    let (name, path) = (self.name(*item), &disk.path);
                    found.insert(
                        *item,
                        format!(
                            "the replica of {name} is on {path}, which VM {} of another host has",
                            vm.name
                        ),
                    );
                }
            }
        }
        found
    }
}
