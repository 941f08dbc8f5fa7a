//! RBAC for gRPC methods. The `.proto` files name the permission of each method, and any other path is refused.

use tresor_coordinator_security::{CallerRole, Permission, Role, allows};
use tresor_proto::tls::Role as NodeRole;
use tresor_proto::v1;

/// The authorisation that a method requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// None. The request carries its own credential, or the response is not sensitive.
    Anyone,
    With(Permission),
}

/// The role of callers on a standalone node's local socket. It has administrator rights.
pub(crate) const LOCAL: &str = Role::LOCAL;

/// Parses a role name. An unknown role has no permissions.
pub(crate) fn standing(role: &str) -> Option<CallerRole> {
    let node = || role.parse::<NodeRole>().ok().map(CallerRole::Node);
    Role::of_caller(role).map(CallerRole::Person).or_else(node)
}

impl Access {
    /// As `is_given_to`. A tenant has no admin, so its operators manage its own channels.
    pub(crate) fn admits(self, role: &str, is_limited: bool) -> bool {
        match self {
            Self::With(Permission::ManageChannels) if is_limited => {
                Self::With(Permission::ManageItems).is_given_to(role)
            }
            _ => self.is_given_to(role),
        }
    }

    /// Whether a role has this access. An empty role means an unauthenticated caller.
    pub(crate) fn is_given_to(self, role: &str) -> bool {
        match self {
            Self::Anyone => true,
            Self::With(permission) => standing(role).is_some_and(|standing| allows(standing, permission)),
        }
    }

    /// Whether an API token can grant this access. Otherwise only a node's certificate can.
    pub(crate) fn is_for_people(self) -> bool {
        Role::ALL.into_iter().any(|role| self.is_given_to(role.as_str()))
    }

    /// The roles with this access, for messages: `admin or auditor`.
    pub(crate) fn holders(self) -> String {
        let people = Role::ALL.map(Role::as_str);
        let nodes = NodeRole::ALL.map(NodeRole::as_str);
        let names: Vec<&str> = people
            .into_iter()
            .chain(nodes)
            .filter(|role| self.is_given_to(role))
            .collect();
        names.join(" or ")
    }
}

use Access::{Anyone, With};

macro_rules! access {
    (Anyone) => {
        Anyone
    };
    ($permission:ident) => {
        With(Permission::$permission)
    };
}

macro_rules! table {
    ($($path:literal $permission:ident;)*) => {
        &[
            $(($path, access!($permission)),)*
            // Health and reflection reveal nothing that is not in the source.
            ("/grpc.health.v1.Health/Check", Anyone),
            ("/grpc.health.v1.Health/Watch", Anyone),
            ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Anyone),
            ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Anyone),
        ]
    };
}

/// Every method that is served, and what its caller needs.
pub(crate) const PERMISSIONS: &[(&str, Access)] = tresor_proto::permissions!(table);

/// Looks up a method, and returns the table's static path with its access.
pub(crate) fn row(path: &str) -> Option<(&'static str, Access)> {
    PERMISSIONS.iter().find(|(row, _)| *row == path).copied()
}

/// The admin methods that a role may not call, each with the roles that may.
pub(crate) fn denied(role: &str, is_limited: bool) -> Vec<v1::Denied> {
    let of_people =
        |(path, access): &(&str, Access)| Some((path.strip_prefix("/tresor.v1.Admin/")?.to_owned(), *access));
    let methods = PERMISSIONS.iter().filter_map(of_people);
    let has_rule = |method: &str| {
        tresor_coordinator_view::tenant::METHODS
            .iter()
            .any(|known| known.replace('_', "").eq_ignore_ascii_case(method))
    };
    let denied = methods.filter(|(method, access)| {
        !access.admits(role, is_limited) || is_limited && *access != Anyone && !has_rule(method)
    });
    let denied = denied.map(|(method, access)| v1::Denied {
        method,
        holders: if access.is_given_to(role) {
            "an unlimited role".into()
        } else {
            access.holders()
        },
    });
    denied.collect()
}

/// Methods that any coordinator serves from its applied state, so that a thousand workers do not all watch the leader.
const FOR_ALL: &[&str] = &["/tresor.v1.Agent/Watch"];

/// Whether the leader alone answers a method: it changes the state, or reads what only the leader knows.
pub(crate) fn is_for_leader(path: &str) -> bool {
    if FOR_ALL.contains(&path) {
        return false;
    }
    [
        "/tresor.v1.Admin/",
        "/tresor.v1.Agent/",
        "/tresor.v1.Join/",
        "/tresor.v1.RootLogin/",
    ]
    .iter()
    .any(|service| path.starts_with(service))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message;

    use super::*;

    // The few fields of `google/protobuf/descriptor.proto` that name methods.
    #[derive(Message)]
    struct Set {
        #[prost(message, repeated, tag = "1")]
        files: Vec<File>,
    }
    #[derive(Message)]
    struct File {
        #[prost(string, tag = "2")]
        package: String,
        #[prost(message, repeated, tag = "6")]
        services: Vec<Service>,
    }
    #[derive(Message)]
    struct Service {
        #[prost(string, tag = "1")]
        name: String,
        #[prost(message, repeated, tag = "2")]
        methods: Vec<Method>,
    }
    #[derive(Message)]
    struct Method {
        #[prost(string, tag = "1")]
        name: String,
    }

    fn methods(descriptors: &[u8]) -> BTreeSet<String> {
        let set = Set::decode(descriptors).unwrap();
        let mut paths = BTreeSet::new();
        for file in &set.files {
            for service in &file.services {
                for method in &service.methods {
                    paths.insert(format!("/{}.{}/{}", file.package, service.name, method.name));
                }
            }
        }
        assert!(!paths.is_empty());
        paths
    }

    #[test]
    fn every_method_has_one_row_and_every_row_a_method() {
        let mut served = methods(tresor_proto::v1::DESCRIPTORS);
        // Services that workers serve.
        let of_workers =
            ["Slots", "Parts", "Files", "Objects", "Labs", "Gateway"].map(|service| format!("/tresor.v1.{service}/"));
        served.retain(|path| !of_workers.iter().any(|service| path.starts_with(service)));
        assert!(served.len() >= 57, "{}", served.len());
        served.extend(methods(tonic_health::pb::FILE_DESCRIPTOR_SET));
        served.extend(methods(tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET));
        served.extend(methods(tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET));
        let rows: Vec<String> = PERMISSIONS.iter().map(|(path, _)| (*path).to_owned()).collect();
        let unique: BTreeSet<String> = rows.iter().cloned().collect();
        assert_eq!(rows.len(), unique.len(), "a method has two rows");
        assert_eq!(unique, served);
    }

    #[test]
    fn who_may_only_look_changes_nothing() {
        for (path, access) in PERMISSIONS.iter().filter(|(_, access)| *access != Anyone) {
            for role in ["read-only", "auditor", "coordinator"] {
                let method = path.rsplit('/').next().unwrap();
                let looks = [
                    "Get",
                    "List",
                    "Watch",
                    "WhoAmI",
                    "Explain",
                    "Preview",
                    "VerifyAudit",
                    "StartSession",
                    "EndSession",
                    "CreateSignInLink",
                ];
                let nodes = [
                    "/tresor.v1.Peer/",
                    "/tresor.v1.KeyCheck/",
                    "/tresor.v1.RootLogin/",
                    "/tresor.v1.Join/",
                ];
                if access.is_given_to(role) && !nodes.iter().any(|service| path.starts_with(service)) {
                    assert!(looks.iter().any(|verb| method.starts_with(verb)), "{role} {path}");
                }
            }
        }
    }

    #[test]
    fn the_local_user_is_an_administrator_and_an_unknown_role_is_nobody() {
        for (path, access) in PERMISSIONS {
            assert_eq!(access.is_given_to(LOCAL), access.is_given_to("admin"), "{path}");
            for nobody in ["", "root", "Admin", "admin ", "joining worker"] {
                assert_eq!(access.is_given_to(nobody), *access == Anyone, "{path}");
            }
        }
    }

    #[test]
    fn who_has_a_permission_is_said_in_words() {
        assert_eq!(With(Permission::ReadAudit).holders(), "admin or auditor");
        assert_eq!(With(Permission::Agent).holders(), "worker");
        assert!(With(Permission::RunRestore).is_for_people() && !With(Permission::Peer).is_for_people());
    }

    #[test]
    fn whoever_looks_hears_what_they_may_not_call() {
        let denied = denied("read-only", false);
        let restore = denied.iter().find(|denied| denied.method == "StartRestore").unwrap();
        assert_eq!(restore.holders, With(Permission::RunRestore).holders());
        assert!(!denied.iter().any(|denied| denied.method == "ListItems"));
        assert!(super::denied("admin", false).is_empty() && super::denied(LOCAL, false).is_empty());
    }

    #[test]
    fn a_path_that_is_spelled_otherwise_has_no_row() {
        for path in [
            "",
            "/",
            "/tresor.v1.Admin",
            "/tresor.v1.Admin/",
            "/tresor.v1.Admin/whoami",
            "/tresor.v1.Admin/WhoAmI/",
            "//tresor.v1.Admin/WhoAmI",
            "/tresor.v1.Admin/%57hoAmI",
            "tresor.v1.Admin/WhoAmI",
        ] {
            assert!(row(path).is_none(), "{path}");
        }
    }
}
