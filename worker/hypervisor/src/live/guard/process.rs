//! The guard of one machine at work: it hears what happens, asks [`steps`](super::steps) what follows, and does that.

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

use super::lock::Lock;
use super::steps::{Action, Event, HANG_UP_MAX, Hold, NotHeld, Steps, Told, Whose};
use super::wire::{self, Ask, Orders};
use crate::blocking::lock;
use crate::files;
use crate::live::bare::Bare;
use crate::live::domain::Domain;
use crate::live::hypervisor::{Hypervisor, HypervisorError, Job, State};
use crate::live::name::is_scratch_of;
use crate::live::xml::Element;
use crate::live::{LiveError, hooks};

/// How often time is told to pass.
const TICK: Duration = Duration::from_millis(100);
/// Pause before a look that failed is tried again.
const AGAIN: Duration = Duration::from_secs(1);
/// Events that wait: each action has one, and a worker asks for six things at most.
const EVENTS_MAX: usize = 16;
/// How long a worker may take to hear something.
const TELL_MAX: Duration = Duration::from_secs(5);
/// How long it may take to give its orders: it has them ready.
const ORDERS_MAX: Duration = Duration::from_secs(20);
/// How long the guard of the last backup may take to leave: it looks at the machine once more.
const LOCK_MAX: Duration = Duration::from_secs(5);
/// How often whose a job is is asked, before one without a known socket counts as another's.
const ASKED_MAX: u32 = 3;
/// How long a freeze may take. On Linux it has no limit of its own, and guests short of memory took hours.
const FREEZE_MAX: Duration = Duration::from_secs(10);
/// The same on Windows. Its agent first waits for all VSS writers, and then up to 60 seconds more. The guest's writes go on meanwhile.
const FREEZE_WINDOWS_MAX: Duration = Duration::from_secs(120);

/// Looks after a machine for the worker at the other end of `stream`, until there is nothing left to look after. When `stop` is cancelled, the backup ends early,
/// and all else is done first.
pub async fn run(
    stream: UnixStream,
    libvirt: Option<Arc<dyn Hypervisor>>,
    hooks: PathBuf,
    stop: CancellationToken,
) -> io::Result<()> {
    let (reader, mut writer) = stream.into_split();
    let mut reader = BufReader::new(reader);
    let orders = tokio::time::timeout(ORDERS_MAX, wire::read::<Orders>(&mut reader)).await;
    let Some(orders) = orders.map_err(|_| io::ErrorKind::TimedOut)?? else {
        return Ok(());
    };
    let hypervisor = match &orders.qmp {
        None => libvirt.ok_or_else(|| LiveError::Off.to_string()),
        Some(socket) => Ok(Arc::new(Bare::new(socket)) as Arc<dyn Hypervisor>),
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
    let steps = Steps::new(orders.order.clone());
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

/// The lock of the machine, and the order for the hypervisor.
type Begun = (Lock, Element);

async fn begin(orders: &Orders) -> Result<Begun, String> {
    let unreadable = |error| format!("the guard cannot read its orders: {}", chain(&error));
    let backup = Element::parse(&orders.backup).map_err(unreadable)?;
    let place = orders.place();
    let asked = Instant::now();
    let lock = loop {
        match place.take() {
            Ok(Some(lock)) => break lock,
            Ok(None) if asked.elapsed() < LOCK_MAX => tokio::time::sleep(TICK).await,
            Ok(None) => return Err(String::from("another backup of this machine is running")),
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

/// Removes scratch files of jobs of the machine that ended with their host or their hypervisor. ◆ Whoever has the lock knows that no job uses them.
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
            // The folder may belong to QEMU alone. Then its backups leave empty files, which take no space.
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
    // A worker that makes no sense is as good as gone.
    while let Ok(Some(ask)) = wire::read::<Ask>(&mut reader).await {
        if events.send(ask.into()).await.is_err() {
            return;
        }
    }
    let _ = events.send(Event::Gone).await;
}

/// What is free beside the scratch files, and when that was said.
type Free = Mutex<(u64, Instant)>;

/// Asks every second how much is free in a folder, for as long as somebody wants to know. A thread of its own does it: with a storage that does not answer it
/// hangs, and nothing else may.
fn watch(folder: &Path) -> Arc<Free> {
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
    orders: Orders,
    backup: Element,
    hypervisor: Arc<dyn Hypervisor>,
    hooks: PathBuf,
    free: Arc<Free>,
    events: mpsc::Sender<Event>,
}

impl Guard {
    async fn attend(
        self: Arc<Self>,
        mut steps: Steps,
        mut writer: OwnedWriteHalf,
        mut heard: mpsc::Receiver<Event>,
        stop: CancellationToken,
    ) {
        let begun = Instant::now();
        // By then a worker counts as gone that was told to go.
        let mut leave_at: Option<Instant> = None;
        loop {
            let event = tokio::select! {
                Some(event) = heard.recv() => event,
                () = stop.cancelled(), if leave_at.is_none() => {
                    // The worker takes this for the end of the guard, closes its connections to the job, and goes.
                    let _ = writer.shutdown().await;
                    leave_at = Some(Instant::now() + HANG_UP_MAX);
                    Event::Time
                }
                () = tokio::time::sleep(TICK) => match leave_at {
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
                    tracing::warn!(%machine, error, "could not resume the machine");
                }
                Event::Resumed(resumed)
            }
            Action::Look => self.look().await,
            Action::Abort => {
                if let Err(error) = self.hypervisor.abort(machine).await {
                    tracing::warn!(%machine, error = chain(&error), "could not end the backup job of the machine");
                }
                return None;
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

    async fn hold(&self) -> Result<u32, NotHeld> {
        let machine = self.orders.machine;
        let hold = self.orders.order.hold;
        // ◆ Whoever was asked is let go again and again. So nobody is asked who cannot hear it, or whom somebody else holds.
        let unasked = |why: &str| NotHeld {
            why: why.to_owned(),
            is_doubtful: false,
            was_asked: false,
        };
        let held = match hold {
            Hold::Freeze if !self.has_agent().await => return Err(unasked("the guest agent is not connected")),
            Hold::Freeze => {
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
            Hold::Suspend if matches!(self.hypervisor.state(machine).await, Ok(State::Paused(_))) => {
                return Err(unasked("somebody else has paused the machine"));
            }
            Hold::Suspend => self.hypervisor.suspend(machine).await.map(|()| 1),
            Hold::Nothing => Ok(0),
        };
        held.map_err(|error| NotHeld {
            // A refusal is an answer. After anything else it may come all the same.
            is_doubtful: !matches!(error, HypervisorError::Refused { .. }),
            was_asked: true,
            why: chain(&error),
        })
    }

    /// Whether a guest agent may answer. If the hypervisor does not say it now, one may.
    async fn has_agent(&self) -> bool {
        let definition = self.hypervisor.domain(self.orders.machine).await;
        let domain = definition.ok().and_then(|definition| Domain::of(&definition).ok());
        domain.is_none_or(|domain| domain.has_agent)
    }

    /// Looks until the hypervisor answers: nothing can be decided without it.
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
                    tracing::warn!(%machine, error = chain(&error), "could not look at the machine; trying again");
                    tokio::time::sleep(AGAIN).await;
                }
            }
        }
    }

    async fn try_look(&self) -> Result<(State, Whose), HypervisorError> {
        let job = self.whose().await?;
        Ok((self.hypervisor.state(self.orders.machine).await?, job))
    }

    /// ◆ A job whose socket the hypervisor did not tell may still be ours, and would go on without a guard. So it is asked again before the job counts as another's.
    async fn whose(&self) -> Result<Whose, HypervisorError> {
        for _ in 0..ASKED_MAX {
            match self.hypervisor.job(self.orders.machine).await {
                Ok(Job::None) | Err(HypervisorError::Gone { .. }) => return Ok(Whose::Nobodys),
                Ok(Job::Backup { socket: Some(socket) }) if socket == self.orders.socket => return Ok(Whose::Ours),
                Ok(Job::Backup { socket: None }) => tokio::time::sleep(AGAIN).await,
                Ok(_) => return Ok(Whose::Others),
                Err(error) => return Err(error),
            }
        }
        Ok(Whose::Others)
    }
}

/// Lets a guest go. Answers how many file systems were held until then; one machine that stood still counts as one.
pub(super) async fn let_go(
    hypervisor: &dyn Hypervisor,
    machine: MachineId,
    hold: Hold,
) -> Result<u32, HypervisorError> {
    match hold {
        Hold::Freeze => hypervisor.thaw(machine).await,
        Hold::Suspend => match hypervisor.resume(machine).await {
            Ok(()) => Ok(1),
            // One that runs cannot be resumed.
            Err(_) if hypervisor.state(machine).await? == State::Running => Ok(0),
            Err(error) => Err(error),
        },
        Hold::Nothing => Ok(0),
    }
}

/// Whoever does not hear it is gone, which another task notices.
async fn tell(writer: &mut OwnedWriteHalf, told: &Told) {
    let _ = tokio::time::timeout(TELL_MAX, wire::write(writer, told)).await;
}
