//! `tresor export` and `tresor apply`. The cluster compares the file, and this sends the requests that it returns.

use std::fs::File;
use std::path::Path;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::ApplyArgs;
use tresor_cli_base::cluster::{Cluster, ClusterError, Refusal};
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_coordinator::view::config::FILE_BYTES_MAX;
use tresor_coordinator::view::expiry;
use tresor_proto::v1::{self, config_request::Request};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::values::{ConfigAction, ConfigKind, Role};
use tresor_vocabulary::{durable, human};

use crate::config_files::ConfigFiles;
use crate::job::wait_done;
use crate::secret_files::Secrets;

/// Concurrent requests share a write of the Raft log.
pub(crate) const AT_ONCE: usize = 64;

pub async fn export(app: &App) -> Result<Answer, CliError> {
    let file = app.need_cluster("export")?.get_config(Default::default()).await;
    let toml = file.doing(|| String::from("could not export the configuration"))?.toml;
    Ok(app.screen.answer(&json!({"toml": toml}), || toml.trim_end().to_owned()))
}

fn too_large(path: &Path) -> CliError {
    let limit = human::size(FILE_BYTES_MAX as u64);
    CliError::usage(format!(
        "{} is too large; a request may have {limit} at most",
        path.display()
    ))
}

/// Reads a file for a request. It may be twice as large as the request, because UTF-16 shrinks.
pub(crate) fn read_bytes(path: &Path) -> Result<Vec<u8>, CliError> {
    let bytes = File::open(path).and_then(|file| durable::read(&file, 2 * FILE_BYTES_MAX));
    let bytes = bytes.map_err(CliError::file("read", path))?;
    Ok(bytes.ok_or_else(|| too_large(path))?.to_vec())
}

/// Has the cluster compare the configuration. An error names its file and line.
async fn preview(cluster: &Cluster, config: &mut ConfigFiles, prune: bool) -> Result<v1::ConfigChanges, CliError> {
    let request = v1::PreviewConfigRequest {
        toml: std::mem::take(&mut config.text),
        prune,
        secrets: config.secrets.contents.clone(),
    };
    let mut planned = match request.encoded_len() > FILE_BYTES_MAX {
        true => cluster.preview_large_config(request).await,
        false => cluster.preview_config(request).await,
    };
    let mut subject = String::from("the configuration");
    if let Err(ClusterError::Refused(refusal)) = &mut planned
        && let Some(line) = refusal.field.strip_prefix("line ").and_then(|line| line.parse().ok())
        && let Some((file, line)) = config.locate(line)
    {
        refusal.message = refusal.message.replacen(&refusal.field, &format!("line {line}"), 1);
        refusal.field = format!("line {line}");
        subject = file;
    }
    planned.doing(|| format!("could not apply {subject}, and nothing was changed"))
}

/// The API method that takes a request.
fn method(request: &Request) -> &'static str {
    match request {
        Request::CreateVault(_) => "CreateVault",
        Request::SetPrices(_) => "SetPrices",
        Request::SetStorageClass(_) => "SetStorageClass",
        Request::SetQuota(_) => "SetQuota",
        Request::AddStore(_) => "AddStore",
        Request::SetStore(_) => "SetStore",
        Request::CreatePolicy(_) => "CreatePolicy",
        Request::UpdatePolicy(_) => "UpdatePolicy",
        Request::RemovePolicy(_) => "RemovePolicy",
        Request::ProtectItem(_) => "ProtectItem",
        Request::UpdateItem(_) => "UpdateItem",
        Request::SetItemDrills(_) => "SetItemDrills",
        Request::UnprotectItem(_) => "UnprotectItem",
        Request::AddRule(_) => "AddRule",
        Request::RemoveRule(_) => "RemoveRule",
        Request::SetLimit(_) => "SetLimit",
        Request::RemoveLimit(_) => "RemoveLimit",
        Request::AddChannel(_) => "AddChannel",
        Request::RemoveChannel(_) => "RemoveChannel",
        Request::ApplyRecoveryPlan(_) => "ApplyRecoveryPlan",
        Request::RemoveRecoveryPlan(_) => "RemoveRecoveryPlan",
    }
}

fn offers_receivers(request: &Request) -> bool {
    matches!(request, Request::AddRule(added) if added.rule.iter().any(|rule| !rule.offered_receivers.is_empty()))
}

/// Names the first change that the caller's role may not make.
async fn forbidden(cluster: &Cluster, changes: &[v1::ConfigChange]) -> Result<Option<String>, CliError> {
    let me = cluster.who_am_i(Default::default()).await?;
    Ok(changes.iter().find_map(|change| {
        let mut requests = change.requests.iter().flat_map(|request| &request.request);
        // A changed rule is removed first, so a later refusal would lose it.
        if Role::of(&me.role).is_some_and(|role| role != Role::Admin) && requests.clone().any(offers_receivers) {
            return Some(format!(
                "the role {} may not {}; only an admin may offer a receiver",
                me.role,
                title(change)
            ));
        }
        let denied = requests.find_map(|request| me.denied.iter().find(|denied| denied.method == method(request)))?;
        Some(format!(
            "the role {} may not {}; that needs {}",
            me.role,
            title(change),
            denied.holders
        ))
    }))
}

async fn send(app: &App, cluster: &Cluster, request: Request, secrets: &Secrets) -> Result<(), CliError> {
    let secret = |name: &String| secrets.contents.get(name).cloned().unwrap_or_default();
    let warn = |item: v1::Item| {
        let name = item.spec.unwrap_or_default().name;
        for warning in &item.warnings {
            app.screen
                .say(&human::plain(&format!("warning: item {name}: {warning}")));
        }
    };
    match request {
        Request::CreateVault(request) => {
            _ = Box::pin(wait_done(app, cluster, cluster.create_vault(request).await?)).await?;
        }
        Request::SetPrices(request) => _ = cluster.set_prices(request).await?,
        Request::SetStorageClass(request) => _ = cluster.set_storage_class(request).await?,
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
        Request::ProtectItem(request) => warn(cluster.protect_item(request).await?),
        Request::UpdateItem(request) => warn(cluster.update_item(request).await?),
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
    let (mut config, cluster) = (ConfigFiles::read(&args.file)?, app.need_cluster("apply")?);
    if args.prune {
        config.check_none_empty()?;
    }
    let v1::ConfigChanges {
        changes,
        mut notes,
        points_expiring,
    } = preview(&cluster, &mut config, args.prune).await?;
    let (secrets, is_dry_run) = (config.secrets, args.dry_run || args.check);
    match forbidden(&cluster, &changes).await? {
        Some(why) if !is_dry_run => {
            let info = v1::ErrorInfo {
                kind: Kind::Denied.word().to_owned(),
                ..Default::default()
            };
            let refusal = Refusal::from(&info.into_status(format!("nothing was changed, because {why}")));
            return Err(ClusterError::Refused(Box::new(refusal)).into());
        }
        // A pipeline may check with a weaker token than the one that applies.
        why => notes.extend(why),
    }
    notes.iter().for_each(|note| app.screen.note(&human::plain(note)));
    let mut sends_outside_file = false;
    for source in &secrets.sources {
        let is_sent = changes
            .iter()
            .any(|change| change.kind() == Some(ConfigKind::Channel) && change.name == source.named.channel);
        if source.is_outside {
            app.screen.say(&human::plain(&source.note()));
        } else if is_sent {
            app.screen.note(&human::plain(&source.note()));
        }
        notes.extend((is_sent || source.is_outside).then(|| source.note()));
        sends_outside_file |= is_sent && source.is_outside;
    }
    // An older cluster does not count.
    let expiring = points_expiring.map_or_else(String::new, |points| format!("\n{}", expiry::words(points)));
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
        Vec::from_iter(changes.iter().map(lines)).join("\n") + &expiring,
        human::many(changes.len(), "change"),
    );
    if !is_dry_run && !changes.is_empty() {
        // Scripts may keep their secrets elsewhere, so only a person is asked about that.
        let needs_review = changes.iter().any(|change| change.action() != Some(ConfigAction::Add))
            || points_expiring > Some(0)
            || sends_outside_file && app.screen.can_ask();
        let is_agreed = args.yes || !needs_review;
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
        for step in changes.chunk_by(|one, next| {
            one.kind() == Some(ConfigKind::Item) && (&one.kind, &one.action) == (&next.kind, &next.action)
        }) {
            stream::iter(step)
                .map(&make)
                .buffer_unordered(AT_ONCE)
                .try_collect::<()>()
                .await?;
        }
    }
    let rows = changes.iter().map(|change| json!({"action": change.action, "kind": change.kind, "name": change.name, "differences": change.differences}));
    Ok(app.screen.answer(
        &json!({"changes": Vec::from_iter(rows), "notes": notes, "points_expiring": points_expiring, "applied": !is_dry_run}),
        || match () {
            () if changes.is_empty() => String::from("the configuration matches the file"),
            () if is_dry_run => format!("{differences}\n{count}; nothing was changed"),
            () if points_expiring > Some(0) => format!("made {count}{expiring}"),
            () => format!("made {count}"),
        },
    ).with_code_if(args.check && !changes.is_empty(), Code::Drift))
}
