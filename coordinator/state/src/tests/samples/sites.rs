//! Samples of site recovery.

use super::*;
use crate::work::SiteJob;
use tresor_coordinator_site::{
    Group, HostResult, MachineResult, Member, Network, Plan, PlanStep, Record, RunKind, RunMachine, RunOptions,
    SiteChange, SiteResult, SiteTask, StepEvent, StepKind, StepSlot, StoreView,
};
use tresor_vocabulary::lineage::Lineage;

/// A plan of the sites `eu` and `far`, with a fence hook. Its steps are a group, a manual step and a hook.
pub(in super::super) fn site_plan() -> Plan {
    let group = Group {
        patterns: vec![String::from("shop-*")],
        has_replicas: true,
        is_together: true,
        checks: vec![String::from("agent")],
    };
    let hook = StepKind::Hook {
        name: String::from("dns-update"),
        is_repeatable: true,
    };
    let step = |kind| PlanStep {
        kind,
        hosts: BTreeMap::new(),
        timeout: HOUR,
        may_fail: false,
    };
    let network = |is_bridge| Network {
        is_bridge,
        name: String::from("lan"),
        vlan: 10,
    };
    Plan {
        name: String::from("shop"),
        text: String::from("name = \"shop\""),
        sites: ["eu", "far"].map(String::from),
        every: 300 * SECOND,
        keep: 4 * HOUR,
        application_every: Some(HOUR),
        rpo: 600 * SECOND,
        rto: 900 * SECOND,
        fence: Some(String::from("power-off")),
        networks: vec![[true, false].map(network)],
        storage: vec![["/srv/ssd", "/srv/fast"].map(String::from)],
        steps: vec![
            step(StepKind::Start(group)),
            step(StepKind::Manual(String::from("Check the last order."))),
            step(hook),
        ],
        ..Plan::default()
    }
}

pub(in super::super) fn site_job(task: SiteTask, host: &str, term: u64, nonce: u64) -> SiteJob {
    SiteJob {
        task,
        host: host.to_owned(),
        term,
        machines: Vec::new(),
        arguments: Vec::new(),
        timeout: HOUR,
        force: false,
        nonce,
        lab: 0,
    }
}

/// A short point that a worker has read from its manifest.
pub(in super::super) fn tagged(item: ItemId, point: PointId, time: Time, term: u64) -> (AdoptedPoint, Lineage) {
    let found = AdoptedPoint {
        point,
        item,
        item_name: String::from("shop-db"),
        time,
        keep_until: None,
        manifest: [14; 32],
        consistency: Consistency::Crash,
        hidden: None,
    };
    let lineage = Lineage {
        term,
        moment: 7,
        is_short: true,
    };
    (found, lineage)
}

impl Dice {
    /// A command of the kinds from 80 on.
    pub(super) fn site_command(&mut self, kind: u8, vault: VaultId) -> Command {
        match kind {
            80 => Command::Site {
                vault,
                change: self.site_change(),
            },
            81 => Command::QueueForSite {
                spec: self.job_spec(),
                step: self.maybe(|dice| StepSlot {
                    run: dice.next(),
                    step: dice.step(),
                    key: dice.text(),
                }),
            },
            82 => Command::AddStandby(vault_spec(vault, &self.text())),
            83 => Command::AdoptTagged {
                vault,
                points: self.some(|dice| tagged(ItemId(dice.bytes()), dice.point(), dice.time(), dice.next())),
            },
            84 => Command::AddStoreAt {
                vault,
                spec: self.store_spec(),
                at: self.time(),
            },
            _ => panic!("there are {KINDS} kinds"),
        }
    }

    fn step(&mut self) -> usize {
        usize::try_from(self.below(9)).unwrap()
    }

    fn by_item<T>(&mut self, make: impl Fn(&mut Self) -> T) -> BTreeMap<ItemId, T> {
        BTreeMap::from_iter(self.some(|dice| (ItemId(dice.bytes()), make(dice))))
    }

    fn site_change(&mut self) -> SiteChange {
        let kinds = [RunKind::Failover, RunKind::Release, RunKind::Restart, RunKind::Drill];
        match self.below(10) {
            0 => SiteChange::Apply(Box::new(site_plan()), self.by_item(Self::step)),
            1 => SiteChange::Remove,
            2 => SiteChange::Members(self.by_item(Self::step)),
            3 => SiteChange::Check,
            4 => SiteChange::Expire(self.some(Self::point)),
            5 => SiteChange::Start(
                self.pick(&kinds).unwrap(),
                RunOptions {
                    nonce: self.next(),
                    at: self.maybe(Self::time),
                    consistency: self.maybe(Self::consistency),
                    ..RunOptions::default()
                },
            ),
            6 => SiteChange::Continue {
                step: self.maybe(Self::step),
                skips: self.one_in(2),
            },
            7 => SiteChange::Cancel { nonce: self.next() },
            8 => SiteChange::Commit,
            _ => SiteChange::Step {
                run: self.next(),
                step: self.step(),
                event: self.step_event(),
            },
        }
    }

    fn step_event(&mut self) -> StepEvent {
        match self.below(4) {
            0 => StepEvent::Done,
            1 => StepEvent::Failed(self.text()),
            2 => StepEvent::Moved(ItemId(self.bytes()), self.text()),
            _ => StepEvent::Chosen(self.by_item(|dice| RunMachine {
                host: dice.text(),
                point: dice.maybe(|dice| (dice.point(), dice.time())),
                ..RunMachine::default()
            })),
        }
    }

    pub(super) fn site_work(&mut self) -> Work {
        let tasks = [SiteTask::Read, SiteTask::Claim, SiteTask::Start, SiteTask::Save];
        Work::Site(SiteJob {
            machines: self.some(|dice| (ItemId(dice.bytes()), dice.maybe(Self::point))),
            arguments: self.some(Self::text),
            ..site_job(self.pick(&tasks).unwrap(), &self.text(), self.next(), self.next())
        })
    }

    pub(super) fn site_outcome(&mut self) -> Outcome {
        let record = self.maybe(|dice| Record {
            primary: dice.text(),
            plan: Some(site_plan()),
            members: dice.by_item(|dice| Member {
                name: dice.text(),
                uuid: MachineId(dice.bytes()),
                step: dice.step(),
                settings: dice.blob(),
            }),
            stores: dice.labels(),
            ..Record::default()
        });
        let store = StoreView {
            claim: self.next(),
            outranks: self.one_in(2),
            stamp: record.as_ref().map(|record| record.stamp),
        };
        let result = SiteResult {
            record,
            stores: BTreeMap::from([(self.text(), store)]),
            machines: self.by_item(|dice| MachineResult {
                replica: dice.maybe(Self::point),
                old_term: dice.maybe(Self::next),
                ..MachineResult::default()
            }),
            host: HostResult {
                problems: self.some(Self::text),
                ..HostResult::default()
            },
            ..SiteResult::default()
        };
        let claimed = self.maybe(|dice| Box::new(Outcome::Claimed(dice.vault_claim())));
        Outcome::Site(Box::new(result), claimed)
    }
}
