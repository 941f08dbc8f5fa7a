//! Carries out the steps of a plan. After an interruption, the next plan has the steps that are still due.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use serde::Deserialize;
use tresor_cli_base::app::App;
use tresor_cli_base::cluster::SavedLogin;
use tresor_cli_base::error::CliError;
use tresor_vocabulary::durable;
use zeroize::Zeroizing;

use super::choices::{self, Choices};
use super::plan::{self, Host as _};
use super::step::{BOOTSTRAP_OUTPUT, HOOK, HOOK_PATH, Purpose, Step};
use super::system::{System, finish, last_log_lines, run};
use super::unit::Unit;
use super::{HOME, USER, drop_ins};

/// Secrets that one step needs are here, so that a reboot removes those of an interrupted run.
const RUNTIME: &str = "/run/tresor-setup";
/// Longer than the service's own timeout, whose message is better.
const JOIN_TIMEOUT: Duration = Duration::from_secs(150);
const POLL: Duration = Duration::from_millis(200);

pub(super) struct Installer<'a> {
    pub app: &'a App,
    pub system: &'a System,
    pub choices: &'a Choices,
    /// The name under which this host joins, and the address of its coordinator.
    pub name: String,
    pub address: String,
    /// Without one, the login to the bootstrapped cluster creates a token.
    pub token: Option<Zeroizing<String>>,
}

/// The output of `cluster init`.
#[derive(Deserialize)]
struct NewCluster {
    cluster: String,
    address: String,
    ca_fingerprint: String,
    token: String,
}

/// Keeps a second run away, until the file is dropped.
pub(super) fn lock() -> Result<File, CliError> {
    let opened = durable::make_folder(RUNTIME.as_ref()).and_then(|()| File::open(RUNTIME));
    let directory = opened.map_err(CliError::file("open", RUNTIME))?;
    directory
        .try_lock()
        .map_err(|_| CliError::usage("another `tresor setup` is running"))?;
    Ok(directory)
}

impl Installer<'_> {
    pub(super) fn apply(&self, step: &Step) -> Result<(), CliError> {
        match step {
            Step::Record => write(choices::FILE.as_ref(), &self.choices.text(), 0o644),
            Step::Directory(path, purpose) => self.directory(path, *purpose).map_err(CliError::file("prepare", path)),
            Step::JoinLibvirtGroup => run("usermod", &["--append", "--groups", "libvirt", USER]).map(drop),
            Step::InstallHook => install_hook(),
            Step::WriteDropIn(unit, text) => write(&unit.drop_in(), text, 0o644).and_then(|()| reload_units()),
            Step::RemoveDropIn(unit) => remove(&unit.drop_in()).and_then(|()| reload_units()),
            Step::WriteConsoleDropIn => {
                let fingerprint = plan::fingerprint(self.choices, self.system).unwrap_or_default();
                self.apply(&Step::WriteDropIn(
                    Unit::Console,
                    drop_ins::for_console(self.choices, &fingerprint),
                ))
            }
            Step::Bootstrap => self.bootstrap(),
            Step::LogIn => self.log_in(),
            Step::Join(unit) => self.join(*unit),
            Step::Enable(unit) => systemctl("enable", *unit),
            Step::Start(unit) if unit.is_socket() => systemctl("start", *unit),
            Step::Start(unit) | Step::Restart(unit) => restart(*unit),
        }
    }

    fn directory(&self, path: &Path, purpose: Purpose) -> io::Result<()> {
        create_directories(path)?;
        // QEMU runs as another user, and must reach its files.
        fs::set_permissions(path, Permissions::from_mode(0o711))?;
        match purpose {
            Purpose::Restores => Ok(()),
            Purpose::Stores | Purpose::Scratch => chown(path, Some(self.system.uid), Some(self.system.gid)),
        }
    }

    /// ◆ The administrator's token is shown only once. So it goes straight into a file, and an interruption does not stop that process.
    fn bootstrap(&self) -> Result<(), CliError> {
        let path = Path::new(BOOTSTRAP_OUTPUT);
        let failed = CliError::file("write", path);
        durable::make_folder(durable::folder_of(path)).map_err(failed)?;
        let output = File::options()
            .create(true)
            .write(true)
            .truncate(true)
            .mode(0o600)
            .open(path)
            .map_err(failed)?;
        let mut command = this_program(HOME.as_ref())?;
        command
            .uid(self.system.uid)
            .gid(self.system.gid)
            .current_dir("/")
            .process_group(0);
        command.args([
            "--json",
            "cluster",
            "init",
            self.cluster(),
            "--address",
            &self.address,
            "--coordinator",
            &self.name,
        ]);
        if let Err(error) = finish(command.stdout(output.try_clone().map_err(failed)?)) {
            remove(path)?;
            return Err(error);
        }
        output
            .sync_all()
            .and_then(|()| durable::sync_folder_of(path))
            .map_err(failed)
    }

    fn cluster(&self) -> &str {
        self.choices.cluster.as_deref().unwrap_or_default()
    }

    fn log_in(&self) -> Result<(), CliError> {
        let (home, token) = (&self.app.settings.home.value, Path::new(RUNTIME).join("login.token"));
        let output = Zeroizing::new(self.system.read(BOOTSTRAP_OUTPUT.as_ref()).unwrap_or_default());
        let new: NewCluster =
            serde_json::from_str(&output).map_err(|error| CliError::file("read", BOOTSTRAP_OUTPUT)(error.into()))?;
        // Scripts may rely on the present default of a home that is in use.
        let settings = home.join("config.toml");
        let has_vaults = home
            .join("vaults")
            .read_dir()
            .is_ok_and(|mut vaults| vaults.next().is_some());
        let is_new_home =
            !settings.exists() && !has_vaults && SavedLogin::names(home)?.iter().all(|name| *name == new.cluster);
        write(&token, &Zeroizing::new(new.token), 0o600)?;
        let mut command = this_program(home)?;
        command.args([
            "login",
            &new.address,
            "--name",
            &new.cluster,
            "--ca-fingerprint",
            &new.ca_fingerprint,
        ]);
        let logged_in = finish(command.arg("--token-file").arg(&token));
        remove(&token)?;
        logged_in?;
        finish(this_program(home)?.args(["--cluster", &new.cluster, "cluster", "zone", &self.zone()]))?;
        match is_new_home {
            true => write(&settings, &format!("cluster = \"{}\"\n", new.cluster), 0o600)?,
            false => self.app.screen.note(&format!(
                "    your default stays, so name the cluster with --cluster {}",
                new.cluster
            )),
        }
        remove(BOOTSTRAP_OUTPUT.as_ref())
    }

    /// The time zone of a new cluster: that of the coordinator's options, or else this host's.
    fn zone(&self) -> String {
        let of_host = || jiff::tz::TimeZone::system().iana_name().unwrap_or("UTC").to_owned();
        plan::option(self.system, Unit::Coordinator, "--zone").unwrap_or_else(of_host)
    }

    fn join_token(&self, unit: Unit) -> Result<Zeroizing<String>, CliError> {
        if let Some(token) = &self.token {
            return Ok(token.clone());
        }
        let mut command = this_program(&self.app.settings.home.value)?;
        command.args([
            "--cluster",
            self.cluster(),
            "cluster",
            "join-token",
            "create",
            "--valid",
            "10m",
            "--role",
            unit.word(),
        ]);
        finish(&mut command).map(Zeroizing::new)
    }

    /// The service itself joins, with a temporary drop-in. It gets the token as a credential, which no argument or environment shows.
    fn join(&self, unit: Unit) -> Result<(), CliError> {
        let [token, variables] = ["join.token", "join.env"].map(|name| Path::new(RUNTIME).join(name));
        let drop_in = PathBuf::from(format!("/run/systemd/system/{unit}.d/join.conf"));
        let coordinators = self.choices.coordinators.as_deref().unwrap_or_default();
        let mut options = format!(
            "--join {coordinators} --name {} --token-file /run/credentials/{unit}/join.token",
            self.name
        );
        if unit == Unit::Coordinator {
            options += &format!(" --address {}", self.address);
        }
        write(&token, &self.join_token(unit)?, 0o600)?;
        write(
            &variables,
            &format!("TRESOR_{}_JOIN=\"{options}\"\n", unit.word().to_uppercase()),
            0o600,
        )?;
        // With these defaults, the drop-in of an interrupted run cannot keep the unit from starting.
        let text = format!(
            "[Service]\nLoadCredential=join.token:{}\nSetCredential=join.token:none\nEnvironmentFile=-{}\n",
            token.display(),
            variables.display()
        );
        write(&drop_in, &text, 0o644)?;
        let joined = restart(unit).and_then(|()| self.await_identity(unit));
        if joined.is_err() {
            systemctl("stop", unit)?;
        }
        [drop_in, token, variables].iter().try_for_each(|path| remove(path))?;
        reload_units().and(joined)
    }

    fn await_identity(&self, unit: Unit) -> Result<(), CliError> {
        let deadline = Instant::now() + JOIN_TIMEOUT;
        while self.system.joined(unit).is_none() {
            if self.system.unit(unit).has_failed || Instant::now() >= deadline {
                let hint =
                    "check the address, and that the token is unused and for this role; then run the command again";
                return Err(CliError::Process(
                    String::from("its journal says"),
                    Some(hint),
                    last_log_lines(unit).into(),
                ));
            }
            std::thread::sleep(POLL);
        }
        Ok(())
    }
}

/// A command of this program, which the caller's environment does not redirect to another cluster.
fn this_program(home: &Path) -> Result<Command, CliError> {
    let mut command = Command::new(std::env::current_exe().map_err(CliError::file("find", "this program"))?);
    command.env_clear().arg("--quiet").arg("--home").arg(home);
    Ok(command)
}

/// libvirt looks for new hooks when it is reloaded.
fn install_hook() -> Result<(), CliError> {
    write(HOOK_PATH.as_ref(), HOOK, 0o755)?;
    for daemon in ["libvirtd.service", "virtqemud.service"] {
        if run("systemctl", &["is-active", daemon]).is_ok() {
            run("systemctl", &["reload", daemon])?;
        }
    }
    Ok(())
}

fn systemctl(verb: &str, unit: Unit) -> Result<(), CliError> {
    run("systemctl", &[verb, &unit.to_string()]).map(drop)
}

fn reload_units() -> Result<(), CliError> {
    run("systemctl", &["daemon-reload"]).map(drop)
}

/// The operator may have changed a drop-in of their own. A plain start would wait for the pause after a failure.
fn restart(unit: Unit) -> Result<(), CliError> {
    reload_units().and_then(|()| systemctl("restart", unit))
}

/// Creates missing directories that everybody can enter, whatever the umask is.
fn create_directories(path: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|above| !above.is_dir()).collect();
    missing.into_iter().rev().try_for_each(|directory| {
        fs::create_dir(directory)?;
        fs::set_permissions(directory, Permissions::from_mode(0o755))
    })
}

fn write(path: &Path, text: &str, mode: u32) -> Result<(), CliError> {
    let written = create_directories(durable::folder_of(path))
        .and_then(|()| durable::replace(path, text.as_bytes()))
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)));
    written.map_err(CliError::file("write", path))
}

fn remove(path: &Path) -> Result<(), CliError> {
    durable::remove(path).map_err(CliError::file("remove", path))
}
