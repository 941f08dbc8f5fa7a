//! Looks at the host and the user, and points a command to the target that `default_target` chooses.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::process::{DumpableBehavior, Gid, Uid, geteuid, set_dumpable_behavior};
use rustix::thread::{self, CapabilitySet, CapabilitySets};
use tresor_cli_base::args::Cli;
use tresor_cli_base::cluster::SavedLogin;
use tresor_cli_base::config::{Origin, Setting};
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Screen;
use tresor_proto::tls::Identity;
use tresor_vocabulary::ids::hex;

use super::default_target::{self, HomeState, Services, Situation, Target, User};
use super::unit::Unit;
use super::{HOME, USER, root_login, system};

/// The login that a command uses because of its host.
#[derive(Default)]
pub(crate) struct Redirect {
    pub login: Option<String>,
    /// That login is root's, and may need a new token.
    pub renews_login: bool,
}

/// May change the home, and the user of this process. So this runs before the settings are read, and before any thread starts.
pub(crate) fn apply(cli: &Cli, home: &mut Setting<PathBuf>, screen: &Screen) -> Result<Redirect, CliError> {
    let names_cluster =
        cli.global.cluster.is_some() || std::env::var_os("TRESOR_CLUSTER").is_some_and(|name| !name.is_empty());
    let Some(services) = enabled_services().filter(|_| !names_cluster && default_target::has_target(cli)) else {
        return Ok(Redirect::default());
    };
    let situation = Situation {
        services,
        user: user(),
        home: home_state(home),
        logins: logins(&home.value),
    };
    let login = |name: String, renews_login| Redirect {
        login: Some(name),
        renews_login,
    };
    match default_target::choose(&cli.verb, &situation) {
        Target::Login(name) => return Ok(login(name, false)),
        Target::RootLogin => return Ok(login(root_login::NAME.to_owned(), true)),
        Target::Refused { problem, hint } => return Err(CliError::usage_hint(problem, hint)),
        Target::ServicesHome => {
            home.value = HOME.into();
            if situation.user == User::Root {
                become_service_user()?;
            }
        }
        // Cron would mail this note after every run.
        Target::Unchanged
            if situation.home == HomeState::InUse && services == Services::Standalone && screen.can_ask() =>
        {
            screen.note(&format!(
                "note: this command acts on your own home {}; --home {HOME} reaches this host's service",
                home.value.display()
            ));
        }
        Target::Unchanged => {}
    }
    Ok(Redirect::default())
}

/// Every user can see these links, but not /etc/tresor.
fn enabled_services() -> Option<Services> {
    let links = Path::new("/etc/systemd/system/multi-user.target.wants");
    let units = [
        (Unit::Node, Services::Standalone),
        (Unit::Coordinator, Services::Coordinator),
        (Unit::Worker, Services::Member),
        (Unit::Console, Services::Member),
    ];
    let enabled = units
        .into_iter()
        .find(|(unit, _)| links.join(unit.to_string()).exists());
    enabled.map(|(_, services)| services)
}

fn user() -> User {
    match geteuid() {
        uid if uid.is_root() => User::Root,
        uid if Path::new(HOME).metadata().is_ok_and(|home| home.uid() == uid.as_raw()) => User::Service,
        _ => User::Other,
    }
}

fn home_state(home: &Setting<PathBuf>) -> HomeState {
    let has_entries = |name: &str| {
        home.value
            .join(name)
            .read_dir()
            .is_ok_and(|mut all| all.next().is_some())
    };
    let is_of_services = || {
        home.value
            .canonicalize()
            .is_ok_and(|path| Path::new(HOME).canonicalize().is_ok_and(|of| of == path))
    };
    match home.origin {
        Origin::Default if has_entries("vaults") || has_entries("node") || home.value.join("config.toml").exists() => {
            HomeState::InUse
        }
        Origin::Default => HomeState::Unused,
        _ if is_of_services() => HomeState::OfServices,
        _ => HomeState::Named,
    }
}

/// Only root can read which cluster this host has joined.
fn logins(home: &Path) -> Vec<String> {
    let identity = |unit: Unit| Identity::load(&unit.identity()).ok().flatten();
    let joined = identity(Unit::Coordinator).or_else(|| identity(Unit::Worker));
    let cluster = joined.map(|identity| hex(&identity.name().cluster));
    let is_foreign = |name: &String| match (SavedLogin::load(home, name), &cluster) {
        (Ok(Some(login)), Some(cluster)) => login.cluster != *cluster,
        _ => false,
    };
    let names = SavedLogin::names(home).unwrap_or_default();
    names.into_iter().filter(|name| !is_foreign(name)).collect()
}

/// New files then belong to the services' user, and the node accepts the connection.
///
/// The process keeps root's access to files, for the paths on its command line.
/// The service can choose which programs it starts. So those may only read, unless libvirt gives that user root's power anyway.
fn become_service_user() -> Result<(), CliError> {
    let ids = |option: &str| -> Result<Vec<u32>, CliError> {
        let listed = system::run("id", &[option, USER])?;
        Ok(listed.split(' ').filter_map(|id| id.parse().ok()).collect())
    };
    // `id` lists the primary group first.
    let (users, groups) = (ids("-u")?, Vec::from_iter(ids("-G")?.into_iter().map(Gid::from_raw)));
    let (Some(uid), Some(&gid)) = (users.first().copied().map(Uid::from_raw), groups.first()) else {
        return Err(CliError::usage(format!("this host has no user {USER}")));
    };
    let controls_libvirt = system::run("id", &["-nG", USER])?
        .split(' ')
        .any(|group| group == "libvirt");
    let switch = || -> rustix::io::Result<()> {
        let of_files =
            CapabilitySet::DAC_READ_SEARCH | CapabilitySet::DAC_OVERRIDE | CapabilitySet::CHOWN | CapabilitySet::FOWNER;
        let kept = of_files & thread::capabilities(None)?.permitted;
        let inherited = if controls_libvirt {
            kept
        } else {
            kept & CapabilitySet::DAC_READ_SEARCH
        };
        thread::set_keep_capabilities(true)?;
        thread::set_thread_groups(&groups)?;
        thread::set_thread_res_gid(gid, gid, gid)?;
        thread::set_thread_res_uid(uid, uid, uid)?;
        let sets = CapabilitySets {
            effective: kept,
            permitted: kept,
            inheritable: inherited,
        };
        thread::set_capabilities(None, sets)?;
        // QEMU's tools read passphrases from this process's memory files. Only a process with all its capabilities may do that.
        set_dumpable_behavior(DumpableBehavior::Dumpable)?;
        inherited
            .iter()
            .try_for_each(|one| thread::configure_capability_in_ambient_set(one, true))
    };
    switch().map_err(|error| CliError::file("become", format!("the user {USER}").as_str())(error.into()))
}
