//! One drill from its start to its cleanup, and what the drills of a worker share.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tresor_proto::drill::{Check, DATA_CHECK, DrillResult};
use tresor_proto::v1;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::ids::{ItemId, JobId, MachineId};
use tresor_vocabulary::{durable, human};
use tresor_worker_host::blocking::blocking;
use tresor_worker_hypervisor::live::addresses;
use tresor_worker_hypervisor::live::attached::ADDRESSES;
use tresor_worker_hypervisor::live::hypervisor::VmRunState;
use tresor_worker_pipeline::backup::attachments;

use crate::checks::Checks;
use crate::disks::{self, ReadFaults};
use crate::lab::hub::{Hub, Labs};
use crate::lab::member::Member;
use crate::lab::remote;
use crate::machine::{RunningVm, VmPlan, create_private};
use crate::workspace::{Workspace, remove_orphans};
use crate::{DrillConfig, DrillError, definition};

/// ◆ A drill ends when its host has less free memory or space, because production VMs would be killed or paused next.
const MEMORY_MIN: u64 = 512 << 20;
const DISK_MIN: u64 = 2 << 30;
/// How often a drill looks at its host. It asks libvirt less often.
const WATCH: Duration = Duration::from_millis(250);
const STATE_EVERY: Duration = Duration::from_secs(3);
/// How long a guest runs if no check can pass. Its reads and its screenshot are still evidence.
const UNCHECKED_BOOT: Duration = Duration::from_secs(60);
const ORPHANS_EVERY: Duration = Duration::from_secs(30);
/// The limit for everything before the guest runs. Reads wait for a silent store without one.
const START_MAX: Duration = Duration::from_secs(600);

/// What the drills of one worker share.
pub struct Drills {
    config: DrillConfig,
    /// The memory budget, in MiB.
    memory: Semaphore,
    screenshots: PathBuf,
    pub labs: Labs,
}

impl Drills {
    /// `folder` is the worker's own directory.
    pub fn new(config: DrillConfig, folder: &Path) -> Self {
        Self {
            memory: Semaphore::new(config.memory.div_ceil(1 << 20) as usize),
            screenshots: folder.join("screenshots"),
            labs: Labs::default(),
            config,
        }
    }

    /// Removes what killed drills left: at once, and then regularly until `stop`.
    pub async fn remove_orphans(self: Arc<Self>, stop: CancellationToken) {
        remove_orphans(&self.config).await;
        while timeout(ORPHANS_EVERY, stop.cancelled()).await.is_err() {
            remove_orphans(&self.config).await;
        }
    }

    fn reserve(&self, memory: u64) -> Result<SemaphorePermit<'_>, DrillError> {
        let permit = self
            .memory
            .try_acquire_many(u32::try_from(memory.div_ceil(1 << 20)).unwrap_or(u32::MAX));
        let left = (self.memory.available_permits() as u64) << 20;
        let permit = permit.map_err(|_| {
            DrillError::Unproven(format!(
                "the VM needs {} of memory, and machines.drill_memory leaves {}",
                human::size(memory),
                human::size(left)
            ))
        })?;
        self.check_headroom(memory)?;
        Ok(permit)
    }

    /// Checks that the host can spare `memory` more bytes.
    fn check_headroom(&self, memory: u64) -> Result<(), DrillError> {
        let folder = &self.config.folder;
        let free = self
            .config
            .host
            .headroom(folder)
            .map_err(DrillError::of_host("measure the host's free memory and space"))?;
        let (what, free, needed) = match () {
            () if free.memory < MEMORY_MIN + memory => {
                (String::from("the host's memory"), free.memory, MEMORY_MIN + memory)
            }
            () if free.disk < DISK_MIN => (folder.display().to_string(), free.disk, DISK_MIN),
            () => return Ok(()),
        };
        Err(DrillError::Unproven(format!(
            "{what} has {} free, and the drill needs {}",
            human::size(free),
            human::size(needed)
        )))
    }

    /// Runs a plan's hook once, inside a lab of this worker.
    pub async fn run_hook(&self, lab: &v1::LabTicket, plan: &str, hook: &str) -> Result<(), DrillError> {
        let link = self.labs.attach(lab).map_err(DrillError::Unproven)?;
        let member = Member::join(
            link,
            v1::LabJoin {
                item: plan.to_owned(),
                ..Default::default()
            },
        )
        .await?;
        let failure = member
            .check(v1::LabCheck {
                check: format!("hook:{hook}"),
                ..Default::default()
            })
            .await?;
        failure.map_or(Ok(()), |why| Err(DrillError::Failed(why)))
    }

    pub fn hooks(&self) -> &Path {
        &self.config.hooks
    }
}

pub struct DrillRequest {
    pub job: JobId,
    pub item: ItemId,
    /// When the time to recover began.
    pub begun: Instant,
    /// None: the guest agent.
    pub checks: Vec<Check>,
    pub timeout: Duration,
    /// The checks of the item's last pass.
    pub passed: Vec<Check>,
    pub lab: v1::LabTicket,
    /// The worker that runs the lab, if that is another one.
    pub lab_worker: Option<Channel>,
    pub gateways: Vec<String>,
}

/// A drill and its resources. All methods are cancel safe, and [`Self::finish`] must follow them.
pub struct Drill<'d> {
    drills: &'d Drills,
    request: DrillRequest,
    checks: Checks,
    faults: Arc<ReadFaults>,
    report: v1::DrillReport,
    /// Why a guest that misses its checks may still be intact.
    excuse: Option<String>,
    vm: Option<(RunningVm, Member)>,
    workspace: Option<Workspace>,
    hub: Option<Arc<Hub>>,
    memory: Option<SemaphorePermit<'d>>,
}

impl<'d> Drill<'d> {
    pub fn new(drills: &'d Drills, request: DrillRequest) -> Self {
        Self {
            drills,
            checks: Checks::new(if request.checks.is_empty() {
                &[Check::Agent]
            } else {
                &request.checks
            }),
            request,
            faults: Arc::default(),
            report: v1::DrillReport::default(),
            excuse: None,
            vm: None,
            workspace: None,
            hub: None,
            memory: None,
        }
    }

    /// Boots the point, and checks its guest.
    pub async fn run(&mut self, reader: &VaultReader, point: &Manifest) -> Result<(), DrillError> {
        let started = timeout(START_MAX, Box::pin(self.start(reader, point))).await;
        let (machine, has_agent) = started.map_err(DrillError::of_host("start the VM"))??;
        tracing::info!(machine = self.report.machine, "the guest runs");
        if !has_agent && self.request.checks.is_empty() {
            self.excuse = Some(String::from(
                "the VM has no channel for one, so give the item a port or a hook to check",
            ));
            self.request.timeout = self.request.timeout.min(UNCHECKED_BOOT);
        }
        let (_, lab) = self.vm.as_ref().expect("the VM has started");
        let limit = self.request.timeout;
        let checking = timeout(limit, self.checks.run(self.drills.config.host.as_ref(), machine, lab));
        let checked = tokio::select! {
            checked = checking => checked,
            error = watch(self.drills, machine, lab, &self.faults) => {
                // ◆ The host may be short of memory, so the VM waits for no verify and no coordinator.
                self.vm = None;
                Ok(Err(error))
            }
        };
        self.report.recovery_ms = self.request.begun.elapsed().as_millis() as u64;
        if let Some(error) = self.faults.error.get() {
            return Err(error.clone());
        }
        if checked.is_err() && matches!(self.drills.config.host.state(machine).await?, VmRunState::Paused(_)) {
            self.excuse = Some(String::from("its host had paused the VM"));
        }
        checked.unwrap_or_else(|_| {
            let failures = format!("after {} s, {}", limit.as_secs(), self.checks.failures());
            let stalled = self
                .faults
                .has_stalled
                .load(Ordering::Relaxed)
                .then_some("the guest had to wait for the store");
            Err(match stalled.or(self.excuse.as_deref()) {
                Some(excuse) => DrillError::Unproven(format!("{failures}; {excuse}")),
                None => DrillError::Failed(failures),
            })
        })
    }

    /// Returns the VM's UUID, and whether it has a channel for a guest agent.
    async fn start(&mut self, reader: &VaultReader, point: &Manifest) -> Result<(MachineId, bool), DrillError> {
        let (drills, config) = (self.drills, &self.drills.config);
        // A guest whose agent froze it for this point is known to have one.
        let must_answer = !self.request.checks.is_empty()
            || self.request.passed.contains(&Check::Agent)
            || point.consistency != Consistency::Crash;
        self.excuse =
            (!must_answer).then(|| String::from("the guest may have none, so give the item a port or a hook to check"));
        let disks = disks::open(reader, point, &self.faults).await;
        let plan = VmPlan::of(
            config,
            reader,
            point,
            disks,
            must_answer || !self.request.passed.is_empty(),
        )
        .await?;
        self.report.memory = definition::memory(&plan.domain)
            .ok_or_else(|| DrillError::Unproven(String::from("the VM's definition names no memory")))?;
        let workspace = &*self.workspace.insert(Workspace::create(config).await?);
        self.memory = Some(drills.reserve(self.report.memory)?);
        if let Err(error) = plan.restore_tpm(&workspace.tpm(config)) {
            tracing::warn!(%error, "the VM's TPM starts empty");
            self.excuse = Some(format!("its TPM was empty: {error}"));
        }

        let ticket = &self.request.lab;
        if ticket.job == self.request.job.0 {
            self.hub = Some(
                drills
                    .labs
                    .start(config, ticket)
                    .await
                    .map_err(DrillError::of_host("start the lab"))?,
            );
        }
        // The VMs of a plan start side by side, so the first one may not have started the lab yet.
        let mut tries = 0..120;
        let link = loop {
            let link = match self.request.lab_worker.clone() {
                Some(worker) => remote::attach(worker, ticket.clone()).await,
                None => drills.labs.attach(ticket),
            };
            if link.is_ok() || self.hub.is_some() || tries.next().is_none() {
                break link;
            }
            sleep(WATCH).await;
        };
        let link =
            link.map_err(|why| DrillError::Unproven(format!("could not reach the lab of job {}: {why}", ticket.job)))?;
        let known = attachments::read(reader, point, ADDRESSES)
            .await
            .map_err(DrillError::of_point)?;
        let join = v1::LabJoin {
            item: point.item_name.clone(),
            gateways: self.request.gateways.clone(),
            cards: definition::cards(&plan.domain),
            addresses: addresses::parse(&String::from_utf8_lossy(&known.unwrap_or_default())),
        };
        let mut lab = Member::join(link, join).await?;

        // libvirt keeps a log file for each name, so all drills of an item share one.
        let name = format!("tresor-drill-{}", &self.request.item.to_string()[..12]);
        let has_agent = definition::has_agent(&plan.domain);
        self.vm = Some((plan.start(config, workspace, &name, &mut lab).await?, lab));
        self.report.machine = name;
        Ok((workspace.machine, has_agent))
    }

    /// The damage that the guest has read so far.
    pub fn damage(&self) -> Option<DrillError> {
        self.faults
            .error
            .get()
            .filter(|error| matches!(error, DrillError::Damaged(_)))
            .cloned()
    }

    /// Builds the report from the results of [`Self::run`] and of the verify. Also returns the error that decides it.
    pub async fn report(
        &self,
        guest: Result<(), DrillError>,
        data: Result<(), DrillError>,
    ) -> (v1::DrillReport, Option<DrillError>) {
        let result_of = |error: Option<&DrillError>| match error {
            None => DrillResult::Passed,
            Some(DrillError::Unproven(_)) => DrillResult::Unproven,
            Some(DrillError::Failed(_) | DrillError::Damaged(_)) => DrillResult::Failed,
        };
        let (guest, data) = match guest {
            Err(damage @ DrillError::Damaged(_)) => (None, Some(damage)),
            // The guest has gone on reading since its checks.
            guest => (guest.err(), self.damage().or(data.err())),
        };
        let missed = result_of(guest.as_ref()).max(DrillResult::Unproven);
        let checks = self
            .checks
            .0
            .iter()
            .map(|(check, why)| (check.to_string(), why.as_ref().map_or(DrillResult::Passed, |_| missed)));
        let checks = [(DATA_CHECK.to_owned(), result_of(data.as_ref()))]
            .into_iter()
            .chain(checks);
        // Damage explains a failed guest, so it wins a tie.
        let error = guest.into_iter().chain(data).max_by_key(|error| result_of(Some(error)));
        let result = result_of(error.as_ref());
        let (screenshot, screenshot_hash) = self.screenshot(result).await.unwrap_or_default();
        let report = v1::DrillReport {
            result: result.word().to_owned(),
            reason: error.as_ref().map(ToString::to_string).unwrap_or_default(),
            checks: checks
                .map(|(check, result)| v1::CheckResult {
                    check,
                    result: result.word().to_owned(),
                })
                .collect(),
            machine: self
                .vm
                .as_ref()
                .filter(|_| !matches!(error, Some(DrillError::Damaged(_))))
                .map(|_| self.report.machine.clone())
                .unwrap_or_default(),
            screenshot,
            screenshot_hash,
            ..self.report.clone()
        };
        (report, error)
    }

    /// Saves a screenshot, and returns its path and hash. A worker keeps one for each item and result.
    async fn screenshot(&self, result: DrillResult) -> Option<(String, String)> {
        let workspace = self.vm.as_ref().and(self.workspace.as_ref())?;
        let (taken, folder) = (workspace.path.join("screenshot"), self.drills.screenshots.clone());
        let name = format!("{}-{}", self.request.item, result.word());
        let saving = async {
            create_private(&taken)?;
            self.drills
                .config
                .host
                .screenshot(workspace.machine, &taken)
                .await
                .map_err(std::io::Error::other)?;
            blocking(move || {
                let image = std::fs::read(&taken)?;
                std::fs::remove_file(taken)?;
                // libvirt before 9.0 writes PPM.
                let path = folder
                    .join(name)
                    .with_extension(if image.starts_with(b"P6") { "ppm" } else { "png" });
                durable::make_folder(&folder)?;
                durable::replace(&path, &image)?;
                Ok::<_, std::io::Error>((path.display().to_string(), blake3::hash(&image).to_string()))
            })
            .await
        };
        saving
            .await
            .inspect_err(|error| tracing::warn!(%error, "the drill has no screenshot"))
            .ok()
    }

    /// Watches a VM after its checks. Returns when it has ended or must end, which drops it.
    pub async fn supervise(&mut self) {
        if let (Some((_, lab)), Some(workspace)) = (&self.vm, &self.workspace) {
            let why = watch(self.drills, workspace.machine, lab, &self.faults).await;
            tracing::warn!(%why, "the VM of the drill ends early");
            self.vm = None;
        }
    }

    /// Destroys the VM first, so that it never runs without its disks or its lab.
    pub async fn finish(mut self) {
        if let Some(workspace) = self.workspace.take() {
            workspace.remove(&self.drills.config).await;
        }
    }
}

/// Returns when the VM cannot or must not go on.
async fn watch(drills: &Drills, machine: MachineId, lab: &Member, faults: &ReadFaults) -> DrillError {
    let host = async {
        loop {
            if let Some(error) = faults.error.get() {
                return error.clone();
            }
            if let Err(error) = drills.check_headroom(0) {
                return error;
            }
            sleep(WATCH).await;
        }
    };
    let vm = async {
        loop {
            sleep(STATE_EVERY).await;
            match drills.config.host.state(machine).await {
                // A transient VM leaves no reason behind, so a kill on the host looks like a guest's power-off.
                Ok(VmRunState::Off) => {
                    return DrillError::Unproven(String::from("the VM powered off, or was destroyed"));
                }
                Ok(_) => {}
                Err(error) => return error.into(),
            }
        }
    };
    tokio::select! {
        error = host => error,
        error = vm => error,
        error = lab.ended() => error,
    }
}
