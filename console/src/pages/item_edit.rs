//! Edits an item's name, labels, host and disk paths, and moves it into another vault.

use askama::Template;
use futures::try_join;
use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;

use super::job_display::job_url;
use super::restore::hosts;
use crate::ask::RequestContext;
use crate::command_line::CommandLine;
use crate::frame::{Frame, Section};
use crate::labels::url;
use crate::pickers::{Select, policy_names, vault_names, worker_names};
use crate::reply::{PageError, Reply, page};

struct Page {
    item: v1::Item,
    spec: v1::ItemSpec,
    labels: String,
}

async fn read(ask: &RequestContext) -> Result<Page, PageError> {
    let mut item = ask
        .api
        .get_item(v1::GetItemRequest {
            name: ask.text("item"),
            vault: String::new(),
        })
        .await?;
    let spec = item.spec.take().unwrap_or_default();
    let labels = Vec::from_iter(spec.labels.iter().map(|(key, value)| format!("{key}={value}"))).join(", ");
    Ok(Page { item, spec, labels })
}

#[derive(Template)]
#[template(path = "item_edit.html")]
struct EditPage {
    frame: Frame,
    item: v1::Item,
    spec: v1::ItemSpec,
    labels: String,
    host: Select,
    /// None without another vault.
    vault: Option<Select>,
    policy: Select,
}

impl EditPage {
    fn commands(&self) -> [CommandLine; 2] {
        let change = CommandLine::new("tresor item protect")
            .argument(&self.spec.name)
            .option("label", "KEY=VALUE");
        let rename = CommandLine::new("tresor item rename")
            .argument(&self.spec.name)
            .argument("NAME");
        match self.spec.machine {
            Some(_) => [rename, change.option("exclude-disk", "PATTERN")],
            None => [rename, change.option("worker", "HOST")],
        }
    }
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let Page { item, spec, labels } = read(&ask).await?;
    let (workers, mut vaults, policies) = try_join!(worker_names(&ask), vault_names(&ask), policy_names(&ask))?;
    vaults.retain(|name| *name != spec.vault);
    page(&EditPage {
        frame: ask.frame.titled(format!("Edit {}", spec.name), Section::Items),
        host: Select::new("Host", "host", &spec.host)
            .option("", "Any worker")
            .names(workers),
        vault: (!vaults.is_empty()).then(|| Select::new("New vault", "to", "").names(&vaults)),
        policy: Select::new("Policy after the move", "policy", &spec.policy)
            .option("", "None")
            .names(policies),
        item,
        spec,
        labels,
    })
}

/// The move that a form asks for. Unchanged fields are left out, so that an older coordinator gets none of them.
fn move_request(ask: &RequestContext, item: &Page) -> Result<v1::StartItemMoveRequest, PageError> {
    let changed = |field: &str, present: &str| ask.fields.all(field).next().is_some() && ask.text(field) != present;
    let labels = changed("labels", &item.labels).then(|| ask.labels()).transpose()?;
    Ok(v1::StartItemMoveRequest {
        name: ask.text("item"),
        to_vault: ask.text("to"),
        policy: changed("policy", &item.spec.policy).then(|| ask.text("policy")),
        labels: labels.map(|labels| v1::ItemLabels { labels }),
        ..Default::default()
    })
}

fn move_command(request: &v1::StartItemMoveRequest, name: &str) -> CommandLine {
    let line = CommandLine::new("tresor item move")
        .argument(name)
        .option("to", &request.to_vault);
    let line = request
        .policy
        .iter()
        .fold(line, |line, policy| line.flag("policy", true).argument(policy));
    request.labels.iter().fold(line, |line, new| {
        let labels = new.labels.iter().map(|(key, value)| format!("{key}={value}"));
        line.flag("no-labels", new.labels.is_empty()).options("label", labels)
    })
}

#[derive(Template)]
#[template(path = "item_move.html")]
struct MovePage {
    frame: Frame,
    name: String,
    from: String,
    to: String,
    /// The form's fields, which the confirmation sends again.
    fields: Vec<(&'static str, String)>,
    change: v1::OwnerChange,
    command: CommandLine,
}

/// Shows who gains or keeps access, and which protections end.
pub(crate) async fn review_move(ask: RequestContext) -> Result<Reply, PageError> {
    let item = read(&ask).await?;
    let request = move_request(&ask, &item)?;
    let command = move_command(&request, &item.spec.name);
    let change = ask.api.plan_item_move(request).await?;
    let given = ["item", "to", "policy", "labels"].into_iter();
    let given = given.filter(|field| ask.fields.all(field).next().is_some());
    page(&MovePage {
        frame: ask
            .frame
            .clone()
            .titled(format!("Move {}", item.spec.name), Section::Items),
        name: item.spec.name,
        from: item.spec.vault,
        to: ask.text("to"),
        fields: given.map(|field| (field, ask.text(field))).collect(),
        change,
        command,
    })
}

pub(crate) async fn move_to_vault(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::StartItemMoveRequest {
        idempotency_key: ask.key()?,
        ..move_request(&ask, &read(&ask).await?)?
    };
    Ok(Reply::Go(job_url(&ask.api.start_item_move(request).await?)))
}

pub(crate) async fn change(ask: RequestContext) -> Result<Reply, PageError> {
    let Page { item, mut spec, labels } = read(&ask).await?;
    spec.name = ask.text("name");
    // A label's value may contain a comma, so an unchanged field is not parsed.
    if ask.text("labels") != labels {
        spec.labels = ask.labels()?;
    }
    if let (Some(machine), Some(patterns)) = (&mut spec.machine, ask.fields.all("exclude_disks").next()) {
        machine.exclude_disks = patterns
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty())
            .map(str::to_owned)
            .collect();
    }
    if spec.machine.is_none() {
        let host = ask.text("host");
        if host != spec.host
            && !host.is_empty()
            && !hosts(&ask)
                .await?
                .iter()
                .any(|known| known.name == host || known.machine == host)
        {
            return Err(PageError::refused(
                Kind::Invalid,
                format!("there is no worker {host}"),
                "go back, and correct it; Cluster lists the workers",
            ));
        }
        spec.host = host;
        spec.disks
            .iter_mut()
            .zip(ask.fields.all("path"))
            .for_each(|(disk, path)| path.clone_into(&mut disk.path));
    }
    let version = ask.fields.number("version").unwrap_or(item.version);
    ask.api
        .update_item(v1::UpdateItemRequest {
            idempotency_key: ask.key()?,
            name: item.id.clone(),
            version,
            spec: Some(spec),
            ..Default::default()
        })
        .await?;
    Ok(Reply::Go(url("/item", &[("name", &item.id)])))
}
