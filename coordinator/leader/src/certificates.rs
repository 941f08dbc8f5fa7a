//! Decides which workers' certificates to note, and which may still be renewed. See [`crate::state::certificates`]. Pure.

use tresor_vocabulary::ids::WorkerId;

use super::presence::Presence;
use crate::state::certificates::NODE_LIFETIME;
use crate::state::command::Command;
use crate::state::entry::Time;
use crate::state::{BATCH_MAX, State};

/// The latest end of a certificate that is issued now, in seconds from now: a day more than it lasts, because clocks
/// differ. A worker renews after twenty days, so its second certificate always ends later.
const ENDS_WITHIN: i64 = NODE_LIFETIME.as_secs().cast_signed() + 24 * 60 * 60;

/// Newer certificates than the log knows of, as workers showed them. Each renewal of a worker is noted once. Its first certificate is not: it took the place
/// of none.
pub fn used_certificates(state: &State, presence: &Presence, now: Time) -> Option<Command> {
    let is_news = |(worker, ends): &(WorkerId, i64)| {
        let Some(row) = state.workers().get(worker).filter(|row| !row.removed) else {
            return false;
        };
        match state.newest_certificate(*worker) {
            // This worker joined later than now, so the clock was ahead then. Its first certificate ends later than the following ones.
            None => *ends > row.joined.0 / 1000 + ENDS_WITHIN || row.joined > now,
            // The same is true for a certificate that was renewed then, because another one replaced it.
            Some(noted) if is_made_ahead(noted, now.0 / 1000) => *ends != noted,
            Some(noted) => *ends > noted,
        }
    };
    let used: Vec<(WorkerId, i64)> = presence.certificates().filter(is_news).take(BATCH_MAX).collect();
    (!used.is_empty()).then_some(Command::NoteCertificates { used })
}

/// Whether a worker may renew a certificate that ends at `ends`. `newest` is the end of the newest one that it used, and all
/// times are Unix seconds. A valid certificate may always be renewed. One that has expired, or was made while a clock was far
/// ahead, may be renewed unless the worker has used another one since. Then its owner has an old copy of the worker's disk.
pub fn may_renew(ends: i64, newest: Option<i64>, now: i64) -> bool {
    newest.is_none_or(|newest| match is_made_ahead(ends, now) {
        true => newest == ends,
        false => ends >= now || ends >= newest,
    })
}

/// Whether none that was issued by now ends so late.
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
