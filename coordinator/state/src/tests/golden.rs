//! What is in logs and rows that exist: entries of every kind and rows of every table, and what those entries come to. `entries-1.txt` has the first three forms
//! of entries, `entries-4.txt` to `entries-17.txt` how the story goes on in later ones; the rows are those at the end of each.
//!
//! The fixtures are never edited once something was released with them. A test that fails here says that logs or rows of an older program would be
//! read as something else, or that members of two versions would part. Then the change needs a new form ([`LOG_VERSION`](crate::entry::LOG_VERSION),
//! or the form of rows), which keeps reading the old one, and fixtures of its own. Log versions up to 16 are released, so the next change is version 17.
//! `TRESOR_WRITE_FIXTURES=1` writes missing fixtures, so delete those of an unreleased version to renew them.

use super::samples::KINDS;
use super::story::{
    apart, conditions, copies, damage, drills, hosts, keys, left_out, machines, observations, sequel, sites, story,
    sweeps, visits,
};
use super::*;
use crate::{TABLES, archive};
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::PathBuf;
use tresor_vocabulary::ids::hex;

const WHAT_TO_DO: &str =
    "bytes in existing logs and rows would mean something else: this change needs a new form, see tests/golden.rs";

fn path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("tests/fixtures")
        .join(name)
}

/// The story and how it went on, by the form of entries that each part brought.
fn parts() -> [(u8, (Vec<Entry>, Bench)); 15] {
    [
        (1, story()),
        (4, sequel()),
        (5, machines()),
        (6, sweeps()),
        (7, copies()),
        (8, apart()),
        (9, visits()),
        (10, hosts()),
        (11, left_out()),
        (12, conditions()),
        (13, drills()),
        (14, sites()),
        (15, keys()),
        (16, observations()),
        (17, damage()),
    ]
}

/// The lines of a fixture; written first, where that was asked for.
fn fixture(name: &str, now: &str) -> Vec<String> {
    if std::env::var_os("TRESOR_WRITE_FIXTURES").is_some() && !path(name).exists() {
        std::fs::create_dir_all(path("")).unwrap();
        std::fs::write(path(name), now).unwrap();
    }
    let text = std::fs::read_to_string(path(name)).unwrap();
    text.lines().map(str::to_owned).collect()
}

fn bytes(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text
        .bytes()
        .map(|c| u8::try_from(char::from(c).to_digit(16).unwrap()).unwrap())
        .collect();
    digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect()
}

/// An entry a line: its kind, and its bytes.
fn entry_lines(entries: &[Entry]) -> String {
    let mut text = String::new();
    for entry in entries {
        let debug = format!("{:?}", entry.command);
        let kind = debug.split(|c: char| !c.is_alphanumeric()).next().unwrap();
        writeln!(text, "{kind} {}", hex(&entry.encode())).unwrap();
    }
    text
}

/// A row a line: its table, its key, its bytes.
fn row_lines(rows: impl IntoIterator<Item = (u8, Vec<u8>, Vec<u8>)>) -> String {
    let mut text = String::new();
    for (table, key, value) in rows {
        writeln!(text, "{table} {} {}", hex(&key), hex(&value)).unwrap();
    }
    text
}

fn compare(now: &str, before: &[String]) {
    for (now, before) in now.lines().zip(before) {
        assert_eq!(now, before, "{WHAT_TO_DO}");
    }
    assert_eq!(now.lines().count(), before.len(), "{WHAT_TO_DO}");
}

#[test]
fn entries_of_every_kind_are_encoded_as_they_were() {
    use crate::command::CommandKind;

    let mut kinds = BTreeSet::new();
    for (form, (entries, _)) in parts() {
        kinds.extend(entries.iter().map(|entry| entry.command.kind()));
        let now = entry_lines(&entries);
        compare(&now, &fixture(&format!("entries-{form}.txt"), &now));
    }
    assert_eq!(
        kinds,
        (0..KINDS)
            .chain([
                CommandKind::AcceptRisk as u8,
                CommandKind::SetPrices as u8,
                CommandKind::MassRestore as u8,
                CommandKind::SetTrust as u8,
                CommandKind::SetConnection as u8,
                CommandKind::SetZone as u8
            ])
            .collect()
    );
}

#[test]
fn rows_of_every_table_are_encoded_as_they_were() {
    let mut tables = BTreeSet::new();
    for (form, (_, bench)) in parts() {
        tables.extend(bench.stored().map(|(table, ..)| table));
        let now = row_lines(bench.stored());
        compare(&now, &fixture(&format!("rows-{form}.txt"), &now));
    }
    assert_eq!(tables, (0..TABLES).collect());
}

#[test]
fn a_cluster_backup_has_the_rows_of_every_table() {
    for (form, (_, bench)) in parts() {
        let written = Vec::from_iter(archive::Archive::new(&bench.state, 1)).concat();
        let (_, rows) = archive::read(&written).unwrap();
        assert_eq!(rows.len(), bench.state.all_rows().len(), "form {form}");
    }
}

/// What an entry does, what it writes into the audit trail and into jobs, is part of what it means: members of two versions have to agree.
#[test]
fn a_log_that_exists_comes_to_the_rows_that_it_came_to() {
    let mut state = State::default();
    let mut made = BTreeMap::new();
    let mut index = 0;
    for (form, (entries, bench)) in parts() {
        for line in fixture(&format!("entries-{form}.txt"), &entry_lines(&entries)) {
            let (_, entry) = line.split_once(' ').unwrap();
            let entry = Entry::decode(&bytes(entry)).expect(WHAT_TO_DO);
            index += 1;
            state.apply(index, &entry);
            for RowChange { table, key, value } in state.take_changes() {
                match value {
                    Some(value) => made.insert((table, key), value),
                    None => made.remove(&(table, key)),
                };
            }
        }
        let rows = fixture(&format!("rows-{form}.txt"), &row_lines(bench.stored()));
        let made = made
            .iter()
            .map(|((table, key), value)| (*table, key.clone(), value.clone()));
        compare(&row_lines(made), &rows);
    }
}

#[test]
fn rows_that_exist_are_loaded_as_the_state_they_were() {
    for (form, (_, bench)) in parts() {
        let lines = fixture(&format!("rows-{form}.txt"), &row_lines(bench.stored()));
        let rows = lines.iter().map(|line| {
            let mut parts = line.split(' ');
            let mut next = || parts.next().unwrap();
            (next().parse().unwrap(), bytes(next()), bytes(next()))
        });
        let loaded = State::load(rows).expect(WHAT_TO_DO);
        assert_eq!(loaded, bench.state, "{WHAT_TO_DO}");
        loaded.check_invariants(bench.index).unwrap();
    }
}
