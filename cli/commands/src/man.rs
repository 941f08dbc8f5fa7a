//! `tresor man`: manual pages, one for each command.

use std::path::Path;

use clap::CommandFactory as _;
use tresor_cli_base::args::Cli;
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Answer;

pub fn run(folder: &Path) -> Result<Answer, CliError> {
    let failed = CliError::file("write manual pages into", folder);
    std::fs::create_dir_all(folder).map_err(failed)?;
    clap_mangen::generate_to(Cli::command(), folder).map_err(failed)?;
    Ok(Answer::text(String::new()))
}
