//! `tresor approval …`.

use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::ApprovalVerb;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1;
use tresor_vocabulary::human::{self, Table};

use crate::output::some;

pub async fn run(app: &App, verb: ApprovalVerb) -> Result<Answer, CliError> {
    let (cluster, approve) = (
        app.need_cluster("approval")?,
        matches!(verb, ApprovalVerb::Approve { .. }),
    );
    let require = async |request| {
        cluster
            .require_approval(request)
            .await
            .doing(|| String::from("could not change the two-person rule"))
    };
    match verb {
        ApprovalVerb::Require { people, delay } => {
            if delay == "never" && people.len() == 2 {
                app.screen.say(
                    "warning: with two people and no delay, one lost token blocks every guarded command; name three",
                );
            }
            _ = require(v1::RequireApprovalRequest {
                people,
                delay,
                ..Default::default()
            })
            .await?;
        }
        ApprovalVerb::Off => {
            _ = require(v1::RequireApprovalRequest {
                off: true,
                ..Default::default()
            })
            .await?;
        }
        ApprovalVerb::List => {}
        ApprovalVerb::Approve { requests } | ApprovalVerb::Reject { requests } => {
            for id in requests {
                let decided = cluster
                    .decide_approval(v1::DecideApprovalRequest {
                        id,
                        approve,
                        ..Default::default()
                    })
                    .await;
                decided.doing(|| format!("could not {} request {id}", if approve { "approve" } else { "reject" }))?;
            }
        }
    }
    let all = cluster.list_approvals(Default::default()).await?;
    let (mut table, mut requests) = (
        Table::new(&[">request", "state", "by", "approved by", "passes from", "what"]),
        Vec::new(),
    );
    for row in all.requests {
        let passes_from = some(row.passes_from.clone());
        requests.push(json!({
            "request": row.id, "state": row.state, "by": row.by, "created": row.created,
            "approved_by": row.approved_by, "passes_from": passes_from, "what": row.what,
        }));
        table.row([
            row.id.to_string(),
            row.state,
            row.by,
            row.approved_by.join(", "),
            row.passes_from,
            row.what,
        ]);
    }
    let delay = Some(all.delay_seconds).filter(|delay| *delay > 0);
    let shown = json!({"required": all.required, "people": all.people, "delay_seconds": delay, "requests": requests});
    Ok(app.screen.answer(&shown, || match requests.len() {
        0 => human::plain(&all.summary) + " No request is open.",
        _ => format!("{}\n\n{}", human::plain(&all.summary), table.render()),
    }))
}
