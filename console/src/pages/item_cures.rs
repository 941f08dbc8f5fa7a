//! The pages that ask before an item's cure: accepting a suspect change, naming a VM's host, and a first drill.

use tresor_proto::v1;

use super::confirmation::Confirmation;
use crate::ask::RequestContext;
use crate::command_line::CommandLine;
use crate::frame::Section;
use crate::labels::url;
use crate::pickers::{Select, worker_names};
use crate::reply::{PageError, Reply};

/// The items that the drill's picker looks at.
const DRILL_CHOICES: u32 = 200;

/// The item of the request, and the beginning of a page about it.
async fn about(ask: &RequestContext) -> Result<(v1::Item, v1::ItemSpec, Confirmation), PageError> {
    let request = v1::GetItemRequest {
        name: ask.text("item"),
        vault: String::new(),
    };
    let mut item = ask.api.get_item(request).await?;
    let page = Confirmation {
        section: Section::Items,
        fields: vec![("item", item.id.clone())],
        back: url("/item", &[("name", &item.id)]),
        ..Confirmation::default()
    };
    let spec = item.spec.take().unwrap_or_default();
    Ok((item, spec, page))
}

fn back_to(item: &v1::Item) -> Reply {
    Reply::Go(url("/item", &[("name", &item.id)]))
}

pub(crate) async fn ask_accept(ask: RequestContext) -> Result<Reply, PageError> {
    let (item, spec, page) = about(&ask).await?;
    let confirmation = Confirmation {
        title: format!("Accept the change of {}", spec.name),
        paragraphs: vec![
            ask.frame.clock.sentence(&item.suspect),
            String::from("Check the guest first. If you accept the change, retention may remove the last clean point."),
        ],
        action: "/item/accept",
        button: String::from("Accept the change"),
        command: CommandLine::new("tresor item accept")
            .argument(&spec.name)
            .option("vault", &spec.vault)
            .to_string(),
        typed: spec.name,
        ..page
    };
    confirmation.show(ask)
}

pub(crate) async fn accept(ask: RequestContext) -> Result<Reply, PageError> {
    let idempotency_key = ask.key()?;
    let (item, spec, _) = about(&ask).await?;
    ask.check_typed(&spec.name)?;
    let request = v1::AcceptItemRequest {
        idempotency_key,
        name: item.id,
        vault: String::new(),
    };
    Ok(back_to(&ask.api.accept_item(request).await?))
}

pub(crate) async fn ask_host(ask: RequestContext) -> Result<Reply, PageError> {
    let (_, spec, page) = about(&ask).await?;
    let hosts = Select::new("Host with the current disks", "worker", ask.text("worker"));
    let confirmation = Confirmation {
        title: format!("Choose the host of {}", spec.name),
        paragraphs: vec![String::from(
            "Backups then read only this host's copy of the VM. With the wrong host, they would save outdated disks.",
        )],
        action: "/item/locate",
        choice: Some(hosts.option("", "Choose a host").names(worker_names(&ask).await?)),
        button: String::from("Use this host"),
        command: CommandLine::new("tresor item locate")
            .argument(&spec.name)
            .option("worker", "HOST")
            .to_string(),
        ..page
    };
    confirmation.show(ask)
}

pub(crate) async fn locate(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::LocateItemRequest {
        idempotency_key: ask.key()?,
        name: ask.text("item"),
        vault: String::new(),
        worker: ask.text("worker"),
    };
    if request.worker.is_empty() {
        return Err(PageError::invalid("no host is chosen", ""));
    }
    Ok(back_to(&ask.api.locate_item(request).await?))
}

pub(crate) async fn ask_drill(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::ListItemsRequest {
        page_size: DRILL_CHOICES,
        ..Default::default()
    };
    let items = ask.api.list_items(request).await?.items.into_iter();
    let choice = |item: v1::Item| {
        let spec = item
            .spec
            .filter(|spec| spec.machine.is_some() && !item.newest_point.is_empty())?;
        Some((item.newest_point, spec.name))
    };
    let machines = Vec::from_iter(items.filter_map(choice));
    if machines.is_empty() {
        return Err(PageError::invalid(
            "this list has no VM with a recovery point yet",
            "Wait for a first backup. You can also start a drill from the page of any point.",
        ));
    }
    let confirmation = Confirmation {
        title: String::from("Run a drill"),
        section: Section::Items,
        paragraphs: vec![
            String::from(
                "A drill boots the newest point of a VM in an isolated network, and waits for its guest agent.",
            ),
            String::from("The original VM keeps running, and nothing stays behind."),
        ],
        action: "/point/drill",
        choice: Some(Select::new("VM", "point", "").options(machines)),
        button: String::from("Start the drill"),
        command: String::from("tresor recovery drill ITEM"),
        back: String::from("/"),
        ..Confirmation::default()
    };
    confirmation.show(ask)
}
