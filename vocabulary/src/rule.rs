//! Safety rules without which Tresor loses data. Mutation tests disable one, and show that data is then lost.
//!
//! Code that enforces a rule calls [`holds`]. It is constantly true without the feature `mutations`, which only tests enable.
//! `without` applies to one thread. `drop_everywhere` applies to the whole process, and nextest gives each test its own.
//! The variable `TEST_WITHOUT_RULE` takes names separated by commas, and applies to child processes, too.

/// A rule of garbage collection, of replication between stores, or of the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// Rule 1: an index answers only with packs that its list calls good.
    Good,
    /// Rule 1: that list is no older than the newest one when the session opened.
    Newer,
    /// Rule 2: a session inherits a leaf only if its hints lead to where the session found the chunks.
    Leaf,
    /// Rule 3: the log does not give up a point that a session follows.
    Pin,
    /// Rule 4: a condemned pack waits for all sessions that opened before it was condemned.
    Wait,
    /// Rule 5: a pack is deleted only if nothing in it is needed, or all needed pieces were moved.
    Mark,
    /// Rule 5: a later garbage collection run reuses marks only if no point was added since marking began.
    Reuse,
    /// Rule 5: marks are reused only if nothing was moved.
    Still,
    /// Rule 6: marking follows `moved/`.
    Follow,
    /// Rule 7: a pack that the list lacks counts as condemned by it.
    Absent,
    /// Rule 8: a manifest that the log does not know becomes a point.
    Found,
    /// Rule 8: a run that adopts such a manifest ends without a list.
    Taken,
    /// Rules 8 and 10: a manifest whose session had ended at the list's Begin does not become a point.
    Late,
    /// Rule 9: marking looks for another copy of damaged data.
    Damage,
    /// Rule 9: a run during which damage is found ends without a list.
    Hurt,
    /// Rule 10: the claim's holder checks the claims between writing the list and the first delete.
    Claim,
    /// Rule 10: a cluster that takes a vault over uses the newest list in it.
    Adopt,
    /// Stores: a backup asks each store for the packs on which its point relies.
    Rely,
    /// Stores: its commit names these packs.
    Tell,
    /// Stores: a point is complete in a store only if its parent is.
    Parent,
    /// Stores: packs of points that were given up are replicated, too.
    Every,
    /// Stores: after a copy job skipped a gone pack, the replica shows no point until it has replicated everything from before that deletion.
    Defer,
    /// Stores: a replica deletes nothing until it has caught up with the list.
    Level,
    /// Stores: a replica receives the moved data before it deletes.
    Heirs,
    /// Stores: manifests of points that were given up are deleted before any pack.
    Manifests,
    /// Stores: "not found" counts only when every store has said it.
    Absence,
    /// Stores: a pack that fails its checksum is never copied.
    Sum,
    /// Stores: a store that needs resync shows no points, and keeps pack lists from becoming valid.
    Doubt,
    /// Stores: a writer first checks that each store still has the newest pack that the log knows there.
    Newest,
    /// Stores: garbage collection makes no list while a point exists only in an unreachable store.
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
    /// Points that a failover has passed over are held, and are never the newest.
    Branch,
    /// The points that only a returning store has are saved before anything is deleted there.
    Returning,
    /// A higher claim in any store fences the cluster.
    Outranked,
    /// A cluster that sees a higher term becomes the standby.
    Term,
    /// A failover stores its term before it starts a VM.
    Record,
    /// After a host's boot, a plan's VMs start only if no other site has claimed their vault.
    Autostart,
    /// A release counts only if the disks equal its points, and the other site has these.
    Release,
    /// Only one site can claim a released vault.
    TakeBack,
    /// Nobody writes to a fenced VM's disks unless a point has them.
    OldDisks,
    /// A hook whose end is unknown is not repeated.
    Once,
    /// A consistency group fails over to points of one instant.
    Moment,
    /// A warm replica changes only through a layer.
    Layer,
    /// A host refuses the jobs of an earlier term.
    Promoted,
    /// Retention keeps the newest points that the other site has.
    Keep,
    /// A new secret is unwrapped before any key revision needs it.
    Unwrap,
    /// Backups wait while a key manager has a vault's only full key slot.
    SecondSlot,
    /// Removing the platform's key slot begins a new generation.
    Generation,
    /// A round extends all packs that are not gone, also condemned ones.
    LockAll,
    /// A round extends by version id.
    LockVersion,
    /// A round goes by the pack list that its store has applied.
    LockList,
    /// Without the vault's key, a round extends everything.
    LockKeyless,
    /// A refused extension counts only if the store shows a later date.
    LockRefusal,
    /// Locks are promised only after a probe.
    LockProbe,
    /// Locks are promised only after a whole round that follows all unlocked puts.
    LockRound,
    /// Lock dates come from the store's clock.
    LockDate,
    /// Workers that cannot lock get no leases.
    LockWorkers,
    /// A request for approval names ids and values.
    RequestIds,
    /// A token counts as its maker.
    Maker,
    /// Join tokens need an approval.
    JoinTokens,
    /// Revoking another admin suspends the delay.
    Revocation,
    /// A step of the clock restarts all delays.
    DelayClock,
    /// Another schedule needs an approval, and manual backups displace no scheduled point.
    Faster,
    /// Later points do not move the hold of the last clean point.
    CleanHold,
    /// Suspect backups do not count as usual before they are accepted.
    Usual,
    /// While an item is suspect, each further large change keeps its own predecessor.
    FurtherChange,
    /// A resync withdraws a store's lock promise until the next whole round.
    LockResync,
    /// A failed proof withdraws a store's lock promise.
    LockProof,
    /// Garbage collection neither moves nor deletes the packs of a locked point.
    LockedPacks,
    /// A pack is not deleted while a pack that its redirect names is missing. An eviction spares those targets.
    RedirectTarget,
    /// A vault's next owner inherits its protections.
    Inherit,
    /// An item is safe only if a store is known to have its point.
    StoreEvidence,
    /// Damage: each reader reports the corruption that it meets, also in the source of a repair.
    Report,
    /// Damage: a finding in one store makes the other copies unknown until they are read.
    Reread,
    /// Damage: a lasting read error is damage, and no outage.
    BadSector,
    /// The removal of a store first reads all data in the remaining stores.
    Survivor,
    /// A store stays while it may have the only intact copy of a damaged pack.
    LastCopy,
    /// Garbage collection reads a duplicate chunk before it redirects the original there.
    Duplicate,
    /// A writer first checks that the store still has the newest manifest.
    Witness,
    /// A takeover looks for each point that the former owner has named.
    Account,
    /// A copy job ends once the log has dropped its store's backlog.
    Backlog,
}

impl Rule {
    /// All variants, in declaration order.
    pub const ALL: [Self; 87] = [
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
        Self::Branch,
        Self::Returning,
        Self::Outranked,
        Self::Term,
        Self::Record,
        Self::Autostart,
        Self::Release,
        Self::TakeBack,
        Self::OldDisks,
        Self::Once,
        Self::Moment,
        Self::Layer,
        Self::Promoted,
        Self::Keep,
        Self::Unwrap,
        Self::SecondSlot,
        Self::Generation,
        Self::LockAll,
        Self::LockVersion,
        Self::LockList,
        Self::LockKeyless,
        Self::LockRefusal,
        Self::LockProbe,
        Self::LockRound,
        Self::LockDate,
        Self::LockWorkers,
        Self::RequestIds,
        Self::Maker,
        Self::JoinTokens,
        Self::Revocation,
        Self::DelayClock,
        Self::Faster,
        Self::CleanHold,
        Self::Usual,
        Self::FurtherChange,
        Self::LockResync,
        Self::LockProof,
        Self::LockedPacks,
        Self::RedirectTarget,
        Self::Inherit,
        Self::StoreEvidence,
        Self::Report,
        Self::Reread,
        Self::BadSector,
        Self::Survivor,
        Self::LastCopy,
        Self::Duplicate,
        Self::Witness,
        Self::Account,
        Self::Backlog,
    ];
}

#[cfg(feature = "mutations")]
thread_local! {
    static MISSING: std::cell::Cell<Option<Rule>> = const { std::cell::Cell::new(None) };
}

#[cfg(feature = "mutations")]
static DROPPED: std::sync::OnceLock<Rule> = std::sync::OnceLock::new();

/// Whether a rule is enforced: always, without the feature `mutations`.
#[cfg(not(feature = "mutations"))]
#[inline]
pub const fn holds(_: Rule) -> bool {
    true
}

/// Whether a rule is enforced in this thread.
#[cfg(feature = "mutations")]
pub fn holds(rule: Rule) -> bool {
    static NAMED: std::sync::LazyLock<Vec<Rule>> = std::sync::LazyLock::new(|| {
        let names = std::env::var("TEST_WITHOUT_RULE").unwrap_or_default();
        let is_named = |rule: &Rule| names.split(',').any(|name| format!("{rule:?}") == name);
        Rule::ALL.into_iter().filter(is_named).collect()
    });
    MISSING.get() != Some(rule) && DROPPED.get() != Some(&rule) && !NAMED.contains(&rule)
}

/// Disables one rule in all threads, for the rest of the process.
///
/// # Panics
/// If a rule is already disabled in this way.
#[cfg(feature = "mutations")]
pub fn drop_everywhere(rule: Rule) {
    DROPPED.set(rule).expect("each test has its own process");
}

/// Runs a closure with one rule disabled in this thread.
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
