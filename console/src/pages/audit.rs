//! The audit trail, and whether its hash chain is intact. Reading the trail is audited too, so this page does not auto-refresh.

use askama::Template;
use futures::try_join;
use tresor_proto::stored_texts::AuditFacts;
use tresor_proto::v1;
use tresor_vocabulary::ids::hex;
use tresor_vocabulary::values::AuditAction;

use super::paging::{ROWS, links, token};
use crate::ask::RequestContext;
use crate::frame::{Frame, Section};
use crate::labels::{count, url};
use crate::reply::{PageError, Reply, page};

struct Entry {
    number: String,
    time: String,
    actor: String,
    /// The actor with its whole id.
    identity: String,
    action: String,
    object: String,
    outcome: String,
    is_done: bool,
}

#[derive(Template)]
#[template(path = "audit.html")]
struct Page {
    frame: Frame,
    /// Why the hash chain is broken; empty if it is intact.
    broken: String,
    first: String,
    last: String,
    head: String,
    text: String,
    entries: Vec<Entry>,
    back: String,
    next: String,
    html_url: String,
    csv_url: String,
}

/// The name in `token ID (NAME)`, or the whole actor if it has none.
fn display_name(actor: &str) -> &str {
    let name = actor.split_once(" (").and_then(|(_, rest)| rest.strip_suffix(')'));
    name.unwrap_or(actor)
}

fn entries_of(actor: &str) -> String {
    url("/audit", &[("q", actor)])
}

/// The hash chain fixes the stored text, so only the page can drop its internal words. A saved report has the stored text.
fn in_plain_words(object: &str) -> String {
    match object.rsplit_once(" has term ") {
        Some((site, term)) if term.parse::<u64>().is_ok() => format!("{site} runs the VMs"),
        _ => object.replace(" has our claim again", " has the vault again"),
    }
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let text = ask.fields.get("q").trim().to_owned();
    let request = v1::ListAuditRequest {
        page_size: ROWS,
        page_token: token(&ask.fields),
        contains: text.clone(),
    };
    let (list, chain) = try_join!(
        ask.api.list_audit(request),
        ask.api.verify_audit(v1::VerifyAuditRequest {})
    )?;
    let (back, next) = links(&ask.fields, "/audit", &["q"], &list.next_page_token);
    let clock = &ask.frame.clock;
    let entries = list.entries.into_iter().map(|entry| Entry {
        number: count(entry.seq),
        time: clock.short(&entry.time),
        is_done: AuditFacts::from(&entry).is_done,
        actor: display_name(&entry.actor).to_owned(),
        action: match entry.action() {
            Some(AuditAction::ClaimVault) => String::from("create or take over vault"),
            _ => entry.action,
        },
        identity: entry.actor,
        object: in_plain_words(&entry.object),
        outcome: entry.outcome,
    });
    let entries = entries.collect();
    let save = |format: &str| {
        let fields = [("report", "audit"), ("format", format), ("q", text.as_str())];
        url("/reports/save", &fields)
    };
    page(&Page {
        html_url: save("html"),
        csv_url: save("csv"),
        broken: match chain.whole {
            true => String::new(),
            false if chain.broken.is_empty() => String::from("no reason is given"),
            false => chain.broken,
        },
        first: count(chain.first),
        last: count(chain.last),
        head: hex(&chain.head).chars().take(16).collect(),
        frame: ask.frame.titled("Audit", Section::Audit),
        text,
        entries,
        back,
        next,
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::testing::{Cluster, assert_harmless, frame, trail};

    #[test]
    fn what_people_did_stays_text() {
        assert_harmless(|name| {
            let text = || name.to_owned();
            let entry = Entry {
                number: text(),
                time: text(),
                actor: text(),
                identity: text(),
                action: text(),
                object: text(),
                outcome: text(),
                is_done: false,
            };
            let page = Page {
                frame: frame(),
                broken: text(),
                first: text(),
                last: text(),
                head: text(),
                text: text(),
                entries: vec![entry],
                back: String::new(),
                next: String::new(),
                html_url: url("/reports/save", &[("q", name)]),
                csv_url: url("/reports/save", &[("q", name)]),
            };
            page.render().unwrap()
        });
    }

    #[test]
    fn an_actor_is_shown_by_its_name() {
        assert_eq!(
            ["token 9f (ann (ops))", "cluster"].map(display_name),
            ["ann (ops)", "cluster"]
        );
    }

    #[tokio::test]
    async fn a_broken_trail_is_told_first() {
        let chain = v1::VerifyAuditResponse {
            broken: String::from("entry 7 does not follow"),
            last: 96_412,
            ..v1::VerifyAuditResponse::default()
        };
        let cluster = Cluster::new()
            .answers("ListAudit", &trail())
            .answers("VerifyAudit", &chain);
        let Reply::Page(html) = show(cluster.ask("q=restore")).await.unwrap() else {
            panic!("it is a page");
        };
        for part in ["entry 7 does not follow", "96,412", "03:10", "format=csv&amp;q=restore"] {
            assert!(html.contains(part), "{part}");
        }
    }
}
