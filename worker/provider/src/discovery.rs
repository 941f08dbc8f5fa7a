//! Reports this worker's providers to the leader, lists their machines when asked, and removes obsolete marks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tresor_proto::v1;
use tresor_worker_hypervisor::live::LiveConfig;
use tresor_worker_lease::port::{Coordinator, Life};

use crate::protocol::{ListedMachine, Result};
use crate::session::Session;
use crate::{config, manager};

/// How soon the leader learns of a new provider, and a new leader of all.
const REPORT_EVERY: Duration = Duration::from_secs(10);
/// The pause between listings is at least this long, and this multiple of a listing's duration.
const LIST_PAUSE: Duration = Duration::from_secs(30);
const LIST_PAUSE_FACTOR: u32 = 20;

#[derive(Clone)]
pub struct Discovery {
    pub host: LiveConfig,
    pub coordinator: Arc<dyn Coordinator>,
    pub life: Life,
}

impl Discovery {
    /// Runs until it is dropped. A worker without providers reports that once.
    pub async fn run(self) {
        let mut listing: BTreeMap<String, AbortOnDropHandle<()>> = BTreeMap::new();
        let mut leader_has_some = true;
        loop {
            let request = self.request(None);
            let has_some = !request.providers.is_empty();
            if (has_some || leader_has_some)
                && let Ok(answer) = self.coordinator.report_providers(request).await
            {
                leader_has_some = has_some;
                listing.retain(|_, task| !task.is_finished());
                for order in answer.orders {
                    listing
                        .entry(order.provider.clone())
                        .or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(self.clone().list(order))));
                }
            }
            sleep(REPORT_EVERY).await;
        }
    }

    fn request(&self, listing: Option<v1::ProviderListing>) -> v1::ReportProvidersRequest {
        let providers = config::all(&self.host.providers)
            .into_iter()
            .map(|(name, config)| (name, config.err().map(|error| error.message).unwrap_or_default()));
        v1::ReportProvidersRequest {
            life: self.life.0.to_vec().into(),
            providers: providers.collect(),
            listing,
        }
    }

    async fn list(self, order: v1::ListingOrder) {
        let provider = order.provider.clone();
        let mut pause = LIST_PAUSE;
        match self.try_list(order).await {
            Ok(chosen) => pause = chosen,
            Err(error) => {
                tracing::warn!(
                    provider,
                    why = error.message,
                    "could not list the machines of a provider"
                );
                let listing = v1::ProviderListing {
                    provider,
                    machines: Vec::new(),
                    error: error.text(),
                };
                let _ = self.coordinator.report_providers(self.request(Some(listing))).await;
            }
        }
        sleep(pause).await;
    }

    /// Returns the pause before the next listing.
    async fn try_list(&self, order: v1::ListingOrder) -> Result<Duration> {
        let begun = Instant::now();
        let session = Session::start(&self.host, &order.provider).await?;
        if session.is_of_manager() && Box::pin(manager::serve(self, &order.provider, &session)).await? {
            return Ok(Duration::ZERO);
        }
        let machines = session.list(order.protected).await?;
        let listing = v1::ProviderListing {
            provider: order.provider,
            machines: machines.iter().map(message).collect(),
            error: String::new(),
        };
        let obsolete = self
            .coordinator
            .report_providers(self.request(Some(listing)))
            .await?
            .forget;
        for machine in &machines {
            for mark in &machine.marks {
                if obsolete.contains(mark)
                    && let Err(error) = session.forget(&machine.id, mark).await
                {
                    tracing::warn!(
                        machine = machine.id,
                        mark,
                        why = error.message,
                        "could not remove an obsolete mark"
                    );
                }
            }
        }
        Ok(LIST_PAUSE.max(begun.elapsed() * LIST_PAUSE_FACTOR))
    }
}

fn message(machine: &ListedMachine) -> v1::ProvidedMachine {
    let seen = v1::SeenMachine {
        name: machine.name.clone(),
        state: machine.state.clone(),
        bytes: machine.bytes,
        disks: machine.disks,
        metadata: machine.metadata.clone(),
        ..Default::default()
    };
    v1::ProvidedMachine {
        id: machine.id.clone(),
        seen: Some(seen),
        marks: machine.marks.clone(),
        read_all_every: machine.read_all_every,
    }
}
