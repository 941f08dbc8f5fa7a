//! Plausible commands for site recovery. They use their own vault, which changes between standby and primary.

use tresor_coordinator_site::{
    Action, Progress, Run, RunKind, RunMachine, RunOptions, Site, SiteChange, SiteResult, SiteTask, StepEvent, StepSlot,
};

use super::super::samples::{site_job, site_plan, tagged};
use super::super::stores::store_spec;
use super::*;

const SHOP: VaultId = VaultId([14; 16]);
const VM: ItemId = ItemId([14; 16]);

fn change(actor: Actor, change: SiteChange) -> (Actor, Command) {
    (actor, Command::Site { vault: SHOP, change })
}

impl Player {
    pub(super) fn site_command(&mut self) -> (Actor, Command) {
        let vault = SHOP;
        let Some(site) = self.bench.state.sites().get(&vault).cloned() else {
            return (PERSON, Command::AddStandby(vault_spec(vault, "shop")));
        };
        let mut runs = site.run.iter().chain(&site.drill);
        if let Some(run) = runs.find(|run| run.is_active())
            && !self.dice.one_in(4)
        {
            return self.advance(&site, run);
        }
        let nonce = self.dice.next();
        match self.dice.below(14) {
            0..3 => self.queue_for(&site, SiteTask::Read, None),
            3 => {
                let task = self.dice.pick(&[SiteTask::Inspect, SiteTask::Fence]).unwrap();
                self.queue_for(&site, task, None)
            }
            4 | 5 => {
                self.points_made += 1;
                let term = self.dice.below(site.term() + 1);
                let points = vec![tagged(VM, point_id(self.points_made), self.bench.now, term)];
                (Actor::Cluster, Command::AdoptTagged { vault, points })
            }
            6 => {
                let command = Command::AddStoreAt {
                    vault: self.dice.pick(&[vault, VAULT]).unwrap(),
                    spec: store_spec(self.dice.pick(&["a", "far"]).unwrap()),
                    at: self.bench.now.plus(HOUR),
                };
                (PERSON, command)
            }
            7 => {
                let points = self.bench.state.points_of(VM).collect();
                change(Actor::Cluster, SiteChange::Expire(points))
            }
            8 if self.dice.one_in(4) => (PERSON, Command::RemoveVault { vault }),
            8 | 9 => {
                let changes = [
                    SiteChange::Apply(Box::new(site_plan()), BTreeMap::from([(VM, 0)])),
                    SiteChange::Check,
                    SiteChange::Cancel { nonce },
                    SiteChange::Commit,
                    SiteChange::Remove,
                ];
                change(PERSON, self.dice.pick(&changes).unwrap())
            }
            _ => {
                let kind = match self.bench.state.is_standby(vault) {
                    _ if self.dice.one_in(4) => RunKind::Drill,
                    true => RunKind::Failover,
                    false => RunKind::Release,
                };
                let options = RunOptions {
                    nonce,
                    ..RunOptions::default()
                };
                change(PERSON, SiteChange::Start(kind, options))
            }
        }
    }

    /// Does what the leader or a person would do at the run's current step.
    fn advance(&mut self, site: &Site, run: &Run) -> (Actor, Command) {
        if run.state == Progress::Halted {
            let skips = self.dice.one_in(3);
            return change(PERSON, SiteChange::Continue { step: None, skips });
        }
        let event = match run.action() {
            _ if self.dice.one_in(10) => StepEvent::Failed(String::from("the step took too long")),
            Some(Action::Claim) if self.bench.state.is_standby(SHOP) => {
                return self.queue_for(site, SiteTask::Claim, Some(run));
            }
            Some(Action::Choose) => {
                let points: Vec<PointId> = self.bench.state.points_of(VM).collect();
                let machine = RunMachine {
                    point: self.dice.pick(&points).map(|point| (point, self.bench.now)),
                    ..RunMachine::default()
                };
                StepEvent::Chosen(BTreeMap::from([(VM, machine)]))
            }
            _ => StepEvent::Done,
        };
        let (run, step) = (run.id, run.at);
        change(Actor::Cluster, SiteChange::Step { run, step, event })
    }

    fn queue_for(&mut self, site: &Site, task: SiteTask, run: Option<&Run>) -> (Actor, Command) {
        let worker = self.worker();
        let host = self.bench.state.workers().get(&worker).map_or("w1", |row| &row.name);
        let job = site_job(task, host, site.term(), run.map_or(0, |run| run.options.nonce));
        let step = run.map(|run| StepSlot {
            run: run.id,
            step: run.at,
            key: host.to_owned(),
        });
        let spec = JobSpec::at_once(SHOP, Work::Site(job), self.bench.now);
        (Actor::Cluster, Command::QueueForSite { spec, step })
    }

    /// The result of a good attempt. A read often finds that the other site has begun a term.
    pub(super) fn site_outcome(&mut self, task: SiteTask) -> Outcome {
        let mut result = SiteResult::default();
        if let Some(site) = self.bench.state.sites().get(&SHOP)
            && task == SiteTask::Read
            && self.dice.one_in(2)
        {
            let mut record = site.record.clone();
            record.plan = Some(site_plan());
            record.begin_term("far", record.stamp.claim + 1);
            result.record = Some(record);
        }
        let claimed = (task == SiteTask::Claim).then(|| Box::new(Outcome::Claimed(claim(self.bench.index))));
        Outcome::Site(Box::new(result), claimed)
    }
}
