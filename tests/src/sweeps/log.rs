//! The log of a cluster. Each entry goes through its bytes into the production state, as on a coordinator.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use tresor_coordinator::state::command::{BootstrapSpec, Command, MemberSpec};
use tresor_coordinator::state::entry::{Actor, Entry, LOG_VERSION, Time};
use tresor_coordinator::state::{Reply, State};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::MemberId;

/// When each log begins: 2026-11-20 12:00 UTC.
const START: Time = Time(1_795_176_000_000);
/// Milliseconds between two entries.
const TICK: i64 = 1000;

/// What the log does not do, and why.
#[derive(Debug)]
pub struct Refused {
    /// What helps.
    pub kind: Kind,
    /// Why.
    pub why: String,
}

/// A log as it was at some entry.
#[derive(Debug, Clone)]
pub struct Kept {
    state: State,
    index: u64,
    now: Time,
}

impl Kept {
    fn apply(&mut self, actor: Actor, command: Command) -> Reply {
        self.index += 1;
        self.now = self.now.plus(TICK);
        let entry = Entry {
            now: self.now,
            actor,
            key: None,
            command,
        };
        let entry = Entry::decode(&entry.encode()).unwrap();
        self.state.apply(self.index, &entry)
    }
}

/// A log that goes on.
#[derive(Debug)]
pub struct Log {
    newest: Mutex<Kept>,
    /// Leaders change all the time. So each entry comes twice, and workers hear the second answer.
    pub repeats: AtomicBool,
}

impl Default for Log {
    fn default() -> Self {
        Self::new()
    }
}

impl Log {
    /// That of a new cluster.
    pub fn new() -> Self {
        let log = Self {
            newest: Mutex::new(Kept {
                state: State::default(),
                index: 0,
                now: START,
            }),
            repeats: AtomicBool::new(false),
        };
        log.does(Command::Found(BootstrapSpec {
            cluster: [7; 16],
            name: String::from("test"),
            ca_certificate: b"certificate".to_vec(),
            ca_key: b"wrapped".to_vec(),
            member: MemberSpec {
                member: MemberId(1),
                name: String::from("c1"),
                address: String::from("c1:7700"),
                token: None,
            },
            admin: None,
        }));
        log
    }

    fn lock(&self) -> MutexGuard<'_, Kept> {
        self.newest.lock().unwrap()
    }

    /// Proposes a command.
    ///
    /// # Errors
    /// What the log says.
    pub fn asks(&self, actor: Actor, command: Command) -> Result<Reply, Refused> {
        let is_report = matches!(
            command,
            Command::Complete(_) | Command::AdoptPoints { .. } | Command::DropGivenUp { .. }
        );
        let mut log = self.lock();
        let mut reply = log.apply(actor.clone(), command.clone());
        if self.repeats.load(Ordering::Relaxed) {
            let second = log.apply(actor, command);
            if is_report {
                reply = second;
            }
        }
        match reply {
            Reply::Refused(refusal) => Err(Refused {
                kind: refusal.kind(),
                why: refusal.to_string(),
            }),
            reply => Ok(reply),
        }
    }

    /// Applies a command of the cluster itself.
    ///
    /// # Panics
    /// If the log refuses it.
    pub fn does(&self, command: Command) -> Reply {
        self.asks(Actor::Cluster, command).unwrap()
    }

    /// Applies a command that makes something. Returns its number.
    ///
    /// # Errors
    /// What the log says.
    ///
    /// # Panics
    /// If it makes nothing.
    pub fn makes(&self, command: Command) -> Result<u64, Refused> {
        match self.asks(Actor::Cluster, command)? {
            Reply::Made(number) => Ok(number),
            other => panic!("made nothing: {other:?}"),
        }
    }

    /// Raises the log to the newest version, whose rules differ from the released ones.
    pub fn raises_version(&self) {
        for to in self.read(|state| state.marks().form) + 1..=LOG_VERSION {
            self.does(Command::RaiseVersion { to });
        }
    }

    /// Looks at the state.
    pub fn read<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        look(&self.lock().state)
    }

    /// A number that nothing else has.
    pub fn number(&self) -> u64 {
        self.does(Command::note("counted", "a number"));
        self.lock().index
    }

    /// What time it is.
    pub fn now(&self) -> Time {
        self.lock().now
    }

    /// Lets time go by.
    pub fn passes(&self, milliseconds: i64) {
        let mut log = self.lock();
        log.now = log.now.plus(milliseconds);
    }

    /// Somebody keeps a copy of it.
    pub fn copy(&self) -> Kept {
        self.lock().clone()
    }

    /// All coordinators have an older copy from now on.
    pub fn falls_back(&self, to: Kept) {
        *self.lock() = to;
    }
}
