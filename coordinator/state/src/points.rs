//! Recovery points: legal hold, soft delete, undelete and giving up. `leases` commits new points, and `adopt` adopts existing ones.

use std::collections::BTreeMap;

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{check_batch, check_label};
use tresor_proto::stored_texts::Hold;
use tresor_vocabulary::ids::{ItemId, PointId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};

use super::access::Scope;
use super::entry::Actor;
use super::indexes::Change::{Comes, Goes};
use super::observations::OBSERVATIONS_FORM;
use super::rows::Point;
use super::{GIVEN_UP_MAX, State};

/// The undelete period, milliseconds: seven days, so that a weekend passes before a mistake is final.
pub const UNDO_MS: i64 = 7 * 24 * 3600 * 1000;

impl State {
    fn point(&self, id: PointId) -> Result<&Point, Refusal> {
        self.points.known("point", &id)
    }

    pub(super) fn vault_of(&self, point: &Point) -> Option<VaultId> {
        self.items.get(&point.item).map(|item| item.spec.vault)
    }

    pub(super) fn change_point(&mut self, id: PointId, change: impl FnOnce(&mut Point)) {
        let Some(point) = self.points.get(&id) else {
            return;
        };
        let (vault, was_held_back) = (self.vault_of(point), point.is_held_back());
        let reason = point.held.clone();
        self.points.change(&id, change);
        if self.points.get(&id).is_some_and(|point| point.held != reason) {
            self.hold_owners.remove(&id);
        }
        let is_held_back = self.points.get(&id).is_some_and(Point::is_held_back);
        if let Some(vault) = vault {
            self.catalogue_falls_behind(vault);
            if reason.is_none() && self.points.get(&id).is_some_and(|point| point.held.is_some()) {
                self.publish_protections(vault);
            }
            if is_held_back != was_held_back {
                self.views
                    .note_held_back(if is_held_back { Comes } else { Goes }, id, vault);
            }
        }
    }

    /// ◆ A tenant changes only the holds that it has placed. A hold without a recorded owner counts as the admin's.
    pub fn check_hold_owner(&self, id: PointId, tenant: &Scope) -> Result<(), Refusal> {
        if self.point(id)?.held.is_none() || self.hold_owners.get(&id) == Some(tenant) {
            return Ok(());
        }
        Err(Refusal::denied(format!(
            "point {id} has a hold that your team did not place; only an unlimited role may change it"
        )))
    }

    /// The scope of an actor with a limited role. Earlier log versions know no owners of holds.
    fn holding_tenant(&self, actor: &Actor) -> Option<Scope> {
        let Actor::Token(token) = actor else { return None };
        let scope = &self.token_access(*token)?.scope;
        (scope.is_limited() && self.clock.form >= OBSERVATIONS_FORM).then(|| scope.clone())
    }

    pub(super) fn hold(&mut self, actor: &Actor, id: PointId, reason: &str) -> Result<Reply, Refusal> {
        check_label("reason", reason)?;
        self.point(id)?;
        let tenant = self.holding_tenant(actor);
        if let Some(tenant) = &tenant {
            self.check_hold_owner(id, tenant)?;
        }
        self.change_point(id, |point| point.held = Some(reason.into()));
        match tenant {
            Some(tenant) => self.hold_owners.insert(id, tenant),
            None => self.hold_owners.remove(&id),
        };
        Ok(Reply::Done)
    }

    pub(super) fn release(&mut self, actor: &Actor, id: PointId) -> Result<Reply, Refusal> {
        if let Some(tenant) = self.holding_tenant(actor) {
            self.check_hold_owner(id, &tenant)?;
        }
        if self.point(id)?.held.is_none() {
            return Err(Refusal::held(format!("point {id} is not held")));
        }
        // ◆ Only an accepted change ends the hold on the last clean point.
        let rest = self.is_last_clean(id).then(|| Hold::LastClean.text().into());
        if self.point(id)?.held == rest {
            return Err(Refusal::held(format!(
                "point {id} is the last clean one; `tresor item accept` releases it"
            )));
        }
        self.change_point(id, |point| point.held = rest);
        Ok(Reply::Done)
    }

    pub(super) fn hide_points(&mut self, points: &[PointId], by_retention: bool) -> Result<Reply, Refusal> {
        check_batch("points", points)?;
        let now = self.clock.now;
        if by_retention {
            self.check_expiry()?;
        } else {
            for &id in points {
                if let Some(vault) = self.vault_of(self.point(id)?).filter(|vault| self.is_standby(*vault)) {
                    self.lasting_vault(vault)?;
                }
                self.check_not_locked(id)?;
                if let Some(reason) = &self.point(id)?.held {
                    let cure = if self.is_last_clean(id) {
                        "only `tresor item accept` ends that"
                    } else {
                        "release it first"
                    };
                    let why = format!("point {id} is held ({reason}); {cure}");
                    return Err(Refusal::held(why));
                }
            }
        }
        let mut changed = 0;
        // Look up each item's newest visible point once. It stays the newest, because retention skips it.
        let mut newest = BTreeMap::new();
        for &id in points {
            let Some(point) = self.points.get(&id).filter(|point| point.hidden.is_none()) else {
                continue;
            };
            let item = point.item;
            // The proposer saw an older state, so check again. A user may have held, kept or removed the point since.
            let kept = point.held.is_some() || point.keep_until.is_some_and(|until| until > now);
            let kept = kept || self.keeps_confirmed_points(item) && !self.is_unconfirmed(id);
            if by_retention && kept {
                continue;
            }
            if by_retention && *newest.entry(item).or_insert_with(|| self.newest_point(item)) == Some(id) {
                continue;
            }
            self.change_point(id, |point| point.hidden = Some(now));
            changed += 1;
        }
        Ok(Reply::Changed(changed))
    }

    pub(super) fn show_point(&mut self, id: PointId) -> Result<Reply, Refusal> {
        if self.point(id)?.hidden.is_none() {
            return Err(Refusal::held(format!("point {id} is not removed")));
        }
        self.change_point(id, |point| point.hidden = None);
        // ◆ A new owner would purge the point, and the next catalogue of a large vault may be hours away.
        if let Some(item) = self.items.get(&self.point(id)?.item) {
            self.publish_protections(item.spec.vault);
        }
        Ok(Reply::Done)
    }

    /// The item's newest undamaged point, if it is soft-deleted and a newer visible point is damaged.
    ///
    /// ◆ Retention may have expired it before that damage was found. It is not purged until the item has a newer intact point.
    #[doc(hidden)]
    pub fn soft_deleted_fallback(&self, item: ItemId) -> Option<PointId> {
        let mut is_newer_damaged = false;
        for id in self.points_of(item) {
            let point = self.points.get(&id)?;
            match (point.harmed, point.hidden) {
                (true, hidden) => is_newer_damaged |= hidden.is_none(),
                (false, Some(_)) if is_newer_damaged => return Some(id),
                (false, Some(_)) => {}
                (false, None) => return None,
            }
        }
        None
    }

    pub(super) fn give_up_points(&mut self, points: &[PointId]) -> Result<Reply, Refusal> {
        check_batch("points", points)?;
        self.check_expiry()?;
        Refusal::check_room("points that are given up", self.given_up.len(), GIVEN_UP_MAX as u64)?;
        let now = self.clock.now;
        let mut changed = 0;
        for &id in points {
            if self.given_up.len() >= GIVEN_UP_MAX {
                break;
            }
            let Some(point) = self.points.get(&id) else {
                continue;
            };
            let waited = point.hidden.is_some_and(|hidden| now.since(hidden) >= UNDO_MS);
            // ◆ A pinned point may be soft-deleted but never given up, because a session reads it or uses it as a parent.
            let is_pinned = self.is_pinned(id) && holds(Rule::Pin);
            let may_lack_hold = self
                .vault_of(point)
                .is_some_and(|vault| self.unaccounted.contains(&vault));
            if !waited || point.held.is_some() || is_pinned || may_lack_hold {
                continue;
            }
            self.give_up(id);
            changed += 1;
        }
        Ok(Reply::Changed(changed))
    }

    pub(super) fn check_expiry(&self) -> Result<(), Refusal> {
        if self.clock.expiry_stopped.is_some() {
            let why = "the clock has stepped: nothing expires until a person confirms it";
            return Err(Refusal::held(why));
        }
        Ok(())
    }

    pub(super) fn drop_point(&mut self, id: PointId) {
        if let Some(point) = self.points.remove(&id) {
            let vault = self.vault_of(&point);
            self.views.note_point(Goes, id, &point, vault);
            self.notes.remove(&id);
            self.origins.remove(&id);
            self.tags.remove(&id);
            self.manual.remove(&id);
            self.unconfirmed_points.remove(&id);
            self.hold_owners.remove(&id);
            self.point_locks.remove(&id);
            if let Some(vault) = vault {
                self.left_out.remove(&(vault, id));
            }
            self.end_readers_of(id);
        }
    }

    pub(super) fn enter_point(&mut self, id: PointId, point: Point) {
        let vault = self.vault_of(&point);
        self.views.note_point(Comes, id, &point, vault);
        self.points.insert(id, point);
        if let Some(vault) = vault {
            self.marks_fall_behind(vault);
        }
    }
}
