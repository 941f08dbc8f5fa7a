//! Machines that run are backed up by a whole cluster: the coordinator, a worker and its guards are real, libvirt is played, and `qemu-storage-daemon` has QEMU's
//! block layer. Whatever happens to guests, bitmaps and jobs, each point has the disks of one moment.
//!
//! `records` is about what QEMU records of changes, `together` about several machines, and `rounds` lets everything happen in any order. `at_once` has machines that
//! start before their disks are restored. `harm` has what must never happen to a guest. `hooks` has programs that speak to applications, and `moves` has migrations.
//! `excluded` has the disks that backups leave out.

mod at_once;
mod excluded;
mod harm;
mod hooks;
mod managed;
mod manager;
mod moves;
mod records;
mod rollback;
mod rounds;
mod together;

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tresor_proto::v1;
use tresor_storage::bounds::SEGMENT;
use tresor_testkit::wait::Wait;
use tresor_testkit::wait::limit;
use tresor_tests::machine::{Agent, Host, Trouble};
use tresor_tests::random::Random;
use tresor_tests::servers::Servers;
use tresor_worker::agent::Membership;
use tresor_worker::live::Bitmaps;
use tresor_worker::live::domain::Domain;
use tresor_worker::live::hypervisor::{Hypervisor as _, VmRunState};

use crate::in_process::{Cluster, PATIENCE, Worker, key};

const SIZE: usize = 6 * SEGMENT as usize;
const PAUSE: Duration = Duration::from_millis(20);

/// A host whose machines are items of a cluster.
struct Story {
    cluster: Cluster,
    membership: Membership,
    worker: Worker,
    host: Arc<Host>,
    servers: Servers,
    /// How often the worker was killed.
    deaths: u32,
}

impl Story {
    async fn new(machines: &[(&str, &[usize])]) -> Self {
        Self::with(Bitmaps::Memory, machines).await
    }

    async fn with(bitmaps: Bitmaps, machines: &[(&str, &[usize])]) -> Self {
        let story = Self::unprotected(bitmaps, machines).await;
        for (name, _) in machines {
            story.protect(name).await;
        }
        story
    }

    async fn unprotected(bitmaps: Bitmaps, machines: &[(&str, &[usize])]) -> Self {
        let host = Host::new(bitmaps, machines).await;
        let cluster = Cluster::found().await;
        let membership = cluster.join("w1").await;
        let servers = Servers::start();
        let works = (Some(host.config()), Some(servers.apart()));
        let worker = cluster.start_with(&cluster.path("w1"), "w1", &membership, works);
        cluster.make_vault().await;
        Self {
            cluster,
            membership,
            worker,
            host,
            servers,
            deaths: 0,
        }
    }

    async fn protect(&self, name: &str) -> v1::Item {
        self.protect_as(name, v1::MachineSpec::default()).await
    }

    /// Protects a machine by its name, once the worker has told of it.
    async fn protect_as(&self, name: &str, machine: v1::MachineSpec) -> v1::Item {
        self.until_it_stands(name, "").await;
        let machine = v1::MachineSpec {
            name: name.to_owned(),
            ..machine
        };
        let spec = v1::ItemSpec {
            name: name.to_owned(),
            vault: String::from("main"),
            machine: Some(machine),
            ..Default::default()
        };
        let request = self.cluster.ask(v1::ProtectItemRequest {
            idempotency_key: key(),
            spec: Some(spec),
            ..Default::default()
        });
        let item = self.cluster.admin.clone().protect_item(request).await;
        item.unwrap().into_inner()
    }

    /// Waits until the worker tells of a machine, and it is `new`, `protected`, `unprotected`, or anything if that is empty.
    async fn until_it_stands(&self, name: &str, standing: &str) {
        let wait = Wait::begin().every(PAUSE);
        loop {
            let request = self.cluster.ask(v1::ListMachinesRequest {
                standing: standing.to_owned(),
                ..Default::default()
            });
            let seen = self.cluster.admin.clone().list_machines(request).await;
            let machines = seen.unwrap().into_inner().machines;
            if machines.iter().any(|machine| machine.name == name) {
                return;
            }
            wait.tick(format!("{name} is not there, or not {standing:?}")).await;
        }
    }

    /// Kills the worker, and starts it anew. Its guards are tasks of their own, and go on.
    fn kill_worker(&mut self) {
        self.worker.running.abort();
        self.deaths += 1;
        // This process may still have open what the killed worker had open.
        let folder = self.cluster.path(&format!("w1-after-death-{}", self.deaths));
        let machines = Some(self.host.config());
        self.worker = self.cluster.start_in(&folder, "w1", &self.membership, machines);
    }

    async fn make_policy(&self, spec: v1::PolicySpec) {
        let request = self.cluster.ask(v1::CreatePolicyRequest {
            idempotency_key: key(),
            spec: Some(spec),
        });
        self.cluster.admin.clone().create_policy(request).await.unwrap();
    }

    async fn item(&self, name: &str) -> v1::Item {
        let request = self.cluster.ask(v1::GetItemRequest {
            name: name.to_owned(),
            ..Default::default()
        });
        let item = self.cluster.admin.clone().get_item(request).await;
        item.unwrap().into_inner()
    }

    async fn begin(&self, name: &str) -> v1::Job {
        let request = v1::StartBackupRequest {
            idempotency_key: key(),
            item: name.to_owned(),
            ..Default::default()
        };
        let job = self.cluster.admin.clone().start_backup(self.cluster.ask(request)).await;
        job.unwrap().into_inner()
    }

    async fn back_up(&self, name: &str) -> v1::Job {
        let job = self.begin(name).await;
        self.cluster.done(job).await
    }

    async fn job(&self, id: u64) -> v1::Job {
        let request = self.cluster.ask(v1::GetJobRequest { id });
        let job = self.cluster.admin.clone().get_job(request).await;
        job.unwrap().into_inner()
    }

    /// Cancels a job whose attempt has failed, because its next one would come only after half a minute.
    async fn cancel(&self, id: u64) {
        self.try_cancel(id).await.unwrap();
    }

    async fn try_cancel(&self, id: u64) -> Result<(), tonic::Status> {
        let request = self.cluster.ask(v1::CancelJobRequest {
            idempotency_key: key(),
            id,
        });
        self.cluster.admin.clone().cancel_job(request).await.map(drop)
    }

    /// Restores all disks of the point of a job, and compares them.
    async fn assert_has(&self, job: &v1::Job, disks: &[Vec<u8>], what: &str) {
        let folder = self.cluster.path("back");
        std::fs::create_dir_all(&folder).unwrap();
        let back = self.restore_to(&job.point, "", &folder).await;
        let names: Vec<String> = ('a'..='z').take(disks.len()).map(|c| format!("vd{c}")).collect();
        assert!(back.keys().eq(&names), "{what}: the point has {:?}", back.keys());
        for (name, bytes) in names.iter().zip(disks) {
            assert!(back[name] == *bytes, "{what}: {name} is not the disk of that moment");
        }
    }

    async fn restore(&self, point: &str, disk: &str) -> Vec<u8> {
        let target = self.cluster.path("back.img");
        let mut back = self.restore_to(point, disk, &target).await;
        back.remove(disk).unwrap()
    }

    /// Restores a disk, or all if it is not named, and reads them.
    async fn restore_to(&self, point: &str, disk: &str, path: &Path) -> BTreeMap<String, Vec<u8>> {
        let request = self.cluster.ask(v1::StartRestoreRequest {
            idempotency_key: key(),
            point: point.to_owned(),
            disk: disk.to_owned(),
            host: String::from("w1"),
            path: path.display().to_string(),
            overwrite: true,
            ..Default::default()
        });
        let restore = self.cluster.admin.clone().start_restore(request).await;
        let restored = self.cluster.done(restore.unwrap().into_inner()).await;
        let disks = restored.report.unwrap().disks.into_iter();
        disks
            .map(|disk| (disk.name, std::fs::read(disk.path).unwrap()))
            .collect()
    }

    async fn points(&self, item: &str) -> Vec<v1::Point> {
        let request = self.cluster.ask(v1::ListPointsRequest {
            item: item.to_owned(),
            ..Default::default()
        });
        let listed = self.cluster.admin.clone().list_points(request).await;
        listed.unwrap().into_inner().points
    }

    async fn point(&self, job: &v1::Job) -> v1::Point {
        let request = self.cluster.ask(v1::GetPointRequest {
            name: job.point.clone(),
        });
        self.cluster
            .admin
            .clone()
            .get_point(request)
            .await
            .unwrap()
            .into_inner()
    }

    async fn until_one_mark(&self, name: &str) {
        let wait = Wait::begin().every(PAUSE);
        while self.host.bitmaps(name).await.len() > 1 {
            wait.tick("only that of the newest point is of use").await;
        }
    }

    async fn end(self) {
        self.worker.stop().await;
        self.cluster.stop().await;
    }
}

/// How each disk was read.
fn read(job: &v1::Job) -> Vec<&str> {
    let report = job.report.as_ref().unwrap();
    report.disks.iter().map(|disk| disk.read.as_str()).collect()
}

/// A guest that writes here and there.
struct Guest {
    stop: CancellationToken,
    writing: JoinHandle<()>,
}

impl Guest {
    /// `sizes` are those of its disks.
    fn start(host: &Arc<Host>, name: &str, sizes: &[usize], seed: u64) -> Self {
        let (host, name, sizes) = (Arc::clone(host), name.to_owned(), sizes.to_vec());
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let writing = tokio::spawn(async move {
            let mut random = Random::seeded(seed);
            while !stopped.is_cancelled() {
                write(&host, &name, &sizes, &mut random).await;
                // Real time: the pace of a guest. Any pace must do.
                tokio::time::sleep(PAUSE).await;
            }
        });
        Self { stop, writing }
    }

    /// Waits for its last write: half of one would be neither in the disk's model nor out of it.
    async fn stop(self) {
        self.stop.cancel();
        let stopped = tokio::time::timeout(limit(PATIENCE), self.writing).await;
        stopped.expect("the guest can write").unwrap();
    }
}

async fn write(host: &Host, name: &str, sizes: &[usize], random: &mut Random) {
    let disk = random.below(sizes.len() as u64) as usize;
    let length = 1 + random.below(200_000) as usize;
    let offset = random.below((sizes[disk] - length) as u64) as usize;
    host.write(name, disk, offset, random.bytes(length)).await;
}

/// Waits until a guest is held for its backup, or the backup has begun.
async fn until_begun(host: &Host, name: &str) {
    let wait = Wait::begin().every(Duration::from_millis(1));
    while host.is_free(name).await {
        wait.tick(format!("the backup of {name} does not begin")).await;
    }
}

async fn until_free(host: &Host, name: &str) {
    let wait = Wait::begin().every(PAUSE);
    while !host.is_free(name).await {
        wait.tick(format!("{name} is still held, or has a job")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_that_goes_on_writing_is_backed_up_as_it_was_at_one_moment() {
    for disks in [1, 8] {
        let sizes = vec![SIZE; disks];
        let story = Story::new(&[("web", &sizes)]).await;
        let guest = Guest::start(&story.host, "web", &sizes, 1);
        let first = story.back_up("web").await;
        let moment = story.host.moment("web").await;
        assert_eq!(read(&first), vec!["it is the first backup"; disks]);
        story.assert_has(&first, &moment, "first").await;

        let second = story.back_up("web").await;
        let moment = story.host.moment("web").await;
        assert_eq!(read(&second), vec!["changes"; disks]);
        story.assert_has(&second, &moment, "second").await;
        let point = story.point(&second).await;
        assert_eq!(point.consistency, "filesystem", "{}", point.reason);
        assert!(story.host.is_free("web").await);
        story.until_one_mark("web").await;
        guest.stop().await;
        story.end().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_backup_that_did_not_begin_costs_no_full_read_later() {
    let story = Story::new(&[("web", &[SIZE])]).await;
    let random = &mut Random::seeded(2);
    write(&story.host, "web", &[SIZE], random).await;
    story.back_up("web").await;
    for trouble in [Trouble::Refused, Trouble::AfterBeginning] {
        write(&story.host, "web", &[SIZE], random).await;
        story.host.trouble("web", trouble).await;
        let failed = story.begin("web").await;
        let failed = story.cluster.failing(failed.id).await;
        assert!(failed.attempts[0].failure.contains("did not begin"), "{failed:?}");
        until_free(&story.host, "web").await;
        story.cancel(failed.id).await;

        let made = story.back_up("web").await;
        assert_eq!(read(&made), ["changes"], "{trouble:?}");
        let moment = story.host.moment("web").await;
        story.assert_has(&made, &moment, "after a refusal").await;
    }
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_ends_before_the_first_connection_is_retried() {
    let story = Story::new(&[("web", &[SIZE])]).await;
    story.host.trouble("web", Trouble::EndsAtOnce).await;
    let failed = story.cluster.failing(story.begin("web").await.id).await;
    assert_eq!(failed.attempts[0].kind, "retry", "{failed:?}");
    story.cancel(failed.id).await;
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_backup_whose_job_somebody_has_ended_makes_no_point() {
    let story = Story::new(&[("web", &[SIZE])]).await;
    let random = &mut Random::seeded(8);
    story.back_up("web").await;
    write(&story.host, "web", &[SIZE], random).await;
    story.host.trouble("web", Trouble::JobIsGone).await;
    let failed = story.begin("web").await;
    let failed = story.cluster.failing(failed.id).await;
    let why = &failed.attempts[0].failure;
    assert!(why.contains("somebody has ended"), "{why}");
    story.cancel(failed.id).await;
    story.host.calm("web").await;

    let made = story.back_up("web").await;
    assert_eq!(read(&made), ["changes"]);
    let moment = story.host.moment("web").await;
    story.assert_has(&made, &moment, "after an end by somebody else").await;
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_guest_that_pauses_because_scratch_space_is_full_goes_on() {
    let story = Story::new(&[("web", &[SIZE])]).await;
    let host = &story.host;
    // Reading takes three seconds, so the guard sees the pause before the backup ends.
    let subject = v1::LimitSubject {
        host: String::from("w1"),
        ..Default::default()
    };
    let rule = v1::LimitRule {
        upload: Some(2 * SEGMENT),
        ..Default::default()
    };
    let request = story.cluster.ask(v1::SetLimitRequest {
        idempotency_key: key(),
        subject: Some(subject),
        rule: Some(rule),
    });
    story.cluster.admin.clone().set_limit(request).await.unwrap();
    // Workers hear of a limit within a second, and a backup lasts longer.
    story.back_up("web").await;
    let random = &mut Random::seeded(11);
    for offset in (0..SIZE).step_by(1 << 20) {
        host.write("web", 0, offset, random.bytes(1 << 20)).await;
    }

    host.trouble("web", Trouble::ScratchFull).await;
    let guest = Guest::start(host, "web", &[SIZE], 12);
    let failed = story.begin("web").await;
    let failed = story.cluster.failing(failed.id).await;
    assert!(failed.attempts[0].failure.contains("has paused"), "{failed:?}");
    until_free(host, "web").await;
    guest.stop().await;
    story.cancel(failed.id).await;
    let made = story.back_up("web").await;
    assert_eq!(read(&made), ["changes"]);
    story
        .assert_has(&made, &host.moment("web").await, "after a pause")
        .await;
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_bitmap_that_cannot_be_removed_fails_no_backup() {
    let story = Story::new(&[("web", &[SIZE])]).await;
    story.back_up("web").await;
    story.host.trouble("web", Trouble::KeepsBitmaps).await;
    let made = story.back_up("web").await;
    assert_eq!(read(&made), ["changes"]);
    // The next one removes it.
    story.host.calm("web").await;
    let made = story.back_up("web").await;
    assert_eq!(read(&made), ["changes"]);
    story.until_one_mark("web").await;
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_point_claims_no_more_than_the_guest_agent_did() {
    let story = Story::new(&[("web", &[SIZE])]).await;
    for (agent, consistency, why) in [
        (Agent::Silent, "crash", "not connected"),
        (Agent::Thaws, "crash", "only 0 still were"),
        (Agent::Obeys, "filesystem", "no hook"),
        (Agent::SlowWindows, "filesystem", "no hook"),
    ] {
        story.host.set_agent("web", agent).await;
        let made = story.back_up("web").await;
        let point = story.point(&made).await;
        assert_eq!(point.consistency, consistency, "{agent:?}");
        assert!(point.reason.contains(why), "{agent:?}: {}", point.reason);
    }
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_machine_that_somebody_paused_is_backed_up_and_stays_paused() {
    let story = Story::new(&[("web", &[SIZE])]).await;
    let host = &story.host;
    write(host, "web", &[SIZE], &mut Random::seeded(9)).await;
    let machine = host.machines().await.unwrap()[0];
    host.suspend(machine).await.unwrap();
    // In a paused machine no agent answers.
    host.set_agent("web", Agent::Silent).await;
    let made = story.back_up("web").await;
    let point = story.point(&made).await;
    assert_eq!(point.consistency, "crash");
    assert!(point.reason.contains("paused"), "{}", point.reason);
    story.assert_has(&made, &host.now("web").await, "paused").await;
    let state = host.state(machine).await.unwrap();
    assert!(matches!(state, VmRunState::Paused(_)), "{state:?}");
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_rule_protects_a_new_machine_until_a_person_unprotects_it() {
    let story = Story::unprotected(Bitmaps::Memory, &[("web-1", &[SIZE]), ("db", &[SIZE])]).await;
    let spec = v1::PolicySpec {
        name: String::from("nightly"),
        schedule: String::from("daily 02:00"),
        retention: String::from("last 10"),
        ..Default::default()
    };
    story.make_policy(spec).await;
    let rule = v1::Rule {
        name: String::from("web"),
        pattern: String::from("web-*"),
        policy: String::from("nightly"),
        vault: String::from("main"),
        ..Default::default()
    };
    let request = story.cluster.ask(v1::AddRuleRequest {
        idempotency_key: key(),
        rule: Some(rule),
    });
    story.cluster.admin.clone().add_rule(request).await.unwrap();
    story.until_it_stands("web-1", "protected").await;
    story.until_it_stands("db", "new").await;
    assert_eq!(story.item("web-1").await.spec.unwrap().policy, "nightly");

    let request = story.cluster.ask(v1::UnprotectItemRequest {
        idempotency_key: key(),
        name: String::from("web-1"),
        ..Default::default()
    });
    story.cluster.admin.clone().unprotect_item(request).await.unwrap();
    story.until_it_stands("web-1", "unprotected").await;
    // The leader looks for new machines every second.
    tokio::time::sleep(Duration::from_secs(3)).await;
    story.until_it_stands("web-1", "unprotected").await;
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_is_made_anew_with_the_disks_of_its_point() {
    let story = Story::new(&[("web", &[SIZE, SIZE])]).await;
    let random = &mut Random::seeded(5);
    for _ in 0..4 {
        write(&story.host, "web", &[SIZE, SIZE], random).await;
    }
    let point = story.back_up("web").await.point;
    let folder = story.cluster.path("web-2");
    let restore = async |name: &str, folder: &Path| {
        let machine = v1::MachineTarget {
            name: name.to_owned(),
            start: true,
            ..Default::default()
        };
        let request = v1::StartRestoreRequest {
            idempotency_key: key(),
            point: point.clone(),
            host: String::from("w1"),
            path: folder.display().to_string(),
            machine: Some(machine),
            ..Default::default()
        };
        let request = story.cluster.ask(request);
        let started = story.cluster.admin.clone().start_restore(request).await;
        started.unwrap().into_inner()
    };
    let job = restore("web-2", &folder).await;
    story.cluster.done(job).await;

    let (made, started) = story.host.made().await;
    let [machine] = &made[..] else { panic!("{made:?}") };
    let machine = Domain::of(machine).unwrap();
    assert_eq!((machine.name.as_str(), &started[..]), ("web-2", &[machine.machine][..]));
    assert_eq!(story.host.tpm(machine.machine), "web");
    let moment = story.host.moment("web").await;
    assert_eq!(machine.disks.len(), moment.len());
    for (disk, bytes) in machine.disks.iter().zip(&moment) {
        let image = disk.image.as_ref().unwrap();
        assert!(
            Path::new(image).starts_with(&folder) && disk.format == "qcow2",
            "{disk:?}"
        );
        assert!(content(image) == *bytes, "{image} is not the disk of that moment");
    }
    let mode = std::fs::metadata(&folder).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o711, "QEMU passes it as another user");

    // The old machine is still there, so nothing is written.
    let other = story.cluster.path("other");
    let job = restore("web", &other).await;
    let failed = story.cluster.failing(job.id).await;
    assert!(failed.attempts[0].failure.contains("already has VM web"), "{failed:?}");
    assert!(!other.exists());
    story.end().await;
}

/// What the guest sees of an image.
fn content(image: &str) -> Vec<u8> {
    let raw = format!("{image}.raw");
    let made = Command::new("qemu-img")
        // Without a lock: the worker may be changing its header.
        .args(["convert", "-U", "-O", "raw", image, &raw])
        .status();
    assert!(made.unwrap().success());
    std::fs::read(raw).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_guest_goes_on_when_its_worker_is_gone() {
    for pause in [0, 300] {
        let story = Story::new(&[("web", &[SIZE])]).await;
        let guest = Guest::start(&story.host, "web", &[SIZE], 3);
        story.begin("web").await;
        until_begun(&story.host, "web").await;
        tokio::time::sleep(Duration::from_millis(pause)).await;
        story.worker.running.abort();
        until_free(&story.host, "web").await;
        guest.stop().await;
        story.cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_guest_goes_on_when_its_guard_is_gone() {
    for pause in [0, 300] {
        let story = Story::new(&[("web", &[SIZE])]).await;
        let guest = Guest::start(&story.host, "web", &[SIZE], 4);
        story.begin("web").await;
        until_begun(&story.host, "web").await;
        tokio::time::sleep(Duration::from_millis(pause)).await;
        story.host.kill_guards().await;
        until_free(&story.host, "web").await;
        guest.stop().await;
        story.end().await;
    }
}
