//! A page that explains one change, and asks for it.

use askama::Template;

use crate::ask::{RequestContext, new_key};
use crate::frame::{Frame, Section};
use crate::pickers::Select;
use crate::reply::{PageError, Reply, page};

#[derive(Default)]
pub(super) struct Confirmation {
    pub(super) title: String,
    pub(super) section: Section,
    pub(super) paragraphs: Vec<String>,
    /// The path of the POST route, and its fields.
    pub(super) action: &'static str,
    pub(super) fields: Vec<(&'static str, String)>,
    pub(super) choice: Option<Select>,
    /// The user must type this name; may be empty. A change that needs it gets a red button.
    pub(super) typed: String,
    pub(super) button: String,
    pub(super) command: String,
    /// Where "Cancel" leads.
    pub(super) back: String,
    /// The cluster works on this very request, so the form must keep its idempotency key.
    pub(super) is_pending: bool,
}

#[derive(Template)]
#[template(path = "confirmation.html")]
struct Page {
    frame: Frame,
    key: String,
    asked: Confirmation,
}

impl Confirmation {
    pub(super) fn show(self, ask: RequestContext) -> Result<Reply, PageError> {
        page(&Page {
            key: if self.is_pending { ask.text("key") } else { new_key() },
            frame: ask.frame.titled(&self.title, self.section),
            asked: self,
        })
    }
}
