//! Keeps the protections of a removed vault, until this cluster takes the vault over again.
//!
//! ◆ A cluster without its claim writes no catalogue, and a rollback may have taken the last ones unnoticed.
//! The cure is a removal and a takeover. Without these rows, retention would then remove held points.

use serde::{Deserialize, Serialize};
use tresor_proto::stored_texts::Hold;
use tresor_vocabulary::ids::{PointId, VaultId};

use crate::protections::Carried;
use crate::rows::VaultState;
use crate::tagged::Tagged;
use crate::{BATCH_MAX, State};

/// Keeps a vault's row small, even if all its items are suspect.
const VAULT_RECORDS_MAX: usize = 1000;

/// The protections of a whole vault.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FormerVault {
    /// The highest claim that this cluster may have left in the vault.
    claim: u64,
    records: Vec<Carried>,
}

/// The protections of one point.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FormerPoint {
    /// The reason for the point's hold.
    held: Option<String>,
    was_visible: bool,
    records: Vec<Carried>,
}

impl FormerPoint {
    /// Adds what an earlier removal has kept, because the takeover since may have failed.
    fn merged_with(mut self, earlier: Option<Tagged<Self>>) -> Tagged<Self> {
        let Tagged(earlier) = earlier.unwrap_or_default();
        self.held = stronger_hold(self.held, earlier.held);
        self.was_visible |= earlier.was_visible;
        self.records.retain(|record| !earlier.records.contains(record));
        self.records.splice(..0, earlier.records);
        Tagged(self)
    }
}

/// A point has one hold. ◆ A person's hold replaces an automatic one, which may end without anybody's decision on that point.
fn stronger_hold(present: Option<String>, former: Option<String>) -> Option<String> {
    let is_personal = |reason: &Option<String>| matches!(reason.as_deref().map(Hold::of), Some(Hold::Person(_)));
    match present.is_none() || is_personal(&former) && !is_personal(&present) {
        true => former,
        false => present,
    }
}

impl State {
    /// Runs in the entry that begins the vault's removal, while all its rows exist.
    pub(crate) fn keep_former_protections(&mut self, vault: VaultId) {
        match self.vaults.get(&vault).map(|row| &row.state) {
            Some(VaultState::Claiming | VaultState::Ready(_)) if self.has_damage_tables() => {
                self.keep_point_protections(vault);
                self.keep_vault_protections(vault);
            }
            Some(VaultState::Deleting { .. }) => {
                self.former_points.retain(|(of, _), _| *of != vault);
                self.former_vaults.remove(&vault);
            }
            _ => {}
        }
    }

    fn keep_point_protections(&mut self, vault: VaultId) {
        let points = self.items_of(vault).flat_map(|item| self.points_of(item));
        let points = Vec::from_iter(points.filter_map(|point| Some((point, self.protections_of_point(point)?))));
        for (point, former) in points {
            let earlier = self.former_points.remove(&(vault, point));
            self.former_points.insert((vault, point), former.merged_with(earlier));
        }
    }

    fn protections_of_point(&self, point: PointId) -> Option<FormerPoint> {
        let row = self.points.get(&point)?;
        let mut records = Vec::new();
        if let Some(until) = row.keep_until.filter(|until| *until > self.clock.now) {
            records.push(Carried::KeepUntil(point, until));
        }
        for (url, until) in self.point_locks.get(&point).into_iter().flatten() {
            if *until > self.clock.now {
                records.push(Carried::PointLock(point, url.clone(), *until));
            }
        }
        // The failover's run goes with the vault, so no commit would release its hold.
        let held = row.held.as_deref().filter(|reason| Hold::of(reason) != Hold::Failover);
        let held = held.map(String::from);
        (held.is_some() || !records.is_empty()).then_some(FormerPoint {
            held,
            was_visible: row.hidden.is_none(),
            records,
        })
    }

    /// A vault that is still claiming has not got its former row back, so that row stays.
    fn keep_vault_protections(&mut self, vault: VaultId) {
        let Some(claim) = self.ready_claim(vault) else { return };
        let mut records = self.carried(vault, &[]);
        records.retain(|record| {
            matches!(
                record,
                Carried::StoreLock(..) | Carried::Quota(_) | Carried::StorageClass(..) | Carried::SuspectMark(..)
            )
        });
        records.truncate(VAULT_RECORDS_MAX);
        if !records.is_empty() {
            self.former_vaults.insert(vault, Tagged(FormerVault { claim, records }));
        }
    }

    /// Each attempt of a takeover writes the next claim.
    /// A worker withdraws it before it reports a failure, but a silent one leaves it behind.
    pub(crate) fn note_abandoned_claim(&mut self, vault: VaultId) {
        self.former_vaults
            .change(&vault, |Tagged(row)| row.claim = row.claim.saturating_add(1));
    }

    /// The number of the claim that counts.
    fn ready_claim(&self, vault: VaultId) -> Option<u64> {
        match self.vaults.get(&vault)?.state {
            VaultState::Ready(claim) => Some(claim.n),
            _ => None,
        }
    }

    /// Adds the former protections to those from the catalogue.
    ///
    /// ◆ Runs in the entry in which a claim begins to count, and in each later one that adopts points. Nothing is purged before that.
    pub(crate) fn restore_former_protections(&mut self, vault: VaultId) {
        let Some(claim) = self.ready_claim(vault) else { return };
        let rows = (vault, PointId([0; 16]))..=(vault, PointId([u8::MAX; 16]));
        let points = self.former_points.range(rows).map(|((_, point), _)| *point);
        for point in Vec::from_iter(points.filter(|point| self.point_in(vault, *point).is_some())) {
            let Tagged(former) = self.former_points.remove(&(vault, point)).unwrap_or_default();
            self.change_point(point, |row| {
                row.held = stronger_hold(row.held.take().map(String::from), former.held).map(Into::into);
                // An older catalogue may list it as removed, and a keep-until date does not stop a purge.
                row.hidden = row.hidden.filter(|_| !former.was_visible);
            });
            self.restore_records(vault, &former.records);
        }
        // A higher claim shows another owner in between. It may have ended a store lock, and nobody can undo one that comes back.
        if let Some(Tagged(former)) = self.former_vaults.remove(&vault)
            && claim <= former.claim.saturating_add(1)
        {
            self.restore_records(vault, &former.records);
        }
    }

    fn restore_records(&mut self, vault: VaultId, records: &[Carried]) {
        for batch in records.chunks(BATCH_MAX) {
            // The vault is ready, and this state has checked each record before.
            let _ = self.inherit(vault, batch);
        }
        self.publish_protections(vault);
    }
}
