//! What a VM's metadata says about the platform that manages it, such as OpenStack's Nova.

use std::collections::BTreeMap;

/// The metadata key of the manager. Both keys sort early, because the coordinator keeps only a VM's first keys.
pub const MANAGER_KEY: &str = "cloud/manager";
/// The metadata key of the name that the manager shows for the VM.
pub const NAME_KEY: &str = "cloud/name";

/// Describes a managed VM for people: `web in Nova`, or `in oVirt` if the manager has no name of its own for it.
pub fn describe(metadata: &BTreeMap<String, String>) -> Option<String> {
    let manager = metadata.get(MANAGER_KEY)?;
    Some(match metadata.get(NAME_KEY) {
        Some(name) => format!("{name} in {manager}"),
        None => format!("in {manager}"),
    })
}
