//! Measures the disk with this coordinator's log.

use std::path::PathBuf;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tresor_coordinator_node::node::Handle;
use tresor_coordinator_node::node::disk_space::DiskSpace;

const INTERVAL: Duration = Duration::from_secs(10);

/// Measures until `stop`. Only one measurement runs at a time, so a hung disk blocks one thread.
pub(super) async fn watch(folder: PathBuf, handle: Handle, stop: CancellationToken) {
    let measuring = async {
        loop {
            let folder = folder.clone();
            if let Ok(Ok(seen)) = tresor_runtime::spawn_blocking(move || rustix::fs::statvfs(&folder)).await {
                let space = DiskSpace {
                    free: seen.f_bavail.saturating_mul(seen.f_frsize),
                    size: seen.f_blocks.saturating_mul(seen.f_frsize),
                };
                handle.disks().note(handle.me(), space);
            }
            tokio::time::sleep(INTERVAL).await;
        }
    };
    stop.run_until_cancelled(measuring).await;
}
