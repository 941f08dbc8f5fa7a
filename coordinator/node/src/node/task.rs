//! The thread that owns a coordinator's [`Driver`]. It waits for the next event, passes it on, and does what the driver says.
//!
//! It is a dedicated thread because it blocks on the disk. An fsync must not delay connections, and connections
//! must not delay a heartbeat. Inputs that arrived meanwhile are batched, so many changes share one fsync.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_raft::raft::{CoreError, SnapshotId, Stopped};
use tresor_coordinator_raft::store::rocks::Rocks;
use tresor_coordinator_state::State;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::MemberId;

use super::driver::{ClockReading, Driver, DriverRequest, DriverResponse, TICK_MS};
use super::error::NodeError;
use super::handle::{Handle, Leadership, NodeStatus, REQUESTS_MAX, Request, SnapshotCounts};
use super::inbox::{Inbound, Inbox, MESSAGES_MAX, STEPS_MAX, SnapshotStep, SnapshotStepRequest};
use super::stall::StallDetector;
use crate::peers::{Dial, Peers, send_snapshot};

#[doc(hidden)]
pub use crate::released::node_task::*;
// A released version had this path.
#[doc(hidden)]
pub use crate::clocks::monotonic_ms;

/// Most inputs of each kind in one batch. Their entries share one fsync.
const BATCH: usize = 256;
/// How long a stopping leader waits for the leadership transfer.
const HAND_OVER: Duration = Duration::from_millis(1500);

/// How long a removed member keeps running. Meanwhile the others learn of the removal, which takes some heartbeats and an election.
const LINGER: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub struct RunningNode {
    pub handle: Handle,
    pub inbox: Inbox,
    /// The status of workers.
    pub presence: Arc<Mutex<Presence>>,
    /// `Ok` after a requested stop, or the error that stopped this member.
    pub ended: oneshot::Receiver<Result<(), CoreError>>,
}

/// Starts the thread. `dial` connects to other members, on the current runtime. `stop` transfers leadership and then ends the thread.
pub fn start(driver: Driver<Rocks>, dial: Dial, stop: CancellationToken) -> Result<RunningNode, CoreError> {
    let presence = driver.presence();
    let (requests, asked) = mpsc::channel(REQUESTS_MAX);
    let (messages, inbound) = mpsc::channel(MESSAGES_MAX);
    let (steps, asked_steps) = mpsc::channel(STEPS_MAX);
    let (leadership, leads) = watch::channel(Leadership::default());
    let (applied, applies) = watch::channel(driver.applied());
    let state = Arc::new(Mutex::new(driver.state()));
    let handle = Handle::new(
        driver.me(),
        requests,
        Arc::clone(&state),
        leads,
        applies,
        driver.logged(),
    );
    let mut peers = Peers::new(
        dial,
        tokio::runtime::Handle::current(),
        (handle.me(), handle.disks().clone()),
    );
    set_members(&mut peers, driver.me(), &driver.members());
    let (snapshot_ends, snapshots_ended) = mpsc::channel(STEPS_MAX);
    let task = Task {
        driver,
        peers,
        runtime: tokio::runtime::Handle::current(),
        state,
        leadership,
        applied,
        waiting: BTreeMap::new(),
        next: 0,
        receiving: None,
        snapshot_ends,
        snapshots_ended,
        snapshots: SnapshotCounts::default(),
        stall: handle.stall.clone(),
    };
    let stopped = |error: &std::io::Error| CoreError::from(Stopped(error.to_string()));
    let (end, ended) = oneshot::channel();
    let finish = move |result: Result<(), CoreError>| {
        if let Err(error) = &result {
            tracing::error!(error = chain(error), "this coordinator has failed");
        }
        // The receiver is gone if the process is exiting anyway.
        let _ = end.send(result);
    };
    let running = async move { task.run(asked, inbound, asked_steps, &stop).await };
    if tresor_runtime::is_simulated() {
        tokio::spawn(async move { finish(running.await) });
    } else {
        std::thread::Builder::new()
            .name(String::from("raft"))
            .spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
                finish(match runtime {
                    Ok(runtime) => runtime.block_on(running),
                    Err(error) => Err(stopped(&error)),
                });
            })
            .map_err(|error| stopped(&error))?;
    }
    Ok(RunningNode {
        handle,
        inbox: Inbox::new(messages, steps),
        presence,
        ended,
    })
}

/// The current state. A snapshot replaces the inner object.
type Shared = Arc<Mutex<Arc<RwLock<State>>>>;

struct Task {
    driver: Driver<Rocks>,
    peers: Peers,
    runtime: tokio::runtime::Handle,
    state: Shared,
    leadership: watch::Sender<Leadership>,
    applied: watch::Sender<u64>,
    waiting: BTreeMap<u64, oneshot::Sender<Result<DriverResponse, NodeError>>>,
    next: u64,
    /// The call whose snapshot is being received.
    receiving: Option<(u64, SnapshotId)>,
    /// Reports whether an outgoing snapshot was delivered.
    snapshot_ends: mpsc::Sender<(MemberId, bool)>,
    snapshots_ended: mpsc::Receiver<(MemberId, bool)>,
    snapshots: SnapshotCounts,
    stall: StallDetector,
}

fn set_members(peers: &mut Peers, me: MemberId, members: &[(MemberId, String)]) {
    let others = members.iter().filter(|(id, _)| *id != me);
    peers.set_members(others.map(|(id, address)| (*id, address.as_str())));
}

fn now() -> ClockReading {
    ClockReading {
        ms: monotonic_ms(),
        wall: Timestamp::now().into(),
    }
}

impl Task {
    async fn run(
        mut self,
        mut asked: mpsc::Receiver<Request>,
        mut inbound: mpsc::Receiver<Inbound>,
        mut steps: mpsc::Receiver<SnapshotStepRequest>,
        stop: &CancellationToken,
    ) -> Result<(), CoreError> {
        let mut ticks = tokio::time::interval(Duration::from_millis(TICK_MS));
        // Do not catch up on ticks missed during a long fsync. The leader's heartbeats must be handled before an election starts.
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut stopping: Option<Instant> = None;
        let mut left: Option<Instant> = None;
        self.settle()?;
        loop {
            tokio::select! {
                _ = ticks.tick() => self.driver.tick(now()),
                Some(request) = asked.recv() => self.take(request),
                Some(message) = inbound.recv() => self.receive(&message),
                Some(step) = steps.recv() => self.step(step),
                Some((to, is_whole)) = self.snapshots_ended.recv() => {
                    let ended = if is_whole { &mut self.snapshots.sent } else { &mut self.snapshots.failed };
                    *ended += 1;
                    self.driver.core_mut().report_snapshot(to, is_whole);
                }
                () = stop.cancelled(), if stopping.is_none() => {
                    stopping = Some(Instant::now());
                    self.driver.ask(u64::MAX, DriverRequest::Transfer(None), now());
                }
            }
            for _ in 0..BATCH {
                let mut any = false;
                if let Ok(request) = asked.try_recv() {
                    self.take(request);
                    any = true;
                }
                if let Ok(message) = inbound.try_recv() {
                    self.receive(&message);
                    any = true;
                }
                if !any {
                    break;
                }
            }
            self.settle()?;
            if stopping.is_none() && self.driver.core().membership().was_removed(self.driver.me()) {
                // Linger: others may still need this member's messages, or it took part in the change that removed it.
                if left.get_or_insert_with(Instant::now).elapsed() > LINGER {
                    return Err(CoreError::Removed);
                }
            } else {
                left = None;
            }
            if let Some(since) = stopping
                && (!self.leadership.borrow().is_me
                    || self.driver.core().membership().voters.len() < 2
                    || since.elapsed() > HAND_OVER)
            {
                return Ok(());
            }
        }
    }

    fn take(&mut self, request: Request) {
        match request {
            Request::Ask { ask, answer } => {
                self.next += 1;
                self.waiting.insert(self.next, answer);
                self.driver.ask(self.next, ask, now());
            }
            Request::Rows { places, answer } => {
                let read = |(table, key): &(u8, Vec<u8>)| self.driver.row(*table, key);
                let rows = places.iter().map(read).collect::<Result<_, _>>();
                // The caller may have gone.
                let _ = answer.send(rows.map_err(|error| NodeError::Unreadable(error.to_string())));
            }
            Request::Standing { answer } => {
                // The caller may have gone.
                let _ = answer.send(NodeStatus {
                    snapshots: self.snapshots,
                    ..self.driver.standing()
                });
            }
        }
    }

    fn receive(&mut self, inbound: &Inbound) {
        if let Err(refused) = self.driver.receive(inbound.from, &inbound.message, inbound.sender) {
            tracing::warn!(from = %inbound.from, %refused, "a message of another coordinator was refused");
        }
    }

    fn step(&mut self, asked: SnapshotStepRequest) {
        let taken = self.take_step(asked.call, asked.step);
        // The sender may have gone, and then it tries again.
        let _ = asked.answer.send(taken.map_err(|error| error.to_string()));
    }

    fn take_step(&mut self, call: u64, step: SnapshotStep) -> Result<(), Box<dyn std::error::Error>> {
        let core = self.driver.core_mut();
        let current = self.receiving.filter(|(of, _)| *of == call).map(|(_, id)| id);
        let current = current.ok_or("another snapshot is being received");
        match step {
            SnapshotStep::Begin { from, message } => {
                self.receiving = Some((call, core.begin_snapshot(from, &message)?));
            }
            SnapshotStep::Piece(piece) => core.snapshot_piece(current?, &piece)?,
            SnapshotStep::End(end) => {
                let id = current?;
                self.receiving = None;
                core.finish_snapshot(id, &end)?;
                self.snapshots.received += 1;
            }
        }
        Ok(())
    }

    fn settle(&mut self) -> Result<(), CoreError> {
        // This step writes the log and the state, so it is where a hung disk stops the thread.
        self.stall.begin_work();
        let did = self.driver.process(now());
        self.stall.end_work();
        let did = did?;
        if did.restored {
            *self.state.lock().unwrap_or_else(PoisonError::into_inner) = self.driver.state();
        }
        let applied = self.driver.applied();
        self.applied
            .send_if_modified(|before| std::mem::replace(before, applied) != applied);
        if let Some(leadership) = did.leadership {
            tracing::info!(leader = ?leadership.leader, mine = leadership.is_me, term = leadership.term, "leadership changed");
            self.leadership.send_replace(leadership);
        }
        if let Some(members) = did.members {
            set_members(&mut self.peers, self.driver.me(), &members);
        }
        for message in did.messages {
            if !self.peers.send(message.to, message.bytes) {
                self.driver.core_mut().report_unreachable(message.to);
            }
        }
        for snapshot in did.snapshots {
            let (to, done) = (snapshot.to, self.snapshot_ends.clone());
            let Some(channel) = self.peers.channel(to) else {
                self.driver.core_mut().report_snapshot(to, false);
                continue;
            };
            self.runtime.spawn(async move {
                let sent = send_snapshot(channel, snapshot.header, snapshot.snapshot).await;
                if let Err(error) = &sent {
                    tracing::warn!(%to, %error, "a snapshot did not arrive");
                }
                // The task may have ended.
                let _ = done.send((to, sent.is_ok())).await;
            });
        }
        for (number, answer) in did.answers {
            if let Some(to) = self.waiting.remove(&number) {
                // The caller may have gone.
                let _ = to.send(answer);
            }
        }
        Ok(())
    }
}
