//! `tresor doctor`: compares the host with its setup, and asks each service for its own checks.

use std::time::Duration;

use futures::future::join_all;
use serde::Serialize;
use tokio::net::TcpStream;
use tresor_cli_base::app::App;
use tresor_cli_base::args::HostRole;
use tresor_cli_base::error::CliError;
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_vocabulary::human;
use tresor_worker::doctor::{self, Check, Expectations, Finding, Outcome};

use super::choices::{self, Choices};
use super::plan::{self, Bootstrap, Host as _};
use super::step::{Purpose, Step};
use super::system::{System, last_log_lines};
use super::unit::Unit;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Serialize)]
pub(super) struct Report {
    /// No check has failed.
    pub passed: bool,
    findings: Vec<UnitFinding>,
}

#[derive(Serialize)]
struct UnitFinding {
    /// None for a finding about the whole host.
    unit: Option<String>,
    #[serde(flatten)]
    finding: Finding,
}

pub(crate) async fn run(app: &App) -> Result<Answer, CliError> {
    let report = examine(&System::open()?, &Unit::ALL).await?;
    Ok(app
        .screen
        .answer(&report, || report.text())
        .with_code_if(!report.passed, Code::Failed))
}

pub(super) async fn examine(system: &System, units: &[Unit]) -> Result<Report, CliError> {
    let choices = plan::recorded(system)?;
    let active = Vec::from_iter(
        Unit::ALL
            .into_iter()
            .filter(|unit| units.contains(unit) && system.unit(*unit).is_active),
    );
    let of_host = match &choices {
        Some(choices) => against_choices(choices, system, units),
        None => without_choices(system, &active),
    };
    let choices = choices.unwrap_or_default();
    let of_units = join_all(active.iter().map(|unit| of_unit(*unit, &choices, system))).await;
    let mut findings = Vec::from_iter(of_host.into_iter().map(|finding| UnitFinding { unit: None, finding }));
    for (unit, found) in active.iter().zip(of_units) {
        findings.extend(found.into_iter().map(|finding| UnitFinding {
            unit: Some(unit.to_string()),
            finding,
        }));
    }
    let passed = findings.iter().all(|one| one.finding.outcome != Outcome::Failed);
    Ok(Report { passed, findings })
}

fn against_choices(choices: &Choices, system: &System, units: &[Unit]) -> Vec<Finding> {
    let mut steps = plan::steps(choices, system, Bootstrap::Never);
    steps.retain(|step| step.serves(units));
    if steps.is_empty() {
        return vec![Check::Setup.ok(format!("the host matches {}", choices::FILE))];
    }
    let finding = |step: &Step| match step {
        Step::Start(unit) if system.unit(*unit).has_failed => Some(stopped(*unit)),
        // Such a restart only follows from another fault.
        Step::Restart(unit) if !system.unit(*unit).has_old_settings => None,
        Step::Restart(_) => Some(Check::Setup.warning(step.fault(), "run `tresor setup`")),
        Step::Join(_) => {
            Some(Check::Setup.failed(step.fault(), "run `tresor setup --join HOST:PORT --token-file FILE`"))
        }
        Step::Directory(_, Purpose::Stores) => {
            Some(Check::Setup.failed(step.fault(), "mount it if it is a mount, and run `tresor setup`"))
        }
        _ => Some(Check::Setup.failed(step.fault(), "run `tresor setup`")),
    };
    steps.iter().filter_map(finding).collect()
}

/// A host that was set up by hand has the roles of its enabled units.
fn without_choices(system: &System, active: &[Unit]) -> Vec<Finding> {
    let cure = "run `tresor setup` with this host's roles";
    let first = match active.iter().all(|unit| unit.is_socket()) {
        true => Check::Setup.failed("no service of Tresor runs on this host", cure),
        false => Check::Setup.warning(
            format!("{}, so roles and restore targets are not checked", Step::Record.fault()),
            cure,
        ),
    };
    let down = Unit::ALL
        .into_iter()
        .filter(|unit| system.unit(*unit).is_enabled && !active.contains(unit));
    [first].into_iter().chain(down.map(stopped)).collect()
}

fn stopped(unit: Unit) -> Finding {
    let message = format!("{unit} is not running: {}", last_log_lines(unit));
    let cure = format!("remove the cause that `journalctl -u {unit}` shows, and restart it");
    Check::Service.failed(message.trim_end_matches([':', ' ']), cure)
}

async fn of_unit(unit: Unit, choices: &Choices, system: &System) -> Vec<Finding> {
    let mut expected = Expectations {
        libvirt: choices.has(HostRole::Hypervisor),
        restore_directories: choices.restore_targets(),
        scratch_directory: choices.scratch_dir.clone(),
        store_directories: choices.store_dirs.iter().cloned().collect(),
    };
    match unit {
        // The worker starts a lab itself.
        Unit::Lab => return Vec::new(),
        // Guards also run providers, on hosts without libvirt.
        Unit::Guard if system.qemu_group().is_none() => return Vec::new(),
        Unit::Guard => expected.restore_directories.clear(),
        Unit::Console => return vec![console(choices).await],
        Unit::Coordinator | Unit::Serve | Unit::Worker | Unit::Node => {}
    }
    let upgrade = "restart it when its turn comes (docs/operations/operations.md, \"Upgrade\")";
    match (
        doctor::ask(&unit.check_socket(), &expected).await,
        system.unit(unit).has_old_program,
    ) {
        (Ok(findings), false) => findings,
        (Ok(mut findings), true) => {
            findings.push(Check::Service.warning("it still runs the former program", upgrade));
            findings
        }
        (Err(_), true) => vec![Check::Service.warning("it still runs the former program, and is not checked", upgrade)],
        (Err(error), false) => vec![Check::Service.failed(
            format!("it does not answer at {}: {error}", unit.check_socket().display()),
            format!(
                "remove the cause that `journalctl -u 'tresor-{}*'` shows, and restart it",
                unit.word()
            ),
        )],
    }
}

async fn console(choices: &Choices) -> Finding {
    if !choices.has(HostRole::Console) {
        return Check::Service.ok("it is running");
    }
    let address = choices.console_address();
    match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Check::Service.ok(format!("it listens at {address}")),
        _ => Check::Service.failed(
            format!("it does not listen at {address}: {}", last_log_lines(Unit::Console)),
            "check that it reaches a coordinator, and that /etc/tresor/console.env names no other address",
        ),
    }
}

impl Report {
    /// Whether a check has failed that a service may fail just after its start.
    pub(super) fn may_settle(&self) -> bool {
        self.findings.iter().any(|one| {
            let is_slow = matches!(
                one.finding.check,
                Check::Service | Check::Coordinators | Check::Peers | Check::Conditions
            );
            one.unit.is_some() && is_slow && one.finding.outcome == Outcome::Failed
        })
    }

    pub(super) fn text(&self) -> String {
        let mut lines = Vec::new();
        for group in self.findings.chunk_by(|one, next| one.unit == next.unit) {
            lines.push(group[0].unit.clone().unwrap_or_else(|| String::from("this host")));
            for UnitFinding { finding, .. } in group {
                let outcome = match finding.outcome {
                    Outcome::Ok => "ok",
                    Outcome::Warning => "warning",
                    Outcome::Failed => "FAILED",
                };
                let check = format!("{:?}", finding.check).to_lowercase();
                lines.push(format!("  {outcome:<9}{check:<14}{}", human::plain(&finding.message)));
                lines.extend(
                    finding
                        .cure
                        .iter()
                        .map(|cure| format!("{:25}cure: {}", "", human::plain(cure))),
                );
            }
        }
        let count = |outcome| {
            self.findings
                .iter()
                .filter(|one| one.finding.outcome == outcome)
                .count()
        };
        lines.push(format!(
            "{} passed, {} failed, {}",
            human::many(count(Outcome::Ok), "check"),
            count(Outcome::Failed),
            human::many(count(Outcome::Warning), "warning")
        ));
        lines.join("\n")
    }
}
