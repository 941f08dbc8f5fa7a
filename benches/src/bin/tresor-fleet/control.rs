//! Who decides: a real state, and the leader's real decisions about it. Every entry that a coordinator would write is applied.

use std::collections::BTreeMap;

use tresor_coordinator::lead::pass::due_backups;
use tresor_coordinator::lead::plans::Plans;
use tresor_coordinator::lead::{Presence, SlotBalancer, choose};
use tresor_coordinator::state::command::{
    AdoptedPoint, BootstrapSpec, Command, CommittedPoint, Completion, DiskSpec, ItemSpec, JobSpec, MemberSpec, Outcome,
    PolicySpec, VaultClaim, VaultOrigin, VaultSpec, Work, WorkerCapabilities, WorkerSpec,
};
use tresor_coordinator::state::entry::{Actor, Entry, LOG_VERSION, Time};
use tresor_coordinator::state::limits::{LimitRule, LimitSubject};
use tresor_coordinator::state::queue::JobLocation;
use tresor_coordinator::state::work::BackupJob;
use tresor_coordinator::state::{Reply, SLOTS, State, VAULT_POINTS_MAX};
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, MemberId, PointId, PolicyId, SessionId, VaultId, WorkerId};

use crate::inputs::Inputs;

const LIFE: [u8; 16] = [1; 16];
const STORE: &str = "s3://bucket";
const POLICY: PolicyId = PolicyId([8; 16]);
/// 2026-11-20 12:00 UTC.
const BEFORE: Time = Time(1_795_176_000_000);
/// The night's two o'clock.
const NIGHT: Time = Time(BEFORE.0 + 14 * 3600 * 1000);

/// A lease: which disk a worker reads, and what it says when it is done.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lease {
    /// Of the workload.
    pub(crate) disk: usize,
    job: JobId,
    epoch: Epoch,
    session: SessionId,
}

/// The cluster's log, applied as it is written.
pub(crate) struct Control {
    state: State,
    index: u64,
    now: Time,
    presence: Presence,
    plans: Plans,
    workers: Vec<WorkerId>,
    disks: BTreeMap<ItemId, usize>,
    points: u64,
}

/// As if drawn at random, so that keys come in no order.
fn id(n: usize) -> [u8; 16] {
    let hash = blake3::hash(&n.to_le_bytes());
    *hash.as_bytes().first_chunk().expect("a hash has 32 bytes")
}

impl Control {
    /// A cluster with so many workers, and an item for each disk, all of which are due at the same time.
    pub(crate) fn new(workers: u32, disks: usize, is_local: bool, inputs: &Inputs) -> Self {
        let mut control = Self {
            state: State::default(),
            index: 0,
            now: BEFORE,
            presence: Presence::default(),
            plans: Plans::default(),
            workers: Vec::new(),
            disks: BTreeMap::new(),
            points: 0,
        };
        control.does(Command::Found(BootstrapSpec {
            cluster: [9; 16],
            name: String::from("fleet"),
            ca_certificate: Vec::new(),
            ca_key: Vec::new(),
            member: MemberSpec {
                member: MemberId(1),
                name: String::from("c1"),
                address: String::from("c1:7420"),
                token: None,
            },
            admin: None,
        }));
        for to in 1..=LOG_VERSION {
            control.does(Command::RaiseVersion { to });
        }
        for worker in 0..workers {
            control.adds_worker(worker, inputs);
        }
        let points = inputs.points as usize;
        let in_vault = ((VAULT_POINTS_MAX as usize - 1) / points.max(1)).max(1);
        for number in 0..disks.div_ceil(in_vault) {
            let claim = JobId(control.makes(Command::AddVault(VaultSpec {
                vault: VaultId(id(number)),
                name: format!("vault-{number}"),
                url: format!("{STORE}/vault-{number}"),
                region: String::new(),
                profile: String::new(),
                origin: VaultOrigin::Make,
                key: b"wrapped".to_vec(),
            })));
            control.claims_the_vault(claim);
        }
        let (subject, mut rule) = (LimitSubject::Store(STORE.to_owned()), LimitRule::default());
        rule.rates.concurrency = Some(inputs.store_jobs as u32);
        control.does(Command::SetLimit { subject, rule });
        control.does(Command::CreatePolicy {
            policy: POLICY,
            spec: PolicySpec {
                name: String::from("nightly"),
                schedule: String::from("daily 02:00"),
                zone: String::from("UTC"),
                windows: Vec::new(),
                jitter: 0,
                retention: String::from("last 3, daily 7, weekly 4"),
                priority: 0,
                late_after: 0,
            },
        });
        for number in 0..disks {
            let vault = VaultId(id(number / in_vault));
            // Without a host, any worker may read the disk.
            let host = is_local.then(|| format!("host-{}", number % workers as usize));
            control.protects(number, vault, host.unwrap_or_default());
            control.adopts(number, vault, points);
        }
        control.plans.refresh(&control.state);
        control.stores_earlier_data(inputs.stored_bytes as u64);
        control.grants_slots();
        control.now = NIGHT;
        control
    }

    fn adds_worker(&mut self, number: u32, inputs: &Inputs) {
        let name = format!("host-{number}");
        let worker = WorkerId(self.makes(Command::AddWorker(WorkerSpec {
            name: name.clone(),
            token: None,
        })));
        self.does(Command::Register {
            worker,
            life: LIFE,
            facts: WorkerCapabilities {
                host: name.clone(),
                permits: inputs.permits as u32,
                serves: match f64::from(number) < inputs.index_workers {
                    true => format!("{name}:7422"),
                    false => String::new(),
                },
                ..WorkerCapabilities::default()
            },
            kept_life: None,
        });
        self.presence.hear(worker, LIFE, 0, 0);
        self.workers.push(worker);
    }

    fn claims_the_vault(&mut self, job: JobId) {
        let Reply::Leased { epoch, session } = self.lease(job, 0) else {
            panic!("nothing else runs");
        };
        self.does(Command::Complete(Completion {
            job,
            epoch,
            session,
            outcome: Outcome::Claimed(VaultClaim {
                n: 1,
                cluster: 5,
                header: [3; 32],
            }),
        }));
    }

    /// Enters an item's points of earlier nights.
    fn adopts(&mut self, number: usize, vault: VaultId, nights: usize) {
        let points = (1..nights).map(|night| AdoptedPoint {
            point: PointId(id(number * nights + night)),
            item: ItemId(id(number)),
            item_name: format!("vm-{number}"),
            time: NIGHT.plus(-(night as i64) * 24 * 3600 * 1000),
            keep_until: None,
            manifest: [4; 32],
            consistency: Consistency::Crash,
            hidden: None,
        });
        let points = points.collect();
        self.does(Command::AdoptPoints { vault, points });
    }

    /// Whether a job waits that this worker could run.
    pub(crate) fn has_queued(&self, worker: usize) -> bool {
        let places = [JobLocation::Anywhere, JobLocation::Host(format!("host-{worker}"))];
        places.iter().any(|place| self.state.waiting_at(place).next().is_some())
    }

    fn protects(&mut self, number: usize, vault: VaultId, host: String) {
        let item = ItemId(id(number));
        let name = format!("vm-{number}");
        self.does(Command::Protect {
            item,
            spec: ItemSpec {
                disks: vec![DiskSpec {
                    name: String::from("vda"),
                    path: format!("/srv/{name}.qcow2"),
                    format: String::new(),
                }],
                name,
                vault,
                policy: Some(POLICY),
                host,
                worker_labels: BTreeMap::new(),
                labels: BTreeMap::new(),
                allow_live: false,
                allow_backing: false,
            },
            also: false,
        });
        self.disks.insert(item, number);
    }

    /// Enters one backup that stands for all earlier uploads. The number of slot owners depends on them.
    fn stores_earlier_data(&mut self, bytes_stored: u64) {
        let work = Work::Backup(BackupJob {
            item: ItemId(id(0)),
            keep_until: None,
        });
        let job = JobId(self.makes(Command::Enqueue(JobSpec::at_once(VaultId(id(0)), work, self.now))));
        let Reply::Leased { epoch, session } = self.lease(job, 0) else {
            panic!("nothing else runs");
        };
        let lease = Lease {
            disk: 0,
            job,
            epoch,
            session,
        };
        self.completes(
            &lease,
            Counts {
                bytes_stored,
                ..Counts::default()
            },
        );
    }

    /// As the leader does when all have joined.
    fn grants_slots(&mut self) {
        self.now = BEFORE.plus(60_000);
        let mut moves = SlotBalancer::default();
        moves.begin(0);
        let grants = moves.due(&self.state, &self.presence, self.now, 1);
        self.does(grants.expect("nobody has the slots, and the workers are here"));
        assert_eq!(self.state.slots().iter().count(), usize::from(SLOTS));
    }

    /// Of each index worker, the share of all chunk ids that it answers for.
    pub(crate) fn shares(&self) -> Vec<f64> {
        let mut slots: BTreeMap<WorkerId, u32> = BTreeMap::new();
        for (_, row) in self.state.slots().iter() {
            *slots.entry(row.worker).or_default() += 1;
        }
        let share = |worker: &WorkerId| f64::from(slots.get(worker).copied().unwrap_or(0)) / f64::from(SLOTS);
        self.workers
            .iter()
            .map(share)
            .take_while(|share| *share > 0.0)
            .collect()
    }

    /// One pass of the leader: queues what is due. Returns how many.
    pub(crate) fn pass(&mut self) -> usize {
        let due = due_backups(&self.state, &self.plans, self.now);
        let count = due.len();
        for command in due {
            self.does(command);
        }
        count
    }

    /// Gives a worker a job, if there is one for it.
    pub(crate) fn gives(&mut self, worker: usize) -> Option<Lease> {
        let job = choose(
            &self.state,
            &self.presence,
            &self.plans,
            self.workers[worker],
            self.now,
            0,
        )?;
        let work = self.state.jobs().get(&job).map(|job| job.spec.work.clone());
        let Some(Work::Backup(BackupJob { item, .. })) = work else {
            panic!("nothing but backups is queued");
        };
        let Reply::Leased { epoch, session } = self.lease(job, worker) else {
            panic!("a chosen job can be leased");
        };
        Some(Lease {
            disk: self.disks[&item],
            job,
            epoch,
            session,
        })
    }

    fn lease(&mut self, job: JobId, worker: usize) -> Reply {
        let worker = self.workers[worker];
        self.does(Command::Lease {
            job,
            worker,
            life: LIFE,
        })
    }

    /// A point counts.
    pub(crate) fn takes(&mut self, lease: &Lease) {
        self.completes(lease, Counts::default());
    }

    fn completes(&mut self, lease: &Lease, counts: Counts) {
        self.points += 1;
        let point = PointId(id(usize::MAX - self.points as usize));
        let slot_map = self.state.marks().slot_map;
        // A backup uses all slots, once they have owners.
        let used = if slot_map == 0 { 0 } else { 0xff };
        self.does(Command::Complete(Completion {
            job: lease.job,
            epoch: lease.epoch,
            session: lease.session,
            outcome: Outcome::Backup(CommittedPoint {
                point,
                time: self.now,
                manifest: *blake3::hash(&point.0).as_bytes(),
                consistency: Consistency::Crash,
                slots: vec![used; usize::from(SLOTS) / 8],
                slot_map,
                slots_missing: Vec::new(),
                findings_seen: 0,
                counts,
            }),
        }));
    }

    /// Points that count, without the one that stands for earlier uploads.
    pub(crate) fn points(&self) -> usize {
        self.state.points().len() - 1
    }

    fn does(&mut self, command: Command) -> Reply {
        self.index += 1;
        let entry = Entry {
            now: self.now,
            actor: Actor::Cluster,
            key: None,
            command,
        };
        let reply = self.state.apply(self.index, &entry);
        // As they are stored after each entry.
        self.state.take_changes();
        assert!(!matches!(reply, Reply::Refused(_)), "{:?}: {reply:?}", entry.command);
        reply
    }

    fn makes(&mut self, command: Command) -> u64 {
        self.does(command);
        self.index
    }
}
