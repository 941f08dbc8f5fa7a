//! Handles workers' reports of providers and their VMs.

use tresor_coordinator_leader::inventory::{Listing, PowerState};
use tresor_coordinator_leader::providers::{PROVIDER_KEY, is_obsolete};
use tresor_coordinator_state::State;
use tresor_coordinator_state::machines::{MachineSpec, VmLocator, check_machine_spec};
use tresor_coordinator_state::texts::cleaned;
use tresor_proto::v1;
use tresor_vocabulary::ids::WorkerId;
use tresor_vocabulary::provider::{MACHINES_MAX, machine_id};

use super::super::refused::Answer;
use super::{AgentService, machines, report_parsing};

/// The most providers of one worker.
const PROVIDERS_MAX: usize = 256;

/// Leaves out the VMs that the log would refuse, because a rule would propose them in every pass.
fn listing(message: &v1::ProviderListing) -> Listing {
    let parsed = message.machines.iter().take(MACHINES_MAX).filter_map(|machine| {
        let text = format!("{}:{}", message.provider, machine.id);
        let seen = v1::SeenMachine {
            uuid: machine_id(&text).0.to_vec().into(),
            ..machine.seen.clone()?
        };
        let (id, mut seen) = machines::seen(&seen).ok()?;
        seen.name = cleaned(&seen.name);
        if machine.seen.as_ref()?.state.is_empty() {
            seen.doing = PowerState::Unknown;
        }
        seen.metadata.insert(PROVIDER_KEY.to_owned(), message.provider.clone());
        let mut spec = MachineSpec::new(VmLocator::Provider(text));
        if machine.read_all_every > 0 {
            spec.read_all_every = machine.read_all_every;
        }
        check_machine_spec(&spec).is_ok().then_some((id, (spec, seen)))
    });
    parsed.collect()
}

fn order(state: &State, provider: &str) -> v1::ListingOrder {
    let protected = state.machines().iter().filter_map(|(item, row)| {
        let (_, machine) = row.spec.at.provider().filter(|(name, _)| *name == provider)?;
        state.items().get(item)?.protected.then(|| machine.to_owned())
    });
    v1::ListingOrder {
        provider: provider.to_owned(),
        protected: protected.take(MACHINES_MAX).collect(),
    }
}

impl AgentService {
    pub(super) async fn report_providers(
        &self,
        worker: WorkerId,
        request: v1::ReportProvidersRequest,
    ) -> Answer<v1::ReportProvidersResponse> {
        // ◆ A stale state would declare marks obsolete that the current state needs.
        self.services.handle.barrier().await?;
        self.check_life(worker, report_parsing::life(&request.life)?)?;
        let reported = request
            .providers
            .iter()
            .take(PROVIDERS_MAX)
            .map(|(name, error)| (cleaned(name), cleaned(error)));
        self.services.known().note_providers(worker, reported.collect());
        // Rules protect what a listing shows, in any vault. So only a worker with full trust lists.
        let lists = |state: &State, worker| !state.trust(worker).is_limited();
        let is_lister = self.services.handle.read(|state| lists(state, worker));
        if let Some(message) = request.listing.as_ref().filter(|_| is_lister) {
            let machines = listing(message);
            let before = self
                .services
                .known()
                .machines()
                .listings
                .get(&message.provider)
                .cloned();
            // Two workers' listings may arrive out of order, or show different machines.
            if let Some((_, before)) = before.filter(|(lister, _)| *lister == worker && message.error.is_empty()) {
                let gone = before.keys().filter(|machine| !machines.contains_key(machine));
                self.record_gone(gone.copied().collect()).await?;
            }
            self.services
                .known()
                .note_listing(worker, &message.provider, machines, cleaned(&message.error));
        }
        let now_ms = self.services.clock.monotonic_ms();
        Ok(self.services.handle.read(|state| {
            let marks = request
                .listing
                .iter()
                .flat_map(|listing| &listing.machines)
                .flat_map(|machine| &machine.marks);
            let forget = marks.filter(|mark| is_obsolete(state, mark)).cloned().collect();
            let known = self.services.known();
            let own = known.providers.0.iter().filter(|(_, provider)| {
                let is_present = |other| other == worker || known.is_present(state, other, now_ms);
                provider.lister(|other| is_present(other) && lists(state, other)) == Some(worker)
            });
            // A listing would outlast the command.
            let own = own.filter(|_| !known.is_of_one_command());
            v1::ReportProvidersResponse {
                orders: own.map(|(name, _)| order(state, name)).collect(),
                forget,
            }
        }))
    }
}
