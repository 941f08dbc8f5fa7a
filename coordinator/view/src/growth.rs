//! Sums up the daily uploads into a vault, from the jobs that the state remembers. Pure.

use std::collections::BTreeMap;

use jiff::ToSpan as _;
use jiff::tz::TimeZone;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Work;
use tresor_coordinator_state::entry::Time;
use tresor_proto::v1;
use tresor_vocabulary::ids::VaultId;

const DAYS: i64 = 30;
const DAY_MS: i64 = 24 * 3600 * 1000;

/// The days begin with the first upload. Days whose jobs were partly dropped are left out.
pub fn of(state: &State, vault: VaultId, zone: &TimeZone, now: Time) -> v1::VaultGrowth {
    let day_of = |time: Time| zone.to_datetime(time.timestamp()).date();
    let window = now.plus(-DAYS * DAY_MS);
    let since = state
        .ended_forgotten_before()
        .map_or(window, |forgotten| forgotten.max(window));
    let mut uploads = BTreeMap::new();
    let (mut bytes_read, mut bytes_new) = (0_u64, 0_u64);
    for (ended, id) in state.ended_since(since) {
        let Some(job) = state.jobs().get(&id).filter(|job| job.spec.vault == vault) else {
            continue;
        };
        if job.spec.work.is_backup() || matches!(job.spec.work, Work::BackupCopy(_)) {
            let bytes: &mut u64 = uploads.entry(day_of(ended)).or_default();
            *bytes = bytes.saturating_add(job.counts.bytes_stored);
            if day_of(ended) != day_of(since) {
                bytes_read = bytes_read.saturating_add(job.counts.bytes_read);
                bytes_new = bytes_new.saturating_add(job.counts.bytes_new);
            }
        }
    }
    uploads.remove(&day_of(since));
    let from_first = uploads.keys().take(1).flat_map(|first| first.series(1.day()));
    let days = from_first
        .take_while(|day| *day <= day_of(now))
        .map(|day| v1::GrowthDay {
            day: day.to_string(),
            bytes: uploads.get(&day).copied().unwrap_or(0),
        });
    v1::VaultGrowth {
        days: days.collect(),
        bytes_read,
        bytes_new,
    }
}

#[cfg(test)]
mod tests {
    use tresor_coordinator_state::testing::{Acts as _, MAIN, Story};

    use super::*;

    #[test]
    fn each_day_since_the_first_upload_has_its_sum() {
        let mut story = Story::new();
        let item = story.protect("web", None);
        for (days_later, bytes) in [(0, 100), (0, 20), (2, 3)] {
            story.advance(days_later * DAY_MS);
            story.uploads(item, MAIN, story.worker, bytes);
        }
        let sums = |vault, now| {
            Vec::from_iter(
                of(&story.state, vault, &TimeZone::UTC, now)
                    .days
                    .iter()
                    .map(|day| day.bytes),
            )
        };
        assert_eq!(sums(MAIN, story.now), [120, 0, 3]);
        assert!(sums(VaultId([0xee; 16]), story.now).is_empty());
        assert!(sums(MAIN, story.now.plus(DAYS * DAY_MS)).is_empty());
    }
}
