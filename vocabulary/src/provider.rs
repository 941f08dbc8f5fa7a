//! Names of providers' machines, and of the marks from which changes are tracked.

use crate::ids::{ItemId, MachineId, PointId, is_name};

/// The prefix of a restore's path if a provider creates the disks. Older workers refuse such a path, because it is not absolute.
pub const TARGET: &str = "provider:";
/// The most machines that one provider lists.
pub const MACHINES_MAX: usize = 10_000;

/// Splits `PROVIDER:MACHINE`.
pub fn split(text: &str) -> Result<(&str, &str), &'static str> {
    let is_valid = |(provider, machine): &(&str, &str)| {
        is_name(provider) && (1..=2048).contains(&machine.len()) && !machine.chars().any(char::is_control)
    };
    text.split_once(':')
        .filter(is_valid)
        .ok_or("must be PROVIDER:MACHINE, such as ceph:vms/web; PROVIDER has 2 to 50 letters, digits and hyphens")
}

/// The cluster's id of `PROVIDER:MACHINE`.
pub fn machine_id(text: &str) -> MachineId {
    let hash = blake3::derive_key("tresor 2026 machine of a provider", text.as_bytes());
    MachineId(std::array::from_fn(|at| hash[at]))
}

/// The name of the bitmap or snapshot that starts at a point. The next lease names the parent point, so no list of marks can go stale.
pub fn mark(item: ItemId, point: PointId) -> String {
    format!("tresor-{item}-{point}")
}

/// The item and point of a mark; none if it is not ours.
pub fn parse_mark(name: &str) -> Option<(ItemId, PointId)> {
    let (item, point) = name.strip_prefix("tresor-")?.split_once('-')?;
    Some((item.parse().ok()?, point.parse().ok()?))
}
