//! The cluster page: coordinators, workers and limits.

use askama::Template;
use futures::try_join;
use tresor_proto::v1;
use tresor_vocabulary::human;
use tresor_vocabulary::values::{CoordinatorRole, WorkerState};

use super::paging::{ROWS, links, token};
use super::vaults::StatusBadge;
use crate::ask::RequestContext;
use crate::frame::{Frame, Section};
use crate::labels::{many, url};
use crate::pickers::{Select, vault_names};
use crate::reply::{PageError, Reply, page};

/// Clock skew against the leader above which the page warns.
const CLOCK_MS: i64 = 60_000;

struct Coordinator {
    name: String,
    address: String,
    sign: StatusBadge,
}

pub(super) struct Worker {
    pub(super) name: String,
    pub(super) url: String,
    pub(super) host: String,
    pub(super) region: String,
    pub(super) sign: StatusBadge,
    pub(super) jobs: String,
    pub(super) items: Option<String>,
    pub(super) version: String,
    /// A warning about clock skew; may be empty.
    pub(super) why: String,
}

struct Limit {
    of: String,
    rates: String,
    jobs: String,
}

#[derive(Template)]
#[template(path = "cluster.html")]
struct Page {
    frame: Frame,
    coordinators: Vec<Coordinator>,
    /// How many coordinators may fail, as a sentence.
    spare: String,
    workers: Vec<Worker>,
    back: String,
    next: String,
    limits: Vec<Limit>,
    limited_store: Select,
    zone: Select,
    join_why: Option<String>,
}

fn clock_is_off(clock_ms: i64) -> String {
    let direction = if clock_ms < 0 { "behind" } else { "ahead" };
    match clock_ms.unsigned_abs() {
        off if off > CLOCK_MS.unsigned_abs() => format!("its clock is {} {direction}", human::elapsed(off)),
        _ => String::new(),
    }
}

fn coordinator(row: v1::Coordinator) -> Coordinator {
    let sign = match (row.reachable, row.leader, clock_is_off(row.clock_ms)) {
        (false, ..) => StatusBadge::bad("unreachable"),
        (true, _, off) if !off.is_empty() => StatusBadge::warn(off),
        (true, true, _) => StatusBadge::good("leader"),
        (true, false, _) => StatusBadge::good("ok"),
    };
    Coordinator {
        name: row.name,
        address: row.address,
        sign,
    }
}

/// How many coordinators may fail before the cluster loses its quorum.
fn spare(coordinators: &[v1::Coordinator]) -> String {
    let voters = coordinators
        .iter()
        .filter(|row| row.role() == Some(CoordinatorRole::Voter));
    let (all, there) = (voters.clone().count(), voters.filter(|row| row.reachable).count());
    let spare = there.saturating_sub(all / 2 + 1);
    match (all, spare) {
        (1, _) => {
            String::from("No high availability: if this coordinator fails, the cluster stops until it is recovered.")
        }
        (_, 0) => String::from("If one more fails, the cluster loses its quorum and stops."),
        (_, 1) => String::from("The cluster tolerates 1 failure."),
        (_, spare) => format!("The cluster tolerates {spare} failures."),
    }
}

pub(super) fn worker(row: v1::Worker) -> Worker {
    let faults = row.faults.iter().map(|fault| format!("{}: {}", fault.kind, fault.why));
    let off = Some(clock_is_off(row.clock_ms)).filter(|off| !off.is_empty());
    let maintenance = (row.maintenance > 0).then(|| String::from("runs maintenance"));
    let ephemeral = row.ephemeral.then(|| String::from("ephemeral"));
    let why = faults
        .chain(off)
        .chain(maintenance)
        .chain(ephemeral)
        .chain(row.trust.as_ref().and_then(v1::Trust::limits))
        .collect::<Vec<_>>()
        .join("; ");
    Worker {
        url: url("/worker", &[("name", &row.name)]),
        sign: match row.state() {
            Some(WorkerState::Ready) => StatusBadge::good("ready"),
            Some(WorkerState::Faulty) => StatusBadge::bad("faulty"),
            Some(WorkerState::Silent) => StatusBadge::bad(format!("offline for {}", human::elapsed(row.silent_ms))),
            Some(WorkerState::Drained | WorkerState::Joined) | None => StatusBadge::warn(&row.state),
        },
        jobs: match row.no_jobs {
            true => String::from("index only"),
            false => format!("{} of {}", row.running.saturating_sub(row.maintenance), row.permits),
        },
        // The items that an offline worker reaches are unknown.
        items: row
            .items
            .filter(|_| row.state() != Some(WorkerState::Silent))
            .map(|items| many(items, "item")),
        why,
        name: row.name,
        host: row.host,
        region: row.region,
        version: row.version,
    }
}

fn limit(row: v1::LimitRow) -> Limit {
    let subject = row.subject.unwrap_or_default();
    let of = match (&*subject.store, &*subject.worker, &*subject.host) {
        ("", "", "") => format!("job {}", subject.job),
        ("", "", host) => format!("host {host}"),
        ("", worker, _) => format!("worker {worker}"),
        (store, ..) => format!("store {}", human::url(store)),
    };
    let now = row.now.unwrap_or_default();
    let bytes = |word: &str, bytes: Option<u64>| bytes.map(|bytes| format!("{word} {}/s", human::size(bytes)));
    let rates = [
        now.concurrency
            .map(|jobs| format!("{} at a time", many(jobs.into(), "job"))),
        bytes("upload", now.upload),
        bytes("download", now.download),
        now.requests.map(|requests| format!("{requests} requests/s")),
    ];
    let rates: Vec<String> = rates.into_iter().flatten().collect();
    Limit {
        of,
        rates: match rates.as_slice() {
            [] => String::from("unlimited at this hour"),
            rates => rates.join(", "),
        },
        jobs: many(row.jobs, "job"),
    }
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::ListWorkersRequest {
        page_size: ROWS,
        page_token: token(&ask.fields),
    };
    let (coordinators, workers, limits) = try_join!(
        ask.api.list_coordinators(v1::ListCoordinatorsRequest {}),
        ask.api.list_workers(request),
        ask.api.list_limits(v1::ListLimitsRequest {})
    )?;
    let vaults = vault_names(&ask).await?;
    let (back, next) = links(&ask.fields, "/cluster", &[], &workers.next_page_token);
    page(&Page {
        spare: spare(&coordinators.coordinators),
        coordinators: coordinators.coordinators.into_iter().map(coordinator).collect(),
        workers: workers.workers.into_iter().map(worker).collect(),
        limits: limits.limits.into_iter().map(limit).collect(),
        limited_store: Select::new("Store of vault", "store", "").names(vaults),
        zone: Select::new("Zone of the cluster", "zone", &ask.frame.cluster_zone).zones(),
        join_why: ask.frame.who.may("CreateJoinToken"),
        frame: ask.frame.titled("Cluster", Section::Cluster),
        back,
        next,
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::testing::{assert_harmless, frame};

    fn voter(name: &str, reachable: bool) -> v1::Coordinator {
        v1::Coordinator {
            name: name.to_owned(),
            role: String::from("voter"),
            reachable,
            ..v1::Coordinator::default()
        }
    }

    #[test]
    fn names_stay_text() {
        assert_harmless(|name| {
            let text = || name.to_owned();
            let row = v1::Worker {
                name: text(),
                host: text(),
                region: text(),
                version: text(),
                state: text(),
                items: Some(2),
                ..v1::Worker::default()
            };
            let subject = v1::LimitSubject {
                worker: text(),
                ..v1::LimitSubject::default()
            };
            let page = Page {
                limited_store: Select::new("Store", "store", name),
                zone: Select::new("Zone", "zone", name),
                frame: frame(),
                coordinators: vec![coordinator(voter(name, true))],
                spare: String::new(),
                workers: vec![worker(row)],
                back: String::new(),
                next: String::new(),
                limits: vec![limit(v1::LimitRow {
                    subject: Some(subject),
                    ..v1::LimitRow::default()
                })],
                join_why: None,
            };
            page.render().unwrap()
        });
    }

    #[test]
    fn a_page_says_how_many_coordinators_may_be_lost() {
        let three = |last| [voter("c1", true), voter("c2", true), voter("c3", last)];
        assert_eq!(spare(&three(true)), "The cluster tolerates 1 failure.");
        assert!(spare(&three(false)).starts_with("If one more fails"));
        assert!(spare(&[voter("c1", true)]).starts_with("No high availability"));
    }
}
