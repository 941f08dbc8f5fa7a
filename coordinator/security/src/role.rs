//! Role-based access control (RBAC). Every service checks this table before it does anything.
//!
//! | permission | admin | operator | restorer | auditor | read-only | coordinator | worker |
//! |---|---|---|---|---|---|---|---|
//! | read-state | x | x | x | x | x | x |  |
//! | read-audit | x |  |  | x |  |  |  |
//! | run-backup | x | x |  |  |  |  |  |
//! | run-restore | x | x | x |  |  |  |  |
//! | run-verify | x | x |  |  |  |  |  |
//! | manage-jobs | x | x |  |  |  |  |  |
//! | manage-items | x | x |  |  |  |  |  |
//! | manage-policies | x | x |  |  |  |  |  |
//! | manage-holds | x | x |  |  |  |  |  |
//! | remove-points | x |  |  |  |  |  |  |
//! | manage-vaults | x |  |  |  |  |  |  |
//! | manage-cluster | x |  |  |  |  |  |  |
//! | manage-tokens | x |  |  |  |  |  |  |
//! | peer |  |  |  |  |  | x |  |
//! | agent |  |  |  |  |  |  | x |
//! | renew |  |  |  |  |  | x | x |
//! | manage-channels | x |  |  |  |  |  |  |
//!
//! The roles follow common usage. An operator does the daily work, and can undo all of it. Only an admin may destroy recovery points
//! permanently, give out keys, or grant rights. A restorer can read all backed-up data, so this role is separate from read-only.
//! Only auditors and admins see the audit trail. Nodes lack the users' permissions to act, so a compromised worker cannot request a restore.
//!
//! Calls through a standalone node's Unix socket have the role admin: the caller owns the files anyway. Health and versions need no permission.

use std::fmt;

use tresor_proto::tls::Role as NodeRole;

pub use tresor_vocabulary::values::{Role, RoleError};

#[doc(hidden)]
pub use crate::released::role::*;

/// The role of an authenticated caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CallerRole {
    /// A caller with an API token of this role, or on the local socket.
    Person(Role),
    /// A caller with a node certificate.
    Node(NodeRole),
}

impl fmt::Display for CallerRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Person(role) => role.fmt(f),
            Self::Node(role) => role.fmt(f),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Permission {
    /// See everything but the audit trail: items, points, jobs, vaults, policies, members, reports.
    ReadState,
    /// See and verify the audit trail.
    ReadAudit,
    RunBackup,
    /// Start a restore, serve or mount a point, or read its files: everything that exposes backed-up data.
    RunRestore,
    RunVerify,
    /// Cancel and retry jobs.
    ManageJobs,
    /// Discover, protect, rename and unprotect items. Their backups stay.
    ManageItems,
    ManagePolicies,
    /// Hold, release and undelete points.
    ManageHolds,
    /// Remove points before they expire.
    RemovePoints,
    /// Make, change, take over and remove vaults, and their stores.
    ManageVaults,
    /// Members, workers, settings, upgrades, the clock, backups of the cluster itself.
    ManageCluster,
    /// API tokens and join tokens.
    ManageTokens,
    /// Raft between coordinators, and calls forwarded to the leader on behalf of their caller.
    Peer,
    /// A worker's calls to coordinators: leases, reports, sessions, commits.
    Agent,
    /// Renew the caller's own certificate.
    Renew,
    /// Notification channels. A tenant has this permission for its own channels.
    ManageChannels,
}

impl Permission {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ReadState => "read-state",
            Self::ReadAudit => "read-audit",
            Self::RunBackup => "run-backup",
            Self::RunRestore => "run-restore",
            Self::RunVerify => "run-verify",
            Self::ManageJobs => "manage-jobs",
            Self::ManageItems => "manage-items",
            Self::ManagePolicies => "manage-policies",
            Self::ManageHolds => "manage-holds",
            Self::RemovePoints => "remove-points",
            Self::ManageVaults => "manage-vaults",
            Self::ManageCluster => "manage-cluster",
            Self::ManageTokens => "manage-tokens",
            Self::Peer => "peer",
            Self::Agent => "agent",
            Self::Renew => "renew",
            Self::ManageChannels => "manage-channels",
        }
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

pub fn allows(standing: CallerRole, permission: Permission) -> bool {
    use Permission as P;
    match standing {
        CallerRole::Person(role) => {
            let roles: &[Role] = match permission {
                P::ReadState => &Role::ALL,
                P::ReadAudit => &[Role::Admin, Role::Auditor],
                P::RunRestore => &[Role::Admin, Role::Operator, Role::Restorer],
                P::RunBackup | P::RunVerify | P::ManageJobs | P::ManageItems | P::ManagePolicies | P::ManageHolds => {
                    &[Role::Admin, Role::Operator]
                }
                P::RemovePoints | P::ManageVaults | P::ManageCluster | P::ManageTokens | P::ManageChannels => {
                    &[Role::Admin]
                }
                P::Peer | P::Agent | P::Renew => &[],
            };
            roles.contains(&role)
        }
        CallerRole::Node(NodeRole::Coordinator) => matches!(permission, P::ReadState | P::Peer | P::Renew),
        CallerRole::Node(NodeRole::Worker) => matches!(permission, P::Agent | P::Renew),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Permission {
        /// All of them, in the order of the table.
        const ALL: [Self; 17] = [
            Self::ReadState,
            Self::ReadAudit,
            Self::RunBackup,
            Self::RunRestore,
            Self::RunVerify,
            Self::ManageJobs,
            Self::ManageItems,
            Self::ManagePolicies,
            Self::ManageHolds,
            Self::RemovePoints,
            Self::ManageVaults,
            Self::ManageCluster,
            Self::ManageTokens,
            Self::Peer,
            Self::Agent,
            Self::Renew,
            Self::ManageChannels,
        ];
    }

    #[test]
    fn the_table_above_is_what_is_allowed() {
        let standings: Vec<CallerRole> = Role::ALL
            .into_iter()
            .map(CallerRole::Person)
            .chain(NodeRole::ALL.into_iter().map(CallerRole::Node))
            .collect();
        let source = include_str!("role.rs");
        let written: Vec<&str> = source
            .lines()
            .filter_map(|line| line.strip_prefix("//! | "))
            .skip(1)
            .collect();
        let allowed: Vec<String> = Permission::ALL
            .into_iter()
            .map(|permission| {
                let marks = standings
                    .iter()
                    .map(|&standing| if allows(standing, permission) { " x |" } else { "  |" });
                format!("{permission} |{}", marks.collect::<String>())
            })
            .collect();
        assert_eq!(written, allowed);
    }

    #[test]
    fn all_permissions_are_in_the_table() {
        let mut all = Permission::ALL.to_vec();
        all.sort_unstable();
        all.dedup();
        // The last one is `ManageChannels`; its number is how many come before it.
        assert_eq!(all.len(), Permission::ManageChannels as usize + 1);
    }

    #[test]
    fn a_node_may_nothing_that_people_may_but_look() {
        for permission in Permission::ALL {
            let person = allows(CallerRole::Person(Role::Admin), permission);
            for node in NodeRole::ALL {
                let node = allows(CallerRole::Node(node), permission);
                assert!(!(person && node) || permission == Permission::ReadState, "{permission}");
            }
            for role in Role::ALL {
                assert!(
                    person || !allows(CallerRole::Person(role), permission),
                    "{role} may {permission} and an admin may not"
                );
            }
        }
    }

    #[test]
    fn roles_read_what_they_write() {
        for role in Role::ALL {
            assert_eq!(role.to_string().parse(), Ok(role));
            assert_eq!(serde_json::to_string(&role).ok(), Some(format!("\"{role}\"")));
        }
        assert!("Admin".parse::<Role>().is_err());
    }
}
