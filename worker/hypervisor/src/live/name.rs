//! Builds and recognises the names of Tresor's objects in a hypervisor. Pure.
//!
//! Nothing without our prefix is ever touched. No name is used twice, because QEMU refuses a bitmap whose name exists.
//! Sequential names would collide when a VM moves or a directory is lost.

use std::path::{Path, PathBuf};

use tresor_vocabulary::ids::{MachineId, hex};
pub use tresor_vocabulary::provider::{mark as bitmap, parse_mark as parse_bitmap};

const PREFIX: &str = "tresor-";
const SCRATCH: &str = ".scratch";
/// Longest path of a Unix socket, bytes.
const SOCKET_MAX: usize = 107;
/// Minimum length of a job's socket name. It equals libvirt's own `monitor.sock`, so our socket fits in the directory of every running VM.
const SOCKET_NAME_MIN: usize = "monitor.sock".len();

/// The NBD metadata context that exposes a bitmap.
pub fn context(bitmap: &str) -> String {
    format!("qemu:dirty-bitmap:{bitmap}")
}

/// The socket name of a backup job. `draw` is random for each attempt.
pub fn socket_name(draw: [u8; 8]) -> String {
    format!("{PREFIX}{}", hex(&draw))
}

/// Whether a job is one of ours, by the path of its socket.
pub fn is_ours(socket: &str) -> bool {
    let name = Path::new(socket).file_name().and_then(|name| name.to_str());
    name.is_some_and(|name| name.starts_with(PREFIX))
}

/// The path of a job's socket, with the name shortened to fit. `None` if it is still too long.
pub fn socket_path(folder: &Path, draw: [u8; 8]) -> Option<PathBuf> {
    let name = socket_name(draw);
    let mut lengths = (SOCKET_NAME_MIN..=name.len()).rev();
    lengths.find_map(|length| socket_in(folder, &name[..length]))
}

/// The path of a socket in a folder; none if it would be too long for one.
pub(crate) fn socket_in(folder: &Path, name: &str) -> Option<PathBuf> {
    let path = folder.join(name);
    (path.as_os_str().len() <= SOCKET_MAX).then_some(path)
}

pub fn scratch_name(machine: MachineId, draw: [u8; 8], target: &str) -> String {
    format!("{PREFIX}{machine}-{}-{target}{SCRATCH}", hex(&draw))
}

/// Whether a file is one of our scratch files for this VM, from any job.
pub fn is_scratch_of(machine: MachineId, file: &str) -> bool {
    file.starts_with(&format!("{PREFIX}{machine}-")) && file.ends_with(SCRATCH)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;
    use tresor_vocabulary::ids::{ItemId, PointId};

    #[test]
    fn a_bitmap_names_its_item_and_point_and_nothing_is_counted() {
        let (item, point) = (ItemId([1; 16]), PointId([0xab; 16]));
        let name = bitmap(item, point);
        assert_eq!(name, format!("tresor-{}-{}", "01".repeat(16), "ab".repeat(16)));
        assert_eq!(parse_bitmap(&name), Some((item, point)));
        assert_ne!(bitmap(item, PointId::random()), bitmap(item, PointId::random()));
    }

    #[test]
    fn what_others_made_is_never_ours() {
        for name in ["virtnbdbackup.0", "tresor-", "tresor-1-2", "backup-vda", ""] {
            assert_eq!(parse_bitmap(name), None, "{name}");
        }
        assert!(is_ours("/var/lib/libvirt/qemu/domain-7-web/tresor-0102030405060708"));
        for socket in ["/tmp/virtnbdbackup.1234", "/tresor-backups/socket", "", "/"] {
            assert!(!is_ours(socket), "{socket}");
        }
    }

    #[test]
    fn scratch_files_are_known_by_their_machine() {
        let (machine, other) = (MachineId([1; 16]), MachineId([2; 16]));
        let file = scratch_name(machine, [3; 8], "vda");
        assert!(is_scratch_of(machine, &file) && !is_scratch_of(other, &file), "{file}");
        assert!(!is_scratch_of(machine, &format!("{file}.kept")) && !is_scratch_of(machine, "web.scratch"));
    }

    #[test]
    fn a_socket_fits_into_the_folder_of_any_domain() {
        let folder = format!("/var/lib/libvirt/qemu/domain-4294967295-{}", "w".repeat(20));
        let path = socket_path(Path::new(&folder), [7; 8]).unwrap();
        assert!(path.ends_with("tresor-0707070707070707"), "{path:?}");
        let wide = format!("/var/lib/libvirt/qemu/domain-1234567-{}", "機".repeat(19));
        let path = socket_path(Path::new(&wide), [7; 8]).unwrap();
        assert!(
            is_ours(path.to_str().unwrap()) && path.as_os_str().len() == SOCKET_MAX,
            "{path:?}"
        );
        assert_eq!(socket_path(Path::new(&"/long".repeat(30)), [7; 8]), None);
    }
}
