//! Plays a story: types its commands through the admin API, injects its faults, lets time pass, and asks the oracle.

mod checks;
mod commands;
mod cures;
mod faults;
pub(crate) mod long_backup;
mod setup;
mod store_commands;

use std::path::{Path, PathBuf};

use tonic::Status;
use tresor_proto::v1;
use tresor_testkit::random::Random;
use tresor_vocabulary::values::{JobKind, JobState};

use crate::cluster::{Cluster, call};
use crate::guests::Guests;
use crate::oracle::{MAIN, Oracle};
use crate::story::{Action, Step, Story};
use crate::trace;
use crate::verdict::Failure;
use crate::world::World;
use crate::world::system::now_ms;

pub(crate) const DAY_MS: u64 = 24 * HOUR_MS;
const HOUR_MS: u64 = 3_600_000;
/// The time of day at which the policy's backups are due.
const BACKUPS_MS: u64 = 2 * HOUR_MS;
const POLL_MS: u64 = 1200;
/// Time jumps on after this, even if jobs still run.
const SETTLE_MS_MAX: u64 = 90_000;
/// The cluster is idle after this many polls without a running job. The leader queues a job's successor within a second.
const IDLE_POLLS: u32 = 2;

pub(crate) struct Operator<'a> {
    story: &'a Story,
    world: World,
    cluster: Cluster,
    oracle: Oracle,
    folder: PathBuf,
    /// The number of clusters and stores that the story has made.
    made: usize,
    /// The store that the last command has named, or that has just got a trouble.
    tended_store: String,
    has_host_faults: bool,
    has_store_troubles: bool,
    /// A new cluster has claimed a store that had lost manifests. Only the resync of a replica can bring those points back.
    awaits_resync: bool,
    /// The cluster was restored from its backup since the last check.
    has_just_recovered: bool,
    /// No job ran at the last look, and nothing has happened since.
    is_idle: bool,
    /// No fault and no jump of the clocks has disturbed a job since this time.
    calm_since_ms: u64,
    /// The file of the last `tresor cluster backup`, if the present cluster has made one.
    cluster_backup: Option<PathBuf>,
}

/// Calls the admin API of the operator's cluster.
macro_rules! ask {
    ($operator:ident, $($call:tt)*) => {
        crate::cluster::call!($operator.cluster, &mut $operator.world, $($call)*)
    };
}
use ask;

/// Prints a refusal. A story goes on after it, as an operator would.
fn accepted<T>(answer: Result<T, Box<Status>>) -> Option<T> {
    trace::event(format_args!("{:?}", answer.as_ref().err().map(|status| status.code())));
    answer.inspect_err(|status| trace::answer(status.message())).ok()
}

/// Plays the steps of a story. Its ending is the recovery from all faults.
pub(crate) fn play(seed: u64, story: &Story, folder: &Path, has_ending: bool) -> Result<(), Failure> {
    let operator = Operator::begin(seed, story, folder);
    for step in &story.steps {
        operator.take(*step)?;
    }
    match has_ending {
        true => operator.recover_from_faults(),
        false => Ok(()),
    }
}

impl<'a> Operator<'a> {
    /// Founds a cluster with its vaults and items.
    fn begin(seed: u64, story: &'a Story, folder: &Path) -> &'a mut Self {
        let mut world = World::new(seed, story.has_versioned_stores);
        let guests = Guests::new(folder, &mut Random::seeded(seed));
        trace::remark(&format!(
            "a cluster begins; coordinators: {}, workers: 2",
            story.coordinators
        ));
        // The hosts are never dropped, because that would only take time.
        let operator = Box::leak(Box::new(Operator {
            story,
            cluster: Cluster::found(&mut world, folder.join("cluster-0"), story),
            oracle: Oracle::new(&world.stores, guests, story.kept),
            world,
            folder: folder.to_owned(),
            made: 0,
            tended_store: String::new(),
            has_host_faults: false,
            has_store_troubles: false,
            awaits_resync: false,
            has_just_recovered: false,
            is_idle: true,
            calm_since_ms: 0,
            cluster_backup: None,
        }));
        operator.set_up();
        operator
    }

    fn take(&mut self, step: Step) -> Result<(), Failure> {
        let random = &mut Random::seeded(step.seed);
        match step.action {
            Action::Night => self.begin_night(random),
            Action::Week => {
                for _ in 0..6 {
                    self.begin_night(random);
                    self.settle()?;
                }
                self.begin_night(random);
            }
            Action::Hours => {
                self.let_guests_write(random);
                let hours = 1 + random.below(20);
                self.jump(hours * HOUR_MS);
                trace::remark(&format!("{hours} hours have passed"));
            }
            Action::Heal => self.heal(),
            Action::Command(command) => self.run_command(command, random)?,
            // These faults start no job, so there is nothing to wait for.
            Action::Damage(kind) => return self.damage(kind, random),
            Action::StoreTrouble(kind) => {
                self.trouble_store(kind, random);
                return Ok(());
            }
            Action::HostFault(fault) => self.fail_host(fault, random),
            Action::Disaster(disaster) => self.survive(disaster)?,
        }
        self.is_idle = false;
        match step.next_after_ms {
            Some(ms) => self.world.run_for(ms),
            None => self.settle()?,
        }
        Ok(())
    }

    fn has_faults(&self) -> bool {
        self.has_host_faults || self.has_store_troubles
    }

    /// The disks are those of stopped VMs, so no backup may be reading them.
    fn let_guests_write(&mut self, random: &mut Random) {
        if !self.has_host_faults && (self.is_idle || self.has_no_running_backup()) {
            self.oracle.guests.write(random);
        }
    }

    fn has_no_running_backup(&mut self) -> bool {
        let running = ask!(
            self,
            list_jobs,
            ListJobsRequest {
                page_size: 1,
                kind: JobKind::Backup.word().into(),
                state: JobState::Running.word().into()
            }
        );
        running.is_ok_and(|running| running.jobs.is_empty())
    }

    fn jump(&mut self, ms: u64) {
        self.world.jump(ms, self.cluster.coordinators);
        self.calm_since_ms = now_ms();
    }

    fn begin_night(&mut self, random: &mut Random) {
        self.let_guests_write(random);
        self.jump_to_next_night();
    }

    fn jump_to_next_night(&mut self) {
        self.jump(DAY_MS - (now_ms() + DAY_MS - BACKUPS_MS) % DAY_MS);
        trace::remark("the night's backups are due");
    }

    /// Runs the world until no job runs, and has the oracle check the result.
    fn settle(&mut self) -> Result<(), Failure> {
        let (end_ms, mut idle_polls) = (now_ms() + SETTLE_MS_MAX, 0);
        let mut has_queued_jobs = false;
        while idle_polls < IDLE_POLLS && now_ms() < end_ms {
            self.world.run_for(POLL_MS);
            let Ok(jobs) = ask!(
                self,
                list_jobs,
                ListJobsRequest {
                    page_size: 1,
                    count: true
                }
            ) else {
                break;
            };
            idle_polls = if jobs.running == 0 { idle_polls + 1 } else { 0 };
            has_queued_jobs = jobs.queued > 0;
        }
        self.is_idle = idle_polls == IDLE_POLLS;
        self.awaits_resync &= !self.is_idle || self.has_faults();
        self.check()?;
        if self.is_idle && !self.has_faults() {
            self.oracle.racing_since_ms = None;
            // A job reports only the frame that it has read. The verify that follows finds the other frames of that sector.
            if !(has_queued_jobs && self.oracle.has_newly_met_damage(self.calm_since_ms) && self.has_delayed_verify()) {
                self.oracle.note_calm(self.calm_since_ms);
            }
            self.check_items_with_known_damage()?;
        }
        Ok(())
    }

    /// Whether a verify waits for its next attempt.
    fn has_delayed_verify(&mut self) -> bool {
        let queued = ask!(
            self,
            list_jobs,
            ListJobsRequest {
                page_size: 100,
                state: JobState::Queued.word().into()
            }
        );
        let is_delayed = |job: &v1::Job| job.kind == JobKind::Verify.word() && !job.attempts.is_empty();
        queued.is_ok_and(|queued| queued.jobs.iter().any(is_delayed))
    }

    fn vault(&mut self) -> Option<v1::Vault> {
        ask!(self, get_vault, GetVaultRequest { name: MAIN.into() }).ok()
    }

    /// Waits for a job's end. Cancels a job that does not end in time, and returns nothing then.
    fn wait_for(&mut self, job: Result<v1::Job, Box<Status>>) -> Option<v1::Job> {
        let (id, end_ms) = (accepted(job)?.id, now_ms() + SETTLE_MS_MAX);
        while now_ms() < end_ms {
            self.world.run_for(POLL_MS / 2);
            let job = accepted(ask!(self, get_job, GetJobRequest { id }))?;
            if !job.ended.is_empty() {
                if job.state() != Some(JobState::Done) {
                    trace::answer(job.attempts.last().map_or(&job.why, |attempt| &attempt.failure));
                }
                return Some(job);
            }
        }
        trace::command(&format!("job cancel {id}"));
        let idempotency_key = crate::cluster::idempotency_key();
        accepted(call!(
            self.cluster,
            &mut self.world,
            cancel_job,
            CancelJobRequest { idempotency_key, id }
        ));
        None
    }

    fn succeeds(&mut self, job: Result<v1::Job, Box<Status>>) -> bool {
        self.wait_for(job)
            .is_some_and(|job| job.state() == Some(JobState::Done))
    }
}
