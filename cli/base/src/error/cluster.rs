//! Errors of requests to a cluster, with their failure kinds and hints.

use std::error::Error as _;

use tonic::{Code, Status};
use tresor_proto::stored_texts;
use tresor_proto::v1::ErrorInfo;
use tresor_vocabulary::causes::innermost;
use tresor_vocabulary::counts::Requests;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::values::FailureCause;

use crate::exit::Failure;

#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error("{verb} needs a cluster or a home with a node, but you chose no cluster, and this home has no node")]
    NoneChosen {
        /// The command, such as `job list`.
        verb: &'static str,
        logins: Vec<String>,
    },
    #[error("there is no login for {cluster}")]
    NotKept { cluster: String },
    #[error("the login in {path} {why}")]
    Damaged { path: String, why: String },
    #[error("could not trust the coordinator at {address}: {why}")]
    Untrusted { address: String, why: String },
    #[error("cluster {cluster} does not answer: {why}")]
    Unreachable { cluster: String, why: String },
    #[error(transparent)]
    Refused(#[from] Box<Refusal>),
    #[error("the cluster gave an invalid answer: {what}")]
    Answer { what: &'static str },
    #[error("job {job} failed: {why}")]
    JobFailed {
        job: u64,
        why: String,
        kind: Kind,
        /// May be empty.
        hint: String,
        /// Whether the failure is on the worker's host, including its disks and index. Otherwise the vault or its store failed.
        of_machine: bool,
        /// Store requests before the failure, as far as the worker reported them.
        requests: Box<Requests>,
    },
    #[error("job {job} was cancelled{}", because(why))]
    JobCancelled { job: u64, why: String },
    #[error("the VM has crashed or was stopped before its disks were complete; job {job} still serves its point")]
    VmDown { job: u64 },
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", worded(field, message))]
pub struct Refusal {
    pub kind: Kind,
    pub message: String,
    /// The invalid field of the request, if the error names one.
    pub field: String,
    /// May be empty.
    pub hint: String,
    /// The leader's address, if another coordinator answered and knows it.
    pub leader: String,
    /// Whether the cluster sent this refusal. Otherwise the connection broke.
    pub said: bool,
    pub cause: Option<FailureCause>,
}

fn because(why: &str) -> String {
    if why.is_empty() {
        String::new()
    } else {
        format!(": {why}")
    }
}

/// Prefixes the message with the invalid field's name, without its `spec.` path.
fn worded(field: &str, message: &str) -> String {
    if field.is_empty() {
        return message.to_owned();
    }
    let plain = field.trim_start_matches("spec.").replace('_', " ");
    match message.strip_prefix(field) {
        Some(rest) if rest.starts_with(':') => format!("{plain}{rest}"),
        _ if message.to_lowercase().starts_with(&plain) => message.to_owned(),
        _ => format!("{plain}: {message}"),
    }
}

impl From<&Status> for Refusal {
    fn from(status: &Status) -> Self {
        if let Some(info) = ErrorInfo::of(status) {
            return Self {
                kind: info.kind(),
                // An older coordinator sends no cause.
                cause: info.cause().or_else(|| stored_texts::refusal_cause(status.message())),
                message: status.message().to_owned(),
                field: info.field,
                hint: info.hint,
                leader: info.leader,
                said: true,
            };
        }
        // A status without details comes from a proxy, a foreign server, or this client. A broken connection has many codes, but always a source.
        let broken = status.source().is_some();
        let kind = match status.code() {
            _ if broken => Kind::Retry,
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::ResourceExhausted => Kind::Retry,
            Code::NotFound => Kind::Missing,
            Code::Unauthenticated | Code::PermissionDenied => Kind::Denied,
            Code::InvalidArgument | Code::AlreadyExists | Code::OutOfRange => Kind::Invalid,
            Code::FailedPrecondition | Code::Aborted => Kind::Fenced,
            Code::DataLoss => Kind::Corrupt,
            Code::Unimplemented => Kind::Unsupported,
            Code::Ok | Code::Unknown | Code::Internal => Kind::Bug,
        };
        let message = match status.message() {
            _ if broken => innermost(status).to_string(),
            "" => status.code().to_string().to_lowercase(),
            message => message.to_owned(),
        };
        Self {
            kind,
            message,
            field: String::new(),
            hint: String::new(),
            leader: String::new(),
            said: false,
            cause: None,
        }
    }
}

impl ClusterError {
    pub fn failure(&self) -> Failure {
        match self {
            Self::NoneChosen { .. } => Failure::Usage,
            Self::NotKept { .. } | Self::Untrusted { .. } => Failure::Vault(Kind::Denied),
            Self::Damaged { .. } => Failure::Machine(Kind::Invalid),
            Self::Unreachable { .. } => Failure::Vault(Kind::Retry),
            // To the user, an invalid request field is a wrong option.
            Self::Refused(refusal) if refusal.kind == Kind::Invalid && !refusal.field.is_empty() => Failure::Usage,
            Self::Refused(refusal) => Failure::Vault(refusal.kind),
            Self::Answer { .. } => Failure::Vault(Kind::Bug),
            Self::JobFailed {
                kind, of_machine: true, ..
            } => Failure::Machine(*kind),
            Self::JobFailed { kind, .. } => Failure::Vault(*kind),
            Self::VmDown { .. } => Failure::Machine(Kind::Retry),
            Self::JobCancelled { .. } => Failure::Vault(Kind::Invalid),
        }
    }

    pub fn hint(&self) -> Option<String> {
        let text = match self {
            Self::NoneChosen { logins, .. } if !logins.is_empty() => {
                return Some(format!(
                    "there is a login for {}: use --cluster NAME",
                    logins.join(", ")
                ));
            }
            Self::NoneChosen { .. } => {
                "`tresor backup DISK` or `tresor node start` makes the node; to use a cluster, run `tresor login`, then add --cluster NAME"
            }
            Self::NotKept { .. } => "log in with `tresor login HOST:PORT --ca-fingerprint SHA256`",
            Self::Damaged { .. } => "log in again with `tresor login HOST:PORT --ca-fingerprint SHA256`",
            Self::Untrusted { .. } => {
                "compare the addresses and the fingerprint with those of the cluster; if the cluster was recovered or made again, log in again"
            }
            Self::Unreachable { .. } => {
                "check that a coordinator runs, and that no firewall blocks it; `tresor config show` lists the addresses"
            }
            Self::Refused(refusal) => return refusal.hint(),
            Self::Answer { .. } => {
                "check that the cluster runs the same version of tresor; if it does, please report this with the output of -vv"
            }
            // The same request would fail again.
            Self::JobFailed {
                kind: Kind::Invalid | Kind::Cancelled,
                hint,
                ..
            } if hint.is_empty() => return None,
            Self::JobFailed { job, hint, .. } if hint.is_empty() => {
                return Some(format!(
                    "`tresor explain job {job}` says why, and `tresor job retry {job}` starts it again"
                ));
            }
            Self::JobFailed { hint, .. } => hint,
            Self::VmDown { job } => {
                return Some(format!(
                    "start the VM again, and run `tresor job watch {job}`; or remove the VM with its disks"
                ));
            }
            Self::JobCancelled { job, .. } => return Some(format!("start it again with `tresor job retry {job}`")),
        };
        Some(text.to_owned())
    }
}

impl Refusal {
    fn hint(&self) -> Option<String> {
        if !self.hint.is_empty() {
            return Some(self.hint.clone());
        }
        let text = match self.kind {
            Kind::Denied
                if self.cause == Some(FailureCause::NeedsApproval) || stored_texts::refuses_approver(&self.message) =>
            {
                "`tresor approval list` shows the rule and the requests"
            }
            Kind::Denied => {
                "ask an admin of the cluster for another role; if your token has expired, run `tresor login`"
            }
            Kind::Unsupported => "the cluster and this program have different versions; upgrade the older one",
            Kind::Retry | Kind::Lost => "check `tresor cluster status`, then try again",
            Kind::Full => "`tresor cluster status` says what is full",
            Kind::Corrupt => "run `tresor vault verify`",
            Kind::Bug => "this is a bug in tresor; please report it with the coordinators' logs",
            // The message already names the obstacle.
            Kind::Fenced | Kind::Missing | Kind::Invalid | Kind::Cancelled => return None,
        };
        Some(text.to_owned())
    }

    pub fn may_pass(&self) -> bool {
        matches!(self.kind, Kind::Retry | Kind::Lost) && self.cause != Some(FailureCause::VaultUnreadable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(kind: &str, field: &str) -> ClusterError {
        let info = ErrorInfo {
            kind: kind.to_owned(),
            field: field.to_owned(),
            ..Default::default()
        };
        ClusterError::Refused(Box::new(Refusal::from(&info.into_status("no"))))
    }

    #[test]
    fn every_refusal_has_the_exit_code_that_the_documentation_promises() {
        for (kind, field, code) in [
            ("retry", "", 7),
            ("invalid", "spec.schedule", 2),
            ("invalid", "", 1),
            ("missing", "name", 4),
            ("corrupt", "", 3),
            ("fenced", "version", 6),
            ("full", "", 8),
            ("denied", "", 5),
            ("bug", "", 1),
            ("a-word-of-tomorrow", "", 1),
        ] {
            assert_eq!(refused(kind, field).failure().code().number(), code, "{kind}");
        }
    }

    #[test]
    fn a_status_without_details_is_told_by_its_code() {
        for (code, number) in [
            (Code::Unavailable, 7),
            (Code::Unauthenticated, 5),
            (Code::PermissionDenied, 5),
            (Code::NotFound, 4),
            (Code::Unimplemented, 1),
            (Code::Internal, 1),
        ] {
            let refusal = Refusal::from(&Status::new(code, ""));
            assert!(!refusal.message.is_empty());
            let error = ClusterError::Refused(Box::new(refusal));
            assert_eq!(error.failure().code().number(), number, "{code:?}");
        }
    }

    #[test]
    fn a_broken_connection_may_pass_whatever_its_code_is() {
        let refused = std::io::Error::new(std::io::ErrorKind::ConnectionRefused, "connection refused");
        let refusal = Refusal::from(&Status::from_error(Box::new(refused)));
        assert!(refusal.may_pass() && !refusal.said);
        assert_eq!(refusal.message, "connection refused");
    }

    #[test]
    fn the_field_stands_in_front_of_the_message_once() {
        for (field, message, text) in [
            ("", "it is held", "it is held"),
            (
                "spec.late_after",
                "spec.late_after: is no time",
                "late after: is no time",
            ),
            ("spec.disks.path", "must be absolute", "disks.path: must be absolute"),
            (
                "schedule",
                "schedule \"x\" has one field",
                "schedule \"x\" has one field",
            ),
            ("spec.zone", "Zone Mars/Base is unknown", "Zone Mars/Base is unknown"),
        ] {
            assert_eq!(worded(field, message), text);
        }
    }
}
