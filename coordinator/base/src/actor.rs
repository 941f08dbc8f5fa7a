//! The issuer of a command.

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::{MemberId, TokenId, WorkerId};

/// On whose behalf a command is issued.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Actor {
    /// The cluster itself: the scheduler, an expired lease.
    Cluster,
    /// A person or program with this token.
    Token(TokenId),
    Worker(WorkerId),
    Member(MemberId),
    /// A user of a standalone home's local socket.
    Local {
        uid: u32,
    },
    /// The user who bootstrapped the cluster.
    Founder,
}

impl std::fmt::Display for Actor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Cluster => f.write_str("cluster"),
            Self::Token(id) => write!(f, "token {id}"),
            Self::Worker(id) => write!(f, "worker {id}"),
            Self::Member(id) => write!(f, "coordinator {id}"),
            Self::Local { uid } => write!(f, "local user {uid}"),
            Self::Founder => f.write_str("founder"),
        }
    }
}
