//! The job list: running, queued and ended jobs.

use askama::Template;
use futures::future::join_all;
use tresor_proto::v1;
use tresor_vocabulary::values::JobState;

use super::job_display::{Progress, job_url, place, progress, result, sign, subject, took};
use super::paging::{ROWS, links, token};
use super::vaults::StatusBadge;
use crate::ask::{Fields, RequestContext};
use crate::clock::Clock;
use crate::frame::{Frame, Section};
use crate::labels::{count, url};
use crate::reply::{PageError, Reply, page};

/// Query fields that paging preserves.
const KEPT: [&str; 5] = ["q", "state", "kind", "item", "vault"];
/// So many of the oldest waiting jobs show their reason. Each costs the leader a pass over all workers.
const EXPLAINED: usize = 10;

struct Chip {
    text: &'static str,
    count: Option<String>,
    url: String,
    is_on: bool,
}

struct Row {
    id: u64,
    subject: String,
    url: String,
    kind: String,
    place: String,
    sign: StatusBadge,
    progress: Option<Progress>,
    result: String,
    when: String,
    took: String,
    can_end: bool,
}

#[derive(Template)]
#[template(path = "jobs.html")]
struct Page {
    frame: Frame,
    text: String,
    /// Filters that the search form preserves.
    kept: Vec<(&'static str, String)>,
    /// Active filters, each with the URL that removes it.
    only: Vec<(String, String)>,
    chips: Vec<Chip>,
    /// Why the oldest listed queued job has not started.
    waits: Vec<String>,
    rows: Vec<Row>,
    back: String,
    next: String,
    /// The start of the retained job history; empty if it is complete.
    forgotten: String,
    end_why: Option<String>,
}

fn chips(fields: &Fields, list: &v1::ListJobsResponse) -> Vec<Chip> {
    let chip = |text, state: &str, number: Option<u64>| Chip {
        text,
        count: number.map(count),
        url: {
            let mut kept: Vec<(&str, &str)> = KEPT.iter().map(|name| (*name, fields.get(name))).collect();
            kept.retain(|(name, _)| *name != "state");
            kept.push(("state", state));
            url("/jobs", &kept)
        },
        is_on: fields.get("state") == state,
    };
    vec![
        chip("All", "", None),
        chip("Running", "running", Some(list.running)),
        chip("Waiting", "queued", Some(list.queued)),
        chip("Failed in 24 hours", "failed", Some(list.failed)),
    ]
}

fn row(job: &v1::Job, ask: &RequestContext) -> Row {
    let clock: &Clock = &ask.frame.clock;
    let time = if job.ended.is_empty() { &job.created } else { &job.ended };
    Row {
        id: job.id,
        subject: subject(job),
        url: job_url(job),
        kind: crate::labels::job_kind(&job.kind).to_owned(),
        place: place(job),
        sign: sign(job),
        progress: progress(job, ask.now),
        result: result(job, clock),
        when: clock.short(time),
        took: took(job.attempts.last()),
        can_end: job.is_open() && !job.cancel_requested,
    }
}

async fn because(ask: &RequestContext, id: u64) -> Vec<String> {
    let request = v1::ExplainRequest {
        kind: String::from("job"),
        name: id.to_string(),
    };
    // The job may have started meanwhile, so ignore errors.
    let because = ask.api.explain(request).await.unwrap_or_default().because;
    because
        .iter()
        .map(|sentence| ask.frame.clock.sentence(sentence))
        .collect()
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let fields = &ask.fields;
    let text = |name: &str| fields.get(name).trim().to_owned();
    let request = v1::ListJobsRequest {
        page_size: ROWS,
        page_token: token(fields),
        item: text("item"),
        vault: text("vault"),
        state: text("state"),
        text: text("q"),
        kind: text("kind"),
        count: true,
    };
    let list = ask.api.list_jobs(request).await?;
    let (back, next) = links(fields, "/jobs", &KEPT, &list.next_page_token);
    let mut rows: Vec<Row> = list.jobs.iter().map(|job| row(job, &ask)).collect();
    let queued = rows
        .iter_mut()
        .zip(&list.jobs)
        .rev()
        .filter(|(row, job)| job.state() == Some(JobState::Queued) && row.result.is_empty());
    join_all(queued.take(EXPLAINED).map(|(row, _)| async {
        row.result = because(&ask, row.id).await.into_iter().next().unwrap_or_default();
    }))
    .await;
    let waits = match list.jobs.last() {
        Some(job) if JobState::of(fields.get("state")) == Some(JobState::Queued) => because(&ask, job.id).await,
        _ => Vec::new(),
    };
    let only = ["kind", "item", "vault"]
        .into_iter()
        .filter(|name| !fields.get(name).is_empty());
    let without = |name: &str| {
        let mut kept: Vec<(&str, &str)> = KEPT.iter().map(|name| (*name, fields.get(name))).collect();
        kept.retain(|(known, _)| *known != name);
        url("/jobs", &kept)
    };
    page(&Page {
        text: text("q"),
        kept: KEPT[1..].iter().map(|name| (*name, text(name))).collect(),
        only: only
            .map(|name| (format!("{name} {}", text(name)), without(name)))
            .collect(),
        chips: chips(fields, &list),
        waits,
        rows,
        forgotten: match (next.as_str(), list.forgotten_before.as_str()) {
            ("", before) if !before.is_empty() => ask.frame.clock.short(before),
            _ => String::new(),
        },
        back,
        next,
        end_why: ask.frame.who.may("CancelJob"),
        frame: ask.frame.titled("Jobs", Section::Jobs),
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::pages::job_display::tests::running;
    use crate::testing::{Cluster, assert_harmless, drawn};

    async fn html(cluster: &Cluster, fields: &str) -> String {
        match show(cluster.ask(fields)).await.unwrap() {
            Reply::Page(html) => html,
            _ => panic!("it is a page"),
        }
    }

    #[tokio::test]
    async fn what_runs_says_how_far_it_is_and_can_be_ended() {
        let list = v1::ListJobsResponse {
            jobs: vec![running("ledger")],
            next_page_token: String::from("t1"),
            running: 14,
            queued: 37,
            failed: 9,
            ..v1::ListJobsResponse::default()
        };
        let cluster = Cluster::new().answers("ListJobs", &list);
        let page = html(&cluster, "state=running&q=led").await;
        for part in [
            "value=\"25\"",
            "about 5 min left",
            "on kvm-31",
            "Waiting <span class=\"soft\">37</span>",
            "/jobs?q=led&amp;state=running&amp;page=t1",
            "action=\"/job/cancel\"",
        ] {
            assert!(page.contains(part), "{part} is missing in {page}");
        }
    }

    #[tokio::test]
    async fn what_waits_says_why() {
        let queued = v1::Job {
            state: String::from("queued"),
            ..running("web")
        };
        let list = v1::ListJobsResponse {
            jobs: vec![queued],
            ..v1::ListJobsResponse::default()
        };
        let explained = v1::ExplainResponse {
            because: vec![String::from("Vault main is limited to 4 jobs at a time.")],
            ..v1::ExplainResponse::default()
        };
        let cluster = Cluster::new().answers("ListJobs", &list).answers("Explain", &explained);
        assert!(html(&cluster, "state=queued").await.contains("limited to 4 jobs"));
        let all = html(&cluster, "").await;
        assert!(all.contains("limited to 4 jobs") && !all.contains("Oldest waiting") && all.contains("backup 812"));
    }

    #[test]
    fn names_stay_text() {
        assert_harmless(|name| {
            let job = v1::Job {
                vault: name.to_owned(),
                stage: name.to_owned(),
                worker: name.to_owned(),
                ..running(name)
            };
            let list = v1::ListJobsResponse {
                jobs: vec![job],
                ..v1::ListJobsResponse::default()
            };
            let fields = url("", &[("q", name), ("item", name), ("state", "queued")]);
            drawn(async {
                let cluster = Cluster::new().answers("ListJobs", &list);
                show(cluster.ask(fields.trim_start_matches('?'))).await
            })
        });
    }
}
