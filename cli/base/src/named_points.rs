//! Compares the points that a store lists with those that its catalogue and pack list name. ◆ One listing proves no absence.

use std::collections::BTreeSet;

use tresor_coordinator::view::catalogue;
use tresor_storage::vault::names;
use tresor_vocabulary::ids::PointId;
use tresor_worker::home::Points;

/// The points that are neither listed nor soft-deleted. A point with a damaged manifest was listed.
pub fn missing(points: &Points) -> BTreeSet<PointId> {
    let former = catalogue::decode(&points.cluster_state).ok();
    let mut named = match former.and_then(|rows| rows.state().ok()) {
        // The rows are newer than the pack list, which also names points that were given up since.
        Some(state) => {
            let rows = state.points().iter();
            let kept = rows.filter(|(_, row)| row.hidden.is_none() || row.held.is_some());
            BTreeSet::from_iter(kept.map(|(point, _)| *point))
        }
        None => BTreeSet::from_iter(points.list.iter().flat_map(|list| &list.points).copied()),
    };
    let intact = points.points.iter().map(|known| known.manifest.point);
    let damaged = points
        .damaged
        .iter()
        .filter_map(|object| names::parse_point(&object.name));
    for point in intact.chain(damaged.map(|(_, point)| point)) {
        named.remove(&point);
    }
    named
}
