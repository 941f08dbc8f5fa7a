//! Implements the `Hypervisor` port for a QEMU without libvirt. It has no stored definition and no known guest agent.
//!
//! A backup is a copy-before-write filter on each disk, not a block job. The filter copies old data to a scratch image.
//! ◆ If that image is full or stalls for 45 seconds, the backup fails, not the guest's write. Windows drivers time out after 60 seconds.

mod qmp;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use serde_json::{Value, json};
use tresor_storage::manifest;
use tresor_vocabulary::ids::MachineId;

use self::qmp::{Qmp, QmpError};
use super::hypervisor::{Hypervisor, HypervisorError, Job, PauseReason, StreamProgress, VmRunState};
use super::name;
use super::pull::{self, QmpCommand};
use super::xml::Element;

#[doc(hidden)]
pub use crate::released::live_bare_qemu::*;

/// Timeout of one operation, including the wait for other clients of the socket.
const TASK_MAX: Duration = Duration::from_secs(30);
/// Name prefix of Tresor's nodes and exports.
const OURS: &str = "tresor-";
/// Seconds that a guest write may wait for its copy.
const COPY_MAX: u32 = 45;
/// Name suffixes of a filter's nodes: the scratch image, its file, and the snapshot view. QEMU limits node names to 31 characters.
const COPIES: &str = "-c";
const FILE: &str = "-f";
const MOMENT: &str = "-m";

/// A QEMU reached through its QMP socket, which no other client may hold open.
#[derive(Debug, Clone)]
pub struct BareQemu {
    socket: PathBuf,
}

/// A disk attached to a guest device.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Device {
    target: String,
    /// The device's `qdev` id or QOM path.
    place: String,
    /// The node that the guest uses: the top image, or our filter above it.
    root: String,
    /// The node of the top image.
    node: String,
    image: String,
    format: String,
    size: u64,
    is_read_only: bool,
    is_removable: bool,
    is_encrypted: bool,
}

impl BareQemu {
    pub fn new(socket: &Path) -> Self {
        Self {
            socket: socket.to_owned(),
        }
    }

    /// Derives the VM's id from the socket path, because a bare QEMU need not have a UUID.
    pub fn machine(&self) -> MachineId {
        let hash = manifest::hash(self.socket.as_os_str().as_encoded_bytes());
        MachineId(*hash.first_chunk().expect("a hash is longer"))
    }

    async fn connect(&self) -> Result<Qmp, QmpError> {
        Qmp::connect(&self.socket).await
    }

    /// The directory for sockets and scratch files.
    pub fn folder(&self) -> &Path {
        self.socket.parent().unwrap_or(Path::new("/"))
    }

    async fn run<T>(
        &self,
        doing: &'static str,
        task: impl Future<Output = Result<T, QmpError>> + Send,
    ) -> Result<T, HypervisorError> {
        match tokio::time::timeout(TASK_MAX, task).await {
            Ok(Ok(done)) => Ok(done),
            Ok(Err(QmpError::Off)) => Err(HypervisorError::Gone {
                machine: self.machine(),
            }),
            Ok(Err(error)) => Err(HypervisorError::Refused {
                doing,
                why: error.to_string(),
            }),
            Err(_) => Err(HypervisorError::Silent { doing, after: TASK_MAX }),
        }
    }
}

/// A snapshot of QEMU's block layer.
struct BlockGraph {
    devices: Vec<Value>,
    nodes: Vec<Value>,
    graph: Value,
}

impl BlockGraph {
    async fn look(qmp: &mut Qmp) -> Result<Self, QmpError> {
        Ok(Self {
            devices: qmp.list("query-block").await?,
            nodes: qmp.list("query-named-block-nodes").await?,
            graph: qmp.ask("x-debug-query-block-graph", json!({})).await?,
        })
    }

    fn node(&self, name: &str) -> Option<&Value> {
        self.nodes.iter().find(|node| node["node-name"] == name)
    }

    /// The `file` child of a filter node.
    fn below(&self, filter: &str) -> Option<&str> {
        let all = |what: &str| self.graph[what].as_array().into_iter().flatten();
        let filter = all("nodes").find(|node| node["name"] == filter && node["type"] == "block-driver")?;
        let edge = all("edges").find(|edge| edge["parent"] == filter["id"] && edge["name"] == "file")?;
        all("nodes").find(|node| node["id"] == edge["child"])?["name"].as_str()
    }

    /// The guest's disks. Skips firmware flash and drives without a guest device.
    fn disks(&self) -> Vec<Device> {
        let device = |found: &Value| {
            let place = found["qdev"].as_str().filter(|place| !place.contains("flash"))?;
            let root = found["inserted"]["node-name"].as_str()?;
            let (node, image) = match root.starts_with(OURS) {
                true => (self.below(root)?, self.node(self.below(root)?)?),
                false => (root, &found["inserted"]),
            };
            Some(Device {
                target: target(place, found["device"].as_str().unwrap_or_default()),
                place: place.to_owned(),
                root: root.to_owned(),
                node: node.to_owned(),
                image: image["file"].as_str()?.to_owned(),
                format: image["drv"].as_str()?.to_owned(),
                size: image["image"]["virtual-size"].as_u64()?,
                is_read_only: image["ro"] == true,
                is_removable: found["removable"] == true,
                is_encrypted: image["encrypted"] == true,
            })
        };
        self.devices.iter().filter_map(device).collect()
    }

    fn disk_of(&self, image: &str) -> Result<Device, QmpError> {
        let mut disks = self.disks().into_iter();
        let disk = disks.find(|disk| pull::file(&disk.image) == image);
        disk.ok_or_else(|| QmpError::Refused(format!("the VM does not have {image}")))
    }

    /// Our nodes, with their files.
    fn ours(&self) -> Vec<(&str, &str)> {
        let ours = |node: &Value| node["node-name"].as_str().is_some_and(|name| name.starts_with(OURS));
        let nodes = self.nodes.iter().filter(|node| ours(node));
        nodes
            .filter_map(|node| Some((node["node-name"].as_str()?, node["file"].as_str().unwrap_or_default())))
            .collect()
    }
}

/// Names a disk after its device id, else its drive id, else its QOM path.
fn target(place: &str, drive: &str) -> String {
    let named = place
        .strip_prefix("/machine/peripheral/")
        .and_then(|id| id.split('/').next());
    let name = match (named, place.starts_with('/')) {
        (Some(id), _) => id,
        (None, false) => place,
        (None, true) if !drive.is_empty() => drive,
        (None, true) => place.trim_start_matches("/machine/"),
    };
    let plain = |c: char| {
        if c.is_ascii_alphanumeric() || "-_.".contains(c) {
            c
        } else {
            '-'
        }
    };
    name.chars().map(plain).collect()
}

/// The state in the answer to `query-status`.
fn state(answer: &Value) -> VmRunState {
    match answer["status"].as_str().unwrap_or_default() {
        "running" => VmRunState::Running,
        "io-error" => VmRunState::Paused(PauseReason::IoError),
        "shutdown" | "guest-panicked" | "internal-error" => VmRunState::Off,
        other => VmRunState::Paused(PauseReason::Other(other.to_owned())),
    }
}

/// The socket path of one of our backups. The node names begin with the socket's file name.
fn socket_of(folder: &Path, node: &str) -> Option<String> {
    let (socket, _) = node.split_once('.')?;
    name::is_ours(socket).then(|| folder.join(socket).to_string_lossy().into_owned())
}

/// The disks of a backup XML whose `attribute` equals `value`, with their targets.
fn ordered<'a>(order: &'a Element, attribute: &'static str, value: &'static str) -> Vec<(&'a str, &'a Element)> {
    let disks = order.child("disks").into_iter().flat_map(Element::elements);
    let disks = disks.filter(|disk| disk.attribute(attribute) == Some(value));
    disks.filter_map(|disk| Some((disk.attribute("name")?, disk))).collect()
}

/// The QMP commands that begin a backup, in three phases: insert the filters, start the NBD server, add the exports.
/// The VM must stay paused through the first phase, so that all disks share one point in time.
fn beginning(disks: &[Device], backup: &Element) -> Result<[Vec<QmpCommand>; 3], QmpError> {
    let lacks = |what: &str| QmpError::Broken(format!("the order has no {what}"));
    let found = |target: &str| {
        let disk = disks.iter().find(|disk| disk.target == target);
        disk.ok_or_else(|| QmpError::Refused(format!("the VM has no disk {target}")))
    };
    let socket = backup.child("server").and_then(|server| server.attribute("socket"));
    let socket = socket.ok_or_else(|| lacks("socket"))?;
    let job = Path::new(socket).file_name().and_then(|name| name.to_str());
    let job = job.ok_or_else(|| lacks("socket"))?;
    let (mut first, mut then) = (Vec::new(), Vec::new());
    let (mut filters, mut exports) = (Vec::new(), Vec::new());
    for (number, (target, order)) in ordered(backup, "backup", "yes").into_iter().enumerate() {
        let disk = found(target)?;
        let scratch = order.child("scratch").and_then(|scratch| scratch.attribute("file"));
        let scratch = scratch.ok_or_else(|| lacks("scratch file"))?;
        let filter = format!("{job}.{number}");
        let [copies, file, moment] = [COPIES, FILE, MOMENT].map(|part| format!("{filter}{part}"));
        first.extend([
            (
                "blockdev-create",
                json!({ "driver": "file", "filename": scratch, "size": 0 }),
            ),
            (
                "blockdev-add",
                json!({ "driver": "file", "node-name": file, "filename": scratch }),
            ),
            (
                "blockdev-create",
                json!({ "driver": "qcow2", "file": file, "size": disk.size }),
            ),
            (
                "blockdev-add",
                json!({ "driver": "qcow2", "node-name": copies, "file": file, "backing": null }),
            ),
            (
                "blockdev-add",
                json!({
                    "driver": "copy-before-write", "node-name": filter, "file": disk.node, "target": copies,
                    "on-cbw-error": "break-snapshot", "cbw-timeout": COPY_MAX,
                }),
            ),
        ]);
        filters.push((
            "qom-set",
            json!({ "path": disk.place, "property": "drive", "value": filter }),
        ));
        then.push((
            "blockdev-add",
            json!({ "driver": "snapshot-access", "node-name": moment, "file": filter }),
        ));
        let export = json!({ "type": "nbd", "id": format!("{OURS}{target}"), "node-name": moment, "name": target });
        exports.push(("block-export-add", export));
    }
    first.extend(filters);
    let address = json!({ "type": "unix", "data": { "path": socket } });
    then.push(("nbd-server-start", json!({ "addr": address })));
    Ok([first, then, exports])
}

/// The QMP commands that tear down a backup, even a partial one, and the scratch files to delete afterwards.
fn ending(layer: &BlockGraph, exports: &[Value]) -> (Vec<QmpCommand>, Vec<PathBuf>) {
    let mut orders = Vec::new();
    let ids = exports.iter().filter_map(|export| export["id"].as_str());
    let ids: Vec<&str> = ids.filter(|id| id.starts_with(OURS)).collect();
    // Any remaining connection belongs to a dead client.
    orders.extend(
        ids.iter()
            .map(|id| ("block-export-del", json!({ "id": id, "mode": "hard" }))),
    );
    if !ids.is_empty() {
        // Stop the server only here: a server without our exports belongs to another program.
        orders.push(("nbd-server-stop", json!({})));
    }
    let nodes = layer.ours();
    let remove = |part: &'static str| {
        let nodes = nodes.iter().filter(move |(name, _)| name.ends_with(part));
        nodes.map(|(name, _)| ("blockdev-del", json!({ "node-name": name })))
    };
    orders.extend(remove(MOMENT));
    for disk in layer.disks().iter().filter(|disk| disk.root != disk.node) {
        let back = json!({ "path": disk.place, "property": "drive", "value": disk.node });
        orders.push(("qom-set", back));
    }
    let is_filter = |name: &str| ![COPIES, FILE, MOMENT].iter().any(|part| name.ends_with(part));
    let filters = nodes.iter().filter(|(name, _)| is_filter(name));
    orders.extend(filters.map(|(name, _)| ("blockdev-del", json!({ "node-name": name }))));
    orders.extend(remove(COPIES));
    orders.extend(remove(FILE));
    let files = nodes.iter().filter(|(name, _)| name.ends_with(FILE));
    (orders, files.map(|(_, file)| PathBuf::from(file)).collect())
}

async fn carry_out(qmp: &mut Qmp, orders: Vec<QmpCommand>) -> Result<(), QmpError> {
    for (command, arguments) in orders {
        match command {
            "blockdev-create" => qmp.create(arguments).await?,
            _ => drop(qmp.ask(command, arguments).await?),
        }
    }
    Ok(())
}

/// Tears down a backup, even a partial one.
async fn end(qmp: &mut Qmp) -> Result<(), QmpError> {
    let exports = qmp.list("query-block-exports").await?;
    let (orders, files) = ending(&BlockGraph::look(qmp).await?, &exports);
    carry_out(qmp, orders).await?;
    for file in files {
        match std::fs::remove_file(&file) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                // The file belongs to QEMU's user and cannot be removed. Have QEMU truncate it instead.
                let filename = file.to_string_lossy();
                qmp.create(json!({ "driver": "file", "filename": filename, "size": 0 }))
                    .await?;
            }
            _ => {}
        }
    }
    Ok(())
}

#[async_trait]
impl Hypervisor for BareQemu {
    fn qmp(&self) -> Option<&Path> {
        Some(&self.socket)
    }

    async fn can_back_up(&self) -> Result<bool, HypervisorError> {
        Ok(true)
    }

    async fn machines(&self) -> Result<Vec<MachineId>, HypervisorError> {
        Ok(vec![self.machine()])
    }

    async fn domain(&self, machine: MachineId) -> Result<Element, HypervisorError> {
        let found = self.run("look at the VM's disks", async {
            let mut qmp = self.connect().await?;
            let name = qmp.ask("query-name", json!({})).await?;
            // Any disk may use any of the threads.
            let has_io_thread = qmp.ask("query-iothreads", json!({})).await?.get(0).is_some();
            let mut disks = Vec::new();
            for disk in BlockGraph::look(&mut qmp).await?.disks() {
                let property = json!({ "path": disk.place, "property": "logical_block_size" });
                // Not every device has that property.
                let sector_size = qmp.ask("qom-get", property).await.ok().and_then(|size| size.as_u64());
                disks.push((disk, sector_size));
            }
            Ok((name, has_io_thread, disks))
        });
        let (name, has_io_thread, disks) = found.await?;
        let name = name["name"].as_str().map_or_else(|| machine.to_string(), str::to_owned);
        let disks = disks
            .into_iter()
            .fold(Element::new("devices"), |all, (device, sector_size)| {
                let kind = if device.is_removable { "cdrom" } else { "disk" };
                let mut driver = Element::new("driver").with("type", device.format);
                if has_io_thread {
                    driver.set("iothread", "1");
                }
                let mut disk = Element::new("disk")
                    .with("type", "file")
                    .with("device", kind)
                    .holding(driver)
                    .holding(
                        Element::new("source")
                            .with("file", device.image)
                            .with("node", device.node),
                    )
                    .holding(Element::new("target").with("dev", device.target));
                if let Some(size) = sector_size.filter(|size| *size > 512) {
                    disk = disk.holding(Element::new("blockio").with("logical_block_size", size.to_string()));
                }
                if device.is_encrypted {
                    disk = disk.holding(Element::new("encryption").with("format", "luks"));
                }
                if device.is_read_only {
                    disk = disk.holding(Element::new("readonly"));
                }
                all.holding(disk)
            });
        Ok(Element::new("domain")
            .with("type", "qemu")
            .holding(Element::new("name").saying(name))
            .holding(Element::new("uuid").saying(machine.to_string()))
            .holding(disks))
    }

    async fn definition(&self, machine: MachineId) -> Result<Element, HypervisorError> {
        self.domain(machine).await
    }

    async fn sizes(&self, _: MachineId) -> Result<BTreeMap<String, u64>, HypervisorError> {
        let found = self.run("look at the VM's disks", async {
            BlockGraph::look(&mut self.connect().await?).await
        });
        let disks = found.await?.disks().into_iter();
        Ok(disks.map(|disk| (disk.target, disk.size)).collect())
    }

    async fn state(&self, _: MachineId) -> Result<VmRunState, HypervisorError> {
        let asked = self.run("ask what the VM does", async {
            let mut qmp = self.connect().await?;
            qmp.ask("query-status", json!({})).await
        });
        match asked.await {
            Ok(answer) => Ok(state(&answer)),
            Err(HypervisorError::Gone { .. }) => Ok(VmRunState::Off),
            Err(error) => Err(error),
        }
    }

    async fn job(&self, _: MachineId) -> Result<Job, HypervisorError> {
        let found = self.run("ask for the VM's job", async {
            let mut qmp = self.connect().await?;
            Ok((BlockGraph::look(&mut qmp).await?, qmp.list("query-block-jobs").await?))
        });
        let (layer, jobs) = found.await?;
        let names = layer.ours().into_iter();
        let mut sockets = names.filter_map(|(name, _)| socket_of(self.folder(), name));
        Ok(match (sockets.next(), jobs.first()) {
            (Some(socket), _) => Job::Backup { socket: Some(socket) },
            (None, Some(job)) => Job::Other {
                name: format!("a {} job", job["type"].as_str().unwrap_or("block")),
            },
            (None, None) => Job::None,
        })
    }

    async fn begin(&self, _: MachineId, backup: &Element) -> Result<(), HypervisorError> {
        self.run("begin the backup", async {
            let mut qmp = self.connect().await?;
            let disks = BlockGraph::look(&mut qmp).await?.disks();
            let [first, then, exports] = beginning(&disks, backup)?;
            let begun = async {
                carry_out(&mut qmp, first).await?;
                if qmp.ask("query-status", json!({})).await?["running"] == true {
                    let why = "the VM went on before all of its disks were held";
                    return Err(QmpError::Refused(String::from(why)));
                }
                carry_out(&mut qmp, then).await?;
                let exported = carry_out(&mut qmp, exports).await;
                if exported.is_err() {
                    // ◆ Stop the server now. Without our exports, a later cleanup cannot tell who owns it.
                    qmp.ask("nbd-server-stop", json!({})).await?;
                }
                exported
            };
            let begun = begun.await;
            if begun.is_err() {
                end(&mut qmp).await?;
            }
            begun
        })
        .await
    }

    async fn abort(&self, _: MachineId) -> Result<(), HypervisorError> {
        self.run("end the VM's job", async { end(&mut self.connect().await?).await })
            .await
    }

    async fn resume(&self, _: MachineId) -> Result<(), HypervisorError> {
        self.run("resume the VM", async {
            self.connect().await?.ask("cont", json!({})).await.map(drop)
        })
        .await
    }

    async fn suspend(&self, _: MachineId) -> Result<(), HypervisorError> {
        self.run("pause the VM", async {
            self.connect().await?.ask("stop", json!({})).await.map(drop)
        })
        .await
    }

    async fn freeze(&self, _: MachineId, _: &[String], _: Duration) -> Result<u32, HypervisorError> {
        Err(HypervisorError::Refused {
            doing: "freeze the file systems",
            why: String::from("only libvirt tells where the guest agent is"),
        })
    }

    async fn thaw(&self, _: MachineId) -> Result<u32, HypervisorError> {
        Ok(0)
    }

    async fn monitor(&self, _: MachineId, command: &str, arguments: Value) -> Result<Value, HypervisorError> {
        self.run("send a command to QEMU", async {
            self.connect().await?.ask(command, arguments).await
        })
        .await
    }

    async fn define(&self, _: &Element) -> Result<(), HypervisorError> {
        Err(HypervisorError::Refused {
            doing: "define the VM",
            why: String::from("only libvirt keeps definitions"),
        })
    }

    async fn start(&self, _: MachineId) -> Result<(), HypervisorError> {
        Err(HypervisorError::Refused {
            doing: "start the VM",
            why: String::from("only libvirt starts VMs"),
        })
    }

    async fn destroy(&self, _: MachineId) -> Result<(), HypervisorError> {
        self.run("end QEMU", async {
            self.connect().await?.ask("quit", json!({})).await.map(drop)
        })
        .await
    }

    async fn lacks_room(&self, _: MachineId) -> Result<bool, HypervisorError> {
        self.run("ask why the VM is paused", async {
            let disks = self.connect().await?.list("query-block").await?;
            Ok(disks.iter().any(|disk| disk["io-status"] == "nospace"))
        })
        .await
    }

    async fn flush(&self, _: MachineId) -> Result<(), HypervisorError> {
        self.run("make the VM's disks durable", async {
            let mut qmp = self.connect().await?;
            qmp.ask("stop", json!({})).await?;
            qmp.ask("cont", json!({})).await.map(drop)
        })
        .await
    }

    async fn pull(&self, _: MachineId, image: &str) -> Result<(), HypervisorError> {
        self.run("move data into an image", async {
            let mut qmp = self.connect().await?;
            let disk = BlockGraph::look(&mut qmp).await?.disk_of(image)?;
            let (command, arguments) = pull::begin(&disk.target, &disk.node);
            qmp.ask(command, arguments).await.map(drop)
        })
        .await
    }

    async fn pulled(&self, _: MachineId, image: &str) -> Result<Option<StreamProgress>, HypervisorError> {
        self.run("ask how far an image is", async {
            let mut qmp = self.connect().await?;
            let Ok(disk) = BlockGraph::look(&mut qmp).await?.disk_of(image) else {
                return Ok(None);
            };
            let jobs = qmp.list("query-block-jobs").await?;
            Ok(pull::progress(&jobs, &disk.target))
        })
        .await
    }

    async fn let_go(&self, _: MachineId, image: &str) -> Result<(), HypervisorError> {
        self.run("let go what is below an image", async {
            let mut qmp = self.connect().await?;
            let disk = BlockGraph::look(&mut qmp).await?.disk_of(image)?;
            let (command, arguments) = pull::finish(&disk.target);
            qmp.ask(command, arguments).await.map(drop)
        })
        .await
    }
}

#[cfg(test)]
mod tests;
