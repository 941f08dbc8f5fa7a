//! Drills in a real cluster. libvirt and the lab are played, so a test can stop a drill at each step without a clock.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};

use async_trait::async_trait;
use tokio::net::{TcpStream, UnixListener};
use tokio::runtime::Runtime;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tresor_coordinator::process::Folder;
use tresor_proto::drill::is_drill;
use tresor_proto::v1::{self, lab_message::Body};
use tresor_testkit::wait::Wait;
use tresor_vocabulary::ids::MachineId;
use tresor_worker::agent::{self, AgentConfig, Membership};
use tresor_worker::detached::DetachedLauncher;
use tresor_worker::drill::host::{DEFINITION, DrillHost, Headroom, VmHandle};
use tresor_worker::drill::{DrillConfig, lab};
use tresor_worker::home::StoreConfigs;
use tresor_worker::live::hypervisor::{HypervisorError, VmRunState};
use tresor_worker::live::xml::Element;

use crate::in_process::{Cluster, disk, key, serve};

const STEPS: [&str; 6] = ["join", "create", "resume", "check", "screenshot", "destroy"];

#[derive(Debug, Default)]
struct PlayedHost {
    /// The step at which drills wait.
    gate: watch::Sender<&'static str>,
    reached: Notify,
    /// The VM stays until it is destroyed, as after a crash of libvirt.
    vms: Mutex<Vec<MachineId>>,
    handle: Mutex<Weak<TcpStream>>,
    labs: Mutex<Vec<AbortHandle>>,
    is_full: Mutex<bool>,
}

impl PlayedHost {
    async fn step(&self, step: &str) {
        if *self.gate.borrow() == step {
            self.reached.notify_one();
        }
        self.gate.subscribe().wait_for(|gate| *gate != step).await.unwrap();
    }

    /// Plays labs in which only port 80 answers.
    async fn serve_labs(self: Arc<Self>, listener: UnixListener) {
        while let Ok((mut stream, _)) = listener.accept().await {
            let host = Arc::clone(&self);
            let lab = async move {
                while let Ok(mut message) = lab::read_message(&mut stream).await {
                    let (step, failure) = match message.body {
                        Some(Body::Check(check)) => {
                            ("check", if check.check == "port:80" { "" } else { "it is closed" })
                        }
                        Some(Body::Join(_)) => ("join", ""),
                        _ => continue,
                    };
                    host.step(step).await;
                    message.body = Some(Body::Reply(v1::LabReply {
                        failure: failure.into(),
                        ..Default::default()
                    }));
                    let _ = lab::write_message(&mut stream, &message).await;
                }
            };
            self.labs.lock().unwrap().push(tokio::spawn(lab).abort_handle());
        }
    }
}

#[async_trait]
impl DrillHost for PlayedHost {
    fn headroom(&self, _: &Path) -> std::io::Result<Headroom> {
        Ok(Headroom {
            memory: 1 << 40,
            disk: if *self.is_full.lock().unwrap() { 0 } else { 1 << 40 },
        })
    }

    async fn domain_type(&self) -> Result<String, HypervisorError> {
        Ok(String::from("qemu"))
    }

    async fn create(&self, machine: MachineId, folder: &Path) -> Result<VmHandle, HypervisorError> {
        let domain = Element::parse(&std::fs::read_to_string(folder.join(DEFINITION)).unwrap()).unwrap();
        assert!(is_drill(domain.child("uuid").unwrap().text().parse().unwrap()));
        let port = domain
            .at("devices/interface/source")
            .unwrap()
            .attribute("port")
            .unwrap();
        let card = Arc::new(TcpStream::connect(format!("127.0.0.1:{port}")).await.unwrap());
        *self.handle.lock().unwrap() = Arc::downgrade(&card);
        self.vms.lock().unwrap().push(machine);
        self.step("create").await;
        Ok(Box::new(card))
    }

    async fn resume(&self, _: MachineId) -> Result<(), HypervisorError> {
        self.step("resume").await;
        Ok(())
    }

    async fn state(&self, _: MachineId) -> Result<VmRunState, HypervisorError> {
        Ok(VmRunState::Running)
    }

    async fn addresses(&self, _: MachineId) -> Option<Vec<v1::LabAddress>> {
        None
    }

    async fn screenshot(&self, _: MachineId, file: &Path) -> Result<(), HypervisorError> {
        self.step("screenshot").await;
        std::fs::write(file, "picture").unwrap();
        Ok(())
    }

    async fn destroy(&self, machine: MachineId) -> Result<(), HypervisorError> {
        self.step("destroy").await;
        self.vms.lock().unwrap().retain(|other| *other != machine);
        Ok(())
    }
}

struct Site {
    cluster: Cluster,
    membership: Membership,
    host: Arc<PlayedHost>,
    /// The worker has its own runtime. Its end closes all files and runs no cleanup, as a kill does.
    worker: Option<Runtime>,
}

impl Drop for Site {
    fn drop(&mut self) {
        let worker = self.worker.take();
        tokio::task::block_in_place(|| drop(worker));
    }
}

macro_rules! call {
    ($site:expr, $method:ident, $request:ident { $($field:ident $(: $value:expr)?),* }) => {{
        #[allow(clippy::needless_update, reason = "some calls name all fields")]
        let request = $site.cluster.ask(v1::$request { $($field $(: $value)?,)* ..Default::default() });
        $site.cluster.admin.clone().$method(request).await.map(tonic::Response::into_inner)
    }};
}

fn checks(checks: &[&str], timeout: &str) -> Option<v1::DrillChecks> {
    Some(v1::DrillChecks {
        checks: checks.iter().map(|check| (*check).to_owned()).collect(),
        timeout: timeout.to_owned(),
    })
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(folder)
        .into_iter()
        .flatten()
        .map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] })
        .collect()
}

impl Site {
    async fn new(is_bootable: bool) -> Self {
        Self::with_memory(is_bootable, 1 << 30).await
    }

    async fn with_memory(is_bootable: bool, memory: u64) -> Self {
        let (cluster, host) = (Cluster::found().await, Arc::new(PlayedHost::default()));
        tokio::spawn(Arc::clone(&host).serve_labs(UnixListener::bind(cluster.path("labs")).unwrap()));
        let mut site = Self {
            membership: cluster.join("w1").await,
            cluster,
            host,
            worker: None,
        };
        site.start_worker(memory);
        site.cluster.make_vault().await;
        site.back_up(is_bootable).await;
        site
    }

    fn start_worker(&mut self, memory: u64) {
        let path = |name| self.cluster.path(name);
        let drills = DrillConfig {
            host: Arc::clone(&self.host) as _,
            labs: DetachedLauncher {
                socket: path("labs"),
                command: Vec::new(),
            },
            folder: path("drills"),
            libvirt: path("qemu"),
            hooks: path("hooks"),
            memory,
        };
        let config = AgentConfig {
            drills: Some(drills),
            ..AgentConfig::new(path("w1"))
        };
        let runtime = Runtime::new().unwrap();
        let _entered = runtime.enter();
        let client = self.membership.client(&path("w1"), Vec::new()).unwrap();
        runtime.spawn(agent::run(
            config,
            client,
            Arc::new(StoreConfigs::default()),
            Default::default(),
        ));
        self.worker = Some(runtime);
    }

    async fn back_up(&self, is_bootable: bool) {
        let path = self.cluster.path("web.img");
        let mut bytes = disk(&path);
        bytes[510..512].copy_from_slice(if is_bootable { &[0x55, 0xaa] } else { &[0, 0] });
        std::fs::write(&path, bytes).unwrap();
        self.cluster.back_up("w1", &path).await;
    }

    async fn start(&self, checks: Option<v1::DrillChecks>, keep: &str) -> u64 {
        let job = call!(
            self,
            start_drill,
            StartDrillRequest {
                idempotency_key: key(),
                point: "web".into(),
                host: "w1".into(),
                checks,
                keep: keep.into()
            }
        );
        job.unwrap().id
    }

    async fn until(&self, id: u64, holds: impl Fn(&v1::Job) -> bool) -> v1::Job {
        let wait = Wait::begin();
        loop {
            match self
                .cluster
                .admin
                .clone()
                .get_job(self.cluster.ask(v1::GetJobRequest { id }))
                .await
            {
                Ok(job) if holds(job.get_ref()) => return job.into_inner(),
                job => wait.tick(format!("{job:?}, {:?}", self.host)).await,
            }
        }
    }

    /// Waits until a job has ended, and has left no VM, lab or file.
    async fn end(&self, id: u64) -> v1::Job {
        let is_clean = || {
            self.host.vms.lock().unwrap().is_empty()
                && self.host.handle.lock().unwrap().strong_count() == 0
                && self.host.labs.lock().unwrap().iter().all(AbortHandle::is_finished)
                && std::fs::read_dir(self.cluster.path("drills"))
                    .into_iter()
                    .flatten()
                    .count()
                    == 0
        };
        self.until(id, |job| !job.ended.is_empty() && is_clean()).await
    }

    /// Returns `result: reason`.
    async fn drill(&self, checks: Option<v1::DrillChecks>) -> String {
        let job = self.end(self.start(checks, "").await).await;
        let report = job.drill.unwrap().report.unwrap();
        assert_eq!(job.state == "done", report.result == "passed");
        format!("{}: {}", report.result, report.reason)
    }

    async fn verdict(&self) -> String {
        call!(self, get_status, GetStatusRequest {})
            .unwrap()
            .verdict
            .unwrap()
            .state
    }
}

async fn kill_at_every_step(victim: &str) {
    let mut site = Site::new(true).await;
    for step in STEPS {
        site.host.gate.send_replace(step);
        let id = site.start(checks(&["port:80"], ""), "").await;
        site.host.reached.notified().await;
        match victim {
            "worker" => tokio::task::block_in_place(|| site.worker = None),
            "lab" => {
                let lab = site.host.labs.lock().unwrap().pop().unwrap();
                lab.abort();
                site.until(id, |_| lab.is_finished()).await;
            }
            _ => {
                site.cluster.stop.cancel();
                (&mut site.cluster.serving).await.unwrap();
            }
        }
        site.host.gate.send_replace("");
        match victim {
            "worker" => site.start_worker(1 << 30),
            "lab" => {}
            _ => {
                (site.cluster.stop, site.cluster.serving) =
                    serve(Folder::new(site.cluster.path("coordinator")), &site.cluster.address).await;
            }
        }
        let job = site.end(id).await;
        let expected = match victim {
            "worker" if step != "destroy" => None,
            "lab" if STEPS[..4].contains(&step) => Some(("unproven", "the lab has ended")),
            _ => Some(("passed", "")),
        };
        let report = job.drill.as_ref().and_then(|drill| drill.report.as_ref());
        assert_eq!(
            report.map(|report| (&*report.result, &*report.reason)),
            expected,
            "{step}: {job:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_worker_leaves_nothing_and_records_only_a_finished_drill() {
    kill_at_every_step("worker").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drill_outlives_its_leader() {
    kill_at_every_step("leader").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_lab_leaves_nothing_and_blames_no_guest() {
    kill_at_every_step("lab").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_reach_the_verdict_and_the_audit_trail() {
    let site = Site::new(false).await;
    assert_eq!(
        site.drill(None).await,
        "unproven: the item is only disks, and none has a boot sector"
    );
    site.back_up(true).await;
    // These guests never pass, so no timeout is too short.
    assert!(site.drill(checks(&[], "1s")).await.starts_with("unproven: after 1 s"));
    assert!(
        site.drill(checks(&["hook:absent"], ""))
            .await
            .starts_with("unproven: cannot use hook")
    );
    assert_eq!(site.verdict().await, "safe");
    assert!(
        site.drill(checks(&["port:80", "port:81"], "1s"))
            .await
            .starts_with("failed: after 1 s")
    );
    assert_eq!(site.verdict().await, "not safe");

    call!(
        site,
        set_item_drills,
        SetItemDrillsRequest {
            idempotency_key: key(),
            name: "web".into(),
            checks: checks(&["port:80"], "")
        }
    )
    .unwrap();
    // The leader writes catalogues whenever they are due.
    let objects = || ["packs", "index", "points", "cluster"].map(|kind| files(&site.cluster.path("store").join(kind)));
    let before = objects();
    let job = site.end(site.start(None, "").await).await;
    assert_eq!(objects(), before);
    assert_eq!(site.verdict().await, "safe");
    let pass = call!(site, get_item, GetItemRequest { name: "web".into() })
        .unwrap()
        .drills
        .unwrap()
        .last_pass
        .unwrap();
    let lines = format!(
        "{}\n{}\n{}\n{}\n{}\nw1\npassed\n\n{}\n{}\ndata passed\nport:80 passed\n",
        job.id,
        pass.time,
        job.point,
        pass.point_time,
        pass.manifest,
        pass.report.unwrap().recovery_ms,
        blake3::hash(b"picture")
    );
    assert_eq!(pass.hash, blake3::hash(lines.as_bytes()).to_string());
    let trail = call!(site, list_audit, ListAuditRequest { contains: pass.hash }).unwrap();
    assert!(trail.entries.iter().any(|entry| entry.action == "record drill"));

    // The second backup stored the boot sector. So the guest passes, and only the verify misses the first backup's pack.
    let packs = files(&site.cluster.path("store/packs"));
    std::fs::remove_file(packs.iter().max_by_key(|pack| pack.metadata().unwrap().len()).unwrap()).unwrap();
    assert!(site.drill(None).await.starts_with("failed: the point is damaged"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kept_vm_has_no_named_files_and_ends_before_it_fills_its_host() {
    let site = Site::new(true).await;
    let id = site.start(checks(&["port:80"], ""), "2h").await;
    assert_eq!(site.until(id, |job| job.drill.is_some()).await.state, "running");
    assert_eq!(
        (site.host.vms.lock().unwrap().len(), files(&site.cluster.path("drills"))),
        (1, vec![])
    );
    // The worker has one permit, and the drill does not take it.
    site.back_up(true).await;
    *site.host.is_full.lock().unwrap() = true;
    assert_eq!(site.end(id).await.state, "done");
    assert!(site.drill(None).await.contains("free, and the drill needs"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_knows_no_drills_leaves_those_of_a_policy_alone() {
    let site = Site::new(false).await;
    let spec = |every: Option<&str>| {
        let drills = every.map(|every| v1::DrillSchedule {
            every: every.into(),
            ..Default::default()
        });
        Some(v1::PolicySpec {
            name: "gold".into(),
            drills,
            ..Default::default()
        })
    };
    call!(
        site,
        create_policy,
        CreatePolicyRequest {
            idempotency_key: key(),
            spec: spec(Some("7d"))
        }
    )
    .unwrap();
    for (asked, expected) in [
        (None, Ok("7d")),
        (Some("1s"), Err(())),
        (Some(""), Err(())),
        (Some("1d"), Ok("1d")),
        (Some("off"), Ok("")),
    ] {
        let policy = call!(
            site,
            update_policy,
            UpdatePolicyRequest {
                idempotency_key: key(),
                name: "gold".into(),
                spec: spec(asked)
            }
        );
        let every = policy.map(|policy| policy.spec.unwrap().drills.unwrap_or_default().every);
        assert_eq!(every.as_deref().map_err(drop), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_vm_beyond_the_memory_limit_does_not_start() {
    let site = Site::with_memory(true, 100 << 20).await;
    let result = site.drill(None).await;
    assert!(
        result.starts_with("unproven: the VM needs 256") && result.contains("leaves 100"),
        "{result}"
    );
}
