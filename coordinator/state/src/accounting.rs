//! What a vault's catalogue or pack list names, and its new owner has not found.
//!
//! ◆ One listing or one 404 proves nothing. So nothing is deleted, and no protection ends, until each point is found or accepted as lost.
//! Backups, restores and failovers do not wait for that.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{check_count, check_label};
use tresor_vocabulary::ids::{PointId, VaultId};

use crate::State;
use crate::protections::Carried;
use crate::tagged::Tagged;

/// The points that are named. With their protections they fit into one log entry.
pub const MISSING_MAX: usize = 500;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Unaccounted {
    pub points: Vec<MissingPoint>,
    /// More points are missing, or the newest catalogue is damaged. Only a user can end that.
    pub is_incomplete: bool,
    /// The store was removed from its vault, which went on at this URL.
    pub successor: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingPoint {
    pub point: PointId,
    /// The reason for its hold.
    #[serde(default)]
    pub held: Option<String>,
    #[serde(default)]
    pub protections: Vec<Carried>,
}

impl Unaccounted {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl State {
    #[doc(hidden)]
    pub fn unaccounted(&self, id: VaultId) -> Option<&Unaccounted> {
        self.unaccounted.get(&id).map(|row| &row.0)
    }

    pub(crate) fn check_accounted(&self, id: VaultId) -> Result<(), Refusal> {
        match self.vaults.get(&id).filter(|_| self.unaccounted.contains(&id)) {
            Some(vault) => Err(Refusal::held(format!(
                "the takeover has not found all of the vault, so nothing is deleted; `tresor vault accept-loss {}` says more",
                vault.spec.name
            ))),
            None => Ok(()),
        }
    }

    pub(crate) fn note_unaccounted(&mut self, id: VaultId, found: &Unaccounted) -> Result<Reply, Refusal> {
        self.readable_vault(id)?;
        check_count("points", found.points.len(), MISSING_MAX)?;
        found
            .points
            .iter()
            .flat_map(|missing| &missing.held)
            .try_for_each(|reason| check_label("reason", reason))?;
        self.unaccounted.insert(id, Tagged(found.clone()));
        // ◆ Without the newest catalogue, the pack list is unknown, too. The index may then name packs that the former owner has deleted.
        if found.is_incomplete {
            self.note_rollback(id);
        }
        self.account_for_adopted(id);
        Ok(Reply::Done)
    }

    /// ◆ A missing point gets its protections back in the entry that adopts it.
    pub(crate) fn account_for_adopted(&mut self, id: VaultId) {
        let Some(mut row) = self.unaccounted.remove(&id) else {
            return;
        };
        let found = Vec::from_iter(
            row.points
                .extract_if(.., |missing| self.points.contains(&missing.point)),
        );
        for MissingPoint {
            point,
            held,
            protections,
        } in found
        {
            self.change_point(point, |row| row.held = row.held.take().or(held.map(Into::into)));
            // An invalid record must not keep the point out.
            let _ = self.inherit(id, &protections);
        }
        if !row.is_empty() {
            self.unaccounted.insert(id, row);
        }
    }
}
