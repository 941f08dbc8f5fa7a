//! Chooses what a command works on, if its user has named neither a home nor a cluster. Pure.
//!
//! On a host with a service of Tresor, a new private home is almost always a mistake: no service would run its schedules.

use tresor_cli_base::args::needs::{NodeRequirement, VaultScope};
use tresor_cli_base::args::{Cli, ClusterVerb, NodeVerb, Verb};

use super::root_login;

/// The enabled services of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Services {
    Standalone,
    Coordinator,
    /// A worker or a console.
    Member,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum User {
    Root,
    /// The user of the services.
    Service,
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HomeState {
    /// The user has not named it, and it has at most logins.
    Unused,
    /// The user has not named it, but it has settings, a vault or a node.
    InUse,
    /// The user has named the home of the services.
    OfServices,
    Named,
}

#[derive(Debug, Clone)]
pub(super) struct Situation {
    pub services: Services,
    pub user: User,
    pub home: HomeState,
    /// The user's logins, without those that are known to be of another cluster.
    pub logins: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Target {
    /// The command does what it would do on any other host.
    Unchanged,
    /// The home of the services. Root takes their user's id for it, so that they can use its files.
    ServicesHome,
    Login(String),
    /// The login of `tresor login --local`, which the command creates or renews.
    RootLogin,
    Refused {
        problem: String,
        hint: &'static str,
    },
}

/// Whether a command acts on a home or a cluster. Services, and the commands that create or reach one, do not.
pub(super) fn has_target(cli: &Cli) -> bool {
    let needs = cli.verb.needs();
    let reads_store = !cli.global.store.is_empty() && needs.vaults != VaultScope::Given;
    match &cli.verb {
        _ if reads_store || cli.verb.service().is_some() => false,
        Verb::Cluster(ClusterVerb::Restore(_) | ClusterVerb::Recover(_) | ClusterVerb::VaultKey(_)) => false,
        Verb::Point(_) | Verb::Vault(_) | Verb::Node(NodeVerb::TakeOver) | Verb::Config(_) => true,
        _ => needs.wants != NodeRequirement::Nothing,
    }
}

pub(super) fn choose(verb: &Verb, situation: &Situation) -> Target {
    let Situation {
        services,
        user,
        home,
        logins,
    } = situation;
    let is_privileged = *user != User::Other;
    let target = match (home, services) {
        (HomeState::OfServices, Services::Standalone) if is_privileged => Target::ServicesHome,
        (HomeState::OfServices | HomeState::Named | HomeState::InUse, _) => Target::Unchanged,
        (HomeState::Unused, Services::Standalone) if is_privileged => Target::ServicesHome,
        (HomeState::Unused, _) if matches!(verb, Verb::Config(_)) && is_privileged => Target::ServicesHome,
        (HomeState::Unused, Services::Standalone) => Target::Refused {
            problem: String::from("only root may use the standalone node of this host"),
            hint: "run the command with sudo; --cluster '' uses a home of your own",
        },
        (HomeState::Unused, Services::Coordinator | Services::Member) => in_cluster(*services, *user, logins),
    };
    match target {
        // These commands must also work when nothing else does.
        Target::Refused { .. } if matches!(verb, Verb::Config(_) | Verb::SupportBundle(_)) => Target::Unchanged,
        target => target,
    }
}

fn in_cluster(services: Services, user: User, logins: &[String]) -> Target {
    let personal = Vec::from_iter(
        logins
            .iter()
            .map(String::as_str)
            .filter(|name| *name != root_login::NAME),
    );
    match personal[..] {
        [only] => Target::Login(only.to_owned()),
        [] if services == Services::Coordinator && user == User::Root => Target::RootLogin,
        [] => Target::Refused {
            problem: String::from("this host belongs to a cluster, and you are not logged in"),
            hint: "run the command as root on a coordinator, or log in with `tresor login HOST:PORT --ca-fingerprint SHA256`; --cluster '' uses a home of your own",
        },
        _ => Target::Refused {
            problem: format!("you have several logins: {}", personal.join(", ")),
            hint: "choose one with --cluster NAME",
        },
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    fn cli(line: &str) -> Cli {
        Cli::parse_from(format!("tresor {line}").split(' '))
    }

    fn target(line: &str, services: Services, user: User, home: HomeState, logins: &[&str]) -> Target {
        let logins = logins.iter().map(|name| (*name).to_owned()).collect();
        choose(
            &cli(line).verb,
            &Situation {
                services,
                user,
                home,
                logins,
            },
        )
    }

    #[test]
    fn only_root_gets_the_rights_of_a_service_without_a_login() {
        let status = |services, user| target("status", services, user, HomeState::Unused, &[]);
        assert_eq!(status(Services::Standalone, User::Root), Target::ServicesHome);
        assert_eq!(status(Services::Standalone, User::Service), Target::ServicesHome);
        assert_eq!(status(Services::Coordinator, User::Root), Target::RootLogin);
        for (services, user) in [
            (Services::Standalone, User::Other),
            (Services::Coordinator, User::Other),
            (Services::Coordinator, User::Service),
            (Services::Member, User::Root),
        ] {
            assert!(
                matches!(status(services, user), Target::Refused { .. }),
                "{services:?} {user:?}"
            );
        }
    }

    #[test]
    fn a_home_that_is_named_or_in_use_keeps_its_meaning() {
        for services in [Services::Standalone, Services::Coordinator, Services::Member] {
            for home in [HomeState::InUse, HomeState::Named] {
                assert_eq!(
                    target("status", services, User::Root, home, &["prod"]),
                    Target::Unchanged
                );
            }
        }
        let of_services = |services, user| target("status", services, user, HomeState::OfServices, &[]);
        assert_eq!(of_services(Services::Standalone, User::Root), Target::ServicesHome);
        assert_eq!(of_services(Services::Standalone, User::Other), Target::Unchanged);
        assert_eq!(of_services(Services::Coordinator, User::Root), Target::Unchanged);
    }

    #[test]
    fn a_personal_login_comes_before_the_token_of_root() {
        let with = |logins| target("status", Services::Coordinator, User::Root, HomeState::Unused, logins);
        assert_eq!(with(&["this-host"]), Target::RootLogin);
        assert_eq!(with(&["prod", "this-host"]), Target::Login(String::from("prod")));
        assert!(matches!(with(&["prod", "test"]), Target::Refused { .. }));
    }

    #[test]
    fn settings_and_support_bundles_need_no_login() {
        let on_worker = |line, user| target(line, Services::Member, user, HomeState::Unused, &[]);
        assert_eq!(on_worker("config show", User::Root), Target::ServicesHome);
        assert_eq!(on_worker("config show", User::Other), Target::Unchanged);
        assert_eq!(on_worker("support-bundle", User::Root), Target::Unchanged);
    }

    #[test]
    fn commands_for_a_disaster_and_for_the_host_have_no_target() {
        for line in [
            "point list --store file:///srv/main",
            "cluster recover /old --accept-loss --address c1:7420",
            "cluster init prod --address c1:7420",
            "worker start",
            "worker clean --all",
            "node start",
            "doctor",
            "login --local",
        ] {
            assert!(!has_target(&cli(line)), "{line}");
        }
        for line in [
            "status",
            "vault create main --store file:///srv/main",
            "point list",
            "console",
        ] {
            assert!(has_target(&cli(line)), "{line}");
        }
    }
}
