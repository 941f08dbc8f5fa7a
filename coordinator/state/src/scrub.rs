//! The scrub: each scheduled verify also reads a share of its store. The share is the time since the last scrub, divided by a period.

use serde::{Deserialize, Serialize};
use tresor_proto::v1;
use tresor_vocabulary::ids::VaultId;

use crate::State;
use crate::entry::Time;
use crate::stores::READ_EVERY;

/// A vault's only bucket bills its reads, so a month reads 0.5 % of its packs.
const BUCKET_PERIOD: i64 = 200 * READ_EVERY;

/// The progress of a store's scrub.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Scrub {
    /// The start of the current pass.
    pub since: Option<Time>,
    /// The end of the last share.
    pub until: Option<Time>,
    /// The pack period of the current pass, milliseconds.
    pub period: i64,
    pub bytes: u64,
    /// When a pass was last completed.
    pub completed: Option<Time>,
}

impl Scrub {
    /// The share of all packs that the current pass has read.
    pub fn millionths(self) -> u32 {
        let covered = self
            .until
            .zip(self.since)
            .map_or(0, |(until, since)| until.since(since));
        let share = (i128::from(covered) * 1_000_000).checked_div(self.period.into());
        share.and_then(|share| share.try_into().ok()).unwrap_or(0)
    }

    /// A pass that starts at `began`, after all packs were read.
    pub(crate) fn restarted(began: Time) -> Self {
        Self {
            since: Some(began),
            until: Some(began),
            completed: Some(began),
            ..Self::default()
        }
    }

    pub(crate) fn after(mut self, share: v1::ScrubShare, bytes: u64) -> Self {
        // Another period makes other packs due, so the pass begins again.
        if self.period != share.pack_period_ms || self.since.is_none() {
            (self.since, self.period, self.bytes) = (Some(Time(share.from_ms)), share.pack_period_ms, 0);
        }
        (self.until, self.bytes) = (Some(Time(share.until_ms)), self.bytes.saturating_add(bytes));
        match self
            .since
            .is_some_and(|since| self.period > 0 && Time(share.until_ms).since(since) >= self.period)
        {
            true => Self::restarted(Time(share.until_ms)),
            false => self,
        }
    }

    pub(crate) fn turn_back(&mut self, to: Time) {
        for time in [&mut self.since, &mut self.until, &mut self.completed]
            .into_iter()
            .flatten()
        {
            *time = (*time).min(to);
        }
    }
}

/// A pass is shorter than its interval, because daily verifies come a little late: 28 days for 30.
fn period_within(interval: i64) -> i64 {
    interval / 15 * 14
}

impl State {
    /// The interval within which all packs of one of several stores are read, milliseconds. 0: only on request.
    #[doc(hidden)]
    pub fn replica_read_every(&self, id: VaultId, number: u16) -> i64 {
        let Ok((_, store)) = self.store(id, number) else {
            return 0;
        };
        let is_default = store.read_every == READ_EVERY && !self.store_integrity(id, number).has_own_interval;
        if is_default && self.storage_class(id, &store.url).is_some() {
            0
        } else {
            store.read_every
        }
    }

    /// The time in which the scrub reads all packs of a store, milliseconds. 0: it reads none.
    #[doc(hidden)]
    pub fn scrub_period(&self, id: VaultId, number: u16) -> i64 {
        if self.store_numbers(id).len() > 1 {
            return period_within(self.replica_read_every(id, number));
        }
        // The user's interval for an only store brings full verifies instead.
        if self.read_alone_every(id) > 0 || self.store_integrity(id, number).has_own_interval {
            return 0;
        }
        match self.urls_of(id).next() {
            Some(url) if url.starts_with("file:") => period_within(READ_EVERY),
            Some(url) if self.storage_class(id, url).is_none() => BUCKET_PERIOD,
            _ => 0,
        }
    }

    /// The share for a verify that begins at `now`. The first one covers the time since the last verify.
    #[doc(hidden)]
    pub fn scrub_share(&self, id: VaultId, number: u16, now: Time) -> v1::ScrubShare {
        let added = self.vaults.get(&id).map(|vault| vault.added);
        let first = match self.store(id, number) {
            Ok((row, store)) if !row.is_alone() => {
                Some(store.looks.last().map_or(store.added, |look| look.verified.at))
            }
            _ => self.verified_at(id).or(added),
        };
        let from = self.store_integrity(id, number).scrub.until.or(first).unwrap_or(now);
        v1::ScrubShare {
            from_ms: from.min(now).0,
            until_ms: now.0,
            pack_period_ms: self.scrub_period(id, number),
            object_period_ms: period_within(READ_EVERY),
        }
    }

    /// When all packs of a store were last read, by a verify or by a pass of the scrub.
    #[doc(hidden)]
    pub fn store_read_at(&self, id: VaultId, number: u16) -> Option<Time> {
        let verified = match self.store(id, number) {
            Ok((row, store)) if !row.is_alone() => store.read_at(),
            _ => self
                .looks(id)
                .iter()
                .rfind(|look| look.level.reads())
                .map(|look| look.verified.at),
        };
        verified.max(self.store_integrity(id, number).scrub.completed)
    }
}
