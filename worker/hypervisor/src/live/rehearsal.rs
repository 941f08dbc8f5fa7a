//! Starts a paused copy of a VM and ends it again. Only libvirt and QEMU know every reason why a start fails.
//!
//! ◆ The copy has a drill's UUID, so it never becomes a point. Its disks, TPM and firmware state are throw-away files.
//! It runs no guest instruction, and its links are down. Host devices and shared disks are never attached.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedMutexGuard, watch};
use tokio_util::sync::CancellationToken;
use tresor_proto::drill::mark_as_drill;
use tresor_storage::manifest::Manifest;
use tresor_storage::tasks::finished;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::ids::{MachineId, hex};
use tresor_worker_disk::sink::{self, SinkSpec};
use tresor_worker_host::blocking::{blocking, lock};
use tresor_worker_pipeline::error::WorkerError;

use super::attached::{FIRMWARE, TPM_FILE, VARIABLES, state_files, state_path};
use super::definition::{RestoredVmSpec, network, renew_keeping};
use super::domain::{Domain, writable_firmware};
use super::encryption::NewSecrets;
use super::host_resources::Network;
use super::secrets::VmSecrets;
use super::xml::{Element, Node};
use super::{LiveError, MachineConfig, define};
use tresor_worker_disk::nfs;

/// How long a failover gives libvirt to end a running copy.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of each worker in this process, by the UUID of its copies.
static WORKERS: Mutex<BTreeMap<MachineId, Shared>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Default)]
struct Shared {
    /// One copy runs at a time.
    turn: Arc<tokio::sync::Mutex<()>>,
    cancelled: CancellationToken,
    /// The number of real starts that are under way.
    starts: watch::Sender<usize>,
}

/// Holds all rehearsals of a worker back until it is dropped.
pub struct RealStart(watch::Sender<usize>);

impl Drop for RealStart {
    fn drop(&mut self) {
        self.0.send_modify(|starts| *starts -= 1);
    }
}

/// The rehearsals of one check of a host.
pub struct Rehearsals<'a> {
    config: &'a MachineConfig,
    machine: MachineId,
    shared: Shared,
}

/// A disk of the copy: the directory in which a failover would create the real one, and its size.
pub type DiskPlace = (PathBuf, u64);

impl<'a> Rehearsals<'a> {
    /// All copies of a worker have one UUID, so each replaces what a killed one has left.
    pub fn of(config: &'a MachineConfig, worker: &Path) -> Self {
        let hash = blake3::hash(worker.as_os_str().as_encoded_bytes());
        let machine = mark_as_drill(MachineId(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes")));
        let shared = lock(&WORKERS).entry(machine).or_default().clone();
        Self {
            config,
            machine,
            shared,
        }
    }

    /// Ends the checks that have begun. Their copy may have the port or the memory that a real start needs.
    pub async fn cancel(self) -> RealStart {
        self.shared.starts.send_modify(|starts| *starts += 1);
        let start = RealStart(self.shared.starts.clone());
        let cancelled = lock(&WORKERS)
            .get_mut(&self.machine)
            .map(|shared| std::mem::take(&mut shared.cancelled));
        let is_running = self.shared.turn.try_lock().is_err();
        cancelled.inspect(CancellationToken::cancel);
        if is_running {
            let _ = tokio::time::timeout(CANCEL_TIMEOUT, self.config.hypervisor.destroy(self.machine)).await;
        }
        start
    }

    /// Completes when a failover has begun on this host. The caller then drops [`Self::run`].
    pub async fn cancelled(&self) {
        self.shared.cancelled.cancelled().await;
    }

    /// `planned` is the definition that a failover would give to libvirt.
    pub async fn run(
        &self,
        (reader, point): (&VaultReader, &Manifest),
        planned: &Element,
        disks: &BTreeMap<String, DiskPlace>,
        networks: &[Network],
    ) -> Result<(), WorkerError> {
        drop(self.shared.starts.subscribe().wait_for(|starts| *starts == 0).await);
        let turn = Arc::clone(&self.shared.turn).lock_owned().await;
        let (hypervisor, tpm) = (self.config.hypervisor.as_ref(), self.config.host.tpm(self.machine));
        let name = format!("tresor-rehearsal-{}", hex(&self.machine.0[12..]));
        let folder_in = |root: &PathBuf| root.join(format!(".{name}"));
        let folders = Vec::from_iter(disks.values().map(|(root, _)| folder_in(root)));
        let Some(folder) = folders.first() else { return Ok(()) };
        let throw_away = ThrowAway::clear([&folders[..], std::slice::from_ref(&tpm)].concat(), turn);

        let mut images = BTreeMap::new();
        for (number, (target, (root, size))) in disks.iter().enumerate() {
            let path = folder_in(root).join(format!("{number}.qcow2"));
            throw_away.write(create_image(path.clone(), *size)).await?;
            images.insert(target.clone(), (path, "qcow2"));
        }
        let files = state_files(reader, point).await?;
        let [variables, firmware, tpm_file] = [VARIABLES, FIRMWARE, TPM_FILE].map(|name| folder.join(name));
        let spec = RestoredVmSpec {
            name: &name,
            machine: self.machine,
            same_identity: false,
            networks: &BTreeMap::new(),
            disks: images,
            variables: Some(&variables),
            firmware: writable_firmware(planned).map(|_| firmware.as_path()),
            tpm_file: files.iter().any(|(name, _)| *name == TPM_FILE).then_some(&tpm_file),
            exists: |_| true,
        };
        let mut copy = isolate(planned, &spec, networks);
        let domain = Domain::of(&copy).map_err(LiveError::from)?;
        let placed = |(name, file): (&str, Vec<u8>)| Some((state_path(self.config, &domain, name)?, file));
        let files = Vec::from_iter(files.into_iter().filter_map(placed));
        let written = blocking(move || {
            define::make_tpm_folder(&tpm, &files)?;
            define::write(&files)
        });
        throw_away.write(written).await.map_err(LiveError::from)?;

        let stored = VmSecrets::of(reader, point).await?.unwrap_or_default();
        let secrets = NewSecrets {
            tpm: stored.get(domain.tpm_secret.as_ref())?,
            ..NewSecrets::default()
        };
        let defined = secrets
            .define(hypervisor, &mut copy, true)
            .await
            .map_err(LiveError::from)?;
        let started = hypervisor.rehearse(self.machine, &copy).await;
        for (uuid, _) in defined {
            hypervisor.undefine_secret(uuid).await;
        }
        Ok(started.map_err(LiveError::from)?)
    }
}

async fn create_image(path: PathBuf, size: u64) -> Result<(), LiveError> {
    define::make_folder(tresor_vocabulary::durable::folder_of(&path))?;
    let spec = SinkSpec {
        durable: false,
        ..SinkSpec::new(path, size)
    };
    Ok(sink::create(&spec).await?.finish().await?)
}

/// Directories that are removed before a rehearsal, and however it ends.
struct ThrowAway {
    folders: Vec<PathBuf>,
    /// The next rehearsal uses the same directories, so it waits for their removal.
    _turn: OwnedMutexGuard<()>,
}

impl ThrowAway {
    fn clear(folders: Vec<PathBuf>, turn: OwnedMutexGuard<()>) -> Arc<Self> {
        let this = Self { folders, _turn: turn };
        this.remove();
        Arc::new(this)
    }

    /// Runs a write to its end, even if the rehearsal is cancelled. Otherwise it could create a directory again after the removal.
    async fn write<T: Send + 'static>(self: &Arc<Self>, write: impl Future<Output = T> + Send + 'static) -> T {
        let (kept, write) = (Arc::clone(self), Box::pin(write));
        let writing = tokio::spawn(async move {
            let written = write.await;
            drop(kept);
            written
        });
        match finished(writing.await) {
            Some(written) => written,
            // The runtime is shutting down.
            None => std::future::pending().await,
        }
    }

    fn remove(&self) {
        for folder in &self.folders {
            let _ = nfs::remove_dir_all(folder);
        }
    }
}

impl Drop for ThrowAway {
    fn drop(&mut self) {
        self.remove();
    }
}

/// Makes the copy's definition. It is a clone that keeps what a start can fail on, as far as that disturbs nobody. Pure.
fn isolate(planned: &Element, spec: &RestoredVmSpec<'_>, networks: &[Network]) -> Element {
    let mut copy = planned.clone();
    // The hooks of other programs act on metadata.
    copy.drop_children(&["metadata"]);
    let is_stateless = copy.at("os/loader").and_then(|loader| loader.attribute("stateless")) == Some("yes");
    let lacks_variables = |os: &&mut Element| os.attribute("firmware") == Some("efi") && os.child("nvram").is_none();
    if let Some(os) = copy.child_mut("os").filter(lacks_variables).filter(|_| !is_stateless) {
        os.nodes.push(Node::Element(Element::new("nvram")));
    }
    let mut kept = Vec::new();
    for node in copy.children_mut("devices").flat_map(|devices| &mut devices.nodes) {
        let Node::Element(device) = node else { continue };
        let is_kept = match device.name.as_str() {
            "interface" => isolate_card(device, networks),
            // QEMU would replace the socket of another VM.
            "graphics" => [&*device]
                .into_iter()
                .chain(device.elements())
                .all(|part| part.attribute("socket").is_none()),
            "serial" => {
                let listens = device.child("source").and_then(|source| source.attribute("mode")) == Some("bind");
                device.attribute("type") == Some("tcp") && listens && device.child("log").is_none()
            }
            "vsock" => true,
            _ => false,
        };
        kept.extend(is_kept.then(|| device.clone()));
    }
    renew_keeping(&copy, spec, &kept).0
}

/// Returns whether the card gets a port in its network. ◆ That port has other names than the real one, so no switch moves production's traffic.
fn isolate_card(card: &mut Element, networks: &[Network]) -> bool {
    let is_bridged = match (card.attribute("type"), network(card)) {
        (Some("bridge"), _) => true,
        (Some("network"), Some((kind, name))) => {
            Network::find(networks, kind, &name).is_some_and(|found| !found.is_direct)
        }
        _ => false,
    };
    if is_bridged {
        card.drop_children(&["mac", "target", "link"]);
        card.children_mut("virtualport")
            .for_each(|port| port.drop_children(&["parameters"]));
        card.nodes
            .push(Node::Element(Element::new("link").with("state", "down")));
    }
    is_bridged
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_write_that_outlasts_a_cancelled_rehearsal_leaves_no_file() {
        let (root, turn) = (tempfile::tempdir().unwrap(), Arc::new(tokio::sync::Mutex::new(())));
        let folder = root.path().join("copy");
        let throw_away = ThrowAway::clear(vec![folder.clone()], Arc::clone(&turn).lock_owned().await);
        let (resume, paused) = tokio::sync::oneshot::channel();
        let made = folder.clone();
        let write = async move { paused.await.map(|()| std::fs::create_dir(made).unwrap()) };
        assert!(futures::FutureExt::now_or_never(throw_away.write(write)).is_none());

        drop(throw_away);
        assert!(turn.try_lock().is_err(), "the next rehearsal waits");
        resume.send(()).unwrap();
        drop(turn.lock().await);
        assert!(!folder.exists());
    }

    #[test]
    fn the_copy_keeps_what_a_start_can_fail_on_and_has_nothing_of_production() {
        let planned = "<domain><name>db</name><uuid>4dea22b3-1d52-d8f3-2516-782e98ab3fa0</uuid>
<metadata><production/></metadata><cputune><vcpupin vcpu='0' cpuset='63'/></cputune>
<os><nvram>/production/nvram</nvram></os><devices>
<disk type='block' device='disk'><source dev='/production/vda'/><target dev='vda'/></disk>
<disk type='file' device='disk'><source file='/production/shared'/><target dev='vdb'/><shareable/></disk>
<disk type='file' device='cdrom'><source file='/production/iso'/><target dev='sda'/></disk>
<interface type='bridge'><mac address='production'/><source bridge='br0'/><target dev='production'/><vlan><tag id='10'/></vlan>
<virtualport type='openvswitch'><parameters interfaceid='production'/></virtualport></interface>
<interface type='direct'><source dev='production'/></interface>
<interface type='network'><source network='production'/></interface>
<serial type='tcp'><source mode='connect' host='production' service='23'/></serial>
<hostdev type='pci'><source><address bus='production'/></source></hostdev>
<tpm><backend type='emulator'><source type='dir' path='/production/tpm'/></backend></tpm>
<graphics type='vnc' port='5901' autoport='no'/></devices></domain>";
        let spec = RestoredVmSpec {
            name: "copy",
            machine: mark_as_drill(MachineId([7; 16])),
            same_identity: false,
            networks: &BTreeMap::new(),
            disks: [(String::from("vda"), ("/copy/vda".into(), "qcow2"))].into(),
            variables: Some(Path::new("/copy/nvram")),
            firmware: None,
            tpm_file: None,
            exists: |_| true,
        };
        let direct = Network {
            name: String::from("production"),
            is_direct: true,
            ..Network::default()
        };
        let copy = isolate(&Element::parse(planned).unwrap(), &spec, &[direct]).to_string();
        assert!(!copy.contains("production") && !copy.contains("4dea22b3"), "{copy}");
        assert_eq!(copy.matches("state='down'").count(), 3, "{copy}");
        for kept in [
            "cpuset='63'",
            "bridge='br0'",
            "id='10'",
            "port='5901'",
            "/copy/vda",
            "/copy/nvram",
        ] {
            assert!(copy.contains(kept), "{kept}: {copy}");
        }
    }
}
