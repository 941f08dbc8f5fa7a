//! Determines the consistency level of a running VM's point, and why it is not higher. Pure.
//!
//! ◆ A level above `crash` requires that every step reported success. Other products mislabelled points after a freeze went to the wrong host,
//! or a guest thawed itself before the backup began.

use serde::{Deserialize, Serialize};
use tresor_vocabulary::consistency::Consistency;

#[doc(hidden)]
pub use crate::released::live_consistency::*;

/// The outcome of quiescing a guest for a backup. Each error is a phrase such as `the guest agent does not answer`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuiesceOutcome {
    pub how: QuiesceMethod,
    /// The guest was released before the backup had begun, because that took too long.
    pub is_early: bool,
    /// The result of the hooks; `None` if the item has none.
    pub hooks: Option<Result<(), String>>,
}

/// How a guest was quiesced while its backup began.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuiesceMethod {
    /// A file system freeze was requested.
    Frozen {
        /// Number of file systems frozen.
        freeze: Result<u32, String>,
        /// Number of file systems thawed.
        thaw: Result<u32, String>,
    },
    /// The VM was paused, for the backup or already before it.
    Suspended,
    /// The item asks for no quiescing.
    Free,
}

/// The point's consistency level, and why it is not higher. The reason is empty only at the highest level.
pub fn claim(held: &QuiesceOutcome) -> (Consistency, String) {
    let crash = |why: String| (Consistency::Crash, why);
    let frozen = match &held.how {
        QuiesceMethod::Free => return crash(String::from("the item asks for no freeze")),
        QuiesceMethod::Suspended => {
            return crash(String::from(
                "the VM was paused, so its file systems could not be frozen",
            ));
        }
        QuiesceMethod::Frozen { freeze: Err(why), .. } => {
            return crash(format!("the file systems were not frozen: {why}"));
        }
        QuiesceMethod::Frozen { freeze: Ok(0), .. } => {
            return crash(String::from("the guest agent froze no file system"));
        }
        QuiesceMethod::Frozen { thaw: Err(why), .. } => {
            return crash(format!("the file systems were not thawed in order: {why}"));
        }
        QuiesceMethod::Frozen {
            freeze: Ok(frozen),
            thaw: Ok(thawed),
        } if thawed < frozen => {
            return crash(format!(
                "{frozen} file systems were frozen, but only {thawed} still were when the backup had begun"
            ));
        }
        QuiesceMethod::Frozen { freeze: Ok(frozen), .. } => frozen,
    };
    if held.is_early {
        return crash(String::from(
            "the backup began too slowly, so the file systems were thawed before",
        ));
    }
    match &held.hooks {
        Some(Ok(())) => (Consistency::Application, String::new()),
        Some(Err(why)) => (Consistency::Filesystem, format!("the hook failed: {why}")),
        None => (
            Consistency::Filesystem,
            format!("{frozen} file systems were frozen, and no hook spoke to applications"),
        ),
    }
}

/// The values of [`outcome`].
pub const HOLDS: [&str; 5] = ["held", "early", "failed", "stuck", "free"];

/// The outcome of quiescing, as a metric label.
pub fn outcome(held: &QuiesceOutcome) -> &'static str {
    let [whole, early, failed, stuck, free] = HOLDS;
    match &held.how {
        QuiesceMethod::Free => free,
        QuiesceMethod::Frozen { thaw: Err(_), .. } => stuck,
        QuiesceMethod::Frozen {
            freeze: Err(_) | Ok(0), ..
        } => failed,
        _ if stood_still(held) => whole,
        _ => early,
    }
}

/// Whether the guest wrote nothing from before its backup began until its release. Only then does its point match the rest of its consistency group.
pub fn stood_still(held: &QuiesceOutcome) -> bool {
    let is_still = match &held.how {
        QuiesceMethod::Suspended => true,
        QuiesceMethod::Free => false,
        QuiesceMethod::Frozen { freeze, thaw } => {
            matches!((freeze, thaw), (Ok(frozen), Ok(thawed)) if *frozen > 0 && thawed >= frozen)
        }
    };
    is_still && !held.is_early
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frozen(freeze: Result<u32, &str>, thaw: Result<u32, &str>) -> QuiesceOutcome {
        QuiesceOutcome {
            how: QuiesceMethod::Frozen {
                freeze: freeze.map_err(str::to_owned),
                thaw: thaw.map_err(str::to_owned),
            },
            is_early: false,
            hooks: None,
        }
    }

    #[test]
    fn only_a_freeze_that_counted_and_a_thaw_in_time_make_a_point_filesystem_consistent() {
        assert_eq!(claim(&frozen(Ok(2), Ok(2))).0, Consistency::Filesystem);
        let early = QuiesceOutcome {
            is_early: true,
            ..frozen(Ok(2), Ok(2))
        };
        for (held, told) in [
            (frozen(Err("the guest agent does not answer"), Ok(0)), "does not answer"),
            (frozen(Ok(0), Ok(0)), "froze no file system"),
            (frozen(Ok(2), Err("fsfreeze is limited up to 10 seconds")), "10 seconds"),
            (frozen(Ok(2), Ok(1)), "only 1 still were"),
            (early, "too slowly"),
        ] {
            let (consistency, why) = claim(&held);
            assert_eq!(consistency, Consistency::Crash, "{held:?}");
            assert!(why.contains(told), "{why}");
        }
    }

    #[test]
    fn a_paused_machine_needs_no_agent_and_claims_no_more_than_a_power_cut() {
        for how in [QuiesceMethod::Suspended, QuiesceMethod::Free] {
            let held = QuiesceOutcome {
                how,
                is_early: false,
                hooks: Some(Ok(())),
            };
            let (consistency, why) = claim(&held);
            assert_eq!(consistency, Consistency::Crash);
            assert!(!why.is_empty());
        }
    }

    #[test]
    fn only_a_guest_that_was_held_all_the_time_shares_the_moment_of_others() {
        let free = |how| QuiesceOutcome {
            how,
            is_early: false,
            hooks: None,
        };
        assert!(stood_still(&frozen(Ok(2), Ok(2))) && stood_still(&free(QuiesceMethod::Suspended)));
        let early = QuiesceOutcome {
            is_early: true,
            ..frozen(Ok(2), Ok(2))
        };
        let thawed_itself = frozen(Ok(2), Ok(0));
        for loose in [
            early,
            thawed_itself,
            frozen(Err("no"), Ok(0)),
            free(QuiesceMethod::Free),
        ] {
            assert!(!stood_still(&loose), "{loose:?}");
        }
    }

    #[test]
    fn a_guest_that_nobody_could_let_go_is_told_from_one_that_was_not_held() {
        for (held, word) in [
            (frozen(Ok(2), Ok(2)), "held"),
            (frozen(Ok(2), Ok(1)), "early"),
            (frozen(Err("no"), Ok(0)), "failed"),
            (frozen(Err("no"), Err("no answer")), "stuck"),
        ] {
            assert_eq!(outcome(&held), word);
        }
    }

    #[test]
    fn applications_were_quiet_only_if_hook_and_freeze_succeeded() {
        let with = |hook: Result<(), &str>, held: QuiesceOutcome| QuiesceOutcome {
            hooks: Some(hook.map_err(str::to_owned)),
            ..held
        };
        let good = claim(&with(Ok(()), frozen(Ok(1), Ok(1))));
        assert_eq!(good, (Consistency::Application, String::new()));
        let (consistency, why) = claim(&with(Err("it ended with status 3"), frozen(Ok(1), Ok(1))));
        assert_eq!(consistency, Consistency::Filesystem);
        assert!(why.contains("status 3"), "{why}");
        assert_eq!(claim(&with(Ok(()), frozen(Err("no"), Ok(0)))).0, Consistency::Crash);
    }
}
