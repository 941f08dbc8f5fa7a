//! The ids by which the coordinators tell this host from its clones.

use std::sync::LazyLock;

use tresor_proto::v1;
use tresor_vocabulary::ids::hex;

/// Read once, so that a heartbeat touches no disk.
static IDS: LazyLock<v1::HostIds> = LazyLock::new(|| v1::HostIds {
    machine: machine_id().unwrap_or_default(),
    boot: read("/proc/sys/kernel/random/boot_id").unwrap_or_default(),
});

pub(crate) fn of_this_host() -> v1::HostIds {
    IDS.clone()
}

fn machine_id() -> Option<String> {
    // A pod has the id of its image or of its node. Both change while the worker stays the same.
    if std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() {
        return None;
    }
    // machine-id(5) asks programs to expose only a keyed hash.
    let hash = blake3::derive_key("tresor 2026 host of a worker", read("/etc/machine-id")?.as_bytes());
    Some(hex(&hash[..16]))
}

fn read(path: &str) -> Option<String> {
    let text = std::fs::read_to_string(path).ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}
