//! Why a gateway does not answer a call, in words that a source worker may see.

use tonic::Status;
use tresor_proto::v1::ErrorInfo;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_worker_pipeline::control::ControlError;

use crate::agent::job_error::JobError;
use crate::agent::port::CallError;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub(super) struct GatewayError {
    pub(super) kind: Kind,
    why: String,
    hint: String,
}

pub(super) type Served<T> = Result<T, GatewayError>;

impl GatewayError {
    pub(super) fn new(kind: Kind, why: impl Into<String>) -> Self {
        Self {
            kind,
            why: why.into(),
            hint: String::new(),
        }
    }

    pub(super) fn retry(why: impl Into<String>) -> Self {
        Self::new(Kind::Retry, why)
    }

    pub(super) fn denied(why: impl Into<String>) -> Self {
        Self::new(Kind::Denied, why)
    }

    pub(super) fn invalid(why: impl Into<String>) -> Self {
        Self::new(Kind::Invalid, why)
    }

    /// ◆ The text of a format error may name the id of a foreign piece, and that id would unlock the piece. So only this worker's log gets it.
    fn of(kind: Kind, error: &dyn std::error::Error) -> Self {
        if kind != Kind::Corrupt {
            return Self::new(kind, chain(error));
        }
        tracing::warn!(error = chain(error), "a call of a source worker has met malformed data");
        Self::new(kind, "data are malformed; the gateway's log has the details")
    }
}

impl From<tresor_storage::Error> for GatewayError {
    fn from(error: tresor_storage::Error) -> Self {
        Self::of(error.kind(), &error)
    }
}

impl From<JobError> for GatewayError {
    fn from(error: JobError) -> Self {
        Self::of(error.kind(), &error)
    }
}

impl From<ControlError> for GatewayError {
    fn from(error: ControlError) -> Self {
        match error {
            ControlError::Refused { kind, why, hint } => Self { kind, why, hint },
            error => JobError::from(error).into(),
        }
    }
}

impl From<CallError> for GatewayError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Refused { kind, why, hint } => Self { kind, why, hint },
            error => Self::new(error.kind(), error.to_string()),
        }
    }
}

impl From<GatewayError> for Status {
    fn from(error: GatewayError) -> Self {
        let info = ErrorInfo {
            kind: error.kind.word().to_owned(),
            hint: error.hint,
            ..Default::default()
        };
        info.into_status(error.why)
    }
}
