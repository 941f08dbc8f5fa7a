//! The guard's event loop: feeds events to [`steps`](super::steps) and executes the resulting actions.

use std::fs::DirEntry;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::MachineId;
use tresor_worker_host::blocking::lock;
use tresor_worker_pipeline::files;

use super::lock::Lock;
use super::steps::{
    Action, Event, GuardMessage, GuardStateMachine, HANG_UP_MAX, JobOwner, QuiesceFailure, QuiescePolicy,
};
use super::wire::{self, GuardConfig, GuardRequest};
use crate::live::bare_qemu::BareQemu;
use crate::live::domain::Domain;
use crate::live::hypervisor::{Hypervisor, HypervisorError, Job, VmRunState};
use crate::live::name::is_scratch_of;
use crate::live::xml::Element;
use crate::live::{LiveError, hooks};

const TICK: Duration = Duration::from_millis(100);
/// Pause before a failed poll is retried.
const AGAIN: Duration = Duration::from_secs(1);
/// Event queue length. Each action yields one event, and a worker causes at most six.
const EVENTS_MAX: usize = 16;
/// Timeout for sending a message to the worker.
const TELL_MAX: Duration = Duration::from_secs(5);
/// Timeout for receiving the orders, which the worker has ready.
const ORDERS_MAX: Duration = Duration::from_secs(20);
/// How long to wait for the previous backup's guard, which polls the VM once more before it exits.
const LOCK_MAX: Duration = Duration::from_secs(5);
/// Queries of a job's owner before a job without a known socket counts as foreign.
const ASKED_MAX: u32 = 3;
/// Freeze timeout. Linux has none of its own, and guests short of memory took hours.
const FREEZE_MAX: Duration = Duration::from_secs(10);
/// Freeze timeout on Windows. Its agent waits for all VSS writers, and then up to 60 seconds more. The guest keeps writing meanwhile.
const FREEZE_WINDOWS_MAX: Duration = Duration::from_secs(120);

/// Supervises a VM for the worker at the other end of `stream`, until cleanup is done. Cancelling `stop` ends the backup early, with full cleanup.
pub async fn run(
    stream: UnixStream,
    libvirt: Option<Arc<dyn Hypervisor>>,
    hooks: PathBuf,
    stop: CancellationToken,
) -> io::Result<()> {
    let (reader, mut writer) = stream.into_split();
    let mut reader = BufReader::new(reader);
    let orders = tokio::time::timeout(ORDERS_MAX, wire::read::<GuardConfig>(&mut reader)).await;
    let Some(orders) = orders.map_err(|_| io::ErrorKind::TimedOut)?? else {
        return Ok(());
    };
    let hypervisor = match &orders.qmp {
        None => libvirt.ok_or_else(|| LiveError::Off.to_string()),
        Some(socket) => Ok(Arc::new(BareQemu::new(socket)) as Arc<dyn Hypervisor>),
    };
    let begun = match hypervisor {
        Ok(hypervisor) => begin(&orders).await.map(|begun| (hypervisor, begun)),
        Err(why) => Err(why),
    };
    let told = begun.as_ref().map(|_| ()).map_err(Clone::clone);
    wire::write(&mut writer, &told).await?;
    let Ok((hypervisor, (_lock, backup))) = begun else {
        return Ok(());
    };
    let (events, heard) = mpsc::channel(EVENTS_MAX);
    tokio::spawn(listen(reader, events.clone()));
    let steps = GuardStateMachine::new(orders.order.clone());
    let guard = Arc::new(Guard {
        free: watch(&orders.scratch),
        orders,
        backup,
        hypervisor,
        hooks,
        events,
    });
    guard.attend(steps, writer, heard, stop).await;
    Ok(())
}

/// The VM's lock, and the backup XML for the hypervisor.
type GuardSetup = (Lock, Element);

async fn begin(orders: &GuardConfig) -> Result<GuardSetup, String> {
    let unreadable = |error| format!("the guard cannot read its orders: {}", chain(&error));
    let backup = Element::parse(&orders.backup).map_err(unreadable)?;
    let place = orders.place();
    let asked = Instant::now();
    let lock = loop {
        match place.take() {
            Ok(Some(lock)) => break lock,
            Ok(None) if asked.elapsed() < LOCK_MAX => tokio::time::sleep(TICK).await,
            Ok(None) => return Err(String::from("another backup of this VM is running")),
            Err(error) => {
                return Err(format!(
                    "the guard could not lock {}: {error}",
                    place.folder().display()
                ));
            }
        }
    };
    remove_leftovers(&orders.scratch, orders.machine);
    Ok((lock, backup))
}

/// Removes the VM's scratch files that a host or hypervisor crash left behind. ◆ Holding the lock proves that no job uses them.
fn remove_leftovers(folder: &Path, machine: MachineId) {
    let files = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let is_ours = |file: &DirEntry| {
        file.file_name()
            .to_str()
            .is_some_and(|name| is_scratch_of(machine, name))
    };
    for file in files.filter(is_ours) {
        let path = file.path();
        match std::fs::remove_file(&path) {
            Ok(()) => tracing::info!(file = %path.display(), "removed a scratch file that nobody uses"),
            // The directory may be writable only by QEMU. Its backups then leave empty files, which take no space.
            Err(_) if file.metadata().is_ok_and(|found| found.len() == 0) => {}
            Err(error) => tracing::warn!(
                file = %path.display(),
                %error,
                "could not remove a scratch file that nobody uses; remove it by hand"
            ),
        }
    }
}

async fn listen(mut reader: BufReader<OwnedReadHalf>, events: mpsc::Sender<Event>) {
    // Treat a malformed message like a dead worker.
    while let Ok(Some(ask)) = wire::read::<GuardRequest>(&mut reader).await {
        if events.send(ask.into()).await.is_err() {
            return;
        }
    }
    let _ = events.send(Event::Gone).await;
}

/// Free scratch space in bytes, and when it was measured.
type FreeSpaceSample = Mutex<(u64, Instant)>;

/// Polls a directory's free space every second until the result is dropped. It has its own thread, because the call hangs on unresponsive storage.
fn watch(folder: &Path) -> Arc<FreeSpaceSample> {
    let free = Arc::new(Mutex::new((u64::MAX, Instant::now())));
    let (wanted, folder) = (Arc::downgrade(&free), folder.to_owned());
    std::thread::spawn(move || {
        while wanted.strong_count() > 0 {
            let found = files::free(&folder);
            if let (Ok(found), Some(free)) = (found, wanted.upgrade()) {
                *lock(&free) = (found, Instant::now());
            }
            std::thread::sleep(Duration::from_secs(1));
        }
    });
    free
}

struct Guard {
    orders: GuardConfig,
    backup: Element,
    hypervisor: Arc<dyn Hypervisor>,
    hooks: PathBuf,
    free: Arc<FreeSpaceSample>,
    events: mpsc::Sender<Event>,
}

impl Guard {
    async fn attend(
        self: Arc<Self>,
        mut steps: GuardStateMachine,
        mut writer: OwnedWriteHalf,
        mut heard: mpsc::Receiver<Event>,
        stop: CancellationToken,
    ) {
        let begun = Instant::now();
        // After this deadline, a worker that was told to disconnect counts as gone.
        let mut leave_at: Option<Instant> = None;
        loop {
            let event = tokio::select! {
                Some(event) = heard.recv() => event,
                () = stop.cancelled(), if leave_at.is_none() => {
                    // The worker takes this for the guard's exit. It closes its connections to the job and disconnects.
                    let _ = writer.shutdown().await;
                    leave_at = Some(Instant::now() + HANG_UP_MAX);
                    Event::Time
                }
                () = tokio::time::sleep(steps.short_tick().unwrap_or(TICK)) => match leave_at {
                    Some(at) if Instant::now() >= at => Event::Gone,
                    _ => Event::Time,
                },
            };
            for action in steps.next(event, begun.elapsed()) {
                match action {
                    Action::Leave => return,
                    Action::Tell(told) => tell(&mut writer, &told).await,
                    action => {
                        let guard = Arc::clone(&self);
                        tokio::spawn(async move {
                            if let Some(event) = guard.act(&action).await {
                                let _ = guard.events.send(event).await;
                            }
                        });
                    }
                }
            }
        }
    }

    async fn act(&self, action: &Action) -> Option<Event> {
        let machine = self.orders.machine;
        Some(match action {
            Action::HookBefore => Event::Hooked(self.hook("before").await),
            Action::HookAfter => Event::Hooked(self.hook("after").await),
            Action::Hold => Event::Held(self.hold().await),
            Action::Let => {
                let let_go = let_go(self.hypervisor.as_ref(), machine, self.orders.order.hold);
                Event::Let(let_go.await.map_err(|error| chain(&error)))
            }
            Action::Begin => {
                let begun = self.hypervisor.begin(machine, &self.backup);
                Event::Begun(begun.await.map_err(|error| chain(&error)))
            }
            Action::Resume => {
                let resumed = self.hypervisor.resume(machine).await.map_err(|error| chain(&error));
                if let Err(error) = &resumed {
                    tracing::warn!(%machine, error, "could not resume the VM");
                }
                Event::Resumed(resumed)
            }
            Action::Look => self.look().await,
            Action::Abort => {
                if let Err(error) = self.hypervisor.abort(machine).await {
                    tracing::warn!(%machine, error = chain(&error), "could not end the backup job of the VM");
                }
                Event::Aborted
            }
            Action::Tell(_) | Action::Leave => return None,
        })
    }

    async fn hook(&self, phase: &str) -> Result<(), String> {
        match &self.orders.hook {
            Some(hook) => hooks::run(&self.hooks, &hook.name, phase, self.orders.machine, hook.limit).await,
            None => Ok(()),
        }
    }

    async fn hold(&self) -> Result<u32, QuiesceFailure> {
        let machine = self.orders.machine;
        let hold = self.orders.order.hold;
        // ◆ Any freeze or pause request leads to repeated releases. So send none without an agent, or if another program holds the guest.
        let unasked = |why: &str| QuiesceFailure {
            why: why.to_owned(),
            is_doubtful: false,
            was_asked: false,
        };
        let held = match hold {
            QuiescePolicy::Freeze if !self.has_agent().await => {
                return Err(unasked("the guest agent is not connected"));
            }
            QuiescePolicy::Freeze => {
                let guest = self.hypervisor.guest(machine).await;
                if guest.is_frozen {
                    return Err(unasked(
                        "another program holds them frozen; if none does, run `virsh domfsthaw`",
                    ));
                }
                let usual = if guest.is_windows {
                    FREEZE_WINDOWS_MAX
                } else {
                    FREEZE_MAX
                };
                let limit = self.orders.freeze_max.unwrap_or(usual);
                self.hypervisor.freeze(machine, &self.orders.mounts, limit).await
            }
            QuiescePolicy::Suspend if matches!(self.hypervisor.state(machine).await, Ok(VmRunState::Paused(_))) => {
                return Err(unasked("somebody else has paused the VM"));
            }
            QuiescePolicy::Suspend => self.hypervisor.suspend(machine).await.map(|()| 1),
            QuiescePolicy::Nothing => Ok(0),
        };
        held.map_err(|error| QuiesceFailure {
            // Only a refusal is definite. After any other error the request may still take effect.
            is_doubtful: !matches!(error, HypervisorError::Refused { .. }),
            was_asked: true,
            why: chain(&error),
        })
    }

    /// Whether a guest agent may answer. Assumes so if the hypervisor does not reply.
    async fn has_agent(&self) -> bool {
        let definition = self.hypervisor.domain(self.orders.machine).await;
        let domain = definition.ok().and_then(|definition| Domain::of(&definition).ok());
        domain.is_none_or(|domain| domain.has_agent)
    }

    /// Polls until the hypervisor answers, because no decision is possible without it.
    async fn look(&self) -> Event {
        loop {
            match self.try_look().await {
                Ok((state, job)) => {
                    let (free, said) = *lock(&self.free);
                    return Event::Looked {
                        state,
                        job,
                        free,
                        silent: said.elapsed(),
                    };
                }
                Err(error) => {
                    let machine = self.orders.machine;
                    tracing::warn!(%machine, error = chain(&error), "could not look at the VM; trying again");
                    tokio::time::sleep(AGAIN).await;
                }
            }
        }
    }

    async fn try_look(&self) -> Result<(VmRunState, JobOwner), HypervisorError> {
        let job = self.whose().await?;
        Ok((self.hypervisor.state(self.orders.machine).await?, job))
    }

    /// ◆ A job with an unknown socket may still be ours, and would run without a guard. So retry before treating it as foreign.
    async fn whose(&self) -> Result<JobOwner, HypervisorError> {
        for _ in 0..ASKED_MAX {
            match self.hypervisor.job(self.orders.machine).await {
                Ok(Job::None) | Err(HypervisorError::Gone { .. }) => return Ok(JobOwner::Nobodys),
                Ok(Job::Backup { socket: Some(socket) }) if socket == self.orders.socket => return Ok(JobOwner::Ours),
                Ok(Job::Backup { socket: None }) => tokio::time::sleep(AGAIN).await,
                Ok(_) => return Ok(JobOwner::Others),
                Err(error) => return Err(error),
            }
        }
        Ok(JobOwner::Others)
    }
}

/// Thaws or resumes a guest. Returns how many file systems were still frozen; a paused VM counts as one.
pub(super) async fn let_go(
    hypervisor: &dyn Hypervisor,
    machine: MachineId,
    hold: QuiescePolicy,
) -> Result<u32, HypervisorError> {
    match hold {
        QuiescePolicy::Freeze => hypervisor.thaw(machine).await,
        QuiescePolicy::Suspend => match hypervisor.resume(machine).await {
            Ok(()) => Ok(1),
            // Resuming fails if the VM is already running.
            Err(_) if hypervisor.state(machine).await? == VmRunState::Running => Ok(0),
            Err(error) => Err(error),
        },
        QuiescePolicy::Nothing => Ok(0),
    }
}

/// Ignores errors, because `listen` detects a dead worker.
async fn tell(writer: &mut OwnedWriteHalf, told: &GuardMessage) {
    let _ = tokio::time::timeout(TELL_MAX, wire::write(writer, told)).await;
}
