//! Backs up the VMs of a lease: one VM, or the members of a consistency group that are on this host.
//!
//! ```text
//! all are ready ▸ held ▸ their backups have begun ▸ let go ▸ read one after another ▸ one report
//! ```
//! If one VM fails, the others continue. The job retries the failed VM later.

mod barrier;
mod managed;
mod source_check;
mod turn;

use bytes::Bytes;
use std::path::Path;
use std::sync::Arc;
use tresor_vocabulary::lineage::Lineage;
use tresor_worker_disk::source::DiskSource;
use tresor_worker_host::extent;
use tresor_worker_hypervisor::live::attached::{ADDRESSES, PAST, STAMPS};
use tresor_worker_hypervisor::live::bare_qemu::BareQemu;
use tresor_worker_hypervisor::live::carried_changes::CarriedChanges;
use tresor_worker_hypervisor::live::domain::Domain;
use tresor_worker_hypervisor::live::job::{
    JobSupervision, LiveDisk, LiveJob, PreparedVmBackup, TrackedChanges, VmBackupSpec,
};
use tresor_worker_hypervisor::live::plan::FullReadReason;
use tresor_worker_hypervisor::live::snapshot::Snapshot;
use tresor_worker_hypervisor::live::source::IncrementalRanges;
use tresor_worker_hypervisor::live::vm_inspection::{Parent, definition, past};
use tresor_worker_hypervisor::live::{
    LiveConfig, LiveError, MachineConfig, disk_identity, offline_backup, source, trust,
};
use tresor_worker_peers::slots::Routed;
use tresor_worker_pipeline::backup::{
    self, BackupDisk, BackupRequest, Changes, Engine, Shares, Steering, WhenRead, attachments,
};
use tresor_worker_pipeline::error::WorkerError;
use tresor_worker_pipeline::limits::paced_source;
use tresor_worker_provider::backup::BackupSpec;
use tresor_worker_provider::libvirt::RbdDisks;
use tresor_worker_provider::trust::{RECORD, Record};

use async_trait::async_trait;
use futures::future::{BoxFuture, join_all};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tresor_storage::index::ChunkIndex;
use tresor_storage::manifest::Manifest;
use tresor_storage::recipe::Tree;
use tresor_storage::sweep::RelocationResolver;
use tresor_storage::vault::VaultReader;
use tresor_storage::vault::claim::ListedClaim;
use tresor_storage::vault::naming::check_item_name;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::disk_record::DiskRecord;
use tresor_vocabulary::ids::{ItemId, MachineId, PointId, random_bytes};

use self::managed::ManagedBackup;
use self::turn::{CLEANUP_MAX, SLICE_BYTES_MAX, Turn};
use super::{AttemptSuccess, backup as of_files};
use crate::agent::failure::Failure;
use crate::agent::group_backup::{BitmapCheck, GroupCommit, MachineControl, how_read};
use crate::agent::hints::failure_of;
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::BackupWork;
use crate::agent::port::machine::{MachineWork, VmLookupKey};
use crate::agent::progress::Stage;
use crate::agent::vaults::JobVault;
use crate::metrics::CHANGES;

/// The state of one VM's backup.
struct Machine {
    work: BackupWork,
    how: MachineWork,
    host: LiveConfig,
    /// `None` if a provider or an offer has the disks.
    qemu: Option<(MachineId, MachineConfig)>,
    /// The id of the new point.
    point: PointId,
    parent: Option<Manifest>,
    /// The VM's definition in the parent point.
    before: Option<Domain>,
    /// The dirty extents that the parent point recorded, if the VM was off then.
    past: Option<CarriedChanges>,
    /// The stamps of the image files in the parent point.
    stamps: String,
    /// The VM's disks at its last backup.
    last_disks: DiskRecord,
    harmed: Vec<PointId>,
    routed: Option<Routed>,
    index: Arc<dyn ChunkIndex>,
    reader: Arc<VaultReader>,
    /// The instant that the VM shares with its consistency group.
    moment: Option<u64>,
    /// Set once the backup has asked the VM's manager, if it has one.
    managed: Option<Arc<ManagedBackup>>,
}

pub(super) fn run<'a>(job: &'a Job, first: &'a BackupWork) -> BoxFuture<'a, Result<AttemptSuccess, JobError>> {
    Box::pin(async move {
        let works: Vec<&BackupWork> = std::iter::once(first).chain(&first.together).collect();
        let claim = job.claim()?;
        let vault = job.open_vault().await?;
        // Fail on a read-only key before freezing the guest.
        vault.vault.cutter()?;
        let pins = works.iter().filter_map(|work| work.parent).map(|(point, _)| point);
        let control = job.control(&vault, claim, pins.collect(), None);
        job.unless_stopped(control.check_log()).await?;
        job.enter(Stage::Indexing);
        // The VMs share one session, so one pack list serves them all.
        let moves = Arc::new(RelocationResolver::by_pack_list(Arc::clone(&vault.vault)));
        let mut machines = Vec::new();
        for work in works {
            machines.push(
                job.unless_stopped(Machine::new(job, &vault, &moves, claim, work))
                    .await?,
            );
        }
        let mut paused = Vec::new();
        for (id, config) in machines.iter().flat_map(Machine::qemu) {
            paused.push(job.processes.streams.pause(config.hypervisor.as_ref(), *id).await);
        }
        job.enter(Stage::Reading);
        // ◆ If this future is dropped, the guards release the guests and end the backup jobs.
        let begun = async move { Ok::<_, JobError>(barrier::begin(job, machines).await) };
        let (live, lost) = job.unless_stopped(begun).await?;
        let mut first_error = None;
        let mut failed = Vec::new();
        for (machine, error) in lost {
            let error = JobError::from(error);
            failed.push((machine.work.item, machine.failure(job, &error)));
            first_error.get_or_insert(error);
        }
        let with = GroupBackupContext {
            job,
            vault: &vault,
            together: Arc::new(GroupCommit::new(
                control,
                live.iter().map(|(machine, _)| machine.work.item).collect(),
                failed,
            )),
            are_several: !first.together.is_empty(),
            reading: Arc::new(Semaphore::new(1)),
        };
        let mut backups = Vec::with_capacity(live.len());
        for (machine, live) in live {
            backups.push(with.back_up(machine, live));
        }
        let made = join_all(backups).await;
        if made.iter().any(Result::is_ok) {
            return Ok(AttemptSuccess::Committed);
        }
        if made.iter().any(|made| matches!(made, Err(JobError::TimeSliceOver))) {
            return Err(JobError::TimeSliceOver);
        }
        let mut errors = first_error.into_iter().chain(made.into_iter().filter_map(Result::err));
        Err(errors
            .next()
            .unwrap_or_else(|| JobError::Lease(String::from("it names no VM"))))
    })
}

impl Machine {
    fn new<'a>(
        job: &'a Job,
        vault: &'a JobVault,
        moves: &'a Arc<RelocationResolver>,
        claim: ListedClaim,
        work: &'a BackupWork,
    ) -> BoxFuture<'a, Result<Self, JobError>> {
        Box::pin(async move {
            if let Err(error) = check_item_name(&work.item_name) {
                return Err(JobError::Lease(error.to_string()));
            }
            let Some(how) = &work.machine else {
                return Err(JobError::Lease(format!("item {} is not a VM", work.item_name)));
            };
            let host = job.machines.clone().ok_or(LiveError::Off)?;
            let qemu = match &how.at {
                VmLookupKey::Libvirt(id) => Some((*id, host.clone().libvirt()?)),
                VmLookupKey::Qmp(socket) => Some(bare(socket, host.clone())),
                VmLookupKey::Provider(_) | VmLookupKey::Offer(_) => None,
            };
            let (parent, harmed) = of_files::parent(work, vault).await?;
            let routed = job.routed(vault, claim).await?;
            let index = vault.to_rely_on(job.index_for_writing((vault, claim), routed.as_ref()).await?);
            let reader = VaultReader::new(Arc::clone(&vault.vault), Some(Arc::clone(&index)));
            let reader = Arc::new(reader.led_by(Arc::clone(moves)));
            // A failover gave the VM new images, and a bitmap that starts at this point.
            let started =
                |parent: &Manifest| tresor_worker_site::started_from(job.vaults.worker(), work.item, parent.point);
            let started = parent.as_ref().and_then(started);
            let (recorded, past) = match parent.as_ref().filter(|_| started.is_none()) {
                Some(parent) => (definition(&reader, parent).await, past(&reader, parent).await),
                None => (None, None),
            };
            let mut stamps = String::new();
            if let Some(parent) = &parent
                && let Ok(Some(file)) = attachments::read(&reader, parent, STAMPS).await
            {
                stamps = String::from_utf8_lossy(&file).into_owned();
            }
            let last_disks = last_disks(job, &reader, work.item, (parent.as_ref(), recorded.as_ref())).await;
            Ok(Self {
                last_disks,
                work: work.clone(),
                how: how.clone(),
                host,
                qemu,
                point: job.new_point(work.item),
                parent,
                before: started.or(recorded),
                past,
                stamps,
                harmed,
                routed,
                index,
                reader,
                moment: None,
                managed: None,
            })
        })
    }

    fn qemu(&self) -> Option<&(MachineId, MachineConfig)> {
        self.qemu.as_ref()
    }

    fn parent(&self) -> Option<Parent<'_>> {
        self.parent.as_ref().map(|manifest| Parent {
            manifest,
            domain: self.before.as_ref(),
            past: self.past.as_ref(),
            stamps: &self.stamps,
        })
    }

    fn wanted(&self, machine: MachineId) -> VmBackupSpec<'_> {
        VmBackupSpec {
            machine,
            work: &self.how,
            item: self.work.item,
            point: self.point,
            parent: self.parent(),
        }
    }

    async fn prepare(&self) -> Result<PreparedVmBackup, LiveError> {
        let (id, config) = self.qemu().ok_or(LiveError::Off)?;
        PreparedVmBackup::after(config, self.wanted(*id), &self.last_disks).await
    }

    /// Opens the disks of a VM that does not run here.
    async fn open(&self) -> Result<LiveJob, LiveError> {
        let (host, item, point) = (&self.host, self.work.item, self.point);
        if let Some((id, config)) = &self.qemu {
            let network = RbdDisks { host, item, point };
            return offline_backup::open_after(config, self.wanted(*id), &network, &self.last_disks).await;
        }
        let mut spec = BackupSpec {
            work: self.how.clone(),
            item,
            point,
            parent: None,
            allow_live: self.work.allow_live,
            is_temporary: false,
        };
        if let Some(parent) = &self.parent {
            let file = attachments::read(&self.reader, parent, RECORD).await.ok().flatten();
            spec.parent = Some((parent.point, Record::parse(&file.unwrap_or_default())));
        }
        tresor_worker_provider::backup::begin_after(host, spec, &self.last_disks).await
    }

    fn failure(&self, job: &Job, error: &JobError) -> Failure {
        let vault = &job.lease.vault;
        failure_of(error, (&vault.name, &vault.url), Some(&self.work.item_name))
    }

    fn parents_disk(&self, name: &str, vault: &JobVault) -> Option<Arc<Tree>> {
        let disk = self.parent.as_ref()?.disks.iter().find(|disk| disk.name == name)?;
        let tree = Tree::new(disk.root, vault.vault.ids.clone(), Arc::clone(&self.reader) as _);
        Some(Arc::new(tree))
    }

    /// The disk's name in the parent point, if it differs because the item was a set of disks then.
    fn follows(&self, disk: &LiveDisk) -> Option<String> {
        let parent = self.parent.as_ref()?;
        let has = |name: &str| parent.disks.iter().any(|disk| disk.name == name);
        let mut before = self.work.disks.iter();
        let before = before.find(|before| before.path == disk.image && has(&before.name))?;
        (!has(&disk.name)).then(|| before.name.clone())
    }
}

/// The record of the parent point. ◆ The log's copy replaces one that is lost, or else a pattern would take any disk of its name.
async fn last_disks(
    job: &Job,
    reader: &VaultReader,
    item: ItemId,
    (parent, definition): (Option<&Manifest>, Option<&Domain>),
) -> DiskRecord {
    let logged = job
        .lease
        .vault
        .integrity
        .as_ref()
        .and_then(|told| told.disk_records.get(&item.to_string()));
    let logged = logged.and_then(|text| serde_json::from_str(text).ok());
    let Some(parent) = parent else {
        return logged.unwrap_or_default();
    };
    match disk_identity::stored(reader, parent).await.or(logged) {
        Some(record) => record,
        None => disk_identity::derived(reader, parent, definition).await,
    }
}

/// Configures the backup of a QEMU without libvirt. It works like any other, but keeps its files beside the QMP socket.
fn bare(socket: &Path, host: LiveConfig) -> (MachineId, MachineConfig) {
    let bare = BareQemu::new(socket);
    let host = LiveConfig {
        folders: bare.folder().to_owned(),
        ..host
    };
    let hypervisor = Arc::new(bare.clone());
    (bare.machine(), MachineConfig { hypervisor, host })
}

fn bytes_to_read(disk: &BackupDisk) -> u64 {
    match &disk.changes {
        Changes::Only(extents) => extents.iter().map(|extent| extent.length).sum(),
        Changes::Unknown => disk.source.size(),
    }
}

/// The context that the backups of a lease share.
struct GroupBackupContext<'a> {
    job: &'a Job,
    vault: &'a JobVault,
    together: Arc<GroupCommit>,
    are_several: bool,
    /// One VM is read at a time, so that the first backup jobs end early and free their scratch files.
    reading: Arc<Semaphore>,
}

/// Ends a VM's backup job once its disks are read, and lets the next VM begin.
struct ReadCompletion {
    attended: Arc<JobSupervision>,
    snapshots: Vec<Arc<dyn Snapshot>>,
    turn: Arc<Turn>,
    managed: Option<Arc<ManagedBackup>>,
}

#[async_trait]
impl WhenRead for ReadCompletion {
    async fn all_read(&self) -> Result<Vec<(String, Bytes)>, WorkerError> {
        if self.managed.as_ref().is_some_and(|managed| !managed.finish_reading()) || !self.turn.end() {
            return Err(WorkerError::Interrupted);
        }
        self.attended.end().await;
        let mut files = Vec::new();
        for snapshot in &self.snapshots {
            files.extend(snapshot.confirm().await?);
        }
        match self.attended.early() {
            Some(end) if end.is_sudden() => Err(LiveError::Ended(end.clone()).into()),
            _ => Ok(files),
        }
    }
}

impl GroupBackupContext<'_> {
    fn back_up(&self, machine: Machine, live: LiveJob) -> BoxFuture<'_, Result<(), JobError>> {
        Box::pin(async move {
            let made = match &machine.managed {
                None => self.take_turn(&machine, &live, &self.job.stop.token()).await,
                Some(managed) => {
                    let reading = async {
                        managed.confirm(self.job, &live).await;
                        self.take_turn(&machine, &live, &managed.cancel).await
                    };
                    let made = tokio::select! {
                        made = reading => made,
                        never = managed.watch(self.job, &live) => match never {},
                    };
                    made.map_err(|error| managed.error().map_or(error, JobError::from))
                }
            };
            if let Err(error @ JobError::TimeSliceOver) = &made {
                self.together
                    .fail(machine.work.item, machine.failure(self.job, error))
                    .await;
                // QEMU ends a backup job only after its pending reads. The guard can wait for that without this job's permit.
                if tokio::time::timeout(CLEANUP_MAX, live.attended.end()).await.is_err() {
                    return made;
                }
            }
            live.attended.end().await;
            self.count(&live);
            let error: JobError = match (made, live.attended.early()) {
                (Ok(()), _) => {
                    live.tidy(true).await;
                    return Ok(());
                }
                (Err(JobError::Worker(WorkerError::Source { .. })), Some(end)) => LiveError::Ended(end.clone()).into(),
                (Err(JobError::Worker(WorkerError::Changed { .. })), _) => LiveError::Started.into(),
                (Err(error), _) => error,
            };
            let is_unclear = match &error {
                JobError::Worker(WorkerError::Control(error)) => !error.is_refusal(),
                JobError::Worker(WorkerError::Interrupted) => true,
                _ => false,
            };
            // Other VMs may be waiting for this one to commit.
            self.together
                .fail(machine.work.item, machine.failure(self.job, &error))
                .await;
            if !is_unclear {
                live.tidy(false).await;
            }
            Err(error)
        })
    }

    async fn take_turn(&self, machine: &Machine, live: &LiveJob, stop: &CancellationToken) -> Result<(), JobError> {
        let permit = Arc::clone(&self.reading).acquire_owned().await.ok();
        let turn = Arc::new(Turn::new(permit, stop));
        let made = turn
            .limit(machine.how.time_slice, self.read(machine, live, &turn))
            .await;
        turn.end();
        made
    }

    fn count(&self, live: &LiveJob) {
        let counts = &self.job.metrics.machines;
        counts.holds.add(live.hold);
        counts.add_held(live.held_for);
        if let Some(end) = live.attended.early() {
            counts.early.add(end.word());
        }
        if let Some(resumed) = live.attended.resumed() {
            counts.paused.add(if resumed { "resumed" } else { "left" });
        }
    }

    fn read<'a>(
        &'a self,
        machine: &'a Machine,
        live: &'a LiveJob,
        turn: &'a Arc<Turn>,
    ) -> BoxFuture<'a, Result<(), JobError>> {
        Box::pin(async move {
            let (job, work) = (self.job, &machine.work);
            let pace = job.vaults.limits.disks();
            let (mut disks, mut read, mut checked) = (Vec::new(), Vec::new(), Vec::new());
            let mut past = machine.parent().map(|parent| CarriedChanges::new(parent.marked()));
            let mut bytes_sampled = 0;
            for disk in &live.disks {
                let source = paced_source(Arc::clone(&disk.source), pace.clone());
                let (changes, why) = match self.changes(machine, disk).await {
                    Ok((changed, parent)) => {
                        if let (Some(past), Ok(TrackedChanges::Bitmap(_))) = (&mut past, &disk.record) {
                            past.add(&disk.name, &changed.extents, source.size());
                        }
                        let why = match machine.how.read_all {
                            _ if matches!(disk.record, Ok(TrackedChanges::OnlyReadable(_))) => None,
                            Some(_) => Some(FullReadReason::Due),
                            None => {
                                let sample =
                                    self.sample(machine, source.as_ref(), (&changed, &parent), &mut bytes_sampled);
                                turn.cancel
                                    .run_until_cancelled(sample)
                                    .await
                                    .ok_or(WorkerError::Interrupted)?
                            }
                        };
                        let changes = changed.extents;
                        if why.is_some() {
                            let disk = disk.name.clone();
                            checked.push(BitmapCheck { disk, parent, changes });
                            (Changes::Unknown, why)
                        } else {
                            (Changes::Only(changes), None)
                        }
                    }
                    Err(why) => (Changes::Unknown, Some(why)),
                };
                job.metrics
                    .machines
                    .disks
                    .add(why.map_or(CHANGES, FullReadReason::word));
                tracing::info!(disk = disk.name, how = how_read(why), "reading a disk");
                read.push((disk.name.clone(), why));
                disks.push(BackupDisk {
                    name: disk.name.clone(),
                    source,
                    sector_size: disk.sector_size,
                    changes,
                    follows: machine.follows(disk),
                });
            }
            if machine.how.time_slice.is_some() && disks.iter().map(bytes_to_read).sum::<u64>() > SLICE_BYTES_MAX {
                return Err(JobError::TimeSliceOver);
            }
            let prefix = match self.are_several {
                true => format!("{}/", work.item_name),
                false => String::new(),
            };
            let mut files = live.attached.files.clone();
            let mut disk_record = disk_identity::take_unless_needed(&mut files);
            let mut changes = Vec::new();
            if let Some(managed) = &machine.managed {
                let amended = managed.amend((&mut disk_record, &mut files), &machine.reader, machine.parent.as_ref());
                changes.extend(amended.await?);
            }
            changes.extend(disk_record.changes_since(&machine.last_disks));
            changes.iter().for_each(|change| tracing::warn!("{change}"));
            let control = MachineControl {
                together: Arc::clone(&self.together),
                item: work.item,
                prefix,
                routed: machine.routed.clone(),
                harmed: machine.harmed.clone(),
                less: live.less.clone(),
                moment: machine.moment,
                read_all: disks.iter().all(|disk| disk.changes == Changes::Unknown),
                read,
                left_out: live.left_out.clone(),
                warnings: live.warnings.clone(),
                lacks: [live.attached.lacks.clone(), changes].concat(),
                disk_record,
                bytes_sampled,
                checked,
                nodes: Arc::clone(&machine.reader) as _,
                metrics: Arc::clone(&job.metrics),
            };
            let engine = Engine {
                vault: Arc::clone(&self.vault.vault),
                reader: Arc::clone(&machine.reader),
                index: Arc::clone(&machine.index),
                control: Arc::new(control),
                shares: machine.routed.clone().map(|routed| Arc::new(routed) as Arc<dyn Shares>),
                helpers: Vec::new(),
                damage: Arc::clone(&self.vault.damage),
                grain_cache: Some(job.vaults.grain_cache()),
            };
            // A short point leaves the guest agent alone, so it keeps the addresses that its parent has.
            if let Some(parent) = machine
                .parent
                .as_ref()
                .filter(|_| work.lineage.is_short && files.iter().all(|(name, _)| name != ADDRESSES))
                && let Ok(Some(file)) = attachments::read(&machine.reader, parent, ADDRESSES).await
            {
                files.push((ADDRESSES.to_owned(), file.into()));
            }

            if let Some(past) = past.filter(|past| live.is_off && !past.changed.is_empty()) {
                files.push((PAST.to_owned(), past.to_string().into()));
            }
            let request = BackupRequest {
                point: machine.point,
                files,
                lineage: Lineage {
                    moment: machine.moment.unwrap_or(0),
                    ..work.lineage
                },
                when_read: Some(Arc::new(ReadCompletion {
                    attended: Arc::clone(&live.attended),
                    snapshots: live.snapshots.clone(),
                    turn: Arc::clone(turn),
                    managed: machine.managed.clone(),
                })),
                item: work.item,
                item_name: work.item_name.clone(),
                disks,
                parent: machine.parent.clone(),
                time: live.time.clone(),
                keep_until: work.keep_until.clone(),
                consistency: live.consistency,
                consistency_reason: live.less.clone(),
                allow_live: live.is_live,
                effort: job.effort,
            };
            let steering = Steering {
                progress: job.activity.count(),
                cancel: turn.cancel.clone(),
            };
            of_files::log(&backup::run(&engine, request, steering).await?);
            Ok(())
        })
    }

    /// Returns the ranges of a disk that changed since the parent point, or the reason for a full read.
    async fn changes(
        &self,
        machine: &Machine,
        disk: &LiveDisk,
    ) -> Result<(IncrementalRanges, Arc<Tree>), FullReadReason> {
        let recorded = match disk.record.as_ref().map_err(|why| *why)? {
            TrackedChanges::Bitmap(recorded) => {
                // If the bitmap is older than the parent point, add the changes that the parent point recorded.
                let past = machine.past.as_ref().and_then(|past| past.changed.get(&disk.name));
                extent::union(recorded, past.map_or(&[][..], Vec::as_slice))
            }
            TrackedChanges::Diff(extents) | TrackedChanges::OnlyReadable(extents) => {
                let parent = machine
                    .parents_disk(&disk.name, self.vault)
                    .ok_or(FullReadReason::NewDisk)?;
                return Ok((
                    source::exact_changes(extents, &parent)
                        .await
                        .ok_or(FullReadReason::ParentUnread)?,
                    parent,
                ));
            }
            TrackedChanges::Untouched => Vec::new(),
        };
        let parent = machine
            .parents_disk(&disk.name, self.vault)
            .ok_or(FullReadReason::NewDisk)?;
        match source::changes(&recorded, disk.source.as_ref(), &parent).await {
            Ok(changed) => Ok((changed.ok_or(FullReadReason::ParentUnread)?, parent)),
            Err(error) => {
                let error = chain(&error);
                tracing::warn!(disk = disk.name, error, "cannot check the dirty bitmap of a disk");
                Err(FullReadReason::Unread)
            }
        }
    }

    /// Compares some clean segments with the parent point, and adds their size to `bytes`. Returns the reason if a full read is needed.
    async fn sample(
        &self,
        machine: &Machine,
        disk: &dyn DiskSource,
        (changed, parent): (&IncrementalRanges, &Tree),
        bytes: &mut u64,
    ) -> Option<FullReadReason> {
        let prints = self.vault.vault.fingerprinter().ok()?;
        let size = disk.size().min(parent.root().size);
        let draw = u64::from_le_bytes(random_bytes());
        let since = machine
            .parent
            .as_ref()
            .and_then(|parent| parent.time.parse::<jiff::Timestamp>().ok());
        let mut segments = match since.filter(|_| machine.work.lineage.is_short) {
            Some(since) => trust::slice(
                &changed.parents,
                &changed.extents,
                size,
                since.as_second()..jiff::Timestamp::now().as_second(),
            ),
            None => trust::samples(&changed.parents, &changed.extents, size, draw),
        };
        segments.extend(trust::last_clean(&changed.parents, &changed.extents, size));
        match source::any_differs(disk, parent, &prints, segments, bytes).await {
            Ok(differs) => differs.then_some(FullReadReason::SampleDiffers),
            // The full read reports what is wrong with the disk.
            Err(_) => Some(FullReadReason::Unread),
        }
    }
}
