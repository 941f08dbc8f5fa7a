//! Edits the TOML file of a recovery plan. Pure.
//!
//! A setter writes only a value that differs. So an untouched form keeps the file's comments, layout and unknown keys.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use toml_edit::{Array, ArrayOfTables, DocumentMut, Item, Table, TableLike, Value};

use crate::reply::PageError;

pub(super) struct PlanFile(DocumentMut);

impl PlanFile {
    /// A plan that starts all VMs at once.
    pub(super) fn new(name: &str, vault: &str, sites: &[String; 2]) -> Self {
        let mut file = Self(DocumentMut::new());
        set_text(file.settings_mut(), "name", name);
        set_text(file.settings_mut(), "vault", vault);
        set_list(file.settings_mut(), "sites", sites);
        let mut step = Table::new();
        set_list(&mut step, "start", &[String::from("*")]);
        file.set_tables("step", vec![step]);
        file
    }

    pub(super) fn parse(text: &str) -> Result<Self, PageError> {
        let unreadable = |_| {
            PageError::invalid(
                "the form cannot read this plan",
                "change it with `tresor recovery apply FILE`",
            )
        };
        text.parse().map(Self).map_err(unreadable)
    }

    /// The value of a hidden field. Pages and browsers would change the line breaks of plain text.
    pub(super) fn encode(&self) -> String {
        URL_SAFE_NO_PAD.encode(self.text())
    }

    pub(super) fn decode(field: &str) -> Result<Self, PageError> {
        let text = URL_SAFE_NO_PAD
            .decode(field)
            .ok()
            .and_then(|bytes| String::from_utf8(bytes).ok());
        Self::parse(&text.ok_or_else(|| PageError::invalid("this form is incomplete", "load the page again"))?)
    }

    pub(super) fn text(&self) -> String {
        self.0.to_string()
    }

    pub(super) fn settings(&self) -> &Table {
        self.0.as_table()
    }

    pub(super) fn settings_mut(&mut self) -> &mut Table {
        self.0.as_table_mut()
    }

    /// The tables of `[[key]]`. Their own subtables become inline tables, which move with them.
    pub(super) fn tables(&self, key: &str) -> Vec<Table> {
        let tables = self
            .0
            .get(key)
            .cloned()
            .and_then(|item| item.into_array_of_tables().ok());
        let mut tables = Vec::from_iter(tables.unwrap_or_default());
        for (_, item) in tables.iter_mut().flat_map(Table::iter_mut) {
            if item.as_table().is_some_and(|table| !table.is_dotted()) {
                item.make_value();
            }
        }
        tables
    }

    /// The new tables take the places of the old ones, in order.
    pub(super) fn set_tables(&mut self, key: &str, tables: Vec<Table>) {
        let before = self.tables(key);
        if before
            .iter()
            .map(Table::to_string)
            .eq(tables.iter().map(Table::to_string))
        {
            return;
        }
        let mut positions = before.iter().map(Table::position);
        let place = |mut table: Table| {
            table.set_position(positions.next().flatten());
            table
        };
        let tables = ArrayOfTables::from_iter(tables.into_iter().map(place));
        self.0.insert(key, Item::ArrayOfTables(tables));
    }
}

pub(super) fn text(table: &dyn TableLike, key: &str) -> String {
    table.get(key).and_then(Item::as_str).unwrap_or_default().to_owned()
}

pub(super) fn list(table: &dyn TableLike, key: &str) -> Vec<String> {
    let values = table.get(key).and_then(Item::as_array).into_iter().flatten();
    values.filter_map(Value::as_str).map(str::to_owned).collect()
}

pub(super) fn flag(table: &dyn TableLike, key: &str) -> bool {
    table.get(key).and_then(Item::as_bool).unwrap_or_default()
}

/// A copy of the table under `key`; empty if there is none.
pub(super) fn inner(table: &Table, key: &str) -> Table {
    table
        .get(key)
        .cloned()
        .and_then(|item| item.into_table().ok())
        .unwrap_or_default()
}

/// `None` removes the key. A new value keeps the comments of the old one.
pub(super) fn set(table: &mut Table, key: &str, value: Option<Value>) {
    match (value, table.get_mut(key)) {
        (None, _) => drop(table.remove(key)),
        (Some(mut value), Some(Item::Value(old))) => {
            *value.decor_mut() = old.decor().clone();
            *old = value;
        }
        (Some(value), _) => drop(table.insert(key, Item::Value(value))),
    }
}

/// An empty text removes the key.
pub(super) fn set_text(table: &mut Table, key: &str, new: &str) {
    if text(table, key) != new {
        set(table, key, (!new.is_empty()).then(|| new.into()));
    }
}

/// An empty list removes the key.
pub(super) fn set_list(table: &mut Table, key: &str, new: &[String]) {
    if list(table, key) != new {
        set(table, key, (!new.is_empty()).then(|| Array::from_iter(new).into()));
    }
}

pub(super) fn set_flag(table: &mut Table, key: &str, new: bool) {
    if flag(table, key) != new {
        set(table, key, new.then(|| new.into()));
    }
}

/// Changes the table under `key`. An empty table removes the key.
pub(super) fn change_inner(table: &mut Table, key: &str, change: impl FnOnce(&mut Table)) {
    let mut changed = inner(table, key);
    change(&mut changed);
    if changed.to_string() != inner(table, key).to_string() {
        set(
            table,
            key,
            (!changed.is_empty()).then(|| changed.into_inline_table().into()),
        );
    }
}
