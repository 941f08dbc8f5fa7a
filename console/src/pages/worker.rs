//! The page of one worker: details, drain and removal.

use askama::Template;
use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::values::WorkerState;
use tresor_vocabulary::{human, shell};

use super::cluster::{Worker, worker};
use crate::ask::RequestContext;
use crate::frame::{Frame, Section};
use crate::labels::{count, url};
use crate::reply::{PageError, Reply, page};

#[derive(Template)]
#[template(path = "worker.html")]
struct Page {
    frame: Frame,
    worker: Worker,
    facts: Vec<(&'static str, String)>,
    items_url: String,
    jobs_url: String,
    /// The URL that restores its items elsewhere; empty unless the worker is offline.
    restore_url: String,
    restore_why: Option<String>,
    is_drained: bool,
    /// What happens to its index slots if it is removed.
    takers: String,
    command: String,
    drain_why: Option<String>,
    remove_why: Option<String>,
}

fn takers(row: &v1::Worker) -> String {
    match (row.slots, row.takers) {
        (0, _) => String::from("It owns no index slots."),
        (slots, Some(0)) => format!(
            "It owns {} index slots, and no other worker can take them over now.",
            count(slots.into())
        ),
        (slots, Some(takers)) => format!(
            "Its {} index slots move to other workers ({} available).",
            count(slots.into()),
            count(takers.into())
        ),
        (slots, None) => format!("It owns {} index slots.", count(slots.into())),
    }
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let name = ask.fields.get("name").to_owned();
    let row = ask.api.get_worker(v1::GetWorkerRequest { name }).await?;
    let labels = row.labels.iter().map(|(key, value)| format!("{key}={value}"));
    let mut facts = vec![
        ("Host", row.host.clone()),
        ("Region", row.region.clone()),
        ("Labels", labels.collect::<Vec<_>>().join(", ")),
        (
            "Reachable stores",
            row.stores
                .iter()
                .map(|url| human::url(url))
                .collect::<Vec<_>>()
                .join(", "),
        ),
        ("Address", row.serves.clone()),
        ("Version", row.version.clone()),
    ];
    facts.retain(|(_, value)| !value.is_empty());
    page(&Page {
        facts,
        items_url: url("/items", &[("host", &row.name)]),
        jobs_url: url("/jobs", &[("q", &row.name)]),
        restore_url: match row.state() {
            Some(WorkerState::Silent) => url("/restore-many", &[("all", "1"), ("host", &row.name)]),
            _ => String::new(),
        },
        restore_why: ask.frame.who.may("StartRestore"),
        is_drained: row.state() == Some(WorkerState::Drained),
        takers: takers(&row),
        command: format!("tresor worker remove {}", shell::word(&row.name)),
        drain_why: ask.frame.who.may("DrainWorker"),
        remove_why: ask.frame.who.may("RemoveWorker"),
        frame: ask.frame.titled(row.name.as_str(), Section::Cluster),
        worker: worker(row),
    })
}

/// Drains a worker, or resumes it.
pub(crate) async fn drain(ask: RequestContext) -> Result<Reply, PageError> {
    let name = ask.fields.get("name").to_owned();
    let request = v1::DrainWorkerRequest {
        idempotency_key: ask.key()?,
        name: name.clone(),
        drained: ask.fields.is("drained", "yes"),
    };
    ask.api.drain_worker(request).await?;
    Ok(Reply::Go(url("/worker", &[("name", &name)])))
}

pub(crate) async fn remove(ask: RequestContext) -> Result<Reply, PageError> {
    let name = ask.fields.get("name");
    if ask.fields.get("sure").trim() != name {
        let why = "the typed name does not match the worker's name";
        return Err(PageError::refused(Kind::Invalid, why, "go back, and type its name"));
    }
    let request = v1::RemoveWorkerRequest {
        idempotency_key: ask.key()?,
        name: name.to_owned(),
        force: false,
    };
    ask.api.remove_worker(request).await?;
    Ok(Reply::Go(String::from("/cluster")))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::testing::{Cluster, assert_harmless, frame};

    #[test]
    fn names_stay_text() {
        assert_harmless(|name| {
            let row = v1::Worker {
                name: name.to_owned(),
                host: name.to_owned(),
                state: String::from("ready"),
                ..v1::Worker::default()
            };
            let page = Page {
                frame: frame(),
                facts: vec![("Host", name.to_owned())],
                items_url: url("/items", &[("host", name)]),
                jobs_url: url("/jobs", &[("q", name)]),
                restore_url: url("/restore-many", &[("host", name)]),
                restore_why: None,
                is_drained: false,
                takers: takers(&row),
                command: name.to_owned(),
                drain_why: None,
                remove_why: None,
                worker: worker(row),
            };
            page.render().unwrap()
        });
    }

    #[tokio::test]
    async fn the_items_of_a_silent_worker_can_be_restored_elsewhere() {
        for (state, can_be) in [("silent", true), ("ready", false)] {
            let row = v1::Worker {
                name: String::from("kvm-14"),
                state: state.to_owned(),
                ..v1::Worker::default()
            };
            let cluster = Cluster::new().answers("GetWorker", &row);
            let Reply::Page(html) = show(cluster.ask("name=kvm-14")).await.unwrap() else {
                panic!("it is a page");
            };
            assert_eq!(html.contains("/restore-many?all=1&amp;host=kvm-14"), can_be, "{html}");
        }
    }

    #[tokio::test]
    async fn a_worker_is_removed_only_if_it_was_named() {
        let cluster = Cluster::new();
        let form = "key=00000000000000000000000000000007&name=kvm-14";
        assert!(matches!(
            remove(cluster.ask(form)).await,
            Err(PageError::Refused { .. })
        ));
        remove(cluster.ask(&format!("{form}&sure=kvm-14"))).await.unwrap();
        let asked: Vec<v1::RemoveWorkerRequest> = cluster.asked("RemoveWorker");
        assert_eq!(asked.len(), 1);
    }

    #[tokio::test]
    async fn a_worker_rests_and_works_again() {
        let cluster = Cluster::new();
        let form = "key=00000000000000000000000000000007&name=kvm-14";
        for fields in [format!("{form}&drained=yes"), form.to_owned()] {
            drain(cluster.ask(&fields)).await.unwrap();
        }
        let asked: Vec<v1::DrainWorkerRequest> = cluster.asked("DrainWorker");
        assert_eq!([asked[0].drained, asked[1].drained], [true, false]);
    }
}
