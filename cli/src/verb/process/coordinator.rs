//! `tresor coordinator start`.

use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::CoordinatorStartArgs;
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Answer;
use tresor_coordinator::lead::timing::Timing;
use tresor_coordinator::process::{Folder, Joining, ServeSettings, StartError, join, serve};
use tresor_vocabulary::seeded::test_switch;
use tresor_worker::home::host_name;

use super::{check_joining, failed, read_token};

/// Divides the leader's timeouts, for tests that wait for lease expiry. On a real network, live workers would lose leases.
const FASTER: &str = "FASTER";
/// Exempts leases from that speed-up, for tests in which none may expire. The value `long` lets them outlast any test.
const WHOLE_LEASES: &str = "WHOLE_LEASES";
const LONG_MS: u64 = 30 * 60 * 1000;

fn timing() -> Timing {
    let times = test_switch(FASTER).and_then(|text| text.parse().ok());
    let mut timing = times.map_or_else(Timing::default, Timing::faster);
    let whole = Timing::default();
    (timing.lease_ms, timing.silent_ms) = match test_switch(WHOLE_LEASES) {
        Some(value) if value == "long" => (LONG_MS, LONG_MS),
        Some(_) => (whole.lease_ms, whole.silent_ms),
        None => (timing.lease_ms, timing.silent_ms),
    };
    timing.key_check_ms = tresor_cli_base::unlock::key_check_ms();
    timing
}

pub(crate) async fn run(app: &App, args: CoordinatorStartArgs) -> Result<Answer, CliError> {
    let joining = "tresor coordinator start --join HOST:PORT --token-file FILE --address HOST:PORT";
    check_joining(&args.join, &args.for_joining(), joining)?;
    let data = args.data.unwrap_or_else(|| app.settings.home.value.join("coordinator"));
    let folder = Folder::new(&data);
    let (_signals, cancel) = app.signals()?;
    let is_made = folder
        .is_made()
        .map_err(|error| failed("could not open the coordinator", error))?;
    if let (false, [_, ..], Some(token), Some(address)) = (is_made, &args.join[..], &args.token_file, args.address) {
        let joining = Joining {
            addresses: args.join.clone(),
            token: read_token(token)?,
            name: args.name.unwrap_or_else(host_name),
            address,
        };
        let member = Box::pin(join(&folder, joining))
            .await
            .map_err(|error| failed("could not join the cluster", error))?;
        app.screen.note(&format!("joined as coordinator {member}"));
    }
    let settings = ServeSettings {
        listen: Some(args.listen),
        http: Some(args.http),
        zone: args.zone,
        item_metrics: args.item_metrics,
        timing: timing(),
        key_managers: app.settings.key_managers.value.clone(),
    };
    let screen = app.screen.clone();
    let mut checking = None;
    let ready = |bound: &tresor_coordinator::process::BoundAddresses, handle: &tresor_coordinator::node::Handle| {
        checking = crate::verb::host::coordinator_checks::listen(handle.clone(), bound.member);
        let at = bound.listen.map(|address| address.to_string()).unwrap_or_default();
        let http = bound.http.map(|address| address.to_string()).unwrap_or_default();
        screen.note(&format!(
            "coordinator {} listens on {at}, for metrics on {http}",
            bound.member
        ));
    };
    Box::pin(serve(&folder, settings, None, ready, cancel))
        .await
        .map_err(|error| match error {
            StartError::Removed => CliError::Removed,
            error => CliError::Process(
                String::from("the coordinator has failed"),
                // This is not a usage error, so that systemd restarts the service until the cluster has been created.
                (!is_made && args.join.is_empty()).then_some(
                    "make a new cluster with `tresor cluster init`, or join an existing one with --join, --token-file and --address",
                ),
                Box::new(error),
            ),
        })?;
    Ok(app.screen.answer(&json!({"stopped": true}), || {
        String::from("the coordinator has stopped")
    }))
}
