//! Confirmation prompts for actions that cannot be undone, or that the user should read about first.

use std::io::{self, Write as _};

use crate::error::CliError;
use crate::screen::Screen;

/// Asks a yes/no question, unless `yes` is set. Fails with [`CliError::Usage`] if the answer is no, or if there is no terminal.
pub fn confirm(screen: &Screen, yes: bool, question: &str) -> Result<(), CliError> {
    if yes {
        return Ok(());
    }
    if !screen.can_ask() {
        return Err(CliError::usage_hint(
            format!("this needs a confirmation: {question}"),
            "use --yes to confirm",
        ));
    }
    if is_yes(&ask(&format!("{question} [y/N] "))?) {
        Ok(())
    } else {
        Err(CliError::usage("not confirmed: nothing was changed"))
    }
}

/// Prints a question to standard error, and reads one line.
pub fn ask(prompt: &str) -> Result<String, CliError> {
    let failed = CliError::file("ask on", "the terminal");
    let mut stderr = io::stderr();
    write!(stderr, "{prompt}")
        .and_then(|()| stderr.flush())
        .map_err(failed)?;
    let mut line = String::new();
    io::stdin().read_line(&mut line).map_err(failed)?;
    Ok(line.trim().to_owned())
}

fn is_yes(line: &str) -> bool {
    matches!(line.to_ascii_lowercase().as_str(), "y" | "yes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_yes_is_yes() {
        for (line, yes) in [("y", true), ("YES", true), ("", false), ("n", false), ("yep", false)] {
            assert_eq!(is_yes(line), yes, "{line:?}");
        }
    }
}
