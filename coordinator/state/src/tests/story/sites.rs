//! The story goes on with site recovery, which came in log version 14. A primary site becomes the standby, and fails back.

use super::super::samples::{site_job, site_plan, tagged};
use super::super::stores::store_spec;
use super::*;
use crate::site::{
    MachineResult, Progress, RunKind, RunMachine, RunOptions, Site, SiteChange, SiteResult, SiteTask, StepEvent,
    StepSlot,
};

const SHOP: VaultId = VaultId([14; 16]);
const HOST: &str = "site";
const NONCE: u64 = 7;

fn site(bench: &Bench) -> &Site {
    bench.state.sites().get(&SHOP).unwrap()
}

fn change(bench: &mut Bench, actor: Actor, change: SiteChange) {
    bench.by(actor, Command::Site { vault: SHOP, change });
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

pub(in super::super) fn sites() -> (Vec<Entry>, Bench) {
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
