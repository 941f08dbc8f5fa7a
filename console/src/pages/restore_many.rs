//! Bulk restore, for example after losing a host. Restores each item's newest intact point, and distributes the items over hosts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use futures::future::join_all;
use futures::try_join;
use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::human;
use tresor_vocabulary::values::ItemState;

use self::placement::{Target, share_out};
use super::bulk::{AT_ONCE, Change, check_seen, chosen, digest, each, jobs_url, outcome};
use super::items::{POLICIES, fields_of, host_of, item_url, url_of, wanted};
use super::restore::plan_view::{about, refusal};
use super::restore::restore_form::{RestoreForm, RestoreMode, is_machine};
use super::restore::{Host, hosts, whole_point};
use crate::ask::{RequestContext, key_for};
use crate::frame::{Frame, Section};
use crate::labels::{Appearance, count, item_state, many};
use crate::reply::{PageError, Reply, page};

mod placement;

/// Rows that the page shows. A longer list is restored as a whole.
const ROWS: usize = 100;
/// Items whose targets workers inspect. Each inspection takes seconds.
const LOOKS: usize = 8;
/// Hosts that are probed with the first item, for compatibility and free space.
const ASKED: usize = 8;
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
    /// The target host.
    to: String,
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
    /// The target hosts, as values of form fields.
    on: Vec<String>,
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
    plan: Plan,
}

#[derive(Template)]
#[template(path = "restore_many_part.html")]
struct Part {
    plan: Plan,
    /// The id and target host of each displayed item.
    places: Vec<(String, String)>,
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

/// The targets: the host selected in the form, else the hosts of the last plan, else all eligible ones.
fn targets(ask: &RequestContext, able: &[Host]) -> Result<Vec<Target>, PageError> {
    let only = ask.fields.get("to");
    let target = |name: &str| Target {
        name: name.to_owned(),
        free: None,
    };
    let known: Vec<Target> = ask.fields.all("on").filter_map(Target::read).collect();
    match (only, known.as_slice(), able) {
        ("", [], []) => {
            let hint = "`tresor worker list` shows the hosts";
            Err(PageError::refused(
                Kind::Invalid,
                "no other host can take jobs now",
                hint,
            ))
        }
        ("", [], able) => Ok(able.iter().map(|host| target(&host.name)).collect()),
        ("", ..) => Ok(known),
        (only, ..) => Ok(vec![target(only)]),
    }
}

fn restores(ask: &RequestContext, items: &[v1::Item], targets: &[Target]) -> Result<Vec<Restore>, PageError> {
    let wish = RestoreForm::read(&ask.fields, RestoreMode::Machine)?;
    let needs: Vec<u64> = items.iter().map(|item| item.bytes.unwrap_or(0)).collect();
    let mut taken: BTreeSet<(String, String)> = BTreeSet::new();
    let mut restores = Vec::with_capacity(items.len());
    for (item, host) in items.iter().zip(share_out(&needs, targets)) {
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

fn places(restores: &[Restore]) -> Vec<String> {
    restores.iter().map(|restore| restore.request.host.clone()).collect()
}

fn sketch(restores: &[Restore], targets: &[Target], plans: Option<&[v1::RestorePlan]>) -> Plan {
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
    let mut plan = Plan {
        writes: match machines.len() {
            0 => format!("New files {on}"),
            machines => format!("{} {on}, each with its own disks", many(machines as u64, "new VM")),
        },
        then: match machines.iter().any(|machine| machine.start) {
            true => String::from("The VMs start. Make sure that the original VMs are off."),
            false => String::from("No VM is started. Make sure that the original VMs are off before you start one."),
        },
        button: format!("Restore {}", many(all as u64, "item")),
        on: targets.iter().map(Target::text).collect(),
        ..Plan::default()
    };
    let Some(plans) = plans.filter(|plans| !plans.is_empty()) else {
        return plan;
    };
    plan.is_looked = true;
    let looked = plans.len();
    let bytes: u64 = plans
        .iter()
        .flat_map(|plan| &plan.disks)
        .map(|disk| disk.bytes_fetched)
        .sum();
    let mut busy: BTreeMap<&str, u64> = BTreeMap::new();
    for (restore, known) in restores.iter().zip(plans) {
        *busy.entry(restore.request.host.as_str()).or_default() += known.seconds;
        if !known.refused.is_empty() {
            plan.refused.push((restore.name.clone(), known.refused.clone()));
        }
    }
    if bytes > 0 {
        plan.reads = human::size(bytes);
    }
    if looked < all {
        plan.part = format!(
            "Workers checked {looked} of {}. The others may still be refused.",
            count(all as u64)
        );
    }
    let longest = busy.values().max().copied().unwrap_or(0);
    if longest > 0 {
        plan.takes = about(longest.saturating_mul(all as u64) / looked as u64);
    }
    plan
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    if let Some(why) = ask.frame.who.may_restore_many() {
        return Err(PageError::Denied(why));
    }
    let BulkSelection { items, missing, older } = found(&ask).await?;
    let has_machines = items.iter().any(is_machine);
    let hosts = able(&ask, has_machines).await?;
    let clock = &ask.frame.clock;
    let found = targets(&ask, &hosts).and_then(|targets| {
        let restores = restores(&ask, &items, &targets)?;
        Ok((targets, restores))
    });
    let (plan, places) = match found {
        Ok((targets, restores)) => (sketch(&restores, &targets, None), places(&restores)),
        Err(trouble) => {
            let nothing = Plan {
                refused: vec![(String::from("All"), refusal(trouble)?.refused)],
                is_empty: true,
                button: String::from("Restore"),
                ..Plan::default()
            };
            (nothing, Vec::new())
        }
    };
    let row = |(at, item): (usize, &v1::Item)| {
        let spec = item.spec.clone().unwrap_or_default();
        Row {
            id: item.id.clone(),
            is_older: older.contains(&item.id),
            to: places.get(at).cloned().unwrap_or_default(),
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
    page(&Page {
        from,
        back: url_of(&request),
        fields,
        rows: items.iter().enumerate().take(ROWS).map(row).collect(),
        more: is_long.then(|| count((items.len() - ROWS) as u64)),
        missing,
        has_machines,
        hosts,
        plan,
        frame: ask.frame.titled(title, Section::Items),
    })
}

/// The hosts that accept the first item, with their free space. If none does, returns all, so that their workers report why.
async fn asked(ask: &RequestContext, items: &[v1::Item], able: &[Host]) -> Result<Vec<Target>, PageError> {
    let all = targets(ask, able)?;
    let all = all.into_iter().map(|target| Target { free: None, ..target });
    let all: Vec<Target> = all.take(ASKED).collect();
    if all.len() < 2 || items.is_empty() {
        return Ok(all);
    }
    let mut looks = Vec::with_capacity(all.len());
    for target in &all {
        let first = restores(ask, &items[..1], std::slice::from_ref(target))?;
        looks.extend(first.into_iter().map(|restore| ask.api.plan_restore(restore.request)));
    }
    let mut willing = Vec::new();
    for (target, answer) in all.iter().zip(join_all(looks).await) {
        let plan = answer.or_else(refusal)?;
        if plan.refused.is_empty() {
            willing.push(Target {
                free: plan.disks.iter().filter_map(|disk| disk.bytes_free).min(),
                ..target.clone()
            });
        }
    }
    Ok(if willing.is_empty() { all } else { willing })
}

/// Renders the plan as a page fragment.
pub(crate) async fn plan(mut ask: RequestContext) -> Result<Reply, PageError> {
    // Drop the previous plan's targets, so that they are probed again.
    ask.fields = ask.fields.without("on");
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
    let targets = asked(&ask, &items, &able).await?;
    let restores = restores(&ask, &items, &targets)?;
    let looks: Vec<_> = restores
        .iter()
        .take(LOOKS)
        .map(|restore| ask.api.plan_restore(restore.request.clone()))
        .collect();
    let plans = join_all(looks).await.into_iter().map(|plan| plan.or_else(refusal));
    let plans = plans.collect::<Result<Vec<_>, PageError>>()?;
    let ids = items.iter().take(ROWS).map(|item| item.id.clone());
    page(&Part {
        plan: sketch(&restores, &targets, Some(&plans)),
        places: ids.zip(places(&restores)).collect(),
    })
}

pub(crate) async fn start(ask: RequestContext) -> Result<Reply, PageError> {
    let BulkSelection { items, missing, .. } = found(&ask).await?;
    check_seen(&ask, items.iter().map(|item| item.id.as_str()))?;
    let able = able(&ask, items.iter().any(is_machine)).await?;
    let mut changes = restores(&ask, &items, &targets(&ask, &able)?)?;
    let key = ask.key()?;
    for (item, change) in items.iter().zip(&mut changes) {
        change.request.idempotency_key = key_for(&key, &item.id);
    }
    if changes.is_empty() {
        let why = format!("{} has no recovery point", missing.join(", "));
        return Err(PageError::refused(Kind::Invalid, why, "select others"));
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
