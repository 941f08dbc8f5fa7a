//! `tresor explain`.

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::ExplainArgs;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{ExplainRequest, GetItemRequest};
use tresor_vocabulary::human;
use tresor_vocabulary::values::Explainable;

use crate::conditions;
use crate::conditions::ConditionOutput;
use crate::output::RUN_SCHEDULES;
use crate::point::named_point;

#[derive(Serialize)]
struct ExplainOutput {
    what: String,
    because: Vec<String>,
    /// Only a protected item has conditions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    conditions: Vec<ConditionOutput>,
    /// The time zone of the item's policy, for text output.
    #[serde(skip)]
    zone: String,
}

pub async fn run(app: &App, args: ExplainArgs) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("explain")?;
    let ExplainArgs { kind, name } = args;
    let doing = || format!("could not explain {kind} {name}");
    let vault = app.cluster_vault(None);
    let asked = match Explainable::of(&kind) {
        Some(Explainable::Point) => named_point(app, &cluster, &name).await.doing(doing)?,
        Some(Explainable::Item) if !vault.is_empty() => {
            let request = GetItemRequest {
                name: name.clone(),
                vault,
            };
            cluster.get_item(request).await.doing(doing)?.id
        }
        _ => name.clone(),
    };
    let request = ExplainRequest {
        kind: kind.clone(),
        name: asked,
    };
    let mut explained = cluster.explain(request).await.doing(doing)?;
    if Explainable::of(&kind) == Some(Explainable::Item)
        && app.is_node_brief()
        && let Ok(Some(item)) = cluster.find_item(&name, &app.cluster_vault(None)).await
        && !item.next_due.is_empty()
    {
        explained
            .because
            .push(format!("Nothing runs its schedule; {RUN_SCHEDULES}."));
    }
    let shown = ExplainOutput {
        what: explained.what,
        because: explained.because,
        conditions: ConditionOutput::all(explained.conditions),
        zone: explained.zone,
    };
    Ok(app.screen.answer(&shown, || text(&shown)))
}

fn text(shown: &ExplainOutput) -> String {
    let plain = |sentence: &str| human::plain(&human::in_zone(sentence, &shown.zone));
    let mut text = plain(&shown.what);
    for sentence in &shown.because {
        text.push_str(&format!("\n- {}", plain(sentence)));
    }
    text + &conditions::paragraph(&shown.conditions, &shown.zone)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_an_explanation() {
        let shown = ExplainOutput {
            conditions: Vec::new(),
            what: String::from("job 812, backup of web-03, waits"),
            because: vec![
                String::from("Only workers on kvm-7 reach its disks."),
                String::from("The worker there is drained since 2026-03-10T12:00:00Z."),
            ],
            zone: String::from("Europe/Berlin"),
        };
        insta::assert_snapshot!(text(&shown), @"
        job 812, backup of web-03, waits
        - Only workers on kvm-7 reach its disks.
        - The worker there is drained since 2026-03-10T13:00:00+01:00.
        ");
    }
}
