//! Backups and backup copies that have stored packs, but no point yet. Garbage collection spares these packs for the next attempt.
//!
//! No safety decision rests on this. A spared pack is an ordinary good one, and a lost row only costs another upload.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, SessionId, VaultId};

use super::State;
use super::command::{SweepKind, SweepSpec, Work};
use super::entry::Time;
use super::tagged::Tagged;

/// How long the packs stay after the last attempt that stored data, in milliseconds.
pub const SPARED_MS: i64 = 14 * 24 * 3600 * 1000;
/// An attempt that has stored less has not filled a pack, so it leaves nothing behind.
const STORED_MIN: u64 = 30 << 20;
/// A worker's count includes the pack that it still fills or uploads, which an interruption loses.
const OPEN_PACK: u64 = 32 << 20;
/// How often the log gets the progress of a running attempt, in milliseconds.
const PROGRESS_EVERY_MS: i64 = 10 * 60 * 1000;
/// The most attempts of one item whose packs are spared. The oldest gives way.
const SESSIONS_MAX: usize = 256;

/// What a worker has reported about an attempt, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AttemptProgress {
    pub done: u64,
    pub total: u64,
    pub stored: u64,
}

impl AttemptProgress {
    /// About what the store has of an interrupted attempt. The next pack list corrects a quota's use.
    fn bytes_left_in_store(self) -> u64 {
        self.stored.saturating_sub(OPEN_PACK)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnfinishedBackup {
    /// The attempts that have stored data, oldest first.
    pub sessions: Vec<SessionId>,
    /// When the last of them did so.
    pub stored_at: Time,
    /// The bytes that all but the last have stored.
    stored_before: u64,
    pub last: AttemptProgress,
    /// For a backup copy: the original item. The copy item exists only with its first point.
    pub source: Option<ItemId>,
}

impl UnfinishedBackup {
    pub fn bytes_stored(&self) -> u64 {
        self.stored_before.saturating_add(self.last.bytes_left_in_store())
    }

    pub fn spared_until(&self) -> Time {
        self.stored_at.plus(SPARED_MS)
    }

    fn add(&mut self, session: SessionId, progress: AttemptProgress, now: Time) {
        if self.sessions.last() != Some(&session) {
            self.stored_before = self.bytes_stored();
            self.sessions.push(session);
            self.sessions.drain(..self.sessions.len().saturating_sub(SESSIONS_MAX));
        }
        (self.last, self.stored_at) = (progress, now);
    }
}

impl State {
    pub fn unfinished_backups(&self) -> impl Iterator<Item = (VaultId, ItemId, &UnfinishedBackup)> {
        let rows = self.unfinished_backups.iter();
        rows.map(|((vault, item), row)| (*vault, *item, &row.0))
    }

    fn unfinished_in(&self, vault: VaultId) -> impl Iterator<Item = (ItemId, &UnfinishedBackup)> {
        let keys = (vault, ItemId([0; 16]))..=(vault, ItemId([u8::MAX; 16]));
        let rows = self.unfinished_backups.range(keys);
        rows.map(|((_, item), row)| (*item, &row.0))
    }

    /// Whether the log needs this progress of a running attempt. `is_last` says that the attempt ends without a point.
    pub fn needs_progress(
        &self,
        (id, epoch): (JobId, Epoch),
        progress: AttemptProgress,
        is_last: bool,
        now: Time,
    ) -> bool {
        let Ok((job, attempt)) = self.attempt(id, epoch) else {
            return false;
        };
        let is_outdated = |item: &ItemId| {
            let row = self.unfinished_backups.get(&(job.spec.vault, *item));
            let known = row.filter(|row| row.sessions.last() == Some(&attempt.session));
            known.is_none_or(|row| {
                row.last.stored < progress.stored && (is_last || now.since(row.stored_at) >= PROGRESS_EVERY_MS)
            })
        };
        self.has_damage_tables() && progress.stored >= STORED_MIN && job.spec.work.items().iter().any(is_outdated)
    }

    pub(crate) fn note_progress(
        &mut self,
        id: JobId,
        epoch: Epoch,
        progress: AttemptProgress,
    ) -> Result<Reply, Refusal> {
        let (job, attempt) = self.attempt(id, epoch)?;
        let (vault, session, now) = (job.spec.vault, attempt.session, self.clock.now);
        let source = match &job.spec.work {
            Work::BackupCopy(copy) => Some(copy.source),
            _ => None,
        };
        for item in job.spec.work.items().to_vec() {
            let Tagged(mut row) = self.unfinished_backups.remove(&(vault, item)).unwrap_or_default();
            row.add(session, progress, now);
            row.source = source;
            self.unfinished_backups.insert((vault, item), Tagged(row));
        }
        Ok(Reply::Done)
    }

    /// Counts what an attempt without a point has stored towards its vault's quota. The next attempt uploads only the rest.
    pub(crate) fn count_unfinished_upload(&mut self, vault: VaultId, items: &[ItemId], session: SessionId) {
        let mut rows = items
            .iter()
            .filter_map(|item| self.unfinished_backups.get(&(vault, *item)));
        let row = rows.find(|row| row.sessions.last() == Some(&session));
        let counts = Counts {
            bytes_stored: row.map_or(0, |row| row.last.bytes_left_in_store()),
            ..Counts::default()
        };
        self.add_stored(vault, counts);
    }

    /// Whether a vault needs the space of all its unfinished backups. A purged point may also have data in their packs.
    fn needs_space(&self, vault: VaultId) -> bool {
        let is_at_quota = self.quota(vault).is_some_and(|(quota, used)| used >= quota);
        is_at_quota || self.forgotten.values().any(|purge| purge.vault == vault)
    }

    /// Whether the next run in a vault gives the packs of an unfinished backup up.
    pub fn has_packs_to_give_up(&self, vault: VaultId, now: Time) -> bool {
        let mut rows = self.unfinished_in(vault);
        rows.any(|(_, row)| row.spared_until() <= now || self.needs_space(vault))
    }

    /// The sessions whose packs a run spares. A dry run predicts `sweep --now`, which spares none.
    pub(crate) fn spared_sessions(&self, vault: VaultId, spec: &SweepSpec) -> BTreeSet<SessionId> {
        let rows = self.unfinished_in(vault).filter(|_| spec.kind == SweepKind::Daily);
        rows.flat_map(|(_, row)| row.sessions.iter().copied()).collect()
    }

    /// Forgets the unfinished backups that a beginning run does not spare.
    pub(crate) fn give_unfinished_up(&mut self, vault: VaultId, spec: &SweepSpec) {
        let (spares, now) = (spec.kind == SweepKind::Daily && !spec.is_urgent, self.clock.now);
        let spares = spares && !self.needs_space(vault);
        if spec.kind != SweepKind::Dry {
            self.keep_unfinished(vault, |row| spares && row.spared_until() > now);
        }
    }

    pub(crate) fn keep_unfinished(&mut self, vault: VaultId, is_kept: impl Fn(&UnfinishedBackup) -> bool) {
        let rows = self.unfinished_in(vault).filter(|(_, row)| !is_kept(row));
        for item in Vec::from_iter(rows.map(|(item, _)| item)) {
            self.unfinished_backups.remove(&(vault, item));
        }
    }
}
