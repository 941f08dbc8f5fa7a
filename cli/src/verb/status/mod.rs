//! `tresor status`, for standalone mode or a cluster: is everything protected, and which problems need an operator?

mod cluster;
mod copy_targets;
mod home;
mod layout;

use tresor_cli_base::app::App;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Answer;

pub(crate) use cluster::VerdictOutput;
pub(crate) use home::store_fault;

/// The cluster's status, for a support bundle.
pub(crate) async fn of_cluster(cluster: &Cluster) -> Result<impl serde::Serialize + use<>, CliError> {
    cluster::ask(cluster).await
}

pub(crate) async fn run(app: &App, check: bool) -> Result<Answer, CliError> {
    match app.cluster()? {
        Some(node) if node.is_of_home() => Box::pin(home::run(app, Some(&node), check)).await,
        Some(cluster) => Box::pin(cluster::run(app, &cluster, check)).await,
        None => Box::pin(home::run(app, None, check)).await,
    }
}
