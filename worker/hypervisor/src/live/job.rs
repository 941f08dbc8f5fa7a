//! One backup of one machine, in steps between which others of its group can be waited for.
//!
//! ```text
//! Prepared::new ▸ hold ▸ begin ▸ release = LiveJob ▸ its disks are read ▸ all_read ▸ the point counts ▸ tidy
//! ```
//! ◆ The new bitmap exists before anything is read, and that of the parent until the new point counts. So whatever ends an attempt, the next one can read what
//! changed.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, join_all};
use serde_json::json;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::Instrument as _;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::ids::{ItemId, MachineId, PointId, random_bytes};

use super::attached::Attached;
use super::consistency::{Held, How, claim, outcome, stood_still};
use super::domain::{Domain, DomainDisk, Failing};
use super::guard::client::Guard;
use super::guard::steps::{Hold, Order, Told};
use super::guard::wire::{Ask, HookOrder, Orders};
use super::hypervisor::{Hypervisor, Job, State};
use super::look::{Parent, look};
use super::nodes::Nodes;
use super::plan::{DiskPlan, LeftOut, Plan, Reading, Why, plan};
use super::room::{Bounds, End, check_before};
use super::source::LiveSource;
use super::traces::{self, Which};
use super::xml::Element;
use super::{LiveError, MachineConfig, bitmaps, janitor, libvirt_xml, name};
use crate::blocking::blocking;
use crate::extent::Extent;
use crate::files;
use crate::port::machine::{MachineAt, MachineWork};
use crate::source::DiskSource;

/// How long the disk of the scratch files may take to say how much is free.
const ROOM_MAX: Duration = Duration::from_secs(20);
/// How long is waited for a guest that cannot be let go, beside its hook. Its guard goes on trying, and its disks are read meanwhile.
const RELEASE_MAX: Duration = Duration::from_secs(30);
/// How long is waited for the end of the job. Its guard goes on ending it.
const END_MAX: Duration = Duration::from_secs(120);
/// How often the hypervisor is asked whether a job that was read is still there, if it does not answer, and the pause between.
const ASKS_MAX: u32 = 3;
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// The first version of QEMU that a test has seen survive a backup of a disk with an I/O thread. Version 7.2.22 aborts when an NBD client disconnects.
const IO_THREADS_SAFE: u64 = 10;

/// What is to be backed up.
#[derive(Debug, Clone, Copy)]
pub struct Wanted<'a> {
    pub machine: MachineId,
    pub work: &'a MachineWork,
    pub item: ItemId,
    /// The point that is to be made.
    pub point: PointId,
    pub parent: Option<Parent<'a>>,
}

/// What a job belongs to.
#[derive(Debug, Clone)]
pub(super) struct About {
    pub(super) config: MachineConfig,
    pub(super) machine: MachineId,
    pub(super) item: ItemId,
    pub(super) point: PointId,
    /// The point whose bitmap began the record of changes until now.
    pub(super) marked: Option<PointId>,
    /// Names the copy of that bitmap. It looks like the bitmap of a point that never counted, so any later backup removes it.
    copy: PointId,
}

/// A machine whose backup can begin.
#[derive(Debug)]
pub struct Prepared {
    about: About,
    guard: Guard,
    plan: Plan,
    warnings: Vec<String>,
    domain: Domain,
    running: Element,
    socket: String,
    /// How long is waited until the guest was let go.
    release_max: Duration,
    held_since: Option<Instant>,
    held: Option<Held>,
    held_for: Duration,
}

impl Prepared {
    pub async fn new(config: &MachineConfig, wanted: Wanted<'_>) -> Result<Self, LiveError> {
        let Wanted {
            machine, work, item, ..
        } = wanted;
        let hypervisor = config.hypervisor.as_ref();
        janitor::clear(hypervisor, machine).await?;
        if !hypervisor.can_back_up().await? {
            return Err(LiveError::Unable);
        }
        let about = About::of(config, &wanted);
        // The lease names the item's newest point, and so its bitmap. All other bitmaps of the item are of attempts that made no point.
        about.remove(Which::OfItem(item, about.marked)).await;
        // One that is due is compared with its record of changes, which is asked for as always.
        let all = work.read_all.filter(|why| *why == Why::Distrusted);
        let look = look(config, machine, item, all, wanted.parent).await?;
        if look.state == State::Off {
            return Err(LiveError::Ended(End::Off));
        }
        let plan = plan(&look.now, look.before.as_ref());
        let domain = look.now.domain;
        if plan.disks.is_empty() {
            return Err(LiveError::NoDisks(domain.name));
        }
        let disks: Vec<&DomainDisk> = plan.disks.iter().filter_map(|disk| domain.disk(&disk.target)).collect();
        refuse_io_threads(hypervisor, machine, &disks).await?;
        let warnings = warnings(&disks)?;
        let folder = config.host.folders.join(domain.folder_name().unwrap_or_default());
        let draw = random_bytes();
        let socket = name::socket_path(&folder, draw).ok_or_else(|| LiveError::LongPath(folder.clone()))?;
        let scratch = config.host.scratch.clone().unwrap_or(folder);
        let bounds = about.room(&scratch, &plan).await?;
        let hook = work.hook.as_ref();
        let orders = Orders {
            machine,
            order: Order {
                hold: match work.at {
                    MachineAt::Libvirt(_) => work.hold,
                    // Nothing else gives all disks of a QEMU without libvirt one moment.
                    MachineAt::Qmp(_) => Hold::Suspend,
                },
                hook_may_fail: hook.map(|hook| hook.may_fail),
                at_begin: look.state,
                bounds,
            },
            mounts: work.mounts.clone(),
            freeze_max: config.host.freeze_max,
            hook: hook.map(|hook| HookOrder {
                name: hook.name.clone(),
                limit: hook.limit,
            }),
            backup: libvirt_xml::backup(&plan, machine, &socket, &scratch, draw).to_string(),
            socket: socket.to_string_lossy().into_owned(),
            scratch,
            qmp: match &work.at {
                MachineAt::Libvirt(_) => None,
                MachineAt::Qmp(socket) => Some(socket.clone()),
            },
        };
        let guard = Guard::begin(config, &orders).await.map_err(LiveError::Guard)?;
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
            warnings,
            domain,
            running: look.definition,
            socket: orders.socket,
            release_max: RELEASE_MAX + hook.map_or(Duration::ZERO, |hook| hook.limit),
            held_since: None,
            held: None,
            held_for: Duration::ZERO,
        })
    }

    /// What the guard tells next. When the guest was let go is remembered, because that may come at any time.
    async fn next(&mut self) -> Result<Told, LiveError> {
        match self.guard.told().await {
            None => Err(LiveError::Guard(String::from("the guard of the machine has gone"))),
            Some(Told::HangUp(end) | Told::Ended { why: Some(end), .. }) => Err(LiveError::Ended(end)),
            Some(told) => {
                if let Told::Held(Ok(())) = &told {
                    self.held_since = Some(Instant::now());
                }
                // What comes first: a hook may run for long after the guest was let go.
                if matches!(told, Told::GoesOn | Told::Released(_))
                    && let Some(since) = self.held_since.take()
                {
                    self.held_for = since.elapsed();
                }
                if let Told::Released(held) = &told {
                    self.held = Some(held.clone());
                }
                Ok(told)
            }
        }
    }

    /// Has the guest held. Where that fails, the point claims less, and the backup goes on.
    pub async fn hold(&mut self) -> Result<(), LiveError> {
        self.guard.ask(Ask::Hold).await;
        loop {
            match self.next().await? {
                Told::Held(_) => return Ok(()),
                Told::Hookless(why) => return Err(LiveError::Hook(why)),
                _ => {}
            }
        }
    }

    pub async fn begin(&mut self) -> Result<(), LiveError> {
        self.guard.ask(Ask::Begin).await;
        loop {
            if let Told::Begun(begun) = self.next().await? {
                return begun.map_err(LiveError::NotBegun);
            }
        }
    }

    /// Lets the guest go, and connects to its disks of the moment that was held.
    ///
    /// If that fails, the job ends in the background. The next attempt waits for that.
    pub async fn release(mut self) -> Result<LiveJob, LiveError> {
        let time = crate::home::now();
        let opened = match self.let_go().await {
            Ok(()) => self.open_disks().await,
            Err(error) => Err(error),
        };
        let disks = match opened {
            Ok(disks) => disks,
            Err(error) => {
                tokio::spawn(self.give_up().in_current_span());
                return Err(error);
            }
        };
        let held = self.held.take().unwrap_or_else(|| Held {
            how: How::Frozen {
                freeze: Ok(1),
                thaw: Err(String::from("the guest does not answer")),
            },
            is_early: false,
            hooks: None,
        });
        let (consistency, less) = claim(&held);
        let attached = Attached::read(&self.about.config, &self.domain, &self.running, &self.plan.left_out).await;
        let attended = Arc::new(Attended::default());
        let (disks, sources) = disks.into_iter().unzip();
        let job = OurJob {
            about: self.about.clone(),
            socket: self.socket,
            sources,
        };
        tokio::spawn(attend(self.guard, job, Arc::clone(&attended)).in_current_span());
        Ok(LiveJob {
            about: self.about,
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

    async fn let_go(&mut self) -> Result<(), LiveError> {
        self.guard.ask(Ask::Release).await;
        let limit = self.release_max;
        let released = async {
            while self.held.is_none() {
                self.next().await?;
            }
            Ok::<_, LiveError>(())
        };
        // Who is not let go in time is told of later.
        tokio::time::timeout(limit, released).await.unwrap_or(Ok(()))
    }

    async fn open_disks(&self) -> Result<Vec<(LiveDisk, Arc<LiveSource>)>, LiveError> {
        let mut opened: Vec<(LiveDisk, Arc<LiveSource>)> = Vec::with_capacity(self.plan.disks.len());
        let records = self.records().await?;
        for (disk, record) in self.plan.disks.iter().zip(records) {
            let defined = self.domain.disk(&disk.target);
            let image = defined.and_then(|disk| disk.image.clone());
            let image = image.unwrap_or_else(|| disk.target.clone());
            let source = LiveSource::open(Path::new(&self.socket), &disk.target, &image).await;
            let source = match source {
                Ok(source) => Arc::new(source),
                Err(source) => {
                    let sources: Vec<Arc<LiveSource>> = opened.into_iter().map(|(_, source)| source).collect();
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
                record: record.map(Record::Bitmap),
                source: Arc::clone(&source) as Arc<dyn DiskSource>,
            };
            opened.push((disk, source));
        }
        Ok(opened)
    }

    /// What has changed on each disk of the plan, or why all of it is read. The job must have begun.
    ///
    /// ◆ Somebody may have made a snapshot between the plan and the job; during the job libvirt allows none. The new bitmap is then on another image than the
    /// point's data, and would deceive the next backup. So the attempt fails.
    async fn records(&self) -> Result<Vec<Result<Vec<Extent>, Why>>, LiveError> {
        let (hypervisor, machine) = (self.about.config.hypervisor.as_ref(), self.about.machine);
        let now = Domain::of(&hypervisor.domain(machine).await?)?;
        let is_other = |disk: &&DiskPlan| now.disk(&disk.target) != self.domain.disk(&disk.target);
        if let Some(disk) = self.plan.disks.iter().find(is_other) {
            return Err(LiveError::NotBegun(format!(
                "disk {} got another image just before",
                disk.target
            )));
        }
        let is_tracked = |disk: &DiskPlan| matches!(disk.reading, Reading::Changes { .. });
        let nodes = match self.plan.disks.iter().any(is_tracked) {
            true => bitmaps::nodes(hypervisor, machine).await.ok(),
            false => None,
        };
        let mut records = Vec::with_capacity(self.plan.disks.len());
        for disk in &self.plan.disks {
            records.push(match (&disk.reading, &nodes) {
                (Reading::Changes { since }, Some(nodes)) => self.record(nodes, &disk.target, since).await,
                (Reading::Changes { .. }, None) => Err(Why::Unread),
                (Reading::All { why }, _) => Err(*why),
            });
        }
        Ok(records)
    }

    async fn record(&self, nodes: &Nodes, target: &str, since: &str) -> Result<Vec<Extent>, Why> {
        let parts = self.domain.disk(target).and_then(|disk| nodes.recording(disk, since));
        let parts = parts.ok_or(Why::BitmapGone)?;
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
            tracing::warn!(disk = target, why, "cannot read the record of changes of a disk");
            Why::Unread
        })
    }

    /// Ends everything, and waits for that.
    pub async fn give_up(mut self) {
        self.guard.ask(Ask::End).await;
        ended(&mut self.guard).await;
        self.about.forget(Some(self.about.point)).await;
    }
}

/// ◆ No order of disconnecting avoids the abort, because a killed worker disconnects, too. The running QEMU is asked: it may be older than the installed one.
async fn refuse_io_threads(
    hypervisor: &dyn Hypervisor,
    machine: MachineId,
    disks: &[&DomainDisk],
) -> Result<(), LiveError> {
    let Some(disk) = disks.iter().find(|disk| disk.has_io_thread) else {
        return Ok(());
    };
    let version = &hypervisor.monitor(machine, "query-version", json!({})).await?["qemu"];
    match version["major"].as_u64() {
        Some(IO_THREADS_SAFE..) => Ok(()),
        _ => Err(LiveError::IoThread {
            disk: disk.target.clone(),
            version: format!("{}.{}.{}", version["major"], version["minor"], version["micro"]),
        }),
    }
}

/// What people should know of the scratch files of these disks.
///
/// ◆ With a full scratch file, QEMU fails writes that would have gone well without the backup. A guest that is told nothing of that has lost data by our doing.
fn warnings(disks: &[&DomainDisk]) -> Result<Vec<String>, LiveError> {
    let mut warnings = Vec::new();
    for disk in disks {
        // An encrypted scratch file needs a key derivation of seconds, while the guest is frozen.
        if disk.is_encrypted {
            warnings.push(format!(
                "{} is encrypted, but its scratch file holds plain text on the host during each backup",
                disk.target
            ));
        }
        match disk.failing {
            Failing::Pauses => {}
            Failing::IsTold => warnings.push(format!(
                "{} has error_policy='report', so its guest gets errors if the scratch space of a backup is full",
                disk.target
            )),
            Failing::IsDeceived => return Err(LiveError::Lossy(disk.target.clone())),
        }
    }
    for warning in &warnings {
        tracing::warn!("{warning}");
    }
    Ok(warnings)
}

/// Closes all connections to a job, side by side: its guard waits for a few seconds only.
async fn hang_up(sources: &[Arc<LiveSource>]) {
    let mut each: Vec<BoxFuture<'static, ()>> = Vec::with_capacity(sources.len());
    for source in sources {
        let source = Arc::clone(source);
        each.push(Box::pin(async move { source.hang_up().await }));
    }
    join_all(each).await;
}

/// Waits for the end of a job. Answers whether the machine goes on again, if it had paused because of it.
async fn ended(guard: &mut Guard) -> Option<bool> {
    let ended = async {
        loop {
            match guard.told().await {
                None => return None,
                Some(Told::Ended { resumed, .. }) => return resumed,
                Some(_) => {}
            }
        }
    };
    let ended = tokio::time::timeout(END_MAX, ended).await;
    ended.unwrap_or_else(|_| {
        tracing::warn!("the backup job of the machine does not end yet; its guard goes on with that");
        None
    })
}

impl About {
    pub(super) fn of(config: &MachineConfig, wanted: &Wanted<'_>) -> Self {
        Self {
            config: config.clone(),
            machine: wanted.machine,
            item: wanted.item,
            point: wanted.point,
            marked: wanted.parent.map(|parent| parent.marked()),
            copy: PointId::random(),
        }
    }

    async fn remove(&self, which: Which<'_>) {
        traces::tidy(
            self.config.hypervisor.as_ref(),
            self.config.host.bitmaps,
            self.machine,
            which,
        )
        .await;
    }

    /// Removes the bitmap of a point, and the copy. ◆ No others: when this point counts, the next backup may begin at once, with a bitmap of its own.
    async fn forget(&self, point: Option<PointId>) {
        let points: Vec<PointId> = point.into_iter().chain([self.copy]).collect();
        self.remove(Which::OfPoints(self.item, &points)).await;
    }

    async fn room(&self, scratch: &Path, plan: &Plan) -> Result<Bounds, LiveError> {
        let sizes = self.config.hypervisor.sizes(self.machine).await?;
        let sizes = plan.disks.iter().filter_map(|disk| sizes.get(&disk.target).copied());
        let folder = scratch.to_owned();
        let free = tokio::time::timeout(ROOM_MAX, blocking(move || files::free(&folder))).await;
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

/// What is known of the changes of a disk since the parent point.
pub enum Record {
    /// A bitmap names these.
    Bitmap(Vec<Extent>),
    /// Nobody has written to the files of its image.
    Untouched,
}

/// A disk as it was at the moment of the backup.
pub struct LiveDisk {
    /// Its target.
    pub name: String,
    pub source: Arc<dyn DiskSource>,
    /// What changed since the parent point, or why all of the disk is read.
    pub record: Result<Record, Why>,
    pub image: String,
    /// Bytes of a logical sector, if the definition names them.
    pub sector_size: Option<u32>,
}

/// A machine whose backup has begun. The guest goes on. When this is dropped, the job ends.
pub struct LiveJob {
    pub(super) about: About,
    /// The machine does not run.
    pub is_off: bool,
    pub disks: Vec<LiveDisk>,
    /// What is kept with the point.
    pub attached: Attached,
    /// When it began, RFC 3339 in UTC.
    pub time: String,
    pub consistency: Consistency,
    /// Why it is not more.
    pub less: String,
    /// The guest changed nothing from before the beginning until it was let go.
    pub is_still: bool,
    /// How the guest was held, in a word, and for how long.
    pub hold: &'static str,
    pub held_for: Duration,
    /// Disks that are not read.
    pub left_out: Vec<(String, LeftOut)>,
    /// What people should know, a sentence each.
    pub warnings: Vec<String>,
    /// Ends the job when everything was read.
    pub attended: Arc<Attended>,
    pub(super) _end: DropGuard,
}

impl LiveJob {
    /// Removes the bitmap that no backup needs any more, after the job has ended: that of the parent if the new point counts, else the new one.
    ///
    /// A machine that is off has no new one. It keeps that of the parent, if its host keeps bitmaps in images.
    ///
    /// ◆ Where it is not known whether the point counts, nobody calls this: both stay, and the next lease names the one that counts.
    pub fn tidy(&self, counts: bool) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.is_off {
                if counts && !self.about.config.host.bitmaps.stay_in_images() {
                    self.about.forget(self.about.marked).await;
                }
                return;
            }
            let useless = if counts {
                self.about.marked
            } else {
                Some(self.about.point)
            };
            self.about.forget(useless).await;
        })
    }
}

/// The end of a job, as who reads and who looks after it tell each other.
#[derive(Debug, Default)]
pub struct Attended {
    is_read: CancellationToken,
    has_ended: CancellationToken,
    early: OnceLock<End>,
    resumed: OnceLock<bool>,
}

impl Attended {
    /// Of a machine that has no job.
    pub(super) fn by_nobody() -> Self {
        let attended = Self::default();
        attended.has_ended.cancel();
        attended
    }

    /// Ends the job when it is dropped.
    pub(super) fn guard(&self) -> DropGuard {
        self.is_read.clone().drop_guard()
    }

    /// Ends the job, and waits for that. What was read until then is of its moment.
    pub fn end(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.is_read.cancel();
            self.has_ended.cancelled().await;
        })
    }

    /// Why the job ended before anybody here ended it, if it did. Then reads have failed, or what they gave may be of another moment: [`End::is_sudden`].
    pub fn early(&self) -> Option<&End> {
        self.early.get()
    }

    /// Whether the machine goes on again, if it had paused because of the job.
    pub fn resumed(&self) -> Option<bool> {
        self.resumed.get().copied()
    }
}

/// A job as who looks after its connections knows it.
struct OurJob {
    about: About,
    socket: String,
    sources: Vec<Arc<LiveSource>>,
}

impl OurJob {
    /// Why it has ended before anybody here ended it; none: it is there. Who does not answer does not have it.
    async fn end(&self) -> Option<End> {
        let (hypervisor, machine) = (self.about.config.hypervisor.as_ref(), self.about.machine);
        for _ in 0..ASKS_MAX {
            match hypervisor.job(machine).await {
                Ok(Job::Backup { socket: Some(socket) }) if socket == self.socket => return None,
                Ok(_) => {
                    let is_off = matches!(hypervisor.state(machine).await, Ok(State::Off));
                    return Some(if is_off { End::Off } else { End::Aborted });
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
        Some(End::Aborted)
    }
}

/// Looks after the connections to a job. ◆ They are closed before the job ends, and as soon as its guard says so: QEMU has died when its server was stopped while a
/// client was connected.
async fn attend(mut guard: Guard, job: OurJob, attended: Arc<Attended>) {
    // Also if this panics: nobody waits for ever.
    let _ended = attended.has_ended.clone().drop_guard();
    loop {
        let early = tokio::select! {
            () = attended.is_read.cancelled() => break,
            told = guard.told() => match told {
                Some(Told::HangUp(end)) => end,
                Some(Told::Ended { why, .. }) => why.unwrap_or(End::Aborted),
                None => End::Aborted,
                Some(_) => continue,
            },
        };
        let _ = attended.early.set(early);
        break;
    }
    hang_up(&job.sources).await;
    // ◆ After the last read: see `End::is_sudden`.
    if attended.early().is_none()
        && let Some(end) = job.end().await
    {
        let _ = attended.early.set(end);
    }
    guard.ask(Ask::End).await;
    if let Some(resumed) = ended(&mut guard).await {
        let _ = attended.resumed.set(resumed);
    }
}
