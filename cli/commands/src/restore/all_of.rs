//! Selects what `tresor restore --all-of HOST` restores: one point of each item that was on the host.
//!
//! ◆ A user who lost a host expects all of it back. So the command reports what it skips, and the items whose host is unknown.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::cluster::{Cluster, WalkControl};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_proto::points::newest_whole;
use tresor_proto::v1::{Item, Job, ListItemsRequest, ListJobsRequest, ListWorkersRequest, Point};
use tresor_vocabulary::human;
use tresor_vocabulary::values::{JobKind, JobState};

use super::several::{PointToRestore, RestoreSelection, not_begun};

/// Maximum number of names or times in one line of text. `--json` has all.
const SHOWN_MAX: usize = 10;

/// Why a point is not restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum PointSkipReason {
    Damaged,
    /// Another vault has a newer point of the same VM.
    OlderThanInAnotherVault,
}

/// A skipped point that the user may expect to be restored.
#[derive(Debug, Serialize)]
struct SkippedPoint {
    item: String,
    vault: String,
    point: String,
    time: String,
    why: PointSkipReason,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct RestoreOmissions {
    passed_over: Vec<SkippedPoint>,
    /// Items whose host is unknown. They may have been on this one.
    unknown: Vec<String>,
}

/// An item of the host, and the point to restore.
#[derive(Debug, Clone, PartialEq)]
struct RestoreCandidate {
    item: Item,
    point: Point,
}

/// Finds a host's items and their newest undamaged points. If the host is gone, a VM's last backup shows where the VM ran.
/// Without `is_newest` the cluster chooses other points, so nothing is said about these.
pub(super) async fn find(
    app: &App,
    cluster: &Cluster,
    host: &str,
    is_newest: bool,
) -> Result<RestoreSelection, CliError> {
    let doing = || format!("could not find the items of host {}", human::plain(host));
    let vault = app.cluster_vault(None);
    let request = ListItemsRequest {
        vault: vault.clone(),
        ..Default::default()
    };
    let mut items = cluster.items(request, None).await.doing(doing)?.rows;
    items.retain(|item| !item.newest_point.is_empty());
    let names = names_of(cluster, host).await.doing(doing)?;
    let last = last_hosts(cluster, vault, &items).await.doing(doing)?;
    let (there, unknown) = on_host(items, &names, &last);

    let mut found = RestoreSelection::default();
    found.left_out.unknown = unknown.iter().map(|item| name(item).to_owned()).collect();
    if there.is_empty() {
        return Err(nothing_there(host, &found.left_out.unknown));
    }
    let (mut back, mut without) = (Vec::new(), Vec::new());
    for item in there {
        let chosen = newest_whole(&item.id, |request| cluster.list_points(request));
        let chosen = chosen.await.doing(doing)?;
        let damaged = chosen.passed_over.iter().filter(|_| is_newest);
        let damaged = damaged.map(|point| passed_over(&item, point, PointSkipReason::Damaged));
        found.left_out.passed_over.extend(damaged);
        match chosen.point {
            Some(point) => {
                if is_newest {
                    tell_damaged(app, &item, &point, &chosen.passed_over);
                }
                back.push(RestoreCandidate { item, point });
            }
            None => without.push((item, chosen.passed_over.is_empty())),
        }
    }
    for (item, has_none) in without {
        if back.iter().any(|back| is_same_machine(&back.item, &item)) {
            let (name, vault) = (human::plain(name(&item)), human::plain(vault_of(&item)));
            let text = format!("vault {vault} has no whole point of {name}, so it is restored from another vault");
            app.screen.say(&format!("warning: {text}"));
            continue;
        }
        let why = match has_none {
            true => String::from("it has no recovery point any more"),
            false => String::from("all of its recovery points are damaged; `tresor vault verify` says more"),
        };
        found.refused.push(not_begun(app, name(&item).to_owned(), why));
    }
    let (back, older) = once(back);
    for RestoreCandidate { item, point } in older {
        app.screen.say(&human::plain(&format!(
            "the point of {} in vault {} is left out: another vault has a newer one of the same VM",
            name(&item),
            vault_of(&item)
        )));
        let older = passed_over(&item, &point, PointSkipReason::OlderThanInAnotherVault);
        found.left_out.passed_over.push(older);
    }
    found.wanted = back
        .into_iter()
        .map(|back| PointToRestore {
            item: name(&back.item).to_owned(),
            point: back.point.id,
            item_id: back.item.id,
        })
        .collect();
    if !found.left_out.unknown.is_empty() {
        let names = listed(&found.left_out.unknown);
        let text = format!("nobody knows on which host these items were: {names}. Name them to restore them, too");
        app.screen.say(&format!("warning: {}", human::plain(&text)));
    }
    Ok(found)
}

fn nothing_there(host: &str, unknown: &[String]) -> CliError {
    let hint = match unknown {
        [] => String::from("`tresor item list` shows the items, and `tresor worker list` the hosts"),
        unknown => {
            let names = human::plain(&listed(unknown));
            format!("nobody knows on which host these items were: {names}; name them to restore them")
        }
    };
    let host = human::plain(host);
    CliError::usage_hint(
        format!("no item with a point is known to have been on host {host}"),
        hint,
    )
}

/// Joins the first `SHOWN_MAX` texts, and counts the rest.
fn listed(texts: &[String]) -> String {
    let shown = texts.iter().take(SHOWN_MAX).cloned().collect::<Vec<_>>().join(", ");
    match texts.len().saturating_sub(SHOWN_MAX) {
        0 => shown,
        more => format!("{shown}, and {more} more (--json names all)"),
    }
}

fn name(item: &Item) -> &str {
    item.spec.as_ref().map_or("", |spec| &spec.name)
}

fn vault_of(item: &Item) -> &str {
    item.spec.as_ref().map_or("", |spec| &spec.vault)
}

fn passed_over(item: &Item, point: &Point, why: PointSkipReason) -> SkippedPoint {
    SkippedPoint {
        item: name(item).to_owned(),
        vault: vault_of(item).to_owned(),
        point: point.id.clone(),
        time: point.time.clone(),
        why,
    }
}

/// Warns that an item is restored from an older point, because newer ones are damaged.
fn tell_damaged(app: &App, item: &Item, point: &Point, damaged: &[Point]) {
    if damaged.is_empty() {
        return;
    }
    let time = |point: &Point| human::in_zone(&point.time, &point.zone);
    let damaged: Vec<String> = damaged.iter().map(time).collect();
    let text = format!(
        "{} is restored as of {}, because newer points are damaged: {}",
        name(item),
        time(point),
        listed(&damaged)
    );
    app.screen.say(&format!("warning: {}", human::plain(&text)));
}

/// All names of a host: its workers' names and their host names.
async fn names_of(cluster: &Cluster, host: &str) -> Result<BTreeSet<String>, CliError> {
    let mut names = BTreeSet::from([host.to_owned()]);
    for worker in cluster.workers(ListWorkersRequest::default(), None).await?.rows {
        if worker.name == host || worker.host == host {
            names.extend([worker.name, worker.host]);
        }
    }
    Ok(names)
}

/// For items with no current host, the worker that last backed them up. The cluster saves it in the item when it drops old jobs.
async fn last_hosts(cluster: &Cluster, vault: String, items: &[Item]) -> Result<BTreeMap<String, String>, CliError> {
    let lost = items.iter().filter(|item| host_of(item).is_empty());
    let mut sought: BTreeSet<String> = lost.clone().map(|item| item.id.clone()).collect();
    let noted = lost.filter(|item| !item.last_host.is_empty());
    let mut last: BTreeMap<String, String> = noted.map(|item| (item.id.clone(), item.last_host.clone())).collect();
    if sought.is_empty() {
        return Ok(last);
    }
    let request = ListJobsRequest {
        vault,
        // Older coordinators ignore this filter.
        kind: JobKind::Backup.into(),
        ..Default::default()
    };
    // Each item's newest job decides.
    let jobs = cluster.each_job(request, |job| {
        for (item, worker) in backed_up(&job) {
            if sought.remove(item) {
                last.insert(item.to_owned(), worker.to_owned());
            }
        }
        if sought.is_empty() {
            WalkControl::Enough
        } else {
            WalkControl::On
        }
    });
    jobs.await?;
    Ok(last)
}

/// An item's current host, or empty if it is unknown.
fn host_of(item: &Item) -> &str {
    let spec = item.spec.as_ref().map_or("", |spec| spec.host.as_str());
    if spec.is_empty() { &item.machine_at } else { spec }
}

/// The items for which a job created points, each with its worker. A group backup may have failed for some VMs; the others still count.
fn backed_up(job: &Job) -> Vec<(&str, &str)> {
    let Some(last) = job.attempts.last().filter(|_| job.kind() == Some(JobKind::Backup)) else {
        return Vec::new();
    };
    let last = last.worker.as_str();
    let made = job.machines.iter().filter(|machine| machine.is_made);
    let made = made.map(|machine| match machine.worker.as_str() {
        // Older coordinators do not report a worker per VM.
        "" => (machine.item_id.as_str(), last),
        worker => (machine.item_id.as_str(), worker),
    });
    let alone = (job.state() == Some(JobState::Done)).then_some((job.item_id.as_str(), last));
    made.chain(alone).collect()
}

/// Returns the items whose current or last host is in `names`, and the items whose host is unknown.
fn on_host(items: Vec<Item>, names: &BTreeSet<String>, last: &BTreeMap<String, String>) -> (Vec<Item>, Vec<Item>) {
    let (mut there, mut unknown) = (Vec::new(), Vec::new());
    for item in items {
        let host = match host_of(&item) {
            "" => last.get(&item.id).map(String::as_str),
            host => Some(host),
        };
        match host {
            None => unknown.push(item),
            Some(host) if names.contains(host) => there.push(item),
            Some(_) => {}
        }
    }
    (there, unknown)
}

/// Identifies a VM across vaults: by its UUID or QMP socket, or by item name and disk paths.
fn identity(item: &Item) -> Vec<&str> {
    let Some(spec) = &item.spec else { return Vec::new() };
    match &spec.machine {
        Some(machine) if !machine.uuid.is_empty() => vec!["uuid", &machine.uuid],
        Some(machine) if !machine.offered => vec!["vm", &machine.qmp, &machine.provider],
        _ => {
            let mut disks: Vec<&str> = spec.disks.iter().map(|disk| disk.path.as_str()).collect();
            disks.sort_unstable();
            [&["disks", spec.name.as_str()], disks.as_slice()].concat()
        }
    }
}

/// Whether two items are the same VM, protected in two vaults.
fn is_same_machine(one: &Item, other: &Item) -> bool {
    vault_of(one) != vault_of(other) && identity(one) == identity(other)
}

/// Returns the points to restore and those to skip. A VM in several vaults gets only its newest point, because a duplicate VM is harmful.
fn once(all: Vec<RestoreCandidate>) -> (Vec<RestoreCandidate>, Vec<RestoreCandidate>) {
    let time = |back: &RestoreCandidate| back.point.time.parse::<Timestamp>().ok();
    let is_newest = |(at, one): (usize, &RestoreCandidate)| {
        let mut others = all.iter().enumerate();
        !others.any(|(other_at, other)| {
            // On equal times, the first point wins.
            is_same_machine(&one.item, &other.item) && (time(other), at) > (time(one), other_at)
        })
    };
    let stays: Vec<bool> = all.iter().enumerate().map(is_newest).collect();
    let mut stays = stays.into_iter();
    all.into_iter().partition(|_| stays.next().unwrap_or(true))
}

#[cfg(test)]
mod tests {
    use tresor_proto::v1::{AdminDisk, Attempt, ItemSpec, JobMachine, MachineSpec};

    use super::*;

    fn back(vault: &str, name: &str, uuid: &str, time: &str) -> RestoreCandidate {
        let machine = MachineSpec {
            uuid: uuid.to_owned(),
            ..MachineSpec::default()
        };
        let disk = AdminDisk {
            path: format!("/vm/{name}.raw"),
            ..AdminDisk::default()
        };
        let spec = ItemSpec {
            vault: vault.to_owned(),
            name: name.to_owned(),
            machine: Some(machine).filter(|_| !uuid.is_empty()),
            disks: Some(disk).filter(|_| uuid.is_empty()).into_iter().collect(),
            ..ItemSpec::default()
        };
        RestoreCandidate {
            item: Item {
                spec: Some(spec),
                ..Item::default()
            },
            point: Point {
                time: time.to_owned(),
                ..Point::default()
            },
        }
    }

    #[test]
    fn a_machine_in_two_vaults_comes_back_once_as_it_was_last() {
        let (early, late) = ("2026-03-10T12:00:00Z", "2026-03-10T12:00:00.5Z");
        let all = vec![
            back("main", "web", "7", early),
            back("archive", "web-copy", "7", late),
            back("main", "db", "8", early),
            back("main", "files", "", late),
            back("archive", "files", "", late),
            // Other disks that somebody once had at another name.
            back("archive", "old-files", "", early),
            // What is left of a former item.
            back("main", "old-db", "8", early),
        ];
        let (stay, go) = once(all.clone());
        assert_eq!(stay, [1, 2, 3, 5, 6].map(|at: usize| all[at].clone()));
        assert_eq!(go, [0, 4].map(|at: usize| all[at].clone()));
    }

    #[test]
    fn a_job_has_backed_up_what_has_its_point_whatever_became_of_the_others() {
        let machine = |item: &str, is_made: bool, worker: &str| JobMachine {
            item_id: item.to_owned(),
            is_made,
            worker: worker.to_owned(),
            ..JobMachine::default()
        };
        let attempt = |worker: &str| Attempt {
            worker: worker.to_owned(),
            ..Attempt::default()
        };
        let job = Job {
            kind: JobKind::Backup.word().to_owned(),
            state: String::from("failed"),
            machines: vec![
                machine("moved", true, "kvm-1"),
                machine("unsaid", true, ""),
                machine("failed", false, ""),
            ],
            attempts: vec![attempt("kvm-1"), attempt("kvm-2")],
            ..Job::default()
        };
        assert_eq!(backed_up(&job), [("moved", "kvm-1"), ("unsaid", "kvm-2")]);
        let alone = |state: &str| Job {
            item_id: String::from("web"),
            state: state.to_owned(),
            machines: Vec::new(),
            ..job.clone()
        };
        assert_eq!(backed_up(&alone("done")), [("web", "kvm-2")]);
        assert!(backed_up(&alone("running")).is_empty());
    }

    #[test]
    fn an_item_is_where_it_is_now_or_was_last_and_nobody_guesses() {
        let item = |id: &str, machine_at: &str| Item {
            id: id.to_owned(),
            machine_at: machine_at.to_owned(),
            ..Item::default()
        };
        let items = vec![
            item("here", "kvm-1"),
            item("moved", "kvm-2"),
            item("lost", ""),
            item("elsewhere", ""),
            item("adopted", ""),
        ];
        let last = [("moved", "kvm-1"), ("lost", "kvm-1"), ("elsewhere", "kvm-2")];
        let last = last.map(|(item, host)| (item.to_owned(), host.to_owned())).into();
        let names = BTreeSet::from([String::from("kvm-1")]);
        let (there, unknown) = on_host(items, &names, &last);
        let ids = |items: Vec<Item>| items.into_iter().map(|item| item.id).collect::<Vec<_>>();
        assert_eq!(ids(there), ["here", "lost"]);
        assert_eq!(ids(unknown), ["adopted"]);
    }
}
