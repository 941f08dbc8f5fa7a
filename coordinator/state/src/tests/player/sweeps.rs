//! What is done to free space: mostly the next step of the cycle that runs.

use super::super::sweeps::{begin, part_of, swept};
use super::*;
use tresor_proto::damage::Damage;

impl Player {
    /// What a claim leaves that finds a list of packs.
    pub(super) fn adoption(&mut self) -> Outcome {
        Outcome::Adopted(Adoption {
            claim: claim(1 + self.dice.below(5)),
            damage: Damage::default(),
            list: ListName {
                cluster: 5,
                begin: self.dice.below(99),
                session: SessionId(self.dice.below(99)),
            },
        })
    }

    /// The outcome of a part.
    pub(super) fn swept(&mut self, part: SweepPart) -> Outcome {
        let other = self
            .dice
            .pick(&[SweepPart::Alone, SweepPart::Names, SweepPart::Delete])
            .unwrap();
        swept(if self.dice.one_in(9) { other } else { part })
    }

    pub(super) fn sweep_command(&mut self) -> (Actor, Command) {
        let row = self.bench.state.sweeps().get(&VAULT).cloned().unwrap_or_default();
        let number = row.cycle.as_ref().map_or(1, |cycle| cycle.begin);
        match self.dice.below(12) {
            0 => {
                let paused = self.dice.pick(&[None, Some(false), Some(false), Some(true)]).unwrap();
                let min_age = Some(HOUR);
                let command = Command::SetSweeping {
                    vault: self.vault(),
                    paused,
                    min_age,
                };
                return (PERSON, command);
            }
            1 => {
                let points = vec![self.point()];
                return (PERSON, Command::ForgetPoints { vault: VAULT, points });
            }
            2 => {
                let given_up = self.bench.state.given_up().iter().map(|(id, _)| *id);
                let points = given_up.take(3).collect();
                let command = Command::DropGivenUp { vault: VAULT, points };
                return (Actor::Worker(self.worker()), command);
            }
            3 if self.dice.one_in(3) => {
                let points = vec![self.point()];
                let command = Command::LosePoints { vault: VAULT, points };
                return (Actor::Worker(self.worker()), command);
            }
            _ => {}
        }
        let is_listed = row.cycle.as_ref().is_some_and(|cycle| cycle.listed.is_some());
        let is_void = row.cycle.as_ref().is_some_and(|cycle| cycle.is_void);
        let command = match self.dice.pick(&row.due()) {
            _ if is_void || row.cycle.is_some() && self.dice.one_in(20) => Command::EndSweep {
                vault: VAULT,
                begin: number,
                why: String::from(self.dice.pick(&["", "a recipe is damaged"]).unwrap()),
            },
            _ if is_listed => Command::CountList {
                vault: VAULT,
                begin: number,
            },
            None => begin(SweepSpec {
                marks: u32::try_from(self.dice.below(3)).unwrap(),
                moves: 1,
                reuses_marks: self.dice.one_in(3),
                ..SweepSpec::default()
            }),
            Some(part) => match self.bench.state.open_part(VAULT, part) {
                None => Command::Enqueue(part_of(number, part)),
                Some(job) => return self.go_on_with(job, part),
            },
        };
        (Actor::Cluster, command)
    }

    /// Leases the job of a part, or ends it.
    fn go_on_with(&mut self, job: JobId, part: SweepPart) -> (Actor, Command) {
        let leased = self.leases.iter().rev().find(|leased| leased.job == job).copied();
        let leased = leased.filter(|leased| self.bench.state.sessions().contains(&leased.session));
        if let Some(leased) = leased {
            let outcome = self.swept(part);
            return (Actor::Worker(leased.worker), self.ends(leased, outcome));
        }
        let worker = self.worker();
        let life = self.bench.state.workers().get(&worker).and_then(|row| row.life);
        let life = life.unwrap_or(LIFE);
        (Actor::Cluster, Command::Lease { job, worker, life })
    }
}
