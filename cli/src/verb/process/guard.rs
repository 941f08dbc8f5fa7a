//! `tresor worker guard`: supervises one VM during its backup, or one provider. Its standard input is a socket to the requesting worker.

use std::sync::Arc;

use serde_json::json;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tresor_cli_base::app::App;
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Answer;
use tresor_cli_base::signals::Interrupts;
use tresor_worker::doctor;
use tresor_worker::live::guard::process;
use tresor_worker::live::hypervisor::Hypervisor;
use tresor_worker::provider::guard;

use super::socket_of_worker;

pub(crate) async fn run(app: &App) -> Result<Answer, CliError> {
    let stream = socket_of_worker("workers start their guards themselves")?;
    // Only a worker that uses libvirt requests a libvirt VM, so falling back to the system connection is safe.
    let machines = app.settings.machines.or_system();
    let libvirt = machines
        .hypervisor()
        .map(|virsh| Arc::new(virsh) as Arc<dyn Hypervisor>);
    // Catch every signal, so that a frozen or paused guest is always resumed before the process exits.
    let stop = CancellationToken::new();
    let (mut signals, asked) = (Interrupts::listen()?, stop.clone());
    let _listening = AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            signals.next().await;
            asked.cancel();
        }
    }));
    if doctor::is_requested(&stream).await {
        let host = machines.live(&app.settings.home.value);
        doctor::answer(stream, |expected| doctor::host::of_helper(host, expected)).await;
    } else if guard::is_requested(&stream).await {
        guard::run(stream, &app.host().providers, machines.hooks(), stop).await;
    } else {
        let guarding = process::run(stream, libvirt, machines.hooks().to_owned(), stop);
        guarding.await.map_err(CliError::file("read", "the worker's orders"))?;
    }
    Ok(app.screen.answer(&json!({"guarded": true}), String::new))
}
