//! The item list, with search, filters, sorting and paging.

use askama::Template;
use futures::try_join;
use tresor_proto::v1;
use tresor_vocabulary::human;
use tresor_vocabulary::values::ItemState;

use crate::ask::{Fields, RequestContext};
use crate::clock::Clock;
use crate::draw;
use crate::frame::{Frame, Section, not_safe};
use crate::labels::{Appearance, count, item_state, many, url};
use crate::reply::{PageError, Reply, page};

const ROWS: u32 = 50;
/// Most policies in a selection list.
pub(super) const POLICIES: u32 = 200;
/// Characters of an error that a row shows. The item's page shows all of it.
const WHY_MAX: usize = 160;
/// A filter value that covers all unsafe states.
const NOT_SAFE: &str = "not safe";
const ORDERS: [(&str, &str); 4] = [
    ("state", "unsafe ones first"),
    ("name", "by name"),
    ("age", "least recently backed up first"),
    ("size", "largest first"),
];

/// Parses the item filter from a request's fields.
pub(super) fn wanted(fields: &Fields) -> v1::ListItemsRequest {
    v1::ListItemsRequest {
        text: fields.get("q").trim().to_owned(),
        state: fields.get("state").to_owned(),
        policy: fields.get("policy").to_owned(),
        host: fields.get("host").to_owned(),
        vault: fields.get("vault").to_owned(),
        ..v1::ListItemsRequest::default()
    }
}

pub(super) fn url_of(request: &v1::ListItemsRequest) -> String {
    url("/items", &fields_of(request))
}

/// The inverse of [`wanted`].
pub(super) fn fields_of(request: &v1::ListItemsRequest) -> [(&'static str, &str); 5] {
    [
        ("q", &request.text),
        ("state", &request.state),
        ("policy", &request.policy),
        ("host", &request.host),
        ("vault", &request.vault),
    ]
}

/// Item counts by state, without empty states. `ok` comes first, because most items are in it.
pub(super) fn by_state(counts: &v1::ItemCounts) -> Vec<(ItemState, u64)> {
    let all = [
        (ItemState::Ok, counts.ok),
        (ItemState::Damaged, counts.damaged),
        (ItemState::Failing, counts.failing),
        (ItemState::Late, counts.late),
        (ItemState::Never, counts.never),
        (ItemState::NeedsDrill, counts.needs_drill),
        (ItemState::AtRisk, counts.at_risk),
        (ItemState::NoSchedule, counts.no_schedule),
        (ItemState::Unprotected, counts.unprotected),
    ];
    all.into_iter().filter(|(_, number)| *number > 0).collect()
}

/// The host that has an item's disks; empty if unknown.
pub(super) fn host_of(item: &v1::Item) -> &str {
    let named = item.spec.as_ref().map_or("", |spec| spec.host.as_str());
    if item.machine_at.is_empty() {
        named
    } else {
        &item.machine_at
    }
}

pub(super) fn item_url(spec: &v1::ItemSpec) -> String {
    url("/item", &[("name", &spec.name), ("vault", &spec.vault)])
}

/// A filter link.
struct Chip {
    icon: &'static str,
    tone: &'static str,
    text: String,
    count: String,
    url: String,
    is_on: bool,
}

struct Heading {
    text: &'static str,
    /// The URL that sorts by this column; empty if it is not sortable.
    url: String,
    is_on: bool,
    class: &'static str,
}

struct Row {
    id: String,
    name: String,
    url: String,
    why: String,
    standing: ItemState,
    days: String,
    /// The age of the newest point; empty if there is none.
    age: String,
    newest: String,
    size: String,
    policy: String,
    host: String,
    restore_url: String,
}

#[derive(Template)]
#[template(path = "items.html")]
struct Page {
    frame: Frame,
    text: String,
    state: String,
    order: String,
    host: String,
    vault: String,
    /// The URLs without the host filter, and without the vault filter.
    any_host: String,
    any_vault: String,
    chips: Vec<Chip>,
    policies: Vec<String>,
    policy: String,
    headings: Vec<Heading>,
    rows: Vec<Row>,
    said: String,
    /// The number of matches, if they exceed this page.
    all: Option<String>,
    range: String,
    back: String,
    next: String,
    protect_why: Option<String>,
    restore_why: Option<String>,
    backup_why: Option<String>,
    change_why: Option<String>,
}

fn chips(fields: &Fields, counts: &v1::ItemCounts) -> Vec<Chip> {
    let states = by_state(counts);
    let all: u64 = states.iter().map(|(_, number)| number).sum();
    let chip = |icon, tone, text: &str, number: u64, state: &str| Chip {
        icon,
        tone,
        text: text.to_owned(),
        count: count(number),
        url: fields.with("/items", "state", state),
        is_on: fields.get("state") == state,
    };
    let mut chips = vec![
        chip("", "", "All", all, ""),
        chip("failing", "bad", "Not safe", not_safe(counts), NOT_SAFE),
    ];
    let of_state = |(standing, number): (ItemState, u64)| {
        chip(
            standing.icon(),
            standing.tone(),
            standing.word(),
            number,
            standing.word(),
        )
    };
    chips.extend(states.into_iter().map(of_state));
    chips
}

/// Why an item is not safe, in few words.
pub(super) fn brief_why(item: &v1::Item, standing: ItemState, clock: &Clock) -> String {
    let why = match standing {
        ItemState::Failing => clock.sentence(&item.last_failure),
        ItemState::AtRisk => item
            .conditions
            .iter()
            .find(|condition| !condition.cure.is_empty())
            .map(|unmet| unmet.why.clone())
            .unwrap_or_default(),
        ItemState::NeedsDrill => clock.sentence(item.drills.as_ref().map_or("", |drills| &drills.why)),
        ItemState::Late if !item.late_since.is_empty() => format!("late since {}", clock.short(&item.late_since)),
        ItemState::Never if !item.last_failure.is_empty() => clock.sentence(&item.last_failure),
        _ => String::new(),
    };
    match why.char_indices().nth(WHY_MAX) {
        Some((end, _)) => format!("{}…", &why[..end]),
        None => why,
    }
}

fn row(item: &v1::Item, clock: &Clock) -> Row {
    let spec = item.spec.clone().unwrap_or_default();
    let standing = item_state(&item.state);
    let has_point = !item.newest_point.is_empty();
    Row {
        id: item.id.clone(),
        url: item_url(&spec),
        why: brief_why(item, standing, clock),
        standing,
        days: match item.days.as_str() {
            "" => String::new(),
            days => draw::days(days),
        },
        age: if has_point {
            clock.ago(&item.newest_time)
        } else {
            String::new()
        },
        newest: if has_point {
            clock.full(&item.newest_time)
        } else {
            String::new()
        },
        size: item.bytes.map(human::size).unwrap_or_default(),
        host: host_of(item).to_owned(),
        restore_url: match has_point {
            true => url("/restore", &[("point", &item.newest_point)]),
            false => String::new(),
        },
        policy: spec.policy,
        name: spec.name,
    }
}

/// Summarises the list: count and order.
fn said(found: u64, order: &str) -> String {
    if found == 0 {
        return String::from("No items match.");
    }
    let order = ORDERS.iter().find(|(known, _)| *known == order);
    match order {
        Some((_, words)) => format!("{}, {words}", many(found, "item")),
        None => many(found, "item"),
    }
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let fields = &ask.fields;
    let order = match fields.get("order") {
        "" => ORDERS[0].0,
        order => order,
    };
    let from = fields.number("from").unwrap_or(0);
    let request = v1::ListItemsRequest {
        page_size: ROWS,
        order: order.to_owned(),
        skip: u32::try_from(from).unwrap_or(u32::MAX),
        count: true,
        details: true,
        ..wanted(fields)
    };
    let policies = v1::ListPoliciesRequest {
        page_size: POLICIES,
        ..v1::ListPoliciesRequest::default()
    };
    let (list, policies) = try_join!(ask.api.list_items(request), ask.api.list_policies(policies))?;

    let policy = fields.get("policy").to_owned();
    let names = policies.policies.into_iter().filter_map(|policy| policy.spec);
    let mut policies: Vec<String> = names.map(|spec| spec.name).collect();
    if !policy.is_empty() && !policies.contains(&policy) {
        policies.push(policy.clone());
    }
    let shown = list.items.len() as u64;
    let turn = |from: u64| fields.with("/items", "from", &from.to_string());
    let heading = |text, by: &str, class| Heading {
        text,
        url: match by {
            "" => String::new(),
            by => fields.with("/items", "order", by),
        },
        is_on: by == order,
        class,
    };
    let clock = &ask.frame.clock;
    let who = &ask.frame.who;
    page(&Page {
        text: fields.get("q").to_owned(),
        state: fields.get("state").to_owned(),
        order: fields.get("order").to_owned(),
        host: fields.get("host").to_owned(),
        vault: fields.get("vault").to_owned(),
        any_host: fields.with("/items", "host", ""),
        any_vault: fields.with("/items", "vault", ""),
        chips: chips(fields, &list.counts.unwrap_or_default()),
        policies,
        policy,
        headings: vec![
            heading("Item", "name", ""),
            heading("State", "state", ""),
            heading("Last 14 days", "", ""),
            heading("Newest point", "age", ""),
            heading("Size", "size", "num"),
            heading("Policy", "", ""),
            heading("Host", "", ""),
        ],
        rows: list.items.iter().map(|item| row(item, clock)).collect(),
        said: said(list.found, order),
        all: (list.found > shown).then(|| count(list.found)),
        range: match shown {
            0 => String::new(),
            _ => format!(
                "{} to {} of {}",
                count(from + 1),
                count(from + shown),
                count(list.found)
            ),
        },
        back: match from {
            0 => String::new(),
            from => turn(from.saturating_sub(ROWS.into())),
        },
        next: match from + shown < list.found && shown > 0 {
            true => turn(from + shown),
            false => String::new(),
        },
        protect_why: who.may("ProtectItem"),
        restore_why: who.may_restore_many(),
        backup_why: who.may("StartBackup"),
        change_why: who.may("UpdateItem"),
        frame: ask.frame.titled("Items", Section::Items),
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
