//! The checks and hooks of a real failover. They run in the host's network.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tresor_proto::drill::Check;
use tresor_proto::site::{SiteOperation, SiteTask};
use tresor_proto::v1;
use tresor_storage::vault::VaultReader;
use tresor_worker_disk::qemu::PrivateFolder;
use tresor_worker_hypervisor::live::hypervisor::{PauseReason, VmRunState};
use tresor_worker_hypervisor::live::{addresses, attached, hooks};
use tresor_worker_pipeline::backup::attachments;

use crate::fence::is_partial;
use crate::{Result, SiteError, SiteHost, Vm, at, fail, notes};

/// Linux starts no program with a variable of 128 KiB.
const VARIABLE_MAX: usize = 100_000;
const ERROR_POLLS: usize = 12;
const ERROR_POLL_INTERVAL: Duration = Duration::from_millis(250);
const PAUSED_BY_ERROR: &str =
    "an I/O error has paused the VM; check its store and its free space, and run `virsh resume`";

async fn hook(
    folder: &Path,
    work: &v1::SiteWork,
    words: &[&str],
    (machines, address): (&[v1::SiteMachine], &str),
) -> Result<()> {
    let [name, arguments @ ..] = words else {
        return fail("the lease names no hook");
    };
    let machines: Value = machines
        .iter()
        .map(|vm| json!({ "item": vm.name, "old_addresses": vm.old_addresses, "addresses": vm.addresses }))
        .collect();
    let mut command = hooks::command(&hooks::program(folder, name).map_err(SiteError::invalid)?);
    let (private, machines) = (PrivateFolder::new()?, machines.to_string());
    let file = private.0.join("machines.json");
    std::fs::write(&file, &machines).map_err(at(&file))?;
    command
        .args(arguments)
        .env("TRESOR_PLAN", &work.plan)
        .env("TRESOR_MACHINES_FILE", file)
        .envs((machines.len() <= VARIABLE_MAX).then_some(("TRESOR_MACHINES", machines)))
        .env("TRESOR_ADDRESS", address);
    match hooks::finish(command, Duration::from_millis(work.timeout_ms)).await {
        Ok(Some(output)) if output.is_success => Ok(()),
        Ok(Some(output)) => fail(format!("{name} failed: {}", output.complaint())),
        Ok(None) => fail(format!("{name} took longer than {} s", work.timeout_ms / 1000)),
        Err(error) => fail(format!("could not start {name}: {error}")),
    }
}

/// Runs the hook of a step.
pub async fn run_hook(folder: &Path, work: &v1::SiteWork) -> Result<()> {
    let SiteOperation::Hook { name, arguments, .. } = work.operation(SiteTask::Hook) else {
        return fail("the lease names no hook");
    };
    let words = Vec::from_iter([&name].into_iter().chain(&arguments).map(String::as_str));
    hook(folder, work, &words, (&work.machines, "")).await
}

fn texts(addresses: &[v1::LabAddress]) -> Vec<String> {
    addresses
        .iter()
        .map(|address| Ipv4Addr::from_bits(address.ip))
        .filter(|ip| !ip.is_link_local())
        .map(|ip| ip.to_string())
        .collect()
}

impl SiteHost<'_> {
    /// Waits until the VM runs, and until each check has passed once. Without `checks`, only asks for its addresses.
    pub(crate) async fn check(
        &self,
        vm: &Vm,
        reader: &VaultReader,
        checks: Option<&[String]>,
    ) -> Result<v1::SiteMachineReport> {
        let only_addresses = checks.is_none();
        let mut checks: Vec<Check> = checks
            .unwrap_or_default()
            .iter()
            .map(|check| check.parse().map_err(SiteError::invalid))
            .collect::<Result<_>>()?;
        for check in &checks {
            // No wait would install a missing hook.
            if let Check::Hook(name) = check {
                hooks::program(self.hooks, name).map_err(SiteError::invalid)?;
            }
        }
        let mut known = v1::SiteMachine {
            name: vm.name.clone(),
            ..Default::default()
        };
        if let Ok(point) = vm.manifest(reader).await
            && let Ok(Some(file)) = attachments::read(reader, &point, attached::ADDRESSES).await
        {
            known.old_addresses = texts(&addresses::parse(&String::from_utf8_lossy(&file)));
        }
        let mut why = String::from("a check gives no answer");
        let checking = async {
            if only_addresses {
                known.addresses = texts(&self.config.hypervisor.addresses(vm.uuid).await.unwrap_or_default());
                return Ok(());
            }
            while let Err(error) = self.try_checks(vm, &mut checks, &mut known).await {
                why = error.0;
                self.report_refusal(vm).await?;
                sleep(Duration::from_millis(500)).await;
            }
            Result::Ok(())
        };
        match timeout(Duration::from_millis(self.work.timeout_ms), checking).await {
            Ok(checked) => checked?,
            Err(_) => return fail(format!("after {} s, {why}", self.work.timeout_ms / 1000)),
        }
        let mut locked = self.lock(vm.item).await?;
        let lacks = locked.notes.start.as_ref().and_then(|start| start.lacks.clone());
        let devices = locked.notes.start.as_ref().and_then(|start| start.devices.clone());
        Ok(v1::SiteMachineReport {
            old_addresses: known.old_addresses,
            addresses: known.addresses,
            lacks: lacks.map(|lines| v1::SiteFindings { lines }),
            start_plan: devices.map(|devices| v1::SiteStartPlan {
                devices,
                ..Default::default()
            }),
            ..self.report_copy(vm, &mut locked)?
        })
    }

    /// Fails if an I/O error has paused the VM. A guest that still reads from the store gets a moment to meet one.
    pub(crate) async fn check_errors(&self, vm: &Vm) -> Result<v1::SiteMachineReport> {
        let start = notes::read(self.worker, vm.item)?.start.unwrap_or_default();
        let mut images = Vec::new();
        if start.replica.is_none() && self.is_defined(vm).await? {
            let domain = vm.domain(&self.config.hypervisor.domain(vm.uuid).await?)?;
            images.extend(domain.disks.into_iter().filter_map(|disk| disk.image));
        }
        for _ in 0..ERROR_POLLS {
            if self.config.hypervisor.state(vm.uuid).await? == VmRunState::Paused(PauseReason::IoError) {
                return fail(PAUSED_BY_ERROR);
            }
            if !images.iter().any(|image| is_partial(Path::new(image))) {
                break;
            }
            sleep(ERROR_POLL_INTERVAL).await;
        }
        Ok(vm.report())
    }

    /// Fails once for each start that libvirt has refused.
    async fn report_refusal(&self, vm: &Vm) -> Result<()> {
        let start = notes::read(self.worker, vm.item)?.start;
        if !start.is_some_and(|start| start.is_of(self.work.term) && start.refusal.is_some()) {
            return Ok(());
        }
        let mut locked = self.lock(vm.item).await?;
        let refusal = locked.notes.start.as_mut().and_then(|start| start.refusal.take());
        locked.save()?;
        refusal.map_or(Ok(()), fail)
    }

    async fn try_checks(&self, vm: &Vm, checks: &mut Vec<Check>, known: &mut v1::SiteMachine) -> Result<()> {
        // A copy of an earlier term must not pass for the new one.
        let is_ours = notes::read(self.worker, vm.item)?
            .start
            .is_some_and(|start| start.term == self.work.term && !start.is_paused);
        match self.config.hypervisor.state(vm.uuid).await? {
            VmRunState::Running if is_ours => {}
            VmRunState::Paused(PauseReason::IoError) => return fail(PAUSED_BY_ERROR),
            _ => return fail("the VM does not run"),
        }
        let agent = match checks.is_empty() {
            true => None,
            false => self.config.hypervisor.addresses(vm.uuid).await,
        };
        known.addresses = texts(agent.as_deref().unwrap_or_default());
        while let Some(check) = checks.first() {
            match check {
                Check::Agent if agent.is_none() => return fail("the guest agent does not answer"),
                Check::Agent => {}
                Check::Hook(name) => {
                    hook(
                        self.hooks,
                        self.work,
                        &[name, "failover", &vm.name],
                        (
                            std::slice::from_ref(known),
                            known.addresses.first().map_or("", String::as_str),
                        ),
                    )
                    .await?;
                }
                Check::Port(named, port) => {
                    // An old address may still lead to the old copy.
                    let (addresses, mut answers) = (
                        named.map_or_else(|| known.addresses.clone(), |ip| vec![ip.to_string()]),
                        false,
                    );
                    if addresses.is_empty() {
                        return fail(format!(
                            "the guest agent names no address; without an agent, check port:ADDRESS:{port}"
                        ));
                    }
                    for ip in &addresses {
                        answers = answers
                            || matches!(
                                timeout(Duration::from_secs(2), TcpStream::connect((ip.as_str(), port.get()))).await,
                                Ok(Ok(_))
                            );
                    }
                    if !answers {
                        return fail(format!("port {port} of {} does not answer", addresses.join(", ")));
                    }
                }
            }
            checks.remove(0);
        }
        Ok(())
    }
}
