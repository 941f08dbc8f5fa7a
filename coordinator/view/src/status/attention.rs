//! Describes the problems that need an operator, and their remedies. Risks to data come first.

use std::collections::BTreeSet;

use tresor_coordinator_leader::gateways::vaults_without_gateway;
use tresor_coordinator_leader::placement;
use tresor_coordinator_state::channels::ReportKey;
use tresor_coordinator_state::command::{VaultOrigin, Work};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::{JobState, VaultState};
use tresor_coordinator_state::work::InstantRestoreJob;
use tresor_coordinator_state::{FOUNDED_AGAIN, ITEMS_MAX, State, VAULT_POINTS_MAX};
use tresor_proto::v1;
use tresor_vocabulary::ids::{JobId, VaultId, WorkerId};
use tresor_vocabulary::values::{CoordinatorRole, Cure, WorkerState};
use tresor_vocabulary::{failure, human};

use super::warnings::{Warning, WarningTopic, Warnings};
use super::{CLOCK_MS, ClusterView, Items, Notes, duplicates, space, stores, unfinished};
use crate::convert;
use crate::disk_coverage::{self, Finding};
use crate::error::shown;
use crate::policy::span_in_words;

/// Warn when creating a vault takes longer, milliseconds. The job takes seconds once a worker has it.
const MAKING_MS: i64 = 10 * 60 * 1000;
/// Warn when a runnable job waits longer for a worker, milliseconds.
const WAITING_MS: i64 = 3600 * 1000;
/// Warn when a catalogue is outdated for longer, milliseconds. A new one is written after ten minutes or, if the only worker has one
/// permit, after the running backup.
const CATALOGUE_MS: i64 = 6 * 3600 * 1000;
/// Warn this long before a certificate expires, milliseconds. It should be renewed when ten days are left.
const CERTIFICATE_MS: i64 = 7 * 24 * 3600 * 1000;
/// Most names in a sentence. The rest are only counted.
pub(super) const NAMED_MAX: usize = 5;
/// Warn when a channel accepts no notification for longer, milliseconds. This allows for a restart of the receiver.
const CHANNEL_MS: i64 = 15 * 60 * 1000;
/// Warn when a table reaches this percentage of its bound.
const NEARLY_FULL: u64 = 90;

/// The worker names and host names by which users can refer to a host.
pub(super) fn hosts(state: &State) -> BTreeSet<&str> {
    let present = state.workers().values().filter(|worker| !worker.removed);
    present
        .flat_map(|worker| [worker.name.as_str(), worker.facts.host.as_str()])
        .collect()
}

/// All warnings, each with its topic.
pub(super) fn told(seen: ClusterView<'_>, items: &Items) -> Vec<Warning> {
    let mut all = Vec::new();
    let mut tell = |about: WarningTopic, say: &dyn Fn(&mut Warnings)| {
        let mut said = Warnings::of(about);
        say(&mut said);
        all.extend(said.finish());
    };
    tell(WarningTopic::Damage, &|said| damage(seen, items, said));
    tell(WarningTopic::Damage, &|said| verified(seen, said));
    tell(WarningTopic::Danger, &|said| stores::dangers(seen, said));
    tell(WarningTopic::Damage, &|said| intruders(seen, true, said));
    tell(WarningTopic::Cluster, &|said| intruders(seen, false, said));
    tell(WarningTopic::Cluster, &|said| duplicates::vms(seen, said));
    tell(WarningTopic::Cluster, &|said| duplicates::workers(seen, said));
    tell(WarningTopic::Vault, &|said| many_places(seen, said));
    tell(WarningTopic::Store, &|said| {
        crate::integrity::warnings(seen.state, said);
    });
    tell(WarningTopic::Cluster, &|said| clock(seen, said));
    tell(WarningTopic::Vault, &|said| vaults(seen, said));
    tell(WarningTopic::Store, &|said| stores::sentences(seen, said));
    tell(WarningTopic::Vault, &|said| space::sentences(seen, said));
    tell(WarningTopic::Cluster, &|said| coordinators(seen, said));
    tell(WarningTopic::Cluster, &|said| workers(seen, items, said));
    tell(WarningTopic::Host, &|said| hosts_away(seen, items, said));
    tell(WarningTopic::Cluster, &|said| machines(seen, said));
    tell(WarningTopic::Cluster, &|said| disks(seen, said));
    tell(WarningTopic::Cluster, &|said| super::managers::warn(seen, said));
    tell(WarningTopic::Cluster, &|said| unfinished::sentences(seen, said));
    tell(WarningTopic::Vault, &|said| unfinished::backups(seen, said));
    tell(WarningTopic::Wait, &|said| waiting(seen, said));
    tell(WarningTopic::Cluster, &|said| policies(seen, said));
    tell(WarningTopic::Cluster, &|said| drill_hosts(seen, said));
    tell(WarningTopic::Cluster, &|said| channels(seen, said));
    tell(WarningTopic::Cluster, &|said| bounds(seen, said));
    tell(WarningTopic::Cluster, &|said| key_copy(seen, said));
    all
}

pub(super) fn sentences(told: Vec<Warning>, items: &Items) -> Vec<String> {
    let mut said: Vec<String> = told.into_iter().map(|warning| warning.text).collect();
    for (what, notes) in [
        ("late", &items.late),
        ("never", &items.never),
        ("failing", &items.failing),
        ("needs-drill", &items.needs_drill),
        ("at-risk", &items.at_risk),
        ("no-schedule", &items.unscheduled),
    ] {
        let unnamed = notes.count - notes.named.len() as u64;
        if unnamed > 0 {
            said.push(format!(
                "{unnamed} more items are in state {what}: tresor item list --state {what}"
            ));
        }
    }
    said
}

/// `a, b and 3 more`.
pub(super) fn listed<'n>(names: impl IntoIterator<Item = &'n str>) -> String {
    let names: Vec<&str> = names.into_iter().collect();
    let named = names.iter().take(NAMED_MAX).copied().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// `1 item (web)`, `7 items (a, b, … and 2 more)`.
fn counted(notes: &Notes) -> String {
    let mut names: Vec<&str> = notes.named.iter().map(|note| note.name.as_str()).collect();
    let unnamed = notes.count - names.len() as u64;
    names.truncate(NAMED_MAX);
    let more = notes.count - names.len() as u64;
    debug_assert!(more >= unnamed);
    let more = match more {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let plural = if notes.count == 1 { "" } else { "s" };
    format!("{} item{plural} ({}{more})", notes.count, names.join(", "))
}

pub(super) fn damaged_items(items: &Items) -> Option<String> {
    (items.harmed.count > 0).then(|| {
        format!(
            "The newest point of {} is damaged. Back up these items again, and check the store. \
             An older point may be intact, even a soft-deleted one: tresor point list --all",
            counted(&items.harmed)
        )
    })
}

fn damage(seen: ClusterView<'_>, items: &Items, said: &mut Warnings) {
    said.extend(damaged_items(items));
    for (name, id) in seen.state.vaults_by_name() {
        let harmed = seen.state.points_in(id).harmed;
        if harmed > 0 {
            let (points, are) = if harmed == 1 {
                ("point", "is")
            } else {
                ("points", "are")
            };
            let caution = crate::integrity::caution_before_purge(seen.state, id);
            said.push(format!(
                "{harmed} {points} of vault {name} {are} damaged: tresor point list --vault {name} --all. Back up each item, and run: tresor vault verify {name} --level all. \
                 {caution}To give up a point that stays damaged, run `tresor point remove POINT --forget` and `tresor vault sweep {name} --now`, and verify again."
            ));
        }
    }
}

/// Warns of verify errors that no later verify has cleared.
fn verified(seen: ClusterView<'_>, said: &mut Warnings) {
    for (name, id) in seen.state.vaults_by_name() {
        if let Some(verified) = seen.state.found_wrong(id) {
            let things = if verified.findings == 1 { "thing" } else { "things" };
            said.push(format!(
                "A verify of vault {name} found {} {things} wrong: tresor job show {}. To repair and check again, run: tresor vault verify {name} --level all. \
                 If no listed point is damaged and the finding stays, first run: tresor vault sweep {name} --now",
                verified.findings, verified.job
            ));
        }
    }
}

/// The warnings about suspect items, or all others.
fn intruders(seen: ClusterView<'_>, of_items: bool, said: &mut Warnings) {
    let mut warnings = crate::intruder::warnings(seen.state, seen.now);
    warnings.retain(|warning| matches!(warning.key, ReportKey::Suspect(_)) == of_items);
    for alike in warnings.chunk_by(|a, b| a.note.thing == b.note.thing) {
        let (named, rest) = alike.split_at(alike.len().min(NAMED_MAX));
        for warning in named {
            let text = format!("{}. {}", warning.note.why, warning.note.hint);
            match warning.key {
                ReportKey::Locks(..) => said.push_with((Cure::SetLocks, &warning.note.vault), text),
                ReportKey::Request(_) => said.push_with((Cure::ShowApprovals, ""), text),
                _ => said.push(text),
            }
        }
        let names = listed(rest.iter().map(|warning| warning.note.name.as_str()));
        said.extend(
            rest.first()
                .map(|next| format!("More {}s have the same warning: {names}", next.note.thing.word())),
        );
    }
}

fn many_places(seen: ClusterView<'_>, said: &mut Warnings) {
    for (name, id) in seen.state.vaults_by_name() {
        if !seen.state.known_damage(id).is_exact() {
            said.push_with((Cure::VerifyData, name), format!(
                "Vault {name} has many damaged places, so backups also store again what lies between them. Check its store, then run: tresor vault verify {name} --level all"
            ));
        }
    }
}

fn clock(seen: ClusterView<'_>, said: &mut Warnings) {
    let stopped = seen.state.marks().expiry_stopped;
    if stopped == Some(FOUNDED_AGAIN) {
        said.push_with((Cure::ConfirmClock, ""), String::from(
            "The cluster was recovered after a loss. Nothing expires until a person has checked its policies and holds, and runs: tresor cluster confirm-clock",
        ));
    } else if seen.presence.is_of_home() {
        // In standalone mode the next command confirms the clock after an idle time. But if commands are too rare, nothing ever expires.
        let has_policy = seen.state.policies().iter().next().is_some();
        if let Some(step) = stopped.filter(|step| *step < 0) {
            said.push(format!(
                "The clock of this host is {} behind the clock of an earlier command. Check it. If it is right, let `tresor node start` run for a day: it confirms the clock, and points expire again",
                span_in_words(step.saturating_abs())
            ));
        } else if let (true, (2.., Some(since))) = (stopped.is_some() && has_policy, seen.state.steps_in_doubt()) {
            said.push(format!(
                "No point has expired here since {since}, because commands came more than a week apart. Let `tresor node start` run for a day: it confirms the clock, and removes what the policies no longer keep"
            ));
        }
    } else if let Some(step) = stopped.filter(|_| seen.state.has_only_rested()) {
        said.push_with((Cure::ConfirmClock, ""), format!(
            "The cluster was off for {}, and nothing expires until its clocks have agreed for a day. If you know that the time is right, run: tresor cluster confirm-clock",
            span_in_words(step)
        ));
    } else if let Some(step) = stopped {
        let direction = if step < 0 { "back" } else { "ahead" };
        said.push_with((Cure::ConfirmClock, ""), format!(
            "The clock of the leader jumped {direction} by {}. Nothing expires until a person has checked the clock, and runs: tresor cluster confirm-clock",
            span_in_words(step.saturating_abs())
        ));
    }
}

/// An unsafe item has its own cause, so its disks are left out here.
fn disks(seen: ClusterView<'_>, said: &mut Warnings) {
    let mut found = disk_coverage::all_findings(seen.state, |_| true);
    found.retain(|(_, finding)| !matches!(finding, Finding::Lacking(_)));
    for (item, finding) in found.iter().take(NAMED_MAX) {
        let name = convert::item_name(seen.state, *item);
        said.push_with(
            (Cure::EditItem, &item.to_string()),
            format!("Item {name}: {}", finding.text(seen.state, *item)),
        );
    }
    if found.len() > NAMED_MAX {
        said.push(format!("More disks of VMs need a look: {}.", found.len() - NAMED_MAX));
    }
}

fn vaults(seen: ClusterView<'_>, said: &mut Warnings) {
    let mut secrets = seen
        .state
        .machines()
        .iter()
        .filter_map(|(item, _)| crate::keys::secret_warning(seen.state, seen.presence, *item));
    said.extend(secrets.by_ref().take(NAMED_MAX));
    said.extend(
        Some(secrets.count())
            .filter(|more| *more > 0)
            .map(|more| format!("More VMs lack a secret: {more}.")),
    );
    let state = seen.state;
    for (name, id) in state.vaults_by_name() {
        let Some(vault) = state.vaults().get(&id) else {
            continue;
        };
        said.extend_with((Cure::ShowPlan, name), crate::sites::attention(seen, id));
        said.extend_with(
            (Cure::CheckKeys, name),
            crate::keys::warnings(state, seen.presence, id)
                .iter()
                .map(ToString::to_string),
        );
        if state.managed_keys(id).is_none()
            && seen.presence.lacks_key(state, id)
            && state.open_jobs_in(id) > state.running_in(id)
        {
            said.push(format!(
                "Jobs in vault {name} wait for its passphrase. They run with the next command that writes to the vault, or with: tresor node start --passphrase-file FILE"
            ));
        }
        match vault.state {
            VaultState::Claiming => match state.open_upkeep(id, true) {
                // The job failed permanently, or was cancelled.
                None => match failed_claim(state, id) {
                    Some((job, why)) => said.push_with(
                        (Cure::ShowJob, &job.to_string()),
                        format!("Could not make vault {name}: {why}. Solve this, then run: tresor job retry {job}"),
                    ),
                    None => said.push_with(
                        (Cure::ShowVault, name),
                        format!("Vault {name} was not made. Run `tresor vault remove {name}`, and make it again"),
                    ),
                },
                Some(job) => {
                    // After a cluster recovery, a vault may be claimed long after it was created.
                    let since = state.jobs().get(&job).map_or(vault.added, |job| job.created);
                    let made = match vault.spec.origin {
                        VaultOrigin::Make => "made",
                        VaultOrigin::TakeOver => "taken over",
                    };
                    if seen.now.since(since) >= MAKING_MS {
                        said.push_with((Cure::ShowJob, &job.to_string()), format!(
                            "Vault {name} is still being {made} after {}: tresor explain job {job}",
                            span_in_words(seen.now.since(since))
                        ));
                    }
                }
            },
            // The next leader continues it.
            VaultState::Removing | VaultState::Standby => {}
            VaultState::Deleting { .. } if state.open_deletion(id).is_some() => {}
            VaultState::Deleting { .. } => said.push(format!(
                "The data of vault {name} are not deleted completely. To finish, run: tresor vault remove {name} --delete-data"
            )),
            VaultState::Ready(_) => {
                if seen.presence.is_cut(id) {
                    said.push(format!(
                        "The catalogue of vault {name} has no room for everything. The rest is only in the manifests and in a backup of the cluster (tresor cluster backup)"
                    ));
                }
                let since = state.catalogue_lacks_since(id);
                if let Some(since) = since.filter(|since| seen.now.since(*since) >= CATALOGUE_MS) {
                    let why = state
                        .open_upkeep(id, false)
                        .map(|job| format!(": tresor explain job {job}"));
                    said.push_with((Cure::ShowJobs, name), format!(
                        "The catalogue of vault {name} has lacked newer changes for {}. You would lose them together with the coordinators{}",
                        span_in_words(seen.now.since(since)),
                        why.unwrap_or_default()
                    ));
                }
            }
        }
    }
}

fn failed_claim(state: &State, vault: VaultId) -> Option<(JobId, String)> {
    // Only the newest claim job matters, and a vault has few.
    let (id, job) = state
        .jobs()
        .iter()
        .rev()
        .find(|(_, job)| job.spec.vault == vault && matches!(job.spec.work, Work::Claim))?;
    let failure = job.attempts.last().and_then(|attempt| attempt.failure.as_ref());
    let why = match (job.state, failure) {
        (JobState::Cancelled, _) => String::from("its job was cancelled"),
        (_, Some(failure)) => shown(&failure.message),
        (_, None) => String::from("its job ended"),
    };
    Some((*id, why))
}

fn coordinators(seen: ClusterView<'_>, said: &mut Warnings) {
    let silent: Vec<&v1::Coordinator> = seen.coordinators.iter().filter(|node| !node.reachable).collect();
    if !silent.is_empty() {
        let voters = seen
            .coordinators
            .iter()
            .filter(|node| node.role() == Some(CoordinatorRole::Voter))
            .count();
        let left = seen
            .coordinators
            .iter()
            .filter(|node| node.role() == Some(CoordinatorRole::Voter) && node.reachable)
            .count();
        let spare = left.saturating_sub(voters / 2 + 1);
        said.push(format!(
            "Offline coordinators: {}. {}",
            listed(silent.iter().map(|node| node.name.as_str())),
            match spare {
                0 => "If one more fails, the cluster stops working.".to_owned(),
                spare => format!("At most {spare} more may fail."),
            }
        ));
    } else if seen.coordinators.len() == 2 {
        said.push(String::from(
            "The cluster has two coordinators, and stops working if either fails. Add a third one",
        ));
    }
    for node in seen
        .coordinators
        .iter()
        .filter(|node| node.clock_ms.saturating_abs() > CLOCK_MS)
    {
        said.push(clock_is_off("coordinator", &node.name, node.clock_ms));
    }
    for node in seen.coordinators.iter().filter(|node| is_filling(node)) {
        said.push(format!(
            "The disk of coordinator {} has only {} free. Free some space, because a coordinator stops when its disk is full",
            node.name,
            human::size(node.disk_free)
        ));
    }
}

/// Whether a coordinator's disk is nine tenths full. On a large disk the last tenth is still plenty.
fn is_filling(node: &v1::Coordinator) -> bool {
    const PLENTY: u64 = 2 << 30;
    node.disk_free < (node.disk_size / 10).min(PLENTY)
}

fn clock_is_off(what: &str, name: &str, clock_ms: i64) -> String {
    let direction = if clock_ms < 0 { "behind" } else { "ahead of" };
    format!(
        "The clock of {what} {name} is {} {direction} the leader's; correct it",
        span_in_words(clock_ms.saturating_abs())
    )
}

fn workers(seen: ClusterView<'_>, items: &Items, said: &mut Warnings) {
    let ClusterView { state, presence, .. } = seen;
    let mut ready = 0;
    for (name, id) in state.workers_by_name() {
        let Some(row) = state.workers().get(&id) else {
            continue;
        };
        let stands = convert::state_of_worker(state, presence, id, row, seen.now_ms);
        // A faulty worker still runs the jobs that no healthy one can.
        ready += usize::from(matches!(stands, WorkerState::Ready | WorkerState::Faulty));
        for fault in convert::faults_of_worker(state, presence, id, seen.now_ms) {
            said.push(format!("Worker {name} has a {} fault: {}", fault.kind, fault.why));
        }
        if let Some(ends) = presence.certificate_ends(id) {
            let left = ends.saturating_mul(1000).saturating_sub(seen.now.0);
            if left < CERTIFICATE_MS {
                said.push(format!(
                    "The certificate of worker {name} ends {}, and was not renewed; look at its log",
                    Time(ends.saturating_mul(1000))
                ));
            }
        }
        let clock_ms = presence.heard(id).map_or(0, |heard| heard.clock_ms);
        if clock_ms.saturating_abs() > CLOCK_MS {
            said.push(clock_is_off("worker", name, clock_ms));
        }
    }
    let mut running_jobs = state
        .workers()
        .values()
        .filter(|row| !row.removed && row.facts.jobs)
        .peekable();
    if running_jobs.peek().is_some() && !running_jobs.any(|row| row.facts.allows_maintenance()) {
        said.push(String::from(
            "All workers have the label tresor.maintenance=off, so replication, verify, garbage collection and lock renewal wait",
        ));
    }
    if ready == 0 && (items.protected > 0 || state.open_jobs_count() > 0) {
        said.push(String::from(
            "No worker is ready, so nothing is backed up or restored: tresor worker list",
        ));
    }
}

/// Warns of offline workers, and of disks on hosts without a worker.
fn hosts_away(seen: ClusterView<'_>, items: &Items, said: &mut Warnings) {
    let ClusterView { state, presence, .. } = seen;
    let is_silent = |id: &WorkerId| {
        let row = state.workers().get(id);
        row.is_some_and(|row| convert::state_of_worker(state, presence, *id, row, seen.now_ms) == WorkerState::Silent)
    };
    let silent = state.workers_by_name().filter(|(_, id)| is_silent(id));
    let silent: Vec<&str> = silent.map(|(name, _)| name).collect();
    if !silent.is_empty() {
        said.push(format!("Offline workers: {}", listed(silent)));
    }
    let limited = Vec::from_iter(state.limited_workers().map(|(worker, _)| worker));
    let unserved = vaults_without_gateway(state, presence, &limited, seen.now_ms);
    if !unserved.is_empty() {
        said.push(format!(
            "Source workers cannot back up or restore, because no gateway of these vaults is online: {}. Start a worker with full trust",
            listed(Vec::from_iter(unserved.iter().map(String::as_str)))
        ));
    }
    if items.unreachable.count > 0 {
        said.push(format!(
            "The disks of {} are on hosts without a worker. Start one there, or change the items",
            counted(&items.unreachable)
        ));
    }
}

/// Warns of instant recoveries that failed to finish writing their disks.
fn machines(seen: ClusterView<'_>, said: &mut Warnings) {
    let jobs = seen.state.open_jobs();
    for (id, job) in jobs.filter_map(|id| Some((id, seen.state.jobs().get(&id)?))) {
        let Work::StartMachine(InstantRestoreJob { host, machine, .. }) = &job.spec.work else {
            continue;
        };
        let failure = job.attempts.last().and_then(|attempt| attempt.failure.as_ref());
        // If the worker was lost, the next one resumes the job.
        if let Some(failure) = failure.filter(|failure| failure.kind != failure::Kind::Lost) {
            said.push_with(
                (Cure::ShowJob, &id.to_string()),
                format!(
                    "VM {} on {host} does not have all of its disks yet: {} (tresor job show {id})",
                    machine.name,
                    shown(&failure.message)
                ),
            );
        }
    }
}

fn waiting(seen: ClusterView<'_>, said: &mut Warnings) {
    let mut waiting = seen.state.open_jobs().filter(|id| {
        let job = seen.state.jobs().get(id);
        let since = job.and_then(|job| placement::kept_waiting_since(seen.state, seen.plans, job, seen.now));
        since.is_some_and(|since| seen.now.since(since) >= WAITING_MS)
    });
    if let Some(first) = waiting.next() {
        let count = 1 + waiting.count();
        let (jobs, have) = if count == 1 { ("job", "has") } else { ("jobs", "have") };
        said.push_with(
            (Cure::ShowJob, &first.to_string()),
            format!(
                "{count} {jobs} {have} waited for over {}: tresor explain job {first}",
                span_in_words(WAITING_MS)
            ),
        );
    }
}

fn policies(seen: ClusterView<'_>, said: &mut Warnings) {
    for (name, id) in seen.state.policies_by_name() {
        if let Some(Err(error)) = seen.plans.get(id) {
            said.push_with((Cure::ShowPolicy, name), format!(
                "Policy {name} has an error, so its items are not backed up by schedule, and none of their points expires: {error}"
            ));
        }
    }
}

fn drill_hosts(seen: ClusterView<'_>, said: &mut Warnings) {
    let presence = seen.presence;
    let is_known = !presence.is_of_one_command() && presence.knows_machines(seen.now_ms);
    if is_known && seen.state.has_drill_schedules() && presence.drills.memory.values().all(|memory| *memory == 0) {
        said.push(String::from(
            "A policy has drills, but no worker can run them. A worker needs libvirt, and machines.drill_memory above 0%",
        ));
    }
}

/// Warns of notification channels that fail to deliver.
fn channels(seen: ClusterView<'_>, said: &mut Warnings) {
    for (name, channel) in seen.state.channels().iter() {
        let trouble = channel.trouble.as_ref();
        if let Some(trouble) = trouble.filter(|trouble| seen.now.since(trouble.since) >= CHANNEL_MS) {
            said.push_with(
                (Cure::ShowChannels, ""),
                format!(
                    "Channel {name} has accepted no notification since {}: {} (tresor notify test {name})",
                    trouble.since,
                    shown(&trouble.error)
                ),
            );
        }
    }
}

/// Warns if no copy of the cluster key was confirmed. Standalone mode has recovery kits instead.
fn key_copy(seen: ClusterView<'_>, said: &mut Warnings) {
    if !seen.presence.is_of_home() && !seen.state.vaults().is_empty() && !seen.state.has_key_copy() {
        said.push_with((Cure::ConfirmKeyCopy, ""), String::from(
            "Without the file cluster.key of a coordinator, the cluster cannot be recovered, and a vault opens only with its recovery kit. Keep a copy elsewhere, then run: tresor cluster confirm-key",
        ));
    }
}

fn bounds(seen: ClusterView<'_>, said: &mut Warnings) {
    let in_vaults = seen.state.vaults().iter().map(|(id, _)| seen.state.points_in(*id).all);
    for (what, count, max) in [
        ("points", seen.state.points().len() as u64, seen.state.points_max()),
        ("points in one vault", in_vaults.max().unwrap_or(0), VAULT_POINTS_MAX),
        ("items", seen.state.items().len() as u64, ITEMS_MAX),
    ] {
        if count * 100 >= max * NEARLY_FULL {
            said.push(format!(
                "There are {count} of at most {max} {what}. At the limit, the cluster can make no more"
            ));
        }
    }
}
