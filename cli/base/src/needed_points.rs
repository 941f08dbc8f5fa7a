//! Chooses the few manifests that decide which point a name means. The catalogue's rows say which these are. Pure.
//!
//! ◆ The rows only narrow the search. Every manifest that they do not know is read, because it may be the item's newest.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use jiff::tz::TimeZone;
use tresor_coordinator::state::State;
use tresor_coordinator::state::entry::Time;
use tresor_coordinator::view::catalogue;
use tresor_coordinator::view::fields::parse_moment;
use tresor_vocabulary::ids::{ItemId, PointId};

/// The points that are read on each side of a wanted time. A row's time may differ a little from its manifest's.
const NEIGHBOURS: usize = 2;

/// The points among the `listed` ones that `text` needs. `None` if all must be read.
pub(crate) fn needed(
    cluster_state: &[u8],
    listed: &BTreeSet<PointId>,
    text: &str,
    zone: &TimeZone,
) -> Option<BTreeSet<PointId>> {
    let state = catalogue::decode(cluster_state).ok()?.state().ok()?;
    let mut kept = state
        .points()
        .iter()
        .filter(|(_, row)| row.hidden.is_none() || row.held.is_some());
    // The full read lists the store again, and warns.
    if kept.any(|(point, _)| !listed.contains(point)) {
        return None;
    }
    let is_known = |point: &PointId| state.points().contains(point) || state.given_up().contains(point);
    let mut needed = BTreeSet::from_iter(listed.iter().copied().filter(|point| !is_known(point)));

    let by_id = Vec::from_iter(
        listed
            .iter()
            .copied()
            .filter(|point| point.to_string().starts_with(text)),
    );
    let at = text
        .rsplit_once('@')
        .and_then(|(name, time)| Some((name, Time::from(parse_moment(time, zone)?))));
    let mut items =
        BTreeSet::from_iter(items_named(&state, text).chain(at.iter().flat_map(|(name, _)| items_named(&state, name))));
    items.extend(by_id.iter().filter_map(|point| Some(state.points().get(point)?.item)));
    for item in items {
        needed.extend(deciding_points(&state, item, at.map(|(_, time)| time)));
    }
    needed.extend(by_id);
    Some(needed)
}

fn items_named<'s>(state: &'s State, name: &'s str) -> impl Iterator<Item = ItemId> + 's {
    state.items_named(name).chain(name.parse().ok())
}

/// An item's newest points, those around `at`, and the held ones. One of these may be the last clean point.
fn deciding_points(state: &State, item: ItemId, at: Option<Time>) -> Vec<PointId> {
    let rows = state
        .points_of(item)
        .filter_map(|point| Some((point, state.points().get(&point)?)));
    let mut rows = Vec::from_iter(rows.filter(|(_, row)| row.hidden.is_none()));
    rows.sort_by_key(|(point, _)| Reverse(state.rank(*point)));
    let wanted = at.map_or(0, |at| {
        rows.iter().position(|(_, row)| row.time <= at).unwrap_or(rows.len())
    });
    // Manifests have whole seconds, so the later points of the wanted second count, too.
    let is_tied = |time: Time| at.is_some_and(|at| time.0.div_euclid(1000) == at.0.div_euclid(1000));
    let deciding = rows.iter().enumerate().filter(|(place, (_, row))| {
        *place < NEIGHBOURS
            || (wanted.saturating_sub(NEIGHBOURS)..wanted + NEIGHBOURS).contains(place)
            || is_tied(row.time)
            || row.held.is_some()
    });
    deciding.map(|(_, (point, _))| *point).collect()
}
