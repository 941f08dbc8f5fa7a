//! Reads and writes the entries of a configuration file. Each error names its line.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use toml::{Table, Value};
use tresor_proto::v1;

use crate::error::{RequestError, shown};

/// An error may quote the file, and must fit into a gRPC header.
const ERROR_CHARS_MAX: usize = 600;

#[derive(Default)]
pub(super) struct File {
    pub vault: Vec<Entry<Vault>>,
    pub policy: Vec<Entry<v1::PolicySpec>>,
    pub item: Vec<Entry<Item>>,
    pub rule: Vec<Entry<v1::Rule>>,
    pub limit: Vec<Entry<Limit>>,
    pub channel: Vec<Entry<Channel>>,
    pub plan: Vec<Entry<Plan>>,
}

pub(super) struct Entry<T> {
    /// Its offset in the file.
    pub start: usize,
    pub value: T,
}

impl<T> Entry<T> {
    pub(super) fn new(start: usize, value: T) -> Self {
        Self { start, value }
    }
}

pub(super) struct Item {
    pub spec: v1::ItemSpec,
    pub drills: ItemDrills,
}

pub(super) struct Limit {
    pub subject: v1::LimitSubject,
    pub rule: v1::LimitRule,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Vault {
    pub name: String,
    pub store: String,
    pub region: String,
    pub profile: String,
    pub key_manager: String,
    pub storage_class: String,
    pub prices: String,
    pub maintenance_budget: String,
    pub quota: u64,
    pub replicas: Vec<Replica>,
    pub write_quorum: u32,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Replica {
    pub store: String,
    pub region: String,
    pub role: String,
    pub storage_class: String,
    pub prices: String,
    pub maintenance_budget: String,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ItemDrills {
    pub checks: Vec<String>,
    pub timeout: String,
    pub exempt: bool,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Channel {
    pub name: String,
    pub kind: String,
    pub url_file: String,
    pub secret_file: String,
    pub smtp: String,
    pub to: Vec<String>,
    pub from: String,
    pub on: Vec<String>,
    pub vaults: Vec<String>,
    pub digest: String,
    pub zone: String,
    pub console: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Plan {
    pub text: String,
}

pub(super) fn line_at(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
}

pub(super) fn at(line: usize, why: &str) -> RequestError {
    let why = String::from_iter(why.chars().take(ERROR_CHARS_MAX));
    RequestError::invalid(format!("line {line}"), why.trim().replace('\n', " "))
}

/// Points an error at the line of the setting that it names, or else at its entry's header.
pub(super) fn located(text: &str, start: usize, error: &RequestError) -> RequestError {
    let header = line_at(text, start);
    let is_plan = text[start..].starts_with("[[plan]]");
    let lines = text
        .lines()
        .enumerate()
        .skip(header)
        .take_while(|(_, line)| !line.starts_with("[[") || line.contains('.') || is_plan);
    let lines = Vec::from_iter(lines.take(2000));
    let line_of = |key: &str| {
        let is_it = |line: &str| {
            line.trim_start()
                .strip_prefix(key)
                .is_some_and(|rest| rest.trim_start().starts_with(['=', '.']))
        };
        Some(lines.iter().find(|(_, line)| !key.is_empty() && is_it(line))?.0 + 1)
    };
    let (field, why) = match error {
        RequestError::Invalid { field, rule } => (
            field.trim_start_matches("spec.").trim_start_matches("rule."),
            rule.clone(),
        ),
        RequestError::Missing { what, .. } => (*what, error.to_string()),
        _ => ("", error.to_string()),
    };
    // A plan counts its own lines, from the one after the opening quotes.
    if let Some(inner) = field.strip_prefix("line ").and_then(|line| line.parse::<usize>().ok()) {
        return at(line_of("text").unwrap_or(header) + inner, &why);
    }
    let keys = field
        .split('.')
        .chain(why.split('`').skip(1).step_by(2).take(1))
        .chain(why.rsplit('`').nth(1).into_iter().flat_map(|path| path.split('.')));
    let line = keys.into_iter().find_map(line_of).unwrap_or(header);
    match error {
        RequestError::Invalid { .. } if !field.is_empty() => at(line, &format!("{field}: {why}")),
        _ => at(line, &why),
    }
}

pub(super) fn read<T: DeserializeOwned>(table: Table) -> Result<T, RequestError> {
    table
        .try_into()
        .map_err(|error: toml::de::Error| RequestError::invalid("", shown(&error.to_string())))
}

/// An entry's settings as TOML values. Those that are empty, zero or false are left out.
pub(super) type Settings = BTreeMap<String, String>;

pub(super) fn settings(entry: &impl Serialize) -> Settings {
    let mut table = Table::try_from(entry).unwrap_or_default();
    table.retain(is_set);
    table.into_iter().map(|(key, value)| (key, value.to_string())).collect()
}

pub(super) fn is_set(key: &str, value: &mut Value) -> bool {
    match value {
        Value::String(text) => !text.is_empty(),
        Value::Integer(number) => *number != 0,
        Value::Boolean(is_so) => *is_so,
        Value::Array(values) => {
            values.iter_mut().for_each(|value| _ = is_set("", value));
            !values.is_empty()
        }
        Value::Table(table) => {
            // A label may have an empty value.
            if !["labels", "worker_labels", "metadata"].contains(&key) {
                table.retain(is_set);
            }
            !table.is_empty()
        }
        _ => true,
    }
}

pub(super) fn write(text: &mut String, kind: &str, mut settings: Settings) {
    let name = settings.remove_entry("name");
    _ = writeln!(text, "{}[[{kind}]]", if text.is_empty() { "" } else { "\n" });
    for (key, value) in name.into_iter().chain(settings) {
        _ = writeln!(text, "{key} = {value}");
    }
}

/// One line for each setting that differs. A new entry lists its settings.
pub(super) fn differences(before: Option<&Settings>, after: &Settings) -> Vec<String> {
    let Some(before) = before else {
        return after
            .iter()
            .filter(|(key, _)| *key != "name")
            .map(|(key, value)| format!("{key} = {value}"))
            .collect();
    };
    let keys = std::collections::BTreeSet::from_iter(before.keys().chain(after.keys()));
    let value = |of: &Settings, key| of.get(key).cloned().unwrap_or_else(|| String::from("(none)"));
    let changed = keys.into_iter().filter(|key| before.get(*key) != after.get(*key));
    changed
        .map(|key| format!("{key}: {} -> {}", value(before, key), value(after, key)))
        .collect()
}
