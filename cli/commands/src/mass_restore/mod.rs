//! `tresor mass-restore …`. `tresor restore` starts a mass restore.

pub(crate) mod output;
pub(crate) mod wait;

use tresor_cli_base::app::App;
use tresor_cli_base::args::MassRestoreVerb;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{ListMassRestoresRequest, MassRestore, RetryMassRestoreRequest};
use tresor_vocabulary::human;

use self::wait::Restores;

pub async fn run(app: &App, verb: MassRestoreVerb) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("mass-restore")?;
    let get = async |id: Option<u64>| {
        let found = cluster.get_mass_restore(id.unwrap_or(0)).await;
        found.doing(|| String::from("could not find the mass restore"))
    };
    match verb {
        MassRestoreVerb::List => {
            let list = cluster.list_mass_restores(ListMassRestoresRequest {}).await;
            let all = list
                .doing(|| String::from("could not list the mass restores"))?
                .mass_restores;
            let shown = serde_json::json!({ "mass_restores": all });
            Ok(app.screen.answer(&shown, || output::list(&all, app.now)))
        }
        MassRestoreVerb::Show(args) => Ok(answer(app, &get(args.id).await?)),
        MassRestoreVerb::Watch(args) => Box::pin(watch(app, &cluster, get(args.id).await?)).await,
        MassRestoreVerb::Retry { id, hosts, detach } => {
            let id = get(id.id).await?.id;
            let request = RetryMassRestoreRequest {
                id,
                hosts,
                ..Default::default()
            };
            let retried = cluster.retry_mass_restore(request).await;
            let retried = retried.doing(|| format!("could not retry mass restore {id}"))?;
            warn(app, &retried);
            match detach.detach {
                true => Ok(answer(app, &retried)),
                false => Box::pin(watch(app, &cluster, retried)).await,
            }
        }
        MassRestoreVerb::Cancel { id } => {
            let cancelled = cluster.cancel_mass_restore(id).await;
            let cancelled = cancelled.doing(|| format!("could not cancel mass restore {id}"))?;
            Ok(app.screen.answer(&cancelled, || output::standing(&cancelled)))
        }
    }
}

fn answer(app: &App, shown: &MassRestore) -> Answer {
    app.screen.answer(shown, || output::text(shown))
}

pub(crate) fn warn(app: &App, of: &MassRestore) {
    for warning in &of.warnings {
        app.screen.say(&format!("warning: {}", human::plain(warning)));
    }
}

async fn watch(app: &App, cluster: &Cluster, watched: MassRestore) -> Result<Answer, CliError> {
    let mut restores = Restores::of(app, cluster, watched).await?;
    restores.wait(app, cluster).await?;
    let ended = restores.mass.take().unwrap_or_default();
    let code = restores.code(app, false);
    let code = code.or((ended.failed + ended.cancelled > 0).then_some(Code::Failed));
    Ok(answer(app, &ended).with_code(code.unwrap_or(Code::Done)))
}
