//! `tresor cluster init`.

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::ClusterInitArgs;
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Answer;
use tresor_coordinator::process::{Folder, Founding, found};
use tresor_vocabulary::ids::hex;
use tresor_worker::home::host_name;

use super::failed;

#[derive(Serialize)]
struct FoundedOutput {
    cluster: String,
    cluster_id: String,
    coordinator: String,
    address: String,
    ca_fingerprint: String,
    token: String,
}

pub(crate) async fn run(app: &App, args: ClusterInitArgs) -> Result<Answer, CliError> {
    let data = args.data.unwrap_or_else(|| app.settings.home.value.join("coordinator"));
    let name = args.coordinator.unwrap_or_else(host_name);
    let founding = Founding {
        cluster: args.name.clone(),
        name: name.clone(),
        address: args.address.clone(),
        wants_admin: true,
    };
    let founded = Box::pin(found(&Folder::new(&data), founding))
        .await
        .map_err(|error| failed("could not make the cluster", error))?;
    let token = founded
        .admin
        .map(|token| token.reveal().to_string())
        .unwrap_or_default();
    let shown = FoundedOutput {
        cluster: args.name,
        cluster_id: hex(&founded.cluster),
        coordinator: name,
        address: args.address,
        ca_fingerprint: founded.fingerprint.to_string(),
        token,
    };
    Ok(app.screen.answer(&shown, || {
        format!(
            "made cluster {}\n\
             authority   {}\n\
             token       {}\n\
             Keep a copy of the file cluster.key of this coordinator's directory elsewhere. Without it, no vault opens after a loss.\n\
             This is the first administrator's token, and is shown only once. Next:\n\
             \u{20} tresor coordinator start\n\
             \u{20} tresor login {} --ca-fingerprint {}",
            shown.cluster, shown.ca_fingerprint, shown.token, shown.address, shown.ca_fingerprint
        )
    }))
}
