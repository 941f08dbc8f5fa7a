#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::Parser as _;
use tresor_cli_base::args::{Cli, HostRole, Verb};
use tresor_cli_base::error::CliError;

use super::choices::{self, Choices};
use super::drop_ins;
use super::plan::{self, Bootstrap, DirectoryState, Host};
use super::step::{BOOTSTRAP_OUTPUT, HOOK, HOOK_PATH, Purpose, Step};
use super::unit::{Unit, UnitState};

const FIRST: &str = "coordinator hypervisor console --init prod --store-dir /srv/backup --libvirt-hook --behind-proxy";

#[derive(Clone, Default)]
struct FakeHost {
    files: BTreeMap<PathBuf, String>,
    directories: BTreeMap<PathBuf, DirectoryState>,
    qemu_group: Option<&'static str>,
    is_in_libvirt_group: bool,
    units: BTreeMap<Unit, UnitState>,
    joined: BTreeSet<Unit>,
}

impl Host for FakeHost {
    fn read(&self, path: &Path) -> Option<String> {
        self.files.get(path).cloned()
    }

    fn directory(&self, path: &Path) -> DirectoryState {
        self.directories.get(path).copied().unwrap_or(DirectoryState::Missing)
    }

    fn qemu_group(&self) -> Option<String> {
        self.qemu_group.map(str::to_owned)
    }

    fn is_in_libvirt_group(&self) -> bool {
        self.is_in_libvirt_group
    }

    fn unit(&self, unit: Unit) -> UnitState {
        self.units.get(&unit).copied().unwrap_or_default()
    }

    fn joined(&self, unit: Unit) -> Option<String> {
        self.joined.contains(&unit).then(|| String::from("ca"))
    }
}

impl FakeHost {
    fn bare() -> Self {
        Self {
            qemu_group: Some("kvm"),
            ..Self::default()
        }
    }

    fn plan(&self, line: &str) -> Result<(Choices, Vec<Step>), CliError> {
        let Verb::Setup(args) = Cli::parse_from(["tresor", "setup"].into_iter().chain(line.split_whitespace())).verb
        else {
            unreachable!()
        };
        let choices = plan::recorded(self)?.unwrap_or_default().with(&args, "h1:7420")?;
        let bootstrap = args.init.map_or(Bootstrap::Never, |_| Bootstrap::Asked);
        plan::check(&choices, self, bootstrap)?;
        let steps = plan::steps(&choices, self, bootstrap);
        plan::check_port(self, &steps, "h1:7420")?;
        Ok((choices, steps))
    }

    fn steps(&self, line: &str) -> Vec<Step> {
        self.plan(line).unwrap().1
    }

    fn after(mut self, line: &str) -> Self {
        let (choices, steps) = self.plan(line).unwrap();
        steps.into_iter().for_each(|step| self.apply(&choices, step));
        self
    }

    fn apply(&mut self, choices: &Choices, step: Step) {
        match step {
            Step::Record => _ = self.files.insert(choices::FILE.into(), choices.text()),
            Step::Directory(path, _) => _ = self.directories.insert(path, DirectoryState::InUse),
            Step::JoinLibvirtGroup => self.is_in_libvirt_group = true,
            Step::InstallHook => _ = self.files.insert(HOOK_PATH.into(), HOOK.into()),
            Step::WriteDropIn(unit, text) => _ = self.files.insert(unit.drop_in(), text),
            Step::RemoveDropIn(unit) => _ = self.files.remove(&unit.drop_in()),
            Step::WriteConsoleDropIn => {
                self.files
                    .insert(Unit::Console.drop_in(), drop_ins::for_console(choices, "ca"));
            }
            Step::Bootstrap => {
                self.joined.insert(Unit::Coordinator);
                self.files.insert(BOOTSTRAP_OUTPUT.into(), String::new());
            }
            Step::LogIn => _ = self.files.remove(Path::new(BOOTSTRAP_OUTPUT)),
            Step::Join(unit) => {
                self.joined.insert(unit);
                self.apply(choices, Step::Start(unit));
            }
            Step::Enable(unit) => self.units.entry(unit).or_default().is_enabled = true,
            Step::Start(unit) | Step::Restart(unit) => self.units.entry(unit).or_default().is_active = true,
        }
    }
}

#[test]
fn an_interrupted_run_goes_on_where_it_stopped_and_a_finished_one_changes_nothing() {
    for line in [
        FIRST,
        "hypervisor --join c1:7420",
        "standalone hypervisor --scratch-dir /srv/scratch",
    ] {
        let mut host = FakeHost::bare();
        let (choices, steps) = host.plan(line).unwrap();
        for (done, step) in steps.iter().enumerate() {
            host.apply(&choices, step.clone());
            assert_eq!(host.steps(line), steps[done + 1..], "after {step:?}");
        }
        assert_eq!(host.steps(""), []);
    }
}

#[test]
fn no_repair_replaces_a_lost_cluster_with_an_empty_one() {
    let mut host = FakeHost::bare().after(FIRST);
    assert!(host.plan("--init other").is_err());
    host.joined.remove(&Unit::Coordinator);
    assert_eq!(host.steps(""), [Step::Join(Unit::Coordinator)]);
    assert!(host.plan(FIRST).is_err());
}

#[test]
fn a_hypervisor_gets_the_directory_of_tpms_before_its_worker_starts() {
    let mut host = FakeHost::bare().after(FIRST);
    let tpms = PathBuf::from("/var/lib/libvirt/swtpm");
    host.directories.remove(&tpms);
    assert_eq!(
        host.steps(""),
        [Step::Directory(tpms, Purpose::Restores), Step::Restart(Unit::Worker)]
    );
}

#[test]
fn the_services_get_the_group_of_this_hosts_qemu_and_only_the_chosen_rights() {
    let host = FakeHost {
        qemu_group: Some("root"),
        ..FakeHost::default()
    }
    .after(FIRST);
    let has = |host: &FakeHost, text: &str| {
        [Unit::Worker, Unit::Serve, Unit::Guard].map(|unit| host.files[&unit.drop_in()].contains(text))
    };
    assert_eq!(has(&host, "SupplementaryGroups=libvirt root\n"), [true; 3]);
    assert_eq!(has(&host, "CAP_DAC_OVERRIDE"), [true, true, false]);
    assert_eq!(has(&host, "/srv/backup"), [true, false, false]);
    assert_eq!(has(&host, "DeviceAllow"), [false; 3]);
    let host = host.after("--restore-devices");
    assert_eq!(has(&host, "DeviceAllow"), [true, false, false]);
    let host = host.after("--no-restores").after("hypervisor");
    assert_eq!(has(&host, "CAP_"), [false; 3]);
}

#[test]
fn only_the_service_with_changed_settings_restarts() {
    let mut host = FakeHost::bare().after(FIRST);
    host.units.get_mut(&Unit::Worker).unwrap().has_old_settings = true;
    host.units.get_mut(&Unit::Coordinator).unwrap().has_old_program = true;
    assert_eq!(host.steps(""), [Step::Restart(Unit::Worker)]);
}

#[test]
fn a_coordinator_can_be_set_up_while_its_hosts_worker_has_not_joined() {
    let mut host = FakeHost::bare().after(FIRST);
    host.joined.remove(&Unit::Worker);
    let due = |role| host.steps("").iter().any(|step| step.serves(Unit::of_role(role)));
    assert!(due(HostRole::Hypervisor) && !due(HostRole::Coordinator));
}

#[test]
fn another_data_directory_or_port_in_the_operators_file_stops_a_bootstrap() {
    for (text, is_refused) in [
        ("A=\"--data /nvme\"", true),
        ("A=--listen=0.0.0.0:9000", true),
        ("# --data /nvme", false),
    ] {
        let mut host = FakeHost::bare();
        host.files.insert(Unit::Coordinator.environment_file(), text.into());
        assert_eq!(host.plan(FIRST).is_err(), is_refused, "{text}");
    }
}

#[test]
fn choices_that_cannot_work_are_refused_before_any_step() {
    for (line, problem) in [
        ("", "name this host's roles"),
        ("hypervisor", "no cluster is named"),
        ("worker --init prod", "needs the role coordinator"),
        ("standalone worker", "belongs to no cluster"),
        ("coordinator worker --join c1:7420", "different tokens"),
        (
            "coordinator --init prod --store-dir /srv/backup",
            "need the role worker",
        ),
        ("worker --join c1:7420 --self-signed", "need the role console"),
        (
            "console --join c1:7420 --behind-proxy",
            "does not know the cluster's CA",
        ),
        ("standalone --libvirt-hook", "need the role hypervisor"),
        ("standalone --store-dir backup", "absolute path"),
        ("standalone --store-dir /srv/%n", "cannot stand in a unit file"),
        ("standalone --restore-dir /a,/b", "list of directories"),
        ("standalone --restore-dir /var/run/images", "directory of the system"),
        ("standalone --store-dir /lib64", "directory of the system"),
        ("standalone --restore-dir /", "directory of the system"),
        ("standalone --restore-dir /etc/systemd", "directory of the system"),
    ] {
        let error = FakeHost::bare().plan(line).unwrap_err().to_string();
        assert!(error.contains(problem), "{line}: {error}");
    }
    assert!(FakeHost::default().plan("standalone hypervisor").is_err());
}

#[test]
fn addresses_may_have_spaces_after_their_commas() {
    let Verb::Setup(args) = Cli::parse_from(["tresor", "setup", "worker", "--join", "c1:7420, c2:7420"]).verb else {
        unreachable!()
    };
    let choices = Choices::default().with(&args, "h1:7420").unwrap();
    assert_eq!(choices.coordinators.as_deref(), Some("c1:7420,c2:7420"));
}

#[test]
fn an_error_in_the_recorded_choices_names_its_line() {
    let error = Choices::parse("roles = []\n\nlibvirt_hook = 3\n").unwrap_err();
    assert!(error.to_string().contains("setup.toml, line 3:"), "{error}");
}
