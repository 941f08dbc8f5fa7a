//! Metrics read from the state at each scrape: vaults, workers, VMs, slots and bounds. None of them scans all points.

use std::collections::BTreeMap;

use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_node::node::handle::{NodeStatus, RaftMemberStatus};
use tresor_coordinator_state::command::PackListSummary;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::{Vault, VaultState, Worker};
use tresor_coordinator_state::sweeps::Sweep;
use tresor_coordinator_state::{
    GIVEN_UP_MAX, ITEMS_MAX, OPEN_JOBS_MAX, SLOTS, State, TOKENS_MAX, VAULT_POINTS_MAX, VAULTS_MAX,
};
use tresor_coordinator_view::backlogs;
use tresor_coordinator_view::{convert, machine};
use tresor_vocabulary::ids::{MemberId, VaultId, WorkerId};
use tresor_vocabulary::values::{CoordinatorRole, MachineStanding, WorkerState};

use super::page::{LeftOut, Page, fact, float, seconds};
use super::stores::show_stores;

/// Maximum vaults with their own series, twenty-three each.
const VAULT_SERIES_MAX: usize = 300;
/// Maximum workers with their own series, five each.
const WORKER_SERIES_MAX: usize = 2000;

/// State metrics that every coordinator exports, leader or not.
pub(super) fn show_state(page: &Page, state: &State) {
    let marks = state.marks();
    page.gauge(
        "tresor_coordinator_items",
        "Items, including those that only have points left.",
        float(state.items().len()),
    );
    page.gauge(
        "tresor_coordinator_points",
        "Recovery points, including hidden ones.",
        float(state.points().len()),
    );
    page.gauge(
        "tresor_coordinator_points_given_up",
        "Deleted points that the cluster still remembers.",
        float(state.given_up().len()),
    );
    page.gauge("tresor_coordinator_vaults", "Vaults.", float(state.vaults().len()));
    page.gauge(
        "tresor_coordinator_sessions",
        "Open sessions, in which workers write to vaults or read them.",
        float(state.sessions().len()),
    );
    let (running, queued) = state.whole_jobs_count();
    page.gauges(
        "tresor_coordinator_jobs",
        "Open jobs, by state.",
        ["state"],
        [("running", running), ("queued", queued)].map(|(state, count)| ([state], float(count))),
    );
    page.gauge(
        "tresor_coordinator_expiry_stopped",
        "1 while no point expires, because nobody has confirmed a clock that jumped, or a recovered cluster.",
        fact(marks.expiry_stopped.is_some()),
    );
    page.counts(
        "tresor_coordinator_audit_entries_total",
        "Entries of the audit trail since the beginning, including deleted ones.",
        [],
        [([], float(marks.audit_next))],
    );
    page.gauge(
        "tresor_coordinator_audit_entries",
        "Entries in the audit trail.",
        float(state.audit().len()),
    );
    let granted = state.slots().len();
    page.gauges(
        "tresor_coordinator_slots",
        "Slots of the index: granted to a worker, or free.",
        ["state"],
        [
            ("granted", granted),
            ("free", usize::from(SLOTS).saturating_sub(granted)),
        ]
        .map(|(state, count)| ([state], float(count))),
    );
    let in_vaults = state.vaults().iter().map(|(id, _)| state.points_in(*id).all);
    let bounds = [
        ("points", state.points().len() as u64, state.points_max()),
        ("points_in_vault", in_vaults.max().unwrap_or(0), VAULT_POINTS_MAX),
        ("items", state.items().len() as u64, ITEMS_MAX),
        ("points_given_up", state.given_up().len() as u64, GIVEN_UP_MAX as u64),
        ("open_jobs", state.open_jobs_count() as u64, OPEN_JOBS_MAX),
        ("vaults", state.vaults().len() as u64, VAULTS_MAX),
        (
            "nodes",
            state.workers().len() as u64 + state.members().len() as u64,
            state.workers_max(),
        ),
        ("tokens", valid_tokens(state), TOKENS_MAX),
    ];
    page.gauges(
        "tresor_coordinator_bound_used_ratio",
        "How much of a limit of the cluster is used, 0 to 1. At 1 the cluster can make no more of these.",
        ["what"],
        bounds.map(|(what, used, most)| ([what], float(used) / float(most))),
    );
}

/// VMs that workers see, and protected VMs that no worker sees.
pub(super) fn show_machines(page: &Page, state: &State, presence: &Presence, now_ms: u64) {
    let mut counts = BTreeMap::from(MachineStanding::WORDS.map(|standing| (standing, 0_usize)));
    for machine in machine::machines(state, presence, now_ms) {
        if let Some(count) = counts.get_mut(machine.standing.as_str()) {
            *count += 1;
        }
    }
    page.gauges(
        "tresor_coordinator_machines",
        "VMs on the hosts of workers: new (no rule protects them), protected, unprotected by a person, or gone (protected, but no worker sees them).",
        ["standing"],
        counts.into_iter().map(|(standing, count)| ([standing], float(count))),
    );
}

/// Metrics of notification channels, of which there are at most fifty.
pub(super) fn show_channels(page: &Page, state: &State, now: Time) {
    let channels = || state.channels().iter();
    page.counts(
        "tresor_coordinator_notifications_total",
        "Notifications since their channel was added: taken (accepted), refused (failed attempts), lost (given up).",
        ["channel", "outcome"],
        channels().flat_map(|(name, channel)| {
            let outcomes = [
                ("taken", channel.taken),
                ("refused", channel.refused),
                ("lost", channel.lost),
            ];
            outcomes.map(|(outcome, count)| ([name.as_str(), outcome], float(count)))
        }),
    );
    let waiting = |of: &String| state.outbox().values().filter(|parcel| parcel.channel == *of).count();
    page.gauges(
        "tresor_coordinator_notifications_waiting",
        "Waiting notifications.",
        ["channel"],
        channels().map(|(name, _)| ([name.as_str()], float(waiting(name)))),
    );
    page.gauges(
        "tresor_coordinator_notifications_failing_seconds",
        "How long a channel has accepted no notification; 0 if it accepts them.",
        ["channel"],
        channels().map(|(name, channel)| {
            let since = channel.trouble.as_ref().map_or(now, |trouble| trouble.since);
            ([name.as_str()], seconds(now.since(since)))
        }),
    );
}

pub(super) fn show_raft(page: &Page, standing: &NodeStatus, is_leader: bool, has_leader: bool) {
    page.gauge(
        "tresor_coordinator_term",
        "The present Raft term.",
        float(standing.term),
    );
    page.gauge(
        "tresor_coordinator_commit_index",
        "The cluster has committed the log up to this index.",
        float(standing.commit),
    );
    page.gauge(
        "tresor_coordinator_applied_index",
        "The coordinator has applied the log up to this index.",
        float(standing.applied),
    );
    page.gauge(
        "tresor_coordinator_first_index",
        "The first index in the log. Earlier entries are in a snapshot.",
        float(standing.first),
    );
    page.gauge(
        "tresor_coordinator_is_leader",
        "1 if this coordinator leads.",
        fact(is_leader),
    );
    page.gauge(
        "tresor_coordinator_has_leader",
        "1 if this coordinator knows the leader.",
        fact(has_leader),
    );
    let voters = standing.members.iter().filter(|member| member.votes).count();
    let learners = standing.members.len() - voters;
    page.gauges(
        "tresor_coordinator_members",
        "Coordinators, by role.",
        ["role"],
        [(CoordinatorRole::Voter, voters), (CoordinatorRole::Learner, learners)]
            .map(|(role, count)| ([role.word()], float(count))),
    );
    page.counts(
        "tresor_coordinator_snapshots_total",
        "Snapshots of the state: sent to other coordinators, failed on the way there, received.",
        ["what"],
        [
            ("sent", standing.snapshots.sent),
            ("failed", standing.snapshots.failed),
            ("received", standing.snapshots.received),
        ]
        .map(|(what, count)| ([what], float(count))),
    );
}

/// Leader-only metrics about coordinators.
pub(super) fn show_members(page: &Page, state: &State, standing: &NodeStatus) {
    let last = standing.members.iter().map(|member| member.matched).max().unwrap_or(0);
    let each = |name: &str, help: &str, number: &dyn Fn(&RaftMemberStatus) -> f64| {
        let name_of = |member: MemberId| match state.members().get(&member) {
            Some(row) => row.name.clone(),
            None => member.to_string(),
        };
        let named: Vec<_> = standing
            .members
            .iter()
            .map(|of| (name_of(of.member), number(of)))
            .collect();
        let rows = named.iter().map(|(name, number)| ([name.as_str()], *number));
        page.gauges(name, help, ["member"], rows);
    };
    each(
        "tresor_coordinator_member_reachable",
        "1 if the leader has seen a coordinator in the last two seconds.",
        &|member| fact(member.reachable),
    );
    each(
        "tresor_coordinator_member_behind_entries",
        "Log entries that a coordinator has not confirmed yet.",
        &|member| float(last.saturating_sub(member.matched)),
    );
    each(
        "tresor_coordinator_member_clock_offset_seconds",
        "A coordinator's wall clock minus the leader's.",
        &|member| seconds(member.clock_ms),
    );
    let voters = standing.members.iter().filter(|member| member.votes);
    let (mut all, mut reachable) = (0_i64, 0_i64);
    for voter in voters {
        all += 1;
        reachable += i64::from(voter.reachable);
    }
    #[expect(clippy::cast_precision_loss, reason = "coordinators are few")]
    let spare = (reachable - (all / 2 + 1)) as f64;
    page.gauge(
        "tresor_coordinator_quorum_spare",
        "How many more voting coordinators may fail before the cluster stops working.",
        spare,
    );
}

/// Leader-only metrics about workers.
pub(super) fn show_workers(page: &Page, state: &State, presence: &Presence, now_ms: u64) {
    let slots = convert::SlotCounts::new(state);
    let mut by_state: BTreeMap<&str, u64> = WorkerState::WORDS.map(|word| (word, 0)).into();
    let all = state.workers_by_name();
    let rows = all.filter_map(|(name, id)| Some((name, id, state.workers().get(&id)?)));
    let rows: Vec<_> = rows.collect();
    for (_, id, row) in &rows {
        let word = convert::state_of_worker(state, presence, *id, row, now_ms).word();
        *by_state.entry(word).or_default() += 1;
    }
    page.gauges(
        "tresor_coordinator_workers",
        "Workers by state: ready; faulty (online, but a part of its host does not work); silent (offline: no report for 25 s); drained (gets no new jobs); joined (never started). Removed workers do not count.",
        ["state"],
        by_state.iter().map(|(state, count)| ([*state], float(*count))),
    );
    page.leave_out(LeftOut::Workers, rows.len().saturating_sub(WORKER_SERIES_MAX));
    let each = |name: &str, help: &str, number: &dyn Fn(WorkerId, &Worker) -> Option<f64>| {
        let shown = rows.iter().take(WORKER_SERIES_MAX);
        let numbers = shown.filter_map(|(worker, id, row)| Some(([*worker], number(*id, row)?)));
        page.gauges(name, help, ["worker"], numbers);
    };
    each(
        "tresor_coordinator_worker_heard",
        "1 if the worker has reported in the last 25 s. Workers that were never started are missing.",
        &|id, row| row.life.map(|_| fact(presence.is_present(state, id, now_ms))),
    );
    let faults = rows.iter().take(WORKER_SERIES_MAX).flat_map(|(name, id, _)| {
        let faults = convert::faults_of_worker(state, presence, *id, now_ms);
        let none = faults.is_empty().then_some(([*name, ""], 0.0));
        faults
            .into_iter()
            .map(|fault| ([*name, fault.kind.word()], 1.0))
            .chain(none)
    });
    page.gauges(
        "tresor_coordinator_worker_fault",
        "1 for each fault of an online worker: disk, store, source, hypervisor or peers. Other workers show 0, with an empty kind.",
        ["worker", "kind"],
        faults,
    );
    each(
        "tresor_coordinator_worker_clock_offset_seconds",
        "A worker's wall clock minus the leader's.",
        &|id, _| Some(seconds(presence.heard(id)?.clock_ms)),
    );
    each(
        "tresor_coordinator_worker_certificate_end_timestamp_seconds",
        "When the worker's certificate ends.",
        &|id, _| Some(seconds(presence.certificate_ends(id)?.saturating_mul(1000))),
    );
    each(
        "tresor_coordinator_worker_slots",
        "Slots of the index that belong to a worker.",
        &|id, _| Some(f64::from(slots.of(id))),
    );
    each(
        "tresor_coordinator_worker_jobs",
        "Running jobs of a worker.",
        &|id, _| Some(float(state.leases_of(id).count())),
    );
    let mut running: BTreeMap<&str, u64> = BTreeMap::new();
    for job in state
        .leases()
        .filter(|id| !state.is_batch(*id))
        .filter_map(|id| state.jobs().get(&id))
    {
        *running.entry(job.spec.work.profile().word).or_default() += 1;
    }
    page.gauges(
        "tresor_coordinator_jobs_running",
        "Running jobs, by kind.",
        ["kind"],
        running.into_iter().map(|(kind, count)| ([kind], float(count))),
    );
}

fn show_backlogs(page: &Page, state: &State, presence: &Presence) {
    let vaults = state.vaults_by_name().take(VAULT_SERIES_MAX);
    let all = Vec::from_iter(
        vaults.flat_map(|(name, id)| std::iter::repeat(name).zip(backlogs::of_vault(state, presence, id))),
    );
    page.gauges(
        "tresor_coordinator_vault_backlog_bytes",
        "Bytes that replication has to copy, verifies have to check, or garbage collection has to free.",
        ["vault", "task"],
        all.iter()
            .map(|(vault, backlog)| ([*vault, backlog.task.as_str()], float(backlog.bytes))),
    );
    page.gauges(
        "tresor_coordinator_vault_backlog_clear_seconds",
        "The estimated time to clear a backlog. Missing while the task has no measured rate, or is stopped.",
        ["vault", "task"],
        all.iter()
            .filter_map(|(vault, backlog)| Some(([*vault, backlog.task.as_str()], float(backlog.seconds_left?)))),
    );
}

pub(super) fn show_vaults(page: &Page, state: &State, presence: &Presence, now: Time) {
    let all = state.vaults_by_name();
    let rows: Vec<(&str, _, &Vault)> = all
        .filter_map(|(name, id)| Some((name, id, state.vaults().get(&id)?)))
        .collect();
    page.leave_out(LeftOut::Vaults, rows.len().saturating_sub(VAULT_SERIES_MAX));
    show_backlogs(page, state, presence);
    let each = |name: &str, help: &str, number: &dyn Fn(VaultId, &Vault) -> Option<f64>| {
        let shown = rows.iter().take(VAULT_SERIES_MAX);
        let numbers = shown.filter_map(|(vault, id, row)| Some(([*vault], number(*id, row)?)));
        page.gauges(name, help, ["vault"], numbers);
    };
    let claim = |row: &Vault| match row.state {
        VaultState::Ready(claim) => Some(claim),
        VaultState::Claiming | VaultState::Standby | VaultState::Removing | VaultState::Deleting { .. } => None,
    };
    each(
        "tresor_coordinator_vault_ready",
        "1 if this cluster holds the claim on the vault.",
        &|id, row| (!state.is_standby(id)).then(|| fact(claim(row).is_some())),
    );
    each(
        "tresor_coordinator_vault_claim",
        "The number of this cluster's claim on a vault. It grows when somebody takes the vault over.",
        &|_, row| Some(float(claim(row)?.n)),
    );
    each(
        "tresor_coordinator_vault_items",
        "Protected items of a vault.",
        &|id, _| Some(float(state.items_in(id))),
    );
    each(
        "tresor_coordinator_vault_points",
        "Points of a vault, including hidden ones.",
        &|id, _| Some(float(state.points_in(id).all)),
    );
    each(
        "tresor_coordinator_vault_points_harmed",
        "Damaged points of a vault.",
        &|id, _| Some(float(state.points_in(id).harmed)),
    );
    each(
        "tresor_coordinator_vault_put_bytes",
        "Bytes that successful jobs have put into a vault. The number does not shrink when data is deleted.",
        &|_, row| Some(float(row.bytes_stored)),
    );
    each(
        "tresor_coordinator_vault_added_timestamp_seconds",
        "When the vault was added to the cluster.",
        &|id, row| (!state.is_standby(id)).then(|| seconds(row.added.0)),
    );
    each(
        "tresor_coordinator_vault_verified_timestamp_seconds",
        "When the last verify that read the whole vault ended. Missing if there was none. The levels names and recipes read less.",
        &|id, _| Some(seconds(state.read_whole_at(id)?.0)),
    );
    each(
        "tresor_coordinator_vault_findings",
        "Problems that a verify of the whole vault found. They count until a verify that looks as closely no longer finds them.",
        &|id, row| {
            row.verified?;
            Some(float(state.found_wrong(id).map_or(0, |verified| verified.findings)))
        },
    );
    each(
        "tresor_coordinator_vault_catalogue_behind_seconds",
        "How long the newest catalogue of a vault has lacked newer changes, if it is more than ten minutes; else 0.",
        &|id, row| {
            claim(row)?;
            Some(seconds(
                state.catalogue_lacks_since(id).map_or(0, |since| now.since(since)),
            ))
        },
    );
    each(
        "tresor_coordinator_vault_store_free_ratio",
        "Free part of the store of a vault, 0 to 1. Only stores that are directories say it.",
        &|id, _| {
            let room = presence.rooms.of(id)?;
            Some(float(room.free) / float(room.total.max(1)))
        },
    );
    let vaults: Vec<(&str, VaultId)> = rows
        .iter()
        .take(VAULT_SERIES_MAX)
        .filter(|(.., row)| claim(row).is_some())
        .map(|(name, id, _)| (*name, *id))
        .collect();
    show_sweeps(page, state, &vaults, now);
    show_stores(page, state, &vaults, now);
}

/// Garbage collection metrics. All are 0 before the first run.
fn show_sweeps(page: &Page, state: &State, vaults: &[(&str, VaultId)], now: Time) {
    let nothing = Sweep::default();
    let of = |number: &dyn Fn(&Sweep) -> f64| {
        let row = |id: &VaultId| state.sweeps().get(id).unwrap_or(&nothing);
        let numbers = vaults.iter().map(|(vault, id)| ([*vault], number(row(id))));
        numbers.collect::<Vec<_>>()
    };
    let each = |name: &str, help: &str, number: &dyn Fn(&Sweep) -> f64| {
        page.gauges(name, help, ["vault"], of(number));
    };
    let said = |row: &Sweep, number: &dyn Fn(&PackListSummary) -> u64| {
        float(row.list.as_ref().map_or(0, |list| number(&list.said)))
    };
    each(
        "tresor_coordinator_vault_stored_bytes",
        "Size of all packs of a vault, as the newest garbage collection run found it. 0 before the first run.",
        &|row| said(row, &|said| said.stored),
    );
    each(
        "tresor_coordinator_vault_needed_bytes",
        "How much of the packs of a vault its points need, as the newest garbage collection run found it.",
        &|row| said(row, &|said| said.needed),
    );
    each(
        "tresor_coordinator_vault_struck_bytes",
        "Size of the packs of a vault that are deleted when people had a day to stop it, and no backup can need them any more.",
        &|row| said(row, &|said| said.struck.iter().map(|struck| struck.bytes).sum()),
    );
    each(
        "tresor_coordinator_vault_sweep_age_seconds",
        "How long the garbage collection of a vault has been running; 0 if none runs, or somebody paused it.",
        &|row| {
            let cycle = row.cycle.as_ref().filter(|_| !row.is_paused);
            seconds(cycle.map_or(0, |cycle| now.since(cycle.begun)))
        },
    );
    each(
        "tresor_coordinator_vault_sweep_failures",
        "How many garbage collection runs of a vault have failed in a row.",
        &|row| f64::from(row.failures),
    );
    page.counts(
        "tresor_coordinator_vault_freed_bytes_total",
        "Bytes that garbage collection has deleted from a vault.",
        ["vault"],
        of(&|row| float(row.bytes_freed)),
    );
}

/// A new token displaces a revoked or expired one, so only valid tokens count against the bound.
fn valid_tokens(state: &State) -> u64 {
    state
        .tokens()
        .values()
        .filter(|token| token.is_good(state.now()))
        .count() as u64
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use tresor_coordinator_leader::capacity::VaultSpace;
    use tresor_coordinator_node::node::handle::RaftMemberStatus;
    use tresor_coordinator_state::command::{
        Command, CondemnedBatch, JobSpec, Outcome, SweepPart, SweepPartResult, SweepSpec, Work,
    };
    use tresor_coordinator_state::testing::{Acts as _, MAIN, Story};
    use tresor_coordinator_state::work::SweepJob;
    use tresor_vocabulary::counts::Counts;
    use tresor_vocabulary::ids::{JobId, MemberId};

    fn shown(show: impl FnOnce(&Page)) -> String {
        let page = Page::default();
        show(&page);
        page.text()
    }

    #[test]
    fn the_leader_tells_how_many_coordinators_may_still_be_lost() {
        let member = |id, votes, reachable| RaftMemberStatus {
            member: MemberId(id),
            votes,
            matched: 40 - id,
            reachable,
            clock_ms: 1500,
        };
        let mut standing = NodeStatus {
            members: vec![
                member(1, true, true),
                member(2, true, true),
                member(3, true, true),
                member(4, false, false),
            ],
            ..NodeStatus::default()
        };
        let state = Story::new().state;
        let text = shown(|page| show_members(page, &state, &standing));
        for line in [
            "tresor_coordinator_quorum_spare 1",
            r#"tresor_coordinator_member_reachable{member="c1"} 1"#,
            r#"tresor_coordinator_member_behind_entries{member="c1"} 0"#,
            r#"tresor_coordinator_member_clock_offset_seconds{member="c1"} 1.5"#,
        ] {
            assert!(text.contains(line), "{line}\nis not in\n{text}");
        }
        standing.members[1].reachable = false;
        assert!(shown(|page| show_members(page, &state, &standing)).contains("tresor_coordinator_quorum_spare 0"));
    }

    #[test]
    fn a_revoked_token_no_longer_counts_against_the_bound() {
        let mut story = Story::new();
        let (before, token) = (valid_tokens(&story.state), tresor_vocabulary::ids::TokenId([9; 16]));
        story.does(Command::CreateApiToken(
            tresor_coordinator_state::command::ApiTokenSpec {
                token,
                name: String::from("ann"),
                role: String::from("auditor"),
                hash: [9; 32],
                expires: None,
            },
        ));
        assert_eq!(valid_tokens(&story.state), before + 1);
        story.does(Command::RevokeToken { token });
        assert_eq!(valid_tokens(&story.state), before);
    }

    #[test]
    fn a_worker_that_is_silent_is_told_from_one_that_is_there() {
        let story = Story::new();
        let mut presence = Presence::default();
        let (name, id) = story
            .state
            .workers_by_name()
            .next()
            .map(|(name, id)| (name.to_owned(), id))
            .expect("a story has one");
        presence.hear(id, tresor_coordinator_state::testing::LIFE, -2000, 1000);
        presence.note_certificate(id, Some(1_800_000_000));
        let text = shown(|page| show_workers(page, &story.state, &presence, 2000));
        for line in [
            format!(r#"tresor_coordinator_worker_heard{{worker="{name}"}} 1"#),
            format!(r#"tresor_coordinator_worker_clock_offset_seconds{{worker="{name}"}} -2"#),
            format!(r#"tresor_coordinator_worker_certificate_end_timestamp_seconds{{worker="{name}"}} 1800000000"#),
            String::from(r#"tresor_coordinator_workers{state="ready"} 1"#),
        ] {
            assert!(text.contains(&line), "{line}\nis not in\n{text}");
        }
        let text = shown(|page| show_workers(page, &story.state, &presence, 100_000));
        assert!(
            text.contains(&format!(r#"tresor_coordinator_worker_heard{{worker="{name}"}} 0"#)),
            "{text}"
        );
        assert!(
            text.contains(r#"tresor_coordinator_workers{state="silent"} 1"#),
            "{text}"
        );
    }

    #[test]
    fn a_vault_shows_what_will_be_freed_and_how_long_that_takes() {
        let mut story = Story::new();
        let mut presence = Presence::default();
        let (free, total) = (1, 4);
        presence.rooms.note(MAIN, VaultSpace { free, total });
        let lines =
            |story: &Story, presence: &Presence| shown(|page| show_vaults(page, &story.state, presence, story.now));
        let before = lines(&story, &presence);
        for line in [
            r#"tresor_coordinator_vault_struck_bytes{vault="main"} 0"#,
            r#"tresor_coordinator_vault_store_free_ratio{vault="main"} 0.25"#,
        ] {
            assert!(before.contains(line), "{line}\nis not in\n{before}");
        }
        let spec = SweepSpec::default();
        let begin = story.makes(Command::BeginSweep { vault: MAIN, spec });
        let work = Work::Sweep(SweepJob {
            begin,
            part: SweepPart::Alone,
        });
        let job = JobId(story.makes(Command::Enqueue(JobSpec::at_once(MAIN, work, story.now))));
        let struck = |bytes| CondemnedBatch { at: 0, packs: 1, bytes };
        let said = PackListSummary {
            stored: 1000,
            needed: 700,
            struck: vec![struck(200), struck(50)],
            ..PackListSummary::default()
        };
        let swept = SweepPartResult {
            counts: Counts::default(),
            list: Some(said),
            freed: None,
        };
        story.ends_well(job, story.worker, Outcome::Swept(swept));
        story.does(Command::CountList { vault: MAIN, begin });
        story.advance(7000);
        let text = lines(&story, &presence);
        for line in [
            r#"tresor_coordinator_vault_stored_bytes{vault="main"} 1000"#,
            r#"tresor_coordinator_vault_needed_bytes{vault="main"} 700"#,
            r#"tresor_coordinator_vault_struck_bytes{vault="main"} 250"#,
            r#"tresor_coordinator_vault_sweep_age_seconds{vault="main"} 7"#,
            r#"tresor_coordinator_vault_sweep_failures{vault="main"} 0"#,
            r#"tresor_coordinator_vault_freed_bytes_total{vault="main"} 0"#,
        ] {
            assert!(text.contains(line), "{line}\nis not in\n{text}");
        }
    }

    #[test]
    fn a_vault_shows_its_claim_and_for_how_long_its_catalogue_has_lacked_something() {
        let mut story = Story::new();
        let web = story.protect("web", None);
        story.backs_up(web);
        for command in tresor_coordinator_leader::pass::catalogues_due(&story.state, &BTreeSet::new(), story.now) {
            story.does(command);
        }
        let later = story.now.plus(5000);
        let text = shown(|page| show_vaults(page, &story.state, &Presence::default(), later));
        for line in [
            r#"tresor_coordinator_vault_ready{vault="main"} 1"#,
            r#"tresor_coordinator_vault_claim{vault="main"} 1"#,
            r#"tresor_coordinator_vault_points{vault="main"} 1"#,
            r#"tresor_coordinator_vault_catalogue_behind_seconds{vault="main"} 5"#,
        ] {
            assert!(text.contains(line), "{line}\nis not in\n{text}");
        }
        assert!(
            !text.contains("vault_verified_timestamp"),
            "it was never verified: {text}"
        );
        let worker = story.worker;
        let told = |story: &Story, line: &str| {
            shown(|page| show_vaults(page, &story.state, &Presence::default(), later)).contains(line)
        };
        story.verifies(MAIN, worker, "contents", 2);
        story.verifies(MAIN, worker, "names", 0);
        assert!(told(&story, r#"tresor_coordinator_vault_findings{vault="main"} 2"#));
        assert!(told(&story, "vault_verified_timestamp"));
        let bounds = shown(|page| show_state(page, &story.state));
        assert!(
            bounds.contains(r#"tresor_coordinator_bound_used_ratio{what="points"} 0.00000"#),
            "{bounds}"
        );
    }
}
