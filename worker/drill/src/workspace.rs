//! The directory of one drill, and the removal of what killed drills left.
//!
//! A directory has the name of its VM's UUID. It exists before the VM, and is removed after it. Its drill holds a lock on it, so an unlocked
//! directory names an orphan. Several workers may share the parent directory.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use tresor_proto::drill::{is_drill, mark_as_drill};
use tresor_vocabulary::ids::MachineId;
use tresor_worker_host::blocking::blocking;
use tresor_worker_hypervisor::live::define::make_folder;
use tresor_worker_hypervisor::live::hypervisor::VmRunState;

use crate::{DrillConfig, DrillError};
use tresor_worker_pipeline::path_guard;

pub(crate) struct Workspace {
    pub(crate) machine: MachineId,
    pub(crate) path: PathBuf,
    _lock: File,
}

/// Keeps a search for orphans away from a directory that is not locked yet.
fn lock_parent(parent: &Path) -> io::Result<File> {
    let file = File::open(parent)?;
    file.lock()?;
    Ok(file)
}

impl Workspace {
    pub(crate) async fn create(config: &DrillConfig) -> Result<Self, DrillError> {
        let (parent, machine) = (config.folder.clone(), mark_as_drill(MachineId::random()));
        let made = blocking(move || {
            path_guard::check_mounted(&parent)?;
            make_folder(&parent).map_err(io::Error::other)?;
            let _parent = lock_parent(&parent)?;
            make_folder(&parent.join(machine.to_string())).map_err(io::Error::other)?;
            Self::lock(&parent, machine)
        });
        made.await
            .map_err(DrillError::of_host("use the directory of the setting machines.drills"))
    }

    fn lock(parent: &Path, machine: MachineId) -> io::Result<Self> {
        let path = parent.join(machine.to_string());
        let file = File::open(&path)?;
        file.try_lock()?;
        Ok(Self {
            machine,
            path,
            _lock: file,
        })
    }

    /// Where libvirt looks for the state of the VM's TPM.
    pub(crate) fn tpm(&self, config: &DrillConfig) -> PathBuf {
        config.libvirt.with_file_name("swtpm").join(self.machine.to_string())
    }

    /// Destroys the VM, and removes its files. While libvirt does not confirm the VM's end, the directory stays for [`remove_orphans`].
    pub(crate) async fn remove(self, config: &DrillConfig) {
        let (host, machine) = (&config.host, self.machine);
        if host.destroy(machine).await.is_err() && !matches!(host.state(machine).await, Ok(VmRunState::Off)) {
            tracing::warn!(%machine, "could not confirm that the VM of a drill has ended");
            return;
        }
        for path in [self.tpm(config), self.path.clone()] {
            if let Err(error) = tokio::fs::remove_dir_all(&path).await
                && path.exists()
            {
                tracing::warn!(%error, path = %path.display(), "could not remove the files of a drill");
            }
        }
    }
}

/// ◆ Only UUIDs with a drill's mark count, so no directory can name a production VM.
pub(crate) async fn remove_orphans(config: &DrillConfig) {
    let parent = config.folder.clone();
    let orphans = blocking(move || {
        let _parent = lock_parent(&parent)?;
        let machines = std::fs::read_dir(&parent)?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let orphans = machines
            .filter(|machine| is_drill(*machine))
            .filter_map(|machine| Workspace::lock(&parent, machine).ok());
        Ok::<Vec<_>, io::Error>(orphans.collect())
    });
    // The directory is missing until the first drill.
    for orphan in orphans.await.unwrap_or_default() {
        tracing::info!(machine = %orphan.machine, "removing what an interrupted drill left");
        orphan.remove(config).await;
    }
}
