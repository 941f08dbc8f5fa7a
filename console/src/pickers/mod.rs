//! The controls that forms share. Each draws itself, and reads its own fields back into the text that the API takes.
//!
//! A picker never loses a setting. A value that it has no choice for appears as a further choice, or in a text field.

mod checks;
mod days;
mod key_manager;
mod lists;
mod networks;
mod retention;
mod schedule;
mod select;
mod store;
mod window;

pub(crate) use checks::ChecksPicker;
pub(crate) use key_manager::KeyManagerPicker;
pub(crate) use lists::{LIST_MAX, policy_names, vault_names, worker_names};
pub(crate) use networks::network_selects;
pub(crate) use retention::{Period, RetentionPicker};
pub(crate) use schedule::SchedulePicker;
pub(crate) use select::{Boxes, Select, span_label};
pub(crate) use store::{BucketForm, StorePicker};
pub(crate) use window::WindowPicker;
