//! What many hosts cost a leader. Each played worker has its own TLS connection, ten VMs, and the calls and intervals of a real one.
//!
//! `TRESOR_BENCH_HOSTS` (10,000) sets their number. A backup moves no data, and ends after [`BACKUP`].

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::{StreamExt as _, stream};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};
use tokio::time::sleep;
use tonic::transport::Channel;
use tresor_coordinator::node::Handle;
use tresor_coordinator::security::{Authority, ClusterKey, Purpose};
use tresor_coordinator::state::command::{Command, PolicySpec, RuleSpec, VaultSpec, WorkerSpec};
use tresor_coordinator::state::entry::Actor;
use tresor_coordinator::state::limits::{LimitRule, LimitSubject};
use tresor_coordinator::state::machines::{MachineSpec, VmLocator};
use tresor_proto::tls::{Connector, NothingRevoked, PeerName, Role, SharedIdentity, Trust};
use tresor_proto::v1::complete_request::Outcome;
use tresor_proto::v1::{self, agent_client::AgentClient};
use tresor_vocabulary::ids::{ItemId, MachineId, PolicyId, VaultId};

use crate::cluster::Founded;
use crate::load::{Client, LIFE, change, makes, now};
use crate::passes::{backup_of, id, item_spec, vault_spec};
use crate::{answer, folder, number, on_core_ms, percentile, status_bytes};

const VMS: u64 = 10;
const VAULT: VaultId = VaultId([7; 16]);
const POLICY: PolicyId = PolicyId([8; 16]);
const CONCURRENCY: u32 = 4096;
const BACKUP: Duration = Duration::from_secs(5);
const HEARTBEAT: Duration = Duration::from_secs(10);
/// The time in which all hosts start, and the length of each measurement.
const PHASE: Duration = Duration::from_secs(30);

/// In the coordinator's process: adds the workers, and protects their VMs.
pub(crate) async fn enter(handle: &Handle, folder: &Path, hosts: u64) -> Value {
    let key = ClusterKey::load(&folder.join("cluster.key")).expect("a coordinator has it");
    let vault = VaultSpec {
        key: key
            .wrap_for_log(Purpose::VaultKey(VAULT), &[1; 32])
            .expect("it is short"),
        ..vault_spec(VAULT, "fleet")
    };
    let subject = LimitSubject::Store(vault.url.clone());
    Client::add(handle, 0).await.adds_vault(handle, vault).await;
    let mut rule = LimitRule::default();
    rule.rates.concurrency = Some(CONCURRENCY);
    let does = |command| change(handle, Actor::Cluster, None, command);
    does(Command::SetLimit { subject, rule }).await;
    let spec = PolicySpec {
        name: String::from("nightly"),
        schedule: String::from("daily 02:00"),
        zone: String::from("UTC"),
        windows: Vec::new(),
        jitter: 0,
        retention: String::from("daily 7"),
        priority: 0,
        late_after: 0,
    };
    does(Command::CreatePolicy { policy: POLICY, spec }).await;
    let spec = RuleSpec {
        pattern: String::from("*"),
        host: String::new(),
        metadata: Default::default(),
        policy: POLICY,
        vault: VAULT,
    };
    let name = String::from("all");
    does(Command::AddRule { name, spec }).await;
    let mut workers = Vec::new();
    for host in 0..hosts {
        let (name, token) = (format!("host-{host}"), None);
        let protect = (host * VMS..(host + 1) * VMS).map(|vm| {
            let mut spec = item_spec(&format!("vm-{vm}"), VAULT, Some(POLICY), "");
            spec.disks.clear();
            does(Command::ProtectMachine {
                item: ItemId(id(7, vm)),
                spec,
                machine: MachineSpec::new(VmLocator::Libvirt(MachineId(id(8, vm)))),
                also: false,
            })
        });
        let add = makes(handle, Command::AddWorker(WorkerSpec { name, token }));
        workers.push(tokio::join!(add, futures::future::join_all(protect)).0);
    }
    let wrapped = handle.read(|state| state.cluster().expect("it is founded").ca_key.clone());
    let authority = Authority::open(&wrapped, &key).and_then(|authority| authority.encode());
    json!([workers, *authority.expect("it has the cluster's key")])
}

/// In the coordinator's process: queues a backup of each VM.
pub(crate) async fn queue(handle: &Handle, hosts: u64) -> Value {
    let backups = (0..hosts * VMS).map(|vm| makes(handle, backup_of(ItemId(id(7, vm)), VAULT, now(), None)));
    json!(stream::iter(backups).buffer_unordered(256).count().await)
}

#[derive(Default)]
struct Tally {
    heartbeats_ms: Vec<f64>,
    backups: u64,
    errors: Vec<String>,
}

#[derive(Clone)]
struct Host {
    number: u64,
    agent: AgentClient<Channel>,
    tally: Arc<Mutex<Tally>>,
}

impl Host {
    fn count<T>(&self, result: Result<T, tonic::Status>, count: impl FnOnce(&mut Tally)) -> Option<T> {
        let mut tally = self.tally.lock().expect("no host panics");
        match &result {
            Ok(_) => count(&mut tally),
            Err(error) => tally.errors.push(error.to_string()),
        }
        result.ok()
    }

    async fn run(mut self) {
        let life = bytes::Bytes::from_static(&LIFE);
        let register = v1::RegisterRequest {
            life: life.clone(),
            host: format!("host-{}", self.number),
            permits: 1,
            // One host in a hundred serves the index. Nobody calls this address.
            serves: String::from(if self.number.is_multiple_of(100) {
                "127.0.0.1:7422"
            } else {
                ""
            }),
            ..Default::default()
        };
        // A busy coordinator drops some new connections. A real worker tries again, too.
        while self.agent.register(register.clone()).await.is_err() {
            sleep(Duration::from_secs(1)).await;
        }
        let updates = self.agent.watch(v1::WatchRequest { life }).await;
        let updates = updates.expect("it has registered").into_inner();
        tokio::join!(updates.count(), self.clone().report(), self.work());
    }

    async fn report(mut self) {
        let life = bytes::Bytes::from_static(&LIFE);
        loop {
            let machines = (self.number * VMS..(self.number + 1) * VMS).map(|vm| v1::SeenMachine {
                uuid: id(8, vm).to_vec().into(),
                name: format!("vm-{vm}"),
                state: String::from("running"),
                disks: 1,
                ..Default::default()
            });
            let inventory = v1::ReportMachinesRequest {
                life: life.clone(),
                machines: machines.collect(),
                ..Default::default()
            };
            let result = self.agent.report_machines(inventory).await;
            self.count(result, |_| {});
            for _ in 0..3 {
                let heartbeat = v1::BeatRequest {
                    life: life.clone(),
                    wall_ms: now().0,
                    checks_claims: true,
                    ..Default::default()
                };
                let begun = Instant::now();
                let result = self.agent.beat(heartbeat).await;
                self.count(result, |tally| {
                    tally.heartbeats_ms.push(begun.elapsed().as_secs_f64() * 1e3);
                });
                sleep(HEARTBEAT).await;
            }
        }
    }

    async fn work(mut self) {
        loop {
            let poll = v1::NextLeaseRequest {
                life: LIFE.to_vec().into(),
                free: 1,
                wait_ms: 25_000,
                ..Default::default()
            };
            let result = self.agent.next_lease(poll).await;
            let Some(answer) = self.count(result, |_| {}) else {
                sleep(BACKUP).await;
                continue;
            };
            let Some(lease) = answer.into_inner().lease else {
                continue;
            };
            sleep(BACKUP).await;
            let point = v1::PointMade {
                point: id(9, lease.session).to_vec().into(),
                time: now().to_string(),
                manifest: vec![4; 32].into(),
                consistency: String::from("crash"),
                findings_seen: lease.findings,
                ..Default::default()
            };
            let is_backup = matches!(
                lease.work,
                Some(v1::lease::Work::Machines(_) | v1::lease::Work::Backup(_))
            );
            let report = v1::CompleteRequest {
                id: lease.id,
                session: lease.session,
                outcome: Some(if is_backup {
                    Outcome::Point(point)
                } else {
                    Outcome::Nothing(v1::Nothing {})
                }),
                ..Default::default()
            };
            let result = self.agent.complete(report).await;
            self.count(result, |tally| tally.backups += u64::from(is_backup));
        }
    }
}

pub(crate) fn ask() {
    let hosts = number("TRESOR_BENCH_HOSTS", 10_000);
    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = maximum;
    setrlimit(Resource::Nofile, Rlimit { current, maximum }).expect("the soft limit may rise");
    let folder = folder();
    let founded = Founded::new(folder.path());
    let mut node = founded.start(0);
    node.ask("first-commit 0");
    let (workers, authority): (Vec<u64>, Vec<u8>) =
        serde_json::from_value(node.ask(&format!("hosts {hosts}"))).expect("that is its answer");
    let authority = Authority::decode(&authority).expect("it was just encoded");
    let tally = Arc::new(Mutex::new(Tally::default()));
    let runtime = tokio::runtime::Runtime::new().expect("threads can be started");
    let _entered = runtime.enter();
    let begun = Instant::now();
    for (number, id) in (0..).zip(workers) {
        let (cluster, role) = (authority.cluster(), Role::Worker);
        let identity = authority.identity(PeerName { cluster, role, id }, now().0 / 1000);
        let connector = Connector::with_identity(
            founded.addresses[..1].to_vec(),
            Trust::any_coordinator(authority.certificate().clone(), cluster),
            SharedIdentity::new(identity.expect("the name is good")),
            Arc::new(NothingRevoked),
        );
        let agent = AgentClient::new(connector.expect("the address is good").channel());
        let tally = Arc::clone(&tally);
        runtime.spawn(Host { number, agent, tally }.run());
        std::thread::sleep(
            PHASE
                .mul_f64(number as f64 / hosts as f64)
                .saturating_sub(begun.elapsed()),
        );
    }
    std::thread::sleep(HEARTBEAT);
    let process = node.process();
    let measure = |what: &str| {
        let take = || std::mem::take(&mut *tally.lock().expect("no host panics"));
        let threads = PathBuf::from(format!("/proc/{process}/task"));
        let (before, earlier) = (on_core_ms(&threads), take());
        std::thread::sleep(PHASE);
        let cores = (on_core_ms(&threads) - before) / 1e3 / PHASE.as_secs_f64();
        let mut found = take();
        found.errors.extend(earlier.errors);
        found.heartbeats_ms.sort_by(f64::total_cmp);
        answer(
            &format!("a leader with {hosts} hosts and {} VMs, {what}", hosts * VMS),
            format!(
                "{cores:.2} cores, {} MiB; {} backups a second; {} heartbeats, p50 {:.1} ms, p99 {:.0} ms; {} errors {}",
                status_bytes(&process, "VmRSS") >> 20,
                found.backups / PHASE.as_secs(),
                found.heartbeats_ms.len(),
                percentile(&found.heartbeats_ms, 50),
                percentile(&found.heartbeats_ms, 99),
                found.errors.len(),
                found.errors.first().map_or("", String::as_str),
            ),
        );
    };
    measure("idle");
    node.ask(&format!("night {hosts}"));
    std::thread::sleep(BACKUP);
    measure("all queued");
}
