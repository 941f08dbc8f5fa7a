//! The requests of the two-person rule.

use askama::Template;
use tresor_proto::v1;
use tresor_vocabulary::values::{ApprovalState, Role};

use crate::ask::RequestContext;
use crate::command_line::CommandLine;
use crate::frame::{Frame, Section};
use crate::pickers::{Boxes, Select};
use crate::reply::{PageError, Reply, page};

const DAY: i64 = 86_400;

#[derive(Template)]
#[template(path = "approvals.html")]
struct Page {
    frame: Frame,
    all: v1::Approvals,
    people: Boxes,
    delay: Select,
    commands: Vec<CommandLine>,
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let all = ask.api.list_approvals(Default::default()).await?;
    let tokens = ask.optional("ListTokens", super::tokens::valid(&ask)).await;
    let admins = tokens
        .into_iter()
        .filter(|token| Role::of(&token.role) == Some(Role::Admin) && !token.signed_in);
    let delay = match all.delay_seconds {
        0 if all.required => String::from("never"),
        0 => String::from("7d"),
        seconds if seconds % DAY == 0 => format!("{}d", seconds / DAY),
        seconds => format!("{seconds}s"),
    };
    let (people, delay) = match ask.fields.has("delay") {
        true => (ask.fields.all("people").map(str::to_owned).collect(), ask.text("delay")),
        false => (all.people.clone(), delay),
    };
    let require = CommandLine::new("tresor approval require")
        .option("people", &people.join(","))
        .option("delay", &delay);
    page(&Page {
        commands: [require]
            .into_iter()
            .chain(all.required.then(|| CommandLine::new("tresor approval off")))
            .collect(),
        people: Boxes::new(
            "Administrators who approve",
            "people",
            &Vec::from_iter(admins.map(|token| token.name)),
            &people,
        ),
        delay: Select::new("A request passes by itself after", "delay", delay)
            .option("never", "Never")
            .spans(&["1d", "3d", "7d", "14d"]),
        frame: ask.frame.titled("Approvals", Section::Cluster),
        all,
    })
}

pub(crate) async fn decide(ask: RequestContext) -> Result<Reply, PageError> {
    let (id, approve) = (ask.fields.get("id").parse().unwrap_or(0), ask.fields.is("approve", "1"));
    ask.api
        .decide_approval(v1::DecideApprovalRequest {
            idempotency_key: ask.key()?,
            id,
            approve,
        })
        .await?;
    Ok(Reply::Go(String::from("/approvals")))
}

pub(crate) async fn set_rule(ask: RequestContext) -> Result<Reply, PageError> {
    let idempotency_key = ask.key()?;
    let request = match ask.fields.is("off", "1") {
        true => v1::RequireApprovalRequest {
            idempotency_key,
            off: true,
            ..Default::default()
        },
        false => v1::RequireApprovalRequest {
            idempotency_key,
            people: ask.fields.all("people").map(str::to_owned).collect(),
            delay: ask.text("delay"),
            off: false,
        },
    };
    ask.api.require_approval(request).await?;
    Ok(Reply::Go(String::from("/approvals")))
}
