//! Machines that start at once, on a served recovery point. Whatever dies meanwhile, a disk has the data of its point, and all that its guest has written since.

use std::path::PathBuf;

use bytes::{Bytes, BytesMut};
use tresor_testkit::wait::Wait;
use tresor_testkit::wait::limit;
use tresor_tests::machine::ByHand;
use tresor_worker::live::hypervisor::StreamProgress;

use super::*;

/// A disk of which half has data.
const SIZES: [usize; 2] = [SIZE, SIZE];

/// Who is killed while data are moved.
#[derive(Debug, Clone, Copy)]
enum Victim {
    Server,
    Worker,
    Machine,
}

const VICTIMS: [Victim; 3] = [Victim::Server, Victim::Worker, Victim::Machine];

/// Asks for a machine that starts at once from a point.
fn start(cluster: &Cluster, name: &str, point: &str) -> v1::StartRestoreRequest {
    let machine = v1::MachineTarget {
        name: name.to_owned(),
        start: true,
        ..Default::default()
    };
    v1::StartRestoreRequest {
        idempotency_key: key(),
        point: point.to_owned(),
        host: String::from("w1"),
        path: cluster.path(name).display().to_string(),
        machine: Some(machine),
        start_now: true,
        ..Default::default()
    }
}

impl Story {
    /// A story with a point, and what its disks have.
    async fn with_point() -> (Self, String, Vec<Vec<u8>>) {
        let story = Self::new(&[("web", &SIZES)]).await;
        let random = &mut Random::seeded(11);
        for disk in 0..SIZES.len() {
            story.host.write("web", disk, 4096, random.bytes(SIZE / 2)).await;
            write(&story.host, "web", &SIZES, random).await;
        }
        let point = story.back_up("web").await.point;
        let moment = story.host.moment("web").await;
        (story, point, moment)
    }

    /// Starts a machine from a point, and waits until it runs.
    async fn start_at_once(&self, name: &str, point: &str) -> v1::Job {
        let request = self.cluster.ask(start(&self.cluster, name, point));
        let started = self.cluster.admin.clone().start_restore(request).await;
        let runs = tokio::time::timeout(limit(PATIENCE), self.host.until_runs(name));
        runs.await.unwrap();
        started.unwrap().into_inner()
    }

    fn image(&self, name: &str, disk: &str) -> PathBuf {
        self.cluster.path(name).join(format!("{disk}.qcow2"))
    }

    /// Waits until an image names what is below it, or does not.
    async fn until_it_needs_more(&self, image: &Path, needs: bool) {
        let wait = Wait::begin().every(PAUSE);
        loop {
            let head = std::fs::read(image).unwrap();
            if head[8..16].iter().any(|byte| *byte != 0) == needs {
                return;
            }
            wait.tick(format!("{}: {needs}", image.display())).await;
        }
    }

    /// Waits until QEMU has moved all data into the images of a machine. They stand on the point still.
    async fn until_moved(&self, name: &str) {
        let wait = Wait::begin().every(PAUSE);
        for disk in ["vda", "vdb"] {
            let image = self.image(name, disk);
            let pulled = || self.host.pulled(self.host.id(name), image.to_str().unwrap());
            while pulled().await.unwrap() != Some(StreamProgress::All) {
                wait.tick(format!("{}", image.display())).await;
            }
        }
    }

    /// Gives a job up: somebody cancels it until nobody hears of its worker any more.
    async fn give_up(&self, id: u64) {
        let wait = Wait::begin().every(10 * PAUSE);
        loop {
            let request = self.cluster.ask(v1::CancelJobRequest {
                idempotency_key: key(),
                id,
            });
            let cancelled = self.cluster.admin.clone().cancel_job(request).await;
            if cancelled.is_ok_and(|job| job.get_ref().state == "cancelled") {
                return;
            }
            wait.tick("its worker is gone").await;
        }
    }

    /// The disks of a machine are complete without anything else.
    async fn assert_complete(&self, name: &str, job: v1::Job) {
        self.cluster.done(job).await;
        let now = self.host.now(name).await;
        self.host.power_off(name).await;
        for (disk, bytes) in ["vda", "vdb"].into_iter().zip(now) {
            let image = self.image(name, disk);
            self.until_it_needs_more(&image, false).await;
            assert!(
                content(image.to_str().unwrap()) == bytes,
                "{name} has lost something of {disk}"
            );
        }
    }

    /// Why a file is not backed up.
    async fn refused_file(&self, path: &Path) -> String {
        let disk = v1::AdminDisk {
            name: String::from("vda"),
            path: path.display().to_string(),
            format: String::new(),
        };
        let spec = v1::ItemSpec {
            name: String::from("file"),
            vault: String::from("main"),
            host: String::from("w1"),
            disks: vec![disk],
            ..Default::default()
        };
        let request = self.cluster.ask(v1::StartBackupRequest {
            idempotency_key: key(),
            item: String::from("file"),
            vault: String::from("main"),
            spec: Some(spec),
            ..Default::default()
        });
        let job = self.cluster.admin.clone().start_backup(request).await;
        let failed = self.cluster.failing(job.unwrap().into_inner().id).await;
        failed.attempts[0].failure.clone()
    }

    /// Starts a machine from a point, and kills somebody after a time. Its disks have all that its guest has written.
    async fn survives(&mut self, (name, point): (&str, &str), victim: Victim, after: Duration) {
        let job = self.start_at_once(name, point).await;
        let guest = Guest::start(&self.host, name, &SIZES, 13);
        tokio::time::sleep(after).await;
        match victim {
            Victim::Server => self.servers.kill(),
            Victim::Worker => self.restart_worker().await,
            Victim::Machine => {}
        }
        guest.stop().await;
        if matches!(victim, Victim::Machine) {
            // What a guest has flushed is there after a crash, and so is what it has not read yet. Nobody has to wait for the worker.
            self.host.flush(self.host.id(name)).await.unwrap();
            let before = self.host.now(name).await;
            self.host.kill(name).await;
            self.host.start(name).await;
            assert!(self.host.now(name).await == before, "{name}");
        }
        self.assert_complete(name, job).await;
    }

    async fn restart_worker(&mut self) {
        self.stop_worker().await;
        self.start_worker();
    }

    async fn stop_worker(&mut self) {
        self.worker.stop.cancel();
        (&mut self.worker.running).await.unwrap();
    }

    fn start_worker(&mut self) {
        let works = (Some(self.host.config()), Some(self.servers.apart()));
        let folder = self.cluster.path("w1");
        self.worker = self.cluster.start_with(&folder, "w1", &self.membership, works);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_machine_works_before_its_disks_are_there() {
    let (story, point, moment) = Story::with_point().await;
    let job = story.start_at_once("copy", &point).await;
    assert!(story.host.now("copy").await == moment, "the guest sees its point");
    let guest = Guest::start(&story.host, "copy", &SIZES, 12);
    let done = story.cluster.done(job.clone()).await;
    guest.stop().await;
    assert_eq!(done.report.unwrap().disks.len(), 2);
    story.assert_complete("copy", job).await;
    let wait = Wait::begin().every(PAUSE);
    while story.servers.count() > 0 {
        wait.tick("nothing needs the point any more").await;
    }

    // Its disks are those of a machine now, and nobody restores them by leaving them as they are.
    let request = || story.cluster.ask(start(&story.cluster, "copy", &point));
    let planned = story.cluster.admin.clone().plan_restore(request()).await;
    let again = story.cluster.admin.clone().start_restore(request()).await;
    let failed = story.cluster.failing(again.unwrap().into_inner().id).await;
    let why = &failed.attempts[0].failure;
    assert!(why.contains("vda.qcow2 exists already"), "{why}");
    assert_eq!(planned.unwrap().into_inner().refused, *why);
    story.end().await;
}

/// The process that serves the point may die just when QEMU connects to it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_machine_that_does_not_start_is_started_again_by_the_same_attempt() {
    let story = Story::new(&[("web", &[SIZE])]).await;
    write(&story.host, "web", &[SIZE], &mut Random::seeded(16)).await;
    let point = story.back_up("web").await.point;
    story.host.refuse_start();
    let job = story.start_at_once("copy", &point).await;
    let (_, started) = story.host.made().await;
    let job = story.job(job.id).await;
    assert_eq!(started, [story.host.id("copy"); 2], "{:?}", job.attempts);
    let failed = job.attempts.iter().find(|attempt| !attempt.failure.is_empty());
    assert_eq!(failed, None);
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_guest_loses_nothing_whoever_dies() {
    let (mut story, point, _) = Story::with_point().await;
    for victim in VICTIMS {
        let name = format!("{victim:?}");
        let after = Duration::from_millis(300);
        story.survives((&name, &point), victim, after).await;
    }
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_guest_loses_nothing_whoever_dies_at_any_moment() {
    const ROUNDS: usize = 40;
    let (mut story, point, _) = Story::with_point().await;
    let seed = std::process::id().into();
    eprintln!("the seed is {seed}");
    let mut random = Random::seeded(seed);
    for round in 0..ROUNDS {
        let (victim, after) = (*random.pick(&VICTIMS), Duration::from_millis(random.below(3000)));
        eprintln!("round {round}: {victim:?} after {after:?}");
        let name = format!("copy{round}");
        story.survives((&name, &point), victim, after).await;
    }
    story.end().await;
}

/// At the end QEMU has moved all data, and has in memory where they are.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_machine_that_dies_at_the_end_of_the_move_can_be_started_at_once() {
    let (story, point, moment) = Story::with_point().await;
    let job = story.start_at_once("copy", &point).await;
    story.host.trouble("copy", Trouble::KeepsMemory).await;
    story.until_moved("copy").await;
    story.host.kill("copy").await;
    story.host.start("copy").await;
    assert!(story.host.now("copy").await == moment, "the guest reads zeros");
    story.host.calm("copy").await;
    story.assert_complete("copy", job).await;
    story.end().await;
}

/// `virsh blockpull` has QEMU forget what an image stands on, before it has written where the image's data are.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_disks_that_have_let_their_point_go_too_early_get_it_again() {
    let (story, point, moment) = Story::with_point().await;
    let job = story.start_at_once("copy", &point).await;
    story.host.trouble("copy", Trouble::KeepsMemory).await;
    // Whoever gives the job up now does not leave the machine alone.
    story.cancel(job.id).await;
    story.until_moved("copy").await;
    let images = ["vda", "vdb"].map(|disk| story.image("copy", disk));
    for image in &images {
        let let_go = story.host.let_go(story.host.id("copy"), image.to_str().unwrap());
        let_go.await.unwrap();
        story.until_it_needs_more(image, false).await;
    }
    story.host.kill("copy").await;
    story.host.calm("copy").await;
    for image in &images {
        story.until_it_needs_more(image, true).await;
    }
    // Nobody backs up an image that has only a part of its disk.
    let refused = story.refused_file(&images[0]).await;
    assert!(refused.contains("moved from a recovery point"), "{refused}");
    story.host.start("copy").await;
    assert!(story.host.now("copy").await == moment);
    let done = story.cluster.done(job.clone()).await;
    assert!(
        done.attempts.iter().all(|attempt| attempt.failure != "cancelled"),
        "{done:?}"
    );
    story.assert_complete("copy", job).await;
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_the_same_restore_goes_on_with_a_machine_whose_job_was_given_up() {
    let (mut story, point, _) = Story::with_point().await;
    let given_up = story.start_at_once("copy", &point).await;
    // So its disks need the point for longer than their worker is there.
    story.host.trouble("copy", Trouble::KeepsMemory).await;
    let guest = Guest::start(&story.host, "copy", &SIZES, 15);
    story.until_moved("copy").await;
    story.stop_worker().await;
    story.give_up(given_up.id).await;
    story.host.calm("copy").await;
    story.start_worker();
    let job = story.start_at_once("copy", &point).await;
    assert_ne!(job.id, given_up.id);
    story.cluster.done(job.clone()).await;
    guest.stop().await;
    story.assert_complete("copy", job).await;
    story.end().await;
}

/// A cluster whose only worker has no libvirt, with a point of one disk. Answers what that has.
async fn without_libvirt() -> (Cluster, Worker, Servers, Vec<u8>) {
    let (cluster, servers) = (Cluster::found().await, Servers::start());
    let membership = cluster.join("w1").await;
    let works = (None, Some(servers.apart()));
    let worker = cluster.start_with(&cluster.path("w1"), "w1", &membership, works);
    cluster.make_vault().await;
    let file = cluster.path("web.img");
    let bytes = Random::seeded(14).bytes(SIZE);
    std::fs::write(&file, &bytes).unwrap();
    cluster.back_up("w1", &file).await;
    (cluster, worker, servers, bytes)
}

/// Waits until a job is so.
async fn until(cluster: &Cluster, id: u64, is_so: impl Fn(&v1::Job) -> bool) -> v1::Job {
    let wait = Wait::begin().every(PAUSE);
    loop {
        let request = cluster.ask(v1::GetJobRequest { id });
        let job = cluster.admin.clone().get_job(request).await.unwrap().into_inner();
        if is_so(&job) {
            return job;
        }
        wait.tick(format!("{job:?}")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_instant_recovery_is_serving_once_its_images_exist() {
    let (cluster, worker, _servers, _) = without_libvirt().await;
    let request = cluster.ask(start(&cluster, "copy", "web"));
    let job = cluster.admin.clone().start_restore(request).await.unwrap().into_inner();
    let job = until(&cluster, job.id, |job| !job.served.is_empty()).await;
    assert!(job.stage.starts_with("serving"), "{job:?}");
    worker.stop().await;
    cluster.stop().await;
}

/// The parts of 64 KiB that a trace has.
fn traced(folder: &Path) -> Vec<u32> {
    let traces: Vec<_> = std::fs::read_dir(folder).unwrap().collect();
    let [Ok(trace)] = &traces[..] else { panic!("{traces:?}") };
    let trace = std::fs::read(trace.path()).unwrap();
    let numbers = trace.strip_prefix(b"TRESORTRACE\x01").unwrap().as_chunks::<4>().0;
    numbers.iter().map(|number| u32::from_le_bytes(*number)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_machine_without_libvirt_loses_no_write_while_its_job_says_how_far_its_disk_is() {
    /// The guest reads so much here and there, as machines do when they boot.
    const READ: usize = 100 << 10;
    const APART: usize = 512 << 10;
    /// Whole clusters of its image.
    const WRITTEN: usize = 128 << 10;
    /// Bytes a second, so that the disk needs the point for most of a minute.
    const SLOWLY: u64 = 512 << 10;
    let (cluster, worker, _servers, mut bytes) = without_libvirt().await;
    let request = cluster.ask(start(&cluster, "copy", "web"));
    let job = cluster.admin.clone().start_restore(request).await.unwrap().into_inner();
    let told = until(&cluster, job.id, |job| !job.served.is_empty()).await;
    let image = PathBuf::from(&told.served[0].address);
    let machine = ByHand::start(&image, SLOWLY).await;
    for place in (0..SIZE).step_by(APART) {
        let read = machine.guest().read(place as u64, BytesMut::zeroed(READ)).await;
        assert!(
            read.unwrap()[..] == bytes[place..place + READ],
            "the guest sees its point"
        );
    }

    let is_on_its_way = |job: &v1::Job| job.bytes_done > 0 && job.bytes_done < job.bytes_total;
    until(&cluster, job.id, is_on_its_way).await;
    let places = [0, SIZE - APART];
    for place in places {
        bytes[place..place + WRITTEN].fill(7);
        let written = vec![Bytes::from(vec![7; WRITTEN])];
        machine.guest().write(place as u64, written).await.unwrap();
    }
    machine.guest().flush().await.unwrap();
    machine.kill().await;

    // The person starts it again, and this time nothing holds QEMU up.
    let machine = ByHand::start(&image, 0).await;
    for place in places {
        let read = machine.guest().read(place as u64, BytesMut::zeroed(WRITTEN)).await;
        assert!(
            read.unwrap()[..] == bytes[place..place + WRITTEN],
            "the guest has lost a write"
        );
    }
    cluster.done(job).await;
    // Everything is in the image already.
    machine.kill().await;
    assert_eq!(std::fs::read(&image).unwrap()[8..16], [0; 8], "nothing is below it");
    assert!(content(image.to_str().unwrap()) == bytes, "the disk has lost something");

    // QEMU has read all of the disk meanwhile. The next boot needs what the guest has read.
    let parts = traced(&cluster.path("w1").join("traces"));
    assert!(parts.len() > 80 && parts.iter().all(|part| part % 8 < 2), "{parts:?}");
    worker.stop().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_refuses_the_format_that_its_job_refuses_in_the_same_words() {
    let (cluster, worker, _servers, _) = without_libvirt().await;
    let request = |format: &str| {
        cluster.ask(v1::StartRestoreRequest {
            format: format.to_owned(),
            ..start(&cluster, "copy", "web")
        })
    };
    let admin = || cluster.admin.clone();
    let planned = admin().plan_restore(request("")).await.unwrap().into_inner();
    assert_eq!(planned.refused, "");
    let planned = admin().plan_restore(request("raw")).await.unwrap().into_inner();
    let job = admin().start_restore(request("raw")).await.unwrap().into_inner();
    let failed = cluster.failing(job.id).await;
    let last = &failed.attempts[0];
    assert_eq!((&planned.refused, &planned.hint), (&last.failure, &last.hint));
    assert!(planned.refused.contains("qcow2"), "{planned:?}");
    worker.stop().await;
    cluster.stop().await;
}
