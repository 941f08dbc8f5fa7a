//! The requests of the two-person rule.

use askama::Template;
use tresor_proto::v1;
use tresor_vocabulary::values::ApprovalState;

use crate::ask::RequestContext;
use crate::frame::{Frame, Section};
use crate::reply::{PageError, Reply, page};

#[derive(Template)]
#[template(path = "approvals.html")]
struct Page {
    frame: Frame,
    all: v1::Approvals,
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let all = ask.api.list_approvals(Default::default()).await?;
    page(&Page {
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
