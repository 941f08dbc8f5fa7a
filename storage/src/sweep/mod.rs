//! Garbage collection: frees the data that no recovery point needs, while backups and restores run.
//!
//! A run (a "cycle") marks the live data, and writes a **pack list** that calls each pack good, condemned (`Struck`) or gone. Indexes answer only
//! with good packs. So no new backup can refer to a condemned pack, and it can be deleted when all older backups have ended. Its live pieces are
//! moved first, and an object in `moved/` records their new locations. "Begin" is the log entry that starts a run.
//!
//! Read `list`, then `plan`, which decides, then `moved`. `mark` walks recipes, and `marked` holds the marks. `step_result` has the step results that
//! the jobs of a run exchange, since they may run on several workers.

mod absences;
mod forgotten;
mod list;
mod mark;
mod marked;
mod moved;
mod moved_places;
mod names;
mod plan;
#[doc(hidden)]
pub mod shares;
mod spill;
mod step_result;
#[cfg(test)]
pub(crate) mod test_vault;

use std::collections::BTreeSet;

use bytes::Bytes;
use tresor_vocabulary::ids::SessionId;
use tresor_vocabulary::rule::{Rule, holds};

use crate::backend::BackendError;
use crate::bounds::SMALL_OBJECT_MAX;
use crate::error::{ErrorContext, FormatError, Result};
use crate::ids::Writer;
use crate::seal::{ObjectHeader, ObjectKind, open_object, seal_object};
use crate::vault::{Vault, VaultError};

pub use absences::ExpectedAbsences;
pub(crate) use list::check_head;
pub use list::{List, PackStatus, put_list, read_list};
pub use mark::{MarkOptions, Marker};
pub use marked::MarkSet;
pub use moved::{Moved, put_moved, read_moved};
pub use moved_places::RelocationResolver;
pub use names::{VaultListing, read_names};
pub use plan::{CondemnedTotals, ListNumbers, PlanInput, PlannedList, plan_list, plan_moves};
#[doc(hidden)]
pub use plan::{RepackLimits, plan_list_within};
pub use step_result::{
    FrameNeeds, KEPT_MAX, PAPER_TARGET, PackNeeds, PlaceRanges, StepResult, StepResultWriter, read_papers,
};

#[doc(hidden)]
pub use crate::released::sweep::*;

/// Whether open sessions and the grace period allow deleting a condemned pack. The caller has checked that all its live data, if any, was moved.
///
/// `struck` is the log index at which the pack was condemned. `open` are the writing sessions that were open at Begin.
/// `ripe` is the log index of the newest condemnation whose grace period has passed.
///
/// ◆ An index may have pointed older sessions to the pack. So every session that opened before the condemnation must have ended at Begin.
pub fn may_go(struck: u64, ripe: u64, open: &BTreeSet<SessionId>) -> bool {
    let has_waited = open.first().is_none_or(|oldest| oldest.0 > struck) || !holds(Rule::Wait);
    // 0 means that the list being planned condemns the pack.
    struck != 0 && struck <= ripe && has_waited
}

/// Seals and uploads an object, and returns its length. An existing object with the same plaintext comes from an earlier try of this attempt.
async fn put(vault: &Vault, kind: ObjectKind, writer: Writer, seq: u32, name: &str, plain: &[u8]) -> Result<u64> {
    let sealed = seal_object(&vault.keyring, kind, vault.id, writer, seq, name, plain)?;
    let length = sealed.len() as u64;
    match vault.backend.create(name, &[sealed]).await {
        Ok(()) => Ok(length),
        Err(BackendError::Exists(..)) => {
            let there = vault.main_store().read(name, SMALL_OBJECT_MAX).await;
            let there = there.doing(|| format!("compare {name}"))?;
            let opened = open_object(&vault.keyring, kind, vault.id, name, &there);
            let (_, there) = opened.doing(|| format!("compare {name}"))?;
            match there == plain {
                true => Ok(length),
                false => Err(VaultError::Collision(name.to_owned()).into()),
            }
        }
        Err(error) => Err(error).doing(|| format!("write {name}")),
    }
}

async fn read(vault: &Vault, kind: ObjectKind, name: &str) -> Result<(ObjectHeader, Vec<u8>)> {
    let open = |bytes: &Bytes| open_object(&vault.keyring, kind, vault.id, name, bytes);
    let read = vault.read_small(name, SMALL_OBJECT_MAX, open).await;
    read.doing(|| format!("read {name}"))
}

/// Refuses trailing bytes.
fn finished(rest: &[u8], what: &'static str) -> Result<(), FormatError> {
    match rest.is_empty() {
        true => Ok(()),
        false => Err(FormatError::Malformed(what, "bytes behind its end")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pack_waits_for_older_sessions_and_for_people() {
        let open = |sessions: &[u64]| sessions.iter().copied().map(SessionId).collect::<BTreeSet<_>>();
        assert!(may_go(10, 10, &open(&[])));
        assert!(may_go(10, u64::MAX, &open(&[11, 12])));
        assert!(!may_go(10, u64::MAX, &open(&[9, 12])), "it opened before the strike");
        assert!(!may_go(10, 9, &open(&[])), "people still have time");
        assert!(!may_go(0, u64::MAX, &open(&[])), "this list strikes it");
    }
}
