//! `tresor policy …`.

mod output;
mod spec;

use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{PolicyCreateArgs, PolicyEditArgs, PolicyPreviewArgs, PolicyVerb};
use tresor_cli_base::cluster::{Cluster, ListedRows};
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_coordinator::view::expiry;
use tresor_proto::v1::{
    CreatePolicyRequest, ListPoliciesRequest, PolicySpec, PreviewPolicyRequest, UpdatePolicyRequest,
};
use tresor_vocabulary::human;

use super::output::some;
use output::{EditOutput, PolicyOutput, PreviewOutput, table};

/// How many runs the preview of a new or changed policy has.
const RUNS_SHOWN: u32 = 3;

pub async fn run(app: &App, verb: PolicyVerb) -> Result<Answer, CliError> {
    match verb {
        PolicyVerb::Create(args) => create(app, args).await,
        PolicyVerb::List => list(app).await,
        PolicyVerb::Show(args) => show(app, args.name).await,
        PolicyVerb::Edit(args) => edit(app, args).await,
        PolicyVerb::Remove(args) => remove(app, args.name).await,
        PolicyVerb::Preview(args) => preview(app, args).await,
    }
}

async fn create(app: &App, args: PolicyCreateArgs) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("policy create")?;
    let spec = spec::made(args.name, &args.options);
    let name = human::plain(&spec.name);
    say_meaning(app, &cluster, "", &spec, args.yes).await?;
    confirm(&app.screen, args.yes, &format!("Make policy {name}?"))?;
    let request = CreatePolicyRequest {
        spec: Some(spec),
        ..Default::default()
    };
    let policy = cluster.create_policy(request).await;
    let policy = PolicyOutput::from(policy.doing(|| format!("could not make policy {name}"))?);
    Ok(app.screen.answer(&policy, || {
        format!("made policy {name}; `tresor item protect ITEM --policy {name}` gives it to an item")
    }))
}

async fn edit(app: &App, args: PolicyEditArgs) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("policy edit")?;
    let name = human::plain(&args.name);
    let doing = || format!("could not change policy {name}");
    let known = cluster.get_policy(&args.name).await.doing(doing)?;
    let before = known.spec.unwrap_or_default();
    let mut spec = spec::changed(before.clone(), &args.options);
    if let Some(rename) = args.rename {
        spec.name = rename;
    }
    if args.no_windows {
        spec.windows.clear();
    }
    if spec == before {
        return Err(CliError::usage_hint(
            format!("policy {name} already has these settings"),
            "`tresor policy edit --help` lists what you can change",
        ));
    }
    let points_expiring = say_meaning(app, &cluster, &args.name, &spec, args.yes).await?;
    let items = human::many(known.items as usize, "item");
    confirm(
        &app.screen,
        args.yes,
        &format!("Change policy {name}, which applies to {items}?"),
    )?;
    let request = UpdatePolicyRequest {
        name: args.name,
        // If somebody else has changed the policy meanwhile, the cluster refuses this change.
        version: known.version,
        spec: Some(spec),
        ..Default::default()
    };
    let policy = PolicyOutput::from(cluster.update_policy(request).await.doing(doing)?);
    let mut text = format!("changed policy {}", human::plain(&policy.policy));
    text.extend(points_expiring.map(|points| format!("; {}", expiry::words(points))));
    Ok(app.screen.answer(
        &EditOutput {
            policy,
            points_expiring,
        },
        || text,
    ))
}

/// Prints what a policy will do. This preview request already fails for an invalid policy.
///
/// Returns how many points will expire under the policy `replaced`, which is empty for a new one. An older cluster does not count.
async fn say_meaning(
    app: &App,
    cluster: &Cluster,
    replaced: &str,
    spec: &PolicySpec,
    confirmed: bool,
) -> Result<Option<u64>, CliError> {
    let request = PreviewPolicyRequest {
        name: replaced.to_owned(),
        spec: Some(spec.clone()),
        runs: RUNS_SHOWN,
        ..Default::default()
    };
    let preview = cluster.preview_policy(request).await;
    let preview = preview.doing(|| format!("policy {} has errors", human::plain(&spec.name)))?;
    // An older coordinator ignores the unknown field, and would report success.
    let wants_drills = spec.drills.as_ref().is_some_and(|drills| drills.every != "off");
    if wants_drills && !preview.has_drills {
        return Err(CliError::usage_hint(
            "the cluster does not know drills",
            "upgrade its coordinators first",
        ));
    }
    let points_expiring = preview.points_expiring;
    let text = PreviewOutput::new(some(spec.name.clone()), preview).text();
    if confirmed {
        app.screen.note(&text);
    } else {
        app.screen.say(&text);
    }
    Ok(points_expiring)
}

async fn list(app: &App) -> Result<Answer, CliError> {
    let listed = match app.cluster_to_list("policy list")? {
        Some(cluster) => cluster.policies(ListPoliciesRequest::default(), None).await,
        None => Ok(ListedRows::new()),
    };
    let listed = listed.doing(|| String::from("could not list policies"))?;
    let policies = listed.rows.into_iter().map(PolicyOutput::from);
    Ok(app.screen.rows("policies", policies, |policies| match policies {
        [] => String::from("no policies; `tresor policy create` makes one"),
        policies => table(policies),
    }))
}

async fn show(app: &App, name: String) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("policy show")?;
    let policy = cluster.get_policy(&name).await;
    let policy = PolicyOutput::from(policy.doing(|| format!("could not show policy {name}"))?);
    Ok(app.screen.answer(&policy, || policy.text()))
}

async fn remove(app: &App, name: String) -> Result<Answer, CliError> {
    let removed = app.need_cluster("policy remove")?.remove_policy(&name).await;
    removed.doing(|| format!("could not remove policy {name}"))?;
    let shown = json!({"policy": name, "removed": true});
    Ok(app
        .screen
        .answer(&shown, || human::plain(&format!("removed policy {name}"))))
}

async fn preview(app: &App, args: PolicyPreviewArgs) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("policy preview")?;
    let doing = || String::from("could not preview the policy");
    let before = match &args.name {
        Some(name) => {
            let policy = cluster.get_policy(name).await.doing(doing)?;
            policy.spec.unwrap_or_default()
        }
        None => PolicySpec::default(),
    };
    let spec = spec::changed(before.clone(), &args.options);
    // With options, preview an unsaved policy. Without them, preview the saved one.
    let (name, spec) = match &args.name {
        Some(name) if spec == before => (name.clone(), None),
        _ => (String::new(), Some(spec)),
    };
    let request = PreviewPolicyRequest {
        name,
        spec,
        item: args.item.unwrap_or_default(),
        runs: args.runs,
    };
    let preview = cluster.preview_policy(request).await.doing(doing)?;
    let shown = PreviewOutput::new(args.name, preview);
    Ok(app.screen.answer(&shown, || shown.text()))
}
