//! Rules without which Tresor loses data. Tests take one out, and show that data are lost then.
//!
//! The place that keeps a rule asks [`holds`]. Only the feature `mutations` can answer no, and only tests ask for that feature. Everywhere else the
//! answer is a constant.
//!
//! [`without`] counts for one thread. So a test that uses it runs everything on one thread.

/// A rule of garbage collection, of replication between stores, or of the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// Rule 1: an index answers only with packs that its list calls good.
    Good,
    /// Rule 1: that list is no older than the newest one when the session opened.
    Newer,
    /// Rule 2: a session takes a leaf over only if its hints lead to where the session found the chunks.
    Leaf,
    /// Rule 3: the log does not give up a point that a session follows.
    Pin,
    /// Rule 4: a struck pack waits for all sessions that opened before the strike.
    Wait,
    /// Rule 5: a pack goes only if nothing in it is needed, or all of that was moved.
    Mark,
    /// Rule 5: marks serve a later cycle only if no point came since they began.
    Reuse,
    /// Rule 5: and only if nothing was moved.
    Still,
    /// Rule 6: marks follow `moved/`.
    Follow,
    /// Rule 7: a pack that the list lacks counts as struck by it.
    Absent,
    /// Rule 8: a manifest that the log does not know becomes a point.
    Found,
    /// Rule 8: the cycle then ends without a list.
    Taken,
    /// Rules 8 and 10: a manifest whose session had ended at the list's Begin does not become a point.
    Late,
    /// Rule 9: marks look for another copy of what is damaged.
    Damage,
    /// Rule 9: a cycle during which damage is found ends without a list.
    Hurt,
    /// Rule 10: the holder looks at the claims between the list and the first delete.
    Claim,
    /// Rule 10: who takes a vault over goes by the newest list in it.
    Adopt,
    /// Stores: a backup asks each store for the packs on which its point relies.
    Rely,
    /// Stores: its commit names these packs.
    Tell,
    /// Stores: a point is whole only where its parent is.
    Parent,
    /// Stores: packs of points that were given up are copied, too.
    Every,
    /// Stores: after a pack was passed over, no point is shown before the store has worked off what came before the pack went.
    Defer,
    /// Stores: nothing is deleted before that either.
    Level,
    /// Stores: a store gets what was moved before it deletes.
    Heirs,
    /// Stores: manifests of points that were given up go before any pack.
    Manifests,
    /// Stores: "not found" counts only when every store has said it.
    Absence,
    /// Stores: a pack that fails its checksum is never copied.
    Sum,
    /// Stores: one that is in doubt shows nothing and keeps lists of packs from counting.
    Doubt,
    /// Stores: whoever writes asks first for the newest pack that the log knows in each.
    Newest,
    /// Stores: a cycle makes no list as long as only a store that does not answer has a point.
    Unseen,
    /// Log: a report counts only with the newest epoch of its job.
    Epoch,
    /// Log: each lease gets a new session number.
    Session,
    /// Log: an aborted session cannot commit.
    Abort,
    /// Log: an occurrence of a schedule becomes at most one job.
    Occurrence,
    /// Log: a commit fails if an index slot on which it relies has moved.
    Slots,
    /// Log: a slot keeps its data only if the same incarnation of the worker used the database last.
    Lineage,
    /// Log: a read waits until a majority has confirmed the leader.
    Barrier,
}

impl Rule {
    /// All of them.
    pub const ALL: [Self; 37] = [
        Self::Good,
        Self::Newer,
        Self::Leaf,
        Self::Pin,
        Self::Wait,
        Self::Mark,
        Self::Reuse,
        Self::Still,
        Self::Follow,
        Self::Absent,
        Self::Found,
        Self::Taken,
        Self::Late,
        Self::Damage,
        Self::Hurt,
        Self::Claim,
        Self::Adopt,
        Self::Rely,
        Self::Tell,
        Self::Parent,
        Self::Every,
        Self::Defer,
        Self::Level,
        Self::Heirs,
        Self::Manifests,
        Self::Absence,
        Self::Sum,
        Self::Doubt,
        Self::Newest,
        Self::Unseen,
        Self::Epoch,
        Self::Session,
        Self::Abort,
        Self::Occurrence,
        Self::Slots,
        Self::Lineage,
        Self::Barrier,
    ];
}

#[cfg(feature = "mutations")]
thread_local! {
    static MISSING: std::cell::Cell<Option<Rule>> = const { std::cell::Cell::new(None) };
}

/// Whether a rule is kept. Always, but in tests.
#[cfg(not(feature = "mutations"))]
#[inline]
pub const fn holds(_: Rule) -> bool {
    true
}

/// Whether a rule is kept in this thread.
#[cfg(feature = "mutations")]
pub fn holds(rule: Rule) -> bool {
    MISSING.get() != Some(rule)
}

/// Runs something in this thread without a rule.
#[cfg(feature = "mutations")]
pub fn without<T>(rule: Rule, run: impl FnOnce() -> T) -> T {
    struct Restore(Option<Rule>);
    impl Drop for Restore {
        fn drop(&mut self) {
            MISSING.set(self.0);
        }
    }
    let _restore = Restore(MISSING.replace(Some(rule)));
    run()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rule_is_kept() {
        assert!(Rule::ALL.into_iter().all(holds));
    }

    #[cfg(feature = "mutations")]
    #[test]
    fn one_rule_is_missing_for_as_long_as_something_runs_without_it() {
        let kept = without(Rule::Wait, || Rule::ALL.into_iter().filter(|rule| holds(*rule)).count());
        assert_eq!(kept, Rule::ALL.len() - 1);
        assert!(holds(Rule::Wait));
    }
}
