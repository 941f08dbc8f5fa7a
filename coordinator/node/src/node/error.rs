//! Errors of a coordinator's node.

use tresor_coordinator_state::reply::Refusal;
use tresor_vocabulary::ids::MemberId;

/// Why a change or a read failed, or has an unknown outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    /// The state machine refused the change. This is final.
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("this coordinator does not lead{}", .0.map(|id| format!("; coordinator {id} does")).unwrap_or_default())]
    NotLeader(Option<MemberId>),
    /// Leadership was lost before the commit was seen, so the outcome is unknown. Retry with the same idempotency key.
    #[error("the leader changed before it could answer")]
    Unclear,
    #[error("no majority of the coordinators answered in time")]
    NoMajority,
    #[error("the coordinator is overloaded; try again")]
    Busy,
    #[error("the coordinator could not read its disk: {0}")]
    Unreadable(String),
    #[error("the coordinator is stopping")]
    Stopping,
}
