//! The choice is the one of a look at all jobs, and looks at few of them.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use tresor_coordinator_state::command::{
    Command, Failure, ItemSpec, JobSpec, PolicySpec, RestoreTarget, VaultOrigin, VaultSpec, Work, WorkerCapabilities,
    WorkerSpec,
};
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::key_slots::{KeyChange, SlotSecret};
use tresor_coordinator_state::limits::{LimitRule, LimitSubject};
use tresor_coordinator_state::reply::Reply;
use tresor_coordinator_state::table::looks;
use tresor_coordinator_state::testing::{Acts, LIFE, MAIN, Story, item_spec, serves};
use tresor_coordinator_state::work::{BackupJob, KeysJob, RestoreJob, VerifyJob};
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{ItemId, PointId, PolicyId, VaultId};

use super::*;
use crate::capabilities::Capabilities;
use tresor_testkit::random::{Random, for_seeds};

const OTHER: VaultId = VaultId([0x22; 16]);
const HOSTS: [&str; 4] = ["", "w1", "w2", "rack-9"];

/// The job that comes first of all that wait, by looking at each.
fn choose_among_all(story: &Story, presence: &Presence, plans: &Plans, id: WorkerId) -> Option<JobId> {
    let (state, now) = (&story.state, story.now);
    let worker = state.workers().get(&id).filter(|worker| !worker.removed)?;
    if unfit_now(state, presence, id, worker, 0).is_some() {
        return None;
    }
    let running = |like: &dyn Fn(&Job) -> bool| {
        let leases = state.leases().filter_map(|id| state.jobs().get(&id));
        leases.filter(|job| like(job)).count()
    };
    let may_have = |job_id: JobId, job: &Job| {
        unfit_for_work(state, presence, id, worker, job).is_none()
            && unfit_now_for(state, presence, id, worker, job, 0).is_none()
            && window_is_open(state, plans, job, now)
            && !should_go_elsewhere(state, presence, id, job_id, job, now, 0)
    };
    let rank = |job_id: JobId| {
        let job = state.jobs().get(&job_id)?;
        let JobState::Queued { not_before } = job.state else {
            return None;
        };
        let in_vault = running(&|other| other.spec.vault == job.spec.vault);
        let under = running(&|other| policy_of(state, other) == policy_of(state, job));
        let waits = not_before > now || in_vault as u64 >= VAULT_JOBS_MAX || !may_have(job_id, job);
        (!waits).then_some((Reverse(job.spec.urgency()), in_vault, under, not_before, job_id))
    };
    state.open_jobs().filter_map(rank).min().map(|(.., job)| job)
}

fn policy(number: u8) -> PolicyId {
    PolicyId([number; 16])
}

/// A cluster with two vaults, three policies, one of which has its window closed, and three workers.
fn story() -> (Story, Presence, Plans, Vec<WorkerId>) {
    let mut story = Story::new();
    story.makes_vault(OTHER, "other", story.worker);
    for number in 0..3 {
        // The story begins on a Friday at noon.
        let windows = if number == 2 {
            vec![String::from("mon-fri 20:00-06:00")]
        } else {
            Vec::new()
        };
        story.does(Command::CreatePolicy {
            policy: policy(number),
            spec: PolicySpec {
                name: format!("policy-{number}"),
                schedule: String::from("daily 02:00"),
                zone: String::from("UTC"),
                windows,
                ..PolicySpec::default()
            },
        });
    }
    let mut workers = vec![story.worker];
    for (name, host, label, stores) in [("w2", "rack-9", "fast", ""), ("w3", "rack-9", "", "file:///srv/main")] {
        let worker = WorkerId(story.makes(Command::AddWorker(WorkerSpec {
            name: name.to_owned(),
            token: None,
        })));
        let labels = [(String::from("disk"), label.to_owned())]
            .into_iter()
            .filter(|_| !label.is_empty());
        story.does(Command::Register {
            worker,
            life: LIFE,
            facts: WorkerCapabilities {
                host: host.to_owned(),
                version: String::new(),
                labels: labels.collect(),
                permits: 6,
                stores: Some(stores)
                    .filter(|stores| !stores.is_empty())
                    .map(String::from)
                    .into_iter()
                    .collect(),
                ..WorkerCapabilities::default()
            },
            kept_life: None,
        });
        workers.push(worker);
    }
    let mut presence = Presence::default();
    for worker in &workers {
        presence.hear(*worker, LIFE, 0, 0);
    }
    let mut plans = Plans::default();
    plans.refresh(&story.state);
    (story, presence, plans, workers)
}

fn spec(random: &mut Random, name: &str, vault: VaultId) -> ItemSpec {
    let mut spec = item_spec(name, vault, None);
    spec.policy = (!random.one_in(4)).then(|| policy(random.below(3) as u8));
    spec.host = HOSTS[random.place(HOSTS.len())].to_owned();
    if random.one_in(4) {
        spec.worker_labels.insert(String::from("disk"), String::from("fast"));
    }
    spec
}

/// Writes all disks of a point to a folder of a worker.
fn restore(point: PointId, host: &str, folder: &str) -> Work {
    Work::Restore(RestoreJob {
        point,
        host: host.to_owned(),
        target: RestoreTarget {
            disk: String::new(),
            path: folder.to_owned(),
            format: String::new(),
            overwrite: false,
            in_place: false,
        },
    })
}

#[test]
fn a_restore_goes_before_all_backups_that_wait_whatever_their_priority() {
    let (mut story, presence, plans, workers) = story();
    let [web, db] = ["web", "db"].map(|name| story.protects(name, MAIN, None));
    let point = story.makes_point(web, MAIN, workers[0]);
    let urgent = JobSpec {
        priority: 1000,
        ..JobSpec::at_once(
            MAIN,
            Work::Backup(BackupJob {
                item: db,
                keep_until: None,
            }),
            story.now,
        )
    };
    let backup = JobId(story.makes(Command::Enqueue(urgent)));
    story.advance(1000);
    let work = restore(point, "w1", "/srv/restored");
    let restore = JobId(story.makes(Command::Enqueue(JobSpec::at_once(MAIN, work, story.now))));
    for job in [restore, backup] {
        let chosen = choose(&story.state, &presence, &plans, workers[0], story.now, 0);
        assert_eq!(chosen, Some(job));
        story.leases(job, workers[0]);
    }
}

#[test]
fn the_choice_is_the_one_that_a_look_at_all_jobs_makes() {
    let mut chosen = 0;
    for_seeds(0..60, |seed| {
        let mut random = Random::seeded(seed);
        let (mut story, presence, plans, workers) = story();
        let kept = story.protects("kept", MAIN, None);
        let point = story.makes_point(kept, MAIN, workers[0]);
        let mut items: Vec<(ItemId, VaultId, String)> = Vec::new();
        for step in 0..60 {
            let item = random.place(items.len().max(1));
            match random.below(9) {
                0 | 1 => {
                    let name = format!("vm-{step}");
                    let vault = if random.one_in(3) { OTHER } else { MAIN };
                    let id = tresor_coordinator_state::testing::item_id(&name, vault);
                    let spec = spec(&mut random, &name, vault);
                    story.does(Command::Protect {
                        item: id,
                        spec,
                        also: true,
                    });
                    items.push((id, vault, name));
                }
                2 | 3 if !items.is_empty() => {
                    let (item, vault, _) = items[item];
                    let now = story.now;
                    // Refused where one waits already.
                    story.acts(
                        Actor::Cluster,
                        Command::Enqueue(JobSpec {
                            vault,
                            work: Work::Backup(BackupJob { item, keep_until: None }),
                            priority: random.below(2) as i32,
                            not_before: now.plus(random.below(4) as i64 * 1000 - 2000),
                            occurrence: random.one_in(2).then(|| now.plus(step)),
                        }),
                    );
                }
                4 if !items.is_empty() => {
                    let (item, vault, name) = items[item].clone();
                    let spec = spec(&mut random, &name, vault);
                    story.acts(Actor::Cluster, Command::UpdateItem { item, version: 0, spec });
                }
                5 if !items.is_empty() => {
                    // Unprotected while its job runs, it may be protected again with other needs.
                    let (item, vault, name) = items[item].clone();
                    story.acts(Actor::Cluster, Command::Unprotect { item });
                    let spec = spec(&mut random, &name, vault);
                    story.acts(Actor::Cluster, Command::Protect { item, spec, also: true });
                }
                6 => {
                    let leases: Vec<JobId> = story.state.leases().collect();
                    if let Some(job) = leases.get(random.place(leases.len().max(1))) {
                        let attempt = story.state.jobs().get(job).and_then(Job::running).unwrap();
                        let failure = Failure {
                            kind: if random.one_in(2) {
                                failure::Kind::Lost
                            } else {
                                failure::Kind::Retry
                            },
                            message: String::new(),
                            hint: String::new(),
                        };
                        let retry_at = Some(story.now);
                        let epoch = attempt.epoch;
                        story.does(Command::Fail {
                            job: *job,
                            epoch,
                            failure,
                            retry_at,
                        });
                    }
                }
                7 => {
                    let work = restore(point, ["w1", "w2"][random.place(2)], &format!("/srv/{step}"));
                    story.does(Command::Enqueue(JobSpec::at_once(MAIN, work, story.now)));
                }
                _ => story.advance(random.below(3) as i64 * 1000),
            }
            for worker in &workers {
                let found = choose(&story.state, &presence, &plans, *worker, story.now, 0);
                assert_eq!(
                    found,
                    choose_among_all(&story, &presence, &plans, *worker),
                    "step {step}"
                );
                if let Some(job) = found.filter(|_| random.one_in(6)) {
                    story.leases(job, *worker);
                    chosen += 1;
                }
            }
        }
    });
    assert!(chosen > 0, "nothing was ever chosen");
}

#[test]
fn a_choice_among_many_jobs_looks_at_few() {
    let looks_at = |jobs: u64| {
        let (mut story, presence, plans, workers) = story();
        for number in 0..jobs {
            let name = format!("vm-{number}");
            let mut spec = item_spec(&name, MAIN, Some(policy(number as u8 % 2)));
            // Half of them are for another worker than the one that asks.
            spec.host = if number % 2 == 0 {
                String::new()
            } else {
                String::from("w2")
            };
            let item = tresor_coordinator_state::testing::item_id(&name, MAIN);
            let reply = story.does(Command::Protect {
                item,
                spec,
                also: false,
            });
            assert_eq!(reply, Reply::Item(item));
            story.queues(item, MAIN);
        }
        let (job, looks) = looks::during(|| choose(&story.state, &presence, &plans, workers[0], story.now, 0));
        assert!(job.is_some());
        looks
    };
    let (few, many) = (looks_at(20), looks_at(400));
    assert_eq!(few, many);
    assert!(few <= 20, "{few} rows were looked up");
}

#[test]
fn a_limit_of_jobs_at_a_time_keeps_further_ones_waiting_and_says_so() {
    use tresor_coordinator_state::limits::{LimitRates, LimitRule, LimitSubject};

    let (mut story, presence, mut plans, workers) = story();
    let items = ["web", "db"].map(|name| story.protects(name, MAIN, None));
    let jobs = items.map(|item| story.queues(item, MAIN));
    let url = story.state.vaults().get(&MAIN).unwrap().spec.url.clone();
    let row = story.state.workers().get(&workers[0]).unwrap().clone();
    let first = choose(&story.state, &presence, &plans, workers[0], story.now, 0).unwrap();
    story.leases(first, workers[0]);
    let other = if first == jobs[0] { jobs[1] } else { jobs[0] };
    for subject in [
        LimitSubject::Store(url),
        LimitSubject::Worker(workers[0]),
        LimitSubject::Host(row.facts.host),
    ] {
        for (max, is_free) in [(1, false), (2, true)] {
            let rates = LimitRates {
                concurrency: Some(max),
                ..LimitRates::default()
            };
            story.does(Command::SetLimit {
                subject: subject.clone(),
                rule: LimitRule {
                    rates,
                    ..LimitRule::default()
                },
            });
            plans.refresh(&story.state);
            let id = workers[0];
            let job = story.state.jobs().get(&other).unwrap();
            let limited = limited(&story.state, &plans, id, job, story.now);
            assert_eq!(limited.is_none(), is_free, "{subject}: {limited:?}");
            if let Some(limited) = limited {
                assert!(limited.to_string().contains(&subject.to_string()), "{limited}");
                assert_ne!(choose(&story.state, &presence, &plans, id, story.now, 0), Some(other));
            }
        }
        story.does(Command::RemoveLimit { subject, windows: None });
    }
}

#[test]
fn jobs_of_a_vault_without_a_key_wait_until_a_command_lends_it() {
    let (mut story, mut presence, plans, workers) = story();
    let vault = VaultId([0x33; 16]);
    let claim = JobId(story.makes(Command::AddVault(VaultSpec {
        vault,
        name: String::from("locked"),
        url: String::from("file:///srv/locked"),
        region: String::new(),
        profile: String::new(),
        origin: VaultOrigin::TakeOver,
        key: Vec::new(),
    })));
    let at = |presence: &Presence| {
        let chosen = choose(&story.state, presence, &plans, workers[0], story.now, 0);
        let why = explain(&story.state, presence, &plans, claim, story.now, 0);
        (chosen, why)
    };
    assert_eq!(at(&presence), (None, Some(WaitReason::Key)));
    presence.note_lent(BTreeSet::from([vault]));
    assert_eq!(at(&presence), (Some(claim), Some(WaitReason::Next)));
}

#[test]
fn backups_wait_for_the_owners_of_the_index_and_other_jobs_do_not() {
    use crate::index_warmup::WAIT_MS;

    let (mut story, mut presence, plans, workers) = story();
    let item = story.protects("web", MAIN, None);
    let backup = story.queues(item, MAIN);
    let verify = JobId(story.makes(Command::Enqueue(JobSpec {
        vault: MAIN,
        work: Work::Verify(VerifyJob {
            point: None,
            level: String::from("names"),
        }),
        priority: 0,
        not_before: story.now,
        occurrence: None,
    })));
    presence.note_owners(true, 1000);
    let at = |now_ms: u64| {
        let chosen = choose(&story.state, &presence, &plans, workers[0], story.now, now_ms);
        let why = explain(&story.state, &presence, &plans, backup, story.now, now_ms);
        (chosen, why)
    };
    assert_eq!(at(1000), (Some(verify), Some(WaitReason::Index)));
    assert_eq!(at(1000 + WAIT_MS), (Some(backup), Some(WaitReason::Next)));
}

#[test]
fn a_worker_that_serves_peers_is_asked_to_read_with_or_without_slots() {
    let mut story = Story::new();
    let (a, b) = (serves(&mut story, "a"), serves(&mut story, "b"));
    let mut presence = Presence::default();
    for worker in [a, b, story.worker] {
        presence.hear(worker, LIFE, 0, 0);
    }
    let item = story.protect("web", None);
    let job = story.queues(item, MAIN);
    story.leases(job, story.worker);
    let asked = |story: &Story| helpers(&story.state, &presence, story.worker, job, 0);
    assert_eq!(asked(&story), [a, b]);
    story.does(Command::GrantSlots {
        seen: 0,
        grants: vec![(7, b)],
    });
    assert_eq!(asked(&story), [a, b]);
}

#[test]
fn a_verify_is_one_of_the_jobs_of_its_host_and_has_no_share_of_its_disks() {
    use crate::limits::running;
    use tresor_coordinator_state::limits::{LimitRates, LimitRule, LimitSubject};

    let (mut story, _, mut plans, workers) = story();
    let verify = JobSpec {
        vault: MAIN,
        work: Work::Verify(VerifyJob {
            point: None,
            level: String::from("names"),
        }),
        priority: 0,
        not_before: story.now,
        occurrence: None,
    };
    let verify = JobId(story.makes(Command::Enqueue(verify)));
    story.leases(verify, workers[0]);
    let host = LimitSubject::Host(story.state.workers().get(&workers[0]).unwrap().facts.host.clone());
    story.does(Command::SetLimit {
        subject: host.clone(),
        rule: LimitRule {
            rates: LimitRates {
                concurrency: Some(1),
                ..LimitRates::default()
            },
            ..LimitRule::default()
        },
    });
    plans.refresh(&story.state);
    let item = story.protects("web", MAIN, None);
    let waiting = story.queues(item, MAIN);
    let job = story.state.jobs().get(&waiting).unwrap();
    let limited = limited(&story.state, &plans, workers[0], job, story.now);
    assert!(matches!(limited, Some(Unfit::Limited { max: 1, .. })), "{limited:?}");
    assert!(running(&story.state, &host).is_empty());
}

#[test]
fn a_key_job_needs_no_permit_and_its_key_starts_no_other_job() {
    let (mut story, mut presence, plans, workers) = story();
    let worker = workers[1];
    presence.note_capabilities(worker, LIFE, Capabilities::ALL);
    let lease = |job| Command::Lease {
        job,
        worker,
        life: LIFE,
    };
    for number in 0..7 {
        let name = format!("vm-{number}");
        let item = tresor_coordinator_state::testing::item_id(&name, MAIN);
        story.does(Command::Protect {
            item,
            spec: item_spec(&name, MAIN, None),
            also: true,
        });
        let work = Work::Backup(BackupJob { item, keep_until: None });
        let job = JobId(story.makes(Command::Enqueue(JobSpec::at_once(MAIN, work, story.now))));
        if number < 6 {
            story.does(lease(job));
        }
    }
    let secret = SlotSecret {
        id: [1; 16],
        manager: String::from("transit:revoked"),
        wrapped: vec![1],
        pending_since: None,
    };
    let work = KeysJob {
        revision: String::from("change"),
        what: String::from("add"),
        key: Vec::new(),
    };
    for change in [
        KeyChange::AllowSingle,
        KeyChange::Import(vec![secret]),
        KeyChange::Job(work, Vec::new()),
    ] {
        story.does(Command::Keys { vault: MAIN, change });
    }
    assert_eq!(choose_apart(&story.state, &presence, worker, story.now, 0), None);
    presence.keyed_changes.insert(MAIN);
    let job = choose_apart(&story.state, &presence, worker, story.now, 0).unwrap();
    story.does(lease(job));
    presence.note_capabilities(workers[0], LIFE, Capabilities::ALL);
    assert_eq!(choose(&story.state, &presence, &plans, workers[0], story.now, 0), None);
    presence.note_lent([MAIN].into());
    assert!(choose(&story.state, &presence, &plans, workers[0], story.now, 0).is_some());
}

#[test]
fn a_store_limit_replaces_the_bound_of_a_vault_and_is_cheap_to_check() {
    let (mut story, mut presence, mut plans, workers) = story();
    for number in 0..=VAULT_JOBS_MAX {
        let name = format!("vm-{number}");
        story.protect(&name, None);
        let job = story.queues(tresor_coordinator_state::testing::item_id(&name, MAIN), MAIN);
        if number < VAULT_JOBS_MAX {
            let Reply::Made(worker) = story.does(Command::AddWorker(WorkerSpec { name, token: None })) else {
                panic!("no worker");
            };
            story.does(Command::Register {
                worker: WorkerId(worker),
                life: LIFE,
                facts: WorkerCapabilities {
                    permits: 1,
                    ..WorkerCapabilities::default()
                },
                kept_life: None,
            });
            story.leases(job, WorkerId(worker));
        }
    }
    assert_eq!(choose(&story.state, &presence, &plans, workers[0], story.now, 0), None);
    for more in [1, 0] {
        let subject = LimitSubject::Store(story.state.urls_of(MAIN).next().unwrap().to_owned());
        let mut rule = LimitRule::default();
        rule.rates.concurrency = Some(VAULT_JOBS_MAX as u32 + more);
        story.does(Command::SetLimit { subject, rule });
        plans.refresh(&story.state);
        let (job, looks) = looks::during(|| choose(&story.state, &presence, &plans, workers[0], story.now, 0));
        assert_eq!(job.is_some(), more == 1);
        assert!(looks <= 40, "{looks} rows were looked up");
    }
    let shares = presence.share(&story.state, workers[0], LIFE, &Default::default(), 0);
    assert!(shares.is_empty(), "concurrency needs no shares");
}

#[test]
fn a_large_cluster_lifts_its_bounds_with_an_entry_that_no_release_reads() {
    let (mut story, ..) = story();
    assert_eq!(crate::pass::lift_bounds(&story.state), None);
    for number in 0..story.state.workers_max() / 2 {
        let (name, token) = (format!("host-{number}"), None);
        story.does(Command::AddWorker(WorkerSpec { name, token }));
    }
    for to in 1..=crate::pass::lift_bounds(&story.state).unwrap().form() {
        story.does(Command::RaiseVersion { to });
    }
    assert_eq!(crate::pass::lift_bounds(&story.state), None);
}
