//! Shows, holds, removes and undeletes recovery points.

use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, CommandKind as Kind};
use tresor_coordinator_state::entry::{Actor, Time};
use tresor_coordinator_state::observations::OBSERVATIONS_FORM;
use tresor_coordinator_view::error::found;
use tresor_coordinator_view::scope::has_item;
use tresor_coordinator_view::{RequestError, convert, resolve};
use tresor_proto::stored_texts::Hold;
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, PointId};

use crate::rpc::caller::Caller;
use crate::rpc::context::{Services, changed};
use crate::rpc::page::Page;
use crate::rpc::refused::{Answer, Refused};

/// The page cursor for points: by item name, then newest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PointCursor {
    name: String,
    item: ItemId,
    time: Time,
    point: PointId,
}

/// Resolves a point name. Times without a zone are UTC, like all times on the wire.
pub(super) fn point_named(state: &State, name: &str) -> Result<PointId, RequestError> {
    resolve::point(state, name, &TimeZone::UTC)
}

impl Services {
    pub(crate) async fn get_point(&self, _: &Caller, message: v1::GetPointRequest) -> Answer<v1::Point> {
        self.look(|state| point_message(state, point_named(state, &message.name)?))
            .await
    }

    /// Lists the points of one item, or of all items by name, newest first.
    pub(crate) async fn list_points(
        &self,
        caller: &Caller,
        message: v1::ListPointsRequest,
    ) -> Answer<v1::ListPointsResponse> {
        let filters = (&message.item, &message.vault, message.hidden);
        let page = Page::<PointCursor>::read("points", &filters, message.page_size, &message.page_token)?;
        self.look(|state| {
            let of = resolve::named(&message.vault, |name| resolve::vault(state, name))?;
            let only = resolve::named(&message.item, |name| resolve::item(state, name, &message.vault))?;
            let after = page.after.as_ref();
            let items: Box<dyn Iterator<Item = ItemId>> = match only {
                Some(item) => Box::new(std::iter::once(item)),
                None => {
                    let (name, first) = after.map_or(("", ItemId([0; 16])), |after| (&after.name, after.item));
                    Box::new(state.items_by_name_from(name, first).map(|(_, id)| id))
                }
            };
            let in_vault = |item| {
                let row = state.items().get(&item);
                of.is_none_or(|of| row.is_some_and(|item| item.spec.vault == of))
            };
            let items = items.filter(|item| has_item(state, &caller.scope, *item));
            let rows: Box<dyn Iterator<Item = _>> = match only {
                Some(item) if message.with_copies && state.copy_items_of(item).next().is_some() => {
                    let copies = state
                        .copy_items_of(item)
                        .filter(|copy| has_item(state, &caller.scope, *copy));
                    Box::new(merged_rows(state, items.chain(copies), after).into_iter())
                }
                _ => Box::new(items.flat_map(|item| rows_of(state, item, after, in_vault(item)))),
            };
            let (points, next_page_token) = page.fill(rows, |_, row| {
                // An item without matching points also counts as a row, because each page scans a limited number of rows.
                let id = row?;
                let point = state.points().get(&id)?;
                let shown = point.hidden.is_none() || message.hidden;
                shown.then(|| convert::point(state, id, point))
            });
            Ok(v1::ListPointsResponse {
                points,
                next_page_token,
            })
        })
        .await
    }

    /// Puts a point under legal hold, which overrides retention.
    pub(crate) async fn hold_point(&self, caller: &Caller, message: v1::HoldPointRequest) -> Answer<v1::Point> {
        // ◆ A row knows the cluster's own holds only by their text, and the cluster releases some of them by itself.
        if !matches!(Hold::of(&message.reason), Hold::Person(_)) {
            return Err(Refused::invalid(
                "reason",
                "is reserved for holds that Tresor places; use other words",
            ));
        }
        if caller.scope.is_limited() && self.handle.read(|state| state.marks().form) < OBSERVATIONS_FORM {
            // Only this log version records the owner. During a rolling upgrade, the hold counts as the admin's.
            let raise = Command::RaiseVersion { to: OBSERVATIONS_FORM };
            self.handle.change_if_due(Actor::Cluster, raise).await?;
        }
        let reason = message.reason;
        let hold = |point| Command::Hold { point, reason };
        self.change_point(caller, Kind::Hold, &message.idempotency_key, &message.name, hold)
            .await
    }

    pub(crate) async fn release_point(&self, caller: &Caller, message: v1::ReleasePointRequest) -> Answer<v1::Point> {
        let release = |point| Command::Release { point };
        self.change_point(caller, Kind::Release, &message.idempotency_key, &message.name, release)
            .await
    }

    /// Soft-deletes a point. It can be undeleted for a while.
    pub(crate) async fn remove_point(&self, caller: &Caller, message: v1::RemovePointRequest) -> Answer<v1::Point> {
        if message.forget {
            return self.forget_point(caller, message).await;
        }
        let hide = |point| Command::HidePoints {
            points: vec![point],
            by_retention: false,
        };
        self.change_point(caller, Kind::HidePoints, &message.idempotency_key, &message.name, hide)
            .await
    }

    /// Gives up a point permanently, so that its data is deleted soon. Returns the point as it was.
    async fn forget_point(&self, caller: &Caller, message: v1::RemovePointRequest) -> Answer<v1::Point> {
        let mut was = None;
        let forget = |state: &State| -> Answer<Command> {
            let point = point_named(state, &message.name)?;
            let row = found(state.points().get(&point), "point", point)?;
            let item = found(state.items().get(&row.item), "item", row.item)?;
            was = Some(convert::point(state, point, row));
            Ok(Command::ForgetPoints {
                vault: item.spec.vault,
                points: vec![point],
            })
        };
        let made = self.change(caller, Kind::ForgetPoints, &message.idempotency_key, forget);
        let id = changed!(Point, made.await?)?;
        // On a retry, only the point's id is known.
        Ok(was.unwrap_or_else(|| v1::Point {
            id: id.to_string(),
            ..v1::Point::default()
        }))
    }

    pub(crate) async fn undelete_point(&self, caller: &Caller, message: v1::UndeletePointRequest) -> Answer<v1::Point> {
        let show = |point| Command::ShowPoint { point };
        self.change_point(caller, Kind::ShowPoint, &message.idempotency_key, &message.name, show)
            .await
    }

    async fn change_point(
        &self,
        caller: &Caller,
        kind: Kind,
        key: &[u8],
        name: &str,
        command: impl FnOnce(PointId) -> Command,
    ) -> Answer<v1::Point> {
        let made = self
            .change(caller, kind, key, |state| Ok(command(point_named(state, name)?)))
            .await?;
        let id = changed!(Point, made)?;
        self.handle.read(|state| point_message(state, id))
    }
}

fn point_message(state: &State, id: PointId) -> Answer<v1::Point> {
    let row = found(state.points().get(&id), "point", id)?;
    Ok(convert::point(state, id, row))
}

/// The points of several items after the cursor, as one history.
fn merged_rows(
    state: &State,
    items: impl Iterator<Item = ItemId>,
    after: Option<&PointCursor>,
) -> Vec<(PointCursor, Option<PointId>)> {
    // A point comes before its copies.
    let order = |key: &PointCursor| {
        (
            std::cmp::Reverse(key.time),
            state.copy_link(key.item).is_some(),
            key.point,
        )
    };
    let mut rows = Vec::from_iter(items.flat_map(|item| rows_of(state, item, None, true)));
    rows.retain(|(key, _)| after.is_none_or(|after| order(key) > order(after)));
    rows.sort_by_key(|(key, _)| order(key));
    rows
}

/// An item's points after the cursor, or all if the cursor is in another item. An item without points to show yields one row without a point.
fn rows_of<'s>(
    state: &'s State,
    item: ItemId,
    after: Option<&PointCursor>,
    wanted: bool,
) -> impl Iterator<Item = (PointCursor, Option<PointId>)> + use<'s> {
    let after = after
        .filter(|after| after.item == item)
        .map(|after| (after.time, after.point));
    let (time, first) = after.unwrap_or((Time(i64::MAX), PointId([255; 16])));
    let name = convert::item_name(state, item);
    let key = move |time: Time, point: PointId| PointCursor {
        name: name.clone(),
        item,
        time,
        point,
    };
    let mut points = state
        .points_up_to(item, time, first)
        .filter(move |point| after.is_none_or(|(_, last)| *point != last))
        .take(if wanted { usize::MAX } else { 0 })
        .peekable();
    // The token points behind this item's last row, so the next page continues with the next item.
    let none = (points.peek().is_none() && after.is_none()).then(|| (key(Time(i64::MIN), PointId([0; 16])), None));
    let rows = points.filter_map(move |id| Some((key(state.points().get(&id)?.time, id), Some(id))));
    none.into_iter().chain(rows)
}
