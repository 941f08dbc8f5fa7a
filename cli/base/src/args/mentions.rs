//! Tests that every command mentioned in messages, comments and documentation is valid.

use std::path::Path;

use clap::error::ErrorKind;
use clap::{Command, CommandFactory as _};

use super::Cli;

/// Words that follow the program's name without being a command: in prose, and in key derivation labels.
const NO_COMMANDS: [&str; 9] = [
    "here", "on", "there", "backoff", "control", "jitter", "key", "state", "v1",
];

/// The words of the command at the start of `text`, up to the punctuation that ends it.
fn words(text: &str) -> Vec<&str> {
    let end = text
        .find(['"', '`', ';', ',', '(', ')', '|', '\\'])
        .unwrap_or(text.len());
    let ends = [": ", ". ", " tresor "].into_iter();
    let text = ends.fold(&text[..end], |text, end| text.split(end).next().unwrap_or(text));
    text.split_whitespace()
        .map(|word| word.trim_end_matches(['.', ':', '?']))
        .collect()
}

/// Whether a word is an option or a placeholder, rather than prose.
fn is_typed(word: &str) -> bool {
    let is_name = word.starts_with(char::is_uppercase) && !word.contains(char::is_lowercase);
    word.starts_with('-') || word.contains(['{', '…']) || is_name
}

/// Replaces a placeholder with a sample value.
fn typed(word: &str) -> &str {
    match word.split('{').next() {
        Some("" | "N") | None => "1",
        Some(word) => word,
    }
}

/// Why the command at the start of `text` is invalid. With `is_shown`, users read it as advice, so it must be complete.
fn problem(root: &mut Command, text: &str, is_shown: bool) -> Option<String> {
    let words = words(text);
    let first = words.first()?;
    if !first.starts_with(|c: char| c.is_ascii_lowercase()) || NO_COMMANDS.contains(first) {
        return None;
    }
    let (mut command, mut path) = (&*root, 0);
    while let Some(next) = words.get(path).and_then(|word| command.find_subcommand(word)) {
        (command, path) = (next, path + 1);
    }
    if path == 0 {
        return Some(String::from("there is no such command"));
    }
    let has_option = |name: &&str| command.get_arguments().any(|known| known.get_long() == Some(*name));
    let mut options = words[path..].iter().filter_map(|word| word.strip_prefix("--"));
    if let Some(unknown) = options.find(|name| !has_option(name)) {
        return Some(format!("it has no --{unknown}"));
    }
    if !is_shown {
        return None;
    }
    if command.has_subcommands() {
        return Some(String::from("it is a group of commands"));
    }
    // The end of the command in this sentence is unknown. It is enough that some prefix of the words parses.
    let shortest = words
        .iter()
        .rposition(|word| is_typed(word))
        .map_or(path, |last| last + 1);
    let mut refused = None;
    for end in (shortest..=words.len()).rev() {
        let line = words[..end].iter().map(|word| typed(word));
        let error = root
            .try_get_matches_from_mut(std::iter::once("tresor").chain(line))
            .err()?;
        match error.kind() {
            ErrorKind::DisplayHelp => return None,
            // The sample value replaced a placeholder whose option takes only fixed values.
            ErrorKind::InvalidValue if error.to_string().contains("'1'") => return None,
            // The text only names the command, and the usage message supplies the rest.
            ErrorKind::MissingRequiredArgument if end == path => return None,
            _ => refused = Some(error.to_string()),
        }
    }
    refused
}

/// The text after each mention of the program in a line, and whether users see it as a message.
fn mentions(line: &str, is_code: bool) -> Vec<(&str, bool)> {
    let is_comment = line.trim_start().starts_with("//");
    let mut found = Vec::new();
    for (at, name) in line.match_indices("tresor ") {
        let before = line[..at].chars().next_back();
        let is_shown = is_code && !is_comment;
        let is_command = match is_shown {
            true => !before.is_some_and(|c| c.is_alphanumeric() || "_/.-".contains(c)),
            // Prose puts commands in backticks. In an example, the command starts the line.
            false => before == Some('`') || (!is_code && at == 0),
        };
        if is_command {
            found.push((&line[at + name.len()..], is_shown));
        }
    }
    found
}

/// Visits the files below a directory, except test files.
fn files(folder: &Path, take: &mut dyn FnMut(&Path)) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let is_of_test = path
            .file_name()
            .is_some_and(|name| name.to_string_lossy().contains("test"));
        if path.is_dir() && !is_of_test {
            files(&path, take);
        } else if !is_of_test {
            take(&path);
        }
    }
}

#[test]
fn every_command_that_is_named_somewhere_can_be_typed() {
    let mut root = Cli::command();
    root.build();
    let mut wrong = Vec::new();
    let mut count = 0;
    let mut check = |path: &Path| {
        let is_code = path.extension().is_some_and(|extension| extension == "rs");
        if !is_code && path.extension().is_none_or(|extension| extension != "md") {
            return;
        }
        let text = std::fs::read_to_string(path).unwrap();
        let lines = text
            .lines()
            .take_while(|line| !line.starts_with("mod tests {") && *line != "#[test]");
        for (number, line) in lines.enumerate() {
            for (text, is_shown) in mentions(line, is_code) {
                count += 1;
                if let Some(why) = problem(&mut root, text, is_shown) {
                    wrong.push(format!("{}:{}: tresor {text}\n{why}", path.display(), number + 1));
                }
            }
        }
    };
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap();
    for folder in [
        "cli/src",
        "cli/base",
        "cli/commands",
        "worker",
        "coordinator",
        "storage/src",
        "proto/src",
        "docs",
    ] {
        files(&top.join(folder), &mut check);
    }
    for page in ["README.md", "CHANGELOG.md"] {
        check(&top.join(page));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(count > 400, "{count}");
}

#[test]
fn a_command_that_cannot_be_typed_is_found() {
    let mut root = Cli::command();
    root.build();
    let mut is_wrong = |line: &str| {
        let (text, is_shown) = mentions(line, true)[0];
        problem(&mut root, text, is_shown).is_some()
    };
    for line in [
        r#"hint("tresor job retry {job}; then wait")"#,
        r#"hint("make one: tresor vault create NAME --store URL makes it")"#,
        r#"hint("tresor vault create makes one")"#,
        r#"hint("a newer version: update tresor on this worker")"#,
        "/// As `tresor item …` does.",
    ] {
        assert!(!is_wrong(line), "{line}");
    }
    for line in [
        r#"hint("tresor job again {job}")"#,
        r#"hint("tresor fix")"#,
        r#"hint("tresor login HOST:PORT makes one")"#,
        r#"hint("tresor job retry {job} --now")"#,
        r#"hint("tresor vault verify main --level some")"#,
        r#"hint("tresor cluster join-token makes one")"#,
        "/// As `tresor items list` does.",
        "/// As `tresor item list --every` does.",
    ] {
        assert!(is_wrong(line), "{line}");
    }
}
