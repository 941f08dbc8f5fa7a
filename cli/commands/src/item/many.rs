//! `tresor item each`: one action for all selected items. A refused item does not stop the others.

use futures::{StreamExt as _, stream};
use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{ItemEachArgs, SelectArgs};
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_proto::v1;
use tresor_vocabulary::human;

use crate::apply::AT_ONCE;

pub(super) fn request(app: &App, select: SelectArgs) -> v1::ListItemsRequest {
    let (policy, host) = (select.policy.unwrap_or_default(), select.host.unwrap_or_default());
    v1::ListItemsRequest {
        vault: app.cluster_vault(None),
        labels: select.labels.into_iter().collect(),
        policy,
        host,
        ..Default::default()
    }
}

pub(super) async fn run(app: &App, args: ItemEachArgs) -> Result<Answer, CliError> {
    let (cluster, request) = (app.need_cluster("item each")?, request(app, args.select));
    if request.labels.is_empty() && request.policy.is_empty() && request.host.is_empty() {
        return Err(CliError::usage("select items with --label, --policy or --host"));
    }
    let mut items = cluster
        .items(request, None)
        .await
        .doing(|| String::from("could not list items"))?
        .rows;
    items.retain(|item| item.protected);
    if items.is_empty() {
        return Err(CliError::usage("no protected item matches"));
    }
    let question = format!(
        "{} {}, such as {}?",
        if args.unprotect {
            "Unprotect"
        } else {
            "Change the policy of"
        },
        human::many(items.len(), "item"),
        human::plain(items[0].spec.as_ref().map_or("", |spec| &spec.name))
    );
    confirm(&app.screen, args.yes || args.back_up, &question)?;
    let act = async |item: v1::Item| {
        let (name, mut spec) = (item.id, item.spec.unwrap_or_default());
        let title = spec.name.clone();
        let done = if args.back_up {
            cluster
                .start_backup(v1::StartBackupRequest {
                    item: name,
                    ..Default::default()
                })
                .await
                .map(|job| Some(job.id))
        } else if args.unprotect {
            cluster
                .unprotect_item(v1::UnprotectItemRequest {
                    name,
                    ..Default::default()
                })
                .await
                .map(|_| None)
        } else {
            spec.policy = args.set_policy.clone().unwrap_or_default();
            cluster
                .update_item(v1::UpdateItemRequest {
                    name,
                    version: item.version,
                    spec: Some(spec),
                    ..Default::default()
                })
                .await
                .map(|_| None)
        };
        (title, done.map_err(|error| CliError::from(error).chain()))
    };
    let results: Vec<_> = stream::iter(items).map(&act).buffered(AT_ONCE).collect().await;
    let failed = Vec::from_iter(
        results
            .iter()
            .filter_map(|(item, done)| Some(human::plain(&format!("{item}: {}", done.as_ref().err()?)) + "\n")),
    );
    let rows = Vec::from_iter(
        results
            .iter()
            .map(|(item, done)| json!({"item": item, "job": done.as_ref().ok(), "error": done.as_ref().err()})),
    );
    let (did, all) = (
        if args.back_up { "queued backups of" } else { "changed" },
        human::many(rows.len(), "item"),
    );
    let answer = app.screen.answer(&json!({"items": rows}), || {
        format!("{}{did} {} of {all}", failed.concat(), rows.len() - failed.len())
    });
    Ok(answer.with_code_if(!failed.is_empty(), Code::Failed))
}
