//! The story goes on with site recovery, which came in log version 14. A primary site becomes the standby, and fails back.

use tresor_coordinator_site::{
    Action, FailoverFlags, MachineResult, Pairing, Preflight, PrimaryReport, Progress, RunKind, RunMachine, RunOptions,
    Site, SiteChange, SiteObservation, SiteResult, SiteTask, StandbyReport, StartFindings, StepEvent, StepSlot,
};

use super::super::samples::{site_job, site_plan, tagged};
use super::super::stores::store_spec;
use super::*;
use crate::observations::Observation;

const SHOP: VaultId = VaultId([14; 16]);
const HOST: &str = "site";
const NONCE: u64 = 7;

fn site(bench: &Bench) -> &Site {
    bench.state.sites().get(&SHOP).unwrap()
}

fn change(bench: &mut Bench, actor: Actor, change: SiteChange) {
    bench.by(actor, Command::Site { vault: SHOP, change });
}

/// Log version 16 brought these observations.
pub(super) fn observe_plan(bench: &mut Bench) {
    let item = *site(bench).record.members.keys().next().unwrap();
    let lines = vec![String::from("disk vdb")];
    let preflight = Preflight::new(Some(Time(5)), &lines);
    let off_since = BTreeMap::from([(item, Time(4))]);
    let found = StartFindings {
        host: HOST.to_owned(),
        lacks: lines.clone(),
    };
    for observation in [
        SiteObservation::Obstacles(BTreeMap::from([(item, lines)])),
        SiteObservation::Starts(BTreeMap::from([(item, found)])),
        SiteObservation::Off(off_since.clone()),
        SiteObservation::Primary(Some(PrimaryReport { preflight, off_since })),
        SiteObservation::Pairing(String::from("standby-2"), Some(Pairing::ConfirmBy(Time(9)))),
        SiteObservation::Standby {
            object: String::from("reports/1"),
            slot: String::from("standby"),
            report: StandbyReport::default(),
        },
        SiteObservation::Flags(
            NONCE,
            FailoverFlags {
                starts_all: true,
                uses_common_instant: false,
            },
        ),
    ] {
        bench.by(Actor::Cluster, Command::Observe(Observation::Site(SHOP, observation)));
    }
    change(bench, PERSON, SiteChange::ForgetStandby);
}

/// Log version 17 brought this observation.
pub(super) fn observe_start_plan(bench: &mut Bench) {
    let item = *site(bench).record.members.keys().next().unwrap();
    let plan = crate::start_plans::StartPlan {
        host: HOST.to_owned(),
        ..Default::default()
    };
    let plans = vec![(item, crate::tagged::Tagged(plan))];
    bench.by(Actor::Cluster, Command::Observe(Observation::StartPlans(SHOP, plans)));
}

/// Reports an event of the run's current step.
fn report(bench: &mut Bench, event: StepEvent) {
    let (run, step) = site(bench).active_run().map(|run| (run.id, run.at)).unwrap();
    change(bench, Actor::Cluster, SiteChange::Step { run, step, event });
}

/// Queues and completes a job. It belongs to the current step if there is a run.
fn run_job(bench: &mut Bench, worker: WorkerId, task: SiteTask, outcome: Outcome) {
    let step = site(bench).active_run().map(|run| StepSlot {
        run: run.id,
        step: run.at,
        key: HOST.to_owned(),
    });
    let work = Work::Site(site_job(task, HOST, site(bench).term(), NONCE));
    let spec = JobSpec::at_once(SHOP, work, bench.now);
    let job = JobId(bench.made(Actor::Cluster, Command::QueueForSite { spec, step }));
    let leased = bench.lease(job, worker);
    bench.completes(leased, outcome);
}

/// A site that was the primary, and whose host is fenced.
fn standby() -> (Bench, WorkerId) {
    let (_, mut bench) = drills();
    bench.log = Some(Vec::new());
    let (vault, item, point) = (SHOP, item_id(140), point_id(140));
    let worker = bench.worker(HOST, 1);
    bench.does(Command::AddStandby(vault_spec(VaultId([15; 16]), "other-shop")));
    bench.vault(vault, "shop", worker);
    bench.does(Command::AddStoreAt {
        vault,
        spec: store_spec("far"),
        at: bench.now.plus(HOUR),
    });
    bench.does(Command::ProtectMachine {
        item,
        spec: ItemSpec {
            disks: Vec::new(),
            ..item_spec("shop-db", vault)
        },
        machine: MachineSpec::new(VmLocator::Libvirt(MachineId([14; 16]))),
        also: false,
    });
    let apply = SiteChange::Apply(Box::new(site_plan()), BTreeMap::from([(item, 0)]));
    change(&mut bench, PERSON, apply);
    change(&mut bench, PERSON, SiteChange::Check);

    // The other site has failed over, and has made a point.
    let mut record = bench.state.site_record(vault).unwrap();
    record.begin_term("far", 2);
    let points = vec![tagged(item, point, bench.now, record.stamp.term)];
    let read = SiteResult {
        record: Some(record),
        ..SiteResult::default()
    };
    run_job(&mut bench, worker, SiteTask::Read, Outcome::Site(Box::new(read), None));
    assert!(bench.state.is_standby(vault));
    bench.by(Actor::Worker(worker), Command::AdoptTagged { vault, points });
    let machine = MachineResult {
        memory: 4 << 30,
        old_term: Some(0),
        paths: String::from("/srv/ssd/shop-db.qcow2"),
        ..MachineResult::default()
    };
    let fenced = Box::new(SiteResult {
        machines: BTreeMap::from([(item, machine)]),
        ..SiteResult::default()
    });
    run_job(&mut bench, worker, SiteTask::Fence, Outcome::Site(fenced, None));
    (bench, worker)
}

pub(in super::super) fn sites() -> (Vec<Entry>, Bench) {
    let ((mut bench, worker), item, point) = (standby(), item_id(140), point_id(140));
    // This site fails back. Its fence hook fails, and a person skips it.
    let options = RunOptions {
        nonce: NONCE,
        ..RunOptions::default()
    };
    let resume = |skips| SiteChange::Continue { step: None, skips };
    change(&mut bench, PERSON, SiteChange::Start(RunKind::Failover, options));
    report(&mut bench, StepEvent::Failed(String::from("the hook has no answer")));
    change(&mut bench, PERSON, resume(true));
    let claimed = Outcome::Site(Box::default(), Some(Box::new(Outcome::Claimed(claim(3)))));
    run_job(&mut bench, worker, SiteTask::Claim, claimed);
    // The claim and the record are done.
    report(&mut bench, StepEvent::Done);
    report(&mut bench, StepEvent::Done);
    let chosen = RunMachine {
        host: HOST.to_owned(),
        point: Some((point, bench.now)),
        ..RunMachine::default()
    };
    report(&mut bench, StepEvent::Chosen(BTreeMap::from([(item, chosen)])));
    // The plan's steps are the group, the manual step and the hook.
    report(&mut bench, StepEvent::Done);
    change(&mut bench, PERSON, resume(false));
    report(&mut bench, StepEvent::Done);
    change(&mut bench, PERSON, SiteChange::Commit);
    let state = site(&bench).run.as_ref().map(|run| run.state);
    assert_eq!((state, site(&bench).term()), (Some(Progress::Committed), 2));
    assert!(bench.state.items().get(&item).unwrap().protected);
    change(&mut bench, PERSON, SiteChange::Start(RunKind::Drill, options));
    (bench.log.take().unwrap(), bench)
}

fn try_change(bench: &mut Bench, change: SiteChange) -> Reply {
    bench.ask(PERSON, Command::Site { vault: SHOP, change })
}

/// A primary whose release has chosen its VM, which is off.
fn releasing() -> Bench {
    let (_, mut bench) = sites();
    change(
        &mut bench,
        PERSON,
        SiteChange::Start(RunKind::Release, RunOptions::default()),
    );
    report(&mut bench, StepEvent::Done);
    let machine = RunMachine {
        host: HOST.to_owned(),
        point: Some((point_id(140), bench.now)),
        stays_off: true,
        ..RunMachine::default()
    };
    report(&mut bench, StepEvent::Chosen(BTreeMap::from([(item_id(140), machine)])));
    bench
}

#[test]
fn a_cancelled_release_reads_the_other_store_before_it_starts_a_vm() {
    let mut bench = releasing();
    change(&mut bench, PERSON, SiteChange::Cancel { nonce: NONCE });
    let steps = &site(&bench).active_run().unwrap().steps;
    let actions = Vec::from_iter(steps.iter().map(|step| step.action));
    assert_eq!(actions, [Action::Settle, Action::Survey, Action::Plan(0)]);
}

#[test]
fn a_release_names_the_vms_that_were_off_and_outlives_a_cancelled_drill() {
    let mut bench = releasing();
    while site(&bench).active_run().is_some() {
        report(&mut bench, StepEvent::Done);
    }
    assert!(site(&bench).record.were_off.contains(&item_id(140)));
    change(
        &mut bench,
        PERSON,
        SiteChange::Start(RunKind::Drill, RunOptions::default()),
    );
    change(&mut bench, PERSON, SiteChange::Cancel { nonce: NONCE });
    let site = site(&bench);
    assert_eq!(site.active_run(), None);
    assert_eq!(site.drill.as_ref().unwrap().state, Progress::Cancelled);
}

/// A standby whose failover has reached its claim.
fn claiming() -> (Bench, WorkerId) {
    let (mut bench, worker) = standby();
    let options = RunOptions {
        nonce: NONCE,
        ..RunOptions::default()
    };
    change(&mut bench, PERSON, SiteChange::Start(RunKind::Failover, options));
    report(&mut bench, StepEvent::Done);
    (bench, worker)
}

#[test]
fn a_failover_cannot_be_cancelled_once_its_claim_has_fenced_the_other_site() {
    for has_claimed in [false, true] {
        let (mut bench, worker) = claiming();
        if has_claimed {
            let claimed = Outcome::Site(Box::default(), Some(Box::new(Outcome::Claimed(claim(3)))));
            run_job(&mut bench, worker, SiteTask::Claim, claimed);
        }
        report(&mut bench, StepEvent::Failed(String::from("the step timed out")));
        let reply = try_change(&mut bench, SiteChange::Cancel { nonce: NONCE });
        assert_eq!(matches!(reply, Reply::Refused(_)), has_claimed, "{reply:?}");
    }
}

#[test]
fn a_restarted_worker_needs_a_person_to_continue_the_run() {
    let (mut bench, worker) = claiming();
    let facts = bench.state.workers().get(&worker).unwrap().facts.clone();
    bench.does(Command::Register {
        worker,
        life: [99; 16],
        facts,
        kept_life: None,
    });
    assert!(site(&bench).active_run().unwrap().restarted.contains(HOST));
    report(&mut bench, StepEvent::Failed(String::from("the worker restarted")));
    let (step, skips) = (None, false);
    change(&mut bench, PERSON, SiteChange::Continue { step, skips });
    assert!(site(&bench).active_run().unwrap().restarted.is_empty());
}

#[test]
fn a_host_stays_unfenced_while_it_has_an_old_copy() {
    let mut site = Site::default();
    site.unfenced.insert(HOST.to_owned());
    let mut result = SiteResult::default();
    result.host.problems.push(String::from("shop-db may be an old copy"));
    site.note((SiteTask::Fence, HOST), &[], &result, Time(0));
    assert!(site.unfenced.contains(HOST));
    site.note((SiteTask::Fence, HOST), &[], &SiteResult::default(), Time(0));
    assert!(site.unfenced.is_empty());
}

#[test]
fn a_source_worker_is_believed_only_about_the_vms_of_its_host() {
    let ((mut bench, _), item) = (standby(), item_id(140));
    bench.worker("other", 1);
    let term = site(&bench).term();
    let mut believes = |task, host: &str, asked, old_term| {
        let mut work = site_job(task, host, term, NONCE);
        work.machines.push((asked, None));
        let spec = JobSpec::at_once(SHOP, Work::Site(work), bench.now);
        let job = JobId(bench.made(Actor::Cluster, Command::QueueForSite { spec, step: None }));
        let is_believed = bench.state.believes_source_on(job, item, old_term);
        bench.does(Command::Cancel { job });
        is_believed
    };
    assert!(believes(SiteTask::Fence, HOST, item, Some(0)));
    assert!(!believes(SiteTask::Fence, HOST, item, Some(term + 1)));
    assert!(!believes(SiteTask::Fence, "other", item, Some(0)));
    assert!(believes(SiteTask::Replicate, "other", item, None));
    assert!(!believes(SiteTask::Inspect, "other", item_id(141), None));
}
