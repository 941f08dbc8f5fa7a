//! The picker for a key manager and its key.

use askama::Template;
use tresor_proto::v1;

use super::Select;
use crate::ask::{Fields, RequestContext};

#[derive(Template)]
#[template(path = "pickers/key_manager.html")]
pub(crate) struct KeyManagerPicker {
    program: Select,
    /// The key's field appears for these choices.
    names: Vec<String>,
    key: String,
}

impl KeyManagerPicker {
    /// `none` is the text of the choice without a key manager.
    pub(crate) async fn fetch(ask: &RequestContext, none: &str) -> Self {
        let listing = ask.api.list_key_managers(v1::ListKeyManagersRequest {});
        let names = ask.optional("ListKeyManagers", listing).await.names;
        let program = Select::new("Key manager", "manager", ask.text("manager"))
            .option("", none)
            .names(&names);
        Self {
            program: match names.is_empty() {
                true => program.help("No key manager is installed in /etc/tresor/key-managers on the coordinators."),
                false => program,
            },
            names,
            key: ask.text("manager_key"),
        }
    }

    /// `NAME:KEY`, or empty.
    pub(crate) fn read(fields: &Fields) -> String {
        match fields.text("manager").as_str() {
            "" => String::new(),
            name => format!("{name}:{}", fields.text("manager_key")),
        }
    }
}
