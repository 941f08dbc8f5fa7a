//! How a host would start, or has started, each VM of a recovery plan.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_proto::v1::DevicePlan;
use tresor_vocabulary::ids::{ItemId, VaultId};

use super::State;
use crate::tagged::Tagged;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StartPlan {
    pub host: String,
    /// The devices that are mapped or dropped.
    pub devices: Vec<DevicePlan>,
    /// The disks on volumes that would become files, one sentence each.
    pub demoted_volumes: Vec<String>,
}

#[doc(hidden)]
impl State {
    pub fn start_plan(&self, item: ItemId) -> Option<&StartPlan> {
        Some(&self.start_plans.get(&item)?.0)
    }

    pub(crate) fn note_start_plans(
        &mut self,
        vault: VaultId,
        plans: &[(ItemId, Tagged<StartPlan>)],
    ) -> Result<Reply, Refusal> {
        self.sites.known("plan of vault", &vault)?;
        for (item, plan) in plans {
            self.start_plans.insert(*item, plan.clone());
        }
        self.forget_start_plans();
        Ok(Reply::Done)
    }

    /// Removes the rows of VMs that no plan has.
    pub(crate) fn forget_start_plans(&mut self) {
        let sites = &self.sites;
        self.start_plans
            .retain(|item, _| sites.values().any(|site| site.record.members.contains_key(item)));
    }
}
