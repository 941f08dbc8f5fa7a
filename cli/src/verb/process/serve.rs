//! `tresor worker serve`: serves a recovery point for a job of a worker. Its standard input is the socket of that worker.

use std::sync::Arc;

use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::config::StoreTables;
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Answer;
use tresor_worker::doctor;
use tresor_worker::served::process;

use super::socket_of_worker;

pub(crate) async fn run(app: &App) -> Result<Answer, CliError> {
    let stream = socket_of_worker("to serve a recovery point, run `tresor serve POINT`")?;
    if doctor::is_requested(&stream).await {
        doctor::answer(stream, |expected| doctor::host::of_helper(app.host(), expected)).await;
        return Ok(app.screen.answer(&json!({"served": false}), String::new));
    }
    let (_signals, stop) = app.signals()?;
    let stores = StoreTables::new(app.settings.stores.clone(), &app.settings.home.value);
    let serving = Box::pin(process::run(stream, Arc::new(stores), stop));
    serving.await.map_err(CliError::file("read", "the worker's orders"))?;
    Ok(app.screen.answer(&json!({"served": true}), String::new))
}
