//! `tresor backup`. A worker runs the backup, either in a cluster or in the standalone node.

mod cluster;
mod disk_identity;
mod home;

pub(crate) use cluster::leave_metrics;
pub(super) use home::check;

use crate::app::App;
use crate::args::BackupArgs;
use crate::error::CliError;
use crate::screen::Answer;

pub(crate) async fn run(app: &App, args: &BackupArgs) -> Result<Answer, CliError> {
    app.refuse_store(&app.settings.vault.value)?;
    let cluster = app.need_cluster("backup")?;
    Box::pin(cluster::run(app, &cluster, args)).await
}
