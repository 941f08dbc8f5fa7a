//! The page of one mass restore: its progress, and each item with its host and state.

use askama::Template;
use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::human;
use tresor_vocabulary::values::JobState;

use super::job_display::sign_of_state;
use super::vaults::StatusBadge;
use crate::ask::RequestContext;
use crate::frame::{Frame, Section};
use crate::labels::{count, many, url};
use crate::reply::{PageError, Reply, page};

/// Rows that the page shows. Those that need attention come first.
const ROWS: usize = 200;

struct Row {
    name: String,
    /// The page of its job; empty without one.
    url: String,
    priority: i32,
    sign: StatusBadge,
    host: String,
    time: String,
    percent: Option<u64>,
    why: String,
}

#[derive(Template)]
#[template(path = "mass_restore.html")]
struct Page {
    frame: Frame,
    /// `None` if the cluster has had no mass restore.
    shown: Option<Shown>,
    /// The other mass restores, each with its page.
    others: Vec<(String, String)>,
}

struct Shown {
    id: u64,
    sign: StatusBadge,
    place: String,
    percent: u64,
    counts: String,
    rows: Vec<Row>,
    more: Option<String>,
    is_open: bool,
    can_retry: bool,
    why_not: Option<String>,
}

pub(super) fn mass_restore_url(id: u64) -> String {
    url("/mass-restore", &[("id", &id.to_string())])
}

/// 0 means the newest.
fn id_of(ask: &RequestContext) -> Result<u64, PageError> {
    let id = ask.fields.get("id").is_empty().then_some(0).or(ask.fields.number("id"));
    id.ok_or_else(|| PageError::Missing(String::from("no mass restore has this number")))
}

fn total(of: &v1::MassRestore) -> u64 {
    of.queued + of.running + of.done + of.failed + of.cancelled
}

fn counts(of: &v1::MassRestore) -> String {
    let mut parts = vec![format!("{} of {} restored", count(of.done), many(total(of), "item"))];
    let others = [
        (of.running, "running"),
        (of.queued, "waiting"),
        (of.failed, "failed"),
        (of.cancelled, "cancelled"),
    ];
    parts.extend(
        others
            .iter()
            .filter(|(number, _)| *number > 0)
            .map(|(number, word)| format!("{} {word}", count(*number))),
    );
    parts.extend((of.bytes_fetched > 0).then(|| format!("{} to download in all", human::size(of.bytes_fetched))));
    parts.join(", ")
}

fn shown(ask: &RequestContext, of: &v1::MassRestore) -> Shown {
    let mut items = Vec::from_iter(&of.items);
    items.sort_by_key(|item| match item.state() {
        Some(JobState::Failed) => 0,
        Some(JobState::Running) => 1,
        Some(JobState::Queued) | None => 2,
        Some(JobState::Cancelled) => 3,
        Some(JobState::Done) => 4,
    });
    let row = |item: &&v1::MassRestoreItem| Row {
        name: item.name.clone(),
        url: match item.job {
            0 => String::new(),
            job => url("/job", &[("id", &job.to_string())]),
        },
        priority: item.priority,
        sign: sign_of_state(item.state()),
        host: item.host.clone(),
        time: ask.frame.clock.short(&item.time),
        percent: item.bytes_done.saturating_mul(100).checked_div(item.bytes_total),
        why: ask.frame.clock.sentence(&item.why),
    };
    Shown {
        id: of.id,
        sign: sign_of_state(of.state()),
        place: format!("to {} on {}", of.path, of.hosts.join(", ")),
        percent: (of.done * 100).checked_div(total(of)).unwrap_or(0),
        counts: counts(of),
        rows: items.iter().take(ROWS).map(row).collect(),
        more: (items.len() > ROWS).then(|| count((items.len() - ROWS) as u64)),
        is_open: of.queued + of.running > 0,
        can_retry: of.failed + of.cancelled > 0,
        why_not: ask.frame.who.may("RetryMassRestore"),
    }
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let all = ask
        .api
        .list_mass_restores(v1::ListMassRestoresRequest {})
        .await?
        .mass_restores;
    let shown = match id_of(&ask)? {
        0 if all.is_empty() => None,
        id => Some(shown(
            &ask,
            &ask.api.get_mass_restore(v1::GetMassRestoreRequest { id }).await?,
        )),
    };
    let id = shown.as_ref().map(|shown| shown.id);
    let other = |one: &v1::MassRestore| {
        let text = format!("{}: {}", ask.frame.clock.short(&one.created), counts(one));
        (text, mass_restore_url(one.id))
    };
    let others = all.iter().filter(|one| Some(one.id) != id).map(other).collect();
    let title = id.map_or_else(|| String::from("Mass restores"), |id| format!("Mass restore {id}"));
    page(&Page {
        shown,
        others,
        frame: ask.frame.titled(title, Section::Jobs),
    })
}

pub(crate) async fn retry(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::RetryMassRestoreRequest {
        idempotency_key: ask.key()?,
        id: id_of(&ask)?,
        hosts: Vec::new(),
    };
    let retried = ask.api.retry_mass_restore(request).await?;
    if retried.queued + retried.running == 0 && !retried.warnings.is_empty() {
        let hint = "`tresor mass-restore retry --worker HOST` tries other hosts";
        return Err(PageError::refused(Kind::Invalid, retried.warnings.join("; "), hint));
    }
    Ok(Reply::Go(mass_restore_url(retried.id)))
}

pub(crate) async fn cancel(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::CancelMassRestoreRequest {
        idempotency_key: ask.key()?,
        id: id_of(&ask)?,
    };
    Ok(Reply::Go(mass_restore_url(
        ask.api.cancel_mass_restore(request).await?.id,
    )))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::testing::{Cluster, assert_harmless, drawn};

    fn cluster(name: &str, items: u64) -> Cluster {
        let item = |number: u64| v1::MassRestoreItem {
            name: format!("{name}-{number}"),
            host: name.to_owned(),
            job: 100 + number,
            state: if number + 1 == items {
                JobState::Failed
            } else {
                JobState::Done
            }
            .into(),
            why: if number + 1 == items {
                format!("{name} is full")
            } else {
                String::new()
            },
            ..Default::default()
        };
        let one = v1::MassRestore {
            id: 7,
            state: JobState::Failed.into(),
            hosts: vec![name.to_owned()],
            items: (0..items).map(item).collect(),
            done: items - 1,
            failed: 1,
            ..Default::default()
        };
        Cluster::new()
            .answers("GetMassRestore", &one)
            .answers("RetryMassRestore", &one)
    }

    #[tokio::test]
    async fn the_last_of_a_thousand_items_is_on_the_page_if_it_has_failed() {
        let cluster = cluster("web", 1000);
        let Reply::Page(html) = show(cluster.ask("id=7")).await.unwrap() else {
            panic!("it is a page");
        };
        for part in [
            "999 of 1,000 items restored, 1 failed",
            "web-999",
            "web is full",
            "And 800 more",
            "/mass-restore/retry",
        ] {
            assert!(html.contains(part), "{part} is missing in {html}");
        }
        assert!(html.len() < 100_000 && !html.contains("/mass-restore/cancel"));
        let retried = retry(cluster.ask("key=000102030405060708090a0b0c0d0e0f&id=7")).await;
        assert!(matches!(retried, Ok(Reply::Go(to)) if to == "/mass-restore?id=7"));
    }

    #[test]
    fn names_stay_text() {
        assert_harmless(|name| drawn(async { show(cluster(name, 2).ask("id=7")).await }));
    }
}
