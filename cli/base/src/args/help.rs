//! Arranges `--help`: commands by task, examples, and only the global options that a command is about.

use std::fmt::Write as _;

use clap::{Command, CommandFactory as _};

use super::{Cli, GLOBAL, STYLES};

const GROUPS: [(&str, &[&str]); 7] = [
    ("Back up", &["backup", "item", "policy", "vault"]),
    (
        "Restore",
        &["restore", "mass-restore", "files", "point", "serve", "recovery"],
    ),
    ("Monitor", &["status", "console", "job", "notify", "report", "audit"]),
    ("Troubleshoot", &["explain", "doctor", "support-bundle"]),
    (
        "Configure",
        &["apply", "export", "connection", "limit", "provider", "approval"],
    ),
    (
        "Run hosts and clusters",
        &["setup", "node", "cluster", "coordinator", "worker"],
    ),
    ("Set up this command line", &["login", "logout", "config", "completion"]),
];

/// Each paragraph has a comment and a command line.
const EXAMPLES: &str = include_str!("examples.txt");

const FIRST_STEPS: &str = "  tresor backup web.qcow2
  tresor restore web --to restored.qcow2";

const MORE_OPTIONS: &str = "  --cluster, --vault, --home, --json, --quiet and more; `tresor --help` lists them";

/// The command line, arranged for its help. Building it takes milliseconds, so commands that run do without it.
pub fn command() -> Command {
    let mut root = Cli::command();
    root.build();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{}\n{FIRST_STEPS}\n{}\n{}\n{{options}}{{after-help}}",
        heading("First steps"),
        groups(&root),
        heading(GLOBAL)
    );
    root.mut_subcommands(arrange).help_template(template)
}

/// The examples of a command of a built command line, each with its comment.
pub fn examples(command: &Command) -> Vec<&'static str> {
    let start = format!("{} ", command.get_bin_name().unwrap_or_default());
    let is_its = |example: &&str| example.lines().any(|line| format!("{line} ").starts_with(&start));
    match command.has_subcommands() {
        true => Vec::new(),
        false => EXAMPLES.trim_end().split("\n\n").filter(is_its).collect(),
    }
}

fn heading(text: &str) -> String {
    let style = STYLES.get_header();
    format!("{style}{text}:{style:#}")
}

fn groups(root: &Command) -> String {
    let (mut text, style) = (String::new(), STYLES.get_literal());
    for (task, names) in GROUPS {
        _ = writeln!(text, "\n{}", heading(task));
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().unwrap_or_default());
            _ = writeln!(text, "  {style}{name:<16}{style:#}{about}");
        }
    }
    text
}

/// A global option stays visible if one of the command's examples uses it.
fn arrange(command: Command) -> Command {
    let examples = examples(&command).join("\n\n");
    let is_used = |long: &str| {
        examples
            .split_whitespace()
            .any(|word| word.strip_prefix("--") == Some(long))
    };
    let mut end = command
        .get_after_help()
        .map_or_else(String::new, |own| format!("{own}\n\n"));
    if !examples.is_empty() {
        let indented = Vec::from_iter(examples.lines().map(|line| format!("  {line}").trim_end().to_owned()));
        end = format!("{}\n{}\n\n", heading("Examples"), indented.join("\n"));
    }
    _ = write!(end, "{}\n{MORE_OPTIONS}", heading(GLOBAL));
    let arranged = command.mut_args(
        |arg| match arg.get_long().filter(|_| arg.is_global_set()).map(is_used) {
            Some(true) => arg.help_heading(None).display_order(usize::MAX),
            Some(false) => arg.hide(true),
            None => arg,
        },
    );
    arranged.after_help(end).mut_subcommands(arrange)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let root = Cli::command();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut names = Vec::from_iter(visible.map(Command::get_name));
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        names.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(names, grouped);
    }

    #[test]
    fn every_example_parses() {
        let mut refused = Vec::new();
        for line in EXAMPLES.lines().filter(|line| line.starts_with("tresor ")) {
            let quoted = line.replace('\'', "\"");
            let words = super::super::released::words(&quoted);
            let parsed = Cli::try_parse_from(words.into_iter().take_while(|word| !word.starts_with('>')));
            refused.extend(parsed.err().map(|error| format!("{line}\n{error}")));
        }
        assert!(refused.is_empty(), "{}", refused.join("\n"));
    }
}
