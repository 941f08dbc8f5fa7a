//! What the leader concludes from reports, power states, old instants and slow VMs.

use tresor_coordinator_state::observations::{OBSERVATIONS_FORM, Observation};
use tresor_coordinator_state::site::{FailoverFlags, Pairing, Preflight, SiteObservation, StandbyReport};
use tresor_vocabulary::values::{ConditionState, PlanConditionKind};

use super::*;

impl Lead {
    fn upgraded(mut self) -> Self {
        for to in self.story.state.marks().form + 1..=OBSERVATIONS_FORM {
            self.story.does(Command::RaiseVersion { to });
        }
        self
    }

    /// A primary whose three VMs share a host, and have points at the other site.
    fn primary() -> Self {
        let mut lead = Self::new().upgraded();
        lead.protect(MAIN, 3, &plan(30 * SECOND, false));
        lead.ticks(10, 10 * SECOND);
        lead
    }

    fn ticks(&mut self, count: usize, milliseconds: i64) {
        (0..count).for_each(|_| self.tick(milliseconds));
    }

    fn changes(&mut self, vault: VaultId, change: SiteChange) {
        self.story.does(Command::Site { vault, change });
    }

    /// The primary reads a report on its newest record.
    fn reads_report(&mut self, problems: &[String]) {
        self.reads_report_with(problems, false);
    }

    fn reads_report_with(&mut self, problems: &[String], is_seeding: bool) {
        let (record, now) = (self.story.state.site_record(MAIN).unwrap(), self.story.now);
        let observation = SiteObservation::Standby {
            object: format!("reports/{}", self.story.state.marks().applied),
            slot: String::from("standby"),
            report: StandbyReport {
                stamp: record.stamp,
                version: record.version,
                written: now,
                is_seeding,
                preflight: Preflight::new(Some(now), problems),
            },
        };
        self.story.does(Command::Observe(Observation::Site(MAIN, observation)));
    }

    fn readiness(&self, vault: VaultId) -> Readiness {
        self.view(vault).readiness(self.view(vault).site.plan().unwrap())
    }

    /// The state of the standby's condition, and whether the plan is ready.
    fn verdict(&self) -> (ConditionState, bool) {
        let found = self.readiness(MAIN);
        (
            found.condition(PlanConditionKind::Start).state,
            found.problems.is_empty(),
        )
    }

    fn release(&self) -> (Progress, Option<Action>) {
        let run = self.view(MAIN).site.run.as_ref().unwrap();
        (run.state, run.action())
    }

    /// The open replication jobs, each with its VMs.
    fn replications(&self) -> Vec<(JobId, Vec<ItemId>)> {
        let jobs = self
            .story
            .state
            .open_jobs()
            .map(|id| (id, &self.story.state.jobs().get(&id).unwrap().spec));
        jobs.filter(|(_, spec)| spec.is_replication())
            .map(|(id, spec)| (id, spec.work.items().to_vec()))
            .collect()
    }
}

#[test]
fn a_standby_counts_once_it_has_reported_and_until_a_person_forgets_it() {
    let mut lead = Lead::primary();
    assert_eq!(lead.verdict(), (ConditionState::Unknown, true));
    lead.reads_report(&[String::from("no space")]);
    assert_eq!(lead.verdict(), (ConditionState::False, false));
    lead.reads_report(&[]);
    lead.ticks(119, 10 * SECOND);
    assert_eq!(lead.verdict(), (ConditionState::True, true));
    lead.ticks(2, 10 * SECOND);
    assert_eq!(lead.verdict(), (ConditionState::Unknown, false));
    lead.changes(MAIN, SiteChange::ForgetStandby);
    assert_eq!(lead.verdict(), (ConditionState::Unknown, true));
}

#[test]
fn a_standby_that_cannot_read_a_point_makes_the_plan_not_ready() {
    let mut lead = Lead::primary();
    lead.reads_report_with(&[], true);
    assert_eq!(lead.verdict(), (ConditionState::Unknown, false));
    lead.reads_report(&[]);
    assert_eq!(lead.verdict(), (ConditionState::True, true));
}

#[test]
fn a_report_on_an_earlier_version_makes_no_plan_ready() {
    let (mut lead, plan) = (Lead::primary(), plan(MINUTE, false));
    lead.reads_report(&[]);
    let steps = members(&lead.story.state, MAIN, &plan);
    lead.changes(MAIN, SiteChange::Apply(Box::new(plan), steps));
    assert_eq!(lead.verdict(), (ConditionState::Unknown, false));
    lead.reads_report(&[]);
    assert_eq!(lead.verdict(), (ConditionState::True, true));
}

#[test]
fn a_release_accepts_only_a_report_that_answers_its_own_request() {
    let mut lead = Lead::primary();
    lead.reads_report(&[]);
    lead.changes(MAIN, SiteChange::Start(RunKind::Release, RunOptions::default()));
    lead.ticks(60, 10 * SECOND);
    assert_eq!(lead.release(), (Progress::Halted, Some(Action::CheckStandby)));
    assert!(lead.readiness(MAIN).problems[0].contains("site b has not answered"));
    assert!(lead.readiness(MAIN).rpo.unwrap() < MINUTE, "replication goes on");

    let (step, skips) = (None, false);
    lead.changes(MAIN, SiteChange::Continue { step, skips });
    lead.reads_report(&[]);
    lead.ticks(4, SECOND);
    assert!(lead.view(MAIN).site.is_moving());
}

#[test]
fn a_disk_that_only_qemu_can_read_halts_a_release_before_any_shutdown() {
    let mut lead = Lead::primary();
    let found = BTreeMap::from([(item_id("vm-1", MAIN), vec![String::from("its secret is missing")])]);
    lead.story.does(Command::Observe(Observation::Site(
        MAIN,
        SiteObservation::Obstacles(found),
    )));
    assert_eq!(
        lead.readiness(MAIN).problems,
        ["a planned move of vm-1 would fail: its secret is missing"]
    );
    lead.changes(MAIN, SiteChange::Start(RunKind::Release, RunOptions::default()));
    lead.ticks(10, SECOND);
    assert_eq!(lead.release(), (Progress::Halted, Some(Action::CheckPrimary)));
}

#[test]
fn a_vm_counts_as_off_after_a_minute_but_not_while_its_host_is_silent() {
    let mut lead = Lead::primary();
    let [off, deleted, running] = ["vm-0", "vm-1", "vm-2"].map(|name| item_id(name, MAIN));
    let worker = String::from("kvm-1");
    lead.story.does(Command::LocateItem { item: deleted, worker });
    let stopped = ReportedVm {
        doing: PowerState::Off,
        ..reported(String::from("vm-0"))
    };
    let seen = [
        (MachineId(off.0), stopped),
        (MachineId(running.0), reported(String::from("vm-2"))),
    ];
    lead.presence
        .note_machines(&lead.story.state, lead.hosts[1], seen.into());
    let before = lead.story.now;
    let stay_off = |lead: &Lead, at| {
        let options = RunOptions {
            at,
            ..RunOptions::default()
        };
        [off, deleted, running].map(|item| lead.view(MAIN).stays_off(item, &options, FailoverFlags::default()))
    };
    lead.ticks(5, 10 * SECOND);
    assert_eq!(stay_off(&lead, None), [false; 3]);
    lead.ticks(3, 10 * SECOND);
    lead.hosts.pop();
    (0..10).for_each(|_| lead.pass(MINUTE));
    assert_eq!(stay_off(&lead, None), [true, true, false]);
    assert_eq!(stay_off(&lead, Some(before)), [false; 3]);
}

#[test]
fn a_new_leader_of_a_standby_reports_no_missing_host_before_its_workers_have_listed_their_vms() {
    let mut lead = standby().upgraded();
    lead.presence = Presence::default();
    lead.ticks(5, SECOND);
    let view = lead.view(SHOP);
    assert!(lead.readiness(SHOP).problems.concat().contains("no host with libvirt"));
    let reports_after = |now_ms| SiteView { now_ms, ..view }.reports().is_some();
    assert_eq!([30_000, 60_000].map(reports_after), [false, true]);
}

/// A failover in which `vm-1` has had no point for an hour, while `vm-0` of its group has a fresh one.
fn halted_by_an_old_instant() -> Lead {
    let mut lead = standby().upgraded();
    let point = AdoptedPoint {
        point: PointId([99; 16]),
        item: item_id("vm-0", SHOP),
        item_name: String::from("vm-0"),
        time: lead.story.now.plus(-SECOND),
        keep_until: None,
        manifest: [4; 32],
        consistency: Consistency::Crash,
        hidden: None,
    };
    let points = vec![(point, Lineage::default())];
    lead.story.does(Command::AdoptTagged { vault: SHOP, points });
    assert!(lead.readiness(SHOP).problems[0].ends_with("because vm-1 has no later point"));
    let options = RunOptions {
        is_confirmed: true,
        ..RunOptions::default()
    };
    lead.changes(SHOP, SiteChange::Start(RunKind::Failover, options));
    lead.ticks(10, SECOND);
    assert_eq!(
        (run(&lead).state, run(&lead).action()),
        (Progress::Halted, Some(Action::Choose))
    );
    lead
}

#[test]
fn an_instant_that_misses_the_rpo_halts_a_failover_and_a_person_has_both_choices() {
    for wants_newest in [true, false] {
        let mut lead = halted_by_an_old_instant();
        assert!(lead.view(SHOP).has_old_instant(&run(&lead).options));
        let options = RunOptions {
            nonce: 7,
            ..run(&lead).options
        };
        let flags = FailoverFlags {
            uses_common_instant: true,
            starts_all: false,
        };
        let observation = SiteObservation::Flags(options.nonce, flags);
        lead.story.does(Command::Observe(Observation::Site(SHOP, observation)));
        let change = match wants_newest {
            true => SiteChange::Continue {
                step: None,
                skips: true,
            },
            false => SiteChange::Start(RunKind::Failover, options),
        };
        lead.changes(SHOP, change);
        lead.tick(SECOND);
        let vms = lead.view(SHOP).run_machines(run(&lead));
        assert_eq!(vms[0].lost_ms < 60_000, wants_newest);
        assert_eq!(vms[0].point_time != vms[1].point_time, wants_newest);
        assert_eq!(vms[0].notes.concat().contains("its newer point"), !wants_newest);
    }
}

#[test]
fn a_vm_without_a_point_is_listed_as_left_behind() {
    let mut lead = standby().upgraded();
    let harmed = Vec::from_iter(lead.story.state.points_of(item_id("vm-1", SHOP)));
    lead.story.does(Command::ReportFindings { vault: SHOP, harmed });
    let options = RunOptions {
        is_confirmed: true,
        accepts_gaps: true,
        ..RunOptions::default()
    };
    lead.changes(SHOP, SiteChange::Start(RunKind::Failover, options));
    lead.ticks(20, SECOND);
    assert_eq!(run(&lead).state, Progress::Done);
    assert!(
        lead.readiness(SHOP)
            .warnings
            .concat()
            .contains("behind at site a, without backups: vm-1")
    );
}

#[test]
fn the_neighbours_of_a_slow_vm_get_a_point_at_every_tick() {
    let (mut lead, slow) = (Lead::primary(), item_id("vm-1", MAIN));
    lead.pass(30 * SECOND);
    let (batch, host) = (lead.replications()[0].0, lead.hosts[1]);
    let mut outcome = lead.outcome(batch, &lead.story.state.jobs().get(&batch).unwrap().spec.clone());
    if let Outcome::Placed { outcome, .. } = &mut outcome
        && let Outcome::Machines(done) = &mut **outcome
    {
        done.made.retain(|made| made.item != slow);
        let (kind, message, hint) = (Kind::Cancelled, String::new(), String::new());
        done.failed.push((slow, Failure { kind, message, hint }));
    }
    lead.story.ends_well(batch, host, outcome);
    assert_eq!(lead.story.state.items().get(&slow).unwrap().failures, 0);

    lead.pass(SECOND);
    let (own, items) = lead.replications().remove(0);
    assert_eq!(items, [slow]);
    lead.story.leases(own, host);
    assert_eq!(lead.story.state.permits_taken(host, true), 0);
    for _ in 0..60 {
        lead.tick(5 * SECOND);
        for (_, point) in lead
            .view(MAIN)
            .replicated()
            .0
            .into_iter()
            .filter(|(item, _)| *item != slow)
        {
            assert!(lead.story.now.since(lead.story.state.rank(point).unwrap().1) <= 45 * SECOND);
        }
    }
    assert!(lead.readiness(MAIN).problems[0].starts_with("the RPO of vm-1 is"));
}

#[test]
fn a_vm_that_is_deleted_while_its_batch_is_queued_does_not_block_its_neighbours() {
    let mut lead = Lead::primary();
    lead.pass(30 * SECOND);
    assert_eq!(lead.replications()[0].1.len(), 3);
    let seen = ["vm-0", "vm-2"].map(|name| (MachineId(item_id(name, MAIN).0), reported(name.to_owned())));
    lead.presence
        .note_machines(&lead.story.state, lead.hosts[1], seen.into());
    (0..2).for_each(|_| lead.pass(SECOND));
    let sizes = Vec::from_iter(lead.replications().iter().map(|(_, items)| items.len()));
    assert_eq!(sizes, [2]);
}

#[test]
fn a_report_after_the_deadline_confirms_no_pairing() {
    for (left, is_confirmed) in [(MINUTE, true), (-MINUTE, false)] {
        let mut lead = Lead::primary();
        let deadline = Pairing::ConfirmBy(lead.story.now.plus(left));
        let observation = SiteObservation::Pairing(String::from("standby"), Some(deadline));
        lead.story.does(Command::Observe(Observation::Site(MAIN, observation)));
        lead.reads_report(&[]);
        assert_eq!(lead.view(MAIN).evidence().pairings.is_empty(), is_confirmed);
        assert_eq!(lead.verdict().1, is_confirmed);
    }
}

#[test]
fn a_check_at_the_primary_asks_for_a_new_report_and_keeps_the_plan_ready() {
    let mut lead = Lead::primary();
    lead.reads_report(&[]);
    lead.changes(MAIN, SiteChange::Check);
    assert!(lead.view(MAIN).awaits_report());
    assert_eq!(lead.verdict(), (ConditionState::True, true));
    lead.reads_report(&[]);
    assert!(!lead.view(MAIN).awaits_report());
}
