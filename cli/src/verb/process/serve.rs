//! `tresor worker serve`: serves a recovery point for a job of a worker. Its standard input is the socket of that worker.

use std::sync::Arc;

use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::config::StoreTables;
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Answer;
use tresor_worker::served::process;

use super::socket_of_worker;

pub(crate) async fn run(app: &App) -> Result<Answer, CliError> {
    let stream = socket_of_worker("to serve a recovery point, run `tresor serve POINT`")?;
    let (_signals, stop) = app.signals()?;
    let stores = StoreTables::new(app.settings.stores.clone(), &app.settings.home.value);
    let serving = Box::pin(process::run(stream, Arc::new(stores), stop));
    serving.await.map_err(CliError::file("read", "the worker's orders"))?;
    Ok(app.screen.answer(&json!({"served": true}), String::new))
}
