//! The policy list.

use askama::Template;
use tresor_proto::v1;

use super::paging::{ROWS, links, token};
use crate::ask::RequestContext;
use crate::frame::{Frame, Section};
use crate::labels::{many, url};
use crate::reply::{PageError, Reply, page};

struct Row {
    name: String,
    url: String,
    items: String,
    items_url: String,
    /// The whole policy in sentences.
    words: String,
    spec: v1::PolicySpec,
}

#[derive(Template)]
#[template(path = "policies.html")]
struct Page {
    frame: Frame,
    rows: Vec<Row>,
    back: String,
    next: String,
    /// Why the user may not create a policy.
    new_why: Option<String>,
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::ListPoliciesRequest {
        page_size: ROWS,
        page_token: token(&ask.fields),
    };
    let list = ask.api.list_policies(request).await?;
    let (back, next) = links(&ask.fields, "/policies", &[], &list.next_page_token);
    let rows = list.policies.into_iter().map(|policy| {
        let spec = policy.spec.unwrap_or_default();
        let name = spec.name.clone();
        Row {
            url: url("/policy", &[("name", &name)]),
            items: many(policy.items, "item"),
            items_url: url("/items", &[("policy", &name)]),
            words: policy.words.join(" "),
            spec,
            name,
        }
    });
    let rows = rows.collect();
    page(&Page {
        new_why: ask.frame.who.may("CreatePolicy"),
        frame: ask.frame.titled("Policies", Section::Policies),
        rows,
        back,
        next,
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::testing::{Cluster, assert_harmless, frame};

    #[test]
    fn names_stay_text() {
        assert_harmless(|name| {
            let row = Row {
                name: name.to_owned(),
                url: url("/policy", &[("name", name)]),
                items: String::from("2 items"),
                items_url: url("/items", &[("policy", name)]),
                words: name.to_owned(),
                spec: v1::PolicySpec {
                    schedule: name.to_owned(),
                    retention: name.to_owned(),
                    ..Default::default()
                },
            };
            let page = Page {
                frame: frame(),
                rows: vec![row],
                back: String::new(),
                next: String::new(),
                new_why: None,
            };
            page.render().unwrap()
        });
    }

    #[tokio::test]
    async fn a_policy_says_what_it_promises() {
        let gold = v1::Policy {
            spec: Some(v1::PolicySpec {
                name: String::from("gold"),
                ..v1::PolicySpec::default()
            }),
            items: 214,
            words: vec![String::from("Backs up every 4 hours.")],
            ..v1::Policy::default()
        };
        let list = v1::ListPoliciesResponse {
            policies: vec![gold],
            next_page_token: String::from("t1"),
        };
        let cluster = Cluster::new().answers("ListPolicies", &list);
        let Reply::Page(html) = show(cluster.ask("")).await.unwrap() else {
            panic!("it is a page");
        };
        for part in ["Backs up every 4 hours.", "214 items", "/policies?page=t1"] {
            assert!(html.contains(part), "{part}");
        }
    }
}
