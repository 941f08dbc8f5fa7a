//! Global search by name or id. `restore NAME` leads to the item's restore page.

use askama::Template;
use futures::try_join;
use tresor_proto::v1;
use tresor_vocabulary::values::ItemState;

use super::item::point_url;
use super::items::item_url;
use super::job_display::job_url;
use crate::ask::RequestContext;
use crate::clock::Clock;
use crate::frame::{Frame, Section};
use crate::labels::{Appearance, item_state, url};
use crate::reply::{PageError, Reply, page};

/// Results of each kind.
const SHOWN: u32 = 20;
/// Workers that the search covers.
const WORKERS: u32 = 1000;
/// Shortest prefix of a point id.
const DIGITS: usize = 8;

struct SearchHit {
    name: String,
    url: String,
    about: String,
    standing: Option<ItemState>,
}

#[derive(Template)]
#[template(path = "find.html")]
struct Page {
    frame: Frame,
    found: Vec<SearchHit>,
}

/// The job or point with this id.
async fn by_id(ask: &RequestContext, text: &str) -> Vec<SearchHit> {
    let mut found = Vec::new();
    if let Ok(id) = text.parse::<u64>()
        && let Ok(job) = ask.api.get_job(v1::GetJobRequest { id }).await
    {
        found.push(SearchHit {
            name: format!("Job {id}"),
            url: job_url(&job),
            about: format!("{} of {}, {}", crate::labels::job_kind(&job.kind), job.item, job.state),
            standing: None,
        });
    }
    let is_point = text.len() >= DIGITS && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    let request = v1::GetPointRequest { name: text.to_owned() };
    if is_point && let Ok(point) = ask.api.get_point(request).await {
        found.push(SearchHit {
            name: format!("{}, {}", point.item_name, ask.frame.clock.short(&point.time)),
            url: point_url(&point),
            about: format!("recovery point in vault {}", point.vault),
            standing: None,
        });
    }
    found
}

fn item(item: v1::Item, is_to_restore: bool, clock: &Clock) -> SearchHit {
    let spec = item.spec.unwrap_or_default();
    let standing = Some(item_state(&item.state));
    match is_to_restore && !item.newest_point.is_empty() {
        true => SearchHit {
            name: format!("Restore {}", spec.name),
            url: url("/restore", &[("point", &item.newest_point)]),
            about: format!("from its newest point, {}", clock.ago(&item.newest_time)),
            standing,
        },
        false => SearchHit {
            url: item_url(&spec),
            name: spec.name,
            about: format!("item in vault {}", spec.vault),
            standing,
        },
    }
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let text = ask.fields.get("q").trim();
    if text.is_empty() {
        return Ok(Reply::Go(String::from("/items")));
    }
    let wish = text.split_once(' ');
    let wish = wish.filter(|(verb, _)| verb.eq_ignore_ascii_case("restore"));
    let items = v1::ListItemsRequest {
        page_size: SHOWN,
        text: wish.map_or(text, |(_, item)| item).to_owned(),
        order: String::from("state"),
        ..v1::ListItemsRequest::default()
    };
    let workers = v1::ListWorkersRequest {
        page_size: WORKERS,
        ..v1::ListWorkersRequest::default()
    };
    let (items, policies, workers, vaults) = try_join!(
        ask.api.list_items(items),
        ask.api.list_policies(v1::ListPoliciesRequest::default()),
        ask.api.list_workers(workers),
        ask.api.list_vaults(v1::ListVaultsRequest::default())
    )?;
    let mut found = by_id(&ask, text).await;
    let items = items.items.into_iter();
    found.extend(items.map(|row| item(row, wish.is_some(), &ask.frame.clock)));
    let policies = policies.policies.into_iter().filter_map(|policy| policy.spec);
    let policies = policies.map(|spec| ("policy", "/policy", spec.name));
    let workers = workers.workers.into_iter();
    let workers = workers.map(|worker| ("worker", "/worker", worker.name));
    let vaults = vaults.vaults.into_iter().map(|vault| ("vault", "/vault", vault.name));
    let lower = text.to_lowercase();
    let others = policies.chain(vaults).chain(workers);
    let others = others.filter(|(.., name)| name.to_lowercase().contains(&lower));
    found.extend(others.take(SHOWN as usize).map(|(kind, path, name)| SearchHit {
        url: url(path, &[("name", &name)]),
        name,
        about: kind.to_owned(),
        standing: None,
    }));
    if let [only] = found.as_slice() {
        return Ok(Reply::Go(only.url.clone()));
    }
    let title = format!("Find {text}");
    page(&Page {
        frame: ask.frame.titled(title, Section::Items),
        found,
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::testing::{self, Cluster};

    async fn leads_to(cluster: &Cluster, text: &str) -> String {
        match show(cluster.ask(&format!("q={text}"))).await.unwrap() {
            Reply::Go(to) => to,
            Reply::Page(html) | Reply::Secret(html) => html,
            Reply::File { .. } => panic!("it is no file"),
        }
    }

    #[tokio::test]
    async fn what_only_one_thing_is_called_leads_there() {
        let web = v1::Item {
            spec: Some(v1::ItemSpec {
                name: String::from("web"),
                ..v1::ItemSpec::default()
            }),
            newest_point: String::from("b1"),
            ..v1::Item::default()
        };
        let items = v1::ListItemsResponse {
            items: vec![web],
            ..v1::ListItemsResponse::default()
        };
        let cluster = Cluster::new().answers("ListItems", &items);
        assert_eq!(leads_to(&cluster, "web").await, "/item?name=web");
        assert_eq!(leads_to(&cluster, "Restore+web").await, "/restore?point=b1");
        let asked: Vec<v1::ListItemsRequest> = cluster.asked("ListItems");
        assert_eq!(asked[1].text, "web");

        let worker = v1::Worker {
            name: String::from("kvm-7"),
            ..v1::Worker::default()
        };
        let workers = v1::ListWorkersResponse {
            workers: vec![worker],
            ..v1::ListWorkersResponse::default()
        };
        let cluster = Cluster::new().answers("ListWorkers", &workers);
        assert_eq!(leads_to(&cluster, "KVM").await, "/worker?name=kvm-7");
        let point = v1::Point {
            id: String::from("0a1b2c3d4e"),
            item_name: String::from("web"),
            ..v1::Point::default()
        };
        let cluster = Cluster::new().answers("GetPoint", &point);
        assert_eq!(
            leads_to(&cluster, "0a1b2c3d").await,
            "/item?name=web&point=0a1b2c3d4e#points"
        );
        assert!(leads_to(&cluster, "nothing").await.contains("No results."));
    }

    #[test]
    fn what_is_found_is_text() {
        testing::assert_harmless(|name| {
            let found = SearchHit {
                name: name.to_owned(),
                url: url("/item", &[("name", name)]),
                about: name.to_owned(),
                standing: Some(ItemState::Late),
            };
            let page = Page {
                frame: testing::frame().titled(name, Section::Items),
                found: vec![found],
            };
            page.render().unwrap()
        });
    }
}
