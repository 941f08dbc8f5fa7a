//! Starts a machine at once, for a lease. Its disks stand on a recovery point that a process serves, and the lease ends when they need that no more: [`crate::live::instant_restore`].
//!
//! Where a host has no libvirt, a person starts QEMU with these disks, and with a QMP socket beside them.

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

use super::serve::PointServer;
use super::{Done, JobProfile, Mode, place_of};
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::detached::PointRead;
use crate::agent::port::machine::MachineTarget;
use crate::agent::port::{Outcome, RestoreWork};
use crate::agent::progress::StopCause;
use crate::control::manifests::read_logged;
use crate::error::WorkerError;
use crate::live::bare::Bare;
use crate::live::define::{self, Anew};
use crate::live::hypervisor::Hypervisor;
use crate::live::instant_restore::{self, Moving, NOTES, Step};
use crate::live::losses;
use crate::live::{LiveConfig, LiveError, MachineConfig};
use crate::processes::{Process, Word};
use crate::restore::{Existing, Placed, choose_disks, lacking, place_disks};
use crate::served::orders::Listen;
use crate::source::DiskFormat;

/// The QMP socket of a QEMU that a person starts, in the folder with its disks.
const QMP: &str = "qmp";

/// How often in an attempt libvirt may not answer, or not do what it is asked.
const FAILURES: u32 = 20;
/// How often in an attempt a machine is started again that did not start. The server of its point may have died just then.
const STARTS: u32 = 2;

/// What is to be started, and where.
struct Start<'a> {
    job: &'a Job,
    work: &'a RestoreWork,
    target: &'a MachineTarget,
    folder: PathBuf,
    /// Where its disks find the point.
    socket: PathBuf,
    /// libvirt; none: a person starts the machine.
    libvirt: Option<MachineConfig>,
}

pub(super) const PROFILE: JobProfile = JobProfile::new("restore", Mode::Detached);

pub(super) async fn run(job: &Job, work: &RestoreWork) -> Result<Done, JobError> {
    let start = Start::of(job, work)?;
    let process = start.process();
    let noted = Moving::load(&start.notes(&process), start.hypervisor()).await?;
    job.stop.set_needed(noted.as_ref().is_some_and(Moving::is_prepared));
    let mut moving = match noted {
        Some(moving) => moving,
        None => Box::pin(start.plan()).await?,
    };
    let mut warnings = Vec::new();
    let moved = match moving.is_complete() {
        // Nobody has heard of the attempt that came so far.
        true => Ok(()),
        false => Box::pin(start.until_complete(&mut moving, &mut warnings)).await,
    };
    if let Err(error) = moved {
        // A machine that was made keeps its images and their point.
        if job.stop.cause() == Some(StopCause::Cancelled) && moving.abandon().await? {
            job.processes.release(&process)?;
            job.processes.end(process, Word::End).await;
            let _ = std::fs::remove_file(&start.socket);
        }
        return Err(error);
    }
    // ◆ Only here the point is let go. The notes stay until the log knows that the job has ended: without them, the next attempt would take the disks for somebody else's.
    job.processes.release(&process)?;
    job.processes.stop(&process, Word::End).await;
    let _ = std::fs::remove_file(&start.socket);
    Ok(start.report(&moving, warnings))
}

impl<'a> Start<'a> {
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
            libvirt: config.map(LiveConfig::libvirt).transpose()?,
        })
    }

    fn process(&self) -> Process {
        (self.job.lease.id.job, self.work.point)
    }

    /// What is noted of the machine, in the folder of a process.
    fn notes(&self, process: &Process) -> PathBuf {
        self.job.processes.socket(process).with_file_name(NOTES)
    }

    fn hypervisor(&self) -> Arc<dyn Hypervisor> {
        match &self.libvirt {
            Some(config) => Arc::clone(&config.hypervisor),
            None => Arc::new(self.by_hand()),
        }
    }

    fn by_hand(&self) -> Bare {
        Bare::new(&self.folder.join(QMP))
    }

    /// Serves the point to the group that QEMU has: libvirt gives it the folder with those of its machines. Whoever starts QEMU by hand gives it the folder with the disks.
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

    fn place<'p>(&self, point: &'p Manifest) -> Result<Vec<Placed<'p>>, JobError> {
        let disks = choose_disks(point, &[])?;
        Ok(place_disks(disks, &self.folder, Some(DiskFormat::Qcow2)))
    }

    /// The same machine as other jobs have noted it, with their processes. Somebody has given up those jobs, but the machine needs its point still.
    async fn inherited(&self) -> Vec<(Process, Moving)> {
        let (own, processes) = (self.process(), &self.job.processes);
        let mut found = Vec::new();
        for other in processes.all() {
            if other.1 != own.1 || other.0 == own.0 || processes.need_of(&other).is_none() {
                continue;
            }
            // Notes that cannot be read are of no known machine.
            let noted = Moving::load(&self.notes(&other), self.hypervisor()).await;
            let noted = noted.unwrap_or_default();
            let same = noted.and_then(|noted| noted.inherit(&self.notes(&own), (&self.target.name, &self.socket)));
            found.extend(same.map(|same| (other, same)));
        }
        found
    }

    /// Looks whether the machine can be made, and notes what it will be.
    async fn plan(&self) -> Result<Moving, JobError> {
        if let Some((other, moving)) = self.inherited().await.pop() {
            tracing::info!(job = %other.0, "going on with a VM whose job was given up");
            self.job.processes.begin(self.process())?;
            moving.save()?;
            return Ok(moving);
        }
        let (reader, point) = self.open().await?;
        let placed = self.place(&point)?;
        let by_hand = match &self.libvirt {
            Some(_) => None,
            None => Some(self.by_hand().machine()),
        };
        let named = (self.target.name.as_str(), by_hand);
        let notes = self.notes(&self.process());
        let planning = Moving::plan(&notes, self.hypervisor(), named, &placed, &self.socket);
        let moving = self.job.unless_stopped(planning).await?;
        if let (Some(config), false) = (&self.libvirt, moving.is_prepared()) {
            let looks = define::look(config, &reader, &point, self.target, false);
            self.job.unless_stopped(looks).await?;
        }
        // All of the disks will come here, and not only what the guest writes.
        if let Some((disk, source)) = Box::pin(lacking(&reader, &placed, Existing::Refuse)).await {
            return Err(WorkerError::Sink { disk, source }.into());
        }
        self.job.processes.begin(self.process())?;
        moving.save()?;
        Ok(moving)
    }

    /// Makes the images and the machine. ◆ What is replaced here is of an attempt that did not come to its end. No guest has seen it.
    async fn prepare(&self, moving: &mut Moving) -> Result<Vec<String>, JobError> {
        let (reader, point) = self.open().await?;
        let placed = self.place(&point)?;
        let mut warnings = losses(&reader, &point, (&placed, Existing::Refuse), self.libvirt.is_some()).await;
        warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        let Some(config) = self.libvirt.clone() else {
            moving.make_images(&reader, &placed).await?;
            moving.prepared(moving.machine())?;
            return Ok(warnings);
        };
        let target = MachineTarget {
            // It is started when later attempts know of it.
            start: false,
            ..self.target.clone()
        };
        let target = (&target, moving.machine());
        let anew = Anew::new(config, &reader, &point, target, &self.folder, true).await?;
        moving.make_images(&reader, &placed).await?;
        let machine = anew.machine();
        warnings.extend(anew.define(moving.images(), Some(moving)).await?);
        moving.prepared(machine)?;
        Ok(warnings)
    }

    /// Has the point served, and looks after the machine, until its disks are complete or the job is stopped.
    async fn until_complete(&self, moving: &mut Moving, warnings: &mut Vec<String>) -> Result<(), JobError> {
        let processes = &self.job.processes;
        self.job.stop.set_needed(moving.is_prepared());
        define::make_folder(&self.folder).map_err(LiveError::from)?;
        let need = format!(
            "machine {} with its disks in {}",
            self.target.name,
            self.folder.display()
        );
        processes.need(&self.process(), &need)?;
        // ◆ Only now, when this job keeps the point. Their processes listen where the machine looks for its own.
        for (other, _) in self.inherited().await {
            processes.release(&other)?;
            processes.end(other, Word::End).await;
        }
        let server = self.server();
        let client = server.reach().await?;
        tokio::select! {
            // It ends when the job is stopped.
            served = server.keep(Some(client)) => served.and(Err(WorkerError::Interrupted.into())),
            moved = self.attend(&server, moving, warnings) => moved,
        }
    }

    /// Does what is to be done, until nothing needs the point any more.
    async fn attend(
        &self,
        server: &PointServer<'_>,
        moving: &mut Moving,
        warnings: &mut Vec<String>,
    ) -> Result<(), JobError> {
        let progress = self.job.activity.count();
        progress.set_total(moving.total());
        let (mut done, mut servers, mut is_told) = (0, 0, false);
        let (mut failures, mut starts) = (0, 0);
        loop {
            let begun = server.begun.load(Ordering::Relaxed);
            if begun > servers {
                servers = begun;
                moving.serves_anew()?;
            }
            let step = self.take_step(moving, warnings).await;
            self.job.stop.set_needed(moving.is_prepared());
            if moving.is_prepared() && self.job.stop.was_cancelled() && !std::mem::replace(&mut is_told, true) {
                tracing::warn!("the job goes on: the VM needs the recovery point until its disks are complete");
            }
            let step = match step {
                Ok(Step::Done) => return Ok(()),
                Ok(step) => step,
                // libvirt may be starting anew. The next attempt would come later than the next look.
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
                // Whoever starts QEMU has to know them.
                self.job.activity.serve(moving.served());
            }
            progress.add_done(moving.done() - done);
            done = moving.done();
            if step.takes_time() {
                moving.rest().await;
            }
        }
    }

    /// Looks, and does what is to be done first.
    async fn take_step(&self, moving: &mut Moving, warnings: &mut Vec<String>) -> Result<Step, JobError> {
        let step = moving.next().await?;
        match step {
            Step::Prepare => warnings.extend(Box::pin(self.prepare(moving)).await?),
            step => moving.act(step).await?,
        }
        Ok(step)
    }

    fn report(&self, moving: &Moving, warnings: Vec<String>) -> Done {
        let disks = moving.served().into_iter().map(|disk| v1::DiskReport {
            name: disk.name,
            size: disk.size,
            path: disk.address,
            format: DiskFormat::Qcow2.name().to_owned(),
            ..Default::default()
        });
        Done::Report {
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
