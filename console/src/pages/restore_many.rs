//! The form of a mass restore, for example after losing a host. The cluster chooses the points and spreads the items over hosts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use askama::Template;
use futures::future::join_all;
use futures::try_join;
use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::{hex, random_bytes};
use tresor_vocabulary::targets::IMAGES;
use tresor_vocabulary::values::ItemState;

use super::bulk::{AT_ONCE, Change, check_seen, chosen, digest, each, jobs_url, outcome};
use super::items::{POLICIES, fields_of, host_of, item_url, url_of, wanted};
use super::mass_restore::mass_restore_url;
use super::restore::plan_view::{about, refusal};
use super::restore::restore_form::{RestoreForm, RestoreMode, is_machine};
use super::restore::{Host, hosts, whole_point};
use crate::ask::{RequestContext, key_for};
use crate::frame::{Frame, Section};
use crate::labels::{Appearance, count, item_state, many};
use crate::pickers::{Select, network_selects};
use crate::reply::{PageError, Reply, page};

/// Rows that the page shows. A longer list is restored as a whole.
const ROWS: usize = 100;
/// Networks that get a picker. The text field maps any others.
const NETWORKS: usize = 12;
/// Obstacles and warnings that the plan lists.
const LISTED: usize = 20;
/// Restores that are queued sequentially, so that those with the highest priority start first.
const IN_ORDER: usize = 100;
/// Length of the point id prefix that tells apart items with the same name.
const POINT_DIGITS: usize = 8;
/// VMs that are listed to find out which hosts are hypervisors.
const MACHINES: u32 = 1000;

struct BulkSelection {
    /// Sorted by policy priority, highest first. `newest_point` is the point to restore.
    items: Vec<v1::Item>,
    /// Names of the items without a restorable point.
    missing: Vec<String>,
    /// Ids of the items that fall back to an older point, because the newest is damaged.
    older: BTreeSet<String>,
}

struct Row {
    id: String,
    is_older: bool,
    size: String,
    name: String,
    url: String,
    standing: ItemState,
    time: String,
    age: String,
}

#[derive(Debug, Default)]
struct Plan {
    is_looked: bool,
    reads: String,
    writes: String,
    takes: String,
    then: String,
    /// Refused items, each with the reason.
    refused: Vec<(String, String)>,
    /// A note if workers inspected only some of the items.
    part: String,
    button: String,
    is_empty: bool,
    warnings: Vec<String>,
    /// Lets the start use the answers that the workers gave for this plan.
    preview: String,
}

#[derive(Template)]
#[template(path = "restore_many.html")]
struct Page {
    frame: Frame,
    /// The items' common source host; may be empty.
    from: String,
    back: String,
    /// The selection as hidden fields, if the rows have no checkboxes.
    fields: Vec<(&'static str, String)>,
    rows: Vec<Row>,
    more: Option<String>,
    missing: Vec<String>,
    has_machines: bool,
    hosts: Vec<Host>,
    /// Empty if the hosts have not reported their networks.
    networks: Vec<Select>,
    plan: Plan,
}

#[derive(Template)]
#[template(path = "restore_many_part.html")]
struct Part {
    plan: Plan,
    /// The id, the target host and the point's time of each displayed item.
    places: Vec<(String, String, String)>,
}

/// The eligible target hosts. For VMs, prefers hosts that already have VMs.
async fn able(ask: &RequestContext, needs_machines: bool) -> Result<Vec<Host>, PageError> {
    let all = hosts(ask).await?;
    let lost = ask.fields.get("host");
    let mut able: Vec<Host> = all
        .into_iter()
        .filter(|host| host.why_not.is_empty() && host.name != lost)
        .collect();
    if needs_machines && able.len() > 1 {
        let request = v1::ListMachinesRequest {
            page_size: MACHINES,
            ..v1::ListMachinesRequest::default()
        };
        let machines = ask.api.list_machines(request).await?.machines;
        let there: BTreeSet<&str> = machines.iter().map(|machine| machine.worker.as_str()).collect();
        if able.iter().any(|host| there.contains(host.name.as_str())) {
            able.retain(|host| there.contains(host.name.as_str()));
        }
    }
    Ok(able)
}

type Restore = Change<v1::StartRestoreRequest>;

/// The host that the form selects, or else all eligible ones.
fn targets(ask: &RequestContext, able: &[Host]) -> Result<Vec<String>, PageError> {
    match (ask.fields.get("to"), able) {
        ("", []) => Err(PageError::refused(
            Kind::Invalid,
            "no other host can take jobs now",
            "`tresor worker list` shows the hosts",
        )),
        ("", able) => Ok(able.iter().map(|host| host.name.clone()).collect()),
        (only, _) => Ok(vec![only.to_owned()]),
    }
}

fn mass_request(
    ask: &RequestContext,
    items: &[v1::Item],
    hosts: &[String],
) -> Result<v1::MassRestoreRequest, PageError> {
    let singles = Vec::from_iter(restores(ask, items, hosts)?.into_iter().map(|restore| restore.request));
    let above = |single: &v1::StartRestoreRequest| Some(Path::new(&single.path).parent()?.to_str()?.to_owned());
    // By default each item goes beside its own disks, but a mass restore has one directory.
    let mut folders = BTreeSet::from_iter(singles.iter().filter_map(above));
    let folder = folders.pop_first().filter(|_| folders.is_empty());
    let one = singles.into_iter().max_by_key(|single| single.machine.is_some());
    let at = match ask.fields.get("at") {
        "" => String::new(),
        text => ask
            .frame
            .clock
            .end_of_minute(text)
            .ok_or_else(|| PageError::refused(Kind::Invalid, "the time has no valid date", ""))?,
    };
    Ok(v1::MassRestoreRequest {
        items: items.iter().map(|item| item.id.clone()).collect(),
        at,
        last_clean: ask.fields.is("clean", "1"),
        hosts: hosts.to_vec(),
        restore: Some(v1::StartRestoreRequest {
            point: String::new(),
            host: String::new(),
            path: folder.unwrap_or_else(|| IMAGES.to_owned()),
            ..one.unwrap_or_default()
        }),
        preview_id: ask.fields.get("preview").to_owned(),
        allow_disks: true,
        ..Default::default()
    })
}

/// Whether the cluster's coordinators are too old for a mass restore.
fn is_unsupported(error: &PageError) -> bool {
    matches!(
        error,
        PageError::Refused {
            kind: Kind::Unsupported,
            ..
        }
    )
}

/// One request for each item, with the hosts in turn.
fn restores(ask: &RequestContext, items: &[v1::Item], hosts: &[String]) -> Result<Vec<Restore>, PageError> {
    let wish = RestoreForm::read(&ask.fields, RestoreMode::Machine)?;
    let mut taken: BTreeSet<(String, String)> = BTreeSet::new();
    let mut restores = Vec::with_capacity(items.len());
    for (item, host) in items.iter().zip(hosts.iter().cycle()) {
        let request_of = |item: &v1::Item| -> Result<v1::StartRestoreRequest, PageError> {
            let requests = wish.for_one_of_many(item).requests(&item.newest_point, item, host)?;
            let first = requests.into_iter().next();
            first.ok_or_else(|| PageError::Bug(String::from("a restore to new files has no request")))
        };
        let mut request = request_of(item)?;
        let spec = item.spec.clone().unwrap_or_default();
        if !taken.insert((request.host.clone(), request.path.clone())) {
            // Items in different vaults may share a name.
            let digits: String = item.newest_point.chars().take(POINT_DIGITS).collect();
            let apart = v1::Item {
                spec: Some(v1::ItemSpec {
                    name: format!("{digits}-{}", spec.name),
                    ..spec.clone()
                }),
                ..item.clone()
            };
            request = request_of(&apart)?;
            taken.insert((request.host.clone(), request.path.clone()));
        }
        restores.push(Change {
            url: item_url(&spec),
            name: spec.name,
            request,
        });
    }
    Ok(restores)
}

async fn found(ask: &RequestContext) -> Result<BulkSelection, PageError> {
    let policies = v1::ListPoliciesRequest {
        page_size: POLICIES,
        ..v1::ListPoliciesRequest::default()
    };
    let (mut all, policies) = try_join!(chosen(ask), ask.api.list_policies(policies))?;
    let specs = policies.policies.into_iter().filter_map(|policy| policy.spec);
    let priorities: BTreeMap<String, i32> = specs.map(|spec| (spec.name, spec.priority)).collect();
    let priority = |item: &v1::Item| {
        let policy = item.spec.as_ref().map_or("", |spec| spec.policy.as_str());
        priorities.get(policy).copied().unwrap_or(0)
    };
    all.sort_by_key(|item| Reverse(priority(item)));
    let (with_points, mut missing): (Vec<v1::Item>, Vec<v1::Item>) =
        all.into_iter().partition(|item| !item.newest_point.is_empty());
    let (mut items, mut older) = (Vec::with_capacity(with_points.len()), BTreeSet::new());
    for some in with_points.chunks(AT_ONCE) {
        let newest = some.iter().map(|item| {
            let name = item.newest_point.clone();
            ask.api.get_point(v1::GetPointRequest { name })
        });
        for (item, newest) in some.iter().zip(join_all(newest).await) {
            match newest {
                Ok(newest) if !newest.harmed => items.push(item.clone()),
                // The point is damaged, so a restore would fail, maybe after hours. Or it was just removed.
                Ok(_) | Err(PageError::Missing(_)) => match whole_point(ask, &item.id).await? {
                    Some(point) => {
                        older.insert(item.id.clone());
                        items.push(v1::Item {
                            newest_point: point.id,
                            newest_time: point.time,
                            ..item.clone()
                        });
                    }
                    None => missing.push(item.clone()),
                },
                Err(trouble) => return Err(trouble),
            }
        }
    }
    let names = missing.into_iter().filter_map(|item| item.spec);
    Ok(BulkSelection {
        items,
        missing: names.map(|spec| spec.name).collect(),
        older,
    })
}

fn sketch(restores: &[Restore]) -> Plan {
    if restores.is_empty() {
        return Plan {
            then: String::from("There is no recovery point to restore."),
            button: String::from("Restore"),
            is_empty: true,
            ..Plan::default()
        };
    }
    let all = restores.len();
    let machines: Vec<&v1::MachineTarget> = restores
        .iter()
        .filter_map(|restore| restore.request.machine.as_ref())
        .collect();
    let to: BTreeSet<&str> = restores.iter().map(|restore| restore.request.host.as_str()).collect();
    let on = match to.iter().copied().collect::<Vec<_>>().as_slice() {
        [only] => format!("on {only}"),
        several => format!("on {}", many(several.len() as u64, "host")),
    };
    Plan {
        writes: match machines.len() {
            0 => format!("New files {on}"),
            machines => format!("{} {on}, each with its own disks", many(machines as u64, "new VM")),
        },
        then: match machines.iter().any(|machine| machine.start) {
            true => String::from("The VMs start. Make sure that the original VMs are off."),
            false => String::from("No VM is started. Make sure that the original VMs are off before you start one."),
        },
        button: format!("Restore {}", many(all as u64, "item")),
        ..Plan::default()
    }
}

/// Adds what the workers have found out.
fn checked(sketch: Plan, preview: v1::MassRestore) -> Plan {
    let all = preview.items.len() as u64;
    let obstacles = preview.items.into_iter().filter(|item| !item.why.is_empty());
    let mut warnings = preview.warnings;
    let unlisted = warnings.len().saturating_sub(LISTED) as u64 + preview.failed.saturating_sub(LISTED as u64);
    warnings.truncate(LISTED);
    warnings.extend((unlisted > 0).then(|| format!("{} more warnings and obstacles are not listed.", count(unlisted))));
    Plan {
        is_looked: true,
        reads: Some(preview.bytes_fetched)
            .filter(|bytes| *bytes > 0)
            .map(human::size)
            .unwrap_or_default(),
        takes: Some(preview.seconds)
            .filter(|seconds| *seconds > 0)
            .map(about)
            .unwrap_or_default(),
        refused: obstacles.take(LISTED).map(|item| (item.name, item.why)).collect(),
        part: match preview.unchecked {
            0 => String::new(),
            unchecked => format!(
                "Workers checked {} of {}. The others may still be refused.",
                count(all.saturating_sub(unchecked)),
                count(all)
            ),
        },
        warnings,
        ..sketch
    }
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    if let Some(why) = ask.frame.who.may_restore_many() {
        return Err(PageError::Denied(why));
    }
    let BulkSelection { items, missing, older } = found(&ask).await?;
    let has_machines = items.iter().any(is_machine);
    let hosts = able(&ask, has_machines).await?;
    let clock = &ask.frame.clock;
    let plan = match targets(&ask, &hosts).and_then(|targets| restores(&ask, &items, &targets)) {
        Ok(restores) => sketch(&restores),
        Err(trouble) => Plan {
            refused: vec![(String::from("All"), refusal(trouble)?.refused)],
            is_empty: true,
            button: String::from("Restore"),
            ..Plan::default()
        },
    };
    let row = |item: &v1::Item| {
        let spec = item.spec.clone().unwrap_or_default();
        Row {
            id: item.id.clone(),
            is_older: older.contains(&item.id),
            size: item.bytes.map(human::size).unwrap_or_default(),
            url: item_url(&spec),
            name: spec.name,
            standing: item_state(&item.state),
            time: clock.short(&item.newest_time),
            age: clock.ago(&item.newest_time),
        }
    };
    let request = wanted(&ask.fields);
    let is_long = items.len() > ROWS;
    let fields = match is_long {
        true => {
            let seen = digest(items.iter().map(|item| item.id.as_str()));
            let found = fields_of(&request)
                .into_iter()
                .map(|(name, value)| (name, value.to_owned()));
            found.chain([("all", String::from("1")), ("of", seen)]).collect()
        }
        // Keep the failed host in the form, so that it is never a target.
        false => vec![("host", request.host.clone())],
    };
    let from = match items.first().map(host_of) {
        Some(host) if items.iter().all(|item| host_of(item) == host) => host.to_owned(),
        _ => String::new(),
    };
    let number = many(items.len() as u64, "item");
    let title = match from.as_str() {
        "" => format!("Restore {number}"),
        host => format!("Restore {number} of {host}"),
    };
    let resources = ask
        .optional("GetSiteResources", ask.api.get_site_resources(Default::default()))
        .await;
    let used = resources
        .used
        .unwrap_or_default()
        .networks
        .into_iter()
        .map(|network| network.name);
    let used = Vec::from_iter(std::collections::BTreeSet::from_iter(used));
    page(&Page {
        networks: network_selects(
            &used[..used.len().min(NETWORKS)],
            &resources.offered.unwrap_or_default(),
            &ask.fields,
        ),
        from,
        back: url_of(&request),
        fields,
        rows: items.iter().take(ROWS).map(row).collect(),
        more: is_long.then(|| count((items.len() - ROWS) as u64)),
        missing,
        has_machines,
        hosts,
        plan,
        frame: ask.frame.titled(title, Section::Items),
    })
}

/// Renders the plan as a page fragment.
pub(crate) async fn plan(ask: RequestContext) -> Result<Reply, PageError> {
    let items = match found(&ask).await {
        Err(PageError::Refused { message, .. }) => {
            let plan = Plan {
                then: message,
                button: String::from("Restore"),
                is_empty: true,
                ..Plan::default()
            };
            let places = Vec::new();
            return page(&Part { plan, places });
        }
        found => found?.items,
    };
    let able = able(&ask, items.iter().any(is_machine)).await?;
    let targets = targets(&ask, &able)?;
    let mut plan = sketch(&restores(&ask, &items, &targets)?);
    let mut places = Vec::new();
    if items.is_empty() {
        return page(&Part { plan, places });
    }
    // Each plan asks the workers anew.
    plan.preview = hex(&random_bytes::<8>());
    let request = v1::MassRestoreRequest {
        preview_id: plan.preview.clone(),
        ..mass_request(&ask, &items, &targets)?
    };
    match ask.api.plan_mass_restore(request).await {
        Ok(preview) => {
            let shown = BTreeSet::from_iter(items.iter().take(ROWS).map(|item| &item.id));
            let rows = preview.items.iter().filter(|item| shown.contains(&item.item_id));
            places.extend(rows.map(|item| {
                (
                    item.item_id.clone(),
                    item.host.clone(),
                    ask.frame.clock.short(&item.time),
                )
            }));
            plan = checked(plan, preview);
        }
        Err(error) => {
            plan.is_looked = true;
            plan.refused.push(match is_unsupported(&error) {
                true => (
                    String::from("Not checked"),
                    String::from("A preview needs upgraded coordinators. Each restore checks its own target."),
                ),
                false => (String::from("All"), refusal(error)?.refused),
            });
        }
    }
    page(&Part { plan, places })
}

pub(crate) async fn start(ask: RequestContext) -> Result<Reply, PageError> {
    let BulkSelection { items, missing, .. } = found(&ask).await?;
    check_seen(&ask, items.iter().map(|item| item.id.as_str()))?;
    let able = able(&ask, items.iter().any(is_machine)).await?;
    let targets = targets(&ask, &able)?;
    if items.is_empty() {
        let why = format!("{} has no recovery point", missing.join(", "));
        return Err(PageError::refused(Kind::Invalid, why, "select others"));
    }
    let request = v1::MassRestoreRequest {
        idempotency_key: ask.key()?,
        ..mass_request(&ask, &items, &targets)?
    };
    let wants_newest = request.at.is_empty() && !request.last_clean;
    match ask.api.start_mass_restore(request).await {
        Err(error) if wants_newest && is_unsupported(&error) => start_singly(ask, &items, &targets).await,
        started => Ok(Reply::Go(mass_restore_url(started?.id))),
    }
}

/// Starts one job for each item, in a cluster that has no mass restores yet.
async fn start_singly(ask: RequestContext, items: &[v1::Item], hosts: &[String]) -> Result<Reply, PageError> {
    let (mut changes, key) = (restores(&ask, items, hosts)?, ask.key()?);
    for (item, change) in items.iter().zip(&mut changes) {
        change.request.idempotency_key = key_for(&key, &item.id);
    }
    let rest = changes.split_off(changes.len().min(IN_ORDER));
    let make = |request| ask.api.start_restore(request);
    let (mut jobs, mut refused) = each(changes, 1, make).await?;
    let (others, also) = each(rest, AT_ONCE, make).await?;
    jobs.extend(others);
    refused.extend(also);
    let done = match jobs.len() {
        0 => String::from("No restore was started."),
        begun => format!("{} started.", many(begun as u64, "other restore")),
    };
    outcome(ask.frame, done, refused, jobs_url(&jobs))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
