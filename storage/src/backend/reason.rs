//! Identifies why a store refused a request, where the status alone would suggest the wrong remedy.

use rustix::io::Errno;
use tresor_vocabulary::causes::sources;

use super::BackendError;
use super::response_class::ErrorResponse;

/// The cause of a refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RefusalCause {
    /// A quota or a spending cap is reached.
    #[error("its quota is used up")]
    Quota,
    /// The store accepts no writes.
    #[error("it is read-only")]
    ReadOnly,
    /// Clock skew: the store rejects the time in the request's signature.
    #[error("the clocks differ")]
    Clock,
    /// The object is in a storage class that cannot be read at once.
    #[error("the object is archived")]
    Archived,
    /// The request is larger than the server, or a proxy in front of it, accepts.
    #[error("the request is too large")]
    TooLarge,
    /// The store does not implement `If-None-Match` for puts.
    #[error("it has no conditional puts")]
    NoConditionalPuts,
    /// The file system cannot give a file its name atomically.
    #[error("the file system can neither link a file nor rename it without replacing another")]
    NoLinks,
    /// Azure protects the object with an immutability policy.
    #[doc(hidden)]
    #[error("the object is immutable")]
    Immutable,
}

impl RefusalCause {
    /// Reads the cause from an error response of S3, Azure Blob or Google Cloud Storage.
    pub(super) fn of_response(status: u16, code: &str, message: &str) -> Option<Self> {
        let message = message.to_ascii_lowercase();
        let says = |phrases: &[&str]| phrases.iter().any(|phrase| message.contains(phrase));
        Some(match (status, code) {
            (_, "InvalidObjectState" | "BlobArchived" | "BlobBeingRehydrated") => Self::Archived,
            (_, "BlobImmutableDueToPolicy") => Self::Immutable,
            (_, "RequestTimeTooSkewed") => Self::Clock,
            (413, _) | (_, "EntityTooLarge") => Self::TooLarge,
            // Google also calls its rate limits quotas, but those are transient.
            (429 | 503, _) => return None,
            _ if code.contains("QuotaExceeded") || says(&["quota", "storage cap exceeded"]) => Self::Quota,
            (400 | 403, _) if says(&["date is too old", "date header too old", "not yet current"]) => Self::Clock,
            _ if says(&["read-only", "read only"]) => Self::ReadOnly,
            _ => return None,
        })
    }

    /// Returns the remedy to show to the user.
    pub fn hint(self) -> &'static str {
        match self {
            Self::Quota => "raise the quota of the bucket, or run garbage collection with `tresor vault sweep --now`",
            Self::ReadOnly => "the store is read-only; make it writable, for instance by mounting it read-write",
            Self::Clock => "set the clock of this host or of the store; they differ by more than the store accepts",
            Self::Archived => {
                "restore the archived objects with the provider's tools, and remove the lifecycle rule that archives them; `tresor vault verify --level names` lists them"
            }
            Self::TooLarge => "let the store, and any proxy before it, accept request bodies of 64 MiB",
            Self::NoConditionalPuts => "set create_only = false in [stores.\"URL\"] of the configuration",
            Self::Immutable => "wait until the lock ends; the container must have no default retention policy",
            Self::NoLinks => "use another file system; for an rclone remote, use `rclone serve s3` instead of a mount",
        }
    }
}

impl BackendError {
    /// The cause, if more is known than the kind.
    pub fn reason(&self) -> Option<RefusalCause> {
        sources(self).find_map(|source| {
            if let Some(error) = source.downcast_ref::<std::io::Error>() {
                return (Errno::from_io_error(error) == Some(Errno::ROFS)).then_some(RefusalCause::ReadOnly);
            }
            let answer = source.downcast_ref::<ErrorResponse>();
            answer.map_or_else(|| source.downcast_ref().copied(), |answer| answer.reason)
        })
    }

    /// Whether the object exists, but nobody can read it before it is restored from an archive class.
    pub fn is_archived(&self) -> bool {
        self.reason() == Some(RefusalCause::Archived)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_only_mount_is_no_matter_of_credentials() {
        let denied = |errno| BackendError::Denied("put", "a".into(), std::io::Error::from(errno).into());
        assert_eq!(denied(Errno::ROFS).reason(), Some(RefusalCause::ReadOnly));
        assert_eq!(denied(Errno::ACCESS).reason(), None);
    }
}
