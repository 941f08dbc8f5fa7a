//! Parses a configuration file one entry at a time, so that only one entry's syntax tree is in memory.

use std::collections::BTreeMap;

use serde::Deserialize;
use toml::{Spanned, Table, Value};
use tresor_proto::v1;
use tresor_vocabulary::quantity::{parse_rate, parse_size};
use tresor_vocabulary::values::ConfigKind as Kind;

use super::file::{self, Entry, File, at, line_at, located, read};
use crate::error::RequestError;
use crate::fields;
use crate::toml_outline::{Piece, outline};

/// A file that fits into an ordinary request.
pub const FILE_BYTES_MAX: usize = 4 << 20;
/// The limit of `PreviewLargeConfig`. It gives 670 bytes to each of the 200,000 items that a cluster may have.
pub const LARGE_FILE_BYTES_MAX: usize = 128 << 20;
/// The state has the same two bounds. But pruning matches each pattern with each VM before the state sees the rules.
const RULES_MAX: usize = 1000;
const PATTERN_BYTES_MAX: usize = 255;

type Parsed<T = ()> = Result<T, RequestError>;

/// A file with a secret, as a channel names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretFile {
    pub channel: String,
    /// `url_file` or `secret_file`.
    pub setting: &'static str,
    pub name: String,
}

/// The files that the channels of a configuration name. Errors are left to the cluster, which may know more settings.
pub fn secret_files(text: &str) -> Vec<SecretFile> {
    let mut files = Vec::new();
    if !text.contains("_file") {
        return files;
    }
    let is_channel = |kind: &str| Kind::of(kind) == Some(Kind::Channel);
    _ = for_each_entry(text, is_channel, |kind, entry| {
        let text = |key| entry.value.get(key).and_then(Value::as_str).unwrap_or_default();
        for setting in ["url_file", "secret_file"] {
            if kind == Kind::Channel && !text(setting).is_empty() {
                files.push(SecretFile {
                    channel: text("name").to_owned(),
                    setting,
                    name: text(setting).to_owned(),
                });
            }
        }
        Ok(())
    });
    files
}

pub(super) fn parse(text: &str) -> Parsed<File> {
    let mut file = File::default();
    let add_entry = |kind, entry: Entry<Table>| {
        let start = entry.start;
        add(&mut file, kind, entry).map_err(|error| located(text, start, &error))
    };
    for_each_entry(text, |_| true, add_entry)?;
    Ok(file)
}

/// Visits the entries in their order. `is_wanted` lets it skip the sections of a kind without parsing them.
fn for_each_entry(
    text: &str,
    is_wanted: impl Fn(&str) -> bool,
    mut visit: impl FnMut(Kind, Entry<Table>) -> Parsed,
) -> Parsed {
    if text.len() > LARGE_FILE_BYTES_MAX {
        return Err(RequestError::invalid(
            "toml",
            format!("must have at most {LARGE_FILE_BYTES_MAX} bytes"),
        ));
    }
    let outline = outline(text).map_err(|(offset, error)| at(line_at(text, offset), &error.to_string()))?;
    let syntax_error = |piece: &Piece, error: toml::de::Error| {
        let offset = piece.offset_in_whole(error.span().unwrap_or_default().start);
        at(line_at(text, offset), error.message())
    };
    let document = |piece: &Piece| -> Parsed<BTreeMap<Kind, Vec<Spanned<Table>>>> {
        toml::from_str(&piece.text(text)).map_err(|error| syntax_error(piece, error))
    };

    // The preamble has an empty table in the place of each inline entry, which gives the entry's kind.
    let arrays = document(&outline.preamble)?;
    let mut kinds = BTreeMap::new();
    for (kind, tables) in &arrays {
        kinds.extend(tables.iter().map(|table| (table.span().start, *kind)));
    }
    if kinds.len() != outline.inline.len() {
        return Err(at(1, "an array of entries may have only tables"));
    }
    let inline_rules = kinds.values().filter(|kind| **kind == Kind::Rule).count();
    let rule_sections = outline
        .sections
        .iter()
        .filter(|(name, _)| Kind::of(name) == Some(Kind::Rule))
        .count();
    if inline_rules + rule_sections > RULES_MAX {
        return Err(RequestError::invalid(
            "toml",
            format!("may have at most {RULES_MAX} rules"),
        ));
    }
    for (kind, piece) in kinds.into_values().zip(&outline.inline) {
        let table = toml::de::ValueDeserializer::parse(&piece.text(text)).and_then(Table::deserialize);
        let table = table.map_err(|error| syntax_error(piece, error))?;
        visit(kind, Entry::new(piece.start(), table))?;
    }

    for (name, piece) in outline.sections.iter().filter(|(name, _)| is_wanted(name)) {
        for (kind, tables) in document(piece)? {
            if arrays.contains_key(&kind) {
                return Err(at(line_at(text, piece.start()), &format!("duplicate key `{name}`")));
            }
            for table in tables {
                visit(kind, Entry::new(piece.start(), table.into_inner()))?;
            }
        }
    }
    Ok(())
}

fn add(file: &mut File, kind: Kind, Entry { start, value }: Entry<Table>) -> Parsed {
    match kind {
        Kind::Vault => file.vault.push(Entry::new(start, vault(value)?)),
        Kind::Policy => file.policy.push(Entry::new(start, read(value)?)),
        Kind::Item => file.item.push(Entry::new(start, item(value)?)),

        Kind::Rule => file.rule.push(Entry::new(start, rule(value)?)),
        Kind::Limit => file.limit.push(Entry::new(start, limit(value)?)),
        Kind::Channel => file.channel.push(Entry::new(start, read(value)?)),
        Kind::Plan => file.plan.push(Entry::new(start, read(value)?)),
    }
    Ok(())
}

/// Replaces a setting that has a unit with its number.
fn resolve_unit(table: &mut Table, key: &str, parse: fn(&str) -> Result<u64, String>) -> Parsed {
    if let Some(Value::String(text)) = table.get(key) {
        let amount = parse(text).map_err(|why| RequestError::invalid(key, why))?;
        let amount = i64::try_from(amount).map_err(|_| RequestError::invalid(key, "is too large"))?;
        table.insert(key.to_owned(), amount.into());
    }
    Ok(())
}

fn vault(mut table: Table) -> Parsed<file::Vault> {
    resolve_unit(&mut table, "quota", parse_size)?;
    read(table)
}

fn item(mut table: Table) -> Parsed<file::Item> {
    let drills = table
        .remove("drills")
        .map(Value::try_into::<file::ItemDrills>)
        .transpose();
    let drills = drills.map_err(|error| RequestError::invalid("drills", error.message()))?;
    Ok(file::Item {
        spec: read(table)?,
        drills: drills.unwrap_or_default(),
    })
}

fn rule(table: Table) -> Parsed<v1::Rule> {
    let mut rule: v1::Rule = read(table)?;
    rule.pattern = fields::line("pattern", rule.pattern, PATTERN_BYTES_MAX)?;
    Ok(rule)
}

fn limit(mut table: Table) -> Parsed<file::Limit> {
    resolve_unit(&mut table, "upload", parse_rate)?;
    resolve_unit(&mut table, "download", parse_rate)?;
    let mut take = |key| {
        table
            .remove(key)
            .and_then(|value| value.try_into().ok())
            .unwrap_or_default()
    };
    let subject = v1::LimitSubject {
        store: take("store"),
        worker: take("worker"),
        host: take("host"),
        job: 0,
    };
    Ok(file::Limit {
        subject,
        rule: read(table)?,
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_gives_the_entries_of_the_whole_document() {
        for text in [
            "",
            "[[item]]\nname = 'a'\n[[item.disks]]\nname = 'x'\n[[item.disks]]\nname = 'y'\n[[item]]\nname = 'b'",
            "[[item]]\n[[policy]]\nname = 'p'\n  [ \"it\\u0065m\" . labels ]\nteam = 'x'\n[policy.drills]\nevery = '7d'",
            "item = [\n{ name = 'a', disks = [{ path = '}' }] }, # ]\n{ name = 'b' },\n]\nvault = [{ name = 'v' }]\n[[rule]]",
            "[[item]]\nx = [\n[1],\n[[2]],\n]\n[['item']]\nlabels.a = 'b'\n",
        ] {
            let mut found: BTreeMap<Kind, Vec<Table>> = BTreeMap::new();
            let collect = |kind, entry: Entry<Table>| {
                found.entry(kind).or_default().push(entry.value);
                Ok(())
            };
            for_each_entry(text, |_| true, collect).unwrap();
            assert!(found == toml::from_str(text).unwrap(), "{text}");
        }
    }

    #[test]
    fn too_many_rules_are_refused_before_any_entry_is_built() {
        let text = format!("[[item]]\n{}", "[[rule]]\n".repeat(RULES_MAX + 1));
        let error = for_each_entry(&text, |_| true, |_, _| panic!("an entry was built")).unwrap_err();
        assert!(error.to_string().contains("at most 1000 rules"), "{error}");
    }

    #[test]
    fn an_error_names_its_line_in_the_whole_file() {
        let long_pattern = format!("[[rule]]\npattern = '{}'", "*".repeat(256));
        for (text, line, why) in [
            (
                "[[item]]\n[[policy]]\n[item.labels]\na = 'b'\na = 'c'",
                5,
                "duplicate key",
            ),
            (
                "item = [\n{ name = 'a' },\n{ name = 'b', name = 'c' }]",
                3,
                "duplicate key",
            ),
            ("item = []\n[[item]]", 2, "duplicate key"),
            ("[[item]]\n[[itme]]", 2, "unknown field `itme`"),
            ("[[item]]\n[[item]]\nname = 'a'\nhots = 'b'", 4, "unknown field `hots`"),
            ("[[item]]\n[item]", 2, "expected a sequence"),
            (&long_pattern, 2, "at most 255 bytes"),
        ] {
            let error = parse(text).err().unwrap().to_string();
            assert!(
                error.starts_with(&format!("line {line}: ")) && error.contains(why),
                "{text}: {error}"
            );
        }
    }
}
