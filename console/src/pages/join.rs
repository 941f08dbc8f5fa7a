//! Makes the token with which new hosts join, and shows their command.

use askama::Template;
use futures::try_join;
use tresor_proto::v1;
use tresor_vocabulary::values::TrustLevel;

use crate::ask::RequestContext;
use crate::command_line::CommandLine;
use crate::frame::{Frame, Section};
use crate::labels::many;
use crate::pickers::LIST_MAX;
use crate::reply::{PageError, Reply, page, secret_page};

#[derive(Template)]
#[template(path = "new_worker.html")]
struct Form {
    frame: Frame,
    is_source: bool,
    /// A worker with full trust can be the gateway of source workers.
    has_gateway: bool,
    hosts: u32,
    command: CommandLine,
}

#[derive(Template)]
#[template(path = "join.html")]
struct Token {
    frame: Frame,
    token: String,
    hosts: String,
    until: String,
    is_source: bool,
    command: String,
}

fn hosts(ask: &RequestContext) -> u32 {
    ask.text("hosts").parse().unwrap_or(1).max(1)
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::ListWorkersRequest {
        page_size: LIST_MAX,
        ..Default::default()
    };
    let is_gateway = |worker: &v1::Worker| {
        !worker.no_jobs && worker.trust.as_ref().and_then(v1::Trust::level) != Some(TrustLevel::Source)
    };
    let has_gateway = ask.api.list_workers(request).await?.workers.iter().any(is_gateway);
    let usual = if has_gateway {
        TrustLevel::Source
    } else {
        TrustLevel::Full
    };
    let trust = TrustLevel::of(ask.fields.get("trust")).unwrap_or(usual);
    page(&Form {
        is_source: trust == TrustLevel::Source,
        has_gateway,
        hosts: hosts(&ask),
        command: CommandLine::new("tresor cluster join-token create --role worker")
            .option("trust", trust.word())
            .option("uses", &hosts(&ask).to_string()),
        frame: ask.frame.titled("Add workers", Section::Cluster),
    })
}

/// Resubmitting the form shows the same token.
pub(crate) async fn create_token(ask: RequestContext) -> Result<Reply, PageError> {
    let is_source = ask.fields.is("trust", TrustLevel::Source.word());
    let request = v1::CreateJoinTokenRequest {
        idempotency_key: ask.key()?,
        role: String::from("worker"),
        uses: hosts(&ask),
        trust: is_source.then(|| v1::Trust {
            level: TrustLevel::Source.into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let (made, me) = try_join!(
        ask.api.create_join_token(request),
        ask.api.who_am_i(v1::WhoAmIRequest {})
    )?;
    // An older coordinator has ignored the trust. Nobody gets to see its token.
    if is_source && made.trust.is_none() {
        return Err(PageError::invalid(
            "this cluster cannot limit the trust of a worker",
            "upgrade all coordinators",
        ));
    }
    secret_page(&Token {
        until: ask.frame.clock.full(&made.expires),
        hosts: many(hosts(&ask).into(), "host"),
        command: format!(
            "tresor setup hypervisor --join {} --token-file join-token",
            me.coordinators.join(",")
        ),
        token: made.token,
        is_source,
        frame: ask.frame.titled("Add workers", Section::Cluster),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, KEY, html, query_of};

    #[tokio::test]
    async fn a_new_worker_gets_a_token_and_what_to_type() {
        let made = v1::NewToken {
            token: String::from("tresor_join_1"),
            ..Default::default()
        };
        let me = v1::WhoAmIResponse {
            coordinators: vec![String::from("c1:7700"), String::from("c2:7700")],
            ..Default::default()
        };
        let cluster = Cluster::new().answers("CreateJoinToken", &made).answers("WhoAmI", &me);
        let page = html(create_token(cluster.ask(KEY)).await);
        assert!(page.contains("tresor_join_1") && page.contains("--join c1:7700,c2:7700"));
        // This token has full trust.
        assert!(create_token(cluster.ask(&format!("{KEY}&trust=source"))).await.is_err());
    }

    #[tokio::test]
    async fn hosts_join_as_source_workers_once_the_cluster_has_a_gateway() {
        for (workers, trust) in [
            (Vec::new(), None),
            (vec![v1::Worker::default()], Some(TrustLevel::Source)),
        ] {
            let cluster = Cluster::new().answers(
                "ListWorkers",
                &v1::ListWorkersResponse {
                    workers,
                    ..Default::default()
                },
            );
            let form = query_of(&html(show(cluster.ask("hosts=3")).await));
            let _ = create_token(cluster.ask(&form)).await;
            let asked = cluster.asked::<v1::CreateJoinTokenRequest>("CreateJoinToken").remove(0);
            assert_eq!((asked.uses, asked.trust.and_then(|trust| trust.level())), (3, trust));
        }
    }
}
