//! Drives libvirt through `virsh`, which every libvirt host has. An operator can repeat each step by hand.
//!
//! `virsh` reports errors only as text, which may change. So no decision parses an error; where the cause matters, libvirt is queried again.

mod compatibility;
mod node_listing;
mod resources;
mod shell;
mod start;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use tresor_proto::drill::is_drill;
use tresor_proto::v1::LabAddress;
use tresor_proto::v1::vm_copy::Activity;
use tresor_vocabulary::ids::MachineId;
use tresor_worker_disk::qemu::{PrivateFolder, QemuError, Secret, tool};

use super::domain::{Domain, DomainError};
use super::host_resources::{Network, Pool};
use super::hypervisor::{Guest, Hypervisor, HypervisorError, Job, PauseReason, StreamProgress, VmAction, VmRunState};
use super::libvirt_xml::redefinition;
use super::plan::left_out;
use super::xml::Element;
use super::{addresses, pull};

/// The system libvirt keeps a file here for each persistent VM.
const DEFINITIONS: &str = "/etc/libvirt/qemu";
const READING: &str = "read the VM's definition";
const LOOKING: &str = "ask for the VM's job";

/// Call timeouts. libvirt itself waits 30 seconds for a VM that another call has locked, and then reports an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// For a query or a change.
    pub call: Duration,
    /// For each thaw attempt, and each query to the guest agent.
    pub agent: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            call: Duration::from_secs(35),
            agent: Duration::from_secs(10),
        }
    }
}

/// libvirt on this host.
#[derive(Debug, Clone)]
pub struct Virsh {
    program: &'static str,
    uri: String,
    limits: Limits,
    shells: std::sync::Arc<shell::Shells>,
}

impl Virsh {
    /// `uri` is a libvirt connection URI, such as `qemu:///system`.
    pub fn new(uri: impl Into<String>) -> Self {
        Self {
            program: "virsh",
            uri: uri.into(),
            limits: Limits::default(),
            shells: Default::default(),
        }
    }

    pub fn uri(&self) -> &str {
        &self.uri
    }

    /// Without `--quiet`: `virsh` would not say how many file systems were frozen.
    pub async fn run(&self, doing: &'static str, words: &[&str], limit: Duration) -> Result<String, HypervisorError> {
        if self.program == "virsh" {
            let asked = tokio::time::timeout(limit, self.shells.ask(&self.uri, words)).await;
            if let Some(answer) = asked.map_err(|_| HypervisorError::Silent { doing, after: limit })? {
                return answer.map_err(|why| HypervisorError::Refused { doing, why });
            }
        }
        let words = ["-c", &self.uri].into_iter().chain(words.iter().copied());
        match tool::output(self.program, words, limit).await {
            Ok(output) if output.is_success => Ok(String::from_utf8_lossy(&output.said).into_owned()),
            Ok(output) => Err(HypervisorError::Refused {
                doing,
                why: output.complaint(),
            }),
            Err(QemuError::TimedOut { after, .. }) => Err(HypervisorError::Silent { doing, after }),
            Err(source) => Err(HypervisorError::Program { doing, source }),
        }
    }

    /// Runs a query on a VM. After a refusal, checks whether the VM still exists.
    async fn look(
        &self,
        doing: &'static str,
        machine: MachineId,
        command: &str,
        options: &[&str],
    ) -> Result<String, HypervisorError> {
        let uuid = machine.to_string();
        let words = [&[command, &uuid], options].concat();
        match self.run(doing, &words, self.limits.call).await {
            Err(error @ HypervisorError::Refused { .. }) => match self.list(&[]).await {
                Ok(here) if !here.contains(&machine) => Err(HypervisorError::Gone { machine }),
                _ => Err(error),
            },
            said => said,
        }
    }

    async fn act(&self, doing: &'static str, machine: MachineId, command: &str) -> Result<(), HypervisorError> {
        let words = [command, &machine.to_string()];
        self.run(doing, &words, self.limits.call).await.map(drop)
    }

    async fn xml(
        &self,
        doing: &'static str,
        machine: MachineId,
        command: &str,
        options: &[&str],
    ) -> Result<Element, HypervisorError> {
        let text = self.look(doing, machine, command, options).await?;
        Element::parse(&text).map_err(|error| HypervisorError::Unreadable {
            doing,
            source: DomainError::from(error),
        })
    }

    async fn names(
        &self,
        doing: &'static str,
        machine: MachineId,
        command: &str,
    ) -> Result<Vec<String>, HypervisorError> {
        let text = self.look(doing, machine, command, &["--name"]).await?;
        let names = text.lines().map(str::trim).filter(|name| !name.is_empty());
        Ok(names.map(str::to_owned).collect())
    }

    /// Lists the machines that an option of `virsh list` chooses.
    async fn list(&self, options: &[&str]) -> Result<Vec<MachineId>, HypervisorError> {
        let words = [&["list", "--all", "--uuid"], options].concat();
        let text = self.run("list the VMs", &words, self.limits.call).await?;
        Ok(text.lines().filter_map(|line| line.trim().parse().ok()).collect())
    }

    /// Sends a QMP command where libvirt has no equivalent. libvirt notes that in its log.
    async fn order(
        &self,
        doing: &'static str,
        machine: MachineId,
        (command, arguments): (&str, Value),
    ) -> Result<Value, HypervisorError> {
        let order = json!({ "execute": command, "arguments": arguments }).to_string();
        let words = ["qemu-monitor-command", &machine.to_string(), &order];
        let said = self.run(doing, &words, self.limits.call).await?;
        let refused = |why: &str| HypervisorError::Refused {
            doing,
            why: why.to_owned(),
        };
        let mut answer: Value = serde_json::from_str(&said).map_err(|_| refused("QEMU's answer cannot be read"))?;
        match answer.get_mut("return") {
            Some(answer) => Ok(answer.take()),
            None => Err(refused(
                answer["error"]["desc"].as_str().unwrap_or("QEMU did not say why"),
            )),
        }
    }

    /// The name of QEMU's block node for a qcow2 image. ◆ This lists no nodes, because an earlier attempt's `blockpull` may be ending.
    async fn node(&self, doing: &'static str, machine: MachineId, image: &str) -> Result<String, HypervisorError> {
        // The guest's own node may be a filter above it, as with `copy_on_read`.
        let domain = Domain::of(&self.domain(machine).await?);
        let domain = domain.map_err(|source| HypervisorError::Unreadable { doing, source })?;
        let disk = domain.disks.iter().find(|disk| disk.image.as_deref() == Some(image));
        let node = disk
            .and_then(|disk| disk.nodes.first())
            .map(|layer| format!("{layer}-format"));
        node.ok_or_else(|| HypervisorError::Refused {
            doing,
            why: format!("the VM does not have {image}"),
        })
    }

    /// The operation of the machine's job; none: it has no job.
    async fn operation(&self, machine: MachineId) -> Result<Option<String>, HypervisorError> {
        match self.look(LOOKING, machine, "domjobinfo", &[]).await {
            Ok(text) => Ok(operation(&text)),
            // libvirt reports jobs only while a VM runs.
            Err(error @ HypervisorError::Refused { .. }) => match self.state(machine).await {
                Ok(VmRunState::Off) => Ok(None),
                _ => Err(error),
            },
            Err(error) => Err(error),
        }
    }
}

/// A private directory for request XML, which `virsh` reads from files.
struct RequestFiles(PrivateFolder);

impl RequestFiles {
    fn new() -> Result<Self, HypervisorError> {
        PrivateFolder::new().map(Self).map_err(|source| HypervisorError::File {
            path: std::env::temp_dir(),
            source,
        })
    }

    fn write(&self, name: &str, order: &Element) -> Result<String, HypervisorError> {
        let path = self.0.0.join(name);
        let failed = |path: PathBuf, source| HypervisorError::File { path, source };
        match std::fs::write(&path, order.to_string()) {
            Ok(()) => path
                .into_os_string()
                .into_string()
                .map_err(|path| failed(path.into(), std::io::ErrorKind::InvalidFilename.into())),
            Err(source) => Err(failed(path, source)),
        }
    }
}

#[async_trait]
impl Hypervisor for Virsh {
    async fn can_back_up(&self) -> Result<bool, HypervisorError> {
        let doing = "ask libvirt what it can do";
        let text = self.run(doing, &["domcapabilities"], self.limits.call).await?;
        let capabilities = Element::parse(&text).map_err(|error| HypervisorError::Unreadable {
            doing,
            source: DomainError::from(error),
        })?;
        let backup = capabilities.at("features/backup");
        Ok(backup.and_then(|backup| backup.attribute("supported")) == Some("yes"))
    }

    async fn machines(&self) -> Result<Vec<MachineId>, HypervisorError> {
        let mut machines = self.list(&[]).await?;
        machines.retain(|machine| !is_drill(*machine));
        Ok(machines)
    }

    fn definitions_changed_at(&self) -> Option<SystemTime> {
        std::fs::metadata(DEFINITIONS).ok()?.modified().ok()
    }

    async fn domain(&self, machine: MachineId) -> Result<Element, HypervisorError> {
        self.xml(READING, machine, "dumpxml", &[]).await
    }

    async fn definition(&self, machine: MachineId) -> Result<Element, HypervisorError> {
        let options = ["--inactive", "--security-info"];
        self.xml(READING, machine, "dumpxml", &options).await
    }

    async fn sizes(&self, machine: MachineId) -> Result<BTreeMap<String, u64>, HypervisorError> {
        let doing = "ask for the sizes of the VM's disks";
        let _guard = self.lock_nodes(machine).await?;
        match self.look(doing, machine, "domblkinfo", &["--all"]).await {
            Err(HypervisorError::Refused { .. }) => {}
            all => return Ok(sizes(&all?)),
        }
        // One disk can fail the whole query: a vhost-user disk, or a CD whose image is missing.
        let domain = Domain::of(&self.domain(machine).await?);
        let domain = domain.map_err(|source| HypervisorError::Unreadable { doing, source })?;
        let mut found = BTreeMap::new();
        for disk in domain.disks.into_iter().filter(|disk| left_out(disk).is_none()) {
            let words = ["domblkinfo", &machine.to_string(), &disk.target];
            match self.run(doing, &words, self.limits.call).await {
                Err(HypervisorError::Refused { .. }) => {}
                one => found.extend(sizes(&one?).remove("Capacity:").map(|size| (disk.target, size))),
            }
        }
        Ok(found)
    }

    async fn volume(&self, pool: &str, volume: &str) -> Result<PathBuf, HypervisorError> {
        let words = ["vol-path", "--pool", pool, "--vol", volume];
        let text = self.run("find a volume", &words, self.limits.call).await?;
        Ok(PathBuf::from(text.trim()))
    }

    async fn state(&self, machine: MachineId) -> Result<VmRunState, HypervisorError> {
        let doing = "ask what the VM does";
        match self.look(doing, machine, "domstate", &["--reason"]).await {
            Ok(text) => Ok(state(&text)),
            Err(HypervisorError::Gone { .. }) => Ok(VmRunState::Off),
            Err(error) => Err(error),
        }
    }

    async fn last_activity(&self, machine: MachineId) -> Result<Activity, HypervisorError> {
        let text = self
            .look("ask why the VM is off", machine, "domstate", &["--reason"])
            .await?;
        Ok(match text.trim() {
            "shut off (migrated)" => Activity::Migrated,
            "shut off (shutdown)" | "shut off (destroyed)" | "shut off (saved)" => Activity::Stopped,
            _ => Activity::Defined,
        })
    }

    async fn job(&self, machine: MachineId) -> Result<Job, HypervisorError> {
        match self.operation(machine).await? {
            None => Ok(Job::None),
            Some(name) if name == "Backup" => match self.xml(LOOKING, machine, "backup-dumpxml", &[]).await {
                Ok(backup) => {
                    let socket = backup.child("server").and_then(|server| server.attribute("socket"));
                    let socket = socket.map(str::to_owned);
                    Ok(Job::Backup { socket })
                }
                // ◆ The job has ended meanwhile, or libvirt does not answer. Our own job must never be mistaken for a foreign one.
                Err(error) => match self.operation(machine).await? {
                    None => Ok(Job::None),
                    Some(_) => Err(error),
                },
            },
            Some(name) => Ok(Job::Other { name }),
        }
    }

    async fn begin(&self, machine: MachineId, backup: &Element) -> Result<(), HypervisorError> {
        let orders = RequestFiles::new()?;
        let (file, uuid) = (orders.write("backup.xml", backup)?, machine.to_string());
        let mut words = vec!["backup-begin", &uuid, "--backupxml", &file];
        // See `encrypted_scratch`.
        words.extend(backup.at("disks/disk/scratch/encryption").map(|_| "--reuse-external"));
        self.run("begin the backup", &words, self.limits.call).await.map(drop)
    }

    async fn abort(&self, machine: MachineId) -> Result<(), HypervisorError> {
        self.act("end the VM's job", machine, "domjobabort").await
    }

    async fn resume(&self, machine: MachineId) -> Result<(), HypervisorError> {
        self.act("resume the VM", machine, "resume").await
    }

    async fn suspend(&self, machine: MachineId) -> Result<(), HypervisorError> {
        self.act("pause the VM", machine, "suspend").await
    }

    /// A frozen agent refuses `guestinfo`. The status command taints the VM, so it is sent only after that failure.
    async fn guest(&self, machine: MachineId) -> Guest {
        let (doing, uuid) = ("ask the guest agent", machine.to_string());
        let system = self.run(doing, &["guestinfo", &uuid, "--os"], self.limits.agent).await;
        if let Ok(system) = system {
            return Guest {
                is_frozen: false,
                is_windows: field(&system, "os.id") == Some("mswindows"),
            };
        }
        let words = ["qemu-agent-command", &uuid, r#"{"execute":"guest-fsfreeze-status"}"#];
        let status = self.run(doing, &words, self.limits.agent).await.unwrap_or_default();
        Guest {
            is_frozen: serde_json::from_str::<Value>(&status).is_ok_and(|status| status["return"] == "frozen"),
            is_windows: false,
        }
    }

    async fn addresses(&self, machine: MachineId) -> Option<Vec<LabAddress>> {
        let words = ["domifaddr", &machine.to_string(), "--full", "--source", "agent"];
        let table = self.run("ask the guest agent", &words, self.limits.agent).await;
        Some(addresses::parse(&table.ok()?))
    }

    async fn freeze(&self, machine: MachineId, mounts: &[String], limit: Duration) -> Result<u32, HypervisorError> {
        let doing = "freeze the file systems";
        let uuid = machine.to_string();
        let mut words = vec!["domfsfreeze", &uuid];
        words.extend(mounts.iter().map(String::as_str));
        let text = self.run(doing, &words, limit).await?;
        counted(doing, &text)
    }

    async fn thaw(&self, machine: MachineId) -> Result<u32, HypervisorError> {
        let doing = "thaw the file systems";
        let words = ["domfsthaw", &machine.to_string()];
        let text = self.run(doing, &words, self.limits.agent).await?;
        counted(doing, &text)
    }

    async fn monitor(&self, machine: MachineId, command: &str, arguments: Value) -> Result<Value, HypervisorError> {
        let _guard = match command {
            "query-named-block-nodes" => Some(self.lock_nodes(machine).await?),
            _ => None,
        };
        self.order("send a command to QEMU", machine, (command, arguments))
            .await
    }

    async fn is_tainted(&self, machine: MachineId) -> Result<bool, HypervisorError> {
        let text = self.look("ask about the VM", machine, "dominfo", &[]).await?;
        Ok(text.contains("custom monitor"))
    }

    async fn checkpoints(&self, machine: MachineId) -> Result<Vec<String>, HypervisorError> {
        self.names("list the VM's checkpoints", machine, "checkpoint-list")
            .await
    }

    async fn forget(&self, machine: MachineId, checkpoint: &str) -> Result<(), HypervisorError> {
        let words = ["checkpoint-delete", &machine.to_string(), checkpoint, "--metadata"];
        self.run("remove a checkpoint", &words, self.limits.call)
            .await
            .map(drop)
    }

    /// libvirt removes bitmaps only with a checkpoint, so this defines a temporary one.
    async fn remove_bitmap(&self, machine: MachineId, target: &str, bitmap: &str) -> Result<(), HypervisorError> {
        let (doing, uuid) = ("remove a bitmap", machine.to_string());
        let orders = RequestFiles::new()?;
        let file = orders.write("checkpoint.xml", &redefinition(bitmap, target))?;
        let words = ["checkpoint-create", &uuid, "--xmlfile", &file, "--redefine"];
        self.run(doing, &words, self.limits.call).await?;
        let words = ["checkpoint-delete", &uuid, bitmap];
        let removed = self.run(doing, &words, self.limits.call).await;
        if removed.is_err() {
            self.forget(machine, bitmap).await?;
        }
        removed.map(drop)
    }

    async fn saved(&self) -> Result<Vec<MachineId>, HypervisorError> {
        self.list(&["--with-managed-save"]).await
    }

    async fn saved_domain(&self, machine: MachineId) -> Result<Element, HypervisorError> {
        self.xml(READING, machine, "managedsave-dumpxml", &[]).await
    }

    async fn snapshots(&self, machine: MachineId) -> Result<Vec<String>, HypervisorError> {
        self.names("list the VM's snapshots", machine, "snapshot-list").await
    }

    async fn define(&self, definition: &Element) -> Result<(), HypervisorError> {
        let orders = RequestFiles::new()?;
        let file = orders.write("domain.xml", definition)?;
        let words = ["define", &file];
        self.run("define the VM", &words, self.limits.call).await.map(drop)
    }

    async fn start(&self, machine: MachineId) -> Result<(), HypervisorError> {
        self.start_with(machine, &[]).await
    }

    async fn destroy(&self, machine: MachineId) -> Result<(), HypervisorError> {
        self.act("power off the VM", machine, "destroy").await
    }

    async fn lacks_room(&self, machine: MachineId) -> Result<bool, HypervisorError> {
        let doing = "ask why the VM is paused";
        let text = self.look(doing, machine, "domblkerror", &[]).await?;
        Ok(text.lines().any(|line| line.trim().ends_with(": no space")))
    }

    /// QEMU flushes when a VM is paused. One `virsh` call pauses and resumes, so the guest continues even if this process is killed.
    async fn flush(&self, machine: MachineId) -> Result<(), HypervisorError> {
        let both = format!("suspend {machine}; resume {machine}");
        let words = [both.as_str()];
        let said = self.run("make the VM's disks durable", &words, self.limits.call);
        said.await.map(drop)
    }

    async fn pull(&self, machine: MachineId, image: &str) -> Result<(), HypervisorError> {
        let doing = "move data into an image";
        let node = self.node(doing, machine, image).await?;
        self.order(doing, machine, pull::begin(&node, &node)).await.map(drop)
    }

    async fn pulled(&self, machine: MachineId, image: &str) -> Result<Option<StreamProgress>, HypervisorError> {
        let doing = "ask how far an image is";
        // A job that libvirt started detaches the backing file by itself.
        let text = self.look(doing, machine, "blockjob", &[image, "--raw"]).await?;
        if let Some(done) = pulled(&text) {
            return Ok(Some(StreamProgress::Bytes(done)));
        }
        let node = self.node(doing, machine, image).await?;
        let jobs = self.order(doing, machine, ("query-block-jobs", json!({}))).await?;
        Ok(jobs.as_array().and_then(|jobs| pull::progress(jobs, &node)))
    }

    /// Hands over to libvirt's own `blockpull`. That finds nothing left to stream, and also removes the backing store from the definition.
    async fn let_go(&self, machine: MachineId, image: &str) -> Result<(), HypervisorError> {
        let doing = "let go what is below an image";
        let node = self.node(doing, machine, image).await?;
        self.order(doing, machine, pull::leave(&node)).await?;
        self.block_pull(doing, machine, image).await
    }

    async fn manage(&self, machine: MachineId, action: VmAction<'_>) -> Result<(), HypervisorError> {
        let (doing, command, options): (_, _, &[&str]) = match action {
            VmAction::StartPaused => return self.start_with(machine, &["--paused"]).await,
            VmAction::Shutdown => ("shut the VM down", "shutdown", &[]),
            VmAction::Undefine if !self.list(&["--persistent"]).await?.contains(&machine) => return Ok(()),
            VmAction::Undefine => (
                "undefine the VM",
                "undefine",
                &[
                    "--keep-nvram",
                    "--managed-save",
                    "--snapshots-metadata",
                    "--checkpoints-metadata",
                ],
            ),
            VmAction::LinkDown(mac) => ("disconnect a network card", "domif-setlink", &[mac, "down"]),
            VmAction::Autostart(true) => ("turn autostart on", "autostart", &[]),
            VmAction::Autostart(false) => ("turn autostart off", "autostart", &["--disable"]),
        };
        self.look(doing, machine, command, options).await.map(drop)
    }

    async fn secret(&self, name: &str) -> Result<(String, Option<Vec<u8>>), HypervisorError> {
        let (doing, mut uuid) = ("read a secret", name.to_owned());
        if name.parse::<MachineId>().is_err() {
            let table = self.run(doing, &["secret-list"], self.limits.call).await?;
            let mut rows = table.lines().filter_map(|line| line.trim().strip_suffix(name));
            let found = rows.find_map(|row| row.strip_suffix(" volume ").or(row.strip_suffix(" ceph ")));
            found.unwrap_or(name).trim().clone_into(&mut uuid);
        }
        if self
            .run(doing, &["secret-dumpxml", &uuid], self.limits.call)
            .await?
            .contains("private='yes'")
        {
            return Ok((uuid, None));
        }
        let value = self.run(doing, &["secret-get-value", &uuid], self.limits.call).await?;
        Ok((uuid, BASE64_STANDARD.decode(value.trim()).ok()))
    }

    async fn define_secret(&self, definition: &Element, value: &Secret) -> Result<(), HypervisorError> {
        let (doing, orders) = ("define a secret", RequestFiles::new()?);
        self.run(
            doing,
            &["secret-define", &orders.write("secret.xml", definition)?],
            self.limits.call,
        )
        .await?;
        let uuid = definition.child("uuid").map(Element::text).unwrap_or_default();
        let words = ["secret-set-value", &uuid, "--plain", "--file", &value.path()];
        self.run(doing, &words, self.limits.call).await.map(drop)
    }

    async fn undefine_secret(&self, uuid: MachineId) {
        if let Err(error) = self.act("remove a secret", uuid, "secret-undefine").await {
            tracing::warn!(%error, "a temporary secret stays until libvirt restarts");
        }
    }

    async fn autostarts(&self) -> Result<Vec<MachineId>, HypervisorError> {
        self.list(&["--autostart"]).await
    }

    async fn transients(&self) -> Result<Vec<MachineId>, HypervisorError> {
        self.list(&["--transient"]).await
    }

    async fn networks(&self) -> Vec<Network> {
        self.list_networks().await
    }

    async fn pools(&self) -> Result<Vec<Pool>, HypervisorError> {
        self.list_pools().await
    }

    async fn create_volume(&self, pool: &str, name: &str, size: u64) -> Result<(), HypervisorError> {
        self.create_missing_volume(pool, name, size).await
    }

    async fn delete_volume(&self, pool: &str, name: &str) -> Result<(), HypervisorError> {
        let words = ["vol-delete", "--pool", pool, "--vol", name];
        self.run("delete a volume", &words, self.limits.call).await.map(drop)
    }

    async fn rehearse(&self, machine: MachineId, definition: &Element) -> Result<(), HypervisorError> {
        self.start_and_end(machine, definition).await
    }

    async fn snapshot_definitions(&self, machine: MachineId) -> Result<Vec<(Element, bool)>, HypervisorError> {
        let doing = "read the snapshots";
        let names = self
            .look(doing, machine, "snapshot-list", &["--name", "--topological"])
            .await?;
        if names.trim().is_empty() {
            return Ok(Vec::new());
        }
        // A VM need not have a current snapshot.
        let current = self.names(doing, machine, "snapshot-current").await.unwrap_or_default();
        let mut all = Vec::new();
        for name in names.lines().filter(|name| !name.is_empty()) {
            let snapshot = self
                .xml(doing, machine, "snapshot-dumpxml", &["--snapshotname", name])
                .await?;
            all.push((snapshot, current.iter().any(|current| current == name)));
        }
        Ok(all)
    }

    async fn redefine_snapshot(
        &self,
        machine: MachineId,
        snapshot: &Element,
        is_current: bool,
    ) -> Result<(), HypervisorError> {
        let files = RequestFiles::new()?;
        let file = files.write("snapshot.xml", snapshot)?;
        let options = Vec::from_iter(
            [&file, "--redefine"]
                .into_iter()
                .chain(is_current.then_some("--current")),
        );
        self.look("list a snapshot again", machine, "snapshot-create", &options)
            .await
            .map(drop)
    }

    async fn incompatibilities(&self, domain: &Element) -> Vec<String> {
        compatibility::check(self, domain).await
    }
}

/// Reads `running (booted)`, `paused (I/O error)`, ….
fn state(text: &str) -> VmRunState {
    let text = text.trim();
    let (what, why) = text.split_once(" (").unwrap_or((text, ""));
    let why = why.trim_end_matches(')');
    match what {
        "running" | "idle" => VmRunState::Running,
        "paused" if why == "I/O error" => VmRunState::Paused(PauseReason::IoError),
        "paused" => VmRunState::Paused(PauseReason::Other(why.to_owned())),
        "shut off" | "crashed" => VmRunState::Off,
        _ => VmRunState::Other(text.to_owned()),
    }
}

/// Parses targets and capacities from the `domblkinfo` table. An empty drive has no capacity.
fn sizes(text: &str) -> BTreeMap<String, u64> {
    let row = |line: &str| {
        let mut words = line.split_whitespace();
        Some((words.next()?.to_owned(), words.next()?.parse().ok()?))
    };
    text.lines().filter_map(row).collect()
}

/// The value in a line `key: value`.
fn field<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let mut lines = text.lines().filter_map(|line| line.split_once(':'));
    let (_, value) = lines.find(|(name, _)| name.trim() == key)?;
    Some(value.trim())
}

/// The operation of a running job; none: there is no job.
fn operation(text: &str) -> Option<String> {
    match field(text, "Job type") {
        Some("Bounded" | "Unbounded") => Some(field(text, "Operation").unwrap_or("unknown").to_owned()),
        _ => None,
    }
}

/// Parses a block job's progress in bytes from a line such as ` cur=5`. `None` if there is no job.
fn pulled(text: &str) -> Option<u64> {
    let mut lines = text.lines().filter_map(|line| line.trim().split_once('='));
    let (_, done) = lines.find(|(name, _)| *name == "cur")?;
    done.parse().ok()
}

/// The number in `Froze 2 filesystem(s)`.
fn counted(doing: &'static str, text: &str) -> Result<u32, HypervisorError> {
    let number = text.split_whitespace().find_map(|word| word.parse().ok());
    number.ok_or_else(|| HypervisorError::Refused {
        doing,
        why: String::from("libvirt did not say how many there are"),
    })
}

#[cfg(test)]
mod tests;
