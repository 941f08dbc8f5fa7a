//! The platform that manages a VM, such as OpenStack's Nova, and what it says about that VM.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::disk_record::RecordedDisk;

/// The metadata key of the manager. Both keys sort early, because the coordinator keeps only a VM's first keys.
pub const MANAGER_KEY: &str = "cloud/manager";
/// The metadata key of the name that the manager shows for the VM.
pub const NAME_KEY: &str = "cloud/name";
/// The label and the metadata key with the id of the tenant that owns a machine. Only its manager's provider supplies the value.
pub const OWNER_KEY: &str = "cloud/project";
/// In the grant for a manager's role, this value of [`OWNER_KEY`] stands for the tenant of whoever signs in. No item has it.
pub const OWN_TENANT: &str = "(own)";

/// The group whose grant applies to the users with this role in a provider's platform.
pub fn role_group(provider: &str, role: &str) -> String {
    format!("{provider}:{role}")
}

/// A disk that a VM has, by its manager's database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExpectedDisk {
    pub name: String,
    /// The serial number that the guest sees. Without one, the name of the disk's image ends with one of `images`.
    pub serial: String,
    pub images: Vec<String>,
    /// The provider's id of this disk as a machine of its own, if several VMs may share it.
    pub machine: String,
}

impl ExpectedDisk {
    pub fn is(&self, disk: &RecordedDisk) -> bool {
        match self.serial.as_str() {
            "" => self
                .images
                .iter()
                .any(|end| !end.is_empty() && disk.image.ends_with(end)),
            serial => disk.serial == serial,
        }
    }
}

/// Describes a managed VM for people: `web in Nova`, or `in oVirt` if the manager has no name of its own for it.
pub fn describe(metadata: &BTreeMap<String, String>) -> Option<String> {
    let manager = metadata.get(MANAGER_KEY)?;
    Some(match metadata.get(NAME_KEY) {
        Some(name) => format!("{name} in {manager}"),
        None => format!("in {manager}"),
    })
}
