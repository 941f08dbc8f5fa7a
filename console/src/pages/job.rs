//! The page of one job: progress, why it waits, its attempts with full errors, and its log.

use askama::Template;
use futures::future::join_all;
use futures::try_join;
use jiff::Timestamp;
use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::human;
use tresor_vocabulary::values::JobState;

use super::job_display::{Progress, job_url, place, progress, result, sign, subject, took};
use super::vaults::StatusBadge;
use crate::ask::RequestContext;
use crate::clock::Clock;
use crate::frame::{Frame, Section};
use crate::labels::{count, url};
use crate::reply::{PageError, Reply, page};

/// Most log bytes on a page. The page keeps the tail, which says why the job ended.
const LOG_MAX: usize = 48 << 10;
const MEBIBYTE: u64 = 1 << 20;

struct AttemptRow {
    number: u32,
    worker: String,
    started: String,
    took: String,
    sign: StatusBadge,
    failure: String,
    hint: String,
}

/// A restored disk's path, or an exported disk's address.
struct Disk {
    name: String,
    at: String,
    about: String,
}

/// One VM of a consistency group.
struct Machine {
    name: String,
    url: String,
    sign: StatusBadge,
    about: String,
}

struct Line {
    time: String,
    /// The CSS class for the log level.
    tone: &'static str,
    text: String,
}

struct Log {
    attempt: u32,
    /// The number of omitted lines. The command shows more.
    left_out: Option<String>,
    lines: Vec<Line>,
    summary: Vec<String>,
    why_none: String,
}

#[derive(Template)]
#[template(path = "job.html")]
struct Page {
    frame: Frame,
    id: u64,
    sign: StatusBadge,
    result: String,
    progress: Option<Progress>,
    /// Whether the job continues after the console exits.
    goes_on: bool,
    because: Vec<String>,
    warnings: Vec<String>,
    item: String,
    item_url: String,
    point_url: String,
    vault: String,
    vault_url: String,
    place: String,
    created: String,
    tried: Vec<AttemptRow>,
    disks: Vec<Disk>,
    machines: Vec<Machine>,
    log: Option<Log>,
    log_url: String,
    command: String,
    /// The bandwidth limit in MiB/s; empty if unlimited.
    limit: String,
    can_end: bool,
    can_retry: bool,
    end_why: Option<String>,
    retry_why: Option<String>,
    limit_why: Option<String>,
}

fn tried(attempt: &v1::Attempt, clock: &Clock) -> AttemptRow {
    let sign = match (attempt.ended.as_str(), attempt.failure.as_str()) {
        ("", "") => StatusBadge {
            icon: "jobs",
            tone: "",
            word: String::from("running"),
        },
        (_, "") => StatusBadge::good("done"),
        _ => StatusBadge::bad("failed"),
    };
    AttemptRow {
        number: attempt.number,
        worker: attempt.worker.clone(),
        started: clock.short(&attempt.started),
        took: took(Some(attempt)),
        sign,
        failure: clock.sentence(&attempt.failure),
        hint: attempt.hint.clone(),
    }
}

fn disks(job: &v1::Job) -> Vec<Disk> {
    let written = job.report.iter().flat_map(|report| &report.disks);
    let written = written.filter(|disk| !disk.path.is_empty()).map(|disk| Disk {
        name: disk.name.clone(),
        at: disk.path.clone(),
        about: format!(
            "{}, {} written, {} unchanged",
            human::size(disk.size),
            human::size(disk.bytes_written),
            human::size(disk.bytes_equal)
        ),
    });
    let served = job.served.iter().map(|disk| Disk {
        name: disk.name.clone(),
        at: disk.address.clone(),
        about: human::size(disk.size),
    });
    written.chain(served).collect()
}

/// Each VM of a group backup, and whether its point exists yet.
async fn machines(ask: &RequestContext, job: &v1::Job) -> Result<Vec<Machine>, PageError> {
    let items = job.machines.iter().map(|machine| {
        ask.api.get_item(v1::GetItemRequest {
            name: machine.item_id.clone(),
            vault: String::new(),
        })
    });
    let mut machines = Vec::with_capacity(job.machines.len());
    for (machine, item) in job.machines.iter().zip(join_all(items).await) {
        let name = match item {
            Ok(item) => item.spec.unwrap_or_default().name,
            // The item was just removed.
            Err(PageError::Missing(_)) => machine.item_id.clone(),
            Err(trouble) => return Err(trouble),
        };
        let counts = machine.counts.unwrap_or_default();
        machines.push(Machine {
            name,
            url: url("/item", &[("name", &machine.item_id)]),
            sign: match machine.is_made {
                true => StatusBadge::good("point created"),
                false => StatusBadge {
                    icon: "never",
                    tone: "soft",
                    word: String::from("no point yet"),
                },
            },
            about: match counts.bytes_logical {
                0 => String::new(),
                size => format!("{} new of {}", human::size(counts.bytes_new), human::size(size)),
            },
        });
    }
    Ok(machines)
}

/// The log of the newest attempt that has one.
fn log(log: v1::JobLog, clock: &Clock) -> Option<Log> {
    let newest = log.attempts.into_iter().next_back()?;
    let number = newest.attempt.map_or(0, |attempt| attempt.number);
    let found = newest.log.unwrap_or_default();
    let all: Vec<v1::LogLine> = found.first.into_iter().chain(found.last).collect();
    let mut room = LOG_MAX;
    let fit = all.iter().rev().take_while(|line| {
        let fits = room.checked_sub(line.text.len() + 80);
        room = fits.unwrap_or(0);
        fits.is_some()
    });
    let fit = fit.count();
    let missing = found.left_out + (all.len() - fit) as u64;
    let line = |line: &v1::LogLine| Line {
        time: Timestamp::from_millisecond(line.time_ms)
            .map_or_else(|_| String::new(), |at| clock.second(&at.to_string())),
        tone: match line.level.as_str() {
            "error" => "bad",
            "warn" => "warn",
            _ => "soft",
        },
        text: line.text.clone(),
    };
    Some(Log {
        attempt: number,
        left_out: (missing > 0).then(|| count(missing)),
        lines: all[all.len() - fit..].iter().map(line).collect(),
        summary: found.summary,
        why_none: clock.sentence(&newest.why_none),
    })
}

/// A job's current bandwidth limit in MiB/s.
fn limit_of(limits: &[v1::LimitRow], id: u64) -> String {
    let own = limits
        .iter()
        .find(|row| row.subject.as_ref().is_some_and(|subject| subject.job == id));
    let now = own.and_then(|row| row.now.as_ref());
    let bytes = now.and_then(|now| now.upload.or(now.download));
    bytes.map_or_else(String::new, |bytes| (bytes / MEBIBYTE).max(1).to_string())
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let number = ask.fields.number("id");
    let id = number.ok_or_else(|| PageError::Missing(String::from("the URL has no job id")))?;
    let explain = v1::ExplainRequest {
        kind: String::from("job"),
        name: id.to_string(),
    };
    let (job, explained, limits) = try_join!(
        ask.api.get_job(v1::GetJobRequest { id }),
        ask.api.explain(explain),
        async {
            match ask.frame.who.is_limited {
                true => Ok(Default::default()),
                false => ask.api.list_limits(v1::ListLimitsRequest {}).await,
            }
        }
    )?;
    let machines = machines(&ask, &job).await?;
    let clock = &ask.frame.clock;
    let log = match ask.fields.is("log", "1") {
        true => log(ask.api.get_job_log(v1::GetJobLogRequest { id }).await?, clock),
        false => None,
    };
    let is_open = job.is_open();
    let command = match is_open {
        true => format!("tresor job watch {id}"),
        false => format!("tresor job show {id} --log"),
    };
    page(&Page {
        id,
        sign: sign(&job),
        result: result(&job, clock),
        progress: progress(&job, ask.now),
        goes_on: is_open && !ask.frame.home.is_some_and(|home| home.is_brief),
        because: explained
            .because
            .iter()
            .map(|sentence| clock.sentence(sentence))
            .collect(),
        warnings: job.report.iter().flat_map(|report| report.warnings.clone()).collect(),
        item_url: url("/item", &[("name", &job.item_id)]),
        point_url: match job.point.as_str() {
            "" => String::new(),
            point => url("/item", &[("name", &job.item_id), ("point", point)]),
        },
        vault_url: url("/vault", &[("name", &job.vault)]),
        place: place(&job),
        created: clock.full(&job.created),
        tried: job.attempts.iter().rev().map(|attempt| tried(attempt, clock)).collect(),
        disks: disks(&job),
        machines,
        log,
        log_url: url("/job", &[("id", &id.to_string()), ("log", "1")]),
        command,
        limit: limit_of(&limits.limits, id),
        can_end: is_open && !job.cancel_requested,
        can_retry: job.state().is_some_and(JobState::can_retry),
        end_why: ask.frame.who.may("CancelJob"),
        retry_why: ask.frame.who.may("RetryJob"),
        limit_why: ask.frame.who.may("SetLimit"),
        frame: {
            let title = format!("{} of {}", crate::labels::job_kind(&job.kind), subject(&job));
            ask.frame.titled(title, Section::Jobs)
        },
        item: if job.item_id.is_empty() {
            String::new()
        } else {
            job.item
        },
        vault: job.vault,
    })
}

fn id_of(ask: &RequestContext) -> Result<u64, PageError> {
    let id = ask.fields.number("id");
    id.ok_or_else(|| PageError::Missing(String::from("the form has no job id")))
}

pub(crate) async fn cancel(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::CancelJobRequest {
        idempotency_key: ask.key()?,
        id: id_of(&ask)?,
    };
    let job = ask.api.cancel_job(request).await?;
    Ok(Reply::Go(job_url(&job)))
}

pub(crate) async fn retry(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::RetryJobRequest {
        idempotency_key: ask.key()?,
        id: id_of(&ask)?,
    };
    let job = ask.api.retry_job(request).await?;
    Ok(Reply::Go(job_url(&job)))
}

/// Sets or removes a job's bandwidth limit.
pub(crate) async fn limit(ask: RequestContext) -> Result<Reply, PageError> {
    let id = id_of(&ask)?;
    let subject = Some(v1::LimitSubject {
        job: id,
        ..v1::LimitSubject::default()
    });
    let back = Reply::Go(url("/job", &[("id", &id.to_string())]));
    let text = ask.fields.get("most").trim();
    if text.is_empty() {
        let request = v1::RemoveLimitRequest {
            idempotency_key: ask.key()?,
            subject,
            ..v1::RemoveLimitRequest::default()
        };
        return match ask.api.remove_limit(request).await {
            // The job had no limit.
            Ok(_) | Err(PageError::Missing(_)) => Ok(back),
            Err(trouble) => Err(trouble),
        };
    }
    let most = text.parse::<u64>().ok().filter(|most| *most > 0);
    let most = most.and_then(|most| most.checked_mul(MEBIBYTE)).ok_or_else(|| {
        let why = format!("{text:?} is not a valid bandwidth in MiB/s");
        PageError::refused(Kind::Invalid, why, "go back, and enter a number above 0")
    })?;
    let request = v1::SetLimitRequest {
        idempotency_key: ask.key()?,
        subject,
        rule: Some(v1::LimitRule {
            upload: Some(most),
            download: Some(most),
            ..v1::LimitRule::default()
        }),
    };
    ask.api.set_limit(request).await?;
    Ok(back)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::pages::job_display::tests::running;
    use crate::testing::{Cluster, assert_harmless, drawn, frame};

    fn failed(name: &str) -> v1::Job {
        let attempt = v1::Attempt {
            number: 1,
            worker: String::from("kvm-1"),
            started: String::from("2026-12-21T01:30:00Z"),
            ended: String::from("2026-12-21T01:31:05Z"),
            failure: format!("disk root of {name} is gone since 2026-12-21T01:30:00Z"),
            hint: name.to_owned(),
            ..v1::Attempt::default()
        };
        v1::Job {
            state: String::from("failed"),
            attempts: vec![attempt],
            ended: String::from("2026-12-21T01:31:05Z"),
            item_id: String::from("a1"),
            ..running(name)
        }
    }

    async fn html(cluster: &Cluster, fields: &str) -> String {
        match show(cluster.ask(fields)).await.unwrap() {
            Reply::Page(html) => html,
            _ => panic!("it is a page"),
        }
    }

    #[tokio::test]
    async fn a_failed_job_says_all_of_its_error_and_can_be_tried_again() {
        let cluster = Cluster::new().answers("GetJob", &failed("web"));
        let page = html(&cluster, "id=812").await;
        for part in [
            "disk root of web is gone since 02:30",
            "1 min 05 s",
            "/job/retry",
            "tresor job show 812 --log",
        ] {
            assert!(page.contains(part), "{part} is missing in {page}");
        }
        assert!(!page.contains("/job/cancel"));
    }

    #[tokio::test]
    async fn a_running_job_goes_on_without_the_page() {
        let cluster = Cluster::new().answers("GetJob", &running("web"));
        let page = html(&cluster, "id=812").await;
        assert!(page.contains("You can close this page") && page.contains("/job/cancel"));
        let asked = cancel(cluster.ask("id=812&key=000102030405060708090a0b0c0d0e0f")).await;
        assert!(matches!(asked, Ok(Reply::Go(_))));
        assert_eq!(cluster.asked::<v1::CancelJobRequest>("CancelJob")[0].id, 812);
        assert!(matches!(show(cluster.ask("id=x")).await, Err(PageError::Missing(_))));
    }

    #[tokio::test]
    async fn a_backup_of_several_machines_tells_which_have_their_point() {
        let machine = |id: &str, is_made: bool| v1::JobMachine {
            item_id: id.to_owned(),
            is_made,
            counts: is_made.then(|| v1::JobCounts {
                bytes_new: 3 << 30,
                bytes_logical: 61 << 30,
                ..v1::JobCounts::default()
            }),
            ..v1::JobMachine::default()
        };
        let job = v1::Job {
            machines: vec![machine("a1", true), machine("a2", false)],
            ..running("app, db")
        };
        let cluster = Cluster::new().answers("GetJob", &job);
        let page = html(&cluster, "id=812").await;
        for part in [
            "/item?name=a2",
            "point created",
            "3.0 GiB new of 61.0 GiB",
            "no point yet",
        ] {
            assert!(page.contains(part), "{part} is missing in {page}");
        }
    }

    #[tokio::test]
    async fn a_job_can_be_slowed_down_and_let_go() {
        let key = "id=812&key=000102030405060708090a0b0c0d0e0f";
        let row = v1::LimitRow {
            subject: Some(v1::LimitSubject {
                job: 812,
                ..v1::LimitSubject::default()
            }),
            now: Some(v1::LimitRule {
                upload: Some(50 << 20),
                ..v1::LimitRule::default()
            }),
            ..v1::LimitRow::default()
        };
        let limits = v1::ListLimitsResponse { limits: vec![row] };
        let cluster = Cluster::new()
            .answers("GetJob", &running("web"))
            .answers("ListLimits", &limits);
        assert!(html(&cluster, "id=812").await.contains("name=\"most\" value=\"50\""));
        assert!(limit(cluster.ask(&format!("{key}&most=20"))).await.is_ok());
        let set: Vec<v1::SetLimitRequest> = cluster.asked("SetLimit");
        assert_eq!(set[0].rule.clone().unwrap().download, Some(20 << 20));
        assert!(limit(cluster.ask(&format!("{key}&most="))).await.is_ok());
        assert_eq!(cluster.asked::<v1::RemoveLimitRequest>("RemoveLimit").len(), 1);
        for wrong in ["0", "fast", "-1", "99999999999999999999"] {
            assert!(
                limit(cluster.ask(&format!("{key}&most={wrong}"))).await.is_err(),
                "{wrong}"
            );
        }
    }

    #[test]
    fn the_end_of_a_long_log_is_shown() {
        let line = |at: i64| v1::LogLine {
            time_ms: 1_797_818_400_000 + at,
            level: String::from("warn"),
            text: format!("{at} {}", "x".repeat(1000)),
        };
        let attempt = v1::JobAttemptLog {
            log: Some(v1::AttemptLog {
                first: (0..64).map(line).collect(),
                left_out: 1000,
                last: (64..256).map(line).collect(),
                ..v1::AttemptLog::default()
            }),
            ..v1::JobAttemptLog::default()
        };
        let log_of = |attempts| {
            let all = v1::JobLog {
                attempts,
                ..v1::JobLog::default()
            };
            log(all, &frame().clock)
        };
        let shown = log_of(vec![attempt]).unwrap();
        assert!(shown.lines.last().unwrap().text.starts_with("255 "));
        assert!((30..60).contains(&shown.lines.len()), "{}", shown.lines.len());
        assert_eq!(shown.left_out, Some(count(1256 - shown.lines.len() as u64)));
        assert!(log_of(Vec::new()).is_none());
    }

    #[test]
    fn names_stay_text() {
        assert_harmless(|name| {
            let report = v1::Report {
                warnings: vec![name.to_owned()],
                disks: vec![v1::DiskReport {
                    name: name.to_owned(),
                    path: name.to_owned(),
                    ..v1::DiskReport::default()
                }],
                ..v1::Report::default()
            };
            let job = v1::Job {
                vault: name.to_owned(),
                report: Some(report),
                ..failed(name)
            };
            drawn(async {
                let cluster = Cluster::new().answers("GetJob", &job);
                show(cluster.ask("id=812")).await
            })
        });
    }
}
