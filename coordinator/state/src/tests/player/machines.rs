//! What is done with machines: their points, their groups, and rules for new ones.

use super::*;
use crate::observations::Observation;
use crate::rules::RuleSpec;
use crate::work::GroupBackupJob;
use tresor_vocabulary::ids::MachineId;

impl Player {
    /// Points of some machines, mostly of all; now and then of another one, too.
    pub(super) fn machines_done(&mut self, items: &[ItemId], moment: u64) -> GroupBackupResult {
        let (mut made, mut failed) = (Vec::new(), Vec::new());
        for item in items {
            let item = if self.dice.one_in(30) { self.item() } else { *item };
            if self.dice.one_in(4) {
                failed.push((item, failure(failure::Kind::Retry)));
                continue;
            }
            self.points_made += 1;
            made.push(MachinePoint {
                item,
                point: committed(&self.bench.state, point_id(self.points_made)),
                note: PointNote {
                    less: self.dice.pick(&["", "the guest agent does not answer"]).unwrap().into(),
                    moment: if self.dice.one_in(2) { moment } else { 0 },
                    ..PointNote::default()
                },
                read_all: self.dice.one_in(5),
                lied: self.dice.one_in(9),
            });
        }
        GroupBackupResult {
            made,
            failed,
            retry_at: self.retry_at(),
            counts: counts(3),
        }
    }

    /// Machines, their groups, and rules for them.
    pub(super) fn machine_command(&mut self) -> (Actor, Command) {
        let uuid = MachineId([u8::try_from(self.dice.below(9)).unwrap(); 16]);
        let machine = MachineSpec::new(VmLocator::Libvirt(uuid));
        let item = self.item();
        let mut spec = self.item_spec();
        let name = String::from(self.dice.pick(&["all", "some"]).unwrap());
        let actor = self.dice.pick(&[PERSON, Actor::Cluster]).unwrap();
        let command = match self.dice.below(9) {
            0..3 => {
                spec.disks.clear();
                Command::ProtectMachine {
                    item: item_id(self.dice.below(12)),
                    spec,
                    machine,
                    also: self.dice.one_in(2),
                }
            }
            4 if uuid.0[0] < 2 => Command::LocateItem {
                item,
                worker: String::from("w1"),
            },
            4 if uuid.0[0] == 2 => Command::Observe(Observation::Restored(item, vec![uuid], Default::default())),
            3 | 4 => Command::SetMachine {
                item,
                version: 0,
                spec: self.bench.state.items().get(&item).map_or(spec, |row| row.spec.clone()),
                machine,
            },
            5 => Command::SetTogether {
                policy: self.policy(),
                version: self.dice.one_in(4).then_some(0),
                spec: policy_spec(self.dice.pick(&["nightly", "hourly"]).unwrap()),
                together: self
                    .dice
                    .pick(&[None, Some(GroupQuiesce::Freeze), Some(GroupQuiesce::Suspend)])
                    .unwrap(),
            },
            6 if self.dice.one_in(2) => Command::RemoveRule { name },
            6 => Command::AddRule {
                name,
                spec: RuleSpec {
                    pattern: String::from("web-*"),
                    host: String::new(),
                    metadata: BTreeMap::new(),
                    policy: POLICY,
                    vault: VAULT,
                },
            },
            7 if self.dice.one_in(4) => Command::DeclineMachine { machine: uuid, item },
            _ => {
                let machines = self.bench.state.machines();
                let idle = self.idle_items().into_iter().filter(|item| machines.contains(item));
                let work = Work::Together(GroupBackupJob {
                    items: idle.take(3).collect(),
                    moment: 1000,
                    jobs: 1,
                    made: Vec::new(),
                });
                Command::Enqueue(JobSpec {
                    work,
                    ..backup_of(ITEM)
                })
            }
        };
        (actor, command)
    }
}
