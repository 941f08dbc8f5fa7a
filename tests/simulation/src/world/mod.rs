//! The hosts, their clocks, the network between them, and the stores. Everything runs on the story's thread.
//!
//! Each host has a tokio runtime with a paused clock. A step runs the hosts in turn until the next bytes arrive.
//! A crash drops the runtime, and a paused host misses its turns.

mod client;
mod history;
pub(crate) mod network;
pub(crate) mod store;
pub(crate) mod system;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::runtime::{Builder, Runtime};

use network::Network;
use store::Stores;
use system::now_ms;

/// The length of a step without bytes in flight: one tick of Raft.
const STEP_MS: u64 = 100;
/// After a jump, clients have this long to repeat their calls.
const CLIENTS_FIRST_MS: u64 = 2000;

pub(crate) struct World {
    pub(crate) network: Network,
    pub(crate) stores: Stores,
    hosts: BTreeMap<String, Host>,
}

#[derive(Default)]
struct Host {
    /// `None` while the host is down.
    runtime: Option<Runtime>,
    /// The time that the runtime's clock has reached.
    clock_ms: u64,
    is_paused: bool,
    /// How far the wall clock is ahead.
    skew_ms: i64,
}

impl World {
    /// Turns this process into a simulation.
    pub(crate) fn new(seed: u64, has_versioned_stores: bool) -> Self {
        system::begin(seed);
        let network = Network::new(seed);
        tresor_runtime::simulation::begin(Box::new(network.clone()));
        Self {
            network,
            stores: Stores::new(seed, has_versioned_stores),
            hosts: BTreeMap::new(),
        }
    }

    /// Starts a task on a host, and boots the host if it is down.
    pub(crate) fn spawn<T: Send + 'static>(
        &mut self,
        name: &str,
        task: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        let host = self.hosts.entry(name.to_owned()).or_default();
        if host.runtime.is_none() {
            host.clock_ms = now_ms();
        }
        host.runtime.get_or_insert_with(paused_runtime).spawn(task)
    }

    /// Runs the world until a task on a host has ended.
    pub(crate) fn finish<T: Send + 'static>(
        &mut self,
        name: &str,
        task: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let task = self.spawn(name, task);
        // Short first step: the task has yet to send its request.
        self.step(1);
        while !task.is_finished() {
            self.step(STEP_MS);
        }
        task.now_or_never().expect("the task has ended").unwrap()
    }

    pub(crate) fn run_for(&mut self, ms: u64) {
        let end_ms = now_ms() + ms;
        while now_ms() < end_ms {
            self.step(STEP_MS.min(end_ms - now_ms()));
        }
    }

    /// Skips idle time. All hosts see that as a pause. Bytes in flight arrive first, because they would look like a timeout.
    ///
    /// The `servers` wake last. Otherwise they would answer long polls that their clients have just given up, and each jump would lose leases.
    pub(crate) fn jump(&mut self, ms: u64, servers: &[&str]) {
        for _ in 0..100 {
            if self.network.deliver().is_none() {
                break;
            }
            self.step(1);
        }
        system::set_now(now_ms() + ms);
        // The connections would end at their age limit, each at another moment.
        servers.iter().for_each(|name| self.network.reset(name));
        let awake = Vec::from_iter(servers.iter().filter(|name| !self.hosts[**name].is_paused));
        awake.iter().for_each(|name| self.pause(name));
        self.run_for(CLIENTS_FIRST_MS);
        for name in awake {
            self.hosts.get_mut(*name).unwrap().is_paused = false;
        }
    }

    fn step(&mut self, ms_max: u64) {
        let begin_ms = now_ms();
        let arrival_ms = self.network.deliver().unwrap_or(u64::MAX);
        // A host answers what has just arrived at once, so that step is short.
        let ms_max = if self.network.take_arrivals() { 1 } else { ms_max };
        let end_ms = arrival_ms.min(begin_ms + ms_max);
        self.stores.land_late_writes();
        for (name, host) in self.hosts.iter_mut().filter(|(_, host)| !host.is_paused) {
            let Some(runtime) = &host.runtime else { continue };
            system::set_running_host(name, host.skew_ms);
            let missed = Duration::from_millis(begin_ms - host.clock_ms);
            runtime.block_on(async {
                let end = tokio::time::Instant::now() + Duration::from_millis(end_ms - host.clock_ms);
                if !missed.is_zero() {
                    tokio::time::advance(missed).await;
                }
                tokio::time::sleep_until(end).await;
            });
            host.clock_ms = end_ms;
        }
        system::set_running_host("oracle", 0);
        system::set_now(end_ms);
    }

    pub(crate) fn is_up(&self, name: &str) -> bool {
        self.hosts.get(name).is_some_and(|host| host.runtime.is_some())
    }

    /// Kills a host's process. Its files stay.
    pub(crate) fn crash(&mut self, name: &str) {
        let host = self.hosts.entry(name.to_owned()).or_default();
        (host.runtime, host.is_paused) = (None, false);
    }

    pub(crate) fn pause(&mut self, name: &str) {
        self.hosts.entry(name.to_owned()).or_default().is_paused = true;
    }

    pub(crate) fn step_clock(&mut self, name: &str, skew_ms: i64) {
        self.hosts.entry(name.to_owned()).or_default().skew_ms = skew_ms;
    }

    /// Resumes the hosts, corrects their clocks, and mends the network.
    pub(crate) fn heal_hosts(&mut self) {
        self.network.heal();
        for host in self.hosts.values_mut() {
            (host.is_paused, host.skew_ms) = (false, 0);
        }
    }
}

pub(crate) fn paused_runtime() -> Runtime {
    // Timers fire only when no task is ready, so a host reads what has arrived first.
    let runtime = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .event_interval(10_000)
        .build();
    runtime.expect("a runtime without threads needs no resources")
}
