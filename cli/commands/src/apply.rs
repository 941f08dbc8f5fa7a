//! `tresor export` and `tresor apply`. The cluster compares the file, and this sends the requests that it returns.

use std::collections::BTreeMap;
use std::path::Path;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;
use tresor_proto::v1::{self, config_request::Request};

use crate::app::App;
use crate::args::ApplyArgs;
use crate::cluster::Cluster;
use crate::config::read_text;
use crate::confirm::confirm;
use crate::error::{CliError, ResultContext as _};
use crate::human;
use crate::job::wait_done;
use crate::screen::Answer;

/// Concurrent requests share a write of the Raft log.
pub(crate) const AT_ONCE: usize = 64;

type Secrets = BTreeMap<String, String>;

pub async fn export(app: &App) -> Result<Answer, CliError> {
    let file = app.need_cluster("export")?.get_config(Default::default()).await;
    let toml = file.doing(|| String::from("could not export the configuration"))?.toml;
    Ok(app.screen.answer(&json!({"toml": toml}), || toml.trim_end().to_owned()))
}

fn read(path: &Path) -> Result<String, CliError> {
    let bytes = std::fs::read(path).map_err(CliError::file("read", path))?;
    let wrong = |line| {
        CliError::usage_hint(
            format!("{}: line {line} is neither UTF-8 nor UTF-16", path.display()),
            "save the file as UTF-8",
        )
    };
    Ok(tresor_storage::text::decode_whole(&bytes)
        .map_err(|error| wrong(error.line))?
        .to_string())
}

/// The contents of the files that channels name, relative to the configuration. The cluster says which missing ones it needs.
fn secrets(text: &str, path: &Path) -> Result<Secrets, CliError> {
    let file = text
        .contains("_file")
        .then(|| text.parse::<toml::Table>().ok())
        .flatten()
        .unwrap_or_default();
    let channels = file
        .get("channel")
        .and_then(toml::Value::as_array)
        .into_iter()
        .flatten();
    let names = channels
        .flat_map(|channel| ["url_file", "secret_file"].map(|key| channel.get(key)?.as_str()))
        .flatten();
    let present = names
        .map(|name| (name, path.with_file_name("").join(name)))
        .filter(|(_, path)| path.is_file());
    present
        .map(|(name, path)| Ok((name.to_owned(), read_text(&path)?.trim().to_owned())))
        .collect()
}

async fn send(app: &App, cluster: &Cluster, request: Request, secrets: &Secrets) -> Result<(), CliError> {
    let secret = |name: &String| secrets.get(name).cloned().unwrap_or_default();
    match request {
        Request::CreateVault(request) => {
            _ = Box::pin(wait_done(app, cluster, cluster.create_vault(request).await?)).await?;
        }
        Request::SetQuota(request) => _ = cluster.set_quota(request).await?,
        Request::AddStore(request) => {
            let store = cluster.add_store(request).await?;
            app.screen.say(&format!(
                "no worker has checked {} yet; `tresor vault store list` shows when it has joined",
                human::url(&store.url)
            ));
        }
        Request::SetStore(request) => _ = cluster.set_store(request).await?,
        Request::CreatePolicy(request) => _ = cluster.create_policy(request).await?,
        Request::UpdatePolicy(request) => _ = cluster.update_policy(request).await?,
        Request::RemovePolicy(request) => _ = cluster.remove_policy(&request.name).await?,
        Request::ProtectItem(request) => _ = cluster.protect_item(request).await?,
        Request::UpdateItem(request) => _ = cluster.update_item(request).await?,
        Request::SetItemDrills(request) => _ = cluster.set_item_drills(request).await?,
        Request::UnprotectItem(request) => _ = cluster.unprotect_item(request).await?,
        Request::AddRule(request) => _ = cluster.add_rule(request).await?,
        Request::RemoveRule(request) => _ = cluster.remove_rule(&request.name).await?,
        Request::SetLimit(request) => _ = cluster.set_limit(request).await?,
        Request::RemoveLimit(request) => _ = cluster.remove_limit(request).await?,
        Request::AddChannel(request) => {
            _ = cluster
                .add_channel(v1::AddChannelRequest {
                    url: secret(&request.url),
                    secret: secret(&request.secret),
                    ..request
                })
                .await?;
        }
        Request::RemoveChannel(request) => _ = cluster.remove_channel(&request.name).await?,
        Request::ApplyRecoveryPlan(request) => _ = cluster.apply_recovery_plan(request).await?,
        Request::RemoveRecoveryPlan(request) => _ = cluster.remove_recovery_plan(&request.name).await?,
    }
    Ok(())
}

fn title(change: &v1::ConfigChange) -> String {
    human::plain(&format!("{} {} {}", change.action, change.kind, change.name))
}

pub async fn apply(app: &App, args: ApplyArgs) -> Result<Answer, CliError> {
    let (toml, cluster) = (read(&args.file)?, app.need_cluster("apply")?);
    let secrets = secrets(&toml, &args.file)?;
    let planned = cluster
        .preview_config(v1::PreviewConfigRequest {
            toml,
            prune: args.prune,
            secrets: secrets.clone(),
        })
        .await;
    let v1::ConfigChanges { changes, notes } =
        planned.doing(|| format!("could not apply {}, and nothing was changed", args.file.display()))?;
    notes.iter().for_each(|note| app.screen.note(&human::plain(note)));
    let lines = |change: &v1::ConfigChange| {
        title(change)
            + &String::from_iter(
                change
                    .differences
                    .iter()
                    .map(|line| format!("\n    {}", human::plain(line))),
            )
    };
    let (differences, count) = (
        Vec::from_iter(changes.iter().map(lines)).join("\n"),
        human::many(changes.len(), "change"),
    );
    if !args.dry_run && !changes.is_empty() {
        let is_agreed = args.yes || changes.iter().all(|change| change.action == "add");
        if is_agreed {
            app.screen.note(&differences);
        } else {
            app.screen.say(&differences);
        }
        confirm(&app.screen, is_agreed, &format!("Make {count}?"))?;
        let make = async |change: &v1::ConfigChange| {
            for request in &change.requests {
                let request = request
                    .request
                    .clone()
                    .ok_or_else(|| CliError::usage("this program is older than the cluster"))?;
                let sent = Box::pin(send(app, &cluster, request, &secrets)).await;
                sent.doing(|| {
                    format!(
                        "could not {}; earlier changes stay, and the next run continues",
                        title(change)
                    )
                })?;
            }
            Ok::<_, CliError>(())
        };
        for step in
            changes.chunk_by(|one, next| one.kind == "item" && (&one.kind, &one.action) == (&next.kind, &next.action))
        {
            stream::iter(step)
                .map(&make)
                .buffer_unordered(AT_ONCE)
                .try_collect::<()>()
                .await?;
        }
    }
    let rows = changes.iter().map(|change| json!({"action": change.action, "kind": change.kind, "name": change.name, "differences": change.differences}));
    Ok(app.screen.answer(
        &json!({"changes": Vec::from_iter(rows), "notes": notes, "applied": !args.dry_run}),
        || match () {
            () if changes.is_empty() => String::from("the configuration matches the file"),
            () if args.dry_run => format!("{differences}\n{count}; nothing was changed"),
            () => format!("made {count}"),
        },
    ))
}
