//! Starts the tasks that report this host's VMs and faults for one incarnation of the worker.

use std::path::Path;
use std::sync::Arc;

use tokio_util::task::AbortOnDropHandle;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::values::WorkerFaultKind;
use tresor_worker_hypervisor::live::{discover, hooks};
use tresor_worker_hypervisor::processes::Processes;
use tresor_worker_peers::slots::Slots;
use tresor_worker_provider::discovery::Discovery;

use super::config::AgentConfig;
use super::health::{self, HostFaults};
use super::port::{Coordinator, Life};

/// The tasks end when their handles are dropped.
pub(super) fn start(
    config: &AgentConfig,
    coordinator: &Arc<dyn Coordinator>,
    life: Life,
    slots: Option<&Arc<Slots>>,
    processes: &Processes,
) -> Vec<AbortOnDropHandle<()>> {
    let (mut tasks, faults) = (Vec::new(), HostFaults::default());
    // A standalone node has no slots, and no other worker that could take its work.
    if let Some(slots) = slots {
        let probing = health::watch_disk(config.folder.clone(), faults.clone(), Arc::clone(slots));
        let reporting = health::report(Arc::clone(coordinator), life, faults.clone(), Arc::clone(slots));
        tasks.extend([tokio::spawn(probing), tokio::spawn(reporting)]);
    }
    let is_in_cluster = slots.is_some();
    let machines = config.machines.as_ref().filter(|_| config.jobs);
    let hypervisor = machines.and_then(|machines| machines.clone().libvirt().ok());
    if let Some(hypervisor) = hypervisor.filter(|_| !config.is_ephemeral) {
        let metrics = Arc::clone(&config.metrics);
        let memory = config.drills.as_ref().map_or(0, |drills| drills.memory);
        let changed = Arc::clone(&processes.vms_changed);
        let hooks = config
            .drills
            .as_ref()
            .map_or(Path::new(hooks::FOLDER), |drills| &drills.hooks);
        let reporting = discover::report_scans(
            (hypervisor, hooks.to_owned()),
            Arc::clone(coordinator),
            life,
            memory,
            changed,
            move |scan| {
                let scan = scan.map(|states| metrics.machines.seen.set(states.into_iter()));
                // A home only guesses that its host has a libvirt. A cluster's worker was told so.
                if is_in_cluster {
                    faults.set(WorkerFaultKind::Hypervisor, scan.map_err(|error| chain(error)));
                }
            },
        );
        tasks.push(tokio::spawn(reporting));
    }
    if let Some(host) = machines.cloned() {
        let discovery = Discovery {
            host,
            coordinator: Arc::clone(coordinator),
            life,
        };
        tasks.push(tokio::spawn(discovery.run()));
    }
    tasks.into_iter().map(AbortOnDropHandle::new).collect()
}
