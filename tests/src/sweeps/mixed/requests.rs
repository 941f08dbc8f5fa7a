//! Events in which a user asks for something that the cluster may have to refuse.

use std::collections::BTreeMap;

use tresor_coordinator::state::access::Scope;
use tresor_coordinator::state::command::{Command, ItemSpec, RuleSpec};
use tresor_coordinator::state::entry::Actor;
use tresor_coordinator::state::extensions::Extension;
use tresor_coordinator::state::machines::{MachineSpec, VmLocator};
use tresor_coordinator::state::rules::RuleOptions;
use tresor_coordinator::view::tenant::{Tenant, confine};
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, MachineId};

use super::{MixedLife, POLICY, TEAMS};

const USER: Actor = Actor::Local { uid: 1000 };

impl MixedLife {
    /// One person may exclude a disk only without the two-person rule, whichever owner has set that.
    pub(super) fn excludes_disk(&self) -> Result<(), String> {
        let (log, before) = (&self.cluster.log, self.cluster.log.copy());
        let like = self.read(|state| state.items().get(&self.items[0].0).unwrap().spec.clone());
        let protect = Command::ProtectMachine {
            item: ItemId::random(),
            spec: ItemSpec {
                name: "vm".into(),
                disks: Vec::new(),
                ..like
            },
            machine: MachineSpec::new(VmLocator::Libvirt(MachineId([1; 16]))),
            also: false,
        };
        let reply = log.asks(
            USER,
            protect.extended(Some(Extension::ExcludedDisks(vec!["vdb".parse().unwrap()]))),
        );
        // The simulation's workers have no hypervisor.
        log.falls_back(before);
        match reply.is_ok() == self.has_rule {
            true => Err(format!("one person excludes a disk, and gets {reply:?}")),
            false => Ok(()),
        }
    }

    /// A team that was offered a policy may choose it for its own item alone.
    pub(super) fn tenant_chooses_policy(&self, at: usize) -> Result<(), String> {
        let labels = BTreeMap::from([("team".into(), TEAMS[at].into())]);
        let spec = RuleSpec {
            pattern: "*".into(),
            host: String::new(),
            metadata: BTreeMap::new(),
            policy: POLICY,
            vault: self.vault(),
        };
        let options = RuleOptions {
            labels: labels.clone(),
            offered_policies: vec![POLICY],
            ..RuleOptions::default()
        };
        let name = format!("rule-{}", self.story.len());
        self.cluster
            .log
            .does(Command::AddRule { name, spec }.extended(Some(Extension::Rule(options))));

        let scope = Scope {
            labels,
            ..Scope::default()
        };
        for item in TEAMS {
            let mut request = v1::UpdateItemRequest {
                name: item.into(),
                spec: Some(v1::ItemSpec {
                    policy: "short".into(),
                    ..Default::default()
                }),
                update_mask: vec!["policy".into()],
                ..Default::default()
            };
            let answer = self.read(|state| {
                confine(
                    &Tenant {
                        state,
                        presence: &self.presence,
                        scope: &scope,
                        actor: &USER,
                    },
                    "update_item",
                    &mut request,
                )
            });
            if answer.is_ok() != (item == TEAMS[at]) {
                return Err(format!(
                    "team {} chooses the policy of {item}, and gets {answer:?}",
                    TEAMS[at]
                ));
            }
        }
        Ok(())
    }
}
