//! The promises that a story can find broken.

/// The discriminant is the exit code of a run that breaks the promise. So the shrinker keeps to one kind of failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Promise {
    NoPanic = 10,
    RightBytes,
    KeptPointRestores,
    NewPointRestores,
    KeptPointIsListed,
    ReplicaRestores,
    SafeItemRestores,
    ItemsBecomeSafe,
    JobsEnd,
    GarbageIsFreed,
    LockedPointRestores,
}

#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) promise: Promise,
    pub(crate) evidence: String,
}

impl Promise {
    pub(crate) fn broken(self, evidence: String) -> Failure {
        Failure {
            promise: self,
            evidence,
        }
    }
}
