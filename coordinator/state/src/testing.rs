//! Stories for tests: a cluster with a vault and a worker, and what happens to items in a line each.

use std::collections::BTreeMap;

use tresor_coordinator_base::reply::Reply;
use tresor_proto::damage::Damage;
use tresor_proto::drill::DrillResult;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, MemberId, PointId, PolicyId, SessionId, VaultId, WorkerId};

use crate::State;
use crate::command::{
    BootstrapSpec, Command, CommittedPoint, Completion, DiskSpec, Failure, ItemSpec, JobSpec, MemberSpec, Outcome,
    VaultClaim, VaultOrigin, VaultSpec, VerifyOutcome, Work, WorkerCapabilities, WorkerSpec,
};
use crate::drills::{DrillChecks, DrillReport, DrillSchedule};
use crate::entry::{Actor, Entry, IdempotencyKey, Time};
use crate::work::{BackupJob, VerifyJob};

/// When stories begin: 2026-11-20 12:00 UTC, a Friday.
pub const START: Time = Time(1_795_176_000_000);
/// The vault `main` of every story.
pub const MAIN: VaultId = VaultId([0x11; 16]);
/// The life of every worker.
pub const LIFE: [u8; 16] = [1; 16];

/// A moment.
pub fn at(text: &str) -> Time {
    text.parse::<jiff::Timestamp>().expect("tests write RFC 3339").into()
}

/// What makes the cluster `test` of the coordinator `c1`, number 1.
pub fn founding() -> Command {
    Command::Found(BootstrapSpec {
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
    })
}

/// An item with one disk.
pub fn item_spec(name: &str, vault: VaultId, policy: Option<PolicyId>) -> ItemSpec {
    ItemSpec {
        name: name.to_owned(),
        vault,
        policy,
        host: String::new(),
        worker_labels: BTreeMap::new(),
        labels: BTreeMap::new(),
        disks: vec![DiskSpec {
            name: String::from("vda"),
            path: format!("/srv/{name}.qcow2"),
            format: String::new(),
        }],
        allow_live: false,
        allow_backing: false,
    }
}

/// An item's id made of its name and vault.
pub fn item_id(name: &str, vault: VaultId) -> ItemId {
    let hash = blake3::hash(format!("{name} in {vault}").as_bytes());
    ItemId(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

/// The end of a verify or check that found so many things wrong, which harm these points.
pub fn examined(findings: u64, harmed: &[PointId]) -> Outcome {
    Outcome::Examined(VerifyOutcome {
        counts: Counts::default(),
        harmed: harmed.to_vec(),
        findings,
        is_all: true,
        damage: Damage::default(),
        damage_is_all: true,
    })
}

pub fn drill_schedule(every: i64) -> DrillSchedule {
    DrillSchedule {
        every,
        windows: Vec::new(),
        checks: DrillChecks {
            checks: vec![String::from("port:22")],
            timeout: Some(60_000),
        },
    }
}

/// The report on a VM of 4 GiB.
pub fn drill_report(result: DrillResult) -> DrillReport {
    DrillReport {
        result,
        reason: String::from(if result == DrillResult::Passed {
            ""
        } else {
            "port 22 does not answer"
        }),
        checks: vec![(String::from("port:22"), result)],
        recovery_ms: 40_000,
        memory: 4 << 30,
        machine: String::from("tresor-drill-1"),
        screenshot: String::from("/screenshots/1.png"),
        screenshot_hash: String::from("ab"),
    }
}

/// Whatever commands can be given to.
pub trait Acts {
    /// Applies a command of an actor.
    fn acts(&mut self, actor: Actor, command: Command) -> Reply;

    /// The cluster's clock.
    fn clock(&self) -> Time;

    /// Applies a command of the cluster that is not refused.
    fn does(&mut self, command: Command) -> Reply {
        let reply = self.acts(Actor::Cluster, command.clone());
        assert!(!matches!(reply, Reply::Refused(_)), "{command:?}: {reply:?}");
        reply
    }

    /// Applies a command that makes something, and returns its number.
    fn makes(&mut self, command: Command) -> u64 {
        match self.does(command) {
            Reply::Made(number) => number,
            other => panic!("made nothing: {other:?}"),
        }
    }

    /// Adds a worker that runs two jobs at a time.
    fn adds_worker(&mut self, name: &str) -> WorkerId {
        let spec = WorkerSpec {
            name: name.to_owned(),
            token: None,
        };
        let worker = WorkerId(self.makes(Command::AddWorker(spec)));
        let facts = WorkerCapabilities {
            host: name.to_owned(),
            version: String::from("0.1.0"),
            permits: 2,
            ..WorkerCapabilities::default()
        };
        self.does(Command::Register {
            worker,
            life: LIFE,
            facts,
            kept_life: None,
        });
        worker
    }

    /// Enters a vault; its claim waits. Returns the claim's job.
    fn adds_vault(&mut self, vault: VaultId, name: &str) -> JobId {
        let spec = VaultSpec {
            vault,
            name: name.to_owned(),
            url: format!("file:///srv/{name}"),
            region: String::new(),
            profile: String::new(),
            origin: VaultOrigin::Make,
            key: b"wrapped".to_vec(),
        };
        JobId(self.makes(Command::AddVault(spec)))
    }

    /// Enters a vault and has it made by a worker.
    fn makes_vault(&mut self, vault: VaultId, name: &str, worker: WorkerId) {
        let job = self.adds_vault(vault, name);
        let claim = VaultClaim {
            n: 1,
            cluster: 5,
            header: [3; 32],
        };
        self.ends_well(job, worker, Outcome::Claimed(claim));
    }

    /// Gives a job to a worker.
    fn leases(&mut self, job: JobId, worker: WorkerId) -> (Epoch, SessionId) {
        let command = Command::Lease {
            job,
            worker,
            life: LIFE,
        };
        match self.does(command) {
            Reply::Leased { epoch, session } => (epoch, session),
            other => panic!("no lease: {other:?}"),
        }
    }

    /// Has a worker do a job.
    fn ends_well(&mut self, job: JobId, worker: WorkerId, outcome: Outcome) {
        let (epoch, session) = self.leases(job, worker);
        self.does(Command::Complete(Completion {
            job,
            epoch,
            session,
            outcome,
        }));
    }

    /// Has a worker verify all of a vault; so many things are wrong, and none harms a point.
    fn verifies(&mut self, vault: VaultId, worker: WorkerId, level: &str, findings: u64) -> JobId {
        let spec = JobSpec {
            vault,
            work: Work::Verify(VerifyJob {
                point: None,
                level: level.to_owned(),
            }),
            priority: 0,
            not_before: self.clock(),
            occurrence: None,
        };
        let job = JobId(self.makes(Command::Enqueue(spec)));
        self.ends_well(job, worker, examined(findings, &[]));
        job
    }

    /// Has a worker fail at a job for good.
    fn ends_badly(&mut self, job: JobId, worker: WorkerId, kind: failure::Kind, message: &str) {
        let (epoch, _) = self.leases(job, worker);
        self.does(Command::Fail {
            job,
            epoch,
            failure: Failure {
                kind,
                message: message.to_owned(),
                hint: String::from("look at the disk"),
            },
            retry_at: None,
        });
    }

    /// Protects an item in a vault.
    fn protects(&mut self, name: &str, vault: VaultId, policy: Option<PolicyId>) -> ItemId {
        let item = item_id(name, vault);
        self.does(Command::Protect {
            item,
            spec: item_spec(name, vault, policy),
            also: true,
        });
        item
    }

    /// Queues a backup.
    fn queues(&mut self, item: ItemId, vault: VaultId) -> JobId {
        let spec = JobSpec {
            vault,
            work: Work::Backup(BackupJob { item, keep_until: None }),
            priority: 0,
            not_before: self.clock(),
            occurrence: None,
        };
        JobId(self.makes(Command::Enqueue(spec)))
    }

    /// Has a worker back an item up; the point's id is made of the job's number.
    fn makes_point(&mut self, item: ItemId, vault: VaultId, worker: WorkerId) -> PointId {
        self.uploads(item, vault, worker, 3)
    }

    /// As [`Self::makes_point`], with so many bytes stored.
    fn uploads(&mut self, item: ItemId, vault: VaultId, worker: WorkerId, bytes_stored: u64) -> PointId {
        let job = self.queues(item, vault);
        let hash = blake3::hash(&job.0.to_le_bytes());
        let point = PointId(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"));
        let outcome = Outcome::Backup(CommittedPoint {
            point,
            time: self.clock(),
            manifest: [4; 32],
            consistency: Consistency::Crash,
            slots: Vec::new(),
            slot_map: 0,
            slots_missing: Vec::new(),
            findings_seen: 0,
            counts: Counts {
                bytes_read: 10,
                bytes_new: 5,
                bytes_stored,
                bytes_logical: 100,
                took_ms: 1000,
                ..Counts::default()
            },
        });
        self.ends_well(job, worker, outcome);
        point
    }
}

/// Adds a worker that answers for slots of the index at port 7430 of a host called as it is.
pub fn serves(acts: &mut impl Acts, name: &str) -> WorkerId {
    let worker = acts.adds_worker(name);
    registers(acts, worker, name, LIFE, None);
    worker
}

/// Begins a life of such a worker.
pub fn registers(acts: &mut impl Acts, worker: WorkerId, name: &str, life: [u8; 16], kept_life: Option<[u8; 16]>) {
    let facts = WorkerCapabilities {
        host: name.to_owned(),
        version: String::from("0.1.0"),
        permits: 2,
        serves: format!("{name}:7430"),
        ..WorkerCapabilities::default()
    };
    acts.does(Command::Register {
        worker,
        life,
        facts,
        kept_life,
    });
}

/// A state on its own, with the vault `main` and the worker `w1`.
#[derive(Debug)]
pub struct Story {
    pub state: State,
    pub now: Time,
    pub worker: WorkerId,
    index: u64,
}

impl Acts for Story {
    fn acts(&mut self, actor: Actor, command: Command) -> Reply {
        self.applies(actor, None, command)
    }

    fn clock(&self) -> Time {
        self.now
    }
}

impl Default for Story {
    fn default() -> Self {
        Self::new()
    }
}

impl Story {
    /// Applies a command of an actor under a key.
    pub fn applies(&mut self, actor: Actor, key: Option<IdempotencyKey>, command: Command) -> Reply {
        self.index += 1;
        let entry = Entry {
            now: self.now,
            actor,
            key,
            command,
        };
        self.state.apply(self.index, &entry)
    }

    pub fn new() -> Self {
        let mut story = Self {
            state: State::default(),
            now: START,
            worker: WorkerId(0),
            index: 0,
        };
        Acts::does(&mut story, founding());
        let worker = story.adds_worker("w1");
        story.makes_vault(MAIN, "main", worker);
        story.worker = worker;
        story.state.assume_key_copy();
        story
    }

    /// Lets time go by.
    pub fn advance(&mut self, milliseconds: i64) {
        self.now = self.now.plus(milliseconds);
    }

    /// Applies a command of the cluster that is not refused.
    pub fn does(&mut self, command: Command) -> Reply {
        Acts::does(self, command)
    }

    /// Protects an item in `main`.
    pub fn protect(&mut self, name: &str, policy: Option<PolicyId>) -> ItemId {
        self.protects(name, MAIN, policy)
    }

    /// Makes a point of an item of `main`.
    pub fn backs_up(&mut self, item: ItemId) -> PointId {
        self.makes_point(item, MAIN, self.worker)
    }

    /// Lets a backup of an item of `main` fail for good.
    pub fn fails(&mut self, item: ItemId) -> JobId {
        let job = self.queues(item, MAIN);
        self.ends_badly(job, self.worker, failure::Kind::Invalid, "the disk is not there");
        job
    }
}
