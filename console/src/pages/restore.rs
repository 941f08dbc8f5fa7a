//! The restore page: a form, and a live preview of its plan. Nothing is written before the user submits it.

use askama::Template;
use futures::future::try_join_all;
use futures::try_join;
use tresor_proto::points::newest_whole;
use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::values::WorkerState;

use self::plan_view::{PreviewInput, RestorePlanView, joined, refusal, sketch};
use self::restore_form::{RestoreForm, RestoreMode, is_machine, usual_folder, usual_way};
use super::bulk::{AT_ONCE, Change, each, jobs_url, outcome};
use super::item::point_url;
use super::items::{host_of, item_url};
use crate::ask::{RequestContext, key_for};
use crate::frame::{Frame, Section};
use crate::labels::{many, url};
use crate::pickers::{Select, network_selects};
use crate::reply::{PageError, Reply, page};

pub(super) mod plan_view;
pub(super) mod restore_form;

const HOSTS: u32 = 1000;

pub(super) struct Host {
    pub(super) name: String,
    /// The worker's host name. `name` is the name of the worker itself.
    pub(super) machine: String,
    /// Why the host cannot be selected; empty if it can.
    pub(super) why_not: &'static str,
    running: u32,
}

/// The hosts whose workers run jobs.
pub(super) async fn hosts(ask: &RequestContext) -> Result<Vec<Host>, PageError> {
    let request = v1::ListWorkersRequest {
        page_size: HOSTS,
        ..v1::ListWorkersRequest::default()
    };
    let workers = ask.api.list_workers(request).await?.workers.into_iter();
    let host = |worker: v1::Worker| Host {
        name: worker.name,
        machine: worker.host,
        why_not: match WorkerState::of(&worker.state) {
            // The fault may not concern this restore, and only that host can write its own disks.
            Some(WorkerState::Ready | WorkerState::Faulty) => "",
            Some(WorkerState::Drained) => "drained",
            Some(WorkerState::Silent | WorkerState::Joined) | None => "offline",
        },
        running: worker.running,
    };
    Ok(workers.filter(|worker| !worker.no_jobs).map(host).collect())
}

fn own_host<'h>(hosts: &'h [Host], item: &v1::Item) -> Option<&'h Host> {
    let own = host_of(item);
    let named = hosts.iter().find(|host| host.name == own);
    named.or_else(|| hosts.iter().find(|host| !own.is_empty() && host.machine == own))
}

/// The default target: the item's own host, or else the least busy one.
fn usual_host(hosts: &[Host], item: &v1::Item) -> String {
    let able = hosts.iter().filter(|host| host.why_not.is_empty());
    let own = own_host(hosts, item).filter(|host| host.why_not.is_empty());
    let best = own.or_else(|| able.min_by_key(|host| host.running));
    best.map(|host| host.name.clone()).unwrap_or_default()
}

/// The host for an in-place restore. ◆ Never guess it: the same path on another host is another disk.
fn replaced_host(hosts: &[Host], item: &v1::Item) -> Result<String, PageError> {
    let own = match (own_host(hosts, item), hosts) {
        (None, [only]) if host_of(item).is_empty() => Some(only),
        (own, _) => own,
    };
    own.map(|host| host.name.clone()).ok_or_else(|| {
        let why = "the current host of the item's disks is unknown";
        let hint = "restore it to new files, or name the host: `tresor restore POINT --to HOST:PATH --in-place`";
        PageError::refused(Kind::Invalid, why, hint)
    })
}

/// An item's newest point without known damage.
pub(super) async fn whole_point(ask: &RequestContext, item: &str) -> Result<Option<v1::Point>, PageError> {
    let chosen = newest_whole(item, |request| ask.api.list_points(request)).await?;
    Ok(chosen.point)
}

/// Fetches the requested point, its item, and the hosts.
async fn found(ask: &RequestContext) -> Result<(v1::Point, v1::Item, Vec<Host>), PageError> {
    let name = match ask.fields.get("point") {
        "" => ask.fields.get("item"),
        point => point,
    };
    let request = v1::GetPointRequest { name: name.to_owned() };
    let point = ask.api.get_point(request).await?;
    let request = v1::GetItemRequest {
        name: point.item.clone(),
        vault: String::new(),
    };
    let (item, hosts) = try_join!(ask.api.get_item(request), hosts(ask))?;
    Ok((point, item, hosts))
}

struct ResolvedRestore {
    wish: RestoreForm,
    host: String,
    requests: Vec<v1::StartRestoreRequest>,
}

fn asked(
    ask: &RequestContext,
    point: &v1::Point,
    item: &v1::Item,
    hosts: &[Host],
) -> Result<ResolvedRestore, PageError> {
    let who = &ask.frame.who;
    let wish = RestoreForm::read(
        &ask.fields,
        if who.is_limited && !is_machine(item) && item.manager.is_empty() {
            RestoreMode::Over
        } else {
            usual_way(item)
        },
    )?;
    let host = match ask.fields.get("host") {
        _ if wish.way == RestoreMode::Over => replaced_host(hosts, item)?,
        "" => usual_host(hosts, item),
        host => host.to_owned(),
    };
    let mut requests = wish.requests(&point.id, item, &host)?;
    // The cluster chooses the VM's directory for a role that may not.
    let is_bound = |request: &&mut v1::StartRestoreRequest| {
        request.machine.is_some() && (who.is_limited || who.own_disks_only && request.overwrite)
    };
    requests
        .iter_mut()
        .filter(is_bound)
        .for_each(|request| request.path.clear());
    Ok(ResolvedRestore { wish, host, requests })
}

/// Asks workers to inspect the targets, and merges their plans.
async fn looked(ask: &RequestContext, requests: &[v1::StartRestoreRequest]) -> Result<v1::RestorePlan, PageError> {
    let looks: Vec<_> = requests
        .iter()
        .map(|request| ask.api.plan_restore(request.clone()))
        .collect();
    match try_join_all(looks).await {
        Ok(plans) => Ok(joined(plans)),
        Err(trouble) => refusal(trouble),
    }
}

#[derive(Template)]
#[template(path = "restore.html")]
struct Page {
    frame: Frame,
    point: String,
    time: String,
    age: String,
    is_damaged: bool,
    /// For a damaged point, the time and URL of the newest intact one.
    instead: Option<(String, String)>,
    item: String,
    item_url: String,
    point_url: String,
    files_url: String,
    is_machine: bool,
    /// The provider of the item's manager; empty: none.
    manager: String,
    /// The item has disks that a restore can overwrite.
    has_own_disks: bool,
    way: RestoreMode,
    own_host: String,
    disks: Vec<String>,
    disk: String,
    host: String,
    hosts: Vec<Host>,
    folder: String,
    name: String,
    plan: RestorePlanView,
}

#[derive(Template)]
#[template(path = "restore_part.html")]
struct Part {
    plan: RestorePlanView,
    /// They replace the text field for networks, once the worker has read the VM's definition.
    networks: Vec<Select>,
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let (point, item, hosts) = found(&ask).await?;
    let spec = item.spec.clone().unwrap_or_default();
    let ResolvedRestore { wish, host, requests } = asked(&ask, &point, &item, &hosts)?;
    // Planning may take seconds, so the script requests the plan after the page has loaded.
    let plan = match ask.fields.is("look", "1") {
        true => Some(looked(&ask, &requests).await?),
        false => None,
    };
    let instead = match point.harmed {
        true => whole_point(&ask, &item.id).await?,
        false => None,
    };
    let clock = &ask.frame.clock;
    let of = PreviewInput {
        way: wish.way,
        point: &point,
        item: &item,
        requests: &requests,
    };
    let age = clock.ago(&point.time);
    let name = match ask.fields.get("name") {
        "" if !item.manager.is_empty() && !item.retired.is_empty() => spec.name.clone(),
        "" if !item.manager.is_empty() => format!("{}-restored", spec.name),
        // The original VM has this name on its own host.
        "" if own_host(&hosts, &item).is_some_and(|own| own.name == host) => format!("{}-restored", spec.name),
        "" => spec.name.clone(),
        name => name.to_owned(),
    };
    page(&Page {
        plan: sketch(of, plan.as_ref(), clock),
        time: clock.full(&point.time),
        age: match point.id == item.newest_point {
            true => format!("the newest, {age}"),
            false => age,
        },
        is_damaged: point.harmed,
        instead: instead.map(|whole| (clock.full(&whole.time), url("/restore", &[("point", &whole.id)]))),
        item_url: item_url(&spec),
        point_url: point_url(&point),
        files_url: url("/files", &[("point", &point.id)]),
        is_machine: is_machine(&item),
        manager: item.manager.clone(),
        has_own_disks: item.manager.is_empty() || is_machine(&item) && item.retired.is_empty(),
        way: wish.way,
        own_host: host_of(&item).to_owned(),
        disks: spec.disks.iter().map(|disk| disk.name.clone()).collect(),
        disk: ask.fields.get("disk").to_owned(),
        folder: match ask.fields.get("folder") {
            "" if is_machine(&item) => usual_folder(&item, &name),
            "" => usual_folder(&item, &spec.name),
            folder => folder.to_owned(),
        },
        name,
        host,
        hosts,
        frame: ask.frame.titled(format!("Restore {}", spec.name), Section::Items),
        item: spec.name,
        point: point.id,
    })
}

/// Renders the plan as a page fragment.
pub(crate) async fn plan(ask: RequestContext) -> Result<Reply, PageError> {
    let (point, item, hosts) = found(&ask).await?;
    let asked = match asked(&ask, &point, &item, &hosts) {
        Ok(asked) => asked,
        Err(trouble) => {
            let plan = refusal(trouble)?;
            let refused = RestorePlanView {
                is_looked: true,
                refused: plan.refused,
                hint: plan.hint,
                button: String::from("Restore"),
                ..RestorePlanView::default()
            };
            return page(&Part {
                plan: refused,
                networks: Vec::new(),
            });
        }
    };
    let plan = looked(&ask, &asked.requests).await?;
    let of = PreviewInput {
        way: asked.wish.way,
        point: &point,
        item: &item,
        requests: &asked.requests,
    };
    let request = v1::GetSiteResourcesRequest {
        worker: asked.host.clone(),
        ..Default::default()
    };
    let offered = match plan.networks.is_empty() {
        true => None,
        false => {
            ask.optional("GetSiteResources", ask.api.get_site_resources(request))
                .await
                .offered
        }
    };
    let offered = offered.filter(|offered| !offered.networks.is_empty());
    page(&Part {
        networks: offered
            .map(|offered| network_selects(&plan.networks, &offered, &ask.fields))
            .unwrap_or_default(),
        plan: sketch(of, Some(&plan), &ask.frame.clock),
    })
}

pub(crate) async fn start(ask: RequestContext) -> Result<Reply, PageError> {
    let (point, item, hosts) = found(&ask).await?;
    let asked = asked(&ask, &point, &item, &hosts)?;
    let spec = item.spec.unwrap_or_default();
    if asked.wish.way == RestoreMode::Over && ask.fields.get("sure").trim() != spec.name {
        let why = format!("this overwrites {}, and its name was not typed to confirm", spec.name);
        return Err(PageError::refused(Kind::Invalid, why, "go back, and type it"));
    }
    let key = ask.key()?;
    let changes = asked.requests.into_iter().map(|request| Change {
        name: match request.disk.as_str() {
            "" => spec.name.clone(),
            disk => format!("{}, disk {disk}", spec.name),
        },
        url: item_url(&spec),
        request: v1::StartRestoreRequest {
            idempotency_key: key_for(&key, &request.disk),
            ..request
        },
    });
    let changes = changes.collect();
    let (jobs, refused) = each(changes, AT_ONCE, |request| ask.api.start_restore(request)).await?;
    let done = match jobs.len() {
        0 => String::from("No restore was started."),
        begun => format!("{} started.", many(begun as u64, "restore")),
    };
    outcome(ask.frame, done, refused, jobs_url(&jobs))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
