//! Tests that every later version accepts the command lines of a release, even if the help no longer shows them.

#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use clap::Parser as _;
use tresor_testkit::released::{RELEASES, Release};

use super::Cli;

/// Global options, appended to lines that have none.
const COMMON: &str = "--home folder --vault main --cluster prod --json -vv --log-format json --otlp http://127.0.0.1:4318 --metrics-file tresor.prom";

/// The command lines that a release accepts: its own, and those of earlier releases.
fn lines(release: Release) -> String {
    let earlier = RELEASES.into_iter().take_while(|earlier| *earlier != release);
    earlier
        .chain([release])
        .map(|release| release.read("lines.txt"))
        .collect()
}

/// Splits a line into arguments. Quoted text is one argument.
pub(super) fn words(line: &str) -> Vec<&str> {
    let pieces = line.split('"').enumerate();
    pieces
        .flat_map(|(number, piece)| match number % 2 {
            0 => piece.split_whitespace().collect(),
            _ => vec![piece],
        })
        .collect()
}

/// The options that a section of the manual describes, and the values that it lists for them.
fn described(section: &str) -> Vec<&str> {
    let mut described = Vec::new();
    for line in section.lines() {
        let Some((names, text)) = line
            .trim_start()
            .strip_prefix("- `")
            .and_then(|rest| rest.split_once('`'))
        else {
            continue;
        };
        match line.starts_with(' ') {
            // A value, listed below its option.
            true => described.push(names),
            false => described.extend(names.split([',', ' ']).filter(|name| name.starts_with('-'))),
        }
        if let Some((_, values)) = text.rsplit_once("(`") {
            described.extend(values.split('`').step_by(2).filter(|value| *value != ")"));
        }
    }
    described
}

#[test]
fn every_released_command_line_is_taken() {
    let mut refused = Vec::new();
    let mut take = |line: &str| {
        if let Err(error) = Cli::try_parse_from(words(line)) {
            refused.push(format!("{line}\n{error}"));
        }
    };
    for line in RELEASES.map(|release| release.read("lines.txt")).concat().lines() {
        take(line);
        if !line.contains("--log-format") {
            take(&format!("{line} {COMMON}"));
        }
    }
    assert!(refused.is_empty(), "{}", refused.join("\n"));
}

#[test]
fn those_lines_have_every_command_option_and_value_of_the_manuals() {
    RELEASES.into_iter().for_each(assert_lines_cover_manual);
}

fn assert_lines_cover_manual(release: Release) {
    let (manual, lines) = (release.read("cli.txt"), lines(release));
    let mut missing = Vec::new();
    for section in manual.split("\n## ").skip(1) {
        let (title, text) = section.split_once('\n').unwrap();
        let command = match title {
            "Options of every command" => "tresor",
            title if title.starts_with("tresor ") => title,
            _ => continue,
        };
        let is_of_command = |line: &&str| format!("{line} ").starts_with(&format!("{command} "));
        let typed: Vec<&str> = lines.lines().filter(is_of_command).flat_map(words).collect();
        if typed.is_empty() {
            missing.push(command.to_owned());
        }
        let untyped = described(text).into_iter().filter(|word| !typed.contains(word));
        missing.extend(untyped.map(|word| format!("{command}: {word}")));
    }
    assert!(missing.is_empty(), "{release:?}: {missing:#?}");
}
