//! Failover: directs a vault's backups to other stores, after a loss or for a migration. The page first previews the missing points.

use askama::Template;
use tresor_proto::v1;
use tresor_vocabulary::values::StoreState;
use tresor_vocabulary::{human, shell};

use super::vaults::{StatusBadge, sign_of};
use crate::ask::RequestContext;
use crate::clock::Clock;
use crate::frame::{Frame, Section};
use crate::labels::{many, url};
use crate::reply::{PageError, Reply, page};

/// Missing points that the page lists.
const NAMED: usize = 8;

/// A failover target: one store, or all stores of a region.
struct Choice {
    value: String,
    urls: String,
    region: String,
    sign: StatusBadge,
    is_on: bool,
}

struct Plan {
    /// How many points the target lacks; empty if none.
    lacks: String,
    named: Vec<String>,
    command: String,
}

#[derive(Template)]
#[template(path = "fail_over.html")]
struct Page {
    frame: Frame,
    name: String,
    vault_url: String,
    choices: Vec<Choice>,
    /// Fail over without waiting for replication.
    is_now: bool,
    /// None if there is no target, or if the cluster refuses the chosen one. Then `refused` says why.
    plan: Option<Plan>,
    refused: String,
}

/// Whether a store can receive new backups.
fn takes(store: &v1::Store) -> bool {
    store.away_since.is_empty() && store.state().is_none_or(StoreState::takes_backups)
}

/// The targets: each store but the main one. Stores of another region form one target, as needed when a region is lost.
fn choices(vault: &v1::Vault, chosen: &str) -> Vec<Choice> {
    let mut choices: Vec<Choice> = Vec::new();
    let others = vault
        .stores
        .iter()
        .filter(|store| store.url != vault.url && takes(store));
    for store in others {
        let value = match store.region.as_str() {
            "" => store.number.to_string(),
            region if region == vault.region => store.number.to_string(),
            region => region.to_owned(),
        };
        match choices.iter_mut().find(|choice| choice.value == value) {
            Some(choice) => choice.urls = format!("{}, {}", choice.urls, human::url(&store.url)),
            None => choices.push(Choice {
                is_on: value == chosen,
                value,
                urls: human::url(&store.url),
                region: store.region.clone(),
                sign: sign_of(store),
            }),
        }
    }
    if !choices.iter().any(|choice| choice.is_on)
        && let Some(first) = choices.first_mut()
    {
        first.is_on = true;
    }
    choices
}

fn told(answer: &v1::FailOverResponse, clock: &Clock, command: String) -> Plan {
    let named = answer.points.iter().take(NAMED);
    Plan {
        lacks: match answer.only_there {
            0 => String::new(),
            lacking => many(lacking, "recovery point"),
        },
        named: named
            .map(|point| format!("{}, {}", point.item_name, clock.short(&point.time)))
            .collect(),
        command,
    }
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let name = ask.fields.get("name").to_owned();
    let vault = ask.api.get_vault(v1::GetVaultRequest { name }).await?;
    let choices = choices(&vault, ask.fields.get("to"));
    let is_now = ask.fields.is("now", "1");
    let to = choices
        .iter()
        .find(|choice| choice.is_on)
        .map(|choice| choice.value.clone());
    let (plan, refused) = match to {
        None => (None, String::from("This vault has no replica that can take over.")),
        Some(to) => {
            let now = if is_now { " --now" } else { "" };
            let (vault, store) = (shell::word(&vault.name), shell::word(&to));
            let command = format!("tresor vault fail-over {vault} --to {store}{now}");
            let request = v1::FailOverRequest {
                vault: ask.fields.get("name").to_owned(),
                to: vec![to],
                now: is_now,
                dry_run: true,
                ..v1::FailOverRequest::default()
            };
            match ask.api.fail_over(request).await {
                Ok(answer) => (Some(told(&answer, &ask.frame.clock, command)), String::new()),
                Err(PageError::Refused { message, .. }) => (None, message),
                Err(trouble) => return Err(trouble),
            }
        }
    };
    page(&Page {
        vault_url: url("/vault", &[("name", &vault.name)]),
        frame: ask.frame.titled("Failover", Section::Vaults),
        name: vault.name,
        choices,
        is_now,
        plan,
        refused,
    })
}

pub(crate) async fn start(ask: RequestContext) -> Result<Reply, PageError> {
    let name = ask.fields.get("name");
    let request = v1::FailOverRequest {
        idempotency_key: ask.key()?,
        vault: name.to_owned(),
        to: vec![ask.fields.get("to").to_owned()],
        now: ask.fields.is("now", "1"),
        dry_run: false,
    };
    ask.api.fail_over(request).await?;
    Ok(Reply::Go(url("/vault", &[("name", name)])))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::testing::{Cluster, assert_harmless, drawn};

    fn store(number: u32, url: &str, region: &str) -> v1::Store {
        v1::Store {
            number,
            url: url.to_owned(),
            region: region.to_owned(),
            state: String::from("whole"),
            ..v1::Store::default()
        }
    }

    fn vault(name: &str) -> v1::Vault {
        v1::Vault {
            name: name.to_owned(),
            url: String::from("s3://a/main"),
            region: String::from("eu-1"),
            stores: vec![
                store(1, "s3://a/main", "eu-1"),
                store(2, "s3://b/main", "eu-1"),
                store(3, "s3://c/main", "us-2"),
                store(4, "s3://d/main", "us-2"),
                v1::Store {
                    away_since: String::from("2026-12-21T01:31:00Z"),
                    ..store(5, "s3://e/main", "ap-1")
                },
            ],
            ..v1::Vault::default()
        }
    }

    fn lacking(name: &str) -> v1::FailOverResponse {
        v1::FailOverResponse {
            only_there: 3,
            points: vec![v1::Point {
                item_name: name.to_owned(),
                time: String::from("2026-12-20T21:30:00Z"),
                ..v1::Point::default()
            }],
            ..v1::FailOverResponse::default()
        }
    }

    #[test]
    fn stores_of_another_region_take_over_together() {
        let told = |chosen: &str| -> Vec<(String, String, bool)> {
            let choices = choices(&vault("main"), chosen).into_iter();
            choices.map(|one| (one.value, one.urls, one.is_on)).collect()
        };
        let [b, c] = [("2", "s3://b/main"), ("us-2", "s3://c/main, s3://d/main")];
        let expected = |first, second| {
            [(b, first), (c, second)].map(|((value, urls), is_on)| (value.to_owned(), urls.to_owned(), is_on))
        };
        assert_eq!(told(""), expected(true, false));
        assert_eq!(told("us-2"), expected(false, true));
    }

    #[tokio::test]
    async fn the_page_says_what_the_other_stores_lack_and_changes_nothing() {
        let cluster = Cluster::new()
            .answers("GetVault", &vault("main"))
            .answers("FailOver", &lacking("web"));
        let Reply::Page(html) = show(cluster.ask("name=main&to=us-2&now=1")).await.unwrap() else {
            panic!("it is a page");
        };
        for part in [
            "3 recovery points",
            "web, 20 Dec 22:30",
            "tresor vault fail-over main --to us-2 --now",
        ] {
            assert!(html.contains(part), "{part} is missing in {html}");
        }
        let asked: Vec<v1::FailOverRequest> = cluster.asked("FailOver");
        assert!(asked.iter().all(|asked| asked.dry_run));
        let form = "key=00000000000000000000000000000007&name=main&to=us-2";
        let reply = start(cluster.ask(form)).await.unwrap();
        assert!(matches!(reply, Reply::Go(to) if to == "/vault?name=main"));
        let asked: Vec<v1::FailOverRequest> = cluster.asked("FailOver");
        let last = asked.last().unwrap();
        assert!(!last.dry_run && !last.now && last.to == ["us-2"]);
    }

    #[test]
    fn names_stay_text() {
        assert_harmless(|name| {
            drawn(async {
                let cluster = Cluster::new()
                    .answers("GetVault", &vault(name))
                    .answers("FailOver", &lacking(name));
                show(cluster.ask("name=main")).await
            })
        });
    }
}
