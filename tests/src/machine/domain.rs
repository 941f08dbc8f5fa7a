//! A played machine, and what libvirt does with it.

use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use serde_json::{Value, json};
use tresor_vocabulary::ids::MachineId;
use tresor_worker::live::hypervisor::{PauseReason, VmRunState};
use tresor_worker::live::xml::Element;
use tresor_worker::nbd::{NbdClient, NbdOptions};

use super::daemon::{Daemon, eventually, run, text};
use super::{Agent, Trouble};

#[derive(Debug)]
pub(super) struct Disk {
    pub(super) target: String,
    pub(super) image: PathBuf,
    /// What the guest has on it.
    pub(super) bytes: Vec<u8>,
    /// The guest's way to it, while the machine runs.
    pub(super) guest: Option<NbdClient>,
    /// Its definition says that other VMs write to it.
    pub(super) is_shared: bool,
}

#[derive(Debug)]
pub(super) struct Running {
    pub(super) socket: String,
    pub(super) targets: Vec<String>,
    pub(super) is_scratch_full: bool,
}

#[derive(Debug)]
pub(super) struct Machine {
    pub(super) id: MachineId,
    pub(super) name: String,
    pub(super) folder: PathBuf,
    /// Where libvirt lets it make files while it runs.
    pub(super) run: PathBuf,
    pub(super) daemon: Option<Daemon>,
    pub(super) disks: Vec<Disk>,
    pub(super) agent: Agent,
    /// File systems that are frozen.
    pub(super) frozen: u32,
    pub(super) paused: Option<PauseReason>,
    pub(super) job: Option<Running>,
    /// The job of somebody else, by its name.
    pub(super) other_job: Option<String>,
    /// How often somebody asked for the job, and heard of that one.
    pub(super) other_job_seen: u32,
    pub(super) trouble: Option<Trouble>,
    /// What each disk had when the last backup began.
    pub(super) moment: Vec<Vec<u8>>,
    /// The `<metadata>` with which it was defined.
    pub(super) metadata: Option<Element>,
}

impl Machine {
    pub(super) async fn start(&mut self) {
        let nbd = self.folder.join("nbd");
        let _ = std::fs::remove_file(&nbd);
        let node = |Disk { target, image, .. }: &Disk| {
            [
                format!(
                    "driver=file,node-name=file-{target},filename={},discard=unmap",
                    image.display()
                ),
                format!("driver=qcow2,node-name={target},file=file-{target},discard=unmap"),
                format!("driver=raw,node-name=top-{target},file={target},discard=unmap"),
            ]
        };
        let nodes: Vec<String> = self.disks.iter().flat_map(node).collect();
        // On a busy host this takes seconds. A cluster in this process would stand still meanwhile, and its leases would end.
        let starting = tokio::task::spawn_blocking(move || Daemon::start(&nodes));
        let mut daemon = starting.await.unwrap();
        let address = json!({ "addr": { "type": "unix", "data": { "path": text(&nbd) } } });
        daemon.ask("nbd-server-start", &address).unwrap();
        for disk in &mut self.disks {
            let name = format!("guest-{}", disk.target);
            let node = format!("top-{}", disk.target);
            let export = json!({ "type": "nbd", "id": name, "node-name": node, "name": name, "writable": true });
            daemon.ask("block-export-add", &export).unwrap();
            let options = NbdOptions {
                export: name,
                ..NbdOptions::default()
            };
            let guest = NbdClient::connect(&nbd, &options).await.unwrap();
            // After a crash, what QEMU had written of it.
            let now = guest.read(0, BytesMut::zeroed(disk.bytes.len())).await.unwrap();
            disk.bytes = now.to_vec();
            disk.guest = Some(guest);
        }
        self.daemon = Some(daemon);
    }

    /// Its QEMU, or that it is off.
    pub(super) fn qemu(&mut self) -> Result<&mut Daemon, String> {
        self.daemon.as_mut().ok_or_else(|| String::from("the machine is off"))
    }

    /// Passes a command on to QEMU.
    pub(super) fn monitor(&mut self, command: &str, arguments: &Value) -> Result<Value, String> {
        match (command, self.trouble) {
            ("block-dirty-bitmap-remove", Some(Trouble::KeepsBitmaps)) => Err(String::from("it is not its day")),
            ("query-version", Some(Trouble::IoThread { qemu })) => {
                Ok(json!({ "qemu": { "major": qemu, "minor": 2, "micro": 0 } }))
            }
            _ => self.qemu()?.ask(command, arguments),
        }
    }

    /// The target whose image this is.
    pub(super) fn target_of(&self, image: &str) -> String {
        let disk = self.disks.iter().find(|disk| text(&disk.image) == image);
        disk.expect("libvirt is asked for images that the machine has")
            .target
            .clone()
    }

    /// Ends QEMU in order, which writes its bitmaps.
    pub(super) async fn power_off(&mut self) {
        self.end();
        for disk in &self.disks {
            disk.guest.as_ref().unwrap().disconnect().await;
        }
        self.daemon.as_mut().unwrap().quit();
        self.has_stopped();
    }

    /// Everything that goes with a process of QEMU.
    pub(super) fn has_stopped(&mut self) {
        self.daemon = None;
        self.job = None;
        self.other_job = None;
        self.frozen = 0;
        self.paused = None;
        for disk in &mut self.disks {
            disk.guest = None;
        }
    }

    pub(super) fn state(&self) -> VmRunState {
        match (&self.daemon, &self.paused) {
            (None, _) => VmRunState::Off,
            (_, Some(pause)) => VmRunState::Paused(pause.clone()),
            _ => VmRunState::Running,
        }
    }

    /// Whether the guest could write. If not, QEMU pauses the machine.
    pub(super) async fn write(&mut self, disk: usize, offset: usize, data: &Bytes) -> bool {
        let disk = &mut self.disks[disk];
        let place = &mut disk.bytes[offset..offset + data.len()];
        let guest = disk.guest.as_ref().expect("the machine runs");
        match guest.write(offset as u64, vec![data.clone()]).await {
            Ok(()) => {
                place.copy_from_slice(data);
                true
            }
            Err(error) => {
                let is_scratch_full = self.job.as_ref().is_some_and(|job| job.is_scratch_full);
                assert!(is_scratch_full, "the guest could not write: {error}");
                // Some of it may be there.
                let now = guest.read(offset as u64, BytesMut::zeroed(data.len())).await.unwrap();
                place.copy_from_slice(&now);
                self.paused = Some(PauseReason::IoError);
                false
            }
        }
    }

    pub(super) fn definition(&self, is_running: bool) -> Element {
        let backend = Element::new("backend").with("type", "emulator").with("version", "2.0");
        let mut agent = Element::new("target")
            .with("type", "virtio")
            .with("name", "org.qemu.guest_agent.0");
        if is_running {
            let is_silent = self.agent == Agent::Silent;
            agent.set("state", if is_silent { "disconnected" } else { "connected" });
        }
        let devices = Element::new("devices")
            .holding(Element::new("tpm").holding(backend))
            .holding(Element::new("channel").with("type", "unix").holding(agent));
        let disks = self.disks.iter().fold(devices, |devices, disk| {
            let is_late = self.trouble == Some(Trouble::LateSnapshot) && self.job.is_some();
            let image = if is_late { "/vm/snapshot" } else { text(&disk.image) };
            let mut driver = Element::new("driver").with("name", "qemu").with("type", "qcow2");
            if matches!(self.trouble, Some(Trouble::IoThread { .. })) {
                driver.set("iothread", "1");
            }
            let mut element = Element::new("disk");
            if disk.is_shared {
                element = element.holding(Element::new("shareable"));
            }
            devices.holding(
                element
                    .with("type", "file")
                    .with("device", "disk")
                    .holding(driver)
                    .holding(Element::new("source").with("file", image).with("node", &disk.target))
                    .holding(Element::new("target").with("dev", &disk.target).with("bus", "virtio")),
            )
        });
        let mut domain = Element::new("domain")
            .with("type", "kvm")
            .holding(Element::new("name").saying(&self.name))
            .holding(Element::new("uuid").saying(self.id.to_string()))
            .holding(disks);
        if let Some(metadata) = &self.metadata {
            domain = domain.holding(metadata.clone());
        }
        if is_running {
            domain.set("id", "1");
        }
        domain
    }

    /// As libvirt does it: scratch files above the disks, one transaction, then the exports.
    pub(super) fn begin(&mut self, backup: &Element) -> Result<(), String> {
        let daemon = self.daemon.as_mut().ok_or("the machine is off")?;
        if self.job.is_some() || self.other_job.is_some() {
            return Err(String::from("another job is active"));
        }
        if self.trouble.take_if(|trouble| *trouble == Trouble::Refused).is_some() {
            return Err(String::from("it is not its day"));
        }
        let orders = |order: &Element, attribute: &str, value: &str| -> Vec<Element> {
            let disks = order.child("disks").unwrap().children("disk").cloned();
            disks.filter(|disk| disk.attribute(attribute) == Some(value)).collect()
        };
        let said = |order: &Element, name: &str| order.attribute(name).unwrap().to_owned();
        let action = |kind: &str, data: Value| json!({ "type": kind, "data": data });
        let mut actions = Vec::new();
        let is_scratch_full = self
            .trouble
            .take_if(|trouble| *trouble == Trouble::ScratchFull)
            .is_some();
        let backups = orders(backup, "backup", "yes");
        let mut exports = Vec::new();
        for order in &backups {
            let target = said(order, "name");
            let disk = self.disks.iter().find(|disk| disk.target == target).unwrap();
            let (scratch, node) = (
                said(order.child("scratch").unwrap(), "file"),
                format!("scratch-{target}"),
            );
            assert!(
                !Path::new(&scratch).exists(),
                "libvirt refuses a scratch file that exists"
            );
            let size = disk.bytes.len().to_string();
            let create = ["create", "-q", "-f", "qcow2", "-F", "qcow2", "-u", "-b"];
            run(
                "qemu-img",
                &[&create[..], &[text(&disk.image), &scratch, &size]].concat(),
            );
            let mut file = json!({ "driver": "file", "filename": scratch });
            if is_scratch_full {
                let full = json!([{ "event": "write_aio", "iotype": "write", "errno": 28 }]);
                file = json!({ "driver": "blkdebug", "image": file, "inject-error": full });
            }
            let options = json!({ "driver": "qcow2", "node-name": node, "backing": target, "file": file });
            daemon.ask("blockdev-add", &options)?;
            let export = json!({ "type": "nbd", "id": target, "node-name": node, "name": said(order, "exportname") });
            actions.push(action(
                "blockdev-backup",
                json!({ "job-id": format!("job-{target}"), "device": target, "target": node, "sync": "none" }),
            ));
            exports.push(export);
        }
        let targets: Vec<String> = backups.iter().map(|order| said(order, "name")).collect();
        if let Err(error) = daemon.ask("transaction", &json!({ "actions": actions })) {
            for target in &targets {
                let node = format!("scratch-{target}");
                daemon.ask("blockdev-del", &json!({ "node-name": node })).unwrap();
            }
            return Err(error);
        }
        self.moment = self.disks.iter().map(|disk| disk.bytes.clone()).collect();
        for export in &exports {
            daemon.ask("block-export-add", export).unwrap();
        }
        let socket = said(backup.child("server").unwrap(), "socket");
        // The daemon has one server.
        std::os::unix::fs::symlink(self.folder.join("nbd"), &socket).unwrap();
        self.job = Some(Running {
            socket,
            targets,
            is_scratch_full,
        });
        if self
            .trouble
            .take_if(|trouble| *trouble == Trouble::AfterBeginning)
            .is_some()
        {
            self.end();
            return Err(String::from("it is not its day, after all"));
        }
        if self
            .trouble
            .take_if(|trouble| *trouble == Trouble::EndsAtOnce)
            .is_some()
        {
            self.end();
            std::os::unix::fs::symlink(self.folder.join("nbd"), said(backup.child("server").unwrap(), "socket"))
                .unwrap();
        }
        Ok(())
    }

    /// Ends the job.
    ///
    /// # Panics
    /// When somebody is still connected: QEMU has died of that.
    pub(super) fn end(&mut self) {
        let (Some(job), Some(daemon)) = (self.job.take(), &mut self.daemon) else {
            return;
        };
        std::fs::remove_file(&job.socket).unwrap();
        // libvirt stops the whole server. This one has the guest's exports, too.
        eventually("the end of the exports with bitmaps", || {
            let exports = daemon.ask("query-block-exports", &json!({})).unwrap();
            let ids = exports
                .as_array()
                .unwrap()
                .iter()
                .map(|export| export["id"].as_str().unwrap());
            let ids: Vec<&str> = ids.filter(|id| id.starts_with("tresor-")).collect();
            ids.iter()
                .for_each(|id| drop(daemon.ask("block-export-del", &json!({ "id": id }))));
            ids.is_empty().then_some(())
        });
        for target in &job.targets {
            eventually("the end of all connections to the job", || {
                daemon.ask("block-export-del", &json!({ "id": target })).ok()
            });
            let id = format!("job-{target}");
            daemon.ask("block-job-cancel", &json!({ "device": id })).unwrap();
            eventually("the end of the job", || {
                let jobs = daemon.ask("query-block-jobs", &json!({})).unwrap();
                let is_there = jobs.as_array().unwrap().iter().any(|job| job["device"] == *id);
                (!is_there).then_some(())
            });
            let node = json!({ "node-name": format!("scratch-{target}") });
            daemon.ask("blockdev-del", &node).unwrap();
        }
        // libvirt removes the scratch files, too.
        for file in std::fs::read_dir(&self.run).unwrap() {
            std::fs::remove_file(file.unwrap().path()).unwrap();
        }
    }
}
