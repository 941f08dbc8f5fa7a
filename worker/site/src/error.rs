//! The error of a site task. It keeps the kind of its cause, so that the leader retries a transient failure.

use std::any::Any;
use std::path::Path;

use tresor_storage::backend::BackendError;
use tresor_storage::vault::VaultError;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_worker_disk::qemu::QemuError;
use tresor_worker_disk::sink::SinkError;
use tresor_worker_disk::source::SourceError;
use tresor_worker_hypervisor::live::LiveError;
use tresor_worker_hypervisor::live::hypervisor::HypervisorError;
use tresor_worker_lease::job_error::JobError;
use tresor_worker_pipeline::control::ControlError;
use tresor_worker_pipeline::error::WorkerError;

/// Why a task failed, in words for the person who decides how the run goes on.
#[derive(Debug)]
pub struct SiteError(pub String, Origin);

/// Where a task failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    Store(Kind),
    /// The hypervisor or a local disk. Only its transience counts, because the cluster would blame any other kind on the vault.
    Host {
        is_transient: bool,
    },
}

impl Origin {
    fn of_host(kind: Kind) -> Self {
        Self::Host {
            is_transient: kind == Kind::Retry,
        }
    }

    fn of_worker(error: &WorkerError) -> Self {
        match error {
            WorkerError::Storage(error) => Self::Store(error.kind()),
            error => Self::of_host(error.kind()),
        }
    }

    fn of(error: &dyn Any) -> Self {
        let of_store = [
            error.downcast_ref().map(tresor_storage::Error::kind),
            error.downcast_ref().map(VaultError::kind),
            error.downcast_ref().map(BackendError::kind),
        ];
        let of_host = [
            error.downcast_ref().map(ControlError::kind),
            error.downcast_ref().map(LiveError::kind),
            error.downcast_ref().map(HypervisorError::kind),
            error.downcast_ref().map(QemuError::kind),
            error.downcast_ref().map(SourceError::kind),
            error.downcast_ref().map(SinkError::kind),
        ];
        let mut known = (error.downcast_ref().map(Self::of_worker).into_iter())
            .chain(of_store.into_iter().flatten().map(Self::Store))
            .chain(of_host.into_iter().flatten().map(Self::of_host));
        known.next().unwrap_or(Self::of_host(Kind::Invalid))
    }

    fn kind(self) -> Kind {
        match self {
            Self::Store(kind) => kind,
            Self::Host { is_transient: true } => Kind::Retry,
            Self::Host { is_transient: false } => Kind::Invalid,
        }
    }
}

impl SiteError {
    /// A failure that no retry mends.
    pub fn invalid(why: impl Into<String>) -> Self {
        Self(why.into(), Origin::of_host(Kind::Invalid))
    }

    pub fn kind(&self) -> Kind {
        self.1.kind()
    }

    /// Joins the failures of named VMs. The result is transient only if all are, because a person must see any other at once.
    pub(crate) fn of_all<'e>(failures: impl Iterator<Item = (&'e str, &'e Self)>) -> Option<Self> {
        let (texts, origins): (Vec<String>, Vec<Origin>) = failures
            .map(|(name, error)| (format!("{name}: {}", error.0), error.1))
            .unzip();
        let origin = origins
            .iter()
            .find(|origin| origin.kind() != Kind::Retry)
            .or(origins.first())?;
        Some(Self(texts.join("; "), *origin))
    }
}

impl<E: std::error::Error + 'static> From<E> for SiteError {
    fn from(error: E) -> Self {
        Self(chain(&error), Origin::of(&error))
    }
}

impl From<SiteError> for JobError {
    fn from(SiteError(why, origin): SiteError) -> Self {
        Self::Site {
            kind: origin.kind(),
            why,
            of_host: matches!(origin, Origin::Host { .. }),
        }
    }
}

pub(crate) fn fail<T>(why: impl Into<String>) -> Result<T, SiteError> {
    Err(SiteError::invalid(why))
}

pub(crate) fn at(path: &Path) -> impl Fn(std::io::Error) -> SiteError {
    move |error| SiteError::invalid(format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transient() -> SiteError {
        WorkerError::Threads(String::from("none are left")).into()
    }

    #[test]
    fn a_transient_cause_reaches_the_coordinator_as_transient() {
        assert_eq!(JobError::from(transient()).kind(), Kind::Retry);
        assert_eq!(JobError::from(SiteError::from(std::fmt::Error)).kind(), Kind::Invalid);
    }

    #[test]
    fn an_error_of_the_host_gets_no_kind_that_blames_the_vault() {
        for kind in [Kind::Full, Kind::Corrupt, Kind::Unsupported] {
            let error = SiteError::from(WorkerError::of_component(kind, std::fmt::Error));
            assert_eq!(error.kind(), Kind::Invalid, "{kind:?}");
        }
    }

    #[test]
    fn one_lasting_failure_among_transient_ones_ends_the_retries() {
        let (transient, lasting) = (transient(), SiteError::invalid("it is gone"));
        let kind = |failures: &[&SiteError]| {
            SiteError::of_all(failures.iter().map(|error| ("db", *error))).map(|error| error.kind())
        };
        assert_eq!(kind(&[]), None);
        assert_eq!(kind(&[&transient, &transient]), Some(Kind::Retry));
        assert_eq!(kind(&[&transient, &lasting]), Some(Kind::Invalid));
    }
}
