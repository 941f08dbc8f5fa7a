//! A host with machines that run, without libvirt and without guests: `qemu-storage-daemon` has QEMU's whole block layer with its dirty bitmaps, and a writable
//! export plays the guest.
//!
//! What libvirt does in a backup, [`Host`] does over the daemon's QMP: in the same order, with the same refusals. It keeps what each guest had on its disks at the
//! moment of its last backup, to compare points with.

mod by_hand;
mod daemon;
mod domain;
mod libvirt;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::AbortHandle;
use tresor_testkit::wait::Wait;
use tresor_vocabulary::ids::MachineId;
use tresor_worker::live::domain::{Domain, DomainDisk};
use tresor_worker::live::hypervisor::{Hypervisor as _, HypervisorError};
use tresor_worker::live::xml::Element;
use tresor_worker::live::{Bitmaps, LiveConfig};

pub use by_hand::ByHand;
pub use daemon::Daemon;
use daemon::{PAUSE, create, run, size, text};
use domain::{Disk, Machine};
use libvirt::Tasks;

/// How the guest agent of a machine behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Agent {
    /// It freezes and thaws.
    Obeys,
    /// It does not answer.
    Silent,
    /// It freezes, and thaws by itself at once, as Windows does after ten seconds.
    Thaws,
    /// It runs on Windows, and needs more than a minute to freeze.
    SlowWindows,
}

/// What goes wrong with the next backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    /// The job does not begin.
    Refused,
    /// It begins, and fails then.
    AfterBeginning,
    /// It ends before anybody connects, and its server stays without exports.
    EndsAtOnce,
    /// No bitmap can be removed. It lasts until [`Host::calm`].
    KeepsBitmaps,
    /// Somebody puts a snapshot above the disks just before the job begins. It lasts until [`Host::calm`].
    LateSnapshot,
    /// The disks have an I/O thread, in a QEMU of this major version.
    IoThread {
        /// The version.
        qemu: u32,
    },
    /// The guest writes between any two steps of a backup, each time to another segment.
    WritesBetween {
        /// The number of the next write.
        next: usize,
    },
    /// Nothing can be written to the scratch files. So the machine pauses as soon as the guest overwrites something.
    ScratchFull,
    /// What QEMU has in memory of its images stays there.
    KeepsMemory,
    /// Somebody has ended the job, and QEMU shows the disks for a moment longer. It lasts until [`Host::calm`].
    JobIsGone,
}

/// Where libvirt has the state of a machine's TPM.
fn tpm(folder: &Path, machine: MachineId) -> PathBuf {
    let folder = folder.join("swtpm").join(machine.to_string());
    folder.join("tpm2/tpm2-00.permall")
}

/// Makes what libvirt has of a machine that runs here. Answers the folder in which QEMU may make files.
fn take_in(host: &Path, name: &str, machine: MachineId) -> PathBuf {
    let run = host.join("run").join(format!("domain-1-{name}"));
    let tpm = tpm(host, machine);
    for folder in [run.as_path(), tpm.parent().unwrap()] {
        std::fs::create_dir_all(folder).unwrap();
    }
    std::fs::write(&tpm, name).unwrap();
    run
}

/// What a machine calls its disks: `vda`, `vdb`, …
fn target(disk: usize) -> String {
    format!("vd{}", char::from(b'a' + u8::try_from(disk).unwrap()))
}

/// Machines by their names.
type Machines = BTreeMap<String, (MachineId, Arc<Mutex<Machine>>)>;

/// A host whose machines are played.
#[derive(Debug)]
pub struct Host {
    folder: tempfile::TempDir,
    machines: std::sync::Mutex<Machines>,
    /// Definitions of machines that were made, and the machine of each start.
    made: Mutex<(Vec<Element>, Vec<MachineId>)>,
    /// The next start fails.
    refuses_start: AtomicBool,
    /// The copies that were started paused, and whether such a start fails.
    rehearsed: std::sync::Mutex<(Vec<Element>, bool)>,
    guards: Mutex<Vec<AbortHandle>>,
    bitmaps: Bitmaps,
    saved: Mutex<Vec<MachineId>>,
    /// The VMs that libvirt starts at boot.
    pub autostart: Mutex<BTreeSet<MachineId>>,
    /// Undefined VMs that still run.
    transient: Mutex<BTreeSet<MachineId>>,
    /// Whether every new definition becomes a played VM.
    pub plays_all: AtomicBool,
    /// QEMU refuses to stream, so a VM keeps reading from its point.
    pub refuses_streams: AtomicBool,
    /// The host says that it lacks a bridge, and starts no VM in a failover.
    pub lacks_bridge: AtomicBool,
    /// Guests and guards run here, because they outlive a worker's runtime.
    runtime: tokio::runtime::Handle,
}

impl Host {
    /// Machines by name, each with disks of these sizes. All of them run.
    pub async fn new(bitmaps: Bitmaps, machines: &[(&str, &[usize])]) -> Arc<Self> {
        let folder = tempfile::tempdir().unwrap();
        let mut there = Machines::new();
        for (name, sizes) in machines {
            let id = MachineId::random();
            let own = folder.path().join(name);
            std::fs::create_dir(&own).unwrap();
            let disk = |(number, size): (usize, &usize)| {
                let target = target(number);
                let image = own.join(format!("{target}.qcow2"));
                create(&image, *size);
                Disk {
                    target,
                    image,
                    bytes: vec![0; *size],
                    guest: None,
                    is_shared: false,
                }
            };
            let mut machine = Machine {
                id,
                name: (*name).to_owned(),
                disks: sizes.iter().enumerate().map(disk).collect(),
                folder: own,
                run: take_in(folder.path(), name, id),
                daemon: None,
                agent: Agent::Obeys,
                frozen: 0,
                paused: None,
                job: None,
                other_job: None,
                other_job_seen: 0,
                trouble: None,
                moment: Vec::new(),
                metadata: None,
            };
            machine.start().await;
            there.insert((*name).to_owned(), (id, Arc::new(Mutex::new(machine))));
        }
        Arc::new(Self {
            folder,
            machines: std::sync::Mutex::new(there),
            made: Mutex::default(),
            refuses_start: AtomicBool::new(false),
            rehearsed: Default::default(),
            guards: Mutex::default(),
            bitmaps,
            saved: Mutex::default(),
            autostart: Mutex::default(),
            transient: Mutex::default(),
            plays_all: AtomicBool::new(false),
            refuses_streams: AtomicBool::new(false),
            lacks_bridge: AtomicBool::new(false),
            runtime: tokio::runtime::Handle::current(),
        })
    }

    /// The state of a machine's TPM. Of those that run here it is their name.
    pub fn tpm(&self, machine: MachineId) -> String {
        std::fs::read_to_string(tpm(self.folder.path(), machine)).unwrap()
    }

    /// Definitions of machines that somebody made here, and the machine of each start, also of those that failed.
    pub async fn made(&self) -> (Vec<Element>, Vec<MachineId>) {
        self.made.lock().await.clone()
    }

    /// What a worker of this host is told. Its guards are tasks, which outlive the worker's.
    pub fn config(self: &Arc<Self>) -> LiveConfig {
        LiveConfig {
            hypervisor: Some(Arc::clone(self) as _),
            guards: Arc::new(Tasks(Arc::clone(self))),
            folders: self.folder.path().join("run"),
            scratch: None,
            scratch_free: 0,
            job_max: Duration::from_secs(3600),
            freeze_max: None,
            bitmaps: self.bitmaps,
            secrets: tresor_worker::live::secrets::SecretFolders {
                given: self.folder.path().join("given"),
                own: self.folder.path().join("secrets"),
            },
            shared: self.folder.path().to_owned(),
            providers: self.folder.path().join("providers"),
            offers: self.folder.path().join("offers"),
        }
    }

    /// Has a machine that was defined here, which is off.
    fn take_over(&self, domain: &Domain, metadata: Option<Element>) {
        let own = self.folder.path().join(&domain.name);
        let run = self.folder.path().join("run").join(format!("domain-1-{}", domain.name));
        for folder in [&own, &run] {
            std::fs::create_dir_all(folder).unwrap();
        }
        let disk = |disk: &DomainDisk| {
            let image = PathBuf::from(disk.image.as_ref().unwrap());
            Disk {
                target: disk.target.clone(),
                bytes: vec![0; size(&image)],
                image,
                guest: None,
                is_shared: false,
            }
        };
        let machine = Machine {
            id: domain.machine,
            name: domain.name.clone(),
            disks: domain.disks.iter().map(disk).collect(),
            folder: own,
            run,
            daemon: None,
            agent: Agent::Obeys,
            frozen: 0,
            paused: None,
            job: None,
            other_job: None,
            other_job_seen: 0,
            trouble: None,
            moment: Vec::new(),
            metadata,
        };
        let known = (domain.machine, Arc::new(Mutex::new(machine)));
        self.there().entry(domain.name.clone()).or_insert(known);
    }

    /// Waits until a machine runs that somebody makes here.
    pub async fn until_runs(&self, name: &str) {
        let wait = Wait::begin().every(PAUSE);
        loop {
            let found = self.there().get(name).map(|(_, machine)| Arc::clone(machine));
            if let Some(machine) = found
                && machine.lock().await.daemon.is_some()
            {
                return;
            }
            wait.tick("the machine runs").await;
        }
    }

    /// Whether the host has a VM, and it is on.
    pub async fn runs(&self, name: &str) -> bool {
        self.running(name).await.is_some()
    }

    async fn running(&self, name: &str) -> Option<OwnedMutexGuard<Machine>> {
        let machine = Arc::clone(&self.there().get(name)?.1);
        Some(machine.lock_owned().await).filter(|machine| machine.daemon.is_some())
    }

    /// The first disk of a VM, if that is on.
    pub async fn live_disk(&self, name: &str) -> Option<Vec<u8>> {
        Some(self.running(name).await?.disks[0].bytes.clone())
    }

    /// The guest writes to its first disk and syncs. Returns false if it is off or paused.
    pub async fn write_durably(&self, name: &str, offset: usize, data: Vec<u8>) -> bool {
        let Some(mut machine) = self.running(name).await.filter(|machine| machine.paused.is_none()) else {
            return false;
        };
        assert!(machine.write(0, offset, &data.into()).await);
        machine.disks[0].guest.as_ref().unwrap().flush().await.is_ok()
    }

    /// The host loses power.
    pub async fn cut_power(&self) {
        self.kill_guards().await;
        let machines = Vec::from_iter(self.there().values().map(|(id, _)| *id));
        for machine in machines {
            let _ = self.destroy(machine).await;
        }
        // A boot empties the directories of running VMs.
        for folder in std::fs::read_dir(self.folder.path().join("run")).into_iter().flatten() {
            for file in std::fs::read_dir(folder.as_ref().unwrap().path()).into_iter().flatten() {
                let _ = std::fs::remove_file(file.unwrap().path());
            }
        }
    }

    /// The directory with the host's files.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The UUID of a machine.
    pub fn id(&self, name: &str) -> MachineId {
        self.there()[name].0
    }

    fn there(&self) -> std::sync::MutexGuard<'_, Machines> {
        self.machines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn by_name(&self, name: &str) -> OwnedMutexGuard<Machine> {
        let machine = Arc::clone(&self.there()[name].1);
        machine.lock_owned().await
    }

    async fn by_id(&self, machine: MachineId) -> Result<OwnedMutexGuard<Machine>, HypervisorError> {
        let found = self.there().values().find(|(id, _)| *id == machine).cloned();
        match found {
            Some((_, found)) => Ok(found.lock_owned().await),
            None => Err(HypervisorError::Gone { machine }),
        }
    }

    /// The guest writes to its first disk, or a later one. It waits while it is held. If the machine pauses because of this write, QEMU tries it again afterwards.
    pub async fn write(&self, name: &str, disk: usize, offset: usize, data: Vec<u8>) {
        let data = Bytes::from(data);
        let wait = Wait::begin().every(PAUSE);
        loop {
            let mut machine = self.by_name(name).await;
            let is_free = machine.frozen == 0 && machine.paused.is_none();
            if is_free && machine.write(disk, offset, &data).await {
                return;
            }
            drop(machine);
            wait.tick("the guest can write").await;
        }
    }

    /// What the disks of a machine had when its last backup began.
    pub async fn moment(&self, name: &str) -> Vec<Vec<u8>> {
        self.by_name(name).await.moment.clone()
    }

    /// What they have now.
    pub async fn now(&self, name: &str) -> Vec<Vec<u8>> {
        let machine = self.by_name(name).await;
        machine.disks.iter().map(|disk| disk.bytes.clone()).collect()
    }

    /// Has the guest agent of a machine behave so.
    pub async fn set_agent(&self, name: &str, agent: Agent) {
        self.by_name(name).await.agent = agent;
    }

    /// Lets the next backup of a machine fail.
    pub async fn trouble(&self, name: &str, trouble: Trouble) {
        self.by_name(name).await.trouble = Some(trouble);
    }

    /// Lets the next start of a machine fail, whichever it is.
    pub fn refuse_start(&self) {
        self.refuses_start.store(true, Ordering::Relaxed);
    }

    /// Whether the start of a paused copy fails from now on.
    pub fn refuse_rehearsals(&self, refuses: bool) {
        self.rehearsed.lock().unwrap().1 = refuses;
    }

    /// The definitions of all paused copies so far.
    pub fn rehearsed(&self) -> Vec<Element> {
        self.rehearsed.lock().unwrap().0.clone()
    }

    /// Pauses a machine as QEMU does after an I/O error.
    pub async fn pause_by_error(&self, name: &str) {
        let mut machine = self.by_id(self.id(name)).await.unwrap();
        machine.paused = Some(tresor_worker::live::hypervisor::PauseReason::IoError);
    }

    /// Nothing more goes wrong with a machine.
    pub async fn calm(&self, name: &str) {
        self.by_name(name).await.trouble = None;
    }

    /// Kills all guards that look after machines here.
    pub async fn kill_guards(&self) {
        for guard in self.guards.lock().await.drain(..) {
            guard.abort();
        }
    }

    /// Somebody else has a job on a machine, such as a migration; none: it has ended. Answers the one that was there until now.
    pub async fn set_other_job(&self, name: &str, job: Option<&str>) -> Option<String> {
        let mut machine = self.by_name(name).await;
        std::mem::replace(&mut machine.other_job, job.map(str::to_owned))
    }

    /// How often somebody asked for the job of a machine, and heard of that of somebody else.
    pub async fn other_job_seen(&self, name: &str) -> u32 {
        self.by_name(name).await.other_job_seen
    }

    /// Installs a hook on this host: a script for `sh`. [`Self::calls`] has each of its runs, also those that fail.
    pub fn install_hook(&self, name: &str, script: &str) {
        let draft = self.folder.path().join("hook.sh");
        let noting = format!("echo \"$1 $2\" >>'{}'", self.record().display());
        std::fs::write(&draft, format!("#!/bin/sh\n{noting}\n{script}\n")).unwrap();
        // Another process writes the program: a file that a thread of this one has open for writing cannot be run.
        let hook = self.hooks().join(name);
        run("install", &["-D", "-m", "755", text(&draft), text(&hook)]);
    }

    /// What happened here around the beginning of backups, in order: `freeze`, `begin`, `thaw`, and the arguments of each hook that ran.
    pub fn calls(&self) -> Vec<String> {
        let record = std::fs::read_to_string(self.record()).unwrap_or_default();
        record.lines().map(str::to_owned).collect()
    }

    /// Adds a line to [`Self::calls`].
    fn note(&self, call: &str) {
        let record = File::options().append(true).create(true).open(self.record());
        record.unwrap().write_all(format!("{call}\n").as_bytes()).unwrap();
    }

    /// The file to which libvirt and hooks add their lines.
    fn record(&self) -> PathBuf {
        self.folder.path().join("calls.txt")
    }

    /// Where guards look for hooks.
    /// The directory of hooks.
    pub fn hooks(&self) -> PathBuf {
        self.folder.path().join("hooks")
    }

    /// Moves a machine to another host while it runs. Its images are on a storage that both have, so bitmaps in them go with it.
    pub async fn move_to(&self, name: &str, other: &Self) {
        let mut machine = self.by_name(name).await;
        assert!(machine.job.is_none(), "libvirt moves no machine that has a job");
        machine.power_off().await;
        machine.run = take_in(other.folder.path(), name, machine.id);
        machine.start().await;
        let moved = self.there().remove(name).unwrap();
        other.there().insert(name.to_owned(), moved);
    }

    /// Gives a machine this `<metadata>`, as its manager would.
    pub async fn set_metadata(&self, name: &str, metadata: Element) {
        self.by_name(name).await.metadata = Some(metadata);
    }

    /// Powers a machine off in order, which writes its bitmaps.
    pub async fn power_off(&self, name: &str) {
        self.by_name(name).await.power_off().await;
    }

    /// Kills a machine: its bitmaps are broken from then on, and what was written last may be lost.
    pub async fn kill(&self, name: &str) {
        self.by_name(name).await.has_stopped();
    }

    /// Starts a machine that is off.
    pub async fn start(&self, name: &str) {
        self.by_name(name).await.start().await;
    }

    /// Adds a disk to a machine that is off.
    pub async fn add_disk(&self, name: &str, size: usize) {
        let mut machine = self.by_name(name).await;
        let number = machine.disks.len();
        let image = machine.folder.join(format!("{}.qcow2", target(number)));
        create(&image, size);
        machine.disks.push(Disk {
            target: target(number),
            image,
            bytes: vec![0; size],
            guest: None,
            is_shared: false,
        });
    }

    /// Detaches a disk of a machine that is off. The later disks move up, and so get other targets.
    pub async fn remove_disk(&self, name: &str, disk: usize) {
        let mut machine = self.by_name(name).await;
        machine.disks.remove(disk);
        for (number, disk) in machine.disks.iter_mut().enumerate() {
            disk.target = target(number);
        }
    }

    /// Marks a disk as one that other VMs write to.
    pub async fn share_disk(&self, name: &str, disk: usize) {
        self.by_name(name).await.disks[disk].is_shared = true;
    }

    /// Gives a disk of a machine that is off another size. What is behind a smaller one is lost, and its bitmaps do not say so.
    pub async fn resize(&self, name: &str, disk: usize, size: usize) {
        let mut machine = self.by_name(name).await;
        let disk = &mut machine.disks[disk];
        let mut words = vec!["resize", "-q", "-f", "qcow2"];
        if size < disk.bytes.len() {
            words.push("--shrink");
        }
        let size_text = size.to_string();
        words.extend([text(&disk.image), &size_text]);
        run("qemu-img", &words);
        disk.bytes.resize(size, 0);
    }

    /// The image of a disk, of a machine that is off.
    pub async fn copy(&self, name: &str, disk: usize) -> Vec<u8> {
        std::fs::read(&self.by_name(name).await.disks[disk].image).unwrap()
    }

    /// Puts a copy in the place of an image, while its machine is off.
    pub async fn put_back(&self, name: &str, disk: usize, copy: &[u8]) {
        std::fs::write(&self.by_name(name).await.disks[disk].image, copy).unwrap();
    }

    /// libvirt has saved memory of a machine.
    pub async fn save(&self, name: &str) {
        self.power_off(name).await;
        self.saved.lock().await.push(self.id(name));
    }

    /// With [`Trouble::WritesBetween`], the guest writes to a new place of its first disk, unless it is held.
    async fn write_between(&self, machine: MachineId) {
        let Ok(mut machine) = self.by_id(machine).await else {
            return;
        };
        if let Some(Trouble::WritesBetween { next }) = machine
            .trouble
            .filter(|_| machine.frozen == 0 && machine.daemon.is_some())
        {
            machine.trouble = Some(Trouble::WritesBetween { next: next + 1 });
            let offset = (next << 22) % machine.disks[0].bytes.len();
            assert!(
                machine
                    .write(0, offset, &Bytes::from(next.to_le_bytes().to_vec()))
                    .await
            );
        }
    }

    /// Removes all bitmaps of a machine's disk, as somebody by hand.
    pub async fn drop_bitmaps(&self, name: &str, disk: usize) {
        let mut machine = self.by_name(name).await;
        let target = machine.disks[disk].target.clone();
        let daemon = machine.daemon.as_mut().unwrap();
        for bitmap in daemon.bitmaps(&target).into_keys() {
            let bitmap = json!({ "node": target, "name": bitmap });
            daemon.ask("block-dirty-bitmap-remove", &bitmap).unwrap();
        }
    }

    /// Names of all bitmaps on the disks of a machine, also of broken ones.
    pub async fn bitmaps(&self, name: &str) -> BTreeSet<String> {
        let mut machine = self.by_name(name).await;
        let targets: Vec<String> = machine.disks.iter().map(|disk| disk.target.clone()).collect();
        let daemon = machine.daemon.as_mut().unwrap();
        let bitmaps = targets.iter().flat_map(|target| daemon.bitmaps(target).into_keys());
        bitmaps.collect()
    }

    /// Whether a guest goes on, and its machine has no job.
    pub async fn is_free(&self, name: &str) -> bool {
        let machine = self.by_name(name).await;
        machine.frozen == 0 && machine.paused.is_none() && machine.job.is_none()
    }
}
