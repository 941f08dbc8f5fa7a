//! Plans with the real state, played workers and a manual clock.

mod evidence;

use std::collections::BTreeSet;

use tresor_coordinator_state::command::{
    AdoptedPoint, CommittedPoint, CondemnedBatch, CopyProgress, Failure, FreedTotals, ItemSpec, MachineSpec,
    ObjectPlacement, Outcome, PackListSummary, PartUpload, PolicySpec, StoreSpec, StoreTask, SweepPart,
    SweepPartResult, VaultClaim, VaultOrigin, VaultSpec, VmLocator,
};
use tresor_coordinator_state::groups::{GroupBackupResult, MachinePoint, PointNote};
use tresor_coordinator_state::site::{
    Group, PlanStep, Progress, Record, Replica, Run, RunKind, RunOptions, SiteResult, StepKind,
};
use tresor_coordinator_state::testing::{Acts, LIFE, MAIN, Story, examined, item_id, item_spec};
use tresor_coordinator_state::work::{StoreJob, SweepJob};
use tresor_coordinator_state::{AUDIT_MAX, BATCH_MAX, ENDED_JOBS_MAX, GIVEN_UP_MAX, VAULT_POINTS_MAX};
use tresor_proto::site::{SiteOperation, UNCONFIRMED};
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{JobId, MachineId};
use tresor_vocabulary::lineage::Lineage;
use tresor_vocabulary::rule::{Rule, without};

use super::*;
use crate::capabilities::Capabilities;
use crate::inventory::ReportedVm;
use crate::plans::Plans;
use crate::{checks, copies, pass, retries, sweeps};

const DAY: i64 = 24 * HOUR;
const NIGHTLY: tresor_vocabulary::ids::PolicyId = tresor_vocabulary::ids::PolicyId([1; 16]);

fn plan(every: i64, is_together: bool) -> Plan {
    let group = Group {
        patterns: vec![String::from("*")],
        is_together,
        ..Group::default()
    };
    let hook = StepKind::Hook {
        name: String::from("announce"),
        is_repeatable: false,
    };
    let step = |kind| PlanStep {
        kind,
        hosts: BTreeMap::new(),
        timeout: 10 * MINUTE,
        may_fail: false,
    };
    Plan {
        name: format!("every-{every}"),
        sites: ["a", "b"].map(String::from),
        every,
        keep: 4 * HOUR,
        rpo: 2 * every,
        steps: vec![step(StepKind::Start(group)), step(hook)],
        ..Plan::default()
    }
}

struct Lead {
    story: Story,
    presence: Presence,
    plans: Plans,
    cursor: pass::Cursor,
    hosts: Vec<WorkerId>,
    /// Copy jobs wait.
    is_cut: bool,
    points_made: u128,
}

impl Lead {
    fn new() -> Self {
        let mut story = Story::new();
        let spec = PolicySpec {
            name: String::from("nightly"),
            schedule: String::from("daily 02:00"),
            zone: String::from("UTC"),
            retention: String::from("last 2"),
            ..PolicySpec::default()
        };
        story.does(Command::CreatePolicy { policy: NIGHTLY, spec });
        let mut lead = Self {
            hosts: vec![story.worker],
            story,
            presence: Presence::default(),
            plans: Plans::default(),
            cursor: pass::Cursor::default(),
            is_cut: false,
            points_made: 0,
        };
        lead.plans.refresh(&lead.story.state);
        lead
    }

    /// Protects VMs, ten on each new host, and applies a plan for them.
    fn protect(&mut self, vault: VaultId, count: usize, plan: &Plan) {
        let spec = StoreSpec {
            url: format!("s3://b/{vault}"),
            region: String::from("b"),
            follows: true,
            replaces: None,
        };
        self.story.does(Command::AddStore { vault, spec });
        for numbers in Vec::from_iter(0..count).chunks(10) {
            let (host, mut seen) = (
                self.story.adds_worker(&format!("kvm-{}", self.hosts.len())),
                BTreeMap::new(),
            );
            for _ in numbers {
                let name = format!("vm-{}", self.story.state.items().len());
                let item = item_id(&name, vault);
                self.story.does(Command::ProtectMachine {
                    item,
                    spec: ItemSpec {
                        disks: Vec::new(),
                        ..item_spec(&name, vault, Some(NIGHTLY))
                    },
                    machine: MachineSpec::new(VmLocator::Libvirt(MachineId(item.0))),
                    also: false,
                });
                seen.insert(MachineId(item.0), reported(name));
            }
            self.presence.note_machines(&self.story.state, host, seen);
            self.hosts.push(host);
        }
        let change = SiteChange::Apply(Box::new(plan.clone()), members(&self.story.state, vault, plan));
        self.story.does(Command::Site { vault, change });
    }

    /// Lets time pass, and does what the leader finds due.
    fn pass(&mut self, milliseconds: i64) {
        self.story.advance(milliseconds);
        let (state, presence, now) = (&self.story.state, &mut self.presence, self.story.now);
        let ms = now.0.unsigned_abs();
        for host in &self.hosts {
            presence.hear(*host, LIFE, 0, ms);
            presence.note_capabilities(*host, LIFE, Capabilities::ALL);
        }
        let mut commands = [due(state, presence, now, ms), copies::due(state, presence, now, ms)].concat();
        commands.extend(sweeps::due(state, presence, now, ms));
        // These have nothing to do with replication, and would take most of the test's time.
        if now.0 % (10 * MINUTE) == 0 {
            commands.extend(pass::due_backups(state, &self.plans, now));
            commands.extend(pass::expired_points(state, &self.plans, &mut self.cursor, now));
            commands.extend(pass::catalogues_due(state, presence.lent(), now));
            commands.extend(checks::due(state, presence, now));
        }
        for command in commands {
            // Two passes may want a backup of the same VM.
            let reply = self
                .story
                .acts(tresor_coordinator_state::entry::Actor::Cluster, command);
            assert!(!format!("{reply:?}").contains("Full"), "{reply:?}");
        }
    }

    /// Has the workers do all jobs that may begin.
    fn work(&mut self) {
        for id in Vec::from_iter(self.story.state.open_jobs()) {
            let job = self.story.state.jobs().get(&id).unwrap();
            if job.running().is_none() && !(self.is_cut && job.copies_to().is_some()) {
                let (spec, host) = (job.spec.clone(), job.spec.work.host());
                let worker = host.and_then(|host| self.story.state.worker_named(host));
                let outcome = self.outcome(id, &spec);
                self.story.ends_well(id, worker.unwrap_or(self.story.worker), outcome);
            }
        }
    }

    fn outcome(&mut self, id: JobId, spec: &JobSpec) -> Outcome {
        let (state, vault, counts) = (&self.story.state, spec.vault, Counts::default());
        let outcome = match &spec.work {
            Work::Site(job) if job.task == SiteTask::Claim => {
                let claim = VaultClaim {
                    n: 2,
                    cluster: id.0,
                    header: [3; 32],
                };
                return Outcome::Site(Box::default(), Some(Box::new(Outcome::Claimed(claim))));
            }
            Work::Site(job) if job.task != SiteTask::Record => return Outcome::Site(Box::default(), None),
            Work::Site(_) | Work::Catalogue => return Outcome::Done { counts },
            Work::Store(StoreJob {
                store,
                task: StoreTask::Copy,
            }) => {
                let (done, swept) = (state.marks().applied, state.counted_list(vault));
                let row = &state.stores().get(&vault).unwrap().stores[store];
                let copied = CopyProgress {
                    done,
                    level: done,
                    swept,
                    is_compared: !row.counts(),
                    ..CopyProgress::default()
                };
                if row.swept < swept {
                    self.delete_manifests(vault, *store);
                }
                return Outcome::Copied { counts, copied };
            }
            Work::Sweep(SweepJob { part, .. }) => {
                let row = state.sweeps().get(&vault).unwrap();
                let ripe = row.cycle.as_ref().unwrap().spec.ripe;
                let waiting = row.strikes.iter().map(|(at, _)| *at).filter(|at| *at > ripe);
                let batch = |at| CondemnedBatch { at, packs: 1, bytes: 1 };
                let list = PackListSummary {
                    struck: [0].into_iter().chain(waiting).map(batch).collect(),
                    ..PackListSummary::default()
                };
                if *part == SweepPart::Delete {
                    self.delete_manifests(vault, 0);
                }
                Outcome::Swept(SweepPartResult {
                    counts,
                    list: matches!(part, SweepPart::Alone | SweepPart::List).then_some(list),
                    freed: (*part == SweepPart::Delete).then(FreedTotals::default),
                })
            }
            Work::Backup(_) | Work::Together(_) => Outcome::Machines(GroupBackupResult {
                made: Vec::from_iter(spec.work.items().iter().map(|item| self.point(*item, &spec.work))),
                failed: Vec::new(),
                retry_at: None,
                counts,
            }),
            _ => return examined(0, &[]),
        };
        let placed = ObjectPlacement {
            whole_in: vec![0],
            parts: Vec::from_iter(spec.work.writes_packs().then_some(PartUpload {
                part: 1,
                packs: 1,
                segments: 1,
            })),
            relies: Vec::new(),
        };
        let outcome = Box::new(outcome);
        Outcome::Placed { outcome, placed }
    }

    fn point(&mut self, item: ItemId, work: &Work) -> MachinePoint {
        self.points_made += 1;
        MachinePoint {
            item,
            point: CommittedPoint {
                point: PointId(self.points_made.to_be_bytes()),
                time: self.story.now,
                manifest: [4; 32],
                consistency: Consistency::Crash,
                slots: Vec::new(),
                slot_map: 0,
                slots_missing: Vec::new(),
                findings_seen: 0,
                counts: Counts::default(),
            },
            note: PointNote {
                moment: if let Work::Together(job) = work { job.moment } else { 0 },
                ..PointNote::default()
            },
            read_all: false,
            lied: false,
        }
    }

    /// A store deletes the manifests of the points that were given up before the newest pack list.
    fn delete_manifests(&mut self, vault: VaultId, store: u16) {
        let state = &self.story.state;
        let begun = state
            .sweeps()
            .get(&vault)
            .and_then(|row| row.begun.last())
            .map(|(_, at)| *at);
        let gone = state
            .given_up()
            .iter()
            .filter(|(_, row)| row.vault == vault && Some(row.at) < begun);
        for points in Vec::from_iter(gone.map(|(id, _)| *id)).chunks(BATCH_MAX) {
            let points = points.to_vec();
            self.story.does(Command::NoteDeleted { vault, store, points });
        }
    }

    fn tick(&mut self, milliseconds: i64) {
        self.pass(milliseconds);
        self.work();
    }

    fn view(&self, vault: VaultId) -> SiteView<'_> {
        SiteView {
            state: &self.story.state,
            presence: &self.presence,
            vault,
            site: self.story.state.sites().get(&vault).unwrap(),
            now: self.story.now,
            now_ms: self.story.now.0.unsigned_abs(),
        }
    }
}

fn reported(name: String) -> ReportedVm {
    ReportedVm {
        name,
        doing: PowerState::Running,
        bytes: 0,
        disks: 1,
        metadata: BTreeMap::new(),
        marked_by: BTreeSet::new(),
        missing_secret: None,
        copy: crate::inventory::PowerState::Running.into(),
        restored_from: None,
        disk_names: Vec::new(),
    }
}

/// Replicates VMs every five minutes, and a tenth as many every 30 s. Each table must stay below its share of the bound for 1,100 VMs.
#[expect(clippy::print_stdout, reason = "docs/reference/benchmarks.md has these figures")]
fn replicate_for(days: i64, vms: usize) {
    let (mut lead, fast) = (Lead::new(), VaultId([2; 16]));
    lead.story.makes_vault(fast, "fast", lead.story.worker);
    lead.protect(MAIN, vms, &plan(5 * MINUTE, false));
    lead.protect(fast, vms / 10, &plan(30 * SECOND, false));
    let mut peaks = [0; 4];
    for _ in 0..days * DAY / (30 * SECOND) {
        // Scanning the large plan between its ticks would take most of the test's time.
        let next = lead.story.now.plus(30 * SECOND).0;
        let scanned = if next % (5 * MINUTE) == 0 {
            0
        } else {
            next.unsigned_abs()
        };
        lead.presence.scans.upkeep.insert(MAIN, scanned);
        lead.tick(30 * SECOND);
        let state = &lead.story.state;
        let sizes = [
            state.points().len(),
            state.given_up().len(),
            state.jobs().len(),
            state.audit().len(),
        ];
        peaks = std::array::from_fn(|table| peaks[table].max(sizes[table]));
    }
    let (made, entries) = (lead.points_made as u64, lead.story.state.marks().applied);
    println!("{made} points, {entries} log entries; at most {peaks:?} points, given-up points, jobs and audit entries");
    let bounds = [
        VAULT_POINTS_MAX as usize * vms / 1000,
        GIVEN_UP_MAX * vms / 1000,
        ENDED_JOBS_MAX,
        AUDIT_MAX,
    ];
    assert!(
        peaks.iter().zip(bounds).all(|(peak, bound)| *peak < bound * 9 / 10),
        "{peaks:?}"
    );
    assert!(made > 570 * vms as u64 * days.unsigned_abs(), "ticks were skipped");
    for (vault, every) in [(MAIN, 5 * MINUTE), (fast, 30 * SECOND)] {
        assert!(lead.view(vault).readiness(&plan(every, false)).rpo.unwrap() <= every + 30 * SECOND);
    }
}

#[test]
fn frequent_points_reach_no_bound() {
    replicate_for(1, 10);
}

#[test]
#[ignore = "long tier"]
fn long_ten_days_of_1100_vms_reach_no_bound() {
    replicate_for(10, 1000);
}

/// The link is down for longer than `keep`. Returns whether the other site's newest point is still in the vault.
fn keeps_what_the_standby_has() -> bool {
    let mut lead = Lead::new();
    lead.protect(MAIN, 1, &plan(5 * MINUTE, false));
    (0..10).for_each(|_| lead.tick(MINUTE));
    lead.is_cut = true;
    let (replicated, _) = lead.view(MAIN).replicated();
    (0..60).for_each(|_| lead.tick(5 * MINUTE));
    assert!(lead.points_made < 10, "at most two points wait for the link");
    lead.story.state.points().contains(replicated.values().next().unwrap())
}

#[test]
fn retention_keeps_the_newest_point_that_the_standby_has() {
    assert!(keeps_what_the_standby_has());
    assert!(!without(Rule::Keep, keeps_what_the_standby_has));
}

/// Site `b` with two hosts. The copy of the second moment has stopped between the two VMs.
fn standby() -> Lead {
    let (mut primary, mut lead, vault) = (Lead::new(), Lead::new(), VaultId([2; 16]));
    primary.story.makes_vault(vault, "shop", primary.story.worker);
    primary.protect(vault, 2, &plan(5 * MINUTE, true));
    let record: Record = primary.story.state.site_record(vault).unwrap();
    lead.story.does(Command::AddStandby(VaultSpec {
        vault,
        name: String::from("shop"),
        url: format!("s3://b/{vault}"),
        region: String::from("b"),
        profile: String::new(),
        origin: VaultOrigin::TakeOver,
        key: b"wrapped".to_vec(),
    }));
    lead.hosts.push(lead.story.adds_worker("w2"));
    for host in &lead.hosts {
        let other = BTreeMap::from([(MachineId([host.0 as u8; 16]), reported(String::from("other")))]);
        lead.presence.note_machines(&lead.story.state, *host, other);
    }
    lead.pass(SECOND);
    let found = |(name, moment): (&str, u8)| {
        let point = AdoptedPoint {
            point: PointId([name.as_bytes()[3] + 10 * moment; 16]),
            item: item_id(name, vault),
            item_name: name.to_owned(),
            time: lead.story.now.plus(i64::from(moment) * MINUTE - HOUR),
            keep_until: None,
            manifest: [4; 32],
            consistency: Consistency::Crash,
            hidden: None,
        };
        let lineage = Lineage {
            moment: moment.into(),
            ..Lineage::default()
        };
        (point, lineage)
    };
    let points = [("vm-0", 1), ("vm-1", 1), ("vm-0", 2)].map(found).into();
    lead.story.does(Command::AdoptTagged { vault, points });
    let read = SiteResult {
        record: Some(record),
        ..SiteResult::default()
    };
    let (job, worker) = open(&lead, SiteTask::Read).unwrap();
    lead.story.ends_well(job, worker, Outcome::Site(Box::new(read), None));
    lead
}

#[test]
fn a_vm_that_has_failed_over_is_not_new_for_the_rules_of_its_old_site() {
    use crate::rules::ProtectionStatus;
    let mut lead = Lead::new();
    lead.story.makes_vault(SHOP, "shop", lead.story.worker);
    lead.protect(SHOP, 1, &plan(5 * MINUTE, true));
    let mut record: Record = lead.story.state.site_record(SHOP).unwrap();
    (record.stamp.term, record.primary) = (record.stamp.term + 1, String::from("b"));
    let read = SiteResult {
        record: Some(record),
        ..SiteResult::default()
    };
    lead.pass(SECOND);
    let (job, worker) = open(&lead, SiteTask::Read).unwrap();
    lead.story.ends_well(job, worker, Outcome::Site(Box::new(read), None));

    let state = &lead.story.state;
    assert!(state.is_standby(SHOP));
    let machine = state
        .machines()
        .get(&item_id("vm-0", SHOP))
        .unwrap()
        .spec
        .at
        .id()
        .unwrap();
    let status = ProtectionStatus::of(
        state,
        machine,
        &reported(String::from("vm-0")),
        state.workers().get(&worker).unwrap(),
    );
    assert_eq!(status, ProtectionStatus::Unprotected);
}

#[test]
fn a_save_of_old_disks_is_soon_repeated_only_after_a_passing_failure() {
    for (kind, is_due) in [(Kind::Retry, true), (Kind::Invalid, false)] {
        let mut lead = Lead::new();
        lead.story.makes_vault(SHOP, "shop", lead.story.worker);
        lead.protect(SHOP, 1, &plan(5 * MINUTE, true));
        lead.pass(SECOND);
        let host = lead.story.state.workers().get(&lead.story.worker).unwrap().name.clone();
        let save = lead
            .view(SHOP)
            .job_for(SiteOperation::Save, &host, vec![(item_id("vm-0", SHOP), None)]);
        let queue = lead.view(SHOP).queue(Work::Site(save.clone()), None);
        lead.story.does(queue);
        let (job, worker) = open(&lead, SiteTask::Save).unwrap();
        lead.story
            .ends_badly(job, worker, kind, "a catalogue is newer than this lease");
        lead.pass(7 * lead.view(SHOP).beat());
        assert_eq!(lead.view(SHOP).is_due(&save, 0), is_due, "{kind:?}");
    }
}

const SHOP: VaultId = VaultId([2; 16]);

fn open(lead: &Lead, task: SiteTask) -> Option<(JobId, WorkerId)> {
    let state = &lead.story.state;
    state.open_jobs().find_map(|id| {
        let work = state
            .jobs()
            .get(&id)?
            .spec
            .work
            .site()
            .filter(|work| work.task == task)?;
        Some((id, state.worker_named(&work.host)?))
    })
}

/// Starts a run, and goes on until it has queued a job of this task.
fn run_until(kind: RunKind, task: SiteTask) -> (Lead, JobId, WorkerId) {
    let options = RunOptions {
        is_confirmed: true,
        ..RunOptions::default()
    };
    let (mut lead, vault, change) = (standby(), SHOP, SiteChange::Start(kind, options));
    lead.story.does(Command::Site { vault, change });
    for _ in 0..30 {
        lead.pass(SECOND);
        if let Some((job, worker)) = open(&lead, task) {
            return (lead, job, worker);
        }
        lead.work();
    }
    panic!("{:?}", lead.view(SHOP).site.run);
}

fn run(lead: &Lead) -> &Run {
    lead.view(SHOP).site.run.as_ref().unwrap()
}

fn lose(lead: &mut Lead, job: JobId, worker: WorkerId) {
    let (epoch, _) = lead.story.leases(job, worker);
    let retry_at = retries::retry_at(&lead.story.state, job, Kind::Lost, lead.story.now);
    lead.story.does(Command::ExpireLease { job, epoch, retry_at });
}

fn starts_from_one_moment() -> bool {
    let (lead, ..) = run_until(RunKind::Failover, SiteTask::Start);
    let times = BTreeSet::from_iter(run(&lead).machines.values().map(|vm| vm.point.unwrap().1));
    times.len() == 1
}

#[test]
fn a_consistency_group_starts_from_the_newest_moment_that_all_its_vms_have() {
    assert!(starts_from_one_moment());
    assert!(!without(Rule::Moment, starts_from_one_moment));
}

#[test]
fn a_retried_start_that_needs_a_confirmation_halts_the_run_at_once() {
    let (mut lead, job, worker) = run_until(RunKind::Failover, SiteTask::Start);
    let (epoch, _) = lead.story.leases(job, worker);
    let failure = Failure {
        kind: Kind::Retry,
        message: UNCONFIRMED.to_owned(),
        hint: String::new(),
    };
    let retry_at = Some(lead.story.now.plus(MINUTE));
    lead.story.does(Command::Fail {
        job,
        epoch,
        failure,
        retry_at,
    });
    let mut run = run(&lead).clone();
    assert!(
        lead.view(SHOP).advance(&run).is_empty(),
        "a continued run waits for the retry"
    );
    run.restarted
        .insert(lead.story.state.workers().get(&worker).unwrap().name.clone());
    assert!(format!("{:?}", lead.view(SHOP).advance(&run)).contains(UNCONFIRMED));
}

fn halts_at_a_lost_hook() -> bool {
    let (mut lead, job, worker) = run_until(RunKind::Failover, SiteTask::Hook);
    lose(&mut lead, job, worker);
    lead.pass(SECOND);
    open(&lead, SiteTask::Hook).is_none() && run(&lead).state == Progress::Halted
}

#[test]
fn a_hook_whose_end_is_unknown_waits_for_a_person() {
    assert!(halts_at_a_lost_hook());
    assert!(!without(Rule::Once, halts_at_a_lost_hook));
}

#[test]
fn a_repeated_hook_asks_for_the_addresses_again() {
    let (mut lead, job, worker) = run_until(RunKind::Failover, SiteTask::Hook);
    lose(&mut lead, job, worker);
    lead.pass(SECOND);
    let (step, skips) = (None, false);
    let (vault, change) = (SHOP, SiteChange::Continue { step, skips });
    lead.story.does(Command::Site { vault, change });
    lead.pass(SECOND);
    assert!(open(&lead, SiteTask::Check).is_some() && open(&lead, SiteTask::Hook).is_none());
}

#[test]
fn a_start_whose_end_is_unknown_stays_on_its_host_and_then_needs_a_person() {
    let (mut lead, job, worker) = run_until(RunKind::Failover, SiteTask::Start);
    let before = run(&lead).machines.clone();
    lose(&mut lead, job, worker);
    lead.hosts.retain(|host| *host != worker);
    (0..12).for_each(|_| lead.pass(MINUTE));
    assert_eq!((run(&lead).state, &run(&lead).machines), (Progress::Halted, &before));
    assert_eq!(open(&lead, SiteTask::Start), Some((job, worker)));
    assert!(run(&lead).is_unconfirmed("w1", lead.story.now));
}

#[test]
fn a_failover_halts_if_its_cluster_was_down_for_long() {
    let (mut lead, ..) = run_until(RunKind::Failover, SiteTask::Claim);
    lead.work();
    lead.pass(HOUR);
    assert!(
        run(&lead).steps[0].note.contains("the cluster was down"),
        "{:?}",
        run(&lead)
    );
}

#[test]
fn a_failover_tells_copy_jobs_which_points_are_no_branch_points() {
    let (lead, ..) = run_until(RunKind::Failover, SiteTask::Start);
    let (mut record, (_, time)) = (
        lead.view(SHOP).site.record.clone(),
        run(&lead).machines.values().next().unwrap().point.unwrap(),
    );
    assert_eq!(record.superseded(), Some((0, time)));
    record.forks.pop_first();
    assert_eq!(
        record.superseded(),
        None,
        "a VM that was left behind has only branch points"
    );
}

#[test]
fn a_replica_is_announced_for_seven_days_before_its_deletion() {
    let lead = standby();
    for (deletes, days, expected) in [(false, 0, Some(false)), (true, 6, None), (true, 7, Some(true))] {
        let mut site = lead.view(SHOP).site.clone();
        let (item, mut record) = (item_id("vm-0", SHOP), site.record.clone());
        let replica = Replica {
            host: String::from("w2"),
            point: PointId([1; 16]),
            paths: String::from("/images/vm-0"),
            ended: None,
        };
        site.replicas.insert(item, replica);
        record.members.remove(&item);
        record.plan.as_mut().unwrap().deletes_replicas = deletes;
        site.set_record(record, (1, lead.story.now.plus(-days * DAY)));
        let view = SiteView {
            site: &site,
            ..lead.view(SHOP)
        };
        let discard = view
            .replicas()
            .into_iter()
            .find(|(job, _)| job.task == SiteTask::Discard);
        assert_eq!(
            discard.map(|(job, _)| job.operation()),
            expected.map(|delete_images| SiteOperation::Discard { delete_images })
        );
        assert_eq!(view.pending_deletions().count(), usize::from(deletes));
    }
}
