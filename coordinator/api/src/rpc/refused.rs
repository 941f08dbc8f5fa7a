//! Handler errors and their gRPC statuses.
//!
//! A status has a code and a sentence for every gRPC client. For ours it also has an [`ErrorInfo`]: the kind, the wrong
//! field, a hint, and the leader's address. Clients decide by the kind, never by the text.

use tonic::Status;
use tresor_coordinator_node::node::NodeError;
use tresor_coordinator_state::reply::Refusal;
use tresor_coordinator_view::RequestError;
use tresor_coordinator_view::error::list_hint;
use tresor_proto::v1::ErrorInfo;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{JobId, MemberId};
use tresor_vocabulary::values::FailureCause;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    #[error(transparent)]
    Request(#[from] RequestError),
    /// A worker's probe of an item's disks found something that the user must resolve first.
    #[error("{why}")]
    Disks { why: String, hint: String },
    /// A worker has failed while it read the vault for this request.
    #[error("{why}")]
    VaultUnreadable {
        kind: failure::Kind,
        why: String,
        hint: String,
    },
    /// A key manager has failed.
    #[error("{0}")]
    Key(String),
    /// The job belongs to another user, and the caller's role covers only its own jobs.
    #[error("{name} did not start job {job}, and the role {role} may only cancel its own jobs")]
    NotOwn { job: JobId, name: String, role: String },
    #[error("idempotency_key: it was drawn for another change: draw one for each")]
    OtherChange,
    #[error("idempotency_key: another request has used it; draw a new one for each change")]
    ReusedKey,
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error("{0}; try again later")]
    Busy(&'static str),
    #[error(
        "jobs still check the stores, and nothing was changed yet; send the request again with the same idempotency key"
    )]
    Checking,
    #[error("{0} needs coordinators of a newer version, and some are not upgraded yet")]
    NotUpgraded(&'static str),
    /// The random generator or an operation with the cluster key failed.
    #[error("could not {doing}: {why}")]
    Secrets {
        /// `wrap the key of vault main`, …
        doing: String,
        why: String,
    },
    #[error("{0}; this is a bug in the coordinator")]
    Bug(&'static str),
}

pub(crate) type Answer<T> = Result<T, Refused>;

impl From<Refusal> for Refused {
    fn from(refusal: Refusal) -> Self {
        Self::Node(NodeError::Refused(refusal))
    }
}

/// A permission error, in the same form as the state machine's.
pub(super) fn denied(why: String) -> Refused {
    Refusal::Denied(why).into()
}

/// A fencing error, in the same form as the state machine's.
pub(super) fn fenced(why: String) -> Refused {
    Refusal::Fenced(why).into()
}

impl Refused {
    pub(crate) fn invalid(field: impl Into<String>, rule: impl Into<String>) -> Self {
        RequestError::invalid(field, rule).into()
    }

    pub(crate) fn missing(what: &'static str, name: impl std::fmt::Display) -> Self {
        RequestError::missing(what, name).into()
    }

    /// Returns a `map_err` function for failures of the random generator or the cluster key.
    pub(crate) fn secrets<E: ToString>(doing: impl Into<String>) -> impl FnOnce(E) -> Self {
        let doing = doing.into();
        move |error| Self::Secrets {
            doing,
            why: error.to_string(),
        }
    }

    /// A precondition failed. `hint` says what to do first.
    pub fn held(why: impl Into<String>, hint: impl Into<String>) -> Self {
        let (why, hint) = (why.into(), hint.into());
        RequestError::Held { why, hint }.into()
    }

    pub fn kind(&self) -> failure::Kind {
        match self {
            Self::Request(error) => error.kind(),
            Self::OtherChange | Self::Disks { .. } => failure::Kind::Invalid,
            Self::VaultUnreadable { kind, .. } => *kind,
            Self::ReusedKey => failure::Kind::Fenced,
            Self::NotUpgraded(_) => failure::Kind::Unsupported,
            Self::NotOwn { .. } | Self::Key(_) => failure::Kind::Denied,
            Self::Node(NodeError::Refused(refusal)) => refusal.kind(),
            Self::Node(_) | Self::Busy { .. } | Self::Checking => failure::Kind::Retry,
            Self::Secrets { .. } | Self::Bug { .. } => failure::Kind::Bug,
        }
    }

    fn field(&self) -> &str {
        match self {
            Self::Node(NodeError::Refused(Refusal::Moved { .. })) => "slots",
            Self::Request(error) => error.field(),
            Self::Node(NodeError::Refused(Refusal::Invalid { field, .. })) => field,
            Self::OtherChange | Self::ReusedKey => "idempotency_key",
            Self::Checking => "checks",
            _ => "",
        }
    }

    fn hint(&self) -> String {
        match self {
            Self::Request(error) => error.hint().to_owned(),
            Self::Key(_) => String::from("check the key manager's program, its credentials and the key's policy"),
            Self::Disks { hint, .. } | Self::VaultUnreadable { hint, .. } => hint.clone(),
            Self::Node(NodeError::Refused(Refusal::Missing { what, .. })) => list_hint(what).to_owned(),
            Self::Node(NodeError::Refused(Refusal::Exists { what, name, .. })) if what == "job" => {
                format!("`tresor job watch {name}` waits for it")
            }
            Self::Node(NodeError::Refused(Refusal::Exists { what, name, .. })) if what == "worker" => format!(
                "if this host replaces that worker, or has lost its data, first run `tresor worker remove {name}`; \
                 otherwise join with another --name. A crashed ephemeral worker frees its name after 25 s"
            ),
            Self::Node(NodeError::Refused(Refusal::NotApprover(_))) => {
                String::from("`tresor approval list` shows the rule and the requests")
            }
            _ => String::new(),
        }
    }

    fn cause(&self) -> Option<FailureCause> {
        match self {
            Self::Node(NodeError::Refused(Refusal::NeedsApproval { .. })) => Some(FailureCause::NeedsApproval),
            Self::VaultUnreadable { .. } => Some(FailureCause::VaultUnreadable),
            _ => None,
        }
    }

    /// The member that leads instead of this one, if it is known.
    pub fn leader(&self) -> Option<MemberId> {
        match self {
            Self::Node(NodeError::NotLeader(leader)) => *leader,
            _ => None,
        }
    }

    /// Builds the gRPC status. `leader` is the leader's address, if another member leads and is known.
    pub fn status(&self, leader: &str) -> Status {
        let kind = match self {
            // The lease remains valid, but a plain retry of the call does not help.
            Self::Node(NodeError::Refused(Refusal::Moved { .. })) => ErrorInfo::MOVED,
            _ => self.kind().word(),
        };
        let info = ErrorInfo {
            kind: kind.to_owned(),
            field: self.field().to_owned(),
            hint: self.hint(),
            leader: leader.to_owned(),
            cause: self.cause().map(String::from).unwrap_or_default(),
        };
        info.into_status(self.to_string())
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tonic::Code;

    use super::*;

    fn info(status: &Status) -> ErrorInfo {
        ErrorInfo::of(status).unwrap()
    }

    #[test]
    fn a_status_says_what_helps_which_field_and_what_to_do() {
        let status = Refused::invalid("spec.zone", "is no time zone").status("");
        assert_eq!(status.code(), Code::InvalidArgument);
        assert_eq!(status.message(), "spec.zone: is no time zone");
        let said = info(&status);
        assert_eq!((said.kind.as_str(), said.field.as_str()), ("invalid", "spec.zone"));

        let status = Refused::missing("item", "web").status("");
        assert_eq!(
            (status.code(), status.message()),
            (Code::NotFound, "there is no item web")
        );
        assert_eq!(info(&status).hint, "`tresor item list` shows the items");
    }

    #[test]
    fn refusals_of_the_state_keep_their_kind_and_field() {
        let full = Refusal::Full {
            what: String::from("items"),
            max: 5,
        };
        let status = Refused::from(full).status("");
        assert_eq!(
            (status.code(), info(&status).kind.as_str()),
            (Code::ResourceExhausted, "full")
        );
        let invalid = Refusal::Invalid {
            field: String::from("level"),
            rule: String::from("is wrong"),
        };
        assert_eq!(info(&Refused::from(invalid).status("")).field, "level");
        let exists = Refusal::Exists {
            what: String::from("job"),
            name: String::from("12"),
            beside: String::from(": it backs up web"),
        };
        let status = Refused::from(exists).status("");
        assert_eq!(status.message(), "job 12 exists already: it backs up web");
        assert_eq!(info(&status).hint, "`tresor job watch 12` waits for it");
    }

    #[test]
    fn what_may_pass_is_to_be_repeated_and_tells_where_the_leader_is() {
        for passing in [
            NodeError::Unclear,
            NodeError::NoMajority,
            NodeError::Busy,
            NodeError::Stopping,
        ] {
            let status = Refused::from(passing).status("");
            assert_eq!(
                (status.code(), info(&status).kind.as_str()),
                (Code::Unavailable, "retry")
            );
        }
        let elsewhere = Refused::from(NodeError::NotLeader(Some(MemberId(2))));
        assert_eq!(elsewhere.leader(), Some(MemberId(2)));
        assert_eq!(info(&elsewhere.status("c2:7700")).leader, "c2:7700");
    }

    #[test]
    fn what_a_caller_wrote_is_repeated_up_to_a_bound() {
        let status = Refused::missing("item", "ä".repeat(10_000)).status("");
        assert!(status.message().chars().count() < 400);
    }
}
