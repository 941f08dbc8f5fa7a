//! The backup of one VM, split into steps so that a consistency group can synchronise between them.
//!
//! ```text
//! Prepared::new ▸ hold ▸ begin ▸ release = LiveJob ▸ its disks are read ▸ all_read ▸ the point counts ▸ tidy
//! ```
//! ◆ The new bitmap exists before anything is read, and the parent's bitmap stays until the new point is committed.
//! So however an attempt ends, the next one can still be incremental.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::Instrument as _;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::disk_record::DiskRecord;
use tresor_vocabulary::ids::{ItemId, MachineId, PointId, random_bytes};
use tresor_worker_disk::source::{DiskSource, NbdSource};
use tresor_worker_host::blocking::blocking;
use tresor_worker_host::extent::Extent;
use tresor_worker_lease::port::machine::{MachineWork, VmLookupKey};
use tresor_worker_pipeline::files;

use super::attached::VmAttachments;
use super::bitmap_cleanup::{self, BitmapSelector};
use super::consistency::{QuiesceMethod, QuiesceOutcome, claim, outcome, stood_still};
use super::disk_checks::{refuse_io_threads, warnings};
use super::disk_identity;
use super::domain::{Domain, DomainDisk};
use super::encrypted_scratch::{self, EncryptedScratch};
use super::guard::client::Guard;
use super::guard::steps::{GuardMessage, GuardParameters, QuiescePolicy};
use super::guard::wire::{GuardConfig, GuardHook, GuardRequest};
use super::hypervisor::{Job, VmRunState};
use super::nodes::Nodes;
use super::plan::{DiskPlan, DiskReadMode, FullReadReason, LeftOut, Plan, plan};
use super::scratch_space::{BackupJobLimits, EarlyEndReason, check_before};
use super::snapshot::Snapshot;
use super::vm_inspection::{Parent, look};
use super::xml::Element;
use super::{LiveError, MachineConfig, bitmaps, janitor, libvirt_xml, name};
use tresor_worker_pipeline::path_guard;

/// Timeout of the query for free scratch space.
const ROOM_MAX: Duration = Duration::from_secs(20);
/// How long to wait for the guest's release, on top of the hook's timeout. After that the disks are read while the guard keeps trying.
const RELEASE_MAX: Duration = Duration::from_secs(30);
/// How long to wait for the job to end. After that the guard keeps trying.
const END_MAX: Duration = Duration::from_secs(120);
/// Attempts, and the pause between them, to confirm that the job still exists after the last read.
const ASKS_MAX: u32 = 3;
const ASK_AGAIN: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub struct VmBackupSpec<'a> {
    pub machine: MachineId,
    pub work: &'a MachineWork,
    pub item: ItemId,
    /// The point to create.
    pub point: PointId,
    pub parent: Option<Parent<'a>>,
}

/// Identifies a backup job and its bitmaps.
#[derive(Debug, Clone)]
pub(super) struct VmBackupContext {
    pub(super) config: MachineConfig,
    pub(super) machine: MachineId,
    pub(super) item: ItemId,
    pub(super) point: PointId,
    /// The point whose bitmap has tracked the changes so far.
    pub(super) marked: Option<PointId>,
    /// Names the copy of that bitmap. It looks like the bitmap of an uncommitted point, so any later backup removes it.
    copy: PointId,
}

/// A machine whose backup can begin.
#[derive(Debug)]
pub struct PreparedVmBackup {
    encrypted: Option<EncryptedScratch>,
    about: VmBackupContext,
    guard: Guard,
    plan: Plan,
    record: DiskRecord,
    warnings: Vec<String>,
    domain: Domain,
    running: Element,
    socket: String,
    /// How long to wait for the guest's release.
    release_max: Duration,
    held_since: Option<Instant>,
    held: Option<QuiesceOutcome>,
    held_for: Duration,
}

impl PreparedVmBackup {
    pub async fn new(config: &MachineConfig, wanted: VmBackupSpec<'_>) -> Result<Self, LiveError> {
        Self::after(config, wanted, &DiskRecord::default()).await
    }

    /// As [`Self::new`], for a VM whose last point had these disks.
    #[doc(hidden)]
    pub async fn after(config: &MachineConfig, wanted: VmBackupSpec<'_>, last: &DiskRecord) -> Result<Self, LiveError> {
        let VmBackupSpec {
            machine, work, item, ..
        } = wanted;
        let hypervisor = config.hypervisor.as_ref();
        janitor::clear(hypervisor, machine).await?;
        if !hypervisor.can_back_up().await? {
            return Err(LiveError::Unable);
        }
        let about = VmBackupContext::of(config, &wanted);
        // The lease names the item's newest point, and so its bitmap. All other bitmaps of the item belong to attempts that made no point.
        about.remove(BitmapSelector::OfItem(item, about.marked)).await;
        // A periodic full read still fetches the bitmap, to check it against the data.
        let all = work.read_all.filter(|why| *why == FullReadReason::Distrusted);
        let mut look = look(config, machine, item, all, wanted.parent).await?;
        if look.state == VmRunState::Off {
            return Err(LiveError::Ended(EarlyEndReason::Off));
        }
        let record = disk_identity::judge(hypervisor, &mut look.now.domain, &work.excluded_disks, last).await?;
        let unmatched = record.unused_patterns();
        unmatched.iter().for_each(|warning| tracing::warn!("{warning}"));
        let plan = plan(&look.now, look.before.as_ref());
        let domain = look.now.domain;
        if plan.disks.is_empty() {
            return Err(LiveError::NoDisks(domain.name));
        }
        let disks: Vec<&DomainDisk> = plan.disks.iter().filter_map(|disk| domain.disk(&disk.target)).collect();
        refuse_io_threads(hypervisor, machine, &disks).await?;
        let has_luks = hypervisor.qmp().is_none() && disks.iter().any(|disk| disk.is_encrypted);
        let warnings = [warnings(&disks, has_luks)?, unmatched].concat();
        let folder = config.host.folders.join(domain.folder_name().unwrap_or_default());
        let draw = random_bytes();
        let socket = name::socket_path(&folder, draw).ok_or_else(|| LiveError::LongPath(folder.clone()))?;
        let mut scratch = config.host.scratch.clone().unwrap_or(folder);
        if has_luks {
            scratch = encrypted_scratch::folder(config, scratch)?;
        }
        let mut backup = libvirt_xml::backup(&plan, machine, &socket, &scratch, draw);
        let encrypted = has_luks.then(|| EncryptedScratch::plan(machine, &mut backup));
        let bounds = about.room(&scratch, &plan).await?;
        let hook = work.hook.as_ref();
        let orders = GuardConfig {
            machine,
            order: GuardParameters {
                hold: match work.at {
                    VmLookupKey::Libvirt(_) => work.hold,
                    // Without libvirt, only a pause gives all disks one point in time.
                    _ => QuiescePolicy::Suspend,
                },
                hook_may_fail: hook.map(|hook| hook.may_fail),
                at_begin: look.state,
                bounds,
            },
            mounts: work.mounts.clone(),
            freeze_max: config.host.freeze_max,
            hook: hook.map(|hook| GuardHook {
                name: hook.name.clone(),
                limit: hook.limit,
            }),
            backup: backup.to_string(),
            socket: socket.to_string_lossy().into_owned(),
            scratch,
            qmp: match &work.at {
                VmLookupKey::Qmp(socket) => Some(socket.clone()),
                _ => None,
            },
        };
        let guard = Guard::begin(config, &orders).await.map_err(LiveError::Guard)?;
        if let Some(encrypted) = &encrypted {
            Box::pin(encrypted.create(config)).await?;
        }
        if let Some(nodes) = &look.nodes {
            // ◆ Before the job begins: see `bitmaps`.
            for disk in disks {
                bitmaps::add(config, machine, (nodes, disk), &name::bitmap(item, wanted.point)).await?;
            }
        }
        Ok(Self {
            about,
            guard,
            plan,
            record,
            warnings,
            domain,
            running: look.definition,
            socket: orders.socket,
            encrypted,
            release_max: RELEASE_MAX + hook.map_or(Duration::ZERO, |hook| hook.limit),
            held_since: None,
            held: None,
            held_for: Duration::ZERO,
        })
    }

    /// Returns the guard's next message. Also records the guest's release, which may be reported at any time.
    async fn next(&mut self) -> Result<GuardMessage, LiveError> {
        match self.guard.told().await {
            None => Err(LiveError::Guard(String::from("the guard of the VM has gone"))),
            Some(GuardMessage::HangUp(end) | GuardMessage::Ended { why: Some(end), .. }) => Err(LiveError::Ended(end)),
            Some(told) => {
                if let GuardMessage::Held(Ok(())) = &told {
                    self.held_since = Some(Instant::now());
                }
                // Take the earlier message, because a hook may run long after the release.
                if matches!(told, GuardMessage::GoesOn | GuardMessage::Released(_))
                    && let Some(since) = self.held_since.take()
                {
                    self.held_for = since.elapsed();
                }
                if let GuardMessage::Released(held) = &told {
                    self.held = Some(held.clone());
                }
                Ok(told)
            }
        }
    }

    /// Freezes or pauses the guest. If that fails, the backup continues with a lower consistency level.
    pub async fn hold(&mut self) -> Result<(), LiveError> {
        self.guard.ask(GuardRequest::Hold).await;
        loop {
            match self.next().await? {
                GuardMessage::Held(_) => return Ok(()),
                GuardMessage::Hookless(why) => return Err(LiveError::Hook(why)),
                _ => {}
            }
        }
    }

    pub async fn begin(&mut self) -> Result<(), LiveError> {
        self.guard.ask(GuardRequest::Begin).await;
        loop {
            if let GuardMessage::Begun(begun) = self.next().await? {
                return begun.map_err(LiveError::NotBegun);
            }
        }
    }

    /// Releases the guest, and connects to the point-in-time exports of its disks.
    ///
    /// If that fails, the job ends in the background. The next attempt waits for that.
    pub async fn release(mut self) -> Result<LiveJob, LiveError> {
        let time = tresor_worker_pipeline::home::now();
        let opened = match self.let_go().await {
            Ok(()) => match self.open_disks().await {
                Err(error @ LiveError::Export { .. }) => Err(Box::pin(self.explain(error)).await),
                opened => opened,
            },
            Err(error) => Err(error),
        };
        if let Some(encrypted) = self.encrypted.take() {
            self.about.config.hypervisor.undefine_secret(encrypted.secret()).await;
        }
        let disks = match opened {
            Ok(disks) => disks,
            Err(error) => {
                tokio::spawn(self.give_up().in_current_span());
                return Err(error);
            }
        };
        let held = self.held.take().unwrap_or_else(|| QuiesceOutcome {
            how: QuiesceMethod::Frozen {
                freeze: Ok(1),
                thaw: Err(String::from("the guest does not answer")),
            },
            is_early: false,
            hooks: None,
        });
        let (consistency, less) = claim(&held);
        let mut attached =
            VmAttachments::read(&self.about.config, &self.domain, &self.running, &self.plan.left_out).await;
        attached.files.push(disk_identity::attachment(&self.record));
        if consistency != Consistency::Crash && self.running.at("devices/interface").is_some() {
            attached.add_addresses(&self.about.config, self.domain.machine).await;
        }
        let attended = Arc::new(JobSupervision::default());
        let (disks, sources) = disks.into_iter().unzip();
        let job = JobConnections {
            about: self.about.clone(),
            socket: self.socket,
            sources,
        };
        tokio::spawn(attend(self.guard, job, Arc::clone(&attended)).in_current_span());
        Ok(LiveJob {
            about: Some(self.about),
            snapshots: Vec::new(),
            is_live: false,
            is_off: false,
            disks,
            attached,
            time,
            consistency,
            less,
            is_still: stood_still(&held),
            hold: outcome(&held),
            held_for: self.held_for,
            left_out: self.plan.left_out,
            warnings: self.warnings,
            _end: attended.guard(),
            attended,
        })
    }

    /// An export vanishes with its job, which may end before the first connection. A retry helps then.
    async fn explain(&mut self, error: LiveError) -> LiveError {
        let job = JobConnections {
            about: self.about.clone(),
            socket: self.socket.clone(),
            sources: Vec::new(),
        };
        let end = job.end().await;
        // The guard's reason is more exact. It tells that before it ends the job.
        match self.next().now_or_never() {
            Some(Err(told @ LiveError::Ended(_))) => told,
            _ => end
                .map(LiveError::Ended)
                .or_else(|| super::source::denial(Path::new(&self.socket)))
                .unwrap_or(error),
        }
    }

    async fn let_go(&mut self) -> Result<(), LiveError> {
        self.guard.ask(GuardRequest::Release).await;
        let limit = self.release_max;
        let released = async {
            while self.held.is_none() {
                self.next().await?;
            }
            Ok::<_, LiveError>(())
        };
        // A timeout is no error here. The failed release is reported later.
        tokio::time::timeout(limit, released).await.unwrap_or(Ok(()))
    }

    async fn open_disks(&self) -> Result<Vec<(LiveDisk, Arc<NbdSource>)>, LiveError> {
        let mut opened: Vec<(LiveDisk, Arc<NbdSource>)> = Vec::with_capacity(self.plan.disks.len());
        let records = self.records().await?;
        for (disk, record) in self.plan.disks.iter().zip(records) {
            let defined = self.domain.disk(&disk.target);
            let image = defined.and_then(|disk| disk.image.clone());
            let image = image.unwrap_or_else(|| disk.target.clone());
            let source = super::source::open(Path::new(&self.socket), &disk.target, &image).await;
            let source = match source {
                Ok(source) => Arc::new(source),
                Err(source) => {
                    let sources: Vec<Arc<NbdSource>> = opened.into_iter().map(|(_, source)| source).collect();
                    hang_up(&sources).await;
                    return Err(LiveError::Export {
                        disk: disk.target.clone(),
                        source,
                    });
                }
            };
            let disk = LiveDisk {
                name: disk.target.clone(),
                image,
                sector_size: defined.and_then(|disk| disk.sector_size),
                record: record.map(TrackedChanges::Bitmap),
                source: Arc::clone(&source) as Arc<dyn DiskSource>,
            };
            opened.push((disk, source));
        }
        Ok(opened)
    }

    /// The changes of each planned disk, or why it is read in full. The job must have begun.
    ///
    /// ◆ A snapshot may have been taken between the plan and the job; libvirt allows none during the job. The new bitmap would then be on
    /// another image than the point's data, and would mislead the next backup. So the attempt fails.
    async fn records(&self) -> Result<Vec<Result<Vec<Extent>, FullReadReason>>, LiveError> {
        let (hypervisor, machine) = (self.about.config.hypervisor.as_ref(), self.about.machine);
        let now = Domain::of(&hypervisor.domain(machine).await?)?;
        let is_other = |disk: &&DiskPlan| now.disk(&disk.target) != self.domain.disk(&disk.target);
        if let Some(disk) = self.plan.disks.iter().find(is_other) {
            return Err(LiveError::NotBegun(format!(
                "disk {} got another image just before",
                disk.target
            )));
        }
        let is_tracked = |disk: &DiskPlan| matches!(disk.reading, DiskReadMode::Changes { .. });
        let nodes = match self.plan.disks.iter().any(is_tracked) {
            true => bitmaps::nodes(hypervisor, machine).await.ok(),
            false => None,
        };
        let mut records = Vec::with_capacity(self.plan.disks.len());
        for disk in &self.plan.disks {
            records.push(match (&disk.reading, &nodes) {
                (DiskReadMode::Changes { since }, Some(nodes)) => self.record(nodes, &disk.target, since).await,
                (DiskReadMode::Changes { .. }, None) => Err(FullReadReason::Unread),
                (DiskReadMode::All { why }, _) => Err(*why),
            });
        }
        Ok(records)
    }

    async fn record(&self, nodes: &Nodes, target: &str, since: &str) -> Result<Vec<Extent>, FullReadReason> {
        let parts = self.domain.disk(target).and_then(|disk| nodes.recording(disk, since));
        let parts = parts.ok_or(FullReadReason::BitmapGone)?;
        let job = (self.about.machine, Path::new(&self.socket));
        let copy = name::bitmap(self.about.item, self.about.copy);
        let read = bitmaps::read(
            self.about.config.hypervisor.as_ref(),
            job,
            (target, &parts),
            (since, &copy),
        )
        .await;
        read.map_err(|why| {
            tracing::warn!(disk = target, why, "cannot read the dirty bitmap of a disk");
            FullReadReason::Unread
        })
    }

    /// Cancels the backup, and waits for the cleanup.
    pub async fn give_up(mut self) {
        self.guard.ask(GuardRequest::End).await;
        ended(&mut self.guard).await;
        self.about.forget(Some(self.about.point)).await;
    }
}

/// Closes all connections to a job concurrently, because its guard waits only a few seconds.
async fn hang_up(sources: &[Arc<NbdSource>]) {
    let mut each: Vec<BoxFuture<'static, ()>> = Vec::with_capacity(sources.len());
    for source in sources {
        let source = Arc::clone(source);
        each.push(Box::pin(async move { super::source::hang_up(&source).await }));
    }
    join_all(each).await;
}

/// Waits for a job to end. If the job had paused the VM, returns whether the VM was resumed.
async fn ended(guard: &mut Guard) -> Option<bool> {
    let ended = async {
        loop {
            match guard.told().await {
                None => return None,
                Some(GuardMessage::Ended { resumed, .. }) => return resumed,
                Some(_) => {}
            }
        }
    };
    let ended = tokio::time::timeout(END_MAX, ended).await;
    ended.unwrap_or_else(|_| {
        tracing::warn!("the backup job of the VM does not end yet; its guard goes on with that");
        None
    })
}

impl VmBackupContext {
    pub(super) fn of(config: &MachineConfig, wanted: &VmBackupSpec<'_>) -> Self {
        Self {
            config: config.clone(),
            machine: wanted.machine,
            item: wanted.item,
            point: wanted.point,
            marked: wanted.parent.map(|parent| parent.marked()),
            copy: PointId::random(),
        }
    }

    async fn remove(&self, which: BitmapSelector<'_>) {
        bitmap_cleanup::tidy(
            self.config.hypervisor.as_ref(),
            self.config.host.bitmaps,
            self.machine,
            which,
        )
        .await;
    }

    /// Removes the bitmap of `point`, and the copy. ◆ No others: once this point is committed, the next backup may begin with its own bitmap.
    async fn forget(&self, point: Option<PointId>) {
        let points: Vec<PointId> = point.into_iter().chain([self.copy]).collect();
        self.remove(BitmapSelector::OfPoints(self.item, &points)).await;
    }

    async fn room(&self, scratch: &Path, plan: &Plan) -> Result<BackupJobLimits, LiveError> {
        let sizes = self.config.hypervisor.sizes(self.machine).await?;
        let sizes = plan.disks.iter().filter_map(|disk| sizes.get(&disk.target).copied());
        let folder = scratch.to_owned();
        let measure = move || {
            path_guard::check_mounted(&folder)?;
            files::free(&folder)
        };
        let free = tokio::time::timeout(ROOM_MAX, blocking(measure)).await;
        let free = free.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()));
        let free = free.map_err(|source| LiveError::Scratch {
            folder: scratch.to_owned(),
            source,
        })?;
        let (percent, job_max) = (self.config.host.scratch_free, self.config.host.job_max);
        Ok(check_before(
            scratch,
            free,
            &sizes.collect::<Vec<_>>(),
            percent,
            job_max,
        )?)
    }
}

/// A disk's known changes since the parent point.
pub enum TrackedChanges {
    /// The dirty extents of a bitmap.
    Bitmap(Vec<Extent>),
    /// The exact differences between two snapshots.
    Diff(Vec<Extent>),
    /// ◆ Only these extents can be read, so nothing else is checked or sampled.
    OnlyReadable(Vec<Extent>),
    /// None of the image's files was modified.
    Untouched,
}

/// A point-in-time view of a disk.
pub struct LiveDisk {
    /// The disk's target, such as `vda`.
    pub name: String,
    pub source: Arc<dyn DiskSource>,
    /// What changed since the parent point, or why all of the disk is read.
    pub record: Result<TrackedChanges, FullReadReason>,
    pub image: String,
    /// Bytes of a logical sector, if the definition names them.
    pub sector_size: Option<u32>,
}

/// A VM backup that has begun, with the guest released. Dropping it ends the job.
pub struct LiveJob {
    /// `None` unless the worker controls the VM's QEMU.
    pub(super) about: Option<VmBackupContext>,
    pub snapshots: Vec<Arc<dyn Snapshot>>,
    /// The disks are not from one instant.
    pub is_live: bool,
    pub is_off: bool,
    pub disks: Vec<LiveDisk>,
    pub attached: VmAttachments,
    /// When it began, RFC 3339 in UTC.
    pub time: String,
    pub consistency: Consistency,
    /// Why the consistency level is not higher.
    pub less: String,
    /// The guest wrote nothing from before the job began until its release.
    pub is_still: bool,
    /// The metric label and the duration of the freeze or pause.
    pub hold: &'static str,
    pub held_for: Duration,
    pub left_out: Vec<(String, LeftOut)>,
    pub warnings: Vec<String>,
    /// Ends the job when everything was read.
    pub attended: Arc<JobSupervision>,
    pub(super) _end: DropGuard,
}

impl LiveJob {
    /// Removes the obsolete bitmap after the job has ended: the parent's if the new point was committed (`counts`), else the new one.
    ///
    /// A stopped VM has no new bitmap. It keeps the parent's if its host keeps bitmaps in images.
    ///
    /// ◆ Do not call this if the commit's outcome is unknown. Both bitmaps then stay, and the next lease names the committed point.
    pub fn tidy(&self, counts: bool) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            for snapshot in &self.snapshots {
                snapshot.release(counts).await;
            }
            let Some(about) = &self.about else { return };
            if self.is_off {
                if counts && !about.config.host.bitmaps.stay_in_images() {
                    about.forget(about.marked).await;
                }
                return;
            }
            let useless = if counts { about.marked } else { Some(about.point) };
            about.forget(useless).await;
        })
    }
}

/// Coordinates the end of a job between the reader and the task that supervises the connections.
#[derive(Debug, Default)]
pub struct JobSupervision {
    is_read: CancellationToken,
    has_ended: CancellationToken,
    early: OnceLock<EarlyEndReason>,
    resumed: OnceLock<bool>,
}

impl JobSupervision {
    /// For a VM that has no job.
    pub(super) fn by_nobody() -> Self {
        let attended = Self::default();
        attended.has_ended.cancel();
        attended
    }

    /// A drop guard that ends the job.
    pub(super) fn guard(&self) -> DropGuard {
        self.is_read.clone().drop_guard()
    }

    /// Ends the job, and waits for that. Data read until then belong to the job's point in time.
    pub fn end(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.is_read.cancel();
            self.has_ended.cancelled().await;
        })
    }

    /// Why the job ended prematurely, if it did. Reads have then failed, or may have returned later data: see [`EarlyEndReason::is_sudden`].
    pub fn early(&self) -> Option<&EarlyEndReason> {
        self.early.get()
    }

    /// If the job had paused the VM, whether the VM was resumed.
    pub fn resumed(&self) -> Option<bool> {
        self.resumed.get().copied()
    }
}

/// A job with its open connections, as `attend` sees it.
struct JobConnections {
    about: VmBackupContext,
    socket: String,
    sources: Vec<Arc<NbdSource>>,
}

impl JobConnections {
    /// Why the job ended prematurely; `None` if it still exists. If the hypervisor does not answer, the job counts as aborted.
    async fn end(&self) -> Option<EarlyEndReason> {
        let (hypervisor, machine) = (self.about.config.hypervisor.as_ref(), self.about.machine);
        for _ in 0..ASKS_MAX {
            match hypervisor.job(machine).await {
                Ok(Job::Backup { socket: Some(socket) }) if socket == self.socket => return None,
                Ok(_) => {
                    let is_off = matches!(hypervisor.state(machine).await, Ok(VmRunState::Off));
                    return Some(if is_off {
                        EarlyEndReason::Off
                    } else {
                        EarlyEndReason::Aborted
                    });
                }
                Err(error) => {
                    tracing::warn!(
                        error = chain(&error),
                        "could not look whether the backup job is still there"
                    );
                    tokio::time::sleep(ASK_AGAIN).await;
                }
            }
        }
        Some(EarlyEndReason::Aborted)
    }
}

/// Supervises the connections to a job. ◆ They close before the job ends, and as soon as the guard says so.
/// QEMU has crashed when its NBD server was stopped with a client connected.
async fn attend(mut guard: Guard, job: JobConnections, attended: Arc<JobSupervision>) {
    // Signal the end even on a panic, so that no waiter hangs.
    let _ended = attended.has_ended.clone().drop_guard();
    loop {
        let early = tokio::select! {
            () = attended.is_read.cancelled() => break,
            told = guard.told() => match told {
                Some(GuardMessage::HangUp(end)) => end,
                Some(GuardMessage::Ended { why, .. }) => why.unwrap_or(EarlyEndReason::Aborted),
                None => EarlyEndReason::Aborted,
                Some(_) => continue,
            },
        };
        let _ = attended.early.set(early);
        break;
    }
    hang_up(&job.sources).await;
    // ◆ After the last read: see `EarlyEndReason::is_sudden`.
    if attended.early().is_none()
        && let Some(end) = job.end().await
    {
        let _ = attended.early.set(end);
    }
    guard.ask(GuardRequest::End).await;
    if let Some(resumed) = ended(&mut guard).await {
        let _ = attended.resumed.set(resumed);
    }
}
