//! Decides whether backups wait for the workers' shared index.
//!
//! While index slots have no owner, a backup can neither look up nor publish chunks. That happens in a cluster's first seconds, and
//! after all hosts were off. Many items are then due at once, and each would store their common data again. So backups wait some
//! seconds for the owners, and then run without the index. Duplicates cost space, but a missing backup may cost data.

/// Maximum wait of backups, in milliseconds. The first grants wait five seconds for more workers, and boot times differ by as much.
pub(crate) const WAIT_MS: u64 = 15_000;
/// Extra wait after the last grant, in milliseconds. A worker learns of a grant within a second, and then opens its slots.
pub(crate) const HEARD_MS: u64 = 2000;

/// Tracks the current period in which slots lack owners.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct IndexWarmup(Option<OwnerGap>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct OwnerGap {
    since: u64,
    /// When all slots were found to have owners again.
    ended: Option<u64>,
}

impl IndexWarmup {
    /// Records whether slots lack owners although an eligible worker exists. `heard_ms` is the time that owners need to learn of a grant.
    pub(crate) fn note(&mut self, lacks_owners: bool, now_ms: u64, heard_ms: u64) {
        match &mut self.0 {
            None if lacks_owners => {
                self.0 = Some(OwnerGap {
                    since: now_ms,
                    ended: None,
                });
            }
            None => {}
            Some(lack) if lacks_owners => lack.ended = None,
            Some(lack) => {
                let ended = *lack.ended.get_or_insert(now_ms);
                if now_ms.saturating_sub(ended) >= heard_ms {
                    self.0 = None;
                }
            }
        }
    }

    pub(crate) fn holds_backups(&self, now_ms: u64) -> bool {
        self.0.is_some_and(|lack| now_ms.saturating_sub(lack.since) < WAIT_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_wait_until_the_owners_have_heard_and_never_for_long() {
        let mut forming = IndexWarmup::default();
        forming.note(false, 0, HEARD_MS);
        assert!(!forming.holds_backups(0));
        forming.note(true, 1000, HEARD_MS);
        assert!(forming.holds_backups(1000));
        forming.note(false, 6000, HEARD_MS);
        assert!(forming.holds_backups(7999), "the owners have yet to hear of it");
        forming.note(false, 8000, HEARD_MS);
        assert!(!forming.holds_backups(8000));

        // A worker in a restart loop does not block backups for ever.
        forming.note(true, 20_000, HEARD_MS);
        forming.note(false, 21_000, HEARD_MS);
        forming.note(true, 22_000, HEARD_MS);
        assert!(forming.holds_backups(20_000 + WAIT_MS - 1));
        assert!(!forming.holds_backups(20_000 + WAIT_MS));
        forming.note(true, 60_000, HEARD_MS);
        assert!(!forming.holds_backups(60_000));
    }
}
