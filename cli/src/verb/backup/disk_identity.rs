//! Checks that disks belong to the item with their name.
//!
//! Without `--item`, the first disk's file name names the item. Two VMs with equal file names would become one item, and a restore might
//! return the wrong VM. By naming the item, the user confirms that the VM is the same. Snapshots, for example, get a new path every day.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use tresor_cli_base::error::CliError;
use tresor_vocabulary::{human, shell};

pub(super) type DiskPaths = BTreeMap<String, String>;

/// Whether two paths lead to the same file, also through links.
fn is_one_file(one: &str, other: &str) -> bool {
    let file = |path: &str| {
        let found = std::fs::metadata(Path::new(path)).ok()?;
        Some((found.dev(), found.ino()))
    };
    one == other || file(one).is_some_and(|found| file(other) == Some(found))
}

/// Whether a path definitely does not exist. Any other error, such as denied access, gives false.
fn is_gone(path: &str) -> bool {
    !path.contains("://")
        && std::fs::symlink_metadata(path).is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
}

/// Rejects a disk if the item's disk of that name is another file. Callers use this only if the user did not name the item.
///
/// If the former file is gone, the disk may have moved, so this only returns a note. An unmounted file system looks the same.
pub(super) fn refuse_others(item: &str, known: &DiskPaths, disks: &DiskPaths) -> Result<Option<String>, CliError> {
    let others = disks.iter().filter_map(|(name, path)| {
        let known = known.get(name)?;
        (!is_one_file(known, path)).then_some((known, path))
    });
    let (gone, there): (Vec<_>, Vec<_>) = others.partition(|(known, _)| is_gone(known));
    let item = human::plain(item);
    let Some((known, path)) = there.first() else {
        let moved = gone.first().map(|(known, path)| {
            format!(
                "note: the last backup of item {item} was of {}, which no longer exists; this one is of {}",
                human::plain(known),
                human::plain(path)
            )
        });
        return Ok(moved);
    };
    Err(CliError::usage_hint(
        format!(
            "the earlier backups of item {item} are of {}, but {} is another file",
            human::plain(known),
            human::plain(path)
        ),
        format!(
            "if both belong to the same VM, run the same command with `--item {}`; otherwise give another name with --item",
            shell::word(&item)
        ),
    ))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn another_file_of_the_name_is_refused_and_another_way_to_it_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path).to_str().unwrap().to_owned();
        for machine in ["vm1", "vm2"] {
            std::fs::create_dir(at(machine)).unwrap();
            std::fs::write(at(&format!("{machine}/disk.img")), machine).unwrap();
        }
        std::os::unix::fs::symlink(at("vm1"), at("link")).unwrap();
        let disks = |path: String| DiskPaths::from([(String::from("disk"), path)]);
        let known = disks(at("vm1/disk.img"));
        for same in ["vm1/disk.img", "vm2/../vm1/disk.img", "link/disk.img"] {
            let accepted = refuse_others("disk", &known, &disks(at(same))).unwrap();
            assert_eq!(accepted, None, "{same}");
        }
        for other in ["vm2/disk.img", "vm3/disk.img"] {
            let refused = refuse_others("disk", &known, &disks(at(other))).unwrap_err();
            let CliError::Usage(refused, Some(hint)) = refused else {
                panic!("no hint for {other}")
            };
            // With all other options: another vault is meant, or a format.
            assert!(hint.contains("the same command with `--item disk`"), "{hint}");
            assert!(
                refused.contains(&at("vm1/disk.img")) && refused.contains(&at(other)),
                "{refused}"
            );
        }
        let accepted = refuse_others("disk", &DiskPaths::new(), &known).unwrap();
        assert_eq!(accepted, None, "nothing is known of it");
        // A folder for each day, of which yesterday's was removed.
        std::fs::remove_dir_all(at("vm1")).unwrap();
        let moved = refuse_others("disk", &known, &disks(at("vm2/disk.img")))
            .unwrap()
            .unwrap();
        assert!(
            moved.contains(&at("vm1/disk.img")) && moved.contains(&at("vm2/disk.img")),
            "{moved}"
        );
    }
}
