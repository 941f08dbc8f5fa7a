//! The port to the host that runs the VMs of drills, and its implementation for libvirt.

use std::fmt;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use async_trait::async_trait;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;
use tresor_proto::v1::LabAddress;
use tresor_vocabulary::ids::MachineId;
use tresor_worker_hypervisor::live::hypervisor::{Hypervisor, HypervisorError, VmRunState};
use tresor_worker_hypervisor::live::virsh::Virsh;
use tresor_worker_hypervisor::live::xml::Element;

/// The file in a drill's directory from which its VM is created.
pub const DEFINITION: &str = "domain.xml";
const CALL: Duration = Duration::from_secs(35);
/// The first start after an upgrade also probes QEMU.
const CREATE: Duration = Duration::from_secs(180);

/// Keeps a transient VM alive until it is dropped, or this process dies.
pub type VmHandle = Box<dyn Send + Sync>;

/// Free bytes on the host.
#[derive(Debug, Clone, Copy)]
pub struct Headroom {
    pub memory: u64,
    pub disk: u64,
}

#[async_trait]
pub trait DrillHost: fmt::Debug + Send + Sync + 'static {
    /// The hypervisor that takes the secrets of encrypted VMs.
    fn libvirt(&self) -> Option<&dyn Hypervisor> {
        None
    }

    /// The available memory, and the free space in `folder`.
    fn headroom(&self, folder: &Path) -> io::Result<Headroom>;

    /// The fastest type of VM that the host has: `kvm` or `qemu`.
    async fn domain_type(&self) -> Result<String, HypervisorError>;

    /// Creates a paused, transient VM from the [`DEFINITION`] in `folder`.
    async fn create(&self, machine: MachineId, folder: &Path) -> Result<VmHandle, HypervisorError>;

    async fn resume(&self, machine: MachineId) -> Result<(), HypervisorError>;

    /// A VM that does not exist is off.
    async fn state(&self, machine: MachineId) -> Result<VmRunState, HypervisorError>;

    /// The guest's addresses; `None` if its agent does not answer.
    async fn addresses(&self, machine: MachineId) -> Option<Vec<LabAddress>>;

    async fn screenshot(&self, machine: MachineId, file: &Path) -> Result<(), HypervisorError>;

    async fn destroy(&self, machine: MachineId) -> Result<(), HypervisorError>;
}

/// A line of `/proc/meminfo`, in bytes.
pub fn memory(field: &str) -> io::Result<u64> {
    let text = std::fs::read_to_string("/proc/meminfo")?;
    let kib = text
        .lines()
        .find_map(|line| line.strip_prefix(field)?.split_whitespace().nth(1)?.parse::<u64>().ok());
    Ok(kib.ok_or(io::ErrorKind::InvalidData)? << 10)
}

#[async_trait]
impl DrillHost for Virsh {
    fn libvirt(&self) -> Option<&dyn Hypervisor> {
        Some(self)
    }

    fn headroom(&self, folder: &Path) -> io::Result<Headroom> {
        let disk = rustix::fs::statvfs(folder)?;
        Ok(Headroom {
            memory: memory("MemAvailable")?,
            disk: disk.f_bavail.saturating_mul(disk.f_frsize),
        })
    }

    async fn domain_type(&self) -> Result<String, HypervisorError> {
        let text = self
            .run("ask libvirt what it can do", &["domcapabilities"], CALL)
            .await?;
        let found = Element::parse(&text)
            .ok()
            .and_then(|found| found.child("domain").map(Element::text));
        Ok(found.unwrap_or_else(|| String::from("qemu")))
    }

    /// The handle is a `virsh` shell. It exits at the end of its input, and libvirt then destroys the VM.
    async fn create(&self, machine: MachineId, folder: &Path) -> Result<VmHandle, HypervisorError> {
        let doing = "start the VM";
        let refused = |why: String| HypervisorError::Refused { doing, why };
        let start = async {
            let mut shell = Command::new("virsh");
            shell
                .args(["--quiet", "-c", self.uri()])
                .current_dir(folder)
                .env("LC_ALL", "C");
            // Keep these commands out of the user's history, and the terminal's signals away from the shell.
            shell
                .env("XDG_CACHE_HOME", "/dev/null")
                .process_group(0)
                .kill_on_drop(true);
            let mut shell = shell
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()?;
            let (input, output) = shell
                .stdin
                .as_mut()
                .zip(shell.stdout.as_mut())
                .ok_or(io::ErrorKind::BrokenPipe)?;
            // The shell reads and echoes the second line only after the first command has ended.
            input
                .write_all(format!("create --paused --autodestroy {DEFINITION}\necho @\n").as_bytes())
                .await?;
            BufReader::new(output).read_until(b'@', &mut Vec::new()).await?;
            Ok::<_, io::Error>(shell)
        };
        let shell = tokio::time::timeout(CREATE, start)
            .await
            .map_err(|_| HypervisorError::Silent { doing, after: CREATE })?;
        let mut shell = shell.map_err(|error| refused(format!("virsh: {error}")))?;
        if Hypervisor::state(self, machine).await? != VmRunState::Off {
            return Ok(Box::new(shell));
        }
        let _ = shell.start_kill();
        let errors = shell
            .wait_with_output()
            .await
            .map(|output| output.stderr)
            .unwrap_or_default();
        let errors = String::from_utf8_lossy(&errors);
        // The first line only says that the command failed.
        let lines = errors.lines().skip(1).map(|line| line.trim_start_matches("error: "));
        Err(refused(lines.collect::<Vec<_>>().join(" ").trim().to_owned()))
    }

    async fn resume(&self, machine: MachineId) -> Result<(), HypervisorError> {
        Hypervisor::resume(self, machine).await
    }

    async fn state(&self, machine: MachineId) -> Result<VmRunState, HypervisorError> {
        Hypervisor::state(self, machine).await
    }

    async fn addresses(&self, machine: MachineId) -> Option<Vec<LabAddress>> {
        Hypervisor::addresses(self, machine).await
    }

    async fn screenshot(&self, machine: MachineId, file: &Path) -> Result<(), HypervisorError> {
        let words = ["screenshot", &machine.to_string(), &file.to_string_lossy()];
        self.run("take a screenshot", &words, CALL).await.map(drop)
    }

    async fn destroy(&self, machine: MachineId) -> Result<(), HypervisorError> {
        Hypervisor::destroy(self, machine).await
    }
}
