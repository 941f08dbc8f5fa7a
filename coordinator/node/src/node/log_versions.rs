//! Decides which log versions (`form` in the code) may be written. All coordinators must support them.
//!
//! A coordinator stops at an entry of an unknown version, because its state would diverge from the others'. To allow rolling upgrades, a
//! leader writes a newer version only when every member supports it. A [`Command::RaiseVersion`](tresor_coordinator_state::command::Command::RaiseVersion)
//! entry precedes the first change that needs the version. Until then, a downgrade is possible.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use tresor_coordinator_state::entry::LOG_VERSION;
use tresor_vocabulary::ids::MemberId;

/// The log version of a member that reports none, because its program predates the reporting.
pub const FORM_UNSAID: u16 = 1;

/// The versions to raise the log to, in order, before writing an entry of version `needed`.
///
/// `raised` is the log's current version, `members` are all members except this one, and `said` holds the version that each last reported.
///
/// # Errors
/// The members that do not support the version, or have not reported one.
pub(super) fn before(
    needed: u16,
    raised: u16,
    members: impl IntoIterator<Item = MemberId>,
    said: &BTreeMap<MemberId, u16>,
) -> Result<RangeInclusive<u16>, Vec<MemberId>> {
    debug_assert!(needed <= LOG_VERSION, "a program writes what it knows");
    if needed > raised {
        let knows = |member: &MemberId| said.get(member).is_some_and(|form| *form >= needed);
        let behind: Vec<MemberId> = members.into_iter().filter(|member| !knows(member)).collect();
        if !behind.is_empty() {
            return Err(behind);
        }
    }
    Ok(raised + 1..=needed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME_AND: [MemberId; 2] = [MemberId(2), MemberId(3)];

    fn asked(needed: u16, raised: u16, said: &[(u64, u16)]) -> Result<Vec<u16>, Vec<MemberId>> {
        let said = said.iter().map(|(member, form)| (MemberId(*member), *form)).collect();
        before(needed, raised, ME_AND, &said).map(Iterator::collect)
    }

    #[test]
    fn what_every_log_may_have_raises_nothing_whoever_was_heard() {
        assert_eq!(asked(1, 1, &[]), Ok(vec![]));
        assert_eq!(asked(1, 2, &[(2, 1)]), Ok(vec![]));
        assert_eq!(asked(2, 2, &[]), Ok(vec![]));
    }

    #[test]
    fn a_new_form_waits_for_every_member() {
        assert_eq!(asked(2, 1, &[(2, 2), (3, 1)]), Err(vec![MemberId(3)]));
        assert_eq!(
            asked(2, 1, &[(3, 2)]),
            Err(vec![MemberId(2)]),
            "one that was not heard may be older"
        );
        assert_eq!(asked(2, 1, &[(2, 2), (3, 2)]), Ok(vec![2]));
        assert_eq!(asked(2, 1, &[(2, 2), (3, 7)]), Ok(vec![2]), "a newer one knows it too");
    }
}
