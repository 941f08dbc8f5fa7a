//! `tresor cluster …`.

mod backup;
mod restore;
mod status;
mod token;

use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{ApiTokenVerb, ClusterVerb, JoinTokenVerb, YesArgs};
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{ConfirmClockRequest, ConfirmKeyCopyRequest, ListCoordinatorsRequest, WhoAmIRequest};

use crate::verb::coordinator::{self, CoordinatorOutput};

pub(crate) async fn run(app: &App, verb: ClusterVerb) -> Result<Answer, CliError> {
    match verb {
        ClusterVerb::Init(args) => Box::pin(super::process::init::run(app, args)).await,
        ClusterVerb::Status => status::run(app).await,
        ClusterVerb::JoinToken(JoinTokenVerb::Create(args)) => token::create_join(app, args).await,
        ClusterVerb::JoinToken(JoinTokenVerb::List) => token::list(app, token::JOIN).await,
        ClusterVerb::JoinToken(JoinTokenVerb::Revoke(args)) => token::revoke(app, token::JOIN, args.id).await,
        ClusterVerb::ApiToken(ApiTokenVerb::Create(args)) => token::create_api(app, args).await,
        ClusterVerb::ApiToken(ApiTokenVerb::List) => token::list(app, token::API).await,
        ClusterVerb::ApiToken(ApiTokenVerb::Revoke(args)) => token::revoke(app, token::API, args.id).await,
        ClusterVerb::SignIn(verb) => Box::pin(super::sign_in::run(app, verb)).await,
        ClusterVerb::ConfirmClock(args) => confirm_clock(app, &args).await,
        ClusterVerb::ConfirmKey => confirm_key(app).await,
        ClusterVerb::Zone { zone: new } => zone(app, new).await,
        ClusterVerb::Backup(args) => Box::pin(backup::run(app, &args)).await,
        ClusterVerb::Restore(args) => Box::pin(restore::restore(app, args)).await,
        ClusterVerb::Recover(args) => Box::pin(restore::recover(app, args)).await,
        ClusterVerb::VaultKey(args) => Box::pin(restore::vault_key(app, &args)).await,
    }
}

async fn zone(app: &App, new: Option<String>) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("cluster zone")?;
    if let Some(new) = new {
        let set = cluster.set_zone(&new).await;
        set.doing(|| String::from("could not set the time zone"))?;
        app.screen.note("existing schedules keep their time zone");
    }
    let me = cluster.who_am_i(WhoAmIRequest {}).await;
    let zone = me.doing(|| String::from("could not get the time zone"))?.zone;
    if zone.is_empty() {
        return Err(CliError::usage_hint(
            "this cluster does not report its time zone",
            "upgrade its coordinators",
        ));
    }
    Ok(app.screen.answer(&json!({"zone": zone}), || zone.clone()))
}

async fn confirm_key(app: &App) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("cluster confirm-key")?;
    let confirmed = cluster.confirm_key_copy(ConfirmKeyCopyRequest::default()).await;
    confirmed.doing(|| String::from("could not confirm the copy of cluster.key"))?;
    Ok(app.screen.answer(&json!({"confirmed": true}), || {
        String::from("noted that cluster.key has a copy apart from the coordinators")
    }))
}

/// Shows the coordinators' clocks before the user confirms them.
async fn confirm_clock(app: &App, args: &YesArgs) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("cluster confirm-clock")?;
    let doing = || String::from("could not confirm the clock");
    if !args.yes {
        let listed = cluster
            .list_coordinators(ListCoordinatorsRequest {})
            .await
            .doing(doing)?;
        let shown: Vec<CoordinatorOutput> = listed.coordinators.into_iter().map(CoordinatorOutput::from).collect();
        app.screen.say(&coordinator::table(&shown));
    }
    let now = tresor_vocabulary::human::time(app.now);
    confirm(
        &app.screen,
        args.yes,
        &format!("It is {now} here. Is the cluster's clock right, and may points expire again?"),
    )?;
    let confirmed = cluster.confirm_clock(ConfirmClockRequest::default()).await;
    confirmed.doing(doing)?;
    Ok(app.screen.answer(&json!({"confirmed": true}), || {
        String::from("confirmed the clock; points expire again")
    }))
}
