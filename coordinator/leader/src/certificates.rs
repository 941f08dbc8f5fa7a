//! Decides which worker certificates to record in the log, and which may still be renewed. See [`tresor_coordinator_state::certificates`]. Pure.

use tresor_coordinator_state::certificates::NODE_LIFETIME;
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::{BATCH_MAX, State};
use tresor_vocabulary::ids::WorkerId;

use super::presence::Presence;

/// Latest expiry of a certificate issued now, in seconds from now: its lifetime plus a day for clock skew.
/// A worker renews after twenty days, so its second certificate always expires later.
const ENDS_WITHIN: i64 = NODE_LIFETIME.as_secs().cast_signed() + 24 * 60 * 60;

/// Records certificates that workers presented and that are newer than the log's. Each renewal is recorded once.
/// A worker's first certificate replaces none, so it is not recorded.
pub fn used_certificates(state: &State, presence: &Presence, now: Time) -> Option<Command> {
    let is_news = |(worker, ends): &(WorkerId, i64)| {
        let Some(row) = state.workers().get(worker).filter(|row| !row.removed) else {
            return false;
        };
        match state.newest_certificate(*worker) {
            // A join time in the future means that the clock was ahead. The first certificate then expires after its successors.
            None => *ends > row.joined.0 / 1000 + ENDS_WITHIN || row.joined > now,
            // The same holds for a certificate renewed while the clock was ahead, so any other expiry is a replacement.
            Some(noted) if is_made_ahead(noted, now.0 / 1000) => *ends != noted,
            Some(noted) => *ends > noted,
        }
    };
    let used: Vec<(WorkerId, i64)> = presence.certificates().filter(is_news).take(BATCH_MAX).collect();
    (!used.is_empty()).then_some(Command::NoteCertificates { used })
}

/// Whether a worker may renew a certificate that expires at `ends`. `newest` is the expiry of the newest one it used, in Unix seconds.
/// A valid certificate is always renewable. One that has expired, or was issued while a clock was far ahead, is renewable unless the
/// worker has used another one since. In that case the caller has an old copy of the worker's disk.
pub fn may_renew(ends: i64, newest: Option<i64>, now: i64) -> bool {
    newest.is_none_or(|newest| match is_made_ahead(ends, now) {
        true => newest == ends,
        false => ends >= now || ends >= newest,
    })
}

/// Whether the expiry is too late for any certificate issued up to now.
fn is_made_ahead(ends: i64, now: i64) -> bool {
    ends > now + ENDS_WITHIN
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_out_of_its_time_renews_until_another_was_used() {
        const DAY: i64 = 24 * 60 * 60;
        let now = 1000 * DAY;
        let (ended, good, ahead) = (now - DAY, now + DAY, now + 365 * DAY);
        for ends in [ended, good, ahead] {
            assert!(may_renew(ends, None, now));
            assert!(may_renew(ends, Some(ends), now));
        }
        assert!(may_renew(ended, Some(ended - DAY), now), "the newest was never used");
        assert!(!may_renew(ended, Some(good), now));
        assert!(!may_renew(ahead, Some(good), now));
        assert!(may_renew(good, Some(good + DAY), now), "as each that is good");
    }
}
