//! The agent's main loop. One task owns all lease state. It takes one event at a time, and handles each without blocking.
//!
//! It guarantees the following:
//! 1. A lease is renewed from its arrival until its attempt was reported. The first renewal goes out at once.
//! 2. Attempts that need a permit, and their reports, never exceed the permits. Maintenance and slow VMs do not count, but start only on a free permit.
//!    No job has two attempts.
//! 3. An attempt that needs its lease stops when the lease expires by our own clock. Every attempt stops if the coordinator says that its
//!    lease has ended or its job is cancelled.
//! 4. If a coordinator is unreachable, refuses calls or sends invalid replies, only new work has to wait. The loop ends only on shutdown.

mod reports;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;
use tresor_proto::trace;

use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::pauses::Backoff;

use tresor_worker_drill::Drills;

use tresor_worker_hypervisor::processes::{JobsToStop, Processes};
use tresor_worker_mount::guest_files;
use tresor_worker_peers::helpers::PermitPool;
use tresor_worker_peers::slots::Slots;
use tresor_worker_peers::slots::watch::follow;
use tresor_worker_pipeline::limits::{Limits, PENDING_PAUSE};

use super::calls::PAUSES;
use super::config::AgentConfig;
use super::error::AgentError;
use super::failure::Failure;
use super::host_prober::HostProber;
use super::job::{self, Job};
use super::lease::LeaseClock;
use super::port::{CallError, Coordinator, HeartbeatReply, Lease, LeaseId, Life, Offer, Registered};
use super::progress::StopCause;
use super::running::{RunningAttempt, ShutdownDeadlines, TaskEndGuard};
use super::vaults::Vaults;
use super::{leave, reporters};

/// Maximum duration of a long poll for work. It is also capped at a third of a lease, because the lease counts from the request.
const POLL: Duration = Duration::from_secs(20);
/// Minimum interval between empty polls, so that immediate empty replies do not cause a busy loop.
const POLL_PAUSE: Duration = Duration::from_millis(200);
/// The longest pause after another process held this identity. The cluster answers, and a moved worker should return soon.
const REFUSED_PAUSE_MAX: Duration = Duration::from_secs(5);
/// How often idle vaults are closed, and running jobs report their traffic.
const UPKEEP: Duration = Duration::from_secs(30);
/// How long a shutdown waits for logs in flight.
const LOGS_LEAVING: Duration = Duration::from_secs(3);
/// How long a shutdown waits for the attempts' final reports. A new leader is elected within seconds.
const LEAVING: Duration = Duration::from_secs(15);
/// How long a stopping worker waits to hear whether its restores were cancelled.
const LAST_HEARTBEAT: Duration = Duration::from_secs(1);

/// How long an ephemeral worker runs without an answered heartbeat. The cluster has forgotten it by then, so only a new join helps.
const FORGOTTEN: Duration = Duration::from_secs(600);

enum Event {
    Registered(Result<Registered, CallError>),
    Offered {
        asked: Instant,
        /// The poll asked only for work that needs no permit.
        apart: bool,
        offer: Result<Option<Offer>, CallError>,
    },
    Beaten {
        sent: Instant,
        named: Vec<LeaseId>,
        answer: Result<HeartbeatReply, CallError>,
    },
    Ended,
    /// The users of limits shared with other workers have changed.
    Shares,
    Time,
    Stop,
}

struct Timetable {
    register: Instant,
    poll: Instant,
    beat: Instant,
    upkeep: Instant,
}

pub(super) struct Agent {
    config: AgentConfig,
    coordinator: Arc<dyn Coordinator>,
    vaults: Arc<Vaults>,
    slots: Option<Arc<Slots>>,
    limits: Arc<Limits>,
    /// Watches the limits for the current incarnation, unless `slots` does that.
    watching: Option<AbortOnDropHandle<()>>,
    /// Reports this host's VMs and faults for the current incarnation.
    seeing: Vec<AbortOnDropHandle<()>>,
    desk: PermitPool,
    /// The detached processes of jobs on this host, including those without a lease.
    processes: Arc<Processes>,
    open_points: guest_files::PointRegistry,
    drills: Option<Arc<Drills>>,
    life: Life,
    terms: Option<Registered>,
    is_drained: bool,
    running: BTreeMap<LeaseId, RunningAttempt>,
    /// Running attempts. Each returns its log.
    jobs: JoinSet<Option<(LeaseId, Vec<u8>)>>,
    /// Running log uploads and host probes. They belong to no attempt and no incarnation.
    logs: JoinSet<()>,
    /// Calls in flight, at most one of each kind. Each returns the incarnation that made it.
    calls: FuturesUnordered<BoxFuture<'static, (Life, Event)>>,
    is_registering: bool,
    /// The cluster has fenced an earlier incarnation of this process.
    is_displaced: bool,
    is_polling: bool,
    /// A poll for work that needs no permit is in flight. It began when no permit was free.
    is_polling_apart: bool,
    /// The shares of limits have changed since the last heartbeat began.
    is_nudged: bool,
    beaten_at: Option<Instant>,
    answered_at: Instant,
    is_beating: bool,
    due: Timetable,
    registering: Backoff,
    polling: Backoff,
    beating: Backoff,
    leaving: Option<ShutdownDeadlines>,
}

impl Agent {
    pub(super) fn new(
        config: AgentConfig,
        coordinator: Arc<dyn Coordinator>,
        vaults: Arc<Vaults>,
        limits: Arc<Limits>,
        slots: Option<Arc<Slots>>,
        (desk, open_points, drills): (PermitPool, guest_files::PointRegistry, Option<Arc<Drills>>),
        processes: Arc<Processes>,
    ) -> Self {
        let (backoff, now) = (Backoff::new(PAUSES), Instant::now());
        Self {
            config,
            coordinator,
            vaults,
            slots,
            limits,
            watching: None,
            seeing: Vec::new(),
            desk,
            processes,
            open_points,
            drills,
            life: Life::random(),
            terms: None,
            is_drained: false,
            running: BTreeMap::new(),
            jobs: JoinSet::new(),
            logs: JoinSet::new(),
            calls: FuturesUnordered::new(),
            is_registering: false,
            is_displaced: false,
            is_polling: false,
            is_polling_apart: false,
            is_beating: false,
            is_nudged: false,
            beaten_at: None,
            answered_at: now,
            due: Timetable {
                register: now,
                poll: now,
                beat: now,
                upkeep: now + UPKEEP,
            },
            registering: backoff,
            polling: backoff,
            beating: backoff,
            leaving: None,
        }
    }

    pub(super) async fn run(mut self, shutdown: CancellationToken) -> Result<(), AgentError> {
        let limits = Arc::clone(&self.limits);
        loop {
            self.config.metrics.turn();
            self.start_calls(Instant::now());
            let wake = self.next_time();
            let (life, event) = tokio::select! {
                () = shutdown.cancelled(), if self.leaving.is_none() => (self.life, Event::Stop),
                Some(done) = self.calls.next() => done,
                Some(joined) = self.jobs.join_next() => {
                    match joined {
                        Ok(Some((id, log))) => self.report_log(id, log),
                        Ok(None) => {}
                        Err(error) => tracing::error!(%error, "the task of an attempt ended with an error"),
                    }
                    self.report_traffic();
                    (self.life, Event::Ended)
                }
                Some(_) = self.logs.join_next() => (self.life, Event::Time),
                () = limits.beat_is_due() => (self.life, Event::Shares),
                // A permit is free again.
                () = self.desk.left() => (self.life, Event::Time),
                () = tokio::time::sleep_until(wake) => (self.life, Event::Time),
            };
            let now = Instant::now();
            self.apply(life, event, now);
            self.desk.set_jobs(self.running_count());
            self.upkeep(now);
            if self.config.is_ephemeral && self.leaving.is_none() && now >= self.answered_at + FORGOTTEN {
                self.begin_leaving(now);
            }
            if let Some(leaving) = &self.leaving
                && (self.running.is_empty() || now >= leaving.leave)
            {
                break;
            }
        }
        if !self.running.is_empty() {
            tracing::warn!(
                count = self.running.len(),
                "could not report the end of some attempts; their leases will run out"
            );
        }
        // Report the logs of attempts that have just ended.
        while let Some(Ok(ended)) = self.jobs.try_join_next() {
            ended.into_iter().for_each(|(id, log)| self.report_log(id, log));
        }
        self.jobs.shutdown().await;
        self.report_traffic();
        let logs = async { while self.logs.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(LOGS_LEAVING, logs).await;
        if !shutdown.is_cancelled() {
            return Err(AgentError::Forgotten);
        }
        if self.terms.is_some() && (self.config.is_ephemeral || self.config.hand_over.is_cancelled()) {
            leave::hand_over(self.coordinator.as_ref(), self.life).await;
        }
        tracing::info!("the worker has stopped");
        Ok(())
    }

    fn start_calls(&mut self, now: Instant) {
        let life = self.life;
        let Some(terms) = &self.terms else {
            if !self.is_registering && now >= self.due.register && self.leaving.is_none() {
                self.is_registering = true;
                let (coordinator, mut facts) =
                    (Arc::clone(&self.coordinator), self.config.facts(self.slots.as_deref()));
                facts.displaced = self.is_displaced;
                let call = async move { (life, Event::Registered(coordinator.register(life, &facts).await)) };
                self.calls.push(call.boxed());
            }
            return;
        };
        let wait = POLL.min(terms.lease / 3);
        if !self.is_beating && now >= self.due.beat {
            self.is_beating = true;
            self.is_nudged = false;
            self.beaten_at = Some(now);
            let shares = self.limits.shares(now);
            let rooms = self.vaults.rooms();
            let named: Vec<LeaseId> = self.running.keys().copied().collect();
            let leases = self.running.iter();
            let leases = leases.map(|(id, running)| running.activity.report(*id)).collect();
            let apart = self.processes.without(&named);
            let (coordinator, vaults) = (Arc::clone(&self.coordinator), Arc::clone(&self.vaults));
            let call = async move {
                // The lease counts from now, because no renewal was sent earlier.
                let sent = Instant::now();
                // Check only now, so that the heartbeat names every restore that still writes one of these disks.
                let unfinished = vaults.unfinished_disks().await;
                let answer = coordinator.beat(life, leases, shares, rooms, apart, unfinished).await;
                (life, Event::Beaten { sent, named, answer })
            };
            self.calls.push(call.boxed());
        }
        if self.may_poll() && now >= self.due.poll {
            let free = self.free();
            let apart = free == 0;
            match apart {
                true => self.is_polling_apart = true,
                false => self.is_polling = true,
            }
            let coordinator = Arc::clone(&self.coordinator);
            let call = async move {
                let asked = Instant::now();
                // Somebody may install the image while the worker runs.
                let files = guest_files::image().is_ok();
                let offer = coordinator.next_lease(life, free, wait, files).await;
                (life, Event::Offered { asked, apart, offer })
            };
            self.calls.push(call.boxed());
        }
    }

    /// Whether to poll for work. A worker without a free permit also polls, since some work needs none. When a permit frees up, it polls again.
    fn may_poll(&self) -> bool {
        let is_asking = self.is_polling || self.is_polling_apart && self.free() == 0;
        self.config.jobs && !is_asking && !self.is_drained && self.leaving.is_none()
    }

    /// Attempts that take a permit.
    fn running_count(&self) -> u32 {
        let running = self.running.values().filter(|running| !running.is_detached);
        u32::try_from(running.count()).unwrap_or(u32::MAX)
    }

    /// The number of free permits. Ranges that this worker reads for other workers also take permits.
    fn free(&self) -> u32 {
        if !self.config.jobs {
            return 0;
        }
        let running = self.running_count().saturating_add(self.desk.ranges());
        // The worker of a home runs one job at a time, whatever its kind.
        let sharing = self
            .running
            .values()
            .filter(|running| running.shares_permit && self.slots.is_some());
        let permits = self
            .config
            .permits
            .saturating_add(u32::try_from(sharing.count()).unwrap_or(0));
        permits.min(self.config.jobs_max).saturating_sub(running)
    }

    /// The next deadline at which the loop must wake without an event.
    fn next_time(&self) -> Instant {
        let mut next = self.due.upkeep;
        if self.terms.is_none() {
            if !self.is_registering && self.leaving.is_none() {
                next = next.min(self.due.register);
            }
        } else {
            if !self.is_beating {
                next = next.min(self.due.beat);
            }
            if self.may_poll() {
                next = next.min(self.due.poll);
            }
        }
        next = self.limits.until().into_iter().fold(next, Instant::min);
        let ends = self.running.values().filter(|running| running.is_bound());
        next = ends.map(|running| running.clock.end()).fold(next, Instant::min);
        match &self.leaving {
            Some(ShutdownDeadlines { stop_jobs, leave }) => next.min(*leave).min(*stop_jobs),
            None => next,
        }
    }

    fn apply(&mut self, life: Life, event: Event, now: Instant) {
        match event {
            Event::Time => {}
            Event::Stop => self.begin_leaving(now),
            Event::Shares => self.nudge(now),
            Event::Ended => {
                self.running.retain(|_, running| !running.ended.is_cancelled());
                // The job's part of a shared limit is free only after a heartbeat.
                if self.limits.until().is_some() {
                    self.nudge(now);
                }
            }
            // Ignore replies to calls of an earlier incarnation.
            event if life != self.life => drop(event),
            Event::Registered(answer) => {
                self.is_registering = false;
                self.registered(answer, now);
            }
            Event::Offered { asked, apart, offer } => {
                match apart {
                    true => self.is_polling_apart = false,
                    false => self.is_polling = false,
                }
                self.offered(asked, offer, now);
            }
            Event::Beaten { sent, named, answer } => {
                self.is_beating = false;
                self.beaten(sent, &named, answer, now);
            }
        }
    }

    fn registered(&mut self, answer: Result<Registered, CallError>, now: Instant) {
        match answer {
            Ok(terms) => {
                tracing::info!(worker = terms.name, life = %self.life, "registered with the cluster");
                self.config.metrics.note_registered(Some(&terms.name));
                self.registering.reset();
                self.due.beat = now;
                self.due.poll = now;
                self.terms = Some(terms);
                self.seeing = reporters::start(
                    &self.config,
                    &self.coordinator,
                    self.life,
                    self.slots.as_ref(),
                    &self.processes,
                );
                match &self.slots {
                    Some(slots) => slots.begin(self.life),
                    None => {
                        let (coordinator, limits) = (Arc::clone(&self.coordinator), Arc::clone(&self.limits));
                        let following = tokio::spawn(follow(coordinator, self.life, limits, |_| {}));
                        self.watching = Some(AbortOnDropHandle::new(following));
                    }
                }
            }
            Err(error) => {
                let mut wait = self.registering.pause();
                if error.kind() == Kind::Fenced {
                    wait = wait.min(REFUSED_PAUSE_MAX);
                }
                self.due.register = now + wait;
                tracing::warn!(%error, wait_ms = wait.as_millis(), "could not register with the cluster yet");
            }
        }
    }

    /// The coordinator no longer knows this incarnation. Another process has registered as this worker, or the cluster was recovered from
    /// an older state. The leases have ended, and the process continues as a new incarnation.
    fn begin_new_life(&mut self, why: &str, now: Instant) {
        tracing::warn!(why, life = %self.life, "the cluster no longer knows this worker process; registering again");
        for running in self.running.values() {
            running.stop.stop(StopCause::NotHeld);
        }
        if let Some(slots) = &self.slots {
            slots.end();
        }
        self.watching = None;
        self.seeing.clear();
        self.config.metrics.note_registered(None);
        self.life = Life::random();
        self.is_displaced = true;
        self.terms = None;
        self.is_polling = false;
        self.is_polling_apart = false;
        self.is_beating = false;
        self.is_drained = false;
        // Back off, so that two processes with the same identity do not displace each other in a tight loop.
        self.due.register = now + self.registering.pause();
    }

    fn offered(&mut self, asked: Instant, offer: Result<Option<Offer>, CallError>, now: Instant) {
        self.due.poll = now.max(asked + POLL_PAUSE);
        match offer {
            Ok(offer) => {
                self.polling.reset();
                match offer {
                    None => {}
                    Some(Offer::Unreadable { id, failure }) => {
                        tracing::warn!(lease = %id, why = %failure, "cannot read a lease");
                        self.decline(id, failure, asked);
                    }
                    Some(Offer::Look(look)) if look.log_of.is_some() => {
                        self.due.poll = now;
                        self.report_running_log(&look);
                    }
                    // Probe in another task, because the disk may be on an unreachable server.
                    Some(Offer::Look(look)) => {
                        self.due.poll = now;
                        let machines = self.config.machines.as_ref();
                        let looker = HostProber::new((&self.coordinator, self.life), &self.vaults, machines);
                        self.logs.spawn(looker.run(*look));
                    }
                    Some(Offer::Lease(lease)) if self.leaving.is_some() => {
                        self.decline(lease.id, Failure::stopping(), asked);
                    }
                    Some(Offer::Lease(lease)) => self.begin(*lease, asked, now),
                }
            }
            Err(CallError::Refused {
                kind: Kind::Fenced,
                why,
                ..
            }) => self.begin_new_life(&why, now),
            Err(error) => {
                let wait = self.polling.pause();
                self.due.poll = now + wait;
                tracing::warn!(%error, wait_ms = wait.as_millis(), "could not ask for work");
            }
        }
    }

    fn begin(&mut self, lease: Lease, asked: Instant, now: Instant) {
        let id = lease.id;
        if self.running.contains_key(&id) {
            // The coordinator sent the lease twice, perhaps because it thought that the first answer was lost.
            return;
        }
        // Ask for more at once: a command may wait for its next job.
        self.due.poll = now;
        // The coordinator gave the job out again, so the earlier attempt here has lost its lease.
        let mut before = None;
        for (other, running) in self.running.range(..id).rev() {
            if other.job != id.job {
                break;
            }
            running.stop.stop(StopCause::Superseded);
            before.get_or_insert_with(|| running.ended.clone());
        }
        let mut running = RunningAttempt::new(LeaseClock::granted(asked, lease.term), Some(&lease.work));

        running.borrow_keys(&lease, &self.vaults, now);
        let span = tracing::info_span!(
            "job",
            job = id.job.0,
            epoch = id.epoch.0,
            attempt = lease.attempt,
            work = super::work::JobProfile::of(&lease.work).word,
            vault = lease.vault.name,
            item = lease.work.item().map(tracing::field::display),
            trace = lease.trace_id(),
        );
        if let Some(parent) = &lease.trace {
            trace::adopt(&span, parent);
        }
        running.activity.log.attach(&span);
        span.in_scope(|| tracing::info!("attempt begins"));
        let job = Job {
            coordinator: Arc::clone(&self.coordinator),
            vaults: Arc::clone(&self.vaults),
            slots: self.slots.clone(),
            metrics: Arc::clone(&self.config.metrics),
            effort: self.config.effort,
            host: self.config.host.clone(),
            machines: self.config.machines.clone(),
            apart: self.config.apart.clone(),
            processes: Arc::clone(&self.processes),
            open_points: self.open_points.clone(),
            drills: self.drills.clone(),
            life: self.life,
            begun: now,
            activity: Arc::clone(&running.activity),
            stop: running.stop.clone(),
            give_up: running.give_up.clone(),
            own_claim: OnceLock::new(),
            copies: OnceLock::new(),
            opened: OnceLock::new(),
            keyed_by: OnceLock::new(),
            lease,
        };
        let ended = TaskEndGuard(running.ended.clone());
        self.running.insert(id, running);
        self.jobs.spawn(
            async move {
                let _ended = ended;
                Some((id, Box::pin(job::run(job, before)).await?))
            }
            .instrument(span),
        );
        // Renew at once, because the long poll has used up part of the lease.
        self.due.beat = now;
    }

    /// Gives a lease back without starting its attempt.
    fn decline(&mut self, id: LeaseId, failure: Failure, asked: Instant) {
        let failure = self.processes.keep_open(id.job, failure);
        let term = self.terms.as_ref().map_or(Duration::ZERO, |terms| terms.lease);
        let running = RunningAttempt::new(LeaseClock::granted(asked, term), None);
        let (coordinator, give_up) = (Arc::clone(&self.coordinator), running.give_up.clone());
        let ended = TaskEndGuard(running.ended.clone());
        self.running.insert(id, running);
        self.jobs.spawn(async move {
            let _ended = ended;
            job::report_failure(coordinator.as_ref(), &id, &failure, &give_up).await;
            None
        });
    }

    fn beaten(&mut self, sent: Instant, named: &[LeaseId], answer: Result<HeartbeatReply, CallError>, now: Instant) {
        let beat = self.terms.as_ref().map_or(POLL_PAUSE, |terms| terms.beat);
        let mut answer = match answer {
            Ok(answer) => answer,
            Err(CallError::Refused {
                kind: Kind::Fenced,
                why,
                ..
            }) => {
                self.begin_new_life(&why, now);
                return;
            }
            Err(error) => {
                let wait = self.beating.pause().min(beat);
                self.due.beat = now + wait;
                self.config.metrics.note_no_beat();
                tracing::warn!(%error, wait_ms = wait.as_millis(), "no coordinator answered a heartbeat");
                return;
            }
        };
        if let Some(over) = JobsToStop::of(&answer) {
            self.logs.spawn(Arc::clone(&self.processes).end_all(over));
        }
        for check in std::mem::take(&mut answer.claim_checks) {
            let (coordinator, vaults) = (Arc::clone(&self.coordinator), Arc::clone(&self.vaults));
            // A shutdown does not wait for this task, which has its own timeout.
            tokio::spawn(super::store_reports::check_claim(coordinator, vaults, check));
        }
        self.vaults.loans.renew(&answer.key_loans, now);
        self.config.metrics.note_beat(answer.drained);
        self.answered_at = now;
        self.beating.reset();
        self.registering.reset();
        self.due.beat = self.due.beat.max(sent + beat);
        let lease = self.terms.as_ref().map_or(Duration::ZERO, |terms| terms.lease);
        if let Some(next) = self.limits.answered(answer.limits, sent, lease, now) {
            self.due.beat = self.due.beat.min(next);
        }
        if self.is_nudged {
            self.nudge(now);
        }
        let drained = answer.drained;
        if drained != self.is_drained {
            tracing::info!(drained, "the cluster changed whether this worker drains");
            self.is_drained = drained;
        }
        for id in named {
            let Some(running) = self.running.get_mut(id) else {
                continue;
            };
            if !answer.held.contains(id) {
                running.stop.stop(StopCause::NotHeld);
            } else {
                running.clock.renewed(sent);
                if answer.cancelled.contains(id) {
                    running.stop.stop(StopCause::Cancelled);
                } else if answer.yields == Some(*id) {
                    running.stop.stop(StopCause::Yielded);
                }
            }
        }
        // The heartbeat did not contain leases that arrived after it was sent.
        if self.running.keys().any(|id| !named.contains(id)) {
            self.due.beat = now;
        }
    }

    /// Schedules an early heartbeat because the shares changed. Other workers get a released share only after this worker reports it.
    fn nudge(&mut self, now: Instant) {
        self.is_nudged = true;
        let earliest = self.beaten_at.map_or(now, |sent| sent + PENDING_PAUSE);
        self.due.beat = self.due.beat.min(now.max(earliest));
    }

    fn begin_leaving(&mut self, now: Instant) {
        self.desk.close();
        let mut stop_jobs = now + self.config.finish_time;
        if self.running.values().any(|running| running.is_restore) {
            self.nudge(now);
            stop_jobs = stop_jobs.max(now + LAST_HEARTBEAT);
        }
        tracing::info!(running = self.running.len(), "the worker is stopping");
        // Detached work continues without this worker, and the next worker needs its jobs at once.
        for running in self.running.values().filter(|running| running.outlives_worker) {
            running.stop.stop(StopCause::Stopping);
        }
        self.leaving = Some(ShutdownDeadlines {
            stop_jobs,
            leave: stop_jobs + LEAVING,
        });
    }

    fn upkeep(&mut self, now: Instant) {
        self.limits.expire(now);
        for (id, running) in &self.running {
            if running.has_expired_key(&self.vaults, now) {
                running.stop.stop(StopCause::Locked);
            }
            if running.is_bound() && now >= running.clock.end() {
                tracing::warn!(lease = %id, "the lease has ended by this worker's clock, and the attempt must not go on without one");
                running.stop.stop(StopCause::Expired);
            }
        }
        if let Some(leaving) = &mut self.leaving
            && now >= leaving.stop_jobs
        {
            for running in self.running.values() {
                running.stop.stop(StopCause::Stopping);
            }
            // Repeat this soon: an attempt whose report was in flight ignored the stop, and may continue.
            leaving.stop_jobs = leaving.leave.min(now + POLL_PAUSE);
        }
        if now >= self.due.upkeep {
            self.due.upkeep = now + UPKEEP;
            self.vaults.close_idle(now);
            self.report_traffic();
        }
    }
}
