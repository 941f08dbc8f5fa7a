//! Remembers the networks, storage and hooks that hosts have reported, and those of standby sites.
//!
//! Only pickers read these lists, and every choice is checked again where it is used. So they stay out of the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde_json::Value;
use tresor_coordinator_state::State;
use tresor_coordinator_view::resolve;
use tresor_proto::site::{SiteOperation, SiteTask};
use tresor_proto::v1;
use tresor_vocabulary::ids::{MachineId, VaultId, WorkerId};

use super::caller::Caller;
use super::context::Services;
use super::refused::Answer;

/// The most entries of one list, and the longest name. They keep a standby's report far below its limit of a megabyte.
const ENTRIES_MAX: usize = 200;
const NAME_MAX: usize = 256;
/// The most groups of VMs for one host.
const USES_MAX: usize = 1000;
/// The field of a standby's report. Earlier versions ignore it.
const REPORT_FIELD: &str = "hosts";

#[derive(Debug, Default)]
pub(crate) struct Resources(Mutex<Reported>);

#[derive(Debug, Default)]
struct Reported {
    hosts: BTreeMap<WorkerId, v1::HostInventory>,
    standbys: BTreeMap<VaultId, v1::HostResources>,
}

/// The union of several lists: sorted, bounded, and without names that nobody could show.
fn merged<'r>(all: impl IntoIterator<Item = &'r v1::HostResources>) -> v1::HostResources {
    let all = Vec::from_iter(all);
    let is_name = |name: &str| name.len() <= NAME_MAX && !name.contains(char::is_control);
    let names = |list: fn(&v1::HostResources) -> &Vec<String>| {
        let names = BTreeSet::from_iter(all.iter().copied().flat_map(list).filter(|name| is_name(name)));
        names.into_iter().take(ENTRIES_MAX).cloned().collect()
    };
    let networks = all.iter().flat_map(|resources| &resources.networks);
    let networks = networks.filter(|network| {
        [&network.kind, &network.name, &network.portgroup]
            .iter()
            .all(|name| is_name(name))
    });
    v1::HostResources {
        networks: BTreeSet::from_iter(networks)
            .into_iter()
            .take(ENTRIES_MAX)
            .cloned()
            .collect(),
        pools: names(|resources| &resources.pools),
        directories: names(|resources| &resources.directories),
        hooks: names(|resources| &resources.hooks),
        labels: names(|resources| &resources.labels),
    }
}

impl Resources {
    /// Take this lock after those of the state and the presence table.
    fn reported(&self) -> MutexGuard<'_, Reported> {
        // Poisoning is harmless: each update is a single step.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn note_host(&self, state: &State, worker: WorkerId, mut inventory: v1::HostInventory) {
        let labels = state
            .workers()
            .get(&worker)
            .into_iter()
            .flat_map(|row| &row.facts.labels);
        inventory.offered.get_or_insert_default().labels =
            labels.map(|(key, value)| format!("{key}={value}")).collect();
        inventory.offered = Some(merged(&inventory.offered));
        inventory.uses.truncate(USES_MAX);
        for used in &mut inventory.uses {
            used.resources = Some(merged(&used.resources));
        }
        let mut reported = self.reported();
        if reported.hosts.insert(worker, inventory).is_none() {
            reported
                .hosts
                .retain(|id, _| state.workers().get(id).is_some_and(|row| !row.removed));
        }
    }

    /// `report` is the JSON that a standby has written.
    pub(crate) fn note_standby(&self, vault: VaultId, report: &str) {
        let hosts = serde_json::from_str::<Value>(report).ok().and_then(|mut report| {
            serde_json::from_value::<v1::HostResources>(report.get_mut(REPORT_FIELD)?.take()).ok()
        });
        if let Some(hosts) = hosts {
            self.reported().standbys.insert(vault, merged([&hosts]));
        }
    }
}

impl Services {
    /// What the online hosts offer, or only one of them.
    fn offered(&self, state: &State, only: Option<WorkerId>) -> v1::HostResources {
        let (presence, now_ms) = (self.known(), self.clock.monotonic_ms());
        let counts = |id: WorkerId| only.is_none_or(|only| only == id) && presence.is_present(state, id, now_ms);
        let reported = self.resources.reported();
        let hosts = reported.hosts.iter().filter(|(id, _)| counts(**id));
        merged(hosts.filter_map(|(_, inventory)| inventory.offered.as_ref()))
    }

    /// Adds what this site offers to a lease that writes a standby's report. The job's row stays small that way.
    pub(crate) fn add_resources(&self, work: &mut v1::SiteWork) {
        let Some(SiteOperation::Report { content }) = SiteTask::of(&work.task).map(|task| work.operation(task)) else {
            return;
        };
        let Ok(Value::Object(mut report)) = serde_json::from_str(&content) else {
            return;
        };
        let offered = self.handle.read(|state| self.offered(state, None));
        report.insert(REPORT_FIELD.to_owned(), serde_json::json!(offered));
        let content = Value::Object(report).to_string();
        (.., work.arguments) = SiteOperation::Report { content }.encode();
    }

    pub(crate) async fn get_site_resources(
        &self,
        _: &Caller,
        message: v1::GetSiteResourcesRequest,
    ) -> Answer<v1::SiteResources> {
        self.look_long(move |services, state| {
            let vault = resolve::named(&message.vault, |name| resolve::vault(state, name))?;
            let worker = resolve::named(&message.worker, |name| resolve::worker(state, name))?;
            let offered = services.offered(state, worker);
            let is_in_vault = |machine: &bytes::Bytes| {
                let item = machine[..]
                    .try_into()
                    .ok()
                    .and_then(|id| state.protected_machine(MachineId(id)));
                item.and_then(|item| state.items().get(&item))
                    .map(|item| item.spec.vault)
                    == vault
            };
            // An offline host counts here, because its VMs are those that somebody restores elsewhere.
            let reported = services.resources.reported();
            let uses = reported.hosts.values().flat_map(|inventory| &inventory.uses);
            let uses = Vec::from_iter(uses.filter(|used| vault.is_none() || used.machines.iter().any(is_in_vault)));
            Ok(v1::SiteResources {
                offered: Some(offered),
                used: Some(merged(uses.iter().filter_map(|used| used.resources.as_ref()))),
                other_site: vault.and_then(|vault| reported.standbys.get(&vault).cloned()),
            })
        })
        .await?
    }
}
