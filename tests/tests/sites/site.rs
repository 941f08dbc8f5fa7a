//! One site: a cluster, a host with its worker, and what can fail there.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tresor_coordinator::process::Folder;
use tresor_proto::v1;
use tresor_testkit::wait::Wait;
use tresor_tests::machine::Host;
use tresor_tests::servers::Servers;
use tresor_worker::agent::{self, AgentConfig, Membership};
use tresor_worker::live::Bitmaps;
use tresor_worker::live::hypervisor::Hypervisor;

use super::link::{Block, Link, LinkedStores};
use crate::in_process::{Cluster, key, serve};

pub(super) const VM: &str = "db";
pub(super) const PLAN: &str = "shop";
pub(super) const PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) host: Arc<Host>,
    pub(super) link: Arc<Link>,
    membership: Membership,
    servers: Servers,
    /// The end of the worker's runtime runs no cleanup, like a kill.
    worker: Option<Runtime>,
}

impl Drop for Site {
    fn drop(&mut self) {
        self.kill_worker();
    }
}

impl Site {
    pub(super) async fn new(machines: &[(&str, &[usize])]) -> Self {
        let (cluster, host) = tokio::join!(Cluster::found(), Host::new(Bitmaps::Memory, machines));
        host.plays_all.store(true, Ordering::Relaxed);
        std::fs::create_dir_all(host.folder().join("run")).unwrap();
        host.autostart.lock().await.extend(host.machines().await.unwrap());
        let mut site = Self {
            membership: cluster.join("kvm").await,
            cluster,
            host,
            link: Arc::default(),
            servers: Servers::start(),
            worker: None,
        };
        site.start_worker();
        site
    }

    pub(super) fn is_up(&self) -> bool {
        self.worker.is_some()
    }

    pub(super) fn start_worker(&mut self) {
        let folder = self.cluster.path("kvm");
        let config = AgentConfig {
            machines: Some(self.host.config()),
            apart: Some(self.servers.apart()),
            host: String::from("kvm"),
            permits: 4,
            ..AgentConfig::new(&folder)
        };
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let runtime = self.worker.insert(runtime.unwrap());
        let _entered = runtime.enter();
        let client = self.membership.client(&folder, Vec::new()).unwrap();
        let stores = Arc::new(LinkedStores(Arc::clone(&self.link)));
        let running = agent::run(config, client, stores, Default::default());
        runtime.spawn(async { running.await.unwrap() });
    }

    pub(super) fn kill_worker(&mut self) {
        tokio::task::block_in_place(|| self.worker = None);
    }

    pub(super) async fn stop_leader(&mut self) {
        self.cluster.stop.cancel();
        (&mut self.cluster.serving).await.unwrap();
    }

    pub(super) async fn start_leader(&mut self) {
        let folder = Folder::new(self.cluster.path("coordinator"));
        (self.cluster.stop, self.cluster.serving) = serve(folder, &self.cluster.address).await;
        self.plan().await;
    }

    pub(super) async fn cut_power(&mut self) {
        self.kill_worker();
        self.host.cut_power().await;
        self.servers.kill();
        self.stop_leader().await;
    }

    pub(super) async fn boot(&mut self) {
        // This process has one boot id, so the notes get another.
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
        for folder in std::fs::read_dir(self.cluster.path("kvm/sites")).into_iter().flatten() {
            let notes = folder.unwrap().path().join("notes.json");
            if let Ok(text) = std::fs::read_to_string(&notes) {
                std::fs::write(notes, text.replace(boot.trim(), "earlier")).unwrap();
            }
        }
        for machine in self.host.autostarts().await.unwrap() {
            Hypervisor::start(&*self.host, machine).await.unwrap();
        }
        self.start_leader().await;
        self.start_worker();
    }

    pub(super) fn block(&self, store: usize, requests: &'static str, is_late: bool) {
        self.link.late.store(0, Ordering::Relaxed);
        self.link
            .blocks
            .send_modify(|blocks| blocks[store] = Some(Block { requests, is_late }));
    }

    pub(super) fn unblock(&self) {
        self.link.blocks.send_replace([None; 2]);
    }

    pub(super) async fn plan(&self) -> v1::RecoveryPlan {
        let wait = Wait::begin().every(PAUSE);
        loop {
            match call!(self, get_recovery_plan, GetRecoveryPlanRequest { name: PLAN.into() }) {
                Ok(plan) => return plan,
                Err(status) => wait.tick(status).await,
            }
        }
    }

    pub(super) async fn vault(&self) -> v1::Vault {
        call!(self, get_vault, GetVaultRequest { name: "main".into() }).unwrap()
    }

    pub(super) async fn points(&self) -> Vec<v1::Point> {
        let (item, page_size) = (String::from(VM), 1000);
        call!(self, list_points, ListPointsRequest { item, page_size })
            .unwrap()
            .points
    }

    /// Waits until the plan fulfils a condition.
    pub(super) async fn until(&self, what: &str, holds: impl AsyncFn(&v1::RecoveryPlan) -> bool) -> v1::RecoveryPlan {
        let wait = Wait::begin().every(PAUSE);
        loop {
            let plan = self.plan().await;
            if holds(&plan).await {
                return plan;
            }
            if wait.is_over() {
                let jobs = call!(self, list_jobs, ListJobsRequest { page_size: 25 }).unwrap().jobs;
                for job in jobs {
                    let errors = Vec::from_iter(job.attempts.iter().map(|attempt| &attempt.failure));
                    println!(
                        "{} {} {} {} {} {errors:?}",
                        job.id, job.kind, job.target, job.state, job.why
                    );
                }
                println!("{plan:#?}\n{:#?}", self.vault().await.stores);
            }
            wait.tick(format!("site {}: {what}", plan.site)).await;
        }
    }

    /// Has the site read the stores and check its host.
    pub(super) async fn check(&self) -> v1::RecoveryPlan {
        call!(
            self,
            check_recovery_plan,
            RecoveryPlanRequest {
                idempotency_key: key(),
                name: PLAN.into()
            }
        )
        .unwrap();
        self.until("the check ends", async |plan| !plan.checking).await
    }

    pub(super) async fn fail_over(&self, request: v1::StartFailoverRequest) {
        // A worker that has just started has not reported its VMs yet.
        let wait = Wait::begin().every(PAUSE);
        loop {
            let request = self.cluster.ask(v1::StartFailoverRequest {
                idempotency_key: key(),
                name: PLAN.into(),
                fenced: request.now,
                ..request.clone()
            });
            match self.cluster.admin.clone().start_failover(request).await {
                Ok(_) => return,
                Err(status) if status.message().contains("no host") => wait.tick(status).await,
                Err(status) => panic!("{status}"),
            }
        }
    }

    pub(super) async fn release(&self) {
        call!(
            self,
            release_recovery_plan,
            RecoveryPlanRequest {
                idempotency_key: key(),
                name: PLAN.into()
            }
        )
        .unwrap();
    }

    pub(super) async fn cancel(&self) {
        call!(
            self,
            cancel_recovery_run,
            RecoveryPlanRequest {
                idempotency_key: key(),
                name: PLAN.into()
            }
        )
        .unwrap();
    }

    pub(super) async fn resume(&self) {
        let (idempotency_key, name) = (key(), String::from(PLAN));
        call!(
            self,
            continue_recovery_run,
            ContinueRecoveryRunRequest { idempotency_key, name }
        )
        .unwrap();
    }

    /// Waits until the run has ended or halted.
    pub(super) async fn run(&self) -> v1::RecoveryRun {
        let has_stopped = async |plan: &v1::RecoveryPlan| plan.run.as_ref().is_some_and(|run| run.state != "running");
        self.until("the run stops", has_stopped).await.run.unwrap()
    }

    /// Continues the run until its end, as an operator would after a kill.
    pub(super) async fn finish_run(&self) {
        let mut run = self.run().await;
        for _ in 0..5 {
            if run.state == "halted" {
                println!("continue: {}", why_halted(&run));
                self.resume().await;
                run = self.run().await;
            }
        }
        assert_eq!(run.state, "done", "{run:#?}");
    }

    /// Runs a garbage collection without its grace period, if the site may.
    pub(super) async fn sweep(&self) {
        let (idempotency_key, name, action) = (key(), String::from("main"), String::from("now"));
        if call!(
            self,
            sweep_vault,
            SweepVaultRequest {
                idempotency_key,
                name,
                action
            }
        )
        .is_ok()
        {
            let has_ended = async |_: &_| self.vault().await.sweep.is_none_or(|sweep| sweep.step.is_empty());
            self.until("garbage collection ends", has_ended).await;
        }
    }

    /// Makes one attempt at a backup, and returns the point if the site has acknowledged it.
    pub(super) async fn back_up(&self) -> Option<String> {
        let wait = Wait::begin().every(PAUSE);
        let id = loop {
            match call!(
                self,
                start_backup,
                StartBackupRequest {
                    idempotency_key: key(),
                    item: VM.into()
                }
            ) {
                Ok(job) => break job.id,
                Err(status) if status.message().contains("it backs up") => wait.tick(status).await,
                Err(_) => return None,
            }
        };
        loop {
            let job = call!(self, get_job, GetJobRequest { id }).unwrap();
            if !job.ended.is_empty() {
                return (job.state == "done").then_some(job.point);
            }
            if job.state != "running" && !job.attempts.is_empty() {
                let _ = call!(
                    self,
                    cancel_job,
                    CancelJobRequest {
                        idempotency_key: key(),
                        id
                    }
                );
            }
            wait.tick(format!("{job:?}")).await;
        }
    }
}

pub(super) fn why_halted(run: &v1::RecoveryRun) -> String {
    let halted = run.steps.iter().filter(|step| step.state == "halted");
    halted.map(|step| format!("{}: {}", step.what, step.note)).collect()
}
