//! What is done to the stores of a vault: mostly a copy job goes on.

use super::super::stores::put_in;
use super::*;
use crate::command::CommandKind;
use tresor_proto::damage::Damage;
use tresor_vocabulary::level::Level;

impl Player {
    fn store(&mut self) -> u16 {
        let row = self.bench.state.stores().get(&VAULT);
        let numbers: Vec<u16> = row.map(|row| row.stores.keys().copied().collect()).unwrap_or_default();
        self.dice.pick(&numbers).unwrap_or(FIRST_STORE)
    }

    /// What a job says at its end, with the stores where its objects are if the vault has several: mostly those to which it was to write.
    pub(super) fn ends(&mut self, leased: Leased, outcome: Outcome) -> Command {
        let job = self.bench.state.jobs().get(&leased.job);
        let writes = job.is_some_and(|job| job.spec.work.writes_packs());
        let row = self.bench.state.stores().get(&VAULT);
        let writing = row.filter(|row| writes && !row.is_alone()).map(|row| row.writing());
        let Some(mut whole_in) = writing else {
            return Bench::completion(leased, outcome);
        };
        if self.dice.one_in(6) {
            whole_in.pop();
        }
        let part = PartUpload {
            part: 1,
            packs: u32::try_from(self.dice.below(3)).unwrap(),
            segments: 1,
        };
        let placed = ObjectPlacement {
            whole_in,
            parts: vec![part],
            relies: Vec::new(),
        };
        let outcome = Box::new(outcome);
        Bench::completion(leased, Outcome::Placed { outcome, placed })
    }

    pub(super) fn seen_to(&mut self, task: StoreTask) -> Outcome {
        let counts = counts(7);
        match task {
            StoreTask::Copy => {
                let done = self.bench.index;
                let copied = CopyProgress {
                    done,
                    level: if self.dice.one_in(6) { done / 2 } else { done },
                    passed: if self.dice.one_in(9) { done } else { 0 },
                    swept: self.bench.state.counted_list(VAULT),
                    is_compared: !self.dice.one_in(4),
                    ..CopyProgress::default()
                };
                Outcome::Copied { counts, copied }
            }
            StoreTask::Verify(_) | StoreTask::Test | StoreTask::Check | StoreTask::FullCheck => {
                Outcome::Examined(VerifyOutcome {
                    counts,
                    harmed: Vec::new(),
                    findings: self.dice.below(2),
                    is_all: true,
                    damage: Damage::default(),
                    damage_is_all: true,
                })
            }
            StoreTask::Empty => Outcome::Done { counts },
        }
    }

    pub(super) fn store_command(&mut self) -> (Actor, Command) {
        let (vault, store) = (VAULT, self.store());
        let is_rare = self.dice.one_in(4);
        let command = match self.dice.below(16) {
            0 | 1 => {
                let name = self.dice.pick(&["a", "b", "c"]).unwrap();
                let spec = StoreSpec {
                    url: format!("s3://{name}/main"),
                    region: String::from(name),
                    follows: self.dice.one_in(2),
                    replaces: None,
                };
                Command::AddStore { vault, spec }
            }
            2 if is_rare => self.dice.store_command(CommandKind::SetStorageClass as u8, vault),
            2 => {
                let is_so = self.dice.one_in(3);
                let changes = [
                    StoreChange::Follows(is_so),
                    StoreChange::Drained(is_so),
                    StoreChange::Away(is_so),
                    StoreChange::ReadEvery(DAY),
                ];
                let change = self.dice.pick(&changes).unwrap();
                Command::SetStore { vault, store, change }
            }
            3 if is_rare => Command::RemoveStore {
                vault,
                store,
                deletes: self.dice.one_in(2),
                is_lost: self.dice.one_in(2),
            },
            4 => Command::TurnStores {
                vault,
                to: vec![store],
                waits: is_rare,
            },
            5 if is_rare => Command::DoubtStore {
                vault,
                store,
                why: String::from("it lacks a pack"),
                damage: Damage::default(),
            },
            6 | 7 => {
                let given_up = self.bench.state.given_up().iter().map(|(id, _)| *id);
                let points = given_up.take(9).collect();
                return (
                    Actor::Worker(self.worker()),
                    Command::NoteDeleted { vault, store, points },
                );
            }
            3 if self.dice.one_in(4) => Command::ConfirmKeyCopy,
            5 => {
                let faults = [None, Some((Fault::Away, String::new()))];
                let finding = StoreFinding::Access(self.dice.pick(&faults).unwrap());
                return (
                    Actor::Worker(self.worker()),
                    Command::NoteStore { vault, store, finding },
                );
            }
            8 => Command::SetLeast {
                vault,
                least: if is_rare { 2 } else { 1 },
            },
            _ => {
                let tasks = [
                    StoreTask::Copy,
                    StoreTask::Copy,
                    StoreTask::Verify(Level::Checks),
                    StoreTask::Empty,
                ];
                let task = self.dice.pick(&tasks).unwrap();
                return self.see_to(store, task);
            }
        };
        (PERSON, command)
    }

    /// Queues the job of a store, leases it, or ends it.
    fn see_to(&mut self, store: u16, task: StoreTask) -> (Actor, Command) {
        let Some(job) = self.bench.state.open_store_job(VAULT, store, task) else {
            return (
                Actor::Cluster,
                Command::Enqueue(super::super::stores::job_in(store, task)),
            );
        };
        let leased = self.leases.iter().rev().find(|leased| leased.job == job).copied();
        let leased = leased.filter(|leased| self.bench.state.sessions().contains(&leased.session));
        let Some(leased) = leased else {
            let worker = self.worker();
            let life = self.bench.state.workers().get(&worker).and_then(|row| row.life);
            let life = life.unwrap_or(LIFE);
            return (Actor::Cluster, Command::Lease { job, worker, life });
        };
        let Outcome::Copied { copied, .. } = self.seen_to(task) else {
            let outcome = self.seen_to(task);
            return (Actor::Worker(leased.worker), Bench::completion(leased, outcome));
        };
        let epoch = leased.epoch;
        let command = match self.dice.below(4) {
            0 => {
                let points = self.bench.state.points().iter().map(|(id, _)| *id);
                let points = points.take(3).collect();
                Command::LeaveOut { job, epoch, points }
            }
            1 if self.dice.one_in(2) => Command::Divide {
                job,
                epoch,
                change: self.dice.division_change(),
            },
            1 => Command::NoteCopied { job, epoch, copied },
            _ => {
                let counts = counts(7);
                let read = vec![self.store()];
                Bench::completion(leased, put_in(&read, Outcome::Copied { counts, copied }))
            }
        };
        (Actor::Worker(leased.worker), command)
    }
}
