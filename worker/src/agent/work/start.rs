//! Instant recovery: starts a VM on disks backed by an exported point. The lease ends when the disks no longer need the point.
//! See [`tresor_worker_hypervisor::live::instant_restore`]. On a host without libvirt, the user starts QEMU with these disks and a QMP socket beside them.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tresor_proto::v1;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::counts::Counts;
use tresor_worker_disk::source::DiskFormat;
use tresor_worker_hypervisor::live::bare_qemu::BareQemu;
use tresor_worker_hypervisor::live::define::VmRestore;
use tresor_worker_hypervisor::live::encryption::Passphrase;
use tresor_worker_hypervisor::live::hypervisor::Hypervisor;
use tresor_worker_hypervisor::live::instant_restore::{InstantRestore, NOTES, Step};
use tresor_worker_hypervisor::live::{
    LiveConfig, LiveError, MachineConfig, define, encryption, instant_restore, losses,
};
use tresor_worker_hypervisor::processes::{Process, ProcessCommand};
use tresor_worker_mount::served::orders::Listen;
use tresor_worker_pipeline::control::manifests::read_logged;
use tresor_worker_pipeline::error::WorkerError;
use tresor_worker_pipeline::restore::{Existing, PlacedDisk, choose_disks, lacking, place_disks};
use tresor_worker_site::Promotion;

use super::serve::PointServer;
use super::{AttemptSuccess, JobProfile, Mode, place_of};
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::detached::PointRead;
use crate::agent::port::machine::MachineTarget;
use crate::agent::port::{Outcome, RestoreWork};
use crate::agent::progress::{Stage, StopCause};
use tresor_worker_disk::nfs;

/// The QMP socket of a manually started QEMU, in the directory with its disks.
const QMP: &str = "qmp";

/// How many libvirt failures an attempt tolerates.
const FAILURES: u32 = 20;
/// How often an attempt retries a failed VM start. The point's server may have died at that moment.
const STARTS: u32 = 2;

/// One instant recovery: the VM to start, and its location.
struct InstantRecoveryJob<'a> {
    job: &'a Job,
    work: &'a RestoreWork,
    target: &'a MachineTarget,
    folder: PathBuf,
    /// The socket through which the disks read the point.
    socket: PathBuf,
    /// `None` if the user starts the VM manually.
    libvirt: Option<MachineConfig>,
    /// Set if the start belongs to a failover.
    failover: Option<&'a Promotion<'a>>,
}

pub(super) const PROFILE: JobProfile = JobProfile::new("restore", Mode::Detached);

pub(super) async fn run(
    job: &Job,
    work: &RestoreWork,
    failover: Option<&Promotion<'_>>,
) -> Result<AttemptSuccess, JobError> {
    let start = InstantRecoveryJob {
        failover,
        ..InstantRecoveryJob::of(job, work)?
    };
    let process = start.process();
    let noted = InstantRestore::load(&start.notes(&process), start.hypervisor()).await?;
    job.stop
        .set_needed(noted.as_ref().is_some_and(InstantRestore::is_prepared));
    let mut moving = match noted {
        Some(moving) => moving,
        None => Box::pin(start.plan()).await?,
    };
    let mut warnings = Vec::new();
    let moved = match moving.is_complete() {
        // An earlier attempt finished, but its report never arrived.
        true => Ok(()),
        false => Box::pin(start.until_complete(&mut moving, &mut warnings)).await,
    };
    if let Err(error) = moved {
        // A VM that was already created keeps its images and their point.
        if job.stop.cause() == Some(StopCause::Cancelled) && moving.abandon().await? {
            job.processes.release(&process)?;
            job.processes.end(process, ProcessCommand::End).await;
            let _ = nfs::remove_file(&start.socket);
        }
        return Err(error);
    }
    if let Some(failover) = failover {
        failover.end_streaming().await;
    }
    // ◆ Release the point only here. The notes stay until the log knows that the job has ended, or a retry would take the disks for foreign ones.
    job.processes.release(&process)?;
    job.processes.stop(&process, ProcessCommand::End).await;
    let _ = nfs::remove_file(&start.socket);
    Ok(start.report(&moving, warnings))
}

impl<'a> InstantRecoveryJob<'a> {
    fn of(job: &'a Job, work: &'a RestoreWork) -> Result<Self, JobError> {
        let wrong = |what: &str| JobError::Lease(format!("a VM that starts at once {what}"));
        let target = work.machine.as_ref().ok_or_else(|| wrong("needs a name"))?;
        let (folder, format) = place_of(work)?;
        if work.overwrite || work.in_place {
            return Err(wrong("gets new disks, and replaces none"));
        }
        let socket = instant_restore::place(&folder, format, work.point)?;
        let config = job.machines.clone().filter(|config| config.hypervisor.is_some());
        Ok(Self {
            job,
            work,
            target,
            folder,
            socket,
            failover: None,
            libvirt: config.map(LiveConfig::libvirt).transpose()?,
        })
    }

    fn process(&self) -> Process {
        (self.job.lease.id.job, self.work.point)
    }

    /// The path of the VM's saved state, in a process's directory.
    fn notes(&self, process: &Process) -> PathBuf {
        self.job.processes.socket(process).with_file_name(NOTES)
    }

    fn hypervisor(&self) -> Arc<dyn Hypervisor> {
        match &self.libvirt {
            Some(config) => Arc::clone(&config.hypervisor),
            None => Arc::new(self.by_hand()),
        }
    }

    fn by_hand(&self) -> BareQemu {
        BareQemu::new(&self.folder.join(QMP))
    }

    /// Exports the point to QEMU's Unix group: the group of `host.folders` with libvirt, or of the disks' directory without it.
    fn server(&self) -> PointServer<'a> {
        let folder = self
            .libvirt
            .as_ref()
            .map_or(&self.folder, |config| &config.host.folders);
        let of = PointRead {
            point: self.work.point,
            item: self.work.item,
            manifest: self.work.manifest,
        };
        let listen = Listen::Socket {
            path: self.socket.clone(),
            group: std::fs::metadata(folder).ok().map(|found| found.gid()),
        };
        PointServer::new(self.job, of, Vec::new(), listen)
    }

    async fn open(&self) -> Result<(Arc<VaultReader>, Manifest), JobError> {
        let vault = self.job.open_vault().await?;
        let work = self.work;
        let read = read_logged(&vault.vault, work.item, work.point, &work.manifest);
        let point = self.job.unless_stopped(read).await?;
        let index = Box::pin(self.job.index_for_reading(&vault, Duration::ZERO)).await;
        Ok((vault.reader(index), point))
    }

    async fn place<'p>(&self, reader: &VaultReader, point: &'p Manifest) -> Result<Vec<PlacedDisk<'p>>, JobError> {
        let disks = choose_disks(point, &[])?;
        let mut placed = place_disks(disks, &self.folder, Some(DiskFormat::Qcow2));
        if let Some(failover) = self.failover {
            placed
                .iter_mut()
                .for_each(|one| one.target.path = failover.image(&one.disk.name));
        }
        let passphrase = self
            .libvirt
            .as_ref()
            .map_or(Passphrase::Unusable, |config| Passphrase::New(&config.host.secrets));
        passphrase
            .unless(self.work.decrypt)
            .apply(reader, point, &mut placed, Existing::Refuse)
            .await?;
        if let Some(config) = &self.libvirt {
            encryption::keep_existing(&config.host.secrets, &mut placed)?;
        }
        Ok(placed)
    }

    /// Finds the same VM in the notes of other jobs, with their processes. Those jobs were abandoned, but the VM still needs its point.
    async fn inherited(&self) -> Vec<(Process, InstantRestore)> {
        let (own, processes) = (self.process(), &self.job.processes);
        let mut found = Vec::new();
        for other in processes.all() {
            if other.1 != own.1 || other.0 == own.0 || processes.need_of(&other).is_none() {
                continue;
            }
            // Unreadable notes match no VM.
            let noted = InstantRestore::load(&self.notes(&other), self.hypervisor()).await;
            let noted = noted.unwrap_or_default();
            let same = noted.and_then(|noted| noted.inherit(&self.notes(&own), (&self.target.name, &self.socket)));
            found.extend(same.map(|same| (other, same)));
        }
        found
    }

    /// Checks that the VM can be created, and saves the plan.
    async fn plan(&self) -> Result<InstantRestore, JobError> {
        if let Some((other, moving)) = self.inherited().await.pop() {
            tracing::info!(job = %other.0, "going on with a VM whose job was given up");
            self.job.processes.begin(self.process())?;
            moving.save()?;
            return Ok(moving);
        }
        let (reader, point) = self.open().await?;
        let placed = Box::pin(self.place(&reader, &point)).await?;
        let by_hand = match &self.libvirt {
            Some(_) => None,
            None => Some(self.by_hand().machine()),
        };
        let named = (self.target.name.as_str(), by_hand);
        let notes = self.notes(&self.process());
        let planning = InstantRestore::plan(&notes, self.hypervisor(), named, &placed, &self.socket);
        let mut moving = self.job.unless_stopped(planning).await?;
        if let Some(config) = &self.libvirt {
            moving.note_secrets(&config.host.secrets, &placed);
        }
        if let (Some(config), false) = (&self.libvirt, moving.is_prepared()) {
            let looks = define::look(config, &reader, &point, self.target, self.failover.is_some());
            self.job.unless_stopped(Box::pin(looks)).await?;
        }
        // The whole disks will be copied here, not only the guest's writes.
        if let Some((disk, source)) = Box::pin(lacking(&reader, &placed, Existing::Refuse)).await {
            return Err(WorkerError::Sink { disk, source }.into());
        }
        self.job.processes.begin(self.process())?;
        moving.save()?;
        Ok(moving)
    }

    /// Creates the images and the VM. ◆ Anything replaced here is left from an unfinished attempt, and no guest has seen it.
    async fn prepare(&self, moving: &mut InstantRestore) -> Result<Vec<String>, JobError> {
        let (reader, point) = self.open().await?;
        // The export runs already, but opening the vault has changed the stage.
        self.job.enter(Stage::Serving);
        let placed = Box::pin(self.place(&reader, &point)).await?;
        let mut warnings = losses(&reader, &point, (&placed, Existing::Refuse), self.libvirt.is_some()).await;
        warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        let Some(config) = self.libvirt.clone() else {
            moving.make_images(&reader, &placed).await?;
            moving.prepared(moving.machine())?;
            return Ok(warnings);
        };
        let target = MachineTarget {
            // Start the VM only after it is recorded for later attempts.
            start: false,
            ..self.target.clone()
        };
        let target = (&target, moving.machine());
        let mut anew = VmRestore::new(config, &reader, &point, target, &self.folder, true).await?;
        self.failover.inspect(|failover| failover.adapt(&mut anew));
        moving.make_images(&reader, &placed).await?;
        placed
            .iter()
            .for_each(|placed| anew.set_secret(&placed.disk.name, placed.secret.clone()));
        let machine = anew.machine();
        warnings.extend(anew.define(moving.images(), Some(moving)).await?);
        moving.prepared(machine)?;
        Ok(warnings)
    }

    /// Exports the point and supervises the VM, until its disks are complete or the job is stopped.
    async fn until_complete(&self, moving: &mut InstantRestore, warnings: &mut Vec<String>) -> Result<(), JobError> {
        let processes = &self.job.processes;
        self.job.stop.set_needed(moving.is_prepared());
        define::make_folder(&self.folder).map_err(LiveError::from)?;
        let need = format!(
            "machine {} with its disks in {}",
            self.target.name,
            self.folder.display()
        );
        processes.need(&self.process(), &need)?;
        // ◆ End the other jobs' processes only now that this job keeps the point. They listen on the socket that the VM uses.
        for (other, _) in self.inherited().await {
            processes.release(&other)?;
            processes.end(other, ProcessCommand::End).await;
        }
        let server = self.server();
        let client = server.reach().await?;
        tokio::select! {
            // `keep` returns when the job is stopped.
            served = server.keep(Some(client)) => served.and(Err(WorkerError::Interrupted.into())),
            moved = self.attend(&server, moving, warnings) => moved,
        }
    }

    /// Runs the steps of the recovery until nothing needs the point.
    async fn attend(
        &self,
        server: &PointServer<'_>,
        moving: &mut InstantRestore,
        warnings: &mut Vec<String>,
    ) -> Result<(), JobError> {
        let progress = self.job.activity.count();
        progress.set_total(moving.total());
        let (mut done, mut servers, mut is_told) = (0, 0, false);
        let (mut failures, mut starts) = (0, 0);
        let mut turn;
        loop {
            let begun = server.begun.load(Ordering::Relaxed);
            if begun > servers {
                servers = begun;
                moving.serves_anew()?;
            }
            turn = self.job.processes.streams.register(moving.machine());
            let step = self.take_step(moving, &turn, warnings).await;
            self.job.stop.set_needed(moving.is_prepared());
            if moving.is_prepared() && self.job.stop.was_cancelled() && !std::mem::replace(&mut is_told, true) {
                tracing::warn!("the job goes on: the VM needs the recovery point until its disks are complete");
            }
            let step = match step {
                Ok(Step::Done) => return Ok(()),
                Ok(step) => step,
                // libvirt may be restarting. Retrying here is faster than a new attempt.
                Err(error) if matches!(error.component(), Some(LiveError::Hypervisor(_))) && failures < FAILURES => {
                    failures += 1;
                    tracing::warn!(error = chain(&error), "could not look after the VM; trying again");
                    Step::Wait
                }
                Err(error) if matches!(error.component(), Some(LiveError::Unstarted { .. })) && starts < STARTS => {
                    starts += 1;
                    tracing::warn!(error = chain(&error), "trying again");
                    Step::Wait
                }
                Err(error) => return Err(error),
            };
            if self.libvirt.is_none() {
                // The user needs the disks' paths to start QEMU.
                self.job.activity.serve(moving.served());
            }
            match moving.is_vm_down() {
                true => self.job.activity.enter(Stage::VmDown),
                false => self.job.activity.advance(Stage::VmDown, Stage::Serving),
            }
            progress.add_done(moving.done() - done);
            done = moving.done();
            if step.takes_time() {
                moving.rest().await;
            }
        }
    }

    /// Determines the next step and runs it.
    async fn take_step(
        &self,
        moving: &mut InstantRestore,
        turn: &tokio::sync::Mutex<()>,
        warnings: &mut Vec<String>,
    ) -> Result<Step, JobError> {
        if self.failover.is_some_and(Promotion::is_withdrawn) {
            return Ok(Step::Done);
        }
        let turn = turn.try_lock();
        let mut step = moving.next().await?;
        if let Some(failover) = self.failover
            && failover
                .complete_fenced()
                .await
                .map_err(|error| JobError::Streaming(error.0))?
        {
            step = moving.next().await?;
        }
        match (step, self.failover) {
            // A backup has paused the streams.
            (Step::Pull | Step::Flush | Step::LetGo, _) if turn.is_err() => return Ok(Step::Wait),
            (Step::Start, Some(failover)) => failover.start().await?,
            (Step::Prepare, _) => warnings.extend(Box::pin(self.prepare(moving)).await?),
            _ => moving.act(step).await?,
        }
        Ok(step)
    }

    fn report(&self, moving: &InstantRestore, warnings: Vec<String>) -> AttemptSuccess {
        let disks = moving.served().into_iter().map(|disk| v1::DiskReport {
            name: disk.name,
            size: disk.size,
            path: disk.address,
            format: DiskFormat::Qcow2.name().to_owned(),
            ..Default::default()
        });
        AttemptSuccess::Report {
            outcome: Outcome::Nothing,
            counts: Counts {
                bytes_logical: moving.total(),
                ..Counts::default()
            },
            report: Some(v1::Report {
                disks: disks.collect(),
                warnings,
                ..Default::default()
            }),
        }
    }
}
