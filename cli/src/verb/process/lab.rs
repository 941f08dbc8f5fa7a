//! `tresor worker lab`: runs the isolated network of a drill. Its standard input is the socket of the drill's worker.

use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Answer;
use tresor_worker::drill::lab::process;

use super::socket_of_worker;

pub(crate) async fn run(app: &App) -> Result<Answer, CliError> {
    let stream = socket_of_worker("to boot a recovery point in a lab, run `tresor recovery drill ITEM`")?;
    let command: Vec<_> = std::env::args_os().collect();
    process::run(stream, &command).await;
    Ok(app.screen.answer(&json!({"ended": true}), String::new))
}
