//! A game that has a row of every table and an entry of every kind: what the golden encodings are of.

mod backup_copies;
mod conditions;
mod copies;
mod damage;
mod detached;
mod drills;
mod hosts;
mod intruder;
mod keys;
mod left_out;
mod observations;
mod sign_ins;
mod sites;
mod tenants;

pub(super) use conditions::conditions;
pub(super) use copies::copies;
pub(super) use damage::damage;
pub(super) use detached::apart;
pub(super) use drills::drills;
pub(super) use hosts::hosts;
pub(super) use keys::keys;
pub(super) use left_out::left_out;
pub(super) use observations::observations;
pub(super) use sign_ins::visits;
pub(super) use sites::sites;

use tresor_vocabulary::ids::{MachineId, TokenId, VaultId};

use super::*;
use crate::channels::{NotificationBatch, ReportKey, ReportRecord, SendOutcome};
use crate::limits::{LimitRates, LimitRule, LimitSubject};
use crate::rules::RuleSpec;
use crate::work::{BackupJob, GroupBackupJob, MachineRestoreJob};

/// The entries of a cluster in which every kind of command of the first three forms was taken, and the cluster. Every table that they write has a row in the
/// end.
///
/// What it says is under fixtures (`golden`), and was released: it is never changed. What comes with a new form is told in a [`sequel`].
pub(super) fn story() -> (Vec<Entry>, Bench) {
    let mut bench = Bench::empty();
    bench.log = Some(Vec::new());
    let admin = TokenId([0x61; 16]);
    let join = TokenId([0x62; 16]);
    bench.by(
        Actor::Founder,
        Command::Found(BootstrapSpec {
            admin: Some(ApiTokenSpec {
                token: admin,
                name: String::from("admin"),
                role: String::from("admin"),
                hash: [0x63; 32],
                expires: None,
            }),
            ..founding()
        }),
    );
    let person = Actor::Token(admin);
    let expires = bench.now.plus(5 * DAY);
    bench.by(
        person.clone(),
        Command::CreateJoinToken(JoinTokenSpec {
            token: join,
            role: String::from("worker"),
            hash: [0x64; 32],
            expires,
            uses: 2,
        }),
    );
    bench.by(
        person.clone(),
        Command::CreateApiToken(ApiTokenSpec {
            token: TokenId([0x65; 16]),
            name: String::from("ann"),
            role: String::from("operator"),
            hash: [0x66; 32],
            expires: Some(expires),
        }),
    );
    bench.by(
        person.clone(),
        Command::RevokeToken {
            token: TokenId([0x65; 16]),
        },
    );
    for number in [2, 3] {
        bench.by(
            Actor::Member(MemberId(1)),
            Command::AddMember(MemberSpec {
                member: MemberId(number),
                name: format!("c{number}"),
                address: format!("c{number}:7000"),
                token: None,
            }),
        );
    }
    bench.by(person.clone(), Command::RemoveMember { member: MemberId(3) });
    let mut workers = Vec::new();
    for name in ["w1", "w2"] {
        let spec = WorkerSpec {
            name: name.to_owned(),
            token: Some(join),
        };
        let worker = WorkerId(bench.made(Actor::Member(MemberId(1)), Command::AddWorker(spec)));
        bench.by(
            Actor::Worker(worker),
            Command::Register {
                worker,
                life: LIFE,
                facts: WorkerCapabilities {
                    labels: BTreeMap::from([(String::from("rack"), String::from("7"))]),
                    stores: vec![String::from("s3://bucket")],
                    region: String::from("eu"),
                    ..facts(2)
                },
                kept_life: Some([8; 16]),
            },
        );
        workers.push(worker);
    }
    let worker = workers[0];
    bench.by(Actor::Cluster, Command::RaiseVersion { to: 1 });
    bench.vault(VAULT, "main", worker);
    let other = VaultId([8; 16]);
    bench.vault(other, "archive", worker);
    bench.by(person.clone(), Command::RemoveVault { vault: other });
    for (policy, name) in [(POLICY, "nightly"), (PolicyId([0x67; 16]), "hourly")] {
        bench.by(
            person.clone(),
            Command::CreatePolicy {
                policy,
                spec: policy_spec(name),
            },
        );
    }
    bench.by(
        person.clone(),
        Command::UpdatePolicy {
            policy: POLICY,
            version: 0,
            spec: PolicySpec {
                windows: vec![String::from("mon-fri 20:00-06:00")],
                jitter: HOUR,
                priority: -3,
                late_after: 26 * HOUR,
                ..policy_spec("nightly")
            },
        },
    );
    bench.by(
        person.clone(),
        Command::RemovePolicy {
            policy: PolicyId([0x67; 16]),
        },
    );
    bench.ask_under(
        Some([0x68; 16]),
        person.clone(),
        Command::Protect {
            item: ITEM,
            spec: ItemSpec {
                labels: BTreeMap::from([(String::from("owner"), String::from("ann"))]),
                worker_labels: BTreeMap::from([(String::from("rack"), String::from("7"))]),
                ..item_spec("web", VAULT)
            },
            also: false,
        },
    );
    bench.by(
        person.clone(),
        Command::UpdateItem {
            version: 0,
            item: ITEM,
            spec: ItemSpec {
                host: String::from("w1"),
                ..item_spec("www", VAULT)
            },
        },
    );
    bench.protect(item_id(2), "db");
    bench.by(person.clone(), Command::Unprotect { item: item_id(2) });
    bench.by(
        Actor::Cluster,
        Command::GrantSlots {
            seen: 0,
            grants: vec![(0, worker), (4095, workers[1])],
        },
    );
    for number in 1..=4 {
        bench.pass(HOUR);
        bench.back_up(ITEM, worker, point_id(number));
    }
    // A commit that rests on a slot, of a scheduled backup that is kept.
    let occurrence = bench.now;
    let job = bench.queue(JobSpec {
        work: Work::Backup(BackupJob {
            item: ITEM,
            keep_until: Some(bench.now.plus(90 * DAY)),
        }),
        priority: 7,
        occurrence: Some(occurrence),
        ..backup_of(ITEM)
    });
    let leased = bench.lease(job, worker);
    let mut slots = vec![0; 512];
    slots[0] = 1;
    let rests = CommittedPoint {
        slots,
        consistency: Consistency::Filesystem,
        ..committed(&bench.state, point_id(5))
    };
    bench.commit(leased, rests).unwrap();
    bench.by(
        person.clone(),
        Command::Hold {
            point: point_id(1),
            reason: String::from("legal"),
        },
    );
    bench.by(
        person.clone(),
        Command::Hold {
            point: point_id(2),
            reason: String::from("audit"),
        },
    );
    bench.by(person.clone(), Command::Release { point: point_id(2) });
    bench.hide(&[point_id(2), point_id(3)], true);
    bench.by(person.clone(), Command::ShowPoint { point: point_id(3) });
    bench.by(Actor::Cluster, Command::StopExpiry { step: 2 * HOUR });
    bench.by(person.clone(), Command::ConfirmClock);
    bench.by(
        Actor::Worker(worker),
        Command::AdoptPoints {
            vault: VAULT,
            points: vec![AdoptedPoint {
                point: point_id(60),
                item: item_id(60),
                item_name: String::from("old"),
                time: Time(START - 30 * DAY),
                keep_until: Some(Time(START)),
                manifest: [0x69; 32],
                consistency: Consistency::Application,
                hidden: Some(Time(START - DAY)),
            }],
        },
    );
    bench.by(
        Actor::Worker(worker),
        Command::ReportFindings {
            vault: VAULT,
            harmed: vec![point_id(1)],
        },
    );
    // Jobs of every kind and every end.
    let job = bench.queue(verify_of(Some(point_id(4))));
    let leased = bench.lease(job, worker);
    bench.completes(
        leased,
        Outcome::Verified {
            counts: counts(0),
            harmed: vec![point_id(4)],
            findings: 2,
            is_all: true,
        },
    );
    let job = bench.queue(catalogue());
    let leased = bench.lease(job, worker);
    bench.completes(leased, Outcome::Done { counts: counts(9) });
    let job = bench.queue(restore_of(point_id(1), "w1", "/restored"));
    let leased = bench.lease(job, worker);
    bench.by(
        Actor::Worker(worker),
        Command::Fail {
            job,
            epoch: leased.epoch,
            failure: failure(failure::Kind::Full),
            retry_at: None,
        },
    );
    bench.by(person.clone(), Command::Retry { job });
    bench.by(person.clone(), Command::Cancel { job });
    let leased = bench.start_backup(ITEM, worker);
    bench.by(
        Actor::Cluster,
        Command::ExpireLease {
            job: leased.job,
            epoch: leased.epoch,
            retry_at: Some(bench.now),
        },
    );
    bench.lease(leased.job, worker);
    bench.by(
        person.clone(),
        Command::Drain {
            worker: workers[1],
            drained: true,
        },
    );
    bench.by(person.clone(), Command::RemoveWorker { worker: workers[1] });
    bench.by(
        person.clone(),
        Command::Note {
            action: String::from("backup cluster"),
            object: String::from("to a file"),
        },
    );
    for subject in [
        LimitSubject::Store(String::from("s3://backup")),
        LimitSubject::Worker(worker),
        LimitSubject::Host(String::from("hv1")),
        LimitSubject::Job(leased.job),
    ] {
        let rule = LimitRule {
            windows: vec![String::from("mon-fri 08:00-18:00")],
            zone: String::from("Europe/Berlin"),
            rates: LimitRates {
                upload: Some(50_000_000),
                download: Some(1 << 40),
                requests: Some(100),
                concurrency: Some(4),
            },
        };
        bench.by(person.clone(), Command::SetLimit { subject, rule });
    }
    bench.by(
        person.clone(),
        Command::RemoveLimit {
            subject: LimitSubject::Host(String::from("hv1")),
            windows: None,
        },
    );
    for spec in [
        super::channels::webhook("ops"),
        super::channels::slack("chat"),
        super::channels::mail("night"),
    ] {
        bench.by(person.clone(), Command::AddChannel(spec));
    }
    bench.by(
        person.clone(),
        Command::RemoveChannel {
            name: String::from("chat"),
        },
    );
    let told = ReportRecord {
        at: bench.now,
        number: 7,
        count: 3,
    };
    let of = [
        ReportKey::Cause(crate::channels::Cause::Failure),
        ReportKey::Finding(vault_of_story(&bench.state)),
    ];
    let telling = NotificationBatch {
        seen: 0,
        told: of.into_iter().map(|of| (of, Some(told))).collect(),
        messages: vec![
            (String::from("ops"), super::channels::message("web")),
            (String::from("night"), super::channels::message("web")),
        ],
        digests: vec![(String::from("night"), bench.now)],
    };
    bench.by(Actor::Cluster, Command::Tell(telling));
    let waiting: Vec<u64> = bench.state.outbox().iter().map(|(number, _)| *number).collect();
    bench.by(
        Actor::Cluster,
        Command::NoteSent {
            message: waiting[0],
            outcome: SendOutcome::Taken,
        },
    );
    bench.by(
        Actor::Cluster,
        Command::NoteSent {
            message: waiting[1],
            outcome: SendOutcome::Later {
                error: String::from("connection refused"),
                next: bench.now.plus(30_000),
            },
        },
    );
    bench.refuses(person, Command::Cancel { job });
    bench.pass(8 * DAY);
    bench.give_up(&[point_id(2)]);
    bench.by(
        Actor::Cluster,
        Command::NoteTested {
            channel: String::from("ops"),
        },
    );
    bench.by(
        Actor::Worker(worker),
        Command::KeepLog {
            job: leased.job,
            epoch: leased.epoch,
            log: b"what was logged".to_vec(),
        },
    );
    // Where verifies found damage, and what a catalogue says of it.
    let job = bench.queue(verify_of(None));
    let leased = bench.lease(job, worker);
    bench.completes(
        leased,
        Outcome::Examined(VerifyOutcome {
            counts: counts(3),
            harmed: vec![point_id(5)],
            findings: 2,
            is_all: true,
            damage: super::verify_results::damage(&[1, 2]),
            damage_is_all: false,
        }),
    );
    let job = bench.queue(JobSpec {
        work: Work::Claim,
        ..catalogue()
    });
    let leased = bench.lease(job, worker);
    bench.completes(
        leased,
        Outcome::TakenOver {
            claim: claim(2),
            damage: super::verify_results::damage(&[1, 9]),
        },
    );
    (bench.log.take().unwrap(), bench)
}

/// How it goes on with what came in the fourth form: the entries since, and the cluster.
pub(super) fn sequel() -> (Vec<Entry>, Bench) {
    let (_, mut bench) = story();
    bench.log = Some(Vec::new());
    let (worker, _) = bench.state.workers().iter().find(|(_, row)| !row.removed).unwrap();
    let used = vec![(*worker, 1_900_000_000)];
    bench.by(Actor::Cluster, Command::NoteCertificates { used });
    // A home whose clock was ahead, and which was moved then.
    let back = bench.now.plus(-2 * HOUR);
    bench.by(Actor::Cluster, Command::TurnClockBack { to: back });
    bench.now = back.plus(SECOND);
    bench.by(
        Actor::Cluster,
        Command::DatePoints {
            points: vec![(point_id(4), back.plus(-DAY)), (point_id(5), back.plus(DAY))],
        },
    );
    bench.by(
        PERSON,
        Command::MoveVault {
            vault: VAULT,
            url: String::from("file:///moved/main"),
        },
    );
    bench.by(Actor::Cluster, Command::BelieveClock);
    (bench.log.take().unwrap(), bench)
}

/// How it goes on with machines, which came in the fifth form.
pub(super) fn machines() -> (Vec<Entry>, Bench) {
    let (_, mut bench) = sequel();
    bench.log = Some(Vec::new());
    let mut workers = bench.state.workers().iter().filter(|(_, row)| !row.removed);
    let worker = workers.next().map(|(id, _)| *id).unwrap();
    let group = PolicyId([0x71; 16]);
    let policy = |version, schedule: &str, together| Command::SetTogether {
        policy: group,
        version,
        spec: PolicySpec {
            schedule: schedule.to_owned(),
            ..policy_spec("together")
        },
        together,
    };
    bench.by(PERSON, policy(None, "daily 03:00", Some(GroupQuiesce::Freeze)));
    bench.by(PERSON, policy(Some(0), "daily 04:00", Some(GroupQuiesce::Suspend)));
    for name in ["everything", "nothing"] {
        let spec = RuleSpec {
            pattern: String::from("web-*"),
            host: String::from("w1"),
            metadata: BTreeMap::from([(String::from("owner"), String::from("ann"))]),
            policy: group,
            vault: VAULT,
        };
        let name = name.to_owned();
        bench.by(PERSON, Command::AddRule { name, spec });
    }
    bench.by(
        PERSON,
        Command::RemoveRule {
            name: String::from("nothing"),
        },
    );
    let machine = |number: u8| MachineSpec {
        mounts: vec![String::from("/srv")],
        hook: Some(Hook {
            name: String::from("postgres"),
            may_fail: true,
            limit_ms: 30_000,
        }),
        ..MachineSpec::new(VmLocator::Libvirt(MachineId([number; 16])))
    };
    let spec = |name: &str| ItemSpec {
        policy: Some(group),
        disks: Vec::new(),
        ..item_spec(name, VAULT)
    };
    for (number, name, actor) in [(1, "web-1", Actor::Cluster), (2, "web-2", PERSON), (3, "mail", PERSON)] {
        bench.by(
            actor,
            Command::ProtectMachine {
                item: item_id(70 + u64::from(number)),
                spec: spec(name),
                machine: machine(number),
                also: false,
            },
        );
    }
    bench.by(PERSON, Command::Unprotect { item: item_id(73) });
    bench.by(
        PERSON,
        Command::DeclineMachine {
            machine: MachineId([4; 16]),
            item: ITEM,
        },
    );
    let socket = String::from("/run/web-2.qmp");
    for at in [VmLocator::Qmp(socket), VmLocator::Libvirt(MachineId([2; 16]))] {
        bench.by(
            PERSON,
            Command::SetMachine {
                item: item_id(72),
                version: 0,
                spec: spec("web-two"),
                machine: MachineSpec {
                    at,
                    hold: QuiesceMode::Nothing,
                    ..machine(2)
                },
            },
        );
    }
    // One of two machines has a point at first, and the job goes on with the other one.
    let job = bench.queue(JobSpec {
        work: Work::Together(GroupBackupJob {
            items: vec![item_id(71), item_id(72)],
            moment: 7,
            jobs: 1,
            made: Vec::new(),
        }),
        ..backup_of(ITEM)
    });
    for (made, failed) in [(1, Some(2)), (2, None)] {
        let leased = bench.lease(job, worker);
        let point = MachinePoint {
            item: item_id(70 + made),
            point: committed(&bench.state, point_id(70 + made)),
            note: PointNote {
                less: "the guest agent does not answer".into(),
                moment: if failed.is_some() { 7 } else { 0 },
                more: "vdb was read in full: it is a new disk\nvdc is not in the point".into(),
                ..PointNote::default()
            },
            read_all: failed.is_some(),
            lied: failed.is_none(),
        };
        let failed = failed.map(|number: u64| (item_id(70 + number), failure(failure::Kind::Retry)));
        let done = GroupBackupResult {
            made: vec![point],
            failed: failed.into_iter().collect(),
            retry_at: Some(bench.now),
            counts: counts(3),
        };
        bench.completes(leased, Outcome::Machines(done));
    }
    let job = bench.queue(JobSpec {
        work: Work::RestoreMachine(MachineRestoreJob {
            point: point_id(71),
            host: String::from("w1"),
            target: RestoreTarget {
                disk: String::new(),
                path: String::from("/restored/web"),
                format: String::new(),
                overwrite: false,
                in_place: false,
            },
            machine: MachineTarget {
                name: String::from("web-again"),
                same_identity: false,
                networks: BTreeMap::from([(String::from("lan"), String::from("test"))]),
                start: true,
            },
        }),
        ..backup_of(ITEM)
    });
    let leased = bench.lease(job, worker);
    bench.completes(leased, Outcome::Done { counts: counts(0) });
    (bench.log.take().unwrap(), bench)
}

/// How it goes on with cycles that free space, which came in the sixth form.
pub(super) fn sweeps() -> (Vec<Entry>, Bench) {
    let (_, mut bench) = machines();
    bench.log = Some(Vec::new());
    let mut workers = bench.state.workers().iter().filter(|(_, row)| !row.removed);
    let worker = workers.next().map(|(id, _)| *id).unwrap();
    bench.by(
        PERSON,
        Command::SetSweeping {
            vault: VAULT,
            paused: Some(false),
            min_age: Some(30 * DAY),
        },
    );
    bench.by(
        PERSON,
        Command::ForgetPoints {
            vault: VAULT,
            points: vec![point_id(71)],
        },
    );
    let failed = bench.begins(SweepSpec::default());
    bench.by(
        Actor::Cluster,
        Command::EndSweep {
            vault: VAULT,
            begin: failed,
            why: String::from("a recipe is damaged"),
        },
    );
    // One worker does all; then several do, with what the first one marked.
    let begin = bench.begins(SweepSpec::default());
    bench.does_part(begin, SweepPart::Alone, worker);
    bench.by(Actor::Cluster, Command::CountList { vault: VAULT, begin });
    bench.does_part(begin, SweepPart::Delete, worker);
    let points = vec![point_id(71)];
    bench.by(Actor::Worker(worker), Command::DropGivenUp { vault: VAULT, points });
    let points = vec![point_id(73)];
    bench.by(Actor::Worker(worker), Command::LosePoints { vault: VAULT, points });
    bench.by(
        PERSON,
        Command::ForgetPoints {
            vault: VAULT,
            points: vec![point_id(72)],
        },
    );
    let begin = bench.begins(SweepSpec {
        kind: SweepKind::Now,
        marks: 4,
        moves: 1,
        ripe: u64::MAX,
        young: 7,
        moves_max: 1 << 30,
        is_urgent: false,
        reuses_marks: true,
    });
    for part in [SweepPart::Names, SweepPart::Move { number: 0 }, SweepPart::List] {
        bench.does_part(begin, part, worker);
    }
    (bench.log.take().unwrap(), bench)
}

/// A vault that is there.
fn vault_of_story(state: &State) -> VaultId {
    *state.vaults().first().unwrap().0
}
