//! Shows and downloads the protection, recovery, capacity and audit reports.

use askama::Template;
use axum::body::Body;
use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;

use crate::ask::RequestContext;
use crate::frame::{Frame, Section};
use crate::reply::{PageError, Reply, page};
use crate::report::page::Page as Report;
use crate::report::window::{Window, end_of_second, read};
use crate::report::{Head, audit, capacity, csv, html, protection, recovery};

/// Rows per call.
const ROWS: u32 = 1000;

#[derive(Template)]
#[template(path = "reports.html")]
struct Page {
    frame: Frame,
    vaults: Vec<String>,
    /// Name, title and description.
    reports: [(&'static str, &'static str, &'static str); 4],
    audit_why: Option<String>,
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let vaults = ask.api.list_vaults(v1::ListVaultsRequest::default()).await?;
    page(&Page {
        vaults: vaults.vaults.into_iter().map(|vault| vault.name).collect(),
        reports: [
            (
                "protection",
                "Protection",
                "Was everything backed up, and what RPO did each item achieve?",
            ),
            (
                "recovery",
                "Recovery",
                "Which items have booted from their backups, and how long did that take?",
            ),
            (
                "capacity",
                "Capacity",
                "How much space do backups take, and how fast does that grow?",
            ),
            ("audit", "Audit", "Who did what, and is the audit trail intact?"),
        ],
        audit_why: ask.frame.who.may("ListAudit"),
        frame: ask.frame.titled("Reports", Section::Reports),
    })
}

/// Calls `$take` for each row of a list, page by page. Evaluates to the last answer without its rows.
macro_rules! each {
    ($ask:expr, $list:ident($request:expr).$rows:ident, |$row:ident| $take:expr) => {{
        let mut request = $request;
        loop {
            let mut list = $ask.api.$list(request.clone()).await?;
            for $row in std::mem::take(&mut list.$rows) {
                $take;
            }
            if list.next_page_token.is_empty() {
                break list;
            }
            request.page_token = list.next_page_token;
        }
    }};
}

pub(crate) async fn save(ask: RequestContext) -> Result<Reply, PageError> {
    let fields = &ask.fields;
    let given = |name: &str| Some(fields.get(name)).filter(|text| !text.is_empty());
    let days = fields.number("days").and_then(|days| u32::try_from(days).ok());
    let window = Window::new(given("since"), given("until"), days, ask.now);
    let window = window.map_err(|why| PageError::refused(Kind::Invalid, why, "choose another time range"))?;
    let name = match fields.get("report") {
        "protection" => "protection",
        "recovery" => "recovery",
        "capacity" => "capacity",
        "audit" => "audit",
        _ => return Err(PageError::Missing(String::from("there is no such report"))),
    };
    let mut head = Head {
        report: name,
        made: end_of_second(ask.now).to_string(),
        source: match ask.frame.home {
            Some(_) => String::from("home"),
            None => format!("cluster {}", ask.frame.cluster),
        },
        window,
        vault: given("vault").map(str::to_owned),
        policy: None,
        labels: Vec::new(),
        notes: Vec::new(),
    };
    let report = match name {
        "protection" => of_protection(&ask, &mut head).await?,
        "recovery" => {
            let mut report = recovery::Recovery::new(head.clone());
            each!(ask, list_items(items_of(&head)).items, |item| report.item(item));
            report.page()
        }
        "capacity" => of_capacity(&ask, &mut head).await?,
        _ => of_audit(&ask, &mut head).await?,
    };
    let (kind, ending, text) = match fields.get("format") {
        "page" => return Ok(Reply::Page(html::draw_for_console(&report))),
        // The main table is the last one.
        "csv" => (
            "text/csv; charset=utf-8",
            "csv",
            report.grids().last().map(csv::draw).unwrap_or_default(),
        ),
        _ => ("text/html; charset=utf-8", "html", html::draw(&report)),
    };
    let day = head.made.get(..10).unwrap_or_default().to_owned();
    Ok(Reply::File {
        name: format!("tresor-{name}-{day}.{ending}"),
        kind,
        body: Body::from(text),
    })
}

fn items_of(head: &Head) -> v1::ListItemsRequest {
    v1::ListItemsRequest {
        page_size: ROWS,
        vault: head.vault.clone().unwrap_or_default(),
        ..v1::ListItemsRequest::default()
    }
}

/// Reads all jobs. Adds a note if the retained history does not cover the window.
async fn each_job(ask: &RequestContext, head: &mut Head, mut take: impl FnMut(v1::Job)) -> Result<(), PageError> {
    let request = v1::ListJobsRequest {
        page_size: ROWS,
        vault: head.vault.clone().unwrap_or_default(),
        ..v1::ListJobsRequest::default()
    };
    let last = each!(ask, list_jobs(request).jobs, |job| take(job));
    let before = last.forgotten_before;
    if read(&before).is_some_and(|before| before > head.window.since) {
        head.notes.push(format!(
            "The cluster no longer remembers jobs that ended before {before}. So the report does not count them, and times without a newer point may look too long."
        ));
    }
    Ok(())
}

async fn of_protection(ask: &RequestContext, head: &mut Head) -> Result<Report, PageError> {
    let mut fold = protection::Fold::new(head.window, ask.now);
    let vaults = v1::ListVaultsRequest {
        page_size: ROWS,
        ..v1::ListVaultsRequest::default()
    };
    each!(
        ask,
        list_vaults(vaults).vaults,
        |vault| if head.vault.as_ref().is_none_or(|name| *name == vault.name) {
            fold.vault(&vault);
        }
    );
    each!(ask, list_items(items_of(head)).items, |item| fold.item(item));
    let points = v1::ListPointsRequest {
        page_size: ROWS,
        vault: head.vault.clone().unwrap_or_default(),
        hidden: true,
        ..v1::ListPointsRequest::default()
    };
    each!(ask, list_points(points).points, |point| fold.point(&point));
    each_job(ask, head, |job| fold.job(job)).await?;
    Ok(fold.finish(head.clone()).page())
}

async fn of_capacity(ask: &RequestContext, head: &mut Head) -> Result<Report, PageError> {
    let mut fold = capacity::Fold::new(head.window, None, false);
    let is_meant = |vault: &v1::Vault| head.vault.as_ref().is_none_or(|name| *name == vault.name);
    let vaults = v1::ListVaultsRequest {
        page_size: ROWS,
        ..v1::ListVaultsRequest::default()
    };
    each!(ask, list_vaults(vaults).vaults, |vault| if is_meant(&vault) {
        fold.vault(vault, true);
    });
    each!(ask, list_items(items_of(head)).items, |item| fold.item(item));
    each_job(ask, head, |job| fold.job(&job)).await?;
    Ok(fold.finish(head.clone()).page())
}

async fn of_audit(ask: &RequestContext, head: &mut Head) -> Result<Report, PageError> {
    let contains = ask.fields.get("q").to_owned();
    if !contains.is_empty() {
        head.notes.push(format!("Only entries with {contains:?} in them."));
    }
    let mut fold = audit::Fold::new(head.window, usize::MAX);
    let mut request = v1::ListAuditRequest {
        page_size: ROWS,
        contains,
        ..v1::ListAuditRequest::default()
    };
    loop {
        let list = ask.api.list_audit(request.clone()).await?;
        // Entries come newest first, so stop at the first one before the window.
        let has_more = list.entries.into_iter().all(|entry| fold.entry(entry));
        if !has_more || list.next_page_token.is_empty() {
            break;
        }
        request.page_token = list.next_page_token;
    }
    let chain = ask.api.verify_audit(v1::VerifyAuditRequest {}).await?;
    Ok(fold.finish(chain.into(), head.clone()).page())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::testing::{Cluster, assert_harmless, frame, trail};

    async fn saved(cluster: &Cluster, fields: &str) -> (String, String) {
        let Reply::File { name, body, .. } = save(cluster.ask(fields)).await.unwrap() else {
            panic!("it is a file");
        };
        let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
        (name, String::from_utf8(body.to_vec()).unwrap())
    }

    #[test]
    fn names_stay_text() {
        assert_harmless(|name| {
            let page = Page {
                frame: frame(),
                vaults: vec![name.to_owned()],
                reports: [("audit", "Audit", "Who?"); 4],
                audit_why: None,
            };
            page.render().unwrap()
        });
    }

    #[tokio::test]
    async fn an_auditor_gets_a_file() {
        let cluster = Cluster::new().answers("ListAudit", &trail());
        let (name, text) = saved(&cluster, "report=audit&format=csv").await;
        assert_eq!(name, "tresor-audit-2026-12-21.csv");
        assert!(text.contains("start restore"));
        let (name, text) = saved(&cluster, "report=audit&format=html&days=7").await;
        assert_eq!(name, "tresor-audit-2026-12-21.html");
        assert!(text.starts_with("<!doctype html>") && text.contains("start restore"));
    }

    #[tokio::test]
    async fn all_pages_of_a_list_are_read() {
        let item = v1::Item {
            id: String::from("1"),
            protected: true,
            ..v1::Item::default()
        };
        let items = v1::ListItemsResponse {
            items: vec![item],
            ..v1::ListItemsResponse::default()
        };
        let cluster = Cluster::new().answers("ListItems", &items);
        for report in ["protection", "capacity"] {
            saved(&cluster, &format!("report={report}&vault=main")).await;
        }
        let asked: Vec<v1::ListItemsRequest> = cluster.asked("ListItems");
        assert!(
            asked
                .iter()
                .all(|asked| asked.vault == "main" && asked.page_size == ROWS)
        );
        let odd = save(cluster.ask("report=weather")).await;
        assert!(matches!(odd, Err(PageError::Missing(_))));
        let empty = save(cluster.ask("report=audit&since=2027-01-01")).await;
        assert!(matches!(empty, Err(PageError::Refused { .. })));
    }
}
