//! Chooses the items of a mass restore, their points and their order.
//!
//! ◆ The user expects everything back. So an item without a fitting point stays in the list, with the reason.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use jiff::tz::TimeZone;
use tresor_coordinator_leader::placement::machine_of;
use tresor_coordinator_state::State;
use tresor_coordinator_state::access::Scope;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::mass_restores::MASS_ITEMS_MAX;
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, MachineId, PointId, PolicyId};
use tresor_vocabulary::targets::folder_name;
use tresor_vocabulary::values::Retirement;

use crate::error::{RequestError, found};
use crate::{convert, fields, intruder, resolve};

/// Digits of a point id that make a name unique.
const POINT_DIGITS: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChosenItem {
    pub item: ItemId,
    /// The name of its directory and of its VM.
    pub name: String,
    /// Its point, or why it has none.
    pub point: Result<PointId, String>,
    pub priority: i32,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    /// The most important first. Items of one priority keep the order of the request, or else that of their names.
    pub items: Vec<ChosenItem>,
    pub warnings: Vec<String>,
}

/// Which points an item may get.
struct Wanted<'s> {
    state: &'s State,
    at: Option<Time>,
    last_clean: bool,
    /// A caller that names items for their newest points sees by itself that one is older.
    warns_of_damage: bool,
}

impl Wanted<'_> {
    /// The item's current points within the time, damaged or not, newest first. A backup copy serves if the item has none.
    fn points(&self, item: ItemId) -> Vec<PointId> {
        let state = self.state;
        let clean = state.suspect(state.source_of(item).unwrap_or(item));
        // ◆ If the clean point is gone, no point is known to be clean. A copy has the time of its origin.
        let clean = clean
            .filter(|_| self.last_clean)
            .map(|suspect| state.rank(suspect.clean));
        let is_wanted = |id: &PointId| {
            let is_in_time = state
                .points()
                .get(id)
                .is_some_and(|row| self.at.is_none_or(|at| row.time <= at));
            state.is_current(*id) && is_in_time && clean.is_none_or(|clean| state.rank(*id) <= clean)
        };
        let own = Vec::from_iter(state.points_of(item).filter(is_wanted));
        let copies = state.copy_items_of(item).flat_map(|copy| state.points_of(copy));
        let mut points = match own.iter().any(|id| self.is_intact(*id)) {
            true => own,
            false => own.into_iter().chain(copies.filter(is_wanted)).collect(),
        };
        points.sort_by_key(|id| Reverse(state.rank(*id)));
        points
    }

    fn is_intact(&self, point: PointId) -> bool {
        self.state.points().get(&point).is_some_and(|row| !row.harmed)
    }

    fn choose(&self, item: ItemId, warnings: &mut Vec<String>) -> Result<PointId, String> {
        let points = self.points(item);
        let Some(point) = points.iter().copied().find(|id| self.is_intact(*id)) else {
            return Err(String::from(match (points.is_empty(), self.at, self.last_clean) {
                (false, ..) => "all of its recovery points are damaged; `tresor vault verify` says more",
                (true, Some(_), _) => "it has no recovery point that old",
                (true, None, true) => "it has no clean recovery point",
                (true, None, false) => "it has no recovery point",
            }));
        };
        if self.warns_of_damage && points.first() != Some(&point) {
            let (name, time) = (convert::item_name(self.state, item), time_of(self.state, point));
            warnings.push(format!(
                "{name} is restored as of {time}, because newer points are damaged"
            ));
        }
        Ok(point)
    }

    /// The instant that a point shares with the other VMs of its group.
    fn moment(&self, point: PointId) -> Option<u64> {
        let noted = self.state.notes().get(&point).map(|note| note.moment);
        let moments = noted.into_iter().chain([self.state.tag(point).lineage.moment]);
        moments.into_iter().find(|moment| *moment != 0)
    }

    /// Gives the members of a consistency group the points of their newest common instant.
    fn align(&self, group: &str, members: &mut [&mut ChosenItem], warnings: &mut Vec<String>) {
        let moments_of = |member: &&mut ChosenItem| -> Vec<(u64, PointId)> {
            let intact = self.points(member.item).into_iter().filter(|id| self.is_intact(*id));
            intact.filter_map(|id| Some((self.moment(id)?, id))).collect()
        };
        let moments = Vec::from_iter(members.iter().map(moments_of));
        let at =
            |of: &[(u64, PointId)], wanted: u64| of.iter().find(|(moment, _)| *moment == wanted).map(|(_, id)| *id);
        // A VM that has joined since has no such point, and must not hold the others back.
        let mut taking_part = moments.iter().filter(|of| !of.is_empty());
        let mut candidates = taking_part.next().into_iter().flatten();
        let common = candidates.find(|(moment, _)| taking_part.clone().all(|of| at(of, *moment).is_some()));
        let Some((moment, first)) = common else {
            warnings.push(format!(
                "the VMs of consistency group {group} have no common instant, so each gets its own point"
            ));
            return;
        };
        let mut goes_back = false;
        for (member, of) in members.iter_mut().zip(&moments) {
            match at(of, *moment) {
                Some(point) => goes_back |= std::mem::replace(&mut member.point, Ok(point)) != Ok(point),
                None => warnings.push(format!(
                    "{} has no point from an instant of its consistency group {group}",
                    member.name
                )),
            }
        }
        if goes_back {
            let time = time_of(self.state, *first);
            warnings.push(format!(
                "consistency group {group} is restored as of {time}, its last common instant; newer points exist"
            ));
        }
    }
}

fn time_of(state: &State, point: PointId) -> String {
    let row = state.points().get(&point);
    row.map(|row| format!("{:.0}", row.time.timestamp()))
        .unwrap_or_default()
}

/// The scope of the limited token or of the group with this name.
fn tenant(state: &State, name: &str) -> Result<Scope, RequestError> {
    let tokens = state
        .tokens()
        .iter()
        .filter(|(_, token)| token.name == name && !token.revoked);
    let of_tokens = tokens.filter_map(|(id, _)| Some(&state.token_access(*id)?.scope));
    let of_group = state.grants().get(&name.to_owned()).map(|grant| &grant.scope);
    let scopes = BTreeSet::from_iter(of_tokens.chain(of_group).filter(|scope| scope.is_limited()));
    match Vec::from_iter(scopes)[..] {
        [only] => Ok(only.clone()),
        [] => Err(RequestError::invalid(
            "tenant",
            "names no limited token, and no group with a limited role",
        )),
        _ => Err(RequestError::invalid(
            "tenant",
            "names several scopes; choose by vault and label instead",
        )),
    }
}

/// The items that a request names or matches, each with its point if that is named, too.
fn named_items(
    state: &State,
    request: &v1::MassRestoreRequest,
) -> Result<Vec<(ItemId, Option<PointId>)>, RequestError> {
    if request.all == (request.points.len() + request.items.len() > 0) {
        return Err(RequestError::invalid(
            "all",
            "must be set exactly if there are no points and no items",
        ));
    }
    let vault = resolve::named(&request.vault, |name| resolve::vault(state, name))?;
    let tenant = resolve::named(&request.tenant, |name| tenant(state, name))?;
    let matches = |id: ItemId| {
        state.items().get(&id).is_some_and(|item| {
            vault.is_none_or(|vault| item.spec.vault == vault)
                && request
                    .labels
                    .iter()
                    .all(|(key, value)| item.spec.labels.get(key) == Some(value))
                && tenant.as_ref().is_none_or(|scope| scope.has_item(&item.spec))
        })
    };
    let mut named = Vec::new();
    for name in &request.points {
        let point = resolve::point(state, name, &TimeZone::UTC)?;
        named.push((found(state.points().get(&point), "point", name)?.item, Some(point)));
    }
    for name in &request.items {
        named.push((resolve::item(state, name, &request.vault)?, None));
    }
    if request.all {
        // A copy serves its source, unless that is not among the items.
        let is_covered = |id: ItemId| state.source_of(id).is_some_and(matches);
        let items = state.items().iter().filter(|(id, item)| {
            let has_point = state.newest_point(**id).is_some();
            (has_point || item.protected) && !is_covered(**id)
        });
        let mut items = Vec::from_iter(items);
        items.sort_by_key(|(_, item)| &item.spec.name);
        named.extend(items.into_iter().map(|(id, _)| (*id, None)));
    }
    let mut seen = BTreeSet::new();
    named.retain(|named| matches(named.0) && seen.insert(*named));
    Ok(named)
}

/// Keeps one item for each VM that several vaults have: the one with the newest point. A duplicate VM is harmful.
fn drop_duplicate_vms(state: &State, selection: &mut Selection) {
    let machine = |item: ItemId| machine_of(state, state.source_of(item).unwrap_or(item));
    let mut newest: BTreeMap<MachineId, &ChosenItem> = BTreeMap::new();
    let rank = |chosen: &ChosenItem| chosen.point.as_ref().ok().and_then(|point| state.rank(*point));
    for chosen in &selection.items {
        if let Some(machine) = machine(chosen.item) {
            let known = newest.entry(machine).or_insert(chosen);
            *known = if rank(chosen) > rank(known) { chosen } else { known };
        }
    }
    let newest = BTreeMap::from_iter(newest.into_iter().map(|(machine, chosen)| (machine, chosen.item)));
    selection.items.retain(|chosen| {
        let stays = machine(chosen.item).is_none_or(|machine| newest[&machine] == chosen.item);
        if !stays {
            let name = &chosen.name;
            selection.warnings.push(format!(
                "item {name} is left out: another item has a newer point of the same VM"
            ));
        }
        stays
    });
}

/// Leaves out the machines that their manager had deleted by `at`, and those whose name a later machine has taken.
fn drop_deleted_machines(state: &State, at: Option<Time>, selection: &mut Selection) {
    let row_of = |chosen: &ChosenItem| state.managed(state.source_of(chosen.item).unwrap_or(chosen.item));
    let rank = |chosen: &ChosenItem| chosen.point.as_ref().ok().and_then(|point| state.rank(*point));
    let mut newest = BTreeMap::new();
    for (chosen, row) in selection
        .items
        .iter()
        .filter_map(|chosen| Some((chosen, row_of(chosen)?)))
    {
        let known = newest.entry((&row.owner, &row.name)).or_default();
        *known = rank(chosen).max(*known);
    }
    selection.items.retain(|chosen| {
        let Some(row) = row_of(chosen).filter(|row| row.retired() == Some(Retirement::Deleted)) else {
            return true;
        };
        let why = if at.is_some_and(|at| row.retired_at < at) {
            "its machine was deleted before that time"
        } else if rank(chosen) < newest[&(&row.owner, &row.name)] {
            "a later machine has its name"
        } else {
            return true;
        };
        selection
            .warnings
            .push(format!("item {} is left out: {why}", chosen.name));
        false
    });
}

/// Names can collide across vaults or after truncation. The later one then begins with its point's id.
fn make_names_unique(items: &mut [ChosenItem]) {
    let mut taken = BTreeSet::new();
    for chosen in items {
        if let Ok(point) = &chosen.point
            && !taken.insert(folder_name(&chosen.name))
        {
            chosen.name = format!("{}-{}", &point.to_string()[..POINT_DIGITS], chosen.name);
            taken.insert(folder_name(&chosen.name));
        }
    }
}

pub fn select(state: &State, request: &v1::MassRestoreRequest) -> Result<Selection, RequestError> {
    let at = resolve::named(&request.at, |text| {
        let at = fields::parse_point_time(text, &TimeZone::UTC);
        at.map(Time::from)
            .ok_or_else(|| RequestError::invalid("at", "must be a time in RFC 3339"))
    })?;
    let wanted = Wanted {
        state,
        at,
        last_clean: request.last_clean,
        warns_of_damage: request.all || at.is_some() || request.last_clean,
    };
    let named = named_items(state, request)?;
    if named.is_empty() {
        return Err(RequestError::invalid("selection", "matches no item"));
    }
    if named.len() > MASS_ITEMS_MAX {
        let rule = format!("are {}; one mass restore has at most {MASS_ITEMS_MAX}", named.len());
        return Err(RequestError::invalid("items", rule));
    }
    let original = |item: ItemId| {
        let id = state.source_of(item).unwrap_or(item);
        Some((id, state.items().get(&id)?))
    };
    let policy = |id: PolicyId| state.policies().get(&id).map(|row| &row.spec);
    let mut selection = Selection::default();
    for &(item, point) in &named {
        let point = point.map_or_else(|| wanted.choose(item, &mut selection.warnings), Ok);
        let priority = original(item).and_then(|(_, row)| policy(row.spec.policy?));
        selection.items.push(ChosenItem {
            item,
            name: convert::item_name(state, item),
            point,
            priority: priority.map_or(0, |policy| policy.priority),
        });
    }

    let mut groups: BTreeMap<PolicyId, Vec<&mut ChosenItem>> = BTreeMap::new();
    for (chosen, (_, exact)) in selection.items.iter_mut().zip(&named) {
        let group = original(chosen.item).and_then(|(id, row)| state.group_of(id, row));
        if let Some(group) = group.filter(|_| exact.is_none() && chosen.point.is_ok()) {
            groups.entry(group).or_default().push(chosen);
        }
    }
    for (group, mut members) in groups.into_iter().filter(|(_, members)| members.len() > 1) {
        let name = policy(group).map_or("", |policy| &policy.name);
        wanted.align(name, &mut members, &mut selection.warnings);
    }
    if request.all {
        drop_duplicate_vms(state, &mut selection);
        drop_deleted_machines(state, at, &mut selection);
    }
    let points = selection.items.iter().filter_map(|chosen| chosen.point.clone().ok());
    let suspect = Vec::from_iter(points.filter_map(|point| intruder::suspect_point(state, point)));
    selection.warnings.extend(suspect);
    make_names_unique(&mut selection.items);
    selection.items.sort_by_key(|chosen| Reverse(chosen.priority));
    Ok(selection)
}
