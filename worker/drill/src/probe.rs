//! Starts a paused VM on an overlay of a tiny export, and ends it again.
//!
//! Drills, instant recoveries and failovers all begin so. Only a real start meets AppArmor's and SELinux's rules for QEMU.

use std::ops::Range;
use std::path::Path;

use async_trait::async_trait;
use tokio_util::task::AbortOnDropHandle;
use tresor_worker_host::blocking::blocking;
use tresor_worker_hypervisor::live::instant_restore::definition::stand;
use tresor_worker_hypervisor::live::xml::Element;
use tresor_worker_nbd::server::{ExportError, Exported, Piece, Stretch};

use crate::host::DEFINITION;
use crate::machine::{self, SOCKET, overlay_name, trusted_users};
use crate::workspace::Workspace;
use crate::{DrillConfig, DrillError, disks};

const TARGET: &str = "vda";
const DISK_BYTES: u64 = 1 << 20;

/// All probes have one name, because libvirt keeps a log file for each name. So they take turns.
static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

struct EmptyDisk;

#[async_trait]
impl Exported for EmptyDisk {
    fn size(&self) -> u64 {
        DISK_BYTES
    }

    async fn read(&self, _: u64, length: u64) -> Result<Vec<Piece>, ExportError> {
        Ok(vec![Piece::Hole(length)])
    }

    async fn stretches(&self, range: Range<u64>) -> Result<Vec<Stretch>, ExportError> {
        let length = range.end - range.start;
        Ok(vec![Stretch { length, is_hole: true }])
    }
}

/// Returns the VM's type: `kvm` or `qemu`. The VM has a drill's UUID, so no rule protects it, and an orphan is removed.
pub async fn start_paused_vm(config: &DrillConfig) -> Result<String, DrillError> {
    let _turn = TURN.lock().await;
    let domain_type = config.host.domain_type().await?;
    let workspace = Workspace::create(config).await?;
    let started = start(config, &workspace, &domain_type).await;
    workspace.remove(config).await;
    started.map(|()| domain_type)
}

async fn start(config: &DrillConfig, workspace: &Workspace, domain_type: &str) -> Result<(), DrillError> {
    let domain = definition(domain_type, &workspace.machine.to_string(), &workspace.path);
    let (folder, files) = (workspace.path.clone(), [(DEFINITION, domain.to_string().into_bytes())]);
    let listener = blocking(move || machine::write(&folder, &files, &[(TARGET.to_owned(), DISK_BYTES, None)])).await;
    let listener = listener.map_err(DrillError::of_host("create the VM's files"))?;
    let export = disks::serve(listener, vec![(TARGET.to_owned(), EmptyDisk)], trusted_users(config));
    let _export = AbortOnDropHandle::new(tokio::spawn(export));
    // QEMU opens all its disks before it pauses.
    drop(config.host.create(workspace.machine, &workspace.path).await?);
    Ok(())
}

fn definition(domain_type: &str, uuid: &str, folder: &Path) -> Element {
    let text = format!(
        "<domain><name>tresor-doctor</name><uuid>{uuid}</uuid><memory unit='MiB'>32</memory><os><type>hvm</type></os>
        <devices><controller type='usb' model='none'/><memballoon model='none'/></devices></domain>"
    );
    let mut domain = Element::parse(&text)
        .expect("only the UUID varies")
        .with("type", domain_type);
    let overlay = folder.join(overlay_name(0));
    let disk = Element::new("disk")
        .with("type", "file")
        .with("device", "disk")
        .holding(Element::new("driver").with("name", "qemu").with("type", "qcow2"))
        .holding(Element::new("source").with("file", overlay.to_string_lossy()))
        .holding(Element::new("target").with("dev", TARGET).with("bus", "virtio"));
    if let Some(devices) = domain.child_mut("devices") {
        *devices = devices.clone().holding(disk);
    }
    stand(&mut domain, &folder.join(SOCKET).to_string_lossy(), &[TARGET]);
    domain
}
