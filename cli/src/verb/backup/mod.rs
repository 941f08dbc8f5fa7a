//! `tresor backup`. A worker runs the backup, either in a cluster or in the standalone node.

mod cluster;
mod disk_identity;
mod home;

use tresor_cli_base::app::App;
use tresor_cli_base::args::BackupArgs;
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Answer;

pub(crate) use cluster::leave_metrics;
pub(super) use home::check;

pub(crate) async fn run(app: &App, args: &BackupArgs) -> Result<Answer, CliError> {
    app.refuse_store(&app.settings.vault.value)?;
    let cluster = app.need_cluster("backup")?;
    Box::pin(cluster::run(app, &cluster, args)).await
}
