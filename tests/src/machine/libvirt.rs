//! What is asked of libvirt, and of guards.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use serde_json::{Value, json};
use tokio::net::UnixStream;
use tokio::sync::OwnedMutexGuard;
use tokio_util::sync::CancellationToken;
use tresor_vocabulary::ids::MachineId;
use tresor_worker::live::domain::Domain;
use tresor_worker::live::guard::client::Guards;
use tresor_worker::live::guard::process;
use tresor_worker::live::hypervisor::{
    Guest, Hypervisor, HypervisorError, Job, PauseReason, StreamProgress, VmAction, VmRunState,
};
use tresor_worker::live::xml::Element;

use super::{Agent, Disk, Host, Machine, Trouble};

/// Bytes that QEMU moves into an image in a second. So a test has time to kill something meanwhile.
const PULLED: u64 = 12 << 20;
const NO_BRIDGE: &str = "the host has no bridge br0";

/// Guards that are tasks of this process.
#[derive(Debug)]
pub(super) struct Tasks(pub(super) Arc<Host>);

#[async_trait]
impl Guards for Tasks {
    async fn start(&self) -> io::Result<UnixStream> {
        let (near, far) = UnixStream::pair()?;
        let far = far.into_std()?;
        let hypervisor = Arc::clone(&self.0) as Arc<dyn Hypervisor>;
        let hooks = self.0.hooks();
        let guard = self.0.runtime.spawn(async move {
            let far = UnixStream::from_std(far).unwrap();
            process::run(far, Some(hypervisor), hooks, CancellationToken::new()).await
        });
        self.0.guards.lock().await.push(guard.abort_handle());
        Ok(near)
    }
}

fn refused(doing: &'static str) -> impl Fn(String) -> HypervisorError {
    move |why| HypervisorError::Refused { doing, why }
}

/// Does on another thread what waits for QEMU. Like a call of libvirt, it comes to its end when the caller has gone.
///
/// The caller's task must go on meanwhile. QEMU may wait for the server of a point, and the same task starts that server again.
async fn with_qemu<T: Send + 'static>(
    mut machine: OwnedMutexGuard<Machine>,
    work: impl FnOnce(&mut Machine) -> T + Send + 'static,
) -> T {
    let done = tokio::task::spawn_blocking(move || work(&mut machine)).await;
    done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

impl Host {
    /// Like a call of libvirt, a start comes to its end when the caller has gone.
    async fn boot(&self, mut machine: OwnedMutexGuard<Machine>, paused: Option<PauseReason>) {
        let booting = self.runtime.spawn(async move {
            machine.start().await;
            machine.paused = paused;
        });
        booting.await.unwrap();
    }

    /// Forgets an undefined VM once it is off.
    async fn reap(&self, machine: &Machine) {
        if machine.daemon.is_none() && self.transient.lock().await.remove(&machine.id) {
            self.there().remove(&machine.name);
        }
    }
}

#[async_trait]
impl Hypervisor for Host {
    async fn can_back_up(&self) -> Result<bool, HypervisorError> {
        Ok(true)
    }

    async fn machines(&self) -> Result<Vec<MachineId>, HypervisorError> {
        Ok(self.there().values().map(|(id, _)| *id).collect())
    }

    async fn domain(&self, machine: MachineId) -> Result<Element, HypervisorError> {
        let machine = self.by_id(machine).await?;
        Ok(machine.definition(machine.daemon.is_some()))
    }

    async fn definition(&self, machine: MachineId) -> Result<Element, HypervisorError> {
        Ok(self.by_id(machine).await?.definition(false))
    }

    async fn sizes(&self, machine: MachineId) -> Result<BTreeMap<String, u64>, HypervisorError> {
        let machine = self.by_id(machine).await?;
        let size = |disk: &Disk| (disk.target.clone(), disk.bytes.len() as u64);
        Ok(machine.disks.iter().map(size).collect())
    }

    async fn state(&self, machine: MachineId) -> Result<VmRunState, HypervisorError> {
        Ok(self
            .by_id(machine)
            .await
            .map_or(VmRunState::Off, |machine| machine.state()))
    }

    async fn job(&self, machine: MachineId) -> Result<Job, HypervisorError> {
        let mut machine = self.by_id(machine).await?;
        if let Some(name) = machine.other_job.clone() {
            machine.other_job_seen += 1;
            return Ok(Job::Other { name });
        }
        let is_gone = machine.trouble == Some(Trouble::JobIsGone);
        Ok(match machine.job.as_ref().filter(|_| !is_gone) {
            None => Job::None,
            Some(job) => Job::Backup {
                socket: Some(job.socket.clone()),
            },
        })
    }

    async fn begin(&self, machine: MachineId, backup: &Element) -> Result<(), HypervisorError> {
        self.write_between(machine).await;
        let id = machine;
        let machine = self.by_id(machine).await?;
        self.note("begin");
        let backup = backup.clone();
        let begun = with_qemu(machine, move |machine| machine.begin(&backup));
        let begun = begun.await.map_err(refused("begin the backup"));
        self.write_between(id).await;
        begun
    }

    async fn abort(&self, machine: MachineId) -> Result<(), HypervisorError> {
        let mut machine = self.by_id(machine).await?;
        // libvirt ends the job that there is, whoever began it.
        machine.other_job = None;
        with_qemu(machine, Machine::end).await;
        Ok(())
    }

    async fn resume(&self, machine: MachineId) -> Result<(), HypervisorError> {
        let mut machine = self.by_id(machine).await?;
        match machine.paused.take() {
            Some(_) => Ok(()),
            None => Err(refused("resume the machine")(String::from("it is already running"))),
        }
    }

    async fn suspend(&self, machine: MachineId) -> Result<(), HypervisorError> {
        self.by_id(machine).await?.paused = Some(PauseReason::Other(String::from("user")));
        Ok(())
    }

    async fn guest(&self, machine: MachineId) -> Guest {
        let machine = self.by_id(machine).await;
        machine.map_or(Guest::default(), |machine| Guest {
            is_frozen: machine.frozen > 0,
            is_windows: machine.agent == Agent::SlowWindows,
        })
    }

    async fn freeze(&self, machine: MachineId, _: &[String], limit: Duration) -> Result<u32, HypervisorError> {
        let mut machine = self.by_id(machine).await?;
        self.note("freeze");
        match machine.agent {
            Agent::SlowWindows if limit <= Duration::from_secs(60) => {
                return Err(refused("freeze the file systems")(String::from("it took too long")));
            }
            Agent::Obeys | Agent::SlowWindows => machine.frozen = 2,
            Agent::Thaws => {}
            Agent::Silent => {
                return Err(refused("freeze the file systems")(String::from(
                    "the guest agent is not connected",
                )));
            }
        }
        Ok(2)
    }

    async fn thaw(&self, machine: MachineId) -> Result<u32, HypervisorError> {
        let mut machine = self.by_id(machine).await?;
        self.note("thaw");
        Ok(std::mem::take(&mut machine.frozen))
    }

    async fn monitor(&self, machine: MachineId, command: &str, arguments: Value) -> Result<Value, HypervisorError> {
        let command = command.to_owned();
        let answer = with_qemu(self.by_id(machine).await?, move |machine| {
            machine.monitor(&command, &arguments)
        });
        let answer = answer.await.map_err(refused("send a command to QEMU"));
        self.write_between(machine).await;
        answer
    }

    async fn saved(&self) -> Result<Vec<MachineId>, HypervisorError> {
        Ok(self.saved.lock().await.clone())
    }

    async fn rehearse(&self, _: MachineId, definition: &Element) -> Result<(), HypervisorError> {
        let mut rehearsed = self.rehearsed.lock().unwrap();
        rehearsed.0.push(definition.clone());
        match rehearsed.1 {
            true => Err(refused("start a paused copy")("Failed to reserve port 5901".into())),
            false => Ok(()),
        }
    }

    async fn define(&self, definition: &Element) -> Result<(), HypervisorError> {
        self.made.lock().await.0.push(definition.clone());
        let domain = Domain::of(definition).unwrap();
        // Others are only noted.
        if self.plays_all.load(Ordering::Relaxed) || domain.disks.iter().any(|disk| !disk.below.is_empty()) {
            self.take_over(&domain, definition.child("metadata").cloned());
        }
        Ok(())
    }

    async fn start(&self, machine: MachineId) -> Result<(), HypervisorError> {
        self.made.lock().await.1.push(machine);
        if self.refuses_start.swap(false, Ordering::Relaxed) {
            return Err(refused("start the machine")(String::from("Connection refused")));
        }
        if let Ok(machine) = self.by_id(machine).await {
            self.boot(machine, None).await;
        }
        Ok(())
    }

    async fn destroy(&self, machine: MachineId) -> Result<(), HypervisorError> {
        let mut machine = self.by_id(machine).await?;
        machine.has_stopped();
        self.reap(&machine).await;
        Ok(())
    }

    async fn lacks_room(&self, _: MachineId) -> Result<bool, HypervisorError> {
        Ok(false)
    }

    async fn flush(&self, machine: MachineId) -> Result<(), HypervisorError> {
        let machine = self.by_id(machine).await?;
        if machine.trouble == Some(Trouble::KeepsMemory) {
            return Err(refused("make the disks durable")(String::from("it is not its day")));
        }
        for guest in machine.disks.iter().filter_map(|disk| disk.guest.as_ref()) {
            guest.flush().await.unwrap();
        }
        Ok(())
    }

    async fn pull(&self, machine: MachineId, image: &str) -> Result<(), HypervisorError> {
        if self.refuses_streams.load(Ordering::Relaxed) {
            return Err(refused("move data into an image")(String::from("it is not its day")));
        }
        let machine = self.by_id(machine).await?;
        let target = machine.target_of(image);
        let order = json!({ "job-id": format!("tresor-pull-{target}"), "device": target, "speed": PULLED, "auto-finalize": false });
        let asked = with_qemu(machine, move |machine| machine.qemu()?.ask("block-stream", &order));
        asked.await.map(drop).map_err(refused("move data into an image"))
    }

    async fn pulled(&self, machine: MachineId, image: &str) -> Result<Option<StreamProgress>, HypervisorError> {
        let machine = self.by_id(machine).await?;
        if machine.daemon.is_none() || self.refuses_streams.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let id = format!("tresor-pull-{}", machine.target_of(image));
        let jobs = with_qemu(machine, |machine| machine.qemu()?.ask("query-block-jobs", &json!({})));
        let jobs = jobs.await.unwrap();
        let job = jobs.as_array().unwrap().iter().find(|job| job["device"] == *id);
        Ok(job.map(|job| match job["status"] == "pending" {
            true => StreamProgress::All,
            false => StreamProgress::Bytes(job["offset"].as_u64().unwrap()),
        }))
    }

    async fn let_go(&self, machine: MachineId, image: &str) -> Result<(), HypervisorError> {
        let machine = self.by_id(machine).await?;
        let job = json!({ "id": format!("tresor-pull-{}", machine.target_of(image)) });
        let asked = with_qemu(machine, move |machine| machine.qemu()?.ask("job-finalize", &job));
        asked.await.map(drop).map_err(refused("let go what is below an image"))
    }

    async fn manage(&self, id: MachineId, action: VmAction<'_>) -> Result<(), HypervisorError> {
        let mut machine = self.by_id(id).await?;
        self.note(&format!("{action:?} {}", machine.name));
        match action {
            VmAction::StartPaused if self.lacks_bridge.load(Ordering::Relaxed) => {
                return Err(refused("start the VM")(String::from(NO_BRIDGE)));
            }
            VmAction::StartPaused => {
                self.boot(machine, Some(PauseReason::Other(String::from("user")))).await;
                return Ok(());
            }
            VmAction::Shutdown if machine.agent != Agent::Silent && machine.daemon.is_some() => {
                machine.power_off().await;
            }
            VmAction::Undefine => drop(self.transient.lock().await.insert(id)),
            VmAction::Autostart(true) => drop(self.autostart.lock().await.insert(id)),
            VmAction::Autostart(false) => drop(self.autostart.lock().await.remove(&id)),
            VmAction::Shutdown | VmAction::LinkDown(_) => {}
        }
        self.reap(&machine).await;
        Ok(())
    }

    async fn incompatibilities(&self, _: &Element) -> Vec<String> {
        Vec::from_iter(
            self.lacks_bridge
                .load(Ordering::Relaxed)
                .then(|| String::from(NO_BRIDGE)),
        )
    }

    async fn autostarts(&self) -> Result<Vec<MachineId>, HypervisorError> {
        Ok(self.autostart.lock().await.iter().copied().collect())
    }
}
