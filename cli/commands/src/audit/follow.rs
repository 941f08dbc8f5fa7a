//! `tresor audit follow`: streams the audit trail to a collector.

use std::io::ErrorKind;
use std::path::PathBuf;

use tresor_cli_base::app::App;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_worker::path_guard::{self, Write};

use super::AuditEntryOutput;

pub(super) async fn run(app: &App, cursor: Option<PathBuf>) -> Result<Answer, CliError> {
    let (cluster, mut next) = (app.need_cluster("audit follow")?, None);
    if let Some(path) = &cursor {
        next = match std::fs::read_to_string(path) {
            Ok(text) => Some(
                text.trim()
                    .parse::<u64>()
                    .map_err(|_| CliError::usage(format!("{} has no entry number", path.display())))?,
            ),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(CliError::file("read", path)(error)),
        };
    }
    loop {
        let entries = cluster
            .watch_audit(next.unwrap_or(0))
            .await
            .doing(|| String::from("could not follow the audit trail"))?
            .entries;
        let is_quiet = entries.is_empty();
        for entry in entries {
            if let Some(missed) = next.replace(entry.seq + 1).filter(|next| *next < entry.seq) {
                app.screen.say(&format!(
                    "warning: the trail has dropped entries {missed} to {}",
                    entry.seq - 1
                ));
            }
            let line = serde_json::json!(AuditEntryOutput::from(entry)).to_string();
            if !app
                .screen
                .print_line(&line)
                .map_err(CliError::file("write to", "standard output"))?
            {
                return Ok(Answer::text(String::new()));
            }
        }
        // The cursor moves after the output. So a crash repeats entries, and loses none.
        if let Some((path, next)) = cursor.as_ref().zip(next).filter(|_| !is_quiet) {
            let new = path.with_added_extension("new");
            path_guard::check(&new, Write::InPlace)
                .map_err(std::io::Error::from)
                .and_then(|()| std::fs::write(&new, format!("{next}\n")))
                .and_then(|()| std::fs::rename(&new, path))
                .map_err(CliError::file("write", path))?;
        }
    }
}
