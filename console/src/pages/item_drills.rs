//! The drill settings of one item.

use askama::Template;
use tresor_proto::v1;

use crate::ask::RequestContext;
use crate::command_line::CommandLine;
use crate::frame::{Frame, Section};
use crate::labels::url;
use crate::pickers::{ChecksPicker, Select};
use crate::reply::{PageError, Reply, page};

#[derive(Template)]
#[template(path = "item_drills.html")]
struct Page {
    frame: Frame,
    id: String,
    checks: ChecksPicker,
    timeout: Select,
    is_exempt: bool,
    command: CommandLine,
}

fn checks_of(ask: &RequestContext) -> v1::DrillChecks {
    v1::DrillChecks {
        checks: ChecksPicker::read(&ask.fields, "checks"),
        timeout: ask.text("timeout"),
    }
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::GetItemRequest {
        name: ask.text("item"),
        vault: String::new(),
    };
    let item = ask.api.get_item(request).await?;
    let (name, saved) = (item.spec.unwrap_or_default().name, item.drills.unwrap_or_default());
    let (is_exempt, checks) = match ask.fields.has("timeout") {
        true => (ask.fields.is("exempt", "1"), checks_of(&ask)),
        false => (
            saved.state() == Some(tresor_vocabulary::values::DrillState::Exempt),
            saved.checks.unwrap_or_default(),
        ),
    };
    page(&Page {
        id: item.id,
        checks: ChecksPicker::new("checks", &checks.checks),
        timeout: Select::new("Time to pass them", "timeout", &checks.timeout)
            .option("", "As its policy says")
            .spans(&["5m", "10m", "30m", "1h"]),
        is_exempt,
        command: CommandLine::new("tresor recovery set")
            .argument(&name)
            .options("check", &checks.checks)
            .option("timeout", &checks.timeout)
            .flag("exempt", is_exempt)
            .flag("reset", true),
        frame: ask.frame.titled(format!("Drills of {name}"), Section::Items),
    })
}

pub(crate) async fn change(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::SetItemDrillsRequest {
        idempotency_key: ask.key()?,
        name: ask.text("item"),
        vault: String::new(),
        checks: Some(checks_of(&ask)),
        exempt: ask.fields.is("exempt", "1"),
    };
    let item = ask.api.set_item_drills(request).await?;
    Ok(Reply::Go(url("/item", &[("name", &item.id)])))
}
