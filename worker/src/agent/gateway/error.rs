//! Why a gateway does not answer a call, in words that a source worker may see.

use tonic::Status;
use tresor_proto::v1::ErrorInfo;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_worker_lease::gateway::wire::NEW_ATTEMPT;
use tresor_worker_pipeline::control::ControlError;

use crate::agent::job_error::JobError;
use crate::agent::port::CallError;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub(super) struct GatewayError {
    pub(super) kind: Kind,
    why: String,
    hint: String,
    /// No gateway will answer this call under this lease, but the job's next attempt may succeed.
    needs_new_attempt: bool,
}

pub(super) type Served<T> = Result<T, GatewayError>;

impl GatewayError {
    pub(super) fn new(kind: Kind, why: impl Into<String>) -> Self {
        Self {
            kind,
            why: why.into(),
            hint: String::new(),
            needs_new_attempt: false,
        }
    }

    pub(super) fn new_attempt(why: impl Into<String>) -> Self {
        Self {
            needs_new_attempt: true,
            ..Self::retry(why)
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
            ControlError::Refused { kind, why, hint } => Self {
                kind,
                why,
                hint,
                needs_new_attempt: kind == Kind::Retry,
            },
            ControlError::OldLog { .. } | ControlError::SetBack { .. } => Self::new_attempt(error.to_string()),
            error => JobError::from(error).into(),
        }
    }
}

impl From<CallError> for GatewayError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Refused { kind, why, hint } => Self {
                hint,
                ..Self::new(kind, why)
            },
            error => Self::new(error.kind(), error.to_string()),
        }
    }
}

impl From<GatewayError> for Status {
    fn from(error: GatewayError) -> Self {
        let kind = match error.needs_new_attempt {
            true => NEW_ATTEMPT,
            false => error.kind.word(),
        };
        let info = ErrorInfo {
            kind: kind.to_owned(),
            hint: error.hint,
            ..Default::default()
        };
        info.into_status(error.why)
    }
}

#[cfg(test)]
mod tests {
    use tresor_vocabulary::ids::SessionId;
    use tresor_worker_lease::gateway::wire::call_error;

    use super::*;

    #[test]
    fn a_newer_catalogue_ends_the_attempt_and_only_an_outage_repeats_the_call() {
        let heard = |error: ControlError| call_error(&GatewayError::from(error).into());
        let newer = ControlError::OldLog {
            there: String::from("catalog/1"),
            ours: SessionId(1),
        };
        assert!(matches!(heard(newer), CallError::Refused { kind: Kind::Retry, .. }));
        let outage = ControlError::Unanswered(String::from("no leader"));
        assert!(matches!(heard(outage), CallError::Unanswered(_)));
    }
}
