//! Decides what a channel may hear: everything, the events of some vaults, or those of one tenant. Pure.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use tresor_coordinator_state::State;
use tresor_coordinator_state::access::Scope;
use tresor_coordinator_state::channels::{ChannelSpec, MessageEntry, ReportKey};
use tresor_coordinator_state::rows::{Item, Job, Worker};
use tresor_coordinator_view::foreign_hosts::ForeignHosts;
use tresor_coordinator_view::scope::has_job;
use tresor_vocabulary::ids::VaultId;

pub(crate) struct Audience<'s> {
    state: &'s State,
    vaults: &'s BTreeSet<VaultId>,
    tenant: Option<&'s Scope>,
    hosts: OnceCell<BTreeSet<&'s str>>,
}

impl<'s> Audience<'s> {
    pub(crate) fn of(state: &'s State, channel: &'s ChannelSpec) -> Self {
        Self {
            state,
            vaults: &channel.vaults,
            tenant: state.channel_owner(&channel.name),
            hosts: OnceCell::new(),
        }
    }

    /// `vault` is `None` for an event of the whole cluster.
    pub(crate) fn hears(&self, key: ReportKey, vault: Option<VaultId>) -> bool {
        use ReportKey as K;
        match key {
            _ if self.tenant.is_none() && self.vaults.is_empty() => true,
            K::Failing(id) | K::Late(id) | K::Secret(id) | K::Suspect(id) | K::BackupCopy(id) => {
                self.state.items().get(&id).is_some_and(|item| self.has_item(item))
            }
            K::Worker(id) => self.state.workers().get(&id).is_some_and(|worker| self.uses(worker)),
            K::Finding(id) | K::Store(id, _) | K::Key(id) | K::Locks(id, _) => self.has_whole_vault(id),
            K::Coordinator(_) | K::Request(_) | K::Cause(_) | K::Newest => {
                self.tenant.is_none() && vault.is_none_or(|vault| self.allows(vault))
            }
        }
    }

    pub(crate) fn has_item(&self, item: &Item) -> bool {
        self.allows(item.spec.vault) && self.tenant.is_none_or(|scope| scope.has_item(&item.spec))
    }

    pub(crate) fn has_job(&self, job: &Job) -> bool {
        self.allows(job.spec.vault) && self.tenant.is_none_or(|scope| has_job(self.state, scope, job))
    }

    pub(crate) fn has_whole_vault(&self, vault: VaultId) -> bool {
        self.allows(vault) && self.tenant.is_none_or(|scope| scope.owns_vault(vault))
    }

    /// Hides the names of foreign hosts from a tenant.
    pub(crate) fn redacted(&self, mut notes: Vec<MessageEntry>) -> Vec<MessageEntry> {
        if self.tenant.is_some() && !notes.is_empty() {
            let workers = self.state.workers().values().filter(|worker| !self.uses(worker));
            let names = workers.flat_map(|worker| [&worker.name, &worker.facts.host]);
            let foreign = ForeignHosts::named(names.filter(|name| !name.is_empty()).cloned().collect());
            notes
                .iter_mut()
                .flat_map(|note| [&mut note.why, &mut note.hint])
                .for_each(|text| foreign.hide(text));
            notes = notes.into_iter().map(crate::outages::shortened).collect();
        }
        notes
    }

    fn allows(&self, vault: VaultId) -> bool {
        self.vaults.is_empty() || self.vaults.contains(&vault)
    }

    /// Whether one of the audience's items is on a worker's host, or was last backed up there.
    fn uses(&self, worker: &Worker) -> bool {
        let state = self.state;
        let hosts = self.hosts.get_or_init(|| {
            let items = state
                .items()
                .iter()
                .filter(|(_, item)| item.protected && self.has_item(item));
            let hosts = items.flat_map(|(id, item)| {
                [
                    Some(&*item.spec.host),
                    state.location(*id).map(|location| &*location.worker),
                    state.noted_host(*id),
                ]
            });
            hosts.flatten().filter(|host| !host.is_empty()).collect()
        });
        hosts.contains(&*worker.name) || hosts.contains(&*worker.facts.host)
    }
}
